"""What all peers of a team must have in common, and how they tell what differs.

Checkpoints store a description, so its entries, their texts and their order must stay.
"""

import hashlib
import json
import re
from collections.abc import Mapping
from itertools import product
from typing import NamedTuple

from healmpi.algorithms.heal_fast.rule import HealFast
from healmpi.peer.declared_options import (
    ALGORITHM,
    ALL_REDUCE,
    CONTROL_VARIATES,
    LOCAL_STEPS,
    OPTIONS,
    PERIOD,
    STEP,
    STREAMED,
    has_effect,
)
from healmpi.peer.options import Plan
from healmpi.settings import table_of
from healmpi.transport.clock import TICKS_IN_S

KINDS_NAME = "the kinds of messages"
PROTOCOL_NAME = "the version of the protocol"
PROTOCOL = "17"
"""The version of the wire protocol. Peers that differ in it refuse each other."""

OTHER_PROTOCOL = "its healmpi speaks another protocol; install the same version for all peers"

TRIAL_NAME = "the number of the trial or fold"
STAGE_NAME = "the number of the stage"

MOST_NAMED = 5
"""Number of differences that a refusal names."""

LONGEST_TEXT = 2000
"""Characters of another peer's text that are shown: about one screen."""

Description = dict[str, str]
"""What peers must agree on, as texts by name."""


class StageId(NamedTuple):
    """Which training of a script a team has (peer/stages/)."""

    trial: int = 0
    number: int = 0

    @staticmethod
    def of(description: Mapping[str, str]) -> StageId:
        texts = (description.get(name, "") for name in (TRIAL_NAME, STAGE_NAME))
        return StageId(*(int(text) if re.fullmatch("[0-9]{1,16}", text) else 0 for text in texts))


FIRST_STAGE = StageId()


def described(plan: Plan, stage: StageId = FIRST_STAGE) -> Description:
    """The options that have an effect, and the messages that they imply."""
    config = plan.config
    description = protocol()
    for title, section in config.sections.items():
        for name, value in table_of(section).items():
            if has_effect(title, name):
                description[f"{title}.{name}"] = json.dumps(value, sort_keys=True)
    if plan.streamed and plan.streamed.all_are_hubs:
        description[ALGORITHM.name] = json.dumps(ALL_REDUCE)
    description[LOCAL_STEPS.name] = str(plan.cadence.steps)
    description[PERIOD.name] = f"{plan.cadence.period / TICKS_IN_S:g}"
    if plan.streamed:
        # As given, not as resolved: a hub's plan lacks the privacy options, on which they depend.
        for option in OPTIONS:
            if option.entry:
                description[option.entry] = option.as_text(option.value_in(plan.table))
    description[TRIAL_NAME] = str(stage.trial)
    description[STAGE_NAME] = str(stage.number)
    description[KINDS_NAME] = " ".join(map(repr, plan.kinds))
    return description


def with_other_steps(description: Description) -> list[Description]:
    """A team's description with each other choice of the step's options; none if it has made one."""

    def with_choice(step: str, variates: str | bool) -> Description:
        return description | {
            STEP.entry: STEP.as_text(step),
            CONTROL_VARIATES.entry: CONTROL_VARIATES.as_text(variates),
        }

    if description != with_choice(STEP.default, CONTROL_VARIATES.default):
        return []
    choices = (with_choice(*pair) for pair in product(STEP.choices, CONTROL_VARIATES.choices))
    return [choice for choice in choices if choice != description]


def protocol() -> Description:
    return {PROTOCOL_NAME: PROTOCOL}


def has_protocol(description: Mapping[str, str]) -> bool:
    return description.get(PROTOCOL_NAME) == PROTOCOL


def schema_hash_of(description: Description) -> str:
    """A short hash of a description. The order of the entries counts."""
    return hashlib.sha256(json.dumps(description).encode()).hexdigest()[:16]


def differences(ours: Description, theirs: Description) -> str:
    """How two descriptions differ, as part of a sentence."""
    if ours.get(PROTOCOL_NAME) != theirs.get(PROTOCOL_NAME):
        return OTHER_PROTOCOL
    clauses = [
        f"{name} is {_shown(ours, name)} here and {_shown(theirs, name)} there"
        for name in ours | theirs
        if ours.get(name) != theirs.get(name)
    ]
    named = clauses[:MOST_NAMED]
    if len(clauses) > MOST_NAMED:
        named.append(f"and {len(clauses) - MOST_NAMED} more")
    return printable("; ".join(named) or "the order of the parameters differs")


def _shown(description: Description, name: str) -> str:
    text = description.get(name, "missing")
    if name == ALGORITHM.name and text == json.dumps(HealFast.name):
        return json.dumps(STREAMED)
    return text


def printable(text: str) -> str:
    """Another peer's text, fit for a terminal."""
    return "".join(letter if letter.isprintable() else "?" for letter in text[:LONGEST_TEXT])
