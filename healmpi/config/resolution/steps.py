"""The steps of resolving a configuration, in their order."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from healmpi.config.catalogue import CUSTOM, Choice, Chosen
from healmpi.config.resolution import local
from healmpi.config.resolution.algorithm import resolve_rule, resolve_topology, topology_choice
from healmpi.config.resolution.averages import resolve_average
from healmpi.config.resolution.checks import check_combination
from healmpi.config.resolution.draft import Draft
from healmpi.config.resolution.learning import (
    partition_choice,
    resolve_data,
    resolve_learner,
    resolve_model,
    resolve_partition,
    resolve_start,
    resolve_task,
)
from healmpi.config.sections import NO_LEDGER, SECTIONS
from healmpi.datasets.local_files import LocalFiles
from healmpi.faults import plan, restarts
from healmpi.settings import UsageError, defaults_of

DEFAULT_NODES = 8


def resolve(
    sections: Mapping[str, Any], ranks: int, owners: int = 0, files: LocalFiles | None = None
) -> tuple[dict[str, Any], Chosen]:
    """The sections with all values filled in, and the objects that they name.

    - ranks: number of MPI processes
    - owners: number of owners in the data if `has_node_per_owner`, else 0
    - files: with `data.local`, the files of all ranks

    Raises UsageError.
    """
    draft = Draft(sections, files)
    choice = topology_choice(draft)
    if files is not None:  # a rank may have no file, and so no node
        owners, ranks = local.nodes_of(draft, files, choice.chosen.fixed_nodes), 1
    nodes = _nodes(draft.sections["run"].nodes, choice, ranks, owners)
    draft.set("run", nodes=nodes)
    if draft.has_budget:  # what is ignored must not distinguish runs
        draft.set("run", cycles=defaults_of(SECTIONS["run"])["cycles"])

    topology = resolve_topology(draft, choice, nodes)
    rule, rule_settings = resolve_rule(draft, topology)
    average = resolve_average(draft, topology, rule, rule_settings)
    if draft.choices["topology"].own or draft.choices["rule"].own:
        draft.set("run", algorithm=CUSTOM)

    data = resolve_data(draft)
    task = resolve_task(draft, data)
    model, partition = resolve_model(draft, data, task), resolve_partition(draft)
    learner, spares_embeddings = resolve_learner(draft, task, model)
    with draft.choices["rule"].called("check_learner"):
        rule.check_learner(rule_settings, learner.plain_rate(task))
    model.start = resolve_start(draft)

    parts = topology, rule, rule_settings, average, data, partition, model, learner, task
    has_ledger = draft.sections["ledger"].kind != NO_LEDGER
    asks = bool(rule.kinds) and restarts.may_ask(plan.events_of(draft.sections["faults"]))
    chosen = Chosen(*parts, draft.choices, has_ledger, spares_embeddings, asks, files, sections)
    if files is not None:
        local.check(draft, chosen)
    check_combination(draft, nodes, chosen)
    return draft.sections, chosen


def fixed_nodes(sections: Mapping[str, Any]) -> int:
    """The number of nodes that the topology requires; 0: any number. Raises UsageError."""
    return int(topology_choice(Draft(sections)).chosen.fixed_nodes)


def has_node_per_owner(sections: Mapping[str, Any]) -> bool:
    """Whether the owners in the data decide about the number of nodes. Raises UsageError."""
    is_open = not sections["run"].nodes and not fixed_nodes(sections)
    return is_open and partition_choice(Draft(sections)).chosen.needs_owners


def _nodes(given: int, topology: Choice, ranks: int, owners: int) -> int:
    """The number of nodes. given: the value of `run.nodes`."""
    fixed = topology.chosen.fixed_nodes
    if fixed and given not in (0, fixed):
        allowed = (
            f"topology {topology.label!r} needs exactly {fixed}; set {fixed}, or 0 (automatic)"
        )
        raise UsageError("run.nodes", given, allowed)
    nodes = fixed or given or owners or max(ranks, DEFAULT_NODES)
    if nodes < 2 and not fixed:
        raise UsageError(
            "run.nodes",
            nodes,
            "expected at least 2, or 0 for the number of ranks or 8, whichever is larger",
        )
    if ranks > nodes:
        allowed = f"at least one node per rank is needed, and this job has {ranks} ranks"
        raise UsageError("run.nodes", nodes, allowed)
    return nodes
