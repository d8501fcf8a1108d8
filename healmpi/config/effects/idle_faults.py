"""Finds the entries of a fault plan that change nothing, whatever the seed is."""

from __future__ import annotations

from typing import Any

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
from healmpi.faults.behaviours import alters_views
from healmpi.faults.behaviours.behaviour import ALWAYS, Behaviour
from healmpi.faults.behaviours.hubs import Everywhere, Heavy, Poison, PoisonHubs, Split, Withhold
from healmpi.faults.behaviours.models import ModelAttack
from healmpi.faults.kinds import ANY, FAULTS, Byzantine, Loss, Partition
from healmpi.messages import CLIENTS, MODEL
from healmpi.settings import plural

WEIGHING_RULES = (Heal.name, FedAsync.name, FedBuff.name, PushSum.name, RelaySum.name, CUSTOM)
"""Rules that can read a weight or an age from a message with a model. So does gossip by age."""


def why_idle(event: Any, run: Run) -> str:
    """Why an entry of the plan hits nothing, as a clause; '' if it can hit something."""
    topology = run["topology.name"]
    nodes = run["run.nodes"]
    if run.chosen.topology.spared:
        return f"faults hit no node of the topology {topology!r}"
    if event.kind in (Loss.name, Partition.name) and not run.chosen.kinds:
        return "nodes send no messages"
    if FAULTS[event.kind].hits_nodes and event.fraction and not round(event.fraction * nodes):
        return f"this share of {plural(nodes, 'node')} is rounded to none"
    needs_hubs = (event.hubs != ANY and not event.dose) or event.when != ALWAYS
    if needs_hubs and not run.has_hubs:
        return f"the topology {topology!r} has no hubs or servers"
    return ""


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
