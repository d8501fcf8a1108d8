"""Checks the options of a Peer (declared_options.py), and makes its plan from them."""

import contextlib
import logging
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from healmpi import option_tables
from healmpi.algorithms import outer_optimizers
from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.codecs.codec import INT2, INT4
from healmpi.algorithms.heal_fast.rule import FastSettings, HealFast
from healmpi.config.effects.table import notes_on_options
from healmpi.config.protocol.configuration import ProtocolConfig
from healmpi.config.protocol.needs import PROTOCOL_NEEDS
from healmpi.config.protocol.sections import PROTOCOL_SECTIONS
from healmpi.learning.privacy.accounting import require_opacus
from healmpi.learning.privacy.options import NONE, SEED
from healmpi.messages import Kind
from healmpi.option_tables import CodeOffering, File
from healmpi.overlay.elevator.topology import Elevator
from healmpi.overlay.roster.topology import RosterSettings
from healmpi.overlay.topology import DEFAULT_VIEW_SIZE, Topology
from healmpi.peer import algorithms
from healmpi.peer.declared_options import (
    ALGORITHM,
    ALL_REDUCE,
    AUTO,
    CODEC,
    HUB_SHARE,
    LOCAL_STEPS,
    OPTIONS,
    PERIOD,
    WHOLE_SECTIONS,
    check_choices,
    has_effect,
    protocol_table,
    shared_options,
    taken_names,
)
from healmpi.peer.round.views import Codec
from healmpi.peer.step_options import StepOptions
from healmpi.settings import UsageError, fields_of
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")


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
    config = _config_of(table, folder)
    codec = CODEC.value_in(table)
    step = StepOptions.given_in(table)
    if obstacle := _obstacle_to_step_options(config, table):
        step = step.beside(obstacle)
    _warn_of_unused(config, table)
    period = max(1, round(TICKS_IN_S * config.clock.period_s))
    fixed = Cadence(config.learner.local_steps, period, is_fixed=True)
    if not algorithms.is_streamed(config, table):
        if codec in (INT4, INT2):
            raise UsageError(CODEC.name, codec, "it needs a streamed round, such as the default")
        if published := algorithms.published_options(config, table):
            LOG.warning(
                "with %s, peers run HEAL's round as published, in which the weight of a step "
                "depends on the timing",
                ", ".join(published),
            )
        return Plan(config, fixed, None, config.chosen.kinds, table)
    is_private = config.privacy.unit != NONE
    streamed = _streamed_of(config, table, None if codec == AUTO else codec)._replace(
        all_are_hubs=ALGORITHM.value_in(table) == ALL_REDUCE, step=step
    )
    kinds = streamed.elevator.kinds if streamed.elevator else ()
    cadence = fixed if is_private else _free(fixed, config, table)
    return Plan(config, cadence, streamed, kinds, table)


def _obstacle_to_step_options(config: ProtocolConfig, table: Mapping[str, Any]) -> str:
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
    has_steps = LOCAL_STEPS.is_in(table)
    has_period = PERIOD.is_in(table)
    # An outer optimizer needs rounds that are long beside the time in which they are answered.
    has_outer = config.rule.outer != outer_optimizers.NONE
    return Cadence(
        steps=usual.steps if has_steps or has_outer else LOCAL_STEPS.streamed_default,
        period=usual.period if has_period else PERIOD.streamed_default,
        is_fixed=False,
        pauses=not (has_steps or has_period),
    )


def _streamed_of(config: ProtocolConfig, table: Mapping[str, Any], codec: Codec | None) -> Streamed:
    chosen = config.chosen
    if chosen.rule is HealFast:
        hubs = chosen.topology.settings
        if not HUB_SHARE.is_in(table):
            hubs = replace(hubs, hub_share=HUB_SHARE.streamed_default)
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
    check_choices(table)
    _check_names(table)
    # A file may have a section of a run, as long as that is empty.
    filled = {title: section for title, section in protocol_table(table).items() if section}
    given = {f"{title}.{name}" for title in table for name, _ in shared_options(table, title)}
    config = ProtocolConfig.resolved(filled, folder, given)
    if _has_automatic_views(config):
        # A run shortens its views if it has few nodes, but run.nodes is not the size of a team.
        usual = {"view_size": min(DEFAULT_VIEW_SIZE, config.run.nodes - 1)}
        filled["topology"] = usual | filled.get("topology", {})
        config = ProtocolConfig.resolved(filled, folder, given)
    for option in OPTIONS:
        section = config.sections[option.title]
        if option.if_zero and not getattr(section, option.field):
            raise section.refusal(option.field, option.if_zero)
    algorithms.check(config, table)
    _check_inherited(config, table)
    if config.privacy.epsilon and not table["privacy"].get("trainings"):
        why = "it needs privacy.trainings in a Peer, which does not know how long your loop is"
        raise config.privacy.refusal("epsilon", why)
    if config.privacy.randomness == SEED:
        why = "expected 'auto' or 'system', since a Peer always draws its noise from the system"
        raise config.privacy.refusal("randomness", why)
    if config.privacy.unit != NONE:
        require_opacus(config.privacy)
    return config


def _has_automatic_views(config: ProtocolConfig) -> bool:
    """Whether the topology has Elevator's options, and no default size of views of its own."""
    settings = config.chosen.topology.settings
    if not isinstance(settings, Elevator.Settings):
        return False
    return not fields_of(type(settings))["view_size"].default


def _check_inherited(config: ProtocolConfig, table: Mapping[str, Any]) -> None:
    """Raise UsageError if a custom class has changed an inherited option that a Peer fixes."""
    for name, usual in config.chosen.usual_names.items():
        title, _, field = name.split(".")
        fixed = algorithms.FIXED_OPTIONS.get(field)
        value = getattr(config.chosen.choices[title].settings, field)
        if fixed is not None and value != fixed.value:
            option = name if field in table[title].get("options", {}) else usual
            allowed = str(fixed.value).lower()
            raise UsageError(option, value, f"expected {allowed} in a Peer: {fixed.why}")


def _check_names(table: Mapping[str, Any]) -> None:
    """Raise UsageError if a section or an option is not for a Peer."""
    if all(_is_for_peers(title, section) for title, section in table.items()):
        return
    # Only the configuration of a run can tell a misspelt option from one that a Peer does not take.
    from healmpi.config.configuration import Config

    Config.from_table(protocol_table(table))
    known = ", ".join(taken_names())
    why = f"your own loop has the data and the optimizer, so a Peer takes only {known}"
    for title, section in table.items():
        for name, value in section.items():
            if not has_effect(title, name):
                raise UsageError(f"{title}.{name}", value, why)


def _is_for_peers(title: str, section: Any) -> bool:
    is_section = title in PROTOCOL_SECTIONS and isinstance(section, Mapping)
    return is_section and all(has_effect(title, name) for name in section)


def _warn_of_unused(config: ProtocolConfig, table: Mapping[str, Any]) -> None:
    """Warn of the user's options that have no effect with this algorithm, as a run does."""
    given = {
        f"{title}.{name}" for title in WHOLE_SECTIONS for name, _ in shared_options(table, title)
    }
    given.discard("rule.newcomers_ask")  # Peers join without a plan of churn.
    for option in algorithms.unread_options(config, table):
        LOG.warning("%s", algorithms.note_on_unread(option))
        given.discard(option)
    unmet = {
        option: need for option, need in PROTOCOL_NEEDS.unmet(config).items() if option in given
    }
    for text in notes_on_options(unmet):
        LOG.warning("%s", text)
