"""The options of a peer, and what all peers of a team must have in common."""

from __future__ import annotations

import hashlib
import json
import tomllib
from collections.abc import Mapping
from importlib import resources
from pathlib import Path
from typing import Any

from healmpi.config import sections
from healmpi.config.catalogue import TOPOLOGIES
from healmpi.config.configuration import Config
from healmpi.learning.privacy.accounting import require_opacus
from healmpi.learning.privacy.options import NONE
from healmpi.peer import algorithms
from healmpi.settings import UsageError

SECTIONS = ("topology", "rule", "privacy", *sorted(TOPOLOGIES.keys() & sections.SECTIONS.keys()))
SINGLE = (
    "run.algorithm",
    "run.nodes",
    "learner.local_steps",
    "clock.period_s",
    "clock.slack_ms",
    "model.local",
)
"""The sections and the single options that have an effect in a peer."""

MOST_NAMED = 5
"""Number of differences that a refusal names."""

Description = dict[str, str]
"""What peers must agree on, as texts by name."""


def config_of(table: Mapping[str, Any], folder: Path | None) -> Config:
    """The resolved configuration for the user's options. Raises UsageError."""
    Config.from_table(table, folder)  # names unknown options
    found = tomllib.loads((resources.files(__package__) / "defaults.toml").read_text("utf-8"))
    for title, section in table.items():
        for name, value in section.items():
            if not _has_effect(title, name):
                known = ", ".join((*SINGLE, *(f"{one}.*" for one in SECTIONS)))
                why = f"your own loop has the data and the optimizer, so a Peer takes only {known}"
                raise UsageError(f"{title}.{name}", value, why)
            found.setdefault(title, {})[name] = value
    config = Config.from_table(found, folder).resolve()
    if not config.learner.local_steps:
        raise config.learner.refusal("local_steps", "expected at least 1 in a Peer")
    for name in ("period_s", "slack_ms"):
        if not getattr(config.clock, name):
            raise config.clock.refusal(name, "expected more than 0 in a Peer")
    algorithms.check(config, table)
    if config.privacy.epsilon and not table["privacy"].get("trainings"):
        why = "it needs privacy.trainings in a Peer, which does not know how long your loop is"
        raise config.privacy.refusal("epsilon", why)
    if config.privacy.unit != NONE:
        require_opacus(config.privacy)
    return config


def _has_effect(title: str, name: str) -> bool:
    return title in SECTIONS or f"{title}.{name}" in SINGLE


def described(config: Config) -> Description:
    """The options that have an effect, and the messages that they imply."""
    found = {
        f"{title}.{name}": json.dumps(value, sort_keys=True)
        for title, section in config.to_table().items()
        for name, value in section.items()
        if _has_effect(title, name)
        # Peers of versions without these options can be in a team that does not use them.
        and (title != "privacy" or config.privacy.unit != NONE)
        and (title != "model" or value)
    }
    return found | {"the kinds of messages": " ".join(map(repr, config.chosen.kinds))}


def mark_of(description: Description) -> str:
    """A short text that is the same for equal descriptions. Their order counts."""
    return hashlib.sha256(json.dumps(description).encode()).hexdigest()[:16]


def differences(here: Description, there: Description) -> str:
    """What differs, as part of a sentence."""
    found = [
        f"{name} is {here.get(name, 'missing')} here and {there.get(name, 'missing')} there"
        for name in here | there
        if here.get(name) != there.get(name)
    ]
    more = [f"and {len(found) - MOST_NAMED} more"] * (len(found) > MOST_NAMED)
    text = "; ".join(found[:MOST_NAMED] + more) or "the order of the parameters differs"
    return "".join(one if one.isprintable() else "?" for one in text[:2000])
