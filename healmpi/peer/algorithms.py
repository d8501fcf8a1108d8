"""Which algorithms a peer can run, and which of their options."""

from collections.abc import Mapping
from dataclasses import fields
from typing import Any

from healmpi.algorithms.codecs.codec import TOPK
from healmpi.algorithms.heal.rule import Heal
from healmpi.algorithms.heal.settings import BY_SAMPLES
from healmpi.algorithms.heal_fast.rule import HealFast
from healmpi.algorithms.outer_optimizers import ADAM, YOGI
from healmpi.config.protocol.catalogue import TOPOLOGIES
from healmpi.config.protocol.configuration import ProtocolConfig
from healmpi.overlay.elevator.topology import Elevator
from healmpi.peer.declared_options import (
    ALGORITHM,
    CODEC,
    OPTIONS,
    PUBLISHED,
    STREAMED,
    shared_options,
)
from healmpi.settings import UsageError

PLUGIN_OPTIONS = "name", "factory", "options"
AVERAGES = "average", "hub_average", "client_average"
COMMON_OPTIONS = {
    "topology": PLUGIN_OPTIONS,
    "rule": (*PLUGIN_OPTIONS, *AVERAGES, *(f"{place}_options" for place in AVERAGES)),
}
"""The options that do not belong to one topology or rule."""

FIXED_OPTIONS = {option.field: option.fixed for option in OPTIONS if option.fixed}

PUBLISHED_ROUND_OPTIONS = [option.field for option in OPTIONS if option.read_by == PUBLISHED]
"""Options of HEAL's rule that the streamed round cannot follow."""

STREAMED_ROUND_OPTIONS = [option.field for option in OPTIONS if option.read_by == STREAMED]
"""The options of a rule that the streamed round reads. It reads all of its topology."""

WAITING_OPTIONS = "rule.longest_wait", "rule.trains_on"
"""Options by which the nodes of a run wait for their averages. A Peer has `wait` for that."""


def is_streamed(config: ProtocolConfig, table: Mapping[str, Any]) -> bool:
    """Whether peers run the streamed round, in which each step counts once.

    - table: the options that the user has set
    """
    chosen = config.chosen
    is_heal = chosen.rule is Heal and isinstance(chosen.topology, Elevator)
    return chosen.rule is HealFast or (is_heal and not published_options(config, table))


def published_options(config: ProtocolConfig, table: Mapping[str, Any]) -> list[str]:
    """The user's options for which a peer runs HEAL's round as published."""
    if config.chosen.rule is not Heal:
        return []
    names = [name for name in PUBLISHED_ROUND_OPTIONS if name in table.get("rule", {})]
    if config.rule.outer in (ADAM, YOGI):
        names.append("outer")
    return [f"rule.{name}" for name in names]


def unread_options(config: ProtocolConfig, table: Mapping[str, Any]) -> list[str]:
    """The user's options that the rule accepts, but that a peer's streamed round does not read."""
    if not is_streamed(config, table):
        return []
    followed = {*STREAMED_ROUND_OPTIONS, *PLUGIN_OPTIONS, *FIXED_OPTIONS}
    return [f"rule.{name}" for name, _ in shared_options(table, "rule") if name not in followed]


def note_on_unread(option: str) -> str:
    note = f"{option} has no effect: the streamed round of a Peer does not read it"
    if option in WAITING_OPTIONS:
        return f"{note}. For steps that wait for their average, pass wait=True"
    return note


def check(config: ProtocolConfig, table: Mapping[str, Any]) -> None:
    """Raise UsageError if a peer cannot follow a configuration. table: what the user has set."""
    chosen = config.chosen
    if not (chosen.topology.open_membership and chosen.rule.open_membership):
        raise ALGORITHM.refusal(config.run.algorithm)
    own = _names("rule", chosen.rule_settings) | _names("topology", chosen.topology.settings)
    own |= set(chosen.usual_names.values())
    is_streamed_round = is_streamed(config, table)
    if is_streamed_round:
        own.add(CODEC.name)
        if CODEC.value_in(table) == TOPK:
            raise CODEC.refusal(TOPK)
    for title in table.keys() & {*COMMON_OPTIONS, *TOPOLOGIES}:
        for name, value in shared_options(table, title):
            _check_option(title, name, value, own, is_streamed_round)


def _check_option(
    title: str, name: str, value: Any, own: set[str], is_streamed_round: bool
) -> None:
    """Raise UsageError if a peer cannot follow an option.

    - own: the options of the chosen topology and rule
    """
    option = f"{title}.{name}"
    fixed = FIXED_OPTIONS.get(name)
    if fixed is not None and value != fixed.value:
        allowed = str(fixed.value).lower()
        raise UsageError(option, value, f"expected {allowed} in a Peer: {fixed.why}")
    if name == "weighting" and value == BY_SAMPLES and not is_streamed_round:
        why = "expected it in a Peer only with an algorithm that averages exactly, with hubs"
        raise UsageError(option, value, why)
    if option not in own and name not in COMMON_OPTIONS.get(title, ()):
        free = sorted(taken for taken in own if _is_free(taken, is_streamed_round))
        why = f"it has no effect in a Peer with this algorithm, which takes {', '.join(free)}"
        raise UsageError(option, value, f"{why} and rule.average")


def _is_free(option: str, is_streamed_round: bool) -> bool:
    """Whether a user can change anything with this option of the chosen topology or rule."""
    title, name = option.split(".")
    if is_streamed_round and title == "rule":
        return name in STREAMED_ROUND_OPTIONS or name in PUBLISHED_ROUND_OPTIONS
    return name not in FIXED_OPTIONS


def _names(section: str, settings: Any) -> set[str]:
    """The options of a rule or topology. `view_size` is in the same section for all topologies."""
    unused = getattr(settings, "unused", ())
    return {
        f"{section if field.name == 'view_size' else settings.title}.{field.name}"
        for field in fields(settings)
        if field.name not in unused
    }
