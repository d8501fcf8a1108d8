"""The options of a peer, and what all peers of a team must have in common."""

from __future__ import annotations

import contextlib
import hashlib
import json
import logging
import tomllib
from collections.abc import Mapping
from dataclasses import replace
from importlib import resources
from pathlib import Path
from typing import Any, NamedTuple

from healmpi import option_tables
from healmpi.algorithms import outer_optimizers
from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.codecs.changes import CODECS
from healmpi.algorithms.codecs.codec import INT2, INT4, TOPK
from healmpi.algorithms.heal_fast.rule import FastSettings, HealFast
from healmpi.config.effects.table import notes_on_options
from healmpi.config.protocol.catalogue import ALGORITHMS, CUSTOM, TOPOLOGIES
from healmpi.config.protocol.configuration import ProtocolConfig
from healmpi.config.protocol.needs import PROTOCOL_NEEDS
from healmpi.config.protocol.sections import PROTOCOL_SECTIONS, sections_of
from healmpi.learning.privacy.accounting import require_opacus
from healmpi.learning.privacy.options import NONE, SEED
from healmpi.messages import Kind
from healmpi.option_tables import CodeOffering, File
from healmpi.overlay.roster.topology import RosterSettings
from healmpi.overlay.topology import Topology
from healmpi.peer import algorithms
from healmpi.peer.algorithms import ALL_REDUCE, AUTO, STREAMED
from healmpi.peer.round.views import Codec
from healmpi.peer.step_options import StepOptions, split_step_options
from healmpi.settings import UsageError, table_of
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

KINDS_NAME = "the kinds of messages"
PROTOCOL_NAME = "the version of the protocol"
PROTOCOL = "13"
"""The version of the wire protocol. Peers that differ in it refuse each other."""

OTHER_PROTOCOL = "its healmpi speaks another protocol; install the same version for all peers"

PRECISION_NAME = "the precision of changes"
TRIAL_NAME = "the number of the trial or fold"

SECTIONS = ("topology", "rule", "privacy", *sorted(TOPOLOGIES.keys() & PROTOCOL_SECTIONS.keys()))
SINGLE_OPTIONS = (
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

LONGEST_TEXT = 2000
"""Characters of another peer's text that are shown: about one screen."""

Description = dict[str, str]
"""What peers must agree on, as texts by name."""


class Cadence(NamedTuple):
    """How often a loop submits an update.

    - steps, period: the steps and the ticks (microseconds) after which it begins a round
    - is_fixed: both count from the last average, and no other peer can shorten them
    - pauses: a peer waits longer if averaging would otherwise take too much of its time
    """

    steps: int
    period: int
    is_fixed: bool
    pauses: bool = False


class Streamed(NamedTuple):
    """The settings of a streamed round: one in which each step of each peer counts once.

    - codec: None if the team chooses it
    - hubs: how the leader chooses them
    - elevator: the topology that elects the hubs; None if the leader chooses them
    """

    settings: FastSettings
    codec: Codec | None
    hubs: RosterSettings
    elevator: Topology | None
    all_are_hubs: bool = False
    step: StepOptions = StepOptions()


class Plan(NamedTuple):
    """A peer's options, checked and resolved.

    - streamed: None if the peer runs its rule's own round instead of the streamed one
    - kinds: the messages of its overlay and its rule, apart from the streamed round
    - table: the options as the user has given them
    """

    config: ProtocolConfig
    cadence: Cadence
    streamed: Streamed | None
    kinds: tuple[Kind, ...]
    table: Mapping[str, Any]

    @property
    def has_fragments(self) -> bool:
        """Whether the model may be averaged in fragments.

        Rounds other than the streamed one need the whole model at once, and so does privacy's noise.
        """
        return self.streamed is not None and self.config.privacy.unit == NONE

    @property
    def has_momentum(self) -> bool:
        """Whether all members keep an outer momentum."""
        return self.streamed is not None and self.streamed.settings.outer != outer_optimizers.NONE


def read_plan(options: Mapping[str, Any] | File | None) -> Plan:
    """The plan for the argument `options` of Peer. Raises UsageError."""
    with contextlib.ExitStack() as stack:
        table, folder = option_tables.read(options, CodeOffering(stack))
        return plan_of(table, folder)


def plan_of(table: Mapping[str, Any], folder: Path | None) -> Plan:
    """The plan for the user's options. Raises UsageError."""
    given = table
    table, algorithm = _split_algorithm(table)
    table, codec = _split_codec(table)
    table, step = split_step_options(table)
    config = _config_of(table, folder)
    if obstacle := _own_arithmetic(config, table):
        step = step.beside(obstacle)
    _warn_of_unused(config, table)
    period = max(1, round(TICKS_IN_S * config.clock.period_s))
    fixed = Cadence(config.learner.local_steps, period, is_fixed=True)
    if not algorithms.is_streamed(config, table):
        if codec in (INT4, INT2):
            raise UsageError("rule.codec", codec, "it needs a streamed round, such as the default")
        if published := algorithms.published_options(config, table):
            LOG.warning(
                "with %s, peers run HEAL's round as published, in which the weight of a step "
                "depends on the timing",
                ", ".join(published),
            )
        return Plan(config, fixed, None, config.chosen.kinds, given)
    is_private = config.privacy.unit != NONE
    streamed = _streamed_of(config, table, None if codec == AUTO else codec)._replace(
        all_are_hubs=algorithm == ALL_REDUCE, step=step
    )
    kinds = streamed.elevator.kinds if streamed.elevator else ()
    cadence = fixed if is_private else _free(fixed, config, table)
    return Plan(config, cadence, streamed, kinds, given)


def _own_arithmetic(config: ProtocolConfig, table: Mapping[str, Any]) -> str:
    """When these options allow neither scaled moves nor control variates, or ''."""
    obstacles = {
        "in a Peer without a streamed round": not algorithms.is_streamed(config, table),
        "with privacy": config.privacy.unit != NONE,
        "with rule.outer": config.rule.outer != outer_optimizers.NONE,
        "with this rule.average": table.get("rule", {}).get("average", Mean.name) != Mean.name,
    }
    return next((when for when, holds in obstacles.items() if holds), "")


def require_streamed(plan: Plan, when: str) -> None:
    """Raise UsageError unless a leader names the hubs. In other rounds any two peers may talk."""
    if plan.streamed is None:
        why = "one with a streamed round, such as the default, and no option of the published round"
        raise plan.config.run.refusal("algorithm", f"expected {when} {why}")


def _free(usual: Cadence, config: ProtocolConfig, table: Mapping[str, Any]) -> Cadence:
    """The cadence with as many rounds as a peer can afford, unless the user has set it."""
    has_steps = "local_steps" in table.get("learner", {})
    has_period = "period_s" in table.get("clock", {})
    # An outer optimizer needs rounds that are long beside the time in which they are answered.
    has_outer = config.rule.outer != outer_optimizers.NONE
    return Cadence(
        steps=usual.steps if has_steps or has_outer else 1,
        period=usual.period if has_period else 0,
        is_fixed=False,
        pauses=not (has_steps or has_period),
    )


def _split_algorithm(table: Mapping[str, Any]) -> tuple[Mapping[str, Any], Any]:
    """The options with the algorithm of a run whose settings apply, and the Peer's own algorithm."""
    run = table.get("run", {})
    if not isinstance(run, Mapping):
        return table, None
    algorithm = run.get("algorithm", _defaults()["run"]["algorithm"])
    if algorithm in (STREAMED, ALL_REDUCE):
        return {**table, "run": {**run, "algorithm": HealFast.name}}, algorithm
    if algorithm not in (*ALGORITHMS, CUSTOM):
        raise algorithms.algorithm_refusal(algorithm)
    return table, algorithm


def _defaults() -> dict[str, Any]:
    return tomllib.loads((resources.files(__package__) / "defaults.toml").read_text("utf-8"))


def _split_codec(table: Mapping[str, Any]) -> tuple[Mapping[str, Any], Any]:
    """The options without a codec that only peers have, and the value of `rule.codec`."""
    rule = table.get("rule")
    if not isinstance(rule, Mapping) or "codec" not in rule:
        return table, AUTO
    codec = rule["codec"]
    if codec in (AUTO, INT4, INT2):
        return {**table, "rule": {name: rule[name] for name in rule if name != "codec"}}, codec
    if codec not in (*CODECS, TOPK):
        raise algorithms.codec_refusal(codec)
    return table, codec


def _streamed_of(config: ProtocolConfig, table: Mapping[str, Any], codec: Codec | None) -> Streamed:
    chosen = config.chosen
    if chosen.rule is HealFast:
        hubs = chosen.topology.settings
        if "hub_share" not in table.get("topology", {}):  # no peer need be kept in reserve
            hubs = replace(hubs, hub_share=1.0)
        return Streamed(chosen.rule_settings, codec, hubs, None)
    settings = FastSettings(
        weighting=config.rule.weighting,
        outer=config.rule.outer,
        outer_rate=config.rule.outer_rate,
        outer_momentum=config.rule.outer_momentum,
    )
    return Streamed(settings, codec, RosterSettings(), chosen.topology)


def _config_of(table: Mapping[str, Any], folder: Path | None) -> ProtocolConfig:
    """The resolved configuration for the user's options. Raises UsageError."""
    _check_given(table)
    completed = _defaults()
    for title, section in table.items():
        for name, value in section.items():
            completed.setdefault(title, {})[name] = value
    config = ProtocolConfig.resolved(completed, folder)
    if not config.learner.local_steps:
        raise config.learner.refusal("local_steps", "expected at least 1 in a Peer")
    for name in ("period_s", "slack_ms"):
        if not getattr(config.clock, name):
            raise config.clock.refusal(name, "expected more than 0 in a Peer")
    algorithms.check(config, table)
    if config.privacy.epsilon and not table["privacy"].get("trainings"):
        why = "it needs privacy.trainings in a Peer, which does not know how long your loop is"
        raise config.privacy.refusal("epsilon", why)
    if config.privacy.randomness == SEED:
        why = "expected 'auto' or 'system', since a Peer always draws its noise from the system"
        raise config.privacy.refusal("randomness", why)
    if config.privacy.unit != NONE:
        require_opacus(config.privacy)
    return config


def _check_given(table: Mapping[str, Any]) -> None:
    """Raise UsageError for the first option that is unknown, invalid or not for a Peer."""
    if all(_is_for_peers(title, section) for title, section in table.items()):
        sections_of(table, PROTOCOL_SECTIONS)
        return
    # Only the configuration of a run can tell a misspelt option from one that a Peer does not take.
    from healmpi.config.configuration import Config

    Config.from_table(table)
    known = ", ".join((*SINGLE_OPTIONS, *(f"{title}.*" for title in SECTIONS)))
    why = f"your own loop has the data and the optimizer, so a Peer takes only {known}"
    for title, section in table.items():
        for name, value in section.items():
            if not has_effect(title, name):
                raise UsageError(f"{title}.{name}", value, why)


def _is_for_peers(title: str, section: Any) -> bool:
    is_section = title in PROTOCOL_SECTIONS and isinstance(section, dict)
    return is_section and all(has_effect(title, name) for name in section)


def _warn_of_unused(config: ProtocolConfig, table: Mapping[str, Any]) -> None:
    """Warn of the user's options that have no effect with this algorithm, as a run does."""
    given = {f"{title}.{name}" for title in table if title in SECTIONS for name in table[title]}
    given.discard("rule.newcomers_ask")  # Peers join without a plan of churn.
    for option in algorithms.unread_options(config, table):
        LOG.warning("%s", algorithms.note_on_unread(option))
        given.discard(option)
    unmet = {
        option: need for option, need in PROTOCOL_NEEDS.unmet(config).items() if option in given
    }
    for text in notes_on_options(unmet):
        LOG.warning("%s", text)


def has_effect(title: str, name: str) -> bool:
    return title in SECTIONS or f"{title}.{name}" in SINGLE_OPTIONS


def described(plan: Plan, trial: int = 0) -> Description:
    """The options that have an effect, and the messages that they imply."""
    config = plan.config
    description = protocol()
    for title, section in config.sections.items():
        for name, value in table_of(section).items():
            if has_effect(title, name):
                description[f"{title}.{name}"] = json.dumps(value, sort_keys=True)
    if plan.streamed and plan.streamed.all_are_hubs:
        description["run.algorithm"] = json.dumps(ALL_REDUCE)
    description["learner.local_steps"] = str(plan.cadence.steps)
    description["clock.period_s"] = f"{plan.cadence.period / TICKS_IN_S:g}"
    if plan.streamed:
        description[PRECISION_NAME] = plan.streamed.codec or AUTO
        _, given_step = split_step_options(plan.table)  # a hub's plan lacks the privacy options
        description |= given_step.described()
    description[TRIAL_NAME] = str(trial)
    description[KINDS_NAME] = " ".join(map(repr, plan.kinds))
    return description


def renewed(saved: Description, plan: Plan) -> Description:
    """A description that any release has saved, with the entries and protocol of this release."""
    present = described(plan)
    kept = present.keys() - {PROTOCOL_NAME, KINDS_NAME}
    return present | {name: text for name, text in saved.items() if name in kept}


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
    if name == "run.algorithm" and text == json.dumps(HealFast.name):
        return json.dumps(STREAMED)
    return text


def printable(text: str) -> str:
    """Another peer's text, fit for a terminal."""
    return "".join(letter if letter.isprintable() else "?" for letter in text[:LONGEST_TEXT])
