"""The results of a contest in words: a summary, and tables of races, entries and duels."""

import itertools
import math
import textwrap
from collections import Counter
from collections.abc import Iterable, Sequence

import pandas as pd

from healmpi_analysis import formatting, metrics, ratios
from healmpi_analysis.caveats import divergence_in
from healmpi_analysis.contest.races import is_surrounding, short_name
from healmpi_analysis.contest.results import Contest, Duel, Entry, Result, duel_of
from healmpi_analysis.files import stored_options
from healmpi_analysis.formatting import DASH, Column, Table, listed, number, score_number, short
from healmpi_analysis.groups import HOW_IT_IS_RECORDED, OF_A_TASK, differences
from healmpi_analysis.ratios import AT_LEAST, AT_MOST, UNDECIDED, Ratio
from healmpi_analysis.records import by
from healmpi_analysis.recovery import is_spared
from healmpi_analysis.scenario import flatten
from healmpi_analysis.statistics import FEWEST_SEEDS

TITLE = "Who reaches the target first?"
MOST_NAMED = 4

_RULE = (
    "Ratios are geometric means over paired seeds, with 95 % intervals. An interval within "
    f"{ratios.TIE[0]} to {ratios.TIE[1]} is a tie, any other that excludes 1 is a win or a loss, and "
    f"the rest is undecided, as are fewer than {FEWEST_SEEDS} pairs. A run that misses the target "
    "counts with its length, which gives a bound; its algorithm can lose, but neither win nor tie."
)

_NUMERIC = ("sent", "rounds", "reached", "final score", "steps kept", "target")


def goal(results: Sequence[Result]) -> str:
    """Return 'accuracy 0.8', or 'the target' if the races have different ones."""
    goals = {f"{result.score.name} {result.target}" for result in results}
    return goals.pop() if len(goals) == 1 else "the target"


def summary(contest: Contest) -> str:
    """Say who is first how often, where the subject stands, and why some races have no verdict."""
    judged = [_firsts(contest.judged) + _verdicts(contest)] if contest.judged else []
    return " ".join([*judged, *contest.withheld[:MOST_NAMED]])


def for_terminal(contest: Contest, races: Table) -> str:
    """Return the summary, the table of races and its note."""
    parts = textwrap.fill(summary(contest), 100), races.text(), textwrap.fill(races.note, 100)
    return "\n\n".join(parts)


def _firsts(results: Sequence[Result]) -> str:
    firsts = Counter(result.entries[0].name for result in results if result.lead)
    are_several = len(results) > 1
    races = f"Of {len(results)} races" if are_several else "In the race"
    if not firsts:
        return f"{races} to {goal(results)}, none is finished: no algorithm reaches it."
    (name, count), *others = firsts.most_common()
    named = [f"{name} is first in {count}" if are_several else f"{name} is first"]
    named += [f"{name} in {count}" for name, count in others[: MOST_NAMED - 1]]
    if rest := sum(count for _, count in others[MOST_NAMED - 1 :]):
        named.append(f"others in {rest}")
    if nobody := len(results) - firsts.total():
        named.append(f"nobody in {nobody}")
    text = f"{races} to {goal(results)}, {listed(named)}"
    if unclear := sum(bool(result.lead and result.unclear) for result in results):
        text += f" ({unclear} without a win)" if are_several else " (without a win)"
    return f"{text}."


def _verdicts(contest: Contest) -> str:
    """Count the verdicts on the subject or, without any, on the first of each race."""
    duels = [result.duel for result in contest.judged if result.duel]
    names = {duel.entry.name for duel in duels}
    subject = names.pop() if len(names) == 1 else contest.subject
    if not duels:
        duels = [result.lead for result in contest.judged if result.lead]
        subject = "the first"
    judged = [duel.ratio for duel in duels if not duel.ratio.withheld]
    if not judged:
        return ""
    undecided = sum(ratio.verdict == UNDECIDED for ratio in judged)
    text = f" Against the best opponent, {subject} {_tally(judged)}, with {undecided} undecided."
    if len(judged) > 1 and undecided < len(judged):
        survivors = itertools.compress(judged, ratios.holm(judged))
        text += f" After Holm's correction for {len(judged)} races, it {_tally(survivors)}."
    return text


def _tally(judged: Iterable[Ratio]) -> str:
    counts = Counter(ratio.verdict for ratio in judged)
    verdicts = ratios.WINS, ratios.TIES, ratios.LOSES
    return listed([f"{verdict} {counts[verdict]}" for verdict in verdicts])


# Texts of single numbers.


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
    """Format the seconds, and how many seeds have diverged."""
    return ", ".join(filter(None, (_seconds(entry), entry.group.divergence)))


def _seconds(entry: Entry) -> str:
    """Format the geometric mean and the range over the seeds."""
    mean = short(entry.mean_s, 2)
    low = min(entry.times)
    high = max(entry.times)
    if not entry.reached:
        return f"not reached by {mean}"
    if entry.has_misses:
        return f"over {mean} ({short(low, 2)} to {formatting.NEVER})"
    return f"{mean} ({short(low, 2)} to {short(high, 2)})" if low < high else mean


def _rounds(entry: Entry) -> str:
    if entry.arrives or math.isnan(entry.rounds):
        return number(entry.rounds, 0)
    return f"over {math.floor(entry.rounds)}"


# The options of the algorithms.


def _own_options(entry: Entry) -> dict:
    """Return the options that neither define the race nor only its length or its records."""
    others = (*OF_A_TASK, *HOW_IT_IS_RECORDED, "faults.", "run.")
    names = [name for name in entry.group.config if not name.startswith(others)]
    return {name: entry.group.config[name] for name in names if not is_surrounding(name)}


def _varied(contest: Contest) -> dict[str, list[str]]:
    """Return, by name of an entry, the options that it changes from race to race."""
    by_name = by(contest.entries, lambda entry: entry.name)
    return {name: differences(list(map(_own_options, mine))) for name, mine in by_name.items()}


def _settings(entry: Entry, differing: Sequence[str], varied: Sequence[str]) -> dict:
    """Return the options of an entry, among those that differ between entries.

    First come those of clock and learner, and those that it has varied from race to race. Its other
    options follow if they are not at their default, even those of its algorithm.
    """
    changed = flatten(stored_options.changed(entry.group.runs[0].facts.config))
    names = [
        name for name in differing if name in varied or name.startswith(("clock.", "learner."))
    ]
    names += [name for name in differing if name in changed and not name.endswith(".name")]
    return {name: entry.group.config.get(name) for name in names}


# The tables.


class _Rows:
    """Collects the rows of a table. Each begins with the names of its race."""

    def __init__(self, contest: Contest):
        self._contest = contest
        self._numbers: list[dict] = []
        self._texts: list[dict[str, str]] = []

    def add(self, result: Result, numbers: dict, texts: dict[str, str]) -> None:
        """numbers: by column of the CSV. texts: by heading."""
        race = result.race
        names = {"task": race.task, "network": race.network, "faults": race.plan}
        target = {"score": result.score.name, "target": float(result.target)}
        self._numbers.append({"row": len(self._numbers) + 1} | names | target | numbers)
        self._texts.append(names | {"faults": race.faults, "target": result.target} | texts)

    def table(self, name: str, title: str, note: str) -> Table:
        """Columns of dashes are not shown, nor are task and target if all races share them."""
        frame = pd.DataFrame(self._numbers)
        texts = pd.DataFrame(self._texts, index=frame["row"])
        if frame["task"].nunique() == 1:
            del texts["task"]
        if len(frame[["score", "target"]].drop_duplicates()) == 1:
            del texts["target"]

        def column(heading: str) -> Column:
            shown = self._contest.subject if heading == "subject" else heading
            return Column(shown, lambda row: texts[heading][row["row"]], heading in _NUMERIC)

        columns = tuple(column(heading) for heading in texts if (texts[heading] != DASH).any())
        return Table(name, title, note, frame, columns, ("final_score",))


def _of_entry(entry: Entry) -> dict:
    return {
        "seeds": len(entry.by_seed),
        "reached": entry.reached,
        "seconds": entry.seconds,
        "seconds_low": min(entry.times),
        "seconds_high": max(entry.times),
        "seconds_at_least": entry.least_s,
        "bytes": entry.bytes if entry.arrives else math.inf,
        "bytes_at_least": entry.bytes,
        "final_score": entry.final,
        "mean_s": math.inf if entry.has_misses else entry.mean_s,
        "mean_s_at_least": entry.mean_s,
        "rounds": entry.rounds if entry.arrives else math.inf,
    }


def _of_duel(duel: Duel | None) -> dict:
    """An end that the interval does not have is empty."""
    names = ("pairs", "ratio", "ratio_bound", "ratio_low", "ratio_high", "verdict", "p")
    if duel is None:
        return dict.fromkeys(names)
    ratio = duel.ratio
    values = (ratio.pairs, ratio.value, ratio.bound, *ratio.interval, ratio.verdict, ratio.p)
    return dict(zip(names, values, strict=True))


def race_table(contest: Contest) -> Table:
    """Return one row for each race."""
    rows = _Rows(contest)
    duels = [result.duel for result in contest.results if result.duel]
    survivals = iter(ratios.holm([duel.ratio for duel in duels if not duel.ratio.withheld]))
    for result in contest.results:
        first = result.entries[0]
        duel = result.duel
        standing = result.standing or DASH
        survives: int | str = ""
        if duel and not duel.ratio.withheld:
            standing += f": {_with_interval(duel.ratio)}"
            survives = int(next(survivals))
        texts = {
            "first": first.name if result.lead else "nobody",
            "seconds (range)": _time(first),
            "rounds": _rounds(first),
            "sent": formatting.size(first.bytes) if result.lead else DASH,
            "faster than the next": _next(result),
            "unclear": result.unclear if result.lead and result.unclear else DASH,
            "best opponent": duel.opponent.name if duel else DASH,
            "subject": standing,
        }
        rows.add(result, _of_race(result) | _of_duel(duel) | {"survives_holm": survives}, texts)
    return rows.table("contest", TITLE, _note(contest))


def _best_final(result: Result) -> Entry | None:
    """Return the entry with the best final score, if nobody arrives and those can be compared."""
    if result.lead or any(math.isnan(entry.final) for entry in result.entries):
        return None
    first, *others = result.entries
    return None if first.group.diverged or duel_of(first, others).ratio.withheld else first


def _next(result: Result) -> str:
    """Return the factor and the runner-up; if nobody arrives, the best final score."""
    if best := _best_final(result):
        return f"best: {best.name}, {score_number(result.score, best.final, 3)}"
    if result.lead is None or result.withheld or math.isnan(result.lead.ratio.value):
        return DASH
    return f"{factor(result.lead.ratio)} {result.lead.opponent.name}"


def _of_race(result: Result) -> dict:
    """The columns that are named after HEAL are about the subject, whichever it is."""
    lead = result.lead
    duel = result.duel
    best = _best_final(result)
    baseline = duel.opponent if duel else next(iter(result.opponents), None)
    return {
        "first": lead.entry.name if lead else "",
        "best_final": best.name if best else "",
        **_of_entry(result.entries[0]),
        "second": lead.opponent.name if lead else "",
        "factor": 1 / lead.ratio.value if lead else math.nan,
        "factor_is_bound": int(lead.ratio.has_misses) if lead else "",
        "unclear": result.unclear,
        "heal": result.subject.name if result.subject else "",
        "baseline": baseline.name if baseline else "",
        "heal_standing": "open" if result.standing == UNDECIDED else result.standing,
        "heal_speed_up": 1 / duel.ratio.value if duel else math.nan,
        "heal_speed_up_is_bound": int(duel.ratio.has_misses) if duel else "",
    }


def _note(contest: Contest) -> str:
    runs = [entry.group.runs[0] for entry in contest.entries]
    seeds = formatting.extent([len(entry.by_seed) for entry in contest.entries])
    note = (
        f"Simulated seconds until the mean score of the nodes first reaches {goal(contest.results)}"
        f": geometric means over {seeds} {'seed' if seeds == '1' else 'seeds'}. Rounds, and bytes "
        f"sent by all nodes until then, are medians. {_RULE} unclear: why the first does not win "
        "against each other algorithm."
    )
    if names := sorted({result.duel.entry.name for result in contest.results if result.duel}):
        note += (
            f" {contest.subject}: the time of {' or '.join(names)} divided by that of the best "
            "opponent. A win needs a win against each opponent."
        )
    if any(run.config.get("network.model_mb") for run in runs):
        older = "" if all(run.is_averaged for run in runs) else ", except in older files"
        note += f" Models count with their simulated size{older}."
    note += f" {metrics.scored_models(runs)}"
    races = [result.race for result in contest.results]
    if divergence := divergence_in([run for race in races for run in race.runs]):
        note += f" {divergence}"
    for faults, alike in by(races, lambda race: race.faults).items():
        groups = [group for race in alike for group in race.groups]
        if spared := sorted({group.variant for group in groups if all(map(is_spared, group.runs))}):
            note += f" '{faults}' hit no node of {listed(spared)}."
    if plans := dict.fromkeys(race.plan for race in races if race.plan != race.faults):
        note += f" The faults in full: {'; '.join(plans)}."
    if contest.alone:
        note += f" Left out, with only one algorithm: {contest.alone} of the races."
    return note


def entry_table(contest: Contest) -> Table:
    """Return one row for each algorithm in each race."""
    rows = _Rows(contest)
    varied = _varied(contest)
    differing = differences([_own_options(entry) for entry in contest.entries])
    for result in contest.results:
        for entry in result.entries:
            settings = _settings(entry, differing, varied[entry.name])
            options = [f"{short_name(name)}={value}" for name, value in settings.items()]
            period_s = float(entry.group.runs[0].series["seconds"].iloc[0])
            numbers = {"algorithm": entry.name} | _of_entry(entry)
            numbers |= {"kept_share": entry.kept, "period_s": period_s}
            texts = {
                "algorithm": entry.name,
                "reached": f"{entry.reached} of {len(entry.by_seed)}",
                "seconds (range)": _time(entry),
                "rounds": _rounds(entry),
                "sent": ("" if entry.arrives else "over ") + formatting.size(entry.bytes),
                "final score": score_number(result.score, entry.final, 3),
                "steps kept": number(entry.kept, 2),
                "period (s)": short(period_s, 2),
                "settings": " ".join(options) or DASH,
            }
            rows.add(result, numbers | settings, texts)
    note = (
        "The fastest of each race first. Seconds are geometric means over the seeds, the rest "
        "medians. rounds: how often a node trained and then averaged. reached: seeds that reached the "
        "target. steps kept: share of the training steps that ended up in a common model. "
        "settings: options that differ among the algorithms or from race to race; period_s=0 is automatic."
    )
    return rows.table("contest_all", "All algorithms in each race", note)


def duel_table(contest: Contest) -> Table:
    """Return one row for each variant of the subject and each opponent; else for the first."""
    rows = _Rows(contest)
    sentences = ["The time of the algorithm divided by that of the opponent.", _RULE]
    for result in contest.results:
        pairings = list(itertools.product(result.variants, result.opponents))
        first, *others = result.entries
        for entry, opponent in pairings or [(first, other) for other in others]:
            duel = duel_of(entry, [opponent])
            names = {"algorithm": entry.name, "opponent": opponent.name}
            finding = {"ratio of times": _with_interval(duel.ratio), "verdict": duel.ratio.verdict}
            rows.add(result, names | _of_duel(duel), names | finding)
            sentences.append(duel.ratio.withheld)
    note = " ".join(filter(None, dict.fromkeys(sentences)))
    return rows.table("contest_duels", "Against each opponent", note)
