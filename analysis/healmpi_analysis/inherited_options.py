"""Moves the options that a variant of HEAL or Elevator has inherited to their usual sections.

Up to healmpi 0.6.0, runs stored them in `rule.options` and `topology.options`. The analysis does not
load custom classes, so it recognizes such a run by two options that no other class has.
"""

from collections.abc import Mapping
from typing import Any, NamedTuple

from healmpi_analysis.files import stored_options
from healmpi_analysis.files.stored_options import GIVEN, UNUSED, Table


class _Ancestor(NamedTuple):
    """A shipped class as these runs knew it.

    - table: where a subclass stored its options
    - marks: fields by which it is recognized
    - options: the usual names of all its options
    """

    table: str
    marks: tuple[str, ...]
    options: tuple[str, ...]


def _in_section(title: str, fields: str) -> tuple[str, ...]:
    return tuple(f"{title}.{field}" for field in fields.split())


_OF_HEAL = _in_section(
    "rule",
    """fanout weighting delta_ticks group_attempts hubs_train newcomers_ask control_variates
    hub_exchange confirm_commits late quorum trains_on keeps_answers participation outer outer_rate
    outer_momentum outer_memory outer_decay outer_tau outer_initial outer_correction hub_choice
    trains_ahead""",
)
_OF_ELEVATOR = _in_section(
    "elevator",
    """hub_count backward_limit backward_age backward_contacts counts_itself confirms_hubs
    lift_cycle lift_every lift_generator misses hub_score hub_margin""",
)
_ANCESTORS = (
    _Ancestor("rule.options", ("delta_ticks", "group_attempts"), _OF_HEAL),
    _Ancestor(
        "topology.options", ("hub_count", "backward_limit"), ("topology.view_size", *_OF_ELEVATOR)
    ),
)


def in_usual_sections(config: Table, provenance: Mapping[str, Any]) -> tuple[Table, dict[str, Any]]:
    """The configuration and the attributes of /provenance, as a run stores them today."""
    stored = stored_options.by_name(config)
    usual_names = {
        f"{ancestor.table}.{option.partition('.')[2]}": option
        for ancestor in _ANCESTORS
        if all(f"{ancestor.table}.{mark}" in stored for mark in ancestor.marks)
        for option in ancestor.options
    }
    facts = dict(provenance)
    if usual_names and GIVEN in facts:
        given = stored_options.given_in(facts, config)
        facts[GIVEN] = " ".join(sorted({usual_names.get(name, name) for name in given}))
    if usual_names and UNUSED in facts:
        unused = stored_options.unused_in(facts).difference(usual_names.values())
        facts[UNUSED] = " ".join(sorted(unused))
    return stored_options.with_usual_names(config, usual_names), facts
