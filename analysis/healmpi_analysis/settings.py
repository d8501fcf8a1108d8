"""Decides which runs have the same setting, so that groups can be formed by their options alone.

An option that a run has not used does not keep it from its group. A correction that concerns it
does.
"""

import functools
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from healmpi_analysis.files.stored_options import unused_in
from healmpi_analysis.results.schema import COMPUTED_DIFFERENTLY, CORRECTED_IN, UNRECORDED

SEED = "run.seed"
"""The option that does not separate groups."""

CORRECTION = "correction"
"""Stands among the options as 'before' or 'after', if a correction separates any runs."""


@dataclass
class Run:
    """The flat configuration of a run, and the attributes of its /provenance."""

    options: dict[str, Any]
    provenance: Mapping[str, Any]

    @functools.cached_property
    def unused(self) -> frozenset[str]:
        return unused_in(self.provenance)


def make_comparable(runs: Sequence[Run], corrections: bool) -> None:
    """Change the options, so that they differ only in the seed for runs that may be averaged.

    corrections: whether these separate runs.
    """
    for alike in _by_options(runs, ("run.algorithm",)):
        _adopt_used_values(alike)
    varying = _varying(runs)
    for unused in dict.fromkeys(run.unused & varying for run in runs):
        for alike in _by_options(runs, varying - unused) if unused else ():
            if any(unused <= run.unused for run in alike):
                _join(_by_options(alike, varying), unused)
    if corrections:
        _mark_corrections(runs, varying)


def _adopt_used_values(runs: Sequence[Run]) -> None:
    """Give an unused option of the rule the value that all runs which use it have.

    Some matter only under faults. They must not part a run with faults from the one without.
    """
    for name in (name for name in _varying(runs) if name.startswith("rule.")):
        users = [run for run in runs if name not in run.unused]
        if len(_by_options(users, (name,))) == 1 and name in users[0].options:
            for run in runs:
                run.options[name] = users[0].options[name]


def _varying(runs: Sequence[Run]) -> frozenset[str]:
    """The options besides the seed that are not the same in all runs."""
    first = runs[0].options if runs else {}
    names = {name for run in runs for name in run.options} - {SEED}
    return frozenset(
        name for name in names if any(run.options.get(name) != first.get(name) for run in runs)
    )


def _by_options(runs: Iterable[Run], names: Collection[str]) -> list[list[Run]]:
    found: dict[str, list[Run]] = {}
    for run in runs:
        found.setdefault(repr([run.options.get(name) for name in names]), []).append(run)
    return list(found.values())


def _join(variants: Sequence[Sequence[Run]], unused: Collection[str]) -> None:
    """Give variants that differ only in unused options the values of the first.

    Variants with a common seed stay apart: they are the values of an axis, which other algorithms use.
    """
    seeds = [seed for runs in variants for seed in {run.options.get(SEED) for run in runs}]
    if len(set(seeds)) == len(seeds):
        first = variants[0][0].options
        values = {name: first[name] for name in unused if name in first}
        for run in (run for runs in variants for run in runs):
            run.options.update(values)


def _mark_corrections(runs: Sequence[Run], varying: Collection[str]) -> None:
    """Add CORRECTION if a run lacks a correction that another run of its setting records."""
    outdated = set()
    for alike in _by_options(runs, varying):
        whole = [run for run in alike if COMPUTED_DIFFERENTLY not in run.provenance]
        newest = max((run.provenance.get(CORRECTED_IN, 0) for run in whole), default=0)
        outdated |= {id(run) for run in alike if _computation(run.provenance) < newest}
    for run in runs if outdated else ():
        run.options[CORRECTION] = "before" if id(run) in outdated else "after"


def _computation(provenance: Mapping[str, Any]) -> int:
    """The version that has computed a run; 0 if a correction came in the middle of it."""
    return 0 if COMPUTED_DIFFERENTLY in provenance else provenance.get("computation", UNRECORDED)
