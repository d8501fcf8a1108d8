"""Says what a reader of a comparison must know: diverged seeds, other ids of newcomers, a handicap.

Files before schema 1.18 do not record the last two, and get no caveat on them.
"""

from collections.abc import Iterator, Sequence

from healmpi_analysis.formatting import listed
from healmpi_analysis.groups import group_records, name_of
from healmpi_analysis.records import Record, by
from healmpi_analysis.results.caveats import NEWCOMER_IDS, handicaps_in

_WHAT_NEWCOMERS_DO = {
    "new": "get new ids",
    "reused": "reuse the ids of those that have left",
}


def caveats_on(runs: Sequence[Record]) -> list[str]:
    """The sentences for runs that stand side by side, each once."""
    scenarios = by(runs, lambda run: run.scenario).values()
    sentences = [divergence_in(runs)]
    sentences += [sentence for alike in scenarios for sentence in _unlike_churn(alike)]
    sentences += [
        f"Handicap: {handicap}." for run in runs for handicap in handicaps_in(run.facts.provenance)
    ]
    return list(dict.fromkeys(filter(None, sentences)))


def divergence_in(runs: Sequence[Record]) -> str:
    """Say which groups of these runs have diverged with how many seeds; '' if none has."""
    if not any(run.has_diverged for run in runs):
        return ""
    counts = [
        f"{group.label} ({group.diverged} of {len(group.one_of_each_seed)})"
        for group in group_records(runs)
        if group.diverged
    ]
    return f"Seeds that diverged count with the scores that they got: {'; '.join(counts)}."


def _unlike_churn(runs: Sequence[Record]) -> Iterator[str]:
    clauses = []
    for value, doing in _WHAT_NEWCOMERS_DO.items():
        algorithms = {
            name_of(run) for run in runs if run.facts.provenance.get(NEWCOMER_IDS) == value
        }
        if algorithms:
            clauses.append(f"of {listed(sorted(algorithms))} {doing}")
    if len(clauses) > 1:
        yield f"Unlike churn: the newcomers {', but those '.join(clauses)}."
