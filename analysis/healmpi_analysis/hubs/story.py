"""Say in plain sentences who was hub, when hubs crashed, who took over, and what became of the score.

Of several crashes, the sentences describe the first that hit the largest share of the hubs. Hubs
have *settled* when their number is the intended one and the next cycle has the same hubs, as in
recovery.py.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from healmpi_analysis import healed
from healmpi_analysis.formatting import capitalized, listed, plural, score_number
from healmpi_analysis.hubs.timeline import Timeline, has_hubs, hubs_at, timeline_of
from healmpi_analysis.records import Record
from healmpi_analysis.recovery import episodes
from healmpi_analysis.results.caveats import as_it_ran
from healmpi_analysis.scenario import summary

MOST_NAMED = 6
"""Of more nodes, a sentence gives only the number."""

WHAT_HUBS_DO = "Hubs are the nodes that collect and average the models of the others."


@dataclass(frozen=True, slots=True)
class Story:
    """What happened to the hubs of a run.

    - answer: one sentence with at most three numbers
    - details: sentences that name the nodes and the scores; they do not need the answer
    - successors: ids of the hubs once they had settled after the crash
    """

    run: Record
    timeline: Timeline
    answer: str
    details: tuple[str, ...]
    successors: tuple[int, ...] = ()

    @property
    def hubs(self) -> np.ndarray:
        """Ids of all nodes that were hubs: victims and successors, then by their time as hubs."""
        cycles = self.timeline.cycles_as_hub
        ever, told = np.flatnonzero(cycles), self.timeline.victims + self.successors
        return ever[np.lexsort([-cycles[ever], ~np.isin(ever, told)])]


def story_of(run: Record) -> Story:
    """Tell the story of a run with at least one cycle. Raises AnalysisError."""
    timeline = timeline_of(run)
    last = hubs_at(run, len(run.cycles) - 1)
    row = timeline.row
    successors = None
    if row is None:
        answer = (
            "No hub crashed in this run." if has_hubs(run) else "No node was a hub in this run."
        )
        if (run.faults["was_hub"] & (run.faults["kind"] == "churn")).any():
            answer = "No hub crashed, but churn replaced hubs by new nodes."
        details = [answer, *_other_crashes(run, timeline)]
    else:
        settled = _settled(run, row)
        successors = None if settled is None else hubs_at(run, settled)
        briefly, fully = _what_followed(run, timeline, row, settled, successors or ())
        answer = f"{_victims(timeline)} crashed in cycle {run.cycles[row]}, and {briefly}."
        details = [f"{_crash(timeline)} in cycle {run.cycles[row]}.", fully]
        if more := np.count_nonzero(timeline.hubs_crashed) - 1:
            details.append(f"Hubs also crashed in {plural(int(more), 'other cycle')}.")
    if last != successors and run.series["hubs"].iloc[row:].any():
        details.append(_at_the_end(run, last))
    if {episode.kind for episode in episodes(run)} - {"crash"}:
        scenario = as_it_ran(run.scenario, run.facts.provenance)
        details.append(f"The faults were: {summary(scenario)}.")
    if has_healed := healed.sentence(run):
        details.append(has_healed)
    if len(run.main):
        details.append(_scores(run, timeline))
    return Story(run, timeline, answer, tuple(details), successors or ())


def averages_at_hubs(run: Record) -> bool:
    """Whether WHAT_HUBS_DO applies to a run."""
    return has_hubs(run) and bool(run.series["model_messages"].any())


def named(ids: Sequence[int]) -> str:
    """Name nodes: 'node 3', 'nodes 0, 1 and 4', '20 nodes'."""
    if len(ids) == 1:
        return f"node {ids[0]}"
    if len(ids) > MOST_NAMED:
        return f"{len(ids)} nodes"
    return f"nodes {listed([str(node) for node in ids])}"


def _were_hubs(ids: Sequence[int]) -> str:
    return f"{named(ids)} {'was the hub' if len(ids) == 1 else 'were the hubs'}"


def _at_the_end(run: Record, hubs: Sequence[int]) -> str:
    if len(hubs) > (intended := run.facts.hub_count) > 0:
        return f"At the end, {named(hubs)} considered themselves hubs, instead of {intended}."
    return f"At the end, {_were_hubs(hubs) if hubs else 'there was no hub'}."


def _victims(timeline: Timeline) -> str:
    hubs, victims = len(timeline.before), len(timeline.victims)
    if victims < hubs:
        return f"{victims} of the {hubs} hubs"
    return {1: "The only hub", 2: "Both hubs"}.get(hubs, f"All {hubs} hubs")


def _crash(timeline: Timeline) -> str:
    who = named(timeline.victims)
    if timeline.victims == timeline.before:
        who = {1: "it", 2: "both"}.get(len(timeline.victims), "all of them")
    elif len(timeline.victims) > MOST_NAMED:
        who = f"{len(timeline.victims)} of them"
    return f"{capitalized(_were_hubs(timeline.before))}, and {who} crashed"


def _settled(run: Record, row: int) -> int | None:
    """Return the index of the first cycle, from `row` on, in which the hubs have settled."""
    series, intended = run.series.iloc[row:], run.facts.hub_count
    enough = series["hubs"] == np.minimum(intended, series["live"]) if intended else True
    steady = enough & (series["hubs"] > 0) & (series["hub_set"] == series["hub_set"].shift(-1))
    return row + int(steady.to_numpy().argmax()) if steady.any() else None


def _what_followed(
    run: Record, timeline: Timeline, row: int, settled: int | None, hubs: Sequence[int]
) -> tuple[str, str]:
    """Return what followed the crash, as the end of the answer and as a sentence.

    hubs: those of the cycle with the index `settled`
    """
    if settled is None:
        after = run.series.iloc[row:]
        if not after["hubs"].any():
            return "no node took over", "No node took over: the rest of the run had no hub."
        left = tuple(node for node in timeline.before if node not in timeline.victims)
        if after["hub_set"].nunique() == 1 and hubs_at(run, row) == left:
            return "no node took over", "No node took over."
        words = "the hubs had not settled again when the run ended"
        return words, f"{capitalized(words)}."
    cycles = int(run.cycles[settled] - run.cycles[row])
    when = f"within {plural(cycles, 'cycle')}" if cycles else "in the same cycle"
    new = [node for node in hubs if node not in timeline.before or node in timeline.victims]
    if not new:
        return "the others carried on", f"{capitalized(named(hubs))} carried on."
    if set(new) <= set(timeline.victims):
        back = "was back as a hub" if len(new) == 1 else "were back as hubs"
        who = "it" if len(new) == 1 else "they"
        if len(new) < len(timeline.victims):
            who = "one of them" if len(new) == 1 else "some of them"
        return f"{who} {back} {when}", f"{capitalized(when)}, {named(new)} {back}."
    who = "another node" if len(new) == 1 else "other nodes"
    return f"{who} took over {when}", f"{capitalized(when)}, {named(new)} took over."


def _other_crashes(run: Record, timeline: Timeline) -> list[str]:
    cycles = run.cycles[timeline.crashed > 0]
    count = int(timeline.crashed.sum())
    if len(cycles) > 1:
        return [f"There were {count} crashes of nodes in cycles {cycles[0]} to {cycles[-1]}."]
    return [f"{plural(count, 'node')} crashed in cycle {cycle}." for cycle in cycles]


def _scores(run: Record, timeline: Timeline) -> str:
    """Return a sentence on the score before the crash and at the end."""
    unit = "" if run.score.unit == "1" else f" {run.score.unit}"
    crashes = np.flatnonzero(timeline.crashed)
    cycle = run.main.index[-1]
    end = "at the end" if cycle == run.cycles[-1] else f"when last measured, in cycle {cycle}"
    values = [(run.main.iloc[-1], end)]
    if len(crashes):
        row = crashes[0] if timeline.row is None else timeline.row
        before = run.main[run.main.index < run.cycles[row]]
        if len(before) and cycle >= run.cycles[row]:
            which = f" of cycle {run.cycles[row]}" if len(crashes) > 1 else ""
            values.insert(0, (before.iloc[-1], f"before the crash{which}"))
    said = (f"{score_number(run.score, value, 3)}{unit} {when}" for value, when in values)
    return f"{capitalized(run.score.name)} was {' and '.join(said)}."
