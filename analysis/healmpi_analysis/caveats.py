"""Says where a report compares runs under unlike conditions: other ids of newcomers, or a handicap.

Files before schema 1.18 do not record these, and get no caveat.
"""

from collections.abc import Iterator, Sequence

from healmpi_analysis.formatting import listed
from healmpi_analysis.groups import name_of
from healmpi_analysis.records import Record, by
from healmpi_analysis.results.caveats import NEWCOMER_IDS, handicaps_in

_WHAT_NEWCOMERS_DO = {
    "new": "get new ids",
    "reused": "reuse the ids of those that have left",
}


def caveats_on(runs: Sequence[Record]) -> list[str]:
    """The sentences for runs that stand side by side, each once."""
    scenarios = by(runs, lambda run: run.scenario).values()
    sentences = [sentence for alike in scenarios for sentence in _unlike_churn(alike)]
    sentences += [
        f"Handicap: {handicap}." for run in runs for handicap in handicaps_in(run.facts.provenance)
    ]
    return list(dict.fromkeys(sentences))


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
