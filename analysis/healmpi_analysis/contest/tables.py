"""The results of a contest in words: a summary, a row for each race, and a row for each entry."""

from __future__ import annotations

import math
import textwrap
from collections import Counter
from collections.abc import Callable, Sequence

import pandas as pd

from healmpi_analysis import metrics
from healmpi_analysis.contest.races import SURROUNDINGS, short_name
from healmpi_analysis.contest.results import (
    CLOSE,
    FEW,
    LOSES,
    OPEN,
    OVERLAP,
    SHORT,
    TIES,
    WINS,
    Contest,
    Entry,
    Lead,
    Result,
)
from healmpi_analysis.formatting import (
    DASH,
    NEVER,
    Column,
    Table,
    listed,
    number,
    score_number,
    short,
    size,
)
from healmpi_analysis.groups import HOW_IT_IS_RECORDED, OF_A_TASK, differences
from healmpi_analysis.records import by
from healmpi_analysis.recovery import HIT_NOBODY
from healmpi_analysis.scenario import flatten
from healmpi_analysis.statistics import FEWEST_SEEDS

TITLE = "Who reaches the target first?"
NOT_REACHED = "not reached"
MOST_NAMED = 4


def goal(results: Sequence[Result]) -> str:
    """Return 'accuracy 0.8', or 'the target' if the races have different ones."""
    found = {f"{one.score.name} {one.target}" for one in results}
    return found.pop() if len(found) == 1 else "the target"


def summary(contest: Contest) -> str:
    """Return who is first how often, and where HEAL stands."""
    results = contest.results
    firsts = Counter(one.entries[0].name for one in results if one.lead).most_common()
    races = f"Of {len(results)} races" if len(results) > 1 else "In the race"
    if not firsts:
        return f"{races} to {goal(results)}, none is finished: no algorithm reaches it."
    (name, count), *others = firsts
    named = [f"{name} is first in {count}" if len(results) > 1 else f"{name} is first"]
    named += [f"{name} in {count}" for name, count in others[: MOST_NAMED - 1]]
    if rest := sum(count for _, count in others[MOST_NAMED - 1 :]):
        named.append(f"others in {rest}")
    if nobody := sum(not one.lead for one in results):
        named.append(f"nobody in {nobody}")
    text = f"{races} to {goal(results)}, {listed(named)}"
    if unclear := sum(bool(one.lead and one.lead.unclear) for one in results):
        text += f" (unclear in {unclear})" if len(results) > 1 else " (unclear)"
    return f"{text}{_heal_in_all(results)}."


def _heal_in_all(results: Sequence[Result]) -> str:
    counts = Counter(one.standing for one in results if one.duel)
    if not counts:
        return ""
    found = []
    if counts.total() > counts[OPEN]:
        found.append(listed([f"{word} {counts[word]}" for word in (WINS, TIES, LOSES)]))
    if counts[OPEN]:
        duels = [one.duel for one in results if one.duel and one.standing == OPEN]
        ahead = sum(duel.first.is_heal and duel.factor > 1 for duel in duels)
        behind = sum(not duel.first.is_heal and duel.factor > 1 for duel in duels)
        found.append(f"is ahead in {ahead} and behind in {behind} that need more or longer runs")
    return f"; against the best baseline, HEAL {', and '.join(found)}"


# Texts of single numbers.


def seconds(value: float) -> str:
    return short(value, 2)


def factor(lead: Lead) -> str:
    """Format a factor: '1.25×'. A lower bound is rounded down: 'at least 2.1×'."""
    digits = 2 if lead.factor < 2 else 1
    if lead.second.arrives:
        return f"{lead.factor:.{digits}f}×"
    return f"at least {math.floor(lead.factor * 10**digits + 1e-6) / 10**digits:.{digits}f}×"


def _time(entry: Entry) -> str:
    """Format the median and the range over the seeds."""
    if not entry.arrives:
        return f"{NOT_REACHED} by {seconds(entry.least_s)}"
    low, high = min(entry.times), max(entry.times)
    spread = f" ({seconds(low)} to {seconds(high) if high < math.inf else NEVER})"
    return seconds(entry.seconds) + spread * (low < high)


def _next(result: Result) -> str:
    """Return the factor and the runner-up; if nobody arrives, the best final score."""
    lead, best = result.lead, result.entries[0]
    if lead:
        return f"{factor(lead)} {lead.second.name}"
    return f"best: {best.name}, {score_number(result.score, best.final, 3)}"


def _standing(result: Result) -> str:
    """Describe where HEAL stands, such as 'loses: 2.1× slower'."""
    duel = result.duel
    if duel is None:
        return result.standing or DASH
    if duel.factor <= 1:
        return result.standing + ": equal" * duel.second.arrives
    return f"{result.standing}: {factor(duel)} {'faster' if duel.first.is_heal else 'slower'}"


# The options of the algorithms.


def _own_options(entry: Entry) -> dict:
    """Return the options that neither define the race nor only its length or its records."""
    others = (*SURROUNDINGS, *OF_A_TASK, *HOW_IT_IS_RECORDED, "faults.", "run.")
    return {name: one for name, one in entry.group.config.items() if not name.startswith(others)}


def _entries(contest: Contest) -> list[Entry]:
    return [entry for result in contest.results for entry in result.entries]


def _varied(contest: Contest) -> dict[str, list[str]]:
    """Return, by name of an entry, the options that it changes from race to race."""
    found = by(_entries(contest), lambda entry: entry.name)
    return {name: differences(list(map(_own_options, mine))) for name, mine in found.items()}


def is_tuned(contest: Contest) -> bool:
    """Whether an algorithm has other options in one race than in another."""
    return any(_varied(contest).values())


def _settings(contest: Contest) -> Callable[[Entry], dict]:
    """Return a function that gives the tuned options of an entry.

    First come the options of clock and learner that differ, and those that it changes from race to
    race. Its other options follow if they are not at their default, even those of its algorithm.
    """
    varied = _varied(contest)
    differing = differences([_own_options(entry) for entry in _entries(contest)])

    def of_entry(entry: Entry) -> dict:
        config, changed = entry.group.config, flatten(entry.group.runs[0].facts.changed or {})
        tuned = [
            name
            for name in differing
            if name in varied[entry.name] or name.startswith(("clock.", "learner."))
        ]
        others = [name for name in differing if name in changed and not name.endswith(".name")]
        return {name: config.get(name) for name in (*tuned, *others)}

    return of_entry


# The tables. A row of a frame has numbers; its texts come from the result with the same names.


def _about(result: Result) -> dict:
    race = result.race
    names = {"task": race.task, "network": race.network, "faults": race.plan}
    return names | {"score": result.score.name, "target": float(result.target)}


def _numbers(entry: Entry) -> dict:
    return {
        "seeds": len(entry.finishes),
        "reached": entry.reached,
        "seconds": entry.seconds,
        "seconds_low": min(entry.times),
        "seconds_high": max(entry.times),
        "seconds_at_least": entry.least_s,
        "bytes": entry.bytes if entry.arrives else math.inf,
        "bytes_at_least": entry.bytes,
        "final_score": entry.final,
    }


def _table(
    name: str, title: str, note: str, rows: Sequence[dict], texts: Sequence[dict[str, str]]
) -> Table:
    """texts: for each row, heading -> text. A column of dashes is left out."""
    frame = pd.DataFrame(rows)
    frame.insert(0, "row", range(1, len(rows) + 1))

    def column(heading: str) -> Column:
        numeric = heading in ("sent", "seeds", "reached", "final score", "steps kept", "target")
        return Column(heading, lambda row: texts[row["row"] - 1][heading], numeric)

    headings = [one for one in texts[0] if any(text[one] != DASH for text in texts)]
    return Table(name, title, note, frame, tuple(map(column, headings)), ("final_score",))


def _names(result: Result, contest: Contest) -> dict[str, str]:
    """Return the first columns. Task and target appear only if they differ among the races."""
    race, tasks = result.race, {one.race.task for one in contest.results}
    targets = {(one.score, one.target) for one in contest.results}
    return {
        "task": race.task if len(tasks) > 1 else DASH,
        "network": race.network,
        "faults": race.faults,
        "target": result.target if len(targets) > 1 else DASH,
    }


def race_table(contest: Contest) -> Table:
    """Return one row for each race."""
    rows, texts = [], []
    for result in contest.results:
        lead, duel, first = result.lead, result.duel, result.entries[0]
        heal, baseline = result.best(heal=True), result.best(heal=False)
        rows.append(
            _about(result)
            | {"first": first.name if lead else "", "best_final": "" if lead else first.name}
            | _numbers(first)
            | {
                "second": lead.second.name if lead else "",
                "factor": lead.factor if lead else math.nan,
                "factor_is_bound": int(not lead.second.arrives) if lead else "",
                "unclear": result.unclear,
                "heal": heal.name if heal else "",
                "baseline": baseline.name if baseline else "",
                "heal_standing": result.standing,
                "heal_speed_up": duel.factor ** (1 if first.is_heal else -1) if duel else math.nan,
                "heal_speed_up_is_bound": int(not duel.second.arrives) if duel else "",
            }
        )
        texts.append(
            _names(result, contest)
            | {
                "first": first.name if lead else "nobody",
                "seconds (range)": _time(first),
                "sent": size(first.bytes) if lead else DASH,
                "faster than the next": _next(result),
                "unclear": lead.unclear or DASH if lead else DASH,
                "HEAL": _standing(result),
            }
        )
    return _table("contest", TITLE, _rules(contest), rows, texts)


def _rules(contest: Contest) -> str:
    seeds = sorted({len(entry.finishes) for entry in _entries(contest)})
    counts = " to ".join(dict.fromkeys(map(str, (seeds[0], seeds[-1]))))
    note = (
        f"Simulated seconds until the mean score of the nodes first reaches {goal(contest.results)}"
        f", and bytes sent by all nodes until then: medians over {counts} seed{'s' * (seeds != [1])}"
        ". A run that never reaches it counts as the slowest, and its length gives 'at least'. If "
        "nobody reaches it in most seeds, the best final score is named. A "
        f"lead is unclear with fewer than {FEWEST_SEEDS} seeds ({FEW}); unless the slowest seed of "
        f"the first is faster than all seeds of the others ({OVERLAP}); if another run ended "
        f"before that ({SHORT}); or if another may have reached the target earlier, between two of "
        f"its evaluations ({CLOSE})."
    )
    if any(result.standing for result in contest.results):
        note += (
            " HEAL: its best variant against the best other algorithm. It wins or loses if that "
            "lead is clear, and ties if seeds or evaluations do not separate them. Otherwise the "
            "race is open."
        )
    older = not all(entry.group.runs[0].is_averaged for entry in _entries(contest))
    if any(entry.group.config.get("network.model_mb") for entry in _entries(contest)):
        note += " Models count with their simulated size" + ", except in older files" * older + "."
    if any(map(_hit_at_different_times, contest.results)):
        note += (
            " Some faults are placed in cycles, so they hit algorithms with shorter periods "
            "earlier; faults.plan can place them in seconds."
        )
    runs = [entry.group.runs[0] for entry in _entries(contest)]
    note += f" {metrics.scored_models(runs)}"
    note += _not_hit(contest)
    plans = dict.fromkeys(
        one.race.plan for one in contest.results if one.race.plan != one.race.faults
    )
    if plans:
        note += f" The faults in full: {'; '.join(plans)}."
    if contest.alone:
        note += f" Left out, with only one algorithm: {contest.alone} of the races."
    return note


def _not_hit(contest: Contest) -> str:
    """Name the algorithms that a fault spares, as the death of hubs does those without hubs."""
    spared: dict[str, set[str]] = {}
    for result in contest.results:
        for entry in result.entries:
            if all(set(run.faults["kind"]) == {HIT_NOBODY} for run in entry.group.runs):
                spared.setdefault(result.race.faults, set()).add(entry.name)
    return "".join(
        f" '{faults}' hit no node of {listed(sorted(names))}." for faults, names in spared.items()
    )


def for_terminal(contest: Contest, races: Table) -> str:
    """Return the summary, the table of races and its note."""
    return "\n\n".join(
        (textwrap.fill(summary(contest), 100), races.text(), textwrap.fill(races.note, 100))
    )


def _hit_at_different_times(result: Result) -> bool:
    """Whether the first fault comes in the same cycle for entries whose cycles differ in length."""
    runs = [entry.group.runs[0] for entry in result.entries]
    cycles = {run.faults["cycle"].min() for run in runs if len(run.faults)}
    periods = [run.series["seconds"].iloc[0] for run in runs]
    return len(cycles) == 1 and cycles.pop() > 1 and max(periods) > 2 * min(periods)


def entry_table(contest: Contest) -> Table:
    """Return one row for each algorithm in each race."""
    rows, texts, settings = [], [], _settings(contest)
    for result in contest.results:
        for entry in result.entries:
            own = settings(entry)
            period_s = float(entry.group.runs[0].series["seconds"].iloc[0])
            numbers = _numbers(entry) | {"kept_share": entry.kept, "period_s": period_s}
            rows.append(_about(result) | {"algorithm": entry.name} | numbers | own)
            texts.append(
                _names(result, contest)
                | {
                    "algorithm": entry.name,
                    "reached": f"{entry.reached} of {len(entry.finishes)}",
                    "seconds (range)": _time(entry),
                    "sent": "over " * (not entry.arrives) + size(entry.bytes),
                    "final score": score_number(result.score, entry.final, 3),
                    "steps kept": number(entry.kept, 2),
                    "period (s)": seconds(period_s),
                    "settings": " ".join(f"{short_name(one)}={own[one]}" for one in own) or DASH,
                }
            )
    note = (
        "The fastest of each race first; medians over the seeds. reached: seeds that reached the "
        "target. steps kept: share of the training steps that ended up in a common model. "
        "settings: options that differ among the algorithms or from race to race; period_s=0 is automatic."
    )
    return _table("contest_all", "All algorithms in each race", note, rows, texts)
