"""The results of a contest in words: a summary, and tables of races, entries and duels."""

from __future__ import annotations

import itertools
import math
import textwrap
from collections import Counter
from collections.abc import Callable, Sequence

import pandas as pd

from healmpi_analysis import metrics
from healmpi_analysis.contest.races import is_surrounding, short_name
from healmpi_analysis.contest.results import Contest, Duel, Entry, Result, duel_of
from healmpi_analysis.files import stored_options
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
from healmpi_analysis.ratios import (
    AT_LEAST,
    AT_MOST,
    LOSES,
    TIE,
    TIES,
    UNDECIDED,
    WINS,
    Ratio,
    holm,
)
from healmpi_analysis.records import by
from healmpi_analysis.recovery import HIT_NOBODY
from healmpi_analysis.scenario import flatten
from healmpi_analysis.statistics import FEWEST_SEEDS

TITLE = "Who reaches the target first?"
NOT_REACHED = "not reached"
MOST_NAMED = 4

_RULE = (
    "Ratios are geometric means over paired seeds, with 95 % intervals. An interval within "
    f"{TIE[0]} to {TIE[1]} is a tie, any other that excludes 1 is a win or a loss, and the rest is "
    f"undecided, as are fewer than {FEWEST_SEEDS} pairs. A run that misses the target counts with "
    "its length, which gives a bound; its algorithm can lose, but neither win nor tie."
)


def goal(results: Sequence[Result]) -> str:
    """Return 'accuracy 0.8', or 'the target' if the races have different ones."""
    found = {f"{one.score.name} {one.target}" for one in results}
    return found.pop() if len(found) == 1 else "the target"


def summary(contest: Contest) -> str:
    """Return who is first how often, and where HEAL stands, and why some races have no verdict."""
    judged = [_standings(contest.judged)] if contest.judged else []
    return " ".join([*judged, *contest.withheld[:MOST_NAMED]])


def _standings(results: Sequence[Result]) -> str:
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
    if unclear := sum(bool(one.lead and one.unclear) for one in results):
        text += f" ({unclear} without a win)" if len(results) > 1 else " (without a win)"
    return f"{text}.{_verdicts(results)}"


def _verdicts(results: Sequence[Result]) -> str:
    """Count the verdicts on HEAL or, without any, on the first of each race."""
    duels = [duel for result in results if (duel := result.duel)]
    names = {duel.entry.name for duel in duels}
    subject = names.pop() if len(names) == 1 else "HEAL"
    if not duels:
        duels = [result.lead for result in results if result.lead]
        subject = "the first"
    ratios = [duel.ratio for duel in duels if not duel.ratio.withheld]
    if not ratios:
        return ""
    undecided = sum(ratio.verdict == UNDECIDED for ratio in ratios)
    text = f" Against the best opponent, {subject} {_tally(ratios)}, with {undecided} undecided."
    if len(ratios) > 1 and undecided < len(ratios):
        survivors = list(itertools.compress(ratios, holm(ratios)))
        text += f" After Holm's correction for {len(ratios)} races, it {_tally(survivors)}."
    return text


def _tally(ratios: Sequence[Ratio]) -> str:
    counts = Counter(ratio.verdict for ratio in ratios)
    return listed([f"{verdict} {counts[verdict]}" for verdict in (WINS, TIES, LOSES)])


# Texts of single numbers.


def seconds(value: float) -> str:
    return short(value, 2)


def bounded(value: float, bound: str = "") -> str:
    """Format a ratio: '1.25', 'at least 2.1'. A bound is rounded so that it stays true."""
    digits = 2 if round(value, 2) < 2 else 1
    if not bound:
        return number(value, digits)
    outwards = math.floor if bound == AT_LEAST else math.ceil
    return f"{bound} {number(outwards(round(value * 10**digits, 6)) / 10**digits, digits)}"


def factor(ratio: Ratio) -> str:
    """Format how many times as fast we are: '1.25×', 'at least 2.1×'."""
    bound = {AT_MOST: AT_LEAST, AT_LEAST: AT_MOST}.get(ratio.bound, "")
    return f"{bounded(1 / ratio.value, bound)}×"


def _with_interval(ratio: Ratio) -> str:
    """Format a ratio: '0.66 [0.59, 0.74]', 'at most 0.28 [below 0.35]'."""
    if math.isnan(ratio.value):
        return "both miss"
    value = bounded(ratio.value, ratio.bound)
    if ratio.high == math.inf:
        return f"{value} [above {bounded(ratio.low)}]" if ratio.low else value
    if not ratio.low:
        return f"{value} [below {bounded(ratio.high)}]"
    return f"{value} [{bounded(ratio.low)}, {bounded(ratio.high)}]"


def _time(entry: Entry) -> str:
    """Format the geometric mean and the range over the seeds."""
    mean = seconds(entry.mean_s)
    low = min(entry.times)
    high = max(entry.times)
    if not entry.reached:
        return f"{NOT_REACHED} by {mean}"
    if entry.has_misses:
        return f"over {mean} ({seconds(low)} to {NEVER})"
    return f"{mean} ({seconds(low)} to {seconds(high)})" if low < high else mean


def _rounds(entry: Entry) -> str:
    if math.isnan(entry.rounds):
        return DASH
    return number(entry.rounds, 0) if entry.arrives else f"over {math.floor(entry.rounds)}"


def _best_final(result: Result) -> Entry | None:
    """Return the entry with the best final score, if nobody arrives and those can be compared."""
    if result.lead or any(math.isnan(entry.final) for entry in result.entries):
        return None
    first, *others = result.entries
    return None if duel_of(first, others).ratio.withheld else first


def _next(result: Result) -> str:
    """Return the factor and the runner-up; if nobody arrives, the best final score."""
    if best := _best_final(result):
        return f"best: {best.name}, {score_number(result.score, best.final, 3)}"
    if result.lead is None or result.withheld or math.isnan(result.lead.ratio.value):
        return DASH
    return f"{factor(result.lead.ratio)} {result.lead.opponent.name}"


# The options of the algorithms.


def _own_options(entry: Entry) -> dict:
    """Return the options that neither define the race nor only its length or its records."""
    others = (*OF_A_TASK, *HOW_IT_IS_RECORDED, "faults.", "run.")
    return {
        name: value
        for name, value in entry.group.config.items()
        if not name.startswith(others) and not is_surrounding(name)
    }


def _varied(contest: Contest) -> dict[str, list[str]]:
    """Return, by name of an entry, the options that it changes from race to race."""
    found = by(contest.entries, lambda entry: entry.name)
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
    differing = differences([_own_options(entry) for entry in contest.entries])

    def of_entry(entry: Entry) -> dict:
        config = entry.group.config
        changed = flatten(stored_options.changed(entry.group.runs[0].facts.config))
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


def _pace(entry: Entry) -> dict:
    return {
        "mean_s": math.inf if entry.has_misses else entry.mean_s,
        "mean_s_at_least": entry.mean_s,
        "rounds": entry.rounds if entry.arrives else math.inf,
    }


def _of_ratio(duel: Duel | None) -> dict:
    """An end that the interval does not have is empty."""
    names = ("pairs", "ratio", "ratio_bound", "ratio_low", "ratio_high", "verdict", "p")
    if duel is None:
        return dict.fromkeys(names)
    ratio = duel.ratio
    low = ratio.low or math.nan
    high = ratio.high if ratio.high < math.inf else math.nan
    values = (ratio.pairs, ratio.value, ratio.bound, low, high, ratio.verdict, ratio.p)
    return dict(zip(names, values, strict=True))


def _table(
    name: str, title: str, note: str, rows: Sequence[dict], texts: Sequence[dict[str, str]]
) -> Table:
    """texts: for each row, heading -> text. A column of dashes is left out."""
    frame = pd.DataFrame(rows)
    frame.insert(0, "row", range(1, len(rows) + 1))

    def column(heading: str) -> Column:
        numeric = heading in ("sent", "rounds", "reached", "final score", "steps kept", "target")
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
    rows = []
    texts = []
    duels = [result.duel for result in contest.results]
    survivals = iter(holm([duel.ratio for duel in duels if duel and not duel.ratio.withheld]))
    for result, duel in zip(contest.results, duels, strict=True):
        first = result.entries[0]
        survives = int(next(survivals)) if duel and not duel.ratio.withheld else ""
        rows.append(_of_race(result) | _pace(first) | _of_ratio(duel) | {"survives_holm": survives})
        texts.append(
            _names(result, contest)
            | {
                "first": first.name if result.lead else "nobody",
                "seconds (range)": _time(first),
                "rounds": _rounds(first),
                "sent": size(first.bytes) if result.lead else DASH,
                "faster than the next": _next(result),
                "unclear": result.unclear if result.lead and result.unclear else DASH,
                "best opponent": duel.opponent.name if duel else DASH,
                "HEAL": _standing(duel.ratio) if duel else DASH,
            }
        )
    return _table("contest", TITLE, _rules(contest), rows, texts)


def _standing(ratio: Ratio) -> str:
    return ratio.verdict if ratio.withheld else f"{ratio.verdict}: {_with_interval(ratio)}"


def _of_race(result: Result) -> dict:
    lead = result.lead
    duel = result.duel
    best = _best_final(result)
    baseline = duel.opponent if duel else next(iter(result.opponents), None)
    return {
        **_about(result),
        "first": lead.entry.name if lead else "",
        "best_final": best.name if best else "",
        **_numbers(result.entries[0]),
        "second": lead.opponent.name if lead else "",
        "factor": 1 / lead.ratio.value if lead else math.nan,
        "factor_is_bound": int(lead.ratio.has_misses) if lead else "",
        "unclear": result.unclear,
        "heal": result.heal.name if result.heal else "",
        "baseline": baseline.name if baseline else "",
        # Programs rely on the word 'open' in this column.
        "heal_standing": "open" if result.standing == UNDECIDED else result.standing,
        "heal_speed_up": 1 / duel.ratio.value if duel else math.nan,
        "heal_speed_up_is_bound": int(duel.ratio.has_misses) if duel else "",
    }


def _rules(contest: Contest) -> str:
    seeds = sorted({len(entry.finishes) for entry in contest.entries})
    counts = " to ".join(dict.fromkeys(map(str, (seeds[0], seeds[-1]))))
    note = (
        f"Simulated seconds until the mean score of the nodes first reaches {goal(contest.results)}"
        f": geometric means over {counts} {'seed' if seeds == [1] else 'seeds'}. Rounds, and bytes "
        f"sent by all nodes until then, are medians. {_RULE} unclear: why the first does not win "
        "against each other algorithm."
    )
    if names := sorted({duel.entry.name for result in contest.results if (duel := result.duel)}):
        note += (
            f" HEAL: the time of {' or '.join(names)} divided by that of the best opponent. A win "
            "needs a win against each opponent."
        )
    older = not all(entry.group.runs[0].is_averaged for entry in contest.entries)
    if any(entry.group.config.get("network.model_mb") for entry in contest.entries):
        note += " Models count with their simulated size" + ", except in older files" * older + "."
    runs = [entry.group.runs[0] for entry in contest.entries]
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


def entry_table(contest: Contest) -> Table:
    """Return one row for each algorithm in each race."""
    rows, texts, settings = [], [], _settings(contest)
    for result in contest.results:
        for entry in result.entries:
            own = settings(entry)
            period_s = float(entry.group.runs[0].series["seconds"].iloc[0])
            numbers = _numbers(entry) | {"kept_share": entry.kept, "period_s": period_s}
            rows.append(_about(result) | {"algorithm": entry.name} | numbers | _pace(entry) | own)
            texts.append(
                _names(result, contest)
                | {
                    "algorithm": entry.name,
                    "reached": f"{entry.reached} of {len(entry.finishes)}",
                    "seconds (range)": _time(entry),
                    "rounds": _rounds(entry),
                    "sent": "over " * (not entry.arrives) + size(entry.bytes),
                    "final score": score_number(result.score, entry.final, 3),
                    "steps kept": number(entry.kept, 2),
                    "period (s)": seconds(period_s),
                    "settings": " ".join(f"{short_name(one)}={own[one]}" for one in own) or DASH,
                }
            )
    note = (
        "The fastest of each race first. Seconds are geometric means over the seeds, the rest "
        "medians. rounds: how often a node trained and then averaged. reached: seeds that reached the "
        "target. steps kept: share of the training steps that ended up in a common model. "
        "settings: options that differ among the algorithms or from race to race; period_s=0 is automatic."
    )
    return _table("contest_all", "All algorithms in each race", note, rows, texts)


def duel_table(contest: Contest) -> Table:
    """Return one row for each variant of HEAL and each opponent; without HEAL, for the first."""
    rows = []
    texts = []
    reasons = []
    for result in contest.results:
        pairings = list(itertools.product(result.variants, result.opponents))
        first, *others = result.entries
        for entry, opponent in pairings or [(first, other) for other in others]:
            duel = duel_of(entry, [opponent])
            names = {"algorithm": entry.name, "opponent": opponent.name}
            finding = {"ratio of times": _with_interval(duel.ratio), "verdict": duel.ratio.verdict}
            reasons.append(duel.ratio.withheld)
            rows.append(_about(result) | names | _of_ratio(duel))
            texts.append(_names(result, contest) | names | finding)
    sentences = "The time of the algorithm divided by that of the opponent.", _RULE, *reasons
    note = " ".join(filter(None, dict.fromkeys(sentences)))
    return _table("contest_duels", "Against each opponent", note, rows, texts)
