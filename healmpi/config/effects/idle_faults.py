"""Finds the entries of a fault plan that change nothing, whatever the seed is."""

import math
from collections.abc import Sequence
from typing import Any, NamedTuple

from healmpi.algorithms.allreduce.rule import AllReduce
from healmpi.algorithms.asynchronous_server import FedAsync, FedBuff
from healmpi.algorithms.gossip import AGE
from healmpi.algorithms.heal.rule import Heal
from healmpi.algorithms.outer_optimizers import NONE
from healmpi.algorithms.push_sum import PushSum
from healmpi.algorithms.relaysum import RelaySum
from healmpi.config.catalogue import CUSTOM
from healmpi.config.effects.run import Run
from healmpi.config.sections import LOCKSTEP
from healmpi.faults import plan
from healmpi.faults.behaviours import alters_views, kinds_of
from healmpi.faults.behaviours.behaviour import ALWAYS, Behaviour
from healmpi.faults.behaviours.hubs import Everywhere, Heavy, Poison, PoisonHubs, Split, Withhold
from healmpi.faults.behaviours.models import ModelAttack
from healmpi.faults.entries_in_seconds import begun, is_timed
from healmpi.faults.kinds import (
    ANY,
    FAULTS,
    NO_END,
    OVERALL,
    SHORTEST,
    Byzantine,
    Churn,
    Loss,
    Partition,
)
from healmpi.faults.outages import NEVER
from healmpi.messages import CLIENTS, MODEL
from healmpi.overlay.static import Graph
from healmpi.settings import plural

WEIGHING_RULES = (Heal.name, FedAsync.name, FedBuff.name, PushSum.name, RelaySum.name, CUSTOM)
"""Rules that can read a weight or an age from a message with a model. So does gossip by age."""


class Length(NamedTuple):
    """How long a run is: its last cycle, its period, and `Plan`'s `end_s`."""

    last_cycle: int
    cycle_s: float
    end_s: float


class Idle(NamedTuple):
    """Why an entry hits nothing, as a clause, and its field that decides this, if one does."""

    reason: str
    field: str = ""


def why_idle(event: Any, run: Run, length: Length | None = None) -> Idle | None:
    """None if an entry of the plan can hit something. length: None until the period is known."""
    topology, nodes = run["topology.name"], run["run.nodes"]
    if run.chosen.topology.spared:
        return Idle(f"faults hit no node of the topology {topology!r}")
    if event.kind in (Loss.name, Partition.name) and not run.chosen.kinds:
        return Idle("nodes send no messages")
    keeps_rate = event.kind == Churn.name and run["faults.churn_rounding"] == OVERALL
    turns = _turns(event, length or _most_lenient(run), keeps_rate)
    if not turns:
        end = (
            f", after {plural(length.last_cycle, 'cycle')} of {length.cycle_s:.3g} s"
            if length
            else ""
        )
        return Idle(f"the run ends earlier{end}", "at_s" if is_timed(event) else "cycle")
    victims = event.fraction * nodes * (turns if keeps_rate else 1)
    if FAULTS[event.kind].hits_nodes and event.fraction and not round(victims):
        return Idle(f"this share of {plural(nodes, 'node')} is rounded to none")
    needs_hubs = (event.hubs != ANY and not event.dose) or event.when != ALWAYS
    if needs_hubs and not run.has_hubs:
        field = "hubs" if event.when == ALWAYS else "when"
        return Idle(f"the topology {topology!r} has no hubs or servers", field)
    if event.spare_hubs and event.nodes and {*event.nodes} <= {*_servers(run)}:
        return Idle("it names only servers, and spares them")
    if event.kind == Byzantine.name:
        targets = [missing_target(behaviour, run) for behaviour in kinds_of(event.behaviour)]
        if all(targets):
            return Idle(f"it alters only {' and '.join(dict.fromkeys(targets))}", "behaviour")
    return None


def _most_lenient(run: Run) -> Length:
    """A length in which every fault has a turn that has one with any period."""
    if seconds := run["run.seconds"]:
        return Length(math.ceil(seconds / SHORTEST), SHORTEST, seconds)
    return Length(NO_END if run["run.megabytes"] else run["run.cycles"], NEVER, math.inf)


def _turns(event: Any, length: Length, keeps_rate: bool) -> int:
    """How often an entry is due before the run ends. Random moments count as one."""
    if is_timed(event):
        end_s = length.end_s if keeps_rate else math.inf
        return begun(event, length.last_cycle, length.cycle_s, end_s)
    last = min(max(event.cycle, event.last_cycle), length.last_cycle)
    return int(max(0, last - event.cycle + 1))


def _servers(run: Run) -> Sequence[int]:
    return run.chosen.topology.servers if isinstance(run.chosen.topology, Graph) else ()


def missing_target(behaviour: type[Behaviour], run: Run) -> str:
    """What a behaviour alters, if the run has nothing of that kind; else ''."""
    kinds = run.chosen.kinds
    if alters_views(behaviour.name) and not any(kind.ids_mean for kind in kinds):
        return "the views that nodes exchange in Elevator and Newscast"
    if issubclass(behaviour, ModelAttack) and not behaviour.poison and _only_reduces(run):
        return "models in messages, not those that enter an all-reduce"
    serves_clients = any(kind.serves == CLIENTS for kind in kinds)
    if issubclass(behaviour, Poison | Withhold) and not serves_clients:
        return "what hubs or servers with clients send"
    if behaviour is PoisonHubs and not (run.has_several_hubs and run["rule.name"] in _AMONG_HUBS):
        return "what hubs or servers send to each other"
    if behaviour is Split and not (run.has_several_hubs and any(kind.commitment for kind in kinds)):
        return "the agreement of several hubs or servers on a group"
    if behaviour is Everywhere and not (run.has_several_hubs and MODEL in kinds):
        return "to how many hubs or servers a model is sent"
    merges_by_age = getattr(run.chosen.rule_settings, "merge", "") == AGE
    if behaviour is Heavy and not (run["rule.name"] in WEIGHING_RULES or merges_by_age):
        return "the weight or age that is sent with a model"
    return ""


_AMONG_HUBS = (Heal.name, CUSTOM)


def _only_reduces(run: Run) -> bool:
    """Whether no message has a model. An all-reduce sends its momentum to nodes that fell behind."""
    if run.chosen.rule is not AllReduce:
        return False
    events = plan.events_of(run.sections["faults"])
    has_only_attacks = all(event.kind == Byzantine.name for event in events)
    return run["rule.outer"] == NONE or (has_only_attacks and run["clock.kind"] == LOCKSTEP)
