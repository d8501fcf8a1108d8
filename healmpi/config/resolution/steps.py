"""The steps of resolving a configuration, in their order."""

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any

from healmpi.algorithms.heal.settings import HealSettings
from healmpi.config.catalogue import Chosen, imported_files
from healmpi.config.protocol.catalogue import Choice, ChosenProtocol
from healmpi.config.protocol.checks import check_learner
from healmpi.config.protocol.configuration import DEFAULT_NODES as DEFAULT_NODES
from healmpi.config.protocol.configuration import count_nodes, resolve_protocol
from healmpi.config.resolution import local
from healmpi.config.resolution.algorithm import topology_choice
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
from healmpi.config.resolution.privacy import resolve_randomness
from healmpi.config.sections import COMMON, NO_LEDGER, SECTIONS
from healmpi.datasets.local_files import LocalFiles
from healmpi.faults import plan, restarts
from healmpi.faults.node_ids import MOST_PLACES
from healmpi.settings import defaults_of


def resolve(
    sections: Mapping[str, Any],
    given: Collection[str],
    ranks: int,
    owners: int = 0,
    files: LocalFiles | None = None,
) -> tuple[dict[str, Any], Chosen]:
    """The sections with all values filled in, and the objects that they name.

    - given: the options that the user has set
    - ranks: number of MPI processes
    - owners: number of owners in the data if `has_node_per_owner`, else 0
    - files: with `data.local`, the files of all ranks

    Raises UsageError.
    """
    draft = Draft(sections, files, given)
    choice = topology_choice(draft)
    if files is not None:  # a rank may have no file, and so no node
        owners, ranks = local.nodes_of(draft, files, choice.chosen.fixed_nodes), 1
    nodes = count_nodes(draft.sections["run"].nodes, choice, ranks, owners)
    draft.set("run", nodes=nodes)
    if draft.has_budget:  # what is ignored must not distinguish runs
        draft.set("run", cycles=defaults_of(SECTIONS["run"])["cycles"])

    protocol = resolve_protocol(draft, choice)
    if _must_train_hubs(draft, protocol):
        protocol = _with_hubs_that_train(draft, choice)
    run_s = draft.sections["run"].seconds
    draft.set("faults", cycle_s=plan.cycle_s_of(draft.sections["faults"], run_s, given))
    faults = draft.sections["faults"]
    if plan.wants_asking(faults) and isinstance(protocol.rule_settings, HealSettings):
        # In the rule's own way, a hub or server goes on serving while it has no model.
        asking = replace(protocol.rule_settings, newcomers_ask=True)
        protocol = replace(protocol, rule_settings=asking)

    data = resolve_data(draft)
    resolve_randomness(draft)
    task = resolve_task(draft, data)
    model = resolve_model(draft, data, task)
    partition = resolve_partition(draft)
    learner = resolve_learner(draft, task, model, protocol.rule)
    check_learner(protocol, learner.plain_rate(task))
    model.start = resolve_start(draft)

    sends_messages = bool(protocol.rule.kinds)
    churn_asks = sends_messages and plan.wants_asking(faults) and not protocol.fetches_model
    chosen = Chosen(
        topology=protocol.topology,
        rule=protocol.rule,
        rule_settings=protocol.rule_settings,
        average=protocol.average,
        choices=draft.choices,
        given=draft.given,
        has_ledger=draft.sections["ledger"].kind != NO_LEDGER,
        restarts_ask=churn_asks or (sends_messages and restarts.may_ask(plan.events_of(faults))),
        churn_asks=churn_asks,
        renews_ids=plan.wants_new_ids(faults) and _takes_new_ids(draft, protocol),
        self_timed=draft.sections["run"].seconds > 0 or draft.sections["clock"].phases != COMMON,
        drawn_rounds=protocol.drawn_rounds,
        data=data,
        partition=partition,
        model=model,
        learner=learner,
        task=task,
        imported=imported_files(draft.choices.values()),
        local=files,
    )
    if files is not None:
        local.check(draft, chosen)
    check_combination(draft, nodes, chosen)
    return draft.sections, chosen


def _must_train_hubs(draft: Draft, protocol: ChosenProtocol) -> bool:
    """Whether hubs would hold samples of owners, and by default never train on them."""
    if getattr(protocol.rule_settings, "hubs_train", True):
        return False
    is_chosen = not draft.set_by_user.isdisjoint(("rule.hubs_train", "rule.options.hubs_train"))
    return not is_chosen and bool(partition_choice(draft).chosen.needs_owners)


def _with_hubs_that_train(draft: Draft, topology: Choice) -> ChosenProtocol:
    """Resolve the protocol again, with `hubs_train`. Raises UsageError."""
    rule = draft.choices["rule"]
    if rule.own and "hubs_train" not in rule.inherited:
        draft.set("rule", options=draft.sections["rule"].options | {"hubs_train": True})
    else:
        draft.set("rule", hubs_train=True)
    return resolve_protocol(draft, topology)


def _takes_new_ids(draft: Draft, protocol: ChosenProtocol) -> bool:
    """Whether nothing in the run needs ids that are known from its beginning."""
    has_fixed_keys = draft.sections["ledger"].kind != NO_LEDGER
    draws_from_all_ids = getattr(protocol.topology.settings, "lift_cycle", 0)
    has_enough_ids = draft.sections["run"].nodes <= MOST_PLACES
    return (
        protocol.open_membership and has_enough_ids and not (has_fixed_keys or draws_from_all_ids)
    )


def fixed_nodes(sections: Mapping[str, Any], given: Collection[str]) -> int:
    """The number of nodes that the topology requires; 0: any number. Raises UsageError."""
    return int(topology_choice(Draft(sections, None, given)).chosen.fixed_nodes)


def has_node_per_owner(sections: Mapping[str, Any], given: Collection[str]) -> bool:
    """Whether the owners in the data decide about the number of nodes. Raises UsageError."""
    is_open = not sections["run"].nodes and not fixed_nodes(sections, given)
    return is_open and partition_choice(Draft(sections)).chosen.needs_owners
