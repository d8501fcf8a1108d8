"""Which algorithms a peer can run, and which of their options."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import fields
from typing import Any

from healmpi.algorithms.allreduce.rule import AllReduce
from healmpi.algorithms.codecs.codec import BF16, INT8, TOPK
from healmpi.algorithms.heal.rule import Heal
from healmpi.algorithms.heal.settings import BY_SAMPLES
from healmpi.algorithms.heal_fast.rule import HealFast
from healmpi.algorithms.outer_optimizers import ADAM, YOGI
from healmpi.config.protocol.catalogue import ALGORITHMS, RULES, TOPOLOGIES
from healmpi.config.protocol.configuration import ProtocolConfig
from healmpi.overlay.elevator.topology import Elevator
from healmpi.settings import UsageError

ALL_REDUCE = AllReduce.name
"""In a Peer it is the exact round with all peers as equal hubs, which needs no coordinator."""

CHOOSING = "name", "factory", "options"
AVERAGES = "average", "hub_average", "client_average"
COMMON = {
    "topology": CHOOSING,
    "rule": (*CHOOSING, *AVERAGES, *(f"{one}_options" for one in AVERAGES)),
}
"""The options that do not belong to one topology or rule."""

FIXED = {
    "participation": (1.0, "all peers take part"),
    "hubs_train": (True, "your loop trains whatever its role"),
    "control_variates": (False, "it cannot change your gradients"),
    "lift_cycle": (0, "Lift draws from a fixed list of nodes"),
    "lift_every": (0, "Lift draws from a fixed list of nodes"),
}
"""Options of which a peer can follow only one value: that value, and why."""

OF_PUBLISHED_ROUND = (
    *("fanout", "delta_ticks", "group_attempts", "hub_exchange", "confirm_commits", "late"),
    *("quorum", "outer_memory", "hub_average", "client_average"),
)
"""Options of HEAL's rule that the exact round cannot follow."""


def is_exact(config: ProtocolConfig, table: Mapping[str, Any]) -> bool:
    """Whether each step counts once (exact.py). table: what the user has set."""
    chosen = config.chosen
    is_heal = chosen.rule is Heal and isinstance(chosen.topology, Elevator)
    return chosen.rule is HealFast or (is_heal and not inexact_options(config, table))


def inexact_options(config: ProtocolConfig, table: Mapping[str, Any]) -> list[str]:
    """The user's options for which a peer runs HEAL's round as published."""
    if config.chosen.rule is not Heal:
        return []
    names = [name for name in OF_PUBLISHED_ROUND if name in table.get("rule", {})]
    outer = ["outer"] if config.rule.outer in (ADAM, YOGI) else []
    return [f"rule.{name}" for name in (*names, *outer)]


def check(config: ProtocolConfig, table: Mapping[str, Any]) -> None:
    """Raise UsageError if a peer cannot follow a configuration. table: what the user has set."""
    chosen = config.chosen
    if not (chosen.topology.open_membership and chosen.rule.open_membership):
        names = [
            name
            for name, one in ALGORITHMS.items()
            if name == ALL_REDUCE
            or (TOPOLOGIES[one.topology].open_membership and RULES[one.rule].open_membership)
        ]
        why = f"expected in a Peer one whose nodes can come and go: {', '.join(names)}"
        raise config.run.refusal("algorithm", why)
    known = {f"{title}.{name}" for title, names in COMMON.items() for name in names}
    own = _names("rule", chosen.rule_settings) | _names("topology", chosen.topology.settings)
    if is_exact(config, table):
        own.add("rule.codec")
        if config.rule.codec == TOPK:
            raise config.rule.refusal("codec", f"expected {BF16!r} or {INT8!r} in a Peer")
    for title in table.keys() & {*COMMON, *TOPOLOGIES}:
        for name, value in table[title].items():
            option = f"{title}.{name}"
            if name in FIXED and value != FIXED[name][0]:
                allowed, why = FIXED[name]
                raise UsageError(option, value, f"expected {str(allowed).lower()} in a Peer: {why}")
            if (name, value) == ("weighting", BY_SAMPLES) and not is_exact(config, table):
                why = (
                    "expected it in a Peer only with an algorithm that averages exactly, with hubs"
                )
                raise UsageError(option, value, why)
            if option not in known | own:
                some = ", ".join(sorted(one for one in own if one.split(".")[1] not in FIXED))
                why = f"it has no effect in a Peer with this algorithm, which takes {some}"
                raise UsageError(option, value, f"{why} and rule.average")


def _names(section: str, settings: Any) -> set[str]:
    """The options of a rule or topology. `view_size` is in the same section for all topologies."""
    unused = getattr(settings, "unused", ())
    return {
        f"{section if one.name == 'view_size' else settings.title}.{one.name}"
        for one in fields(settings)
        if one.name not in unused
    }
