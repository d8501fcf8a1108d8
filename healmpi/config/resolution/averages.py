"""Resolves the averaging rules: the general one, that of hubs and that of clients."""

import dataclasses
import functools
from collections.abc import Mapping
from typing import Any

from healmpi.algorithms.averages.robust_base import ignores_sparse_changes
from healmpi.algorithms.averaging import Average
from healmpi.algorithms.codecs.codec import TOPK
from healmpi.algorithms.heal.settings import GROUP
from healmpi.config.protocol.catalogue import AVERAGES, Choice
from healmpi.config.resolution.draft import Draft
from healmpi.node import Rule
from healmpi.overlay.topology import Topology
from healmpi.settings import from_table, table_of

AVERAGE, USUAL_AVERAGE = "average", "mean"
"""The general option for an averaging rule, and its default, which fits every learning rule."""

AVERAGED = (AVERAGE, "hub_average", "client_average")
"""The options of the section `rule` that name an averaging rule."""

MOST_AVERAGED = 10_000
"""Largest number of models for which averaging rules are checked.

With this many, a rule tolerates any share of Byzantine models that it can tolerate at all.
"""


def resolve_average(draft: Draft, topology: Topology, rule: type[Rule], settings: Any) -> Average:
    """The averaging rules of hubs, of clients and of all others, combined."""
    topology_choice, rule_choice = draft.choices["topology"], draft.choices["rule"]

    @functools.cache
    def most_averaged() -> Mapping[str, int]:
        """For each option in AVERAGED, the largest number of models that a node averages."""
        with topology_choice.called("links"):
            senders = topology.most_senders()
        with rule_choice.called("most_averaged"):
            return rule.most_averaged(settings, topology, senders)

    found: dict[str, Average] = {}
    for place in AVERAGED:
        choice = _average_choice(draft, place)
        if choice is None:
            continue
        draft.choices[place] = choice
        try:
            found[place] = choice.chosen(choice.settings)
        except Exception as error:
            call = f"{choice.chosen.__name__}(settings)"
            reason = f"{call} failed ({type(error).__name__}: {error})"
            raise choice.refusal(reason) from error
        if (place, choice.label) != (AVERAGE, USUAL_AVERAGE):
            knows_own = rule.centres and place == AVERAGE
            _check_average(draft, choice, found[place], most_averaged().get(place), knows_own)
    for place in found:
        if draft.choices[place].own:
            draft.set("rule", **{f"{place}_options": table_of(draft.choices[place].settings)})
    general, *special = (found.get(place) for place in AVERAGED)
    assert general is not None
    if draft.sections["rule"].codec == TOPK:
        _check_sparse_changes(draft, found, settings)
    return general.elsewhere(*special) if any(special) else general


def _check_sparse_changes(draft: Draft, averages: Mapping[str, Average], settings: Any) -> None:
    """Raise UsageError if an average would discard the few changes that 'topk' sends."""
    places = [(AVERAGE, "clients", "rule.before")]
    if getattr(settings, "hub_exchange", None) == GROUP:  # otherwise hubs send whole models
        places.append(("hub_average", "hubs", "rule.hub_average_options.before"))
    for place, senders, option in places:
        if place in averages and ignores_sparse_changes(averages[place]):
            why = f"most {senders} send no change for any given weight"
            raise draft.choices[place].refusal(
                f"with rule.codec = {TOPK!r}, {why}, so this average would learn nothing; "
                f"choose another average, or set {option} = 'nnm'"
            )


def _average_choice(draft: Draft, place: str) -> Choice | None:
    """The averaging rule that an option names; None: the same as `rule.average`."""
    section, option = draft.sections["rule"], f"rule.{place}"
    name, table = getattr(section, place), getattr(section, f"{place}_options")
    if not name and place != AVERAGE:
        if not table:
            return None
        name, table = section.average, section.average_options | table
    if place == AVERAGE or ":" in name or not table:
        return draft.named(option, name, table, AVERAGES, Average)
    # Options that are not given are taken from the general ones.
    choice = draft.named(option, name, {}, AVERAGES)
    table = dataclasses.asdict(choice.settings) | table
    settings = from_table(choice.chosen.Settings, table, f"{option}_options")
    return dataclasses.replace(choice, settings=settings)


def _check_average(
    draft: Draft, choice: Choice, average: Average, most: int | None, knows_own: bool
) -> None:
    """Raise UsageError if an averaging rule has no effect or never tolerates enough models.

    - most: largest number of models that a node averages; None: it averages none
    - knows_own: whether the node's own model is marked among them
    """
    if most is None:
        usual = USUAL_AVERAGE if choice.option == f"rule.{AVERAGE}" else ""
        rule = draft.choices["rule"].label
        raise choice.refusal(f"it has no effect with rule.name = {rule!r}; expected {usual!r}")
    if average.centred and not knows_own:
        why = (
            "this averaging rule starts from the node's own model, which is not identified "
            "in this step"
        )
        raise choice.refusal(f"{why}; choose another averaging rule")
    if all(average.falls_short(count) for count in range(1, min(most, MOST_AVERAGED) + 1)):
        models = f"{most} model{'s' if most != 1 else ''}"
        tolerated = f"f = {average.expected_byzantine(most)} Byzantine models"
        raise choice.refusal(
            f"it cannot tolerate {tolerated} when a node averages at most {models}; choose "
            "another averaging rule or a smaller f"
        )
