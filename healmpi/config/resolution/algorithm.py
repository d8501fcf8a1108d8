"""Resolves the topology and the learning rule, which together are the algorithm."""

import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from healmpi.algorithms import participation
from healmpi.algorithms.codecs.codec import BF16, FEW_BITS, INT2, INT4, INT8, NONE
from healmpi.algorithms.heal_fast import probes
from healmpi.algorithms.heal_fast.rule import FastSettings
from healmpi.config.protocol.catalogue import ALGORITHMS, AUTO, CUSTOM, RULES, TOPOLOGIES, Choice
from healmpi.config.protocol.sections import REALTIME
from healmpi.config.resolution.draft import Draft, refuse_changed
from healmpi.messages import GROUP_REDUCTION, Kind
from healmpi.node import Rule
from healmpi.overlay.elevator import Elevator
from healmpi.overlay.topology import Topology
from healmpi.settings import UsageError, field_names


def topology_choice(draft: Draft) -> Choice:
    """The class of the topology. The number of nodes is not known yet."""
    name = _name_of(draft, "topology", list(TOPOLOGIES))
    choice = draft.choose("topology", TOPOLOGIES, Topology, name)
    _check_kinds(choice)
    fixed = choice.chosen.fixed_nodes
    if type(fixed) is not int or fixed < 0:
        allowed = f"its `fixed_nodes` must be a whole number of at least 0, not {fixed!r}"
        raise choice.refusal(allowed)
    return choice


def resolve_topology(draft: Draft, choice: Choice, nodes: int) -> Topology:
    """The topology of this class for this number of nodes."""
    kind, seed = choice.chosen, draft.sections["run"].seed
    with choice.called("resolve"):
        settings = kind.resolve(choice.settings, nodes)
    draft.settle("topology", choice, settings)
    with choice.called(f"{kind.__name__}(settings, nodes, seed)"):
        topology: Topology = kind(settings, nodes, seed)
    if kind.can_heal:
        topology.heals = draft.sections["topology"].heals
    if isinstance(topology, Elevator) and topology.has_own_scores and not topology.heals:
        why = f"as published, Elevator gives the seats of {choice.label}'s hubs back to lower ids"
        raise draft.sections["topology"].refusal("heals", f"expected true with a hub_score; {why}")
    return topology


def resolve_rule(draft: Draft, topology: Topology) -> tuple[type[Rule], Any]:
    """The class of the learning rule, and its resolved options."""
    choice = draft.choose("rule", RULES, Rule, _name_of(draft, "rule", list(RULES)))
    rule = choice.chosen
    if rule.needs not in topology.serves:
        topologies = [name for name, one in TOPOLOGIES.items() if rule.needs in one.serves]
        rules = [name for name, one in RULES.items() if one.needs in topology.serves]
        raise draft.choices["topology"].refusal(
            f"rule.name = {choice.label!r} needs a topology of the kind {rule.needs!r}; "
            f"choose one of {', '.join(topologies)}, or keep this topology and set rule.name "
            f"to one of {', '.join(rules)}"
        )
    _check_participation(draft, choice)
    _check_kinds(choice)
    _check_vectors(choice)
    _check_numbers(choice)
    with choice.called("resolve"):
        settings = rule.resolve(_with_probes(draft, choice.settings), topology)
    draft.settle("rule", choice, settings)
    with choice.called("round_ticks"):
        rule.round_ticks(settings)
    topology.guides_clients = rule.needs_guidance(settings)
    _check_codec(draft, choice, settings)
    return rule, settings


def _with_probes(draft: Draft, settings: Any) -> Any:
    """The options of a rule, with a size of heal-fast's probes that fits the clock."""
    if not isinstance(settings, FastSettings) or settings.probe_share:
        return settings
    is_real = draft.sections["clock"].kind == REALTIME
    return replace(settings, probe_share=probes.REAL_SHARE if is_real else probes.SHARE)


def _name_of(draft: Draft, title: str, names: Sequence[str]) -> str:
    """The name of the topology or rule.

    The algorithm determines it. If the algorithm is 'custom', the section names it.
    """
    algorithm, section = draft.sections["run"].algorithm, draft.sections[title]
    if section.factory:
        return CUSTOM
    if algorithm == CUSTOM:
        if section.name == AUTO:
            allowed = f"expected one of {', '.join(names)} with run.algorithm = {CUSTOM!r}"
            raise UsageError(f"{title}.name", section.name, allowed)
        return section.name
    implied = getattr(ALGORITHMS[algorithm], title)
    if section.name in (AUTO, implied):
        return implied
    # If one half is custom, run.algorithm no longer applies, and the other half can be any.
    if draft.sections["rule" if title == "topology" else "topology"].factory:
        return section.name
    allowed = f"expected {implied!r} or 'auto' with run.algorithm = {algorithm!r}"
    other = f"for another combination, set run.algorithm = {CUSTOM!r}, topology.name and rule.name"
    raise UsageError(f"{title}.name", section.name, f"{allowed}; {other}")


def _check_codec(draft: Draft, choice: Choice, settings: Any) -> None:
    """Raise UsageError if the rule sends nothing that `rule.codec` can pack."""
    section, rule = draft.sections["rule"], choice.chosen
    label = f"rule.name = {choice.label!r}"
    if section.codec == NONE:
        return
    if not any(one.carries_model and one != GROUP_REDUCTION for one in rule.kinds):
        raise section.refusal("codec", f"expected {NONE!r} with {label}, which sends no models")
    if section.codec in (BF16, INT8):
        return
    if section.codec in FEW_BITS and (rule.packs_itself or not rule.common_model):
        return
    if not rule.common_model:
        why = "because its nodes do not continue from a common model"
        allowed = f"{NONE!r}, {BF16!r}, {INT8!r}, {INT4!r} or {INT2!r}"
        raise section.refusal("codec", f"expected {allowed} with {label}, {why}")
    others = f"{NONE!r}, {BF16!r} or {INT8!r}"
    with choice.called("vector_size"):
        alone = rule.vector_size(settings, 1) == 1
    if not alone:
        why = "because more than the model is sent (control variates, for example)"
        raise section.refusal("codec", f"expected {others} with {label} and these options, {why}")


def _check_participation(draft: Draft, rule: Choice) -> None:
    """Raise UsageError if `participation` is set for a rule in which all nodes take part."""
    if participation.OPTION in field_names(type(rule.settings)):
        return
    others = [
        name for name, one in RULES.items() if participation.OPTION in field_names(one.Settings)
    ]
    why = f" with rule.name = {rule.label!r}, in which all nodes take part"
    instead = f"rules with partial participation are {', '.join(others)}"
    refuse_changed(draft.sections["rule"], participation.OPTION, f"{why}; {instead}")


def _check_vectors(choice: Choice) -> None:
    names = choice.chosen.message_vectors
    are_names = isinstance(names, tuple) and all(isinstance(name, str) for name in names)
    if not (are_names and names[:1] == ("model",) and len(set(names)) == len(names)):
        raise choice.refusal(
            "its `message_vectors` must be a tuple of different names that begins with 'model', "
            f"not {names!r}"
        )


def _check_numbers(choice: Choice) -> None:
    names = choice.chosen.recorded_numbers
    are_names = isinstance(names, tuple) and all(
        isinstance(name, str) and re.fullmatch("[a-z][a-z0-9_]{0,31}", name) for name in names
    )
    if not (are_names and len(set(names)) == len(names)):
        raise choice.refusal(
            "its `recorded_numbers` must be a tuple of different names of at most 32 lower-case "
            f"letters, digits and underscores, each starting with a letter, not {names!r}"
        )


def _check_kinds(choice: Choice) -> None:
    kinds = choice.chosen.kinds
    if not (isinstance(kinds, tuple) and all(isinstance(kind, Kind) for kind in kinds)):
        raise choice.refusal("its `kinds` must be a tuple of healmpi.messages.kind(...)")
