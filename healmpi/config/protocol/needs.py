"""The conditions under which the options of topologies, rules and privacy have an effect."""

from collections.abc import Callable, Mapping
from typing import Any

from healmpi.algorithms.codecs.codec import TOPK
from healmpi.algorithms.heal.settings import P2P, can_overlap
from healmpi.algorithms.outer_optimizers import ADAM, MOMENTUM, NESTEROV, NONE, YOGI
from healmpi.config.effects.conditions import Condition, Fact, OneOf, ProtocolRun, listed, with_any
from healmpi.config.effects.table import ALWAYS, Needs, NeedsTable, declared_in, each
from healmpi.config.protocol.catalogue import AVERAGES, CUSTOM, RULES, TOPOLOGIES
from healmpi.config.protocol.sections import PROTOCOL_SECTIONS, TIMED
from healmpi.config.resolution.averages import AVERAGED
from healmpi.learning.privacy.options import NODE, SAMPLE
from healmpi.messages import GROUP_REDUCTION
from healmpi.overlay.elevator import Elevator

PROTOCOL_CATALOGUES: dict[str, Mapping[str, Any]] = {
    "topology.name": TOPOLOGIES,
    "rule.name": RULES,
    "rule.average": AVERAGES,
}
"""Options that choose a class, and these classes by name. Each declares options of its own."""


def _chosen(chooser: str, names: tuple[str, ...]) -> Condition:
    """The condition that `chooser` names one of these classes."""
    if chooser == "rule.average":
        text = f"the average {listed([repr(name) for name in names], 'or')}"
        return Fact(text, lambda run: any(run[f"rule.{place}"] in names for place in AVERAGED))
    return OneOf(chooser, names)


def _rules(takes: Callable[[Any], bool]) -> OneOf:
    """The shipped rules with a property, and custom ones."""
    return OneOf("rule.name", (*(name for name, rule in RULES.items() if takes(rule)), CUSTOM))


def _packs_models(rule: Any) -> bool:
    return any(kind.carries_model and kind != GROUP_REDUCTION for kind in rule.kinds)


def _takes_outer_steps(run: ProtocolRun) -> bool:
    """Rules without the option `outer`, such as GASLoC, always do."""
    return getattr(run.chosen.rule_settings, "outer", "") != NONE


def _lifts(run: ProtocolRun) -> bool:
    has_budget = run["run.seconds"] or run["run.megabytes"]
    return bool(has_budget) or run["elevator.lift_cycle"] <= run["run.cycles"]


LEARNS = Fact("runs that train models", lambda run: run.chosen.rule.learns)
HAS_TIME = OneOf("clock.kind", TIMED)
HAS_HUBS = Fact("topologies with hubs or servers", lambda run: run.has_hubs)
CAN_HEAL = Fact(
    "the topologies 'elevator', 'newscast' and 'roster'", lambda run: run.chosen.topology.can_heal
)
OUTER_STEPS = Fact("runs with rule.outer, and GASLoC", _takes_outer_steps)
GROUPS = Fact("runs with rule.hub_exchange = 'group'", lambda run: run["rule.hub_exchange"] != P2P)
CAN_DRAW = Fact(
    "runs with rule.participation below 1 and a fixed server or a standby",
    lambda run: run.chosen.possible_drawn_rounds() is not None,
)
CLIENTS_WAIT = Fact(
    "runs whose server does not draw its clients", lambda run: not run.chosen.server_begins_rounds
)
ON_ELEVATOR = Fact("runs on Elevator", lambda run: isinstance(run.chosen.topology, Elevator))
HAS_SCORES = Fact("runs whose hubs have scores", lambda run: run.chosen.topology.has_scores)
SELF_TIMED = Fact("runs with run.seconds or random phases", lambda run: run.chosen.self_timed)
CAN_OVERLAP = Fact(
    "runs without a ledger in which each client sends one plain model in each round",
    lambda run: can_overlap(run.chosen.rule_settings) and not run.chosen.has_ledger,
)
PRIVATE = OneOf("privacy.unit", (SAMPLE, NODE))


def _of_algorithms() -> dict[str, Needs]:
    adaptive = "outer_decay outer_tau outer_initial outer_correction"
    lifts = Fact("runs that reach this cycle", _lifts)
    return {
        **each("topology", "name factory"),
        "topology.options": (with_any("topology.factory"),),
        "topology.heals": (CAN_HEAL,),
        "elevator.hub_score": (HAS_TIME, with_any("topology.heals")),
        "elevator.hub_margin": (HAS_SCORES,),
        "elevator.lift_cycle": (lifts,),
        "elevator.lift_every": (with_any("elevator.lift_cycle"),),
        "elevator.lift_generator": (with_any("elevator.lift_cycle"),),
        **each("rule", "name factory"),
        "rule.options": (with_any("rule.factory"),),
        **each("rule", "average average_options", LEARNS),
        **each("rule", "hub_average hub_average_options", LEARNS, HAS_HUBS),
        **each("rule", "client_average client_average_options", LEARNS, HAS_HUBS),
        "rule.codec": (_rules(_packs_models),),
        "rule.codec_share": (OneOf("rule.codec", (TOPK,), refuses=True),),
        **each("rule", "outer_rate outer_momentum", OUTER_STEPS),
        "rule.outer_memory": (OneOf("rule.outer", (MOMENTUM, NESTEROV)),),
        **each("rule", adaptive, OneOf("rule.outer", (ADAM, YOGI))),
        **each("rule", "late quorum longest_wait left_out", HAS_TIME),
        "rule.trains_on": (HAS_TIME, CLIENTS_WAIT),
        "rule.hub_choice": (ON_ELEVATOR,),
        "rule.trains_ahead": (SELF_TIMED, CAN_OVERLAP),
        "rule.server_draws": (CAN_DRAW,),
        "rule.exact_copies": (Fact("runs with rule.codec", lambda run: run["rule.codec"] != NONE),),
        "rule.keeps_answers": (HAS_TIME, with_any("rule.trains_on"), CLIENTS_WAIT),
        "rule.failures_abort": (HAS_TIME,),
        **each("rule", "group_attempts confirm_commits", GROUPS),
        "rule.participation": (Fact("runs with several nodes", lambda run: run["run.nodes"] > 1),),
    }


def _of_privacy() -> dict[str, Needs]:
    return {
        "privacy.unit": ALWAYS,
        **each("privacy", "epsilon delta noise clip_norm randomness", PRIVATE),
        "privacy.trainings": (PRIVATE, with_any("privacy.epsilon")),
    }


PROTOCOL_NEEDS = NeedsTable(
    PROTOCOL_SECTIONS,
    of_section={"privacy": (LEARNS,)},
    declared=declared_in(PROTOCOL_CATALOGUES, _chosen),
    stated=_of_algorithms() | _of_privacy(),
)
