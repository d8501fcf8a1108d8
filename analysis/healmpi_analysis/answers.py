"""The sentences with which the answers of a report begin: plain, with at most three numbers.

verdicts.py and contest/tables.py have the details that follow, and hubs/story.py the answer on hubs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from healmpi_analysis import verdicts
from healmpi_analysis.contest.results import Contest
from healmpi_analysis.contest.tables import goal
from healmpi_analysis.formatting import decimals, listed, number, short, size
from healmpi_analysis.groups import Group, Task
from healmpi_analysis.ratios import TIES, WINS
from healmpi_analysis.recovery import episodes
from healmpi_analysis.results.caveats import NO_VERDICT, Side, unlike_faults, unlike_newcomers
from healmpi_analysis.scenario import FAULT_FREE
from healmpi_analysis.verdicts import Cell

MOST_NAMED = 3

_FAULTS = {
    "crash": "the crash of nodes", "churn": "churn", "loss": "the loss of messages", "partition": "the network partition",
    "byzantine": "the Byzantine attack",
}  # fmt: skip

_VERDICTS = {
    verdicts.FAILS: "{name} does not survive {fault}",
    verdicts.LOSES: "After {fault}, the {score} of {name} ends {loss} worse than without faults",
    verdicts.SURVIVES: "{name} survives {fault}{unlike}, but its {score} ends {loss} worse than without faults",
    verdicts.LEVEL: "{name} survives {fault}{unlike}",
    verdicts.UNHARMED: "{name} survives {fault} unharmed{unlike}",
    verdicts.HAD_LITTLE: "{name} learns little even without {fault}",
    verdicts.OPEN: "More seeds are needed to tell whether {name} survives {fault}",
    verdicts.NOT_HIT: "{name} was not hit, because the fault matched none of its nodes",
    verdicts.ALONE: "{name} ends with {score} {final} after {fault}, but a verdict needs runs without faults",
}


def survival(task: Task, cells: Sequence[Cell], scenario: str) -> str:
    """Say whether the first algorithm survives a scenario. Its verdict must not be FEW."""
    first, *others = verdicts.of_scenario(cells, scenario)
    if first.verdict == NO_VERDICT:
        return first.withheld
    ours = _group(task, first).side()
    failed = [
        cell.variant
        for cell in others
        if cell.verdict == verdicts.FAILS and not _are_unlike(ours, _group(task, cell).side())
    ]
    unlike = listed(failed) if len(failed) <= MOST_NAMED else f"{len(failed)} other algorithms"
    words = {
        "name": first.variant,
        "fault": _fault(task, first),
        "unlike": f", unlike {unlike}" if failed else "",
        "score": first.score.name,
        "loss": verdicts.points(first, first.loss),
        "final": number(first.final, decimals(first.scale, 3)),
    }
    return _VERDICTS[first.verdict].format(**words) + "."


def _are_unlike(ours: Side, theirs: Side) -> bool:
    return bool(unlike_faults(ours, theirs) or unlike_newcomers(ours, theirs))


def _group(task: Task, cell: Cell) -> Group:
    key = cell.variant, cell.scenario
    return next(group for group in task.groups if (group.variant, group.scenario) == key)


def _fault(task: Task, cell: Cell) -> str:
    """Name the faults of a cell without numbers."""
    runs = _group(task, cell).one_of_each_seed
    kinds = {episode.kind for run in runs for episode in episodes(run)}
    if kinds == {"crash"} and all(map(verdicts.all_hubs_died, runs)):
        return "the crash of all hubs"
    return _FAULTS.get(kinds.pop(), "the fault") if len(kinds) == 1 else "the faults"


def cost(task: Task, cells: Sequence[Cell], scenario: str) -> str:
    """Say what the first algorithm sends in a scenario, compared with the cheapest that survives."""
    mine, fault_free = verdicts.of_scenario(cells, scenario), scenario == FAULT_FREE
    first, known = mine[0], verdicts.cheapest_first(mine, fault_free)
    when = "Without faults" if fault_free else f"With {_fault(task, first)}"
    sends = (
        f"{when}, {first.variant} sends {size(first.bytes) if first.bytes else 'nothing'} in a run"
    )
    if not known or known == [first] or first.withheld:
        return f"{sends}."
    best, which = known[0], "" if fault_free else " shown to survive"
    if best is first:
        return f"{sends}, and no other algorithm{which} sends less."
    cheapest = f"{best.variant}, the cheapest algorithm{which}"
    if not best.bytes or not first.bytes:
        return f"{sends}, while {cheapest}, sends {size(best.bytes) if best.bytes else 'nothing'}."
    return f"{sends}, {short(first.bytes / best.bytes, 2)} times as much as {cheapest}."


def first(contest: Contest) -> str:
    """Say who wins the race, or the most races."""
    results = contest.judged
    if not results:
        return contest.withheld[0]
    target = goal(results)
    leads = [result.lead for result in results if result.lead]
    if not leads:
        return f"No algorithm reaches {target}."
    if len(results) == 1:
        entry, opponent, ratio = leads[0]
        if ratio.verdict == TIES:
            return f"{entry.name} and {opponent.name} tie in the race to {target}."
        caveat = "" if ratio.verdict == WINS else ", but its lead is not clear"
        return f"{entry.name} reaches {target} first{caveat}."

    wins = Counter(lead.entry.name for lead in leads if lead.ratio.verdict == WINS)
    races = f"{len(results)} races to {target}"
    if not wins:
        return f"None of the {races} has a clear winner."
    most = max(wins.values())
    names = [name for name, count in wins.items() if count == most]
    if len(names) > MOST_NAMED:
        return f"No algorithm wins more than {most} of {races}."
    return f"{listed(names)} {'each win' if names[1:] else 'wins'} {most} of {races}."
