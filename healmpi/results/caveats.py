"""What a reader must know before comparing a run with others. Attributes of `provenance` hold it."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

HANDICAPS = "handicaps"
"""A JSON list of sentences on why the algorithm can learn badly with these options."""

NEWCOMER_IDS, NEWCOMER_START = "newcomer_ids", "newcomer_start"
"""What the newcomers of churn really did: 'new' or 'reused', and 'ask' or 'train'."""


def as_it_ran(scenario: str, provenance: Mapping[str, Any]) -> str:
    """A scenario names the plan, but a run with fixed members cannot have new ids."""
    has_reused = provenance.get(NEWCOMER_IDS) == "reused"
    return scenario.replace("(new ids", "(reused ids") if has_reused else scenario


def handicaps_in(provenance: Mapping[str, Any]) -> list[str]:
    return json.loads(provenance.get(HANDICAPS, "[]"))
