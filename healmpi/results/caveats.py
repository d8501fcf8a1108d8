"""What a reader must know before comparing a run with others. Attributes of `provenance` hold it."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

HANDICAPS = "handicaps"
"""A JSON list of sentences on why the algorithm can learn badly with these options."""

NEWCOMER_IDS, NEWCOMER_START = "newcomer_ids", "newcomer_start"
"""What the newcomers of churn really did: 'new' or 'reused', and 'ask' or 'train'."""


def handicaps_in(provenance: Mapping[str, Any]) -> list[str]:
    return json.loads(provenance.get(HANDICAPS, "[]"))
