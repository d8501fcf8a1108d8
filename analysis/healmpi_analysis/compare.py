"""The command `healmpi-report compare A B`: compare two sets of runs, with A as the baseline.

The runs of each side are grouped. A group of A is paired with the group of B that has the same
values for the options that vary within A or B. The changes of each pair are reported with
intervals.

- Runs of A that are missing, damaged or INVALID in B are a regression, whatever the results of the
  others.
- A difference counts only if its 95 % interval excludes zero and it exceeds the tolerance. Runs with
  equal seeds are paired; otherwise the interval is Welch's.
- Traffic and the time to a goal are only reported.
- A single run has no interval; then the tolerance decides. It is compared only with runs of the
  same seed, since another seed can change the accuracy by more than the tolerance.
- Times are evaluated only if runs of A and B were started alternately, because the load of a
  machine changes. Their ratios and intervals are those of ratios.py.
"""

import functools
import itertools
import json
import textwrap
from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

import numpy as np

from healmpi_analysis import identical_runs, metrics, ratios, statistics
from healmpi_analysis.errors import AnalysisError, Damage
from healmpi_analysis.formatting import DASH, number, plural
from healmpi_analysis.groups import Group, differences, group_records
from healmpi_analysis.records import Record, harmonized, read_all
from healmpi_analysis.results import caveats
from healmpi_analysis.results.scores import ACCURACY

FEWEST_REPEATS = 3
"""Number of runs that each side needs before times are evaluated."""

SAME = "no difference seen"
UNKNOWN = "not evaluated"

BAD_AND_GOOD = {"less accurate": "more accurate", "worse": "better", "slower": "faster"}
"""The verdicts on accuracy, on other scores, and on time."""

COMMON_SEEDS = "the same seed, or several seeds, on both sides"


@dataclass(frozen=True, slots=True)
class Rules:
    """Rules of the evaluation. A tolerance is the largest change that is ignored.

    - time_tolerance: relative; None: times are not evaluated
    - accuracy_tolerance: absolute; for other scores, it is multiplied by their scale
    """

    time_tolerance: float | None = 0.05
    accuracy_tolerance: float = 0.005
    include_invalid: bool = False


@dataclass(frozen=True, slots=True)
class Change:
    """One quantity in A and in B.

    - change: B / A - 1, or B - A if `absolute`
    - low, high: its 95 % interval; nan if there is none
    - needed: what is missing for a verdict
    - bound: 'at least' or 'at most' if runs of B or of A missed the goal
    - standing: the verdict of ratios.py on B's time, which does not affect the exit code
    """

    name: str
    unit: str = "1"
    a: float = np.nan
    b: float = np.nan
    change: float = np.nan
    low: float = np.nan
    high: float = np.nan
    absolute: bool = False
    verdict: str = ""
    needed: str = ""
    bound: str = ""
    standing: str = ""

    def lacking(self, needed: str) -> Change:
        return replace(self, verdict=UNKNOWN, needed=needed)

    def judged(self, tolerance: float, more: str, less: str) -> Change:
        """A change counts if it exceeds the tolerance and its interval, if any, excludes zero."""
        if self.change > tolerance and not self.low <= 0:
            return replace(self, verdict=more)
        is_less = self.change < -tolerance and not self.high >= 0
        return replace(self, verdict=less if is_less else SAME)


@dataclass(frozen=True, slots=True)
class Pair:
    """Two groups that are compared. changes: of the main score, times and traffic."""

    label: str
    n_a: int
    n_b: int
    changes: tuple[Change, ...]
    notes: tuple[str, ...]


@dataclass(slots=True)
class Comparison:
    """The result of a comparison.

    - broken: runs of A that are missing, damaged or INVALID in B
    - differences: (option or property, in A, in B)
    - only_a, only_b: groups without a counterpart
    - left_out: files of either side that do not count
    - other_bits: pairs of runs that must be identical but are not
    - agreed: number of pairs of runs that are identical
    - only_tables: tables that exist on one side only
    """

    a: str
    b: str
    broken: list[str]
    differences: tuple[tuple[str, str, str], ...]
    pairs: list[Pair]
    only_a: tuple[str, ...]
    only_b: tuple[str, ...]
    left_out: list[str]
    other_bits: tuple[str, ...] = ()
    agreed: int = 0
    only_tables: list[str] = field(default_factory=list)

    @property
    def changes(self) -> list[Change]:
        return [change for pair in self.pairs for change in pair.changes]

    @property
    def verdict(self) -> str:
        """The verdicts of all pairs in one line, the worst first."""
        verdicts = {change.verdict for change in self.changes}
        words = ["runs missing or invalid"] if self.broken else []
        if self.other_bits:
            words.append("results not identical")
        for bad, good in BAD_AND_GOOD.items():
            if verdicts & {bad, good}:
                words.append(bad if bad in verdicts else good)
        if not words and (SAME in verdicts or self.agreed):
            words = [SAME]
        singles = [pair for pair in self.pairs if pair.n_a == pair.n_b == 1]
        if not words and any(pair.changes[0].needed == COMMON_SEEDS for pair in singles):
            return "one run each with different seeds: no verdict"
        missing = sorted({change.name for change in self.changes if change.verdict == UNKNOWN})
        return ", ".join(words + [f"{name} {UNKNOWN}" for name in missing]) or UNKNOWN

    @property
    def regressed(self) -> bool:
        is_worse = any(change.verdict in BAD_AND_GOOD for change in self.changes)
        return bool(self.broken or self.other_bits or is_worse)

    @property
    def judged(self) -> bool:
        """Whether everything could be evaluated."""
        return bool(self.pairs) and all(change.verdict != UNKNOWN for change in self.changes)

    def as_dict(self) -> dict:
        """Return plain data for JSON; nan becomes None."""
        summary = {"verdict": self.verdict, "regressed": self.regressed, "judged": self.judged}
        return json.loads(json.dumps(asdict(self) | summary), parse_constant=lambda _: None)


def compare(a: Path, b: Path, rules: Rules | None = None, *, quiet: bool = True) -> Comparison:
    """Compare two files or two folders.

    Raises AnalysisError if A cannot be read or has no VALID run, if B does not exist, or if they
    have nothing in common.
    """
    rules = rules or Rules()
    base, other = (read_all([place], quiet=quiet) for place in (a, b))
    if base.refused:
        raise AnalysisError(base.refused[0][1])
    # A correction between the two sides is among what they are compared for.
    records = harmonized([*base.records, *other.records], corrections=False)
    groups_a, unused_a = _grouped(records[: len(base.records)], rules)
    groups_b, unused_b = _grouped(records[len(base.records) :], rules)
    if not groups_a:
        reason = "; ".join(records[0].facts.reasons) or "no cycle was recorded"
        raise AnalysisError(
            f"{a} has no VALID run ({records[0].path.name}: {reason}); use --include-invalid "
            "to compare it anyway"
        )
    broken = [reason for _, reason in other.refused]
    if not rules.include_invalid or not groups_b:
        broken += [_verdict_of(run) for run in other.records if not run.valid]
    inner = {*_varying(groups_a), *_varying(groups_b)}
    keyed_a, keyed_b = _keyed(groups_a, groups_b)
    common = [(group, keyed_b[key]) for key, group in keyed_a.items() if key in keyed_b]
    if not common and not broken:
        raise AnalysisError(
            f"{a} and {b} have no comparable runs: {_first(groups_a)} and {_first(groups_b)}; "
            "compare two files, or two folders with the same set of runs"
        )
    left_out_b = [text for text in other.left_out() + unused_b if text not in broken]
    result = Comparison(
        a=str(a),
        b=str(b),
        broken=[*broken, *_missing(keyed_a, keyed_b)],
        differences=tuple(_changed(groups_a, groups_b, inner)) if groups_b else (),
        pairs=[_pair(ours, theirs, inner, rules) for ours, theirs in common],
        only_a=tuple(keyed_a[key].label for key in keyed_a if key not in keyed_b),
        only_b=tuple(keyed_b[key].label for key in keyed_b if key not in keyed_a),
        left_out=base.left_out() + unused_a + left_out_b,
    )
    for ours, theirs in common:
        for run_a, run_b in itertools.product(ours.runs, theirs.runs):
            if identical_runs.must_be_identical(run_a, run_b):
                _check_bits(run_a, run_b, result)
    return result


def _grouped(records: Sequence[Record], rules: Rules) -> tuple[list[Group], list[str]]:
    """Return the groups of the runs that count, and a sentence on each other run."""

    def counts(run: Record) -> bool:
        return len(run.series) > 0 and (run.valid or rules.include_invalid)

    unused = [_verdict_of(run) for run in records if not counts(run)]
    return group_records(list(filter(counts, records))), unused


def _verdict_of(record: Record) -> str:
    reasons = f" ({'; '.join(record.facts.reasons)})" if record.facts.reasons else ""
    return f"{record.path} is {record.facts.verdict}{reasons}"


def _check_bits(a: Record, b: Record, result: Comparison) -> None:
    """Add to the result whether two runs are identical. Raises Damage if that of A is damaged."""
    try:
        difference, only_tables = identical_runs.compare_bits(a, b)
    except Damage as error:
        if error.path != b.path:
            raise
        result.broken.append(str(error))
        return
    result.only_tables += [table for table in only_tables if table not in result.only_tables]
    if difference:
        sentence = f"{a.path} and {b.path}: the same configuration, seed and versions, but"
        result.other_bits += (
            f"{sentence} different results; the first difference is in {difference}",
        )
    else:
        result.agreed += 1


def _missing(keyed_a: dict[tuple, Group], keyed_b: dict[tuple, Group]) -> Iterator[str]:
    """Name groups of A, and seeds of groups, that have no VALID run in B."""
    for key, group in keyed_a.items():
        if key not in keyed_b:
            yield f"{group.label}: {len(group.runs)} runs in A, none in B"
            continue
        seeds = {run.seed for run in group.runs}
        missing = sorted(seeds - {run.seed for run in keyed_b[key].runs})
        if len(seeds) > 1 and missing:
            yield f"{group.label}: seed {', '.join(map(str, missing))} is in A but not in B"


def _changed(
    a: Sequence[Group], b: Sequence[Group], inner: set[str]
) -> Iterator[tuple[str, str, str]]:
    """Yield options, ranks, versions, CPU and files that differ between all of A and all of B."""
    for name in _varying([a[0], b[0]]):
        if name not in inner:
            yield name, _option(a[0], name), _option(b[0], name)
    runs_b = [run for group in b for run in group.runs]
    in_a = _properties([run for group in a for run in group.runs])
    in_b = _properties(runs_b)
    for name, values in in_a.items():
        # A digest that one side lacks is no difference.
        if in_b.get(name, values) != values:
            yield _called(name, runs_b), values, in_b[name]


def _properties(runs: Sequence[Record]) -> dict[str, str]:
    """Return the values of what is no option of these runs, but affects their results or times."""
    values: dict[str, set[str]] = {}
    for run in runs:
        provenance = run.facts.provenance
        own = {"ranks": str(run.facts.ranks)}
        own |= {name: str(provenance.get(name, DASH)) for name in identical_runs.VERSIONS}
        own["CPU capability"] = " ".join(sorted(identical_runs.capabilities(run))) or DASH
        digests = identical_runs.digests(run) | {"code": str(provenance.get("code", ""))}
        own |= {name: digest[:12] for name, digest in digests.items() if digest}
        for name, value in own.items():
            values.setdefault(name, set()).add(value)
    return {name: ", ".join(sorted(distinct)) for name, distinct in values.items()}


def _called(name: str, runs: Sequence[Record]) -> str:
    """Return the words for a property that has changed."""
    for run in runs:
        if name in identical_runs.digests(run):
            path = run.facts.provenance.get(f"{name}_file", "")
            return f"the {'data' if name == 'samples' else name} file has changed ({path})"
    return "the source code of healmpi has changed" if name == "code" else name


def _varying(groups: Sequence[Group]) -> list[str]:
    return differences([group.config for group in groups])


def _keyed(a: Sequence[Group], b: Sequence[Group]) -> list[dict[tuple, Group]]:
    """Index the groups so that matching groups of A and B have the same key.

    The key consists of the options that vary within A or within B. An option that varies on only
    one side is included only if the key would be ambiguous without it, because different versions
    may store different values for an option that has no effect.
    """
    in_both = sorted({*_varying(a)} & {*_varying(b)})
    in_either = sorted({*_varying(a), *_varying(b)})

    def values(group: Group, options: Sequence[str]) -> tuple:
        return tuple(repr(group.config.get(name)) for name in options)

    counts = [Counter(values(group, in_both) for group in side) for side in (a, b)]

    def key(group: Group) -> tuple:
        is_unique = all(count[values(group, in_both)] == 1 for count in counts)
        return values(group, in_both if is_unique else in_either)

    return [{key(group): group for group in side} for side in (a, b)]


def _first(groups: Sequence[Group]) -> str:
    return f"{groups[0].label!r}" + (f" and {len(groups) - 1} more" if len(groups) > 1 else "")


def _option(group: Group, name: str) -> str:
    return str(group.config.get(name, DASH))


# One pair.


def _pair(a: Group, b: Group, inner: set[str], rules: Rules) -> Pair:
    options = [name for name in _varying([a, b]) if name in inner]
    notes = [f"{name}: {_option(a, name)} -> {_option(b, name)}" for name in options]
    if len(a.runs) == 1 or len(b.runs) == 1:
        notes.append(
            "A or B has only one run, so the spread between runs is unknown; run more seeds"
        )
        shared = {run.seed for run in a.runs} & {run.seed for run in b.runs}
        if shared and len(a.runs) != len(b.runs):
            scores = "accuracies" if a.runs[0].score == ACCURACY else "scores"
            notes.append(f"{scores} are those of seed {min(shared)}, which both sides have")
    if not all(run.is_averaged for run in a.runs + b.runs):
        # A file is too old to have scores of averaged models.
        a, b = (replace(side, runs=tuple(run.held for run in side.runs)) for side in (a, b))
    score = _score(a, b, rules.accuracy_tolerance)
    if score and score.verdict != UNKNOWN and (reason := _why_no_verdict(a, b)):
        score = replace(score, verdict=UNKNOWN)
        notes.append(reason)
    race = _seconds_to_goal(a, b)
    if race and (reason := _why_no_verdict(a, b, caveats.SECONDS)):
        race = replace(race, standing="")
        notes.append(reason)
    traffic = _traffic(a, b, "messages", "message"), _traffic(a, b, "bytes", "B")
    changes = tuple(filter(None, (score, _time(a, b, rules.time_tolerance), race, *traffic)))
    label = a.label if inner else "all runs"
    return Pair(label, len(a.runs), len(b.runs), changes, tuple(dict.fromkeys(notes)))


def _why_no_verdict(a: Group, b: Group, unit: str = "") -> str:
    """If both run the same algorithm, other newcomers or fewer averages of B are what is tested."""
    sides = a.side("A"), b.side("B")
    if a.runs[0].algorithm != b.runs[0].algorithm:
        return caveats.why_no_verdict(*sides, unit)
    return caveats.hardly_averaged(sides[0]) or caveats.unlike_faults(*sides, unit)


def _score(a: Group, b: Group, tolerance: float) -> Change | None:
    """Compare the final scores. If a side has only one seed, only runs with that seed count."""
    score = a.runs[0].score
    if score != b.runs[0].score:
        name = f"{score.name} and {b.runs[0].score.name}"
        return Change(name).lacking("the same main score on both sides")
    if a.runs[0].ends_at_goal or b.runs[0].ends_at_goal:
        return Change(score.name).lacking("runs that do not end at their goal")
    in_a, in_b = _by_seed(a, metrics.final_score), _by_seed(b, metrics.final_score)
    is_single = len(in_a) == 1 or len(in_b) == 1
    if is_single and (shared := in_a.keys() & in_b.keys()):
        in_a, in_b = ({seed: side[seed] for seed in shared} for side in (in_a, in_b))
    before = statistics.mean(list(in_a.values()))
    after = statistics.mean(list(in_b.values()))
    if np.isnan([before, after]).all():
        return None
    change = Change(score.name, score.unit, before, after, after - before, absolute=True)
    if np.isnan(change.change):
        return change.lacking("an evaluated cycle on both sides")
    if in_a.keys() == in_b.keys():
        paired = statistics.difference([in_b[seed] - in_a[seed] for seed in in_a])
        low, high = paired.low, paired.high
    elif is_single:
        return change.lacking(COMMON_SEEDS)
    else:
        low, high = statistics.between(list(in_a.values()), list(in_b.values()))
    bad = "less accurate" if score == ACCURACY else "worse"
    more, less = (BAD_AND_GOOD[bad], bad) if score.higher_is_better else (bad, BAD_AND_GOOD[bad])
    return replace(change, low=low, high=high).judged(tolerance * score.scale(before), more, less)


def _by_seed(group: Group, measure: Callable[[Record], float]) -> dict[int, float]:
    return {run.seed: measure(run) for run in group.one_of_each_seed}


def _traffic(a: Group, b: Group, name: str, unit: str) -> Change:
    """Compare messages or bytes, which depend only on the configuration and the seed."""
    in_a, in_b = (_by_seed(side, lambda run: run.series[name].to_numpy().mean()) for side in (a, b))
    before = float(np.mean(list(in_a.values())))
    after = float(np.mean(list(in_b.values())))
    if in_a.keys() == in_b.keys() and all(in_a.values()):
        paired = statistics.difference([in_b[seed] / in_a[seed] for seed in in_a])
        low, high = paired.low, paired.high
    else:
        low, high = statistics.ratio(list(in_a.values()), list(in_b.values()))
    change = after / before - 1 if before else np.nan
    return Change(f"{name} per cycle", unit, before, after, change, low - 1, high - 1)


def _time(a: Group, b: Group, tolerance: float | None) -> Change:
    """Cycles of one run are not independent samples, so each run counts as one."""
    change = _of_times("per cycle", a, b, lambda run: ratios.Time(metrics.seconds_per_cycle(run)))
    # The tolerance of the user takes the place of the range of a tie.
    change = replace(change, standing="")
    if tolerance is None:
        return change
    if not _in_turns(a, b):
        return change.lacking(
            f"at least {FEWEST_REPEATS} runs per side, started alternately (A, B, A, B ...); "
            f"there are {len(a.runs)} and {len(b.runs)}"
        )
    return change.judged(tolerance, "slower", "faster")


def _seconds_to_goal(a: Group, b: Group) -> Change | None:
    """Compare the seconds to the most difficult goal that all runs of one side reached."""
    runs = a.runs + b.runs
    if len({run.score for run in runs}) > 1 or any(run.main.empty for run in runs):
        return None
    for goal, target in reversed(metrics.goals_reached(runs).items()):
        measure = functools.partial(metrics.time_to, target=target)
        if any(all(not measure(run).is_missed for run in side.runs) for side in (a, b)):
            return _of_times(f"to {runs[0].score.name} {goal}", a, b, measure)
    return None


def _of_times(what: str, a: Group, b: Group, measure: Callable[[Record], ratios.Time]) -> Change:
    """Return the mean times of both sides, and the change of the paired runs."""
    sides = [_by_repeat(a), _by_repeat(b)]
    if _in_turns(a, b) and len(sides[0].keys() & sides[1].keys()) < FEWEST_REPEATS:
        # Without common seeds, neighbours in time still share the load of the machine.
        sides = [dict(enumerate(side.values())) for side in sides]
    before, after = ({key: measure(run) for key, run in side.items()} for side in sides)
    before_s = [time.seconds for time in before.values()]
    after_s = [time.seconds for time in after.values()]
    change = Change(f"seconds {what}", "s", statistics.mean(before_s), statistics.mean(after_s))
    if not all(seconds > 0 for seconds in before_s + after_s):
        return change
    ratio = ratios.paired(after, before)
    low, high = ratio.interval
    change = replace(change, change=ratio.value - 1, low=low - 1, high=high - 1, bound=ratio.bound)
    is_fair = _in_turns(a, b) or (_is_simulated(a) and _is_simulated(b))
    return replace(change, standing=ratio.verdict) if is_fair else change


def _by_repeat(group: Group) -> dict[Hashable, Record]:
    """Index runs, in the order of their starts, by their seed and how often it ran before."""
    repeats: Counter[int] = Counter()
    indexed: dict[Hashable, Record] = {}
    for run in sorted(group.runs, key=_started):
        indexed[run.seed, repeats[run.seed]] = run
        # In simulated time, a repeat gives the same time again and is no further evidence.
        if not _is_simulated(group):
            repeats[run.seed] += 1
    return indexed


def _is_simulated(group: Group) -> bool:
    return group.config.get("clock.kind") == "simulated"


def _started(run: Record) -> str:
    return str(run.facts.provenance.get("started", ""))


def _in_turns(a: Group, b: Group) -> bool:
    """Whether there are enough runs, and A and B were started alternately."""
    fewest = min(len(a.runs), len(b.runs))
    starts = [(_started(run), "A") for run in a.runs] + [(_started(run), "B") for run in b.runs]
    sides = [side for _, side in sorted(starts)]
    turns = sum(side != following for side, following in itertools.pairwise(sides))
    return turns >= fewest >= FEWEST_REPEATS and all(start for start, _ in starts)


# Output.


def describe(result: Comparison) -> str:
    """Return the comparison as text: problems first, the verdict last."""
    lines = [f"A: {result.a}", f"B: {result.b}", ""]
    lines += [f"MISSING OR INVALID: {text}" for text in result.broken]
    lines += [f"NOT IDENTICAL: {text}" for text in result.other_bits]
    if result.agreed:
        pairs = plural(result.agreed, "pair")
        lines.append(f"identical: {pairs} of runs with equal configuration, seed and versions")
    lines.append("configuration:" + ("" if result.differences else " the same except for seeds"))
    lines += [f"  {name}: {left} -> {right}" for name, left, right in result.differences]
    for pair in result.pairs:
        lines += ["", f"{pair.label} ({plural(pair.n_a, 'run')} in A, {pair.n_b} in B):"]
        lines += [line for change in pair.changes for line in _lines(change)]
        lines += [f"  note: {note}" for note in pair.notes]
    lines += [f"only in {text}" for text in result.only_tables]
    lines += [f"only in B: {label}" for label in result.only_b]
    lines += [f"left out: {text}" for text in result.left_out]
    lines += ["", f"verdict: {result.verdict}"]
    return "\n".join(_wrapped(line) for line in lines)


def _wrapped(line: str) -> str:
    """Wrap a line at 80 columns, without splitting words and paths."""
    wrapper = textwrap.TextWrapper(80, break_long_words=False, break_on_hyphens=False)
    wrapper.subsequent_indent = " " * (len(line) - len(line.lstrip()) + 4)
    return wrapper.fill(line)


def _lines(change: Change) -> list[str]:
    def show(value: float) -> str:
        if not np.isfinite(value):
            return DASH
        return f"{value:+.4f}" if change.absolute else f"{100 * value:+.1f} %"

    digits = 4 if max(abs(change.a), abs(change.b)) < 100 else 1
    has_interval = np.isfinite([change.low, change.high]).any()
    interval = f" [{show(change.low)}, {show(change.high)}]" if has_interval else ""
    moved = f"{change.bound} {show(change.change)}".lstrip()
    standing = f" (B: {change.standing})" if change.standing else ""
    unit = "" if change.unit == "1" else f" {change.unit}"
    values = f"{number(change.a, digits)} -> {number(change.b, digits)}{unit}"
    needed = f": needs {change.needed}" if change.needed else ""
    verdict = [f"    {change.verdict}{needed}"] if change.verdict else []
    return [f"  {change.name}: {values}, {moved}{interval}{standing}", *verdict]
