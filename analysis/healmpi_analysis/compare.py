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

from __future__ import annotations

import functools
import itertools
import textwrap
from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path

import numpy as np

from healmpi_analysis import identical_runs, metrics, ratios, statistics
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.formatting import number, plural
from healmpi_analysis.groups import Group, differences, group_records
from healmpi_analysis.records import Reading, Record, harmonized, read_all
from healmpi_analysis.results import caveats
from healmpi_analysis.results.scores import ACCURACY

TIME_TOLERANCE = 0.05
"""Largest relative change of the time per cycle that is ignored."""

ACCURACY_TOLERANCE = 0.005
"""Largest absolute change of the accuracy that is ignored. For other scores, it is multiplied by
their scale."""

FEWEST_REPEATS = 3
"""Number of runs that each side needs before times are evaluated."""

FASTER, SLOWER, SAME, UNKNOWN = "faster", "slower", "no difference seen", "not evaluated"
BETTER, WORSE = "more accurate", "less accurate"
BETTER_SCORE, WORSE_SCORE = "better", "worse"
"""Verdicts on scores other than accuracy."""
BROKEN, OTHER_BITS = "runs missing or invalid", "results not identical"
OTHER_SEEDS = "one run each with different seeds: no verdict"
COMMON_SEEDS = "the same seed, or several seeds, on both sides"

WIDTH = 80


@dataclass(frozen=True, slots=True)
class Rules:
    """Rules of the evaluation.

    - time_tolerance: relative; None: times are not evaluated
    - accuracy_tolerance: absolute
    """

    time_tolerance: float | None = TIME_TOLERANCE
    accuracy_tolerance: float = ACCURACY_TOLERANCE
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
    unit: str
    a: float
    b: float
    change: float
    low: float = np.nan
    high: float = np.nan
    absolute: bool = False
    verdict: str = ""
    needed: str = ""
    bound: str = ""
    standing: str = ""


@dataclass(frozen=True, slots=True)
class Pair:
    """Two groups that are compared.

    - label: the options that vary within A or B
    - changes: main score, time and traffic
    - notes: remarks for the reader
    """

    label: str
    n_a: int
    n_b: int
    changes: tuple[Change, ...]
    notes: tuple[str, ...]

    @property
    def verdicts(self) -> set[str]:
        return {change.verdict for change in self.changes}

    @property
    def has_other_seeds(self) -> bool:
        """Whether these are two single runs with different seeds."""
        return self.n_a == self.n_b == 1 and any(
            change.needed == COMMON_SEEDS for change in self.changes
        )


@dataclass(frozen=True, slots=True)
class Comparison:
    """The result of a comparison.

    broken: runs of A that are missing, damaged or INVALID in B.
    other_bits: pairs of runs that must be identical but are not.
    agreed: number of pairs of runs that are identical.
    only_tables: tables that exist on one side only.
    differences: (option or property, in A, in B).
    only_a, only_b: groups without a counterpart.
    left_out: files of either side that do not count.
    """

    a: str
    b: str
    broken: tuple[str, ...]
    other_bits: tuple[str, ...]
    agreed: int
    only_tables: tuple[str, ...]
    differences: tuple[tuple[str, str, str], ...]
    pairs: tuple[Pair, ...]
    only_a: tuple[str, ...]
    only_b: tuple[str, ...]
    left_out: tuple[str, ...]

    @property
    def verdict(self) -> str:
        """The verdicts of all pairs in one line, the worst first."""
        found = set().union(*(pair.verdicts for pair in self.pairs))
        words = [BROKEN] * bool(self.broken) + [OTHER_BITS] * bool(self.other_bits)
        for bad, good in ((WORSE, BETTER), (WORSE_SCORE, BETTER_SCORE), (SLOWER, FASTER)):
            words += [bad if bad in found else good] if found & {bad, good} else []
        if not words and (SAME in found or self.agreed):
            words = [SAME]
        if not words and any(pair.has_other_seeds for pair in self.pairs):
            return OTHER_SEEDS
        changes = [change for pair in self.pairs for change in pair.changes]
        missing = sorted({one.name for one in changes if one.verdict == UNKNOWN})
        return ", ".join(words + [f"{name} {UNKNOWN}" for name in missing]) or UNKNOWN

    @property
    def regressed(self) -> bool:
        return bool(self.broken or self.other_bits) or any(
            pair.verdicts & {SLOWER, WORSE, WORSE_SCORE} for pair in self.pairs
        )

    @property
    def judged(self) -> bool:
        """Whether everything could be evaluated."""
        return bool(self.pairs) and not any(UNKNOWN in pair.verdicts for pair in self.pairs)

    def as_dict(self) -> dict:
        """Return plain data for JSON; nan becomes None."""
        summary = {"verdict": self.verdict, "regressed": self.regressed, "judged": self.judged}
        return _without_nan(asdict(self) | summary)


def compare(a: Path, b: Path, rules: Rules | None = None, *, quiet: bool = True) -> Comparison:
    """Compare two files or two folders.

    Raises AnalysisError if A cannot be read or has no VALID run, if B does not exist, or if they
    have nothing in common.
    """
    rules = rules or Rules()
    base, other = (read_all([place], quiet=quiet) for place in (a, b))
    # A correction between the two sides is among what they are compared for.
    records = harmonized([*base.records, *other.records], corrections=False)
    count = len(base.records)
    base, other = replace(base, records=records[:count]), replace(other, records=records[count:])
    if base.refused:
        raise AnalysisError(base.refused[0][1])
    runs_a, runs_b = (_usable(reading, rules.include_invalid) for reading in (base, other))
    if not runs_a:
        reason = "; ".join(base.records[0].facts.reasons) or "no cycle was recorded"
        raise AnalysisError(
            f"{a} has no VALID run ({base.records[0].path.name}: {reason}); use --include-invalid "
            "to compare it anyway"
        )
    broken = [reason for _, reason in other.refused]
    if not rules.include_invalid or not runs_b:
        broken += [_verdict_of(one) for one in other.records if not one.valid]
    groups_a, groups_b = group_records(runs_a), group_records(runs_b)
    fields = differences([group.config for group in [*groups_a, *groups_b]])
    inner = [name for name in fields if _varies(name, groups_a) or _varies(name, groups_b)]
    keyed_a, keyed_b = _keyed(groups_a, groups_b, inner)
    common = [key for key in keyed_a if key in keyed_b]
    if not common and not broken:
        raise AnalysisError(
            f"{a} and {b} have no comparable runs: {_first(groups_a)} and {_first(groups_b)}; "
            "compare two files, or two folders with the same set of runs"
        )
    bits = identical_runs.compare_pairs(
        (one, two) for key in common for one in keyed_a[key].runs for two in keyed_b[key].runs
    )
    broken += [*_missing(keyed_a, keyed_b), *bits.damaged]
    only_tables = [f"A: table {name}" for name in bits.only_a]
    only_tables += [f"B: table {name}" for name in bits.only_b]
    outer = [name for name in fields if name not in inner]
    left_out = [text for text in _left_out(other, runs_b) if text not in broken]
    return Comparison(
        a=str(a),
        b=str(b),
        broken=tuple(broken),
        other_bits=tuple(bits.differing),
        agreed=bits.identical,
        only_tables=tuple(only_tables),
        differences=_changed(outer, groups_a, groups_b) if groups_b else (),
        pairs=tuple(_pair(keyed_a[key], keyed_b[key], inner, rules) for key in common),
        only_a=tuple(keyed_a[key].label for key in keyed_a if key not in keyed_b),
        only_b=tuple(keyed_b[key].label for key in keyed_b if key not in keyed_a),
        left_out=(*_left_out(base, runs_a), *left_out),
    )


def _usable(reading: Reading, include_invalid: bool) -> list[Record]:
    known = [record for record in reading.records if len(record.series)]
    return known if include_invalid else [record for record in known if record.valid]


def _left_out(reading: Reading, used: Sequence[Record]) -> list[str]:
    paths = {record.path for record in used}
    unused = [_verdict_of(one) for one in reading.records if one.path not in paths]
    return reading.left_out() + unused


def _verdict_of(record: Record) -> str:
    reasons = f" ({'; '.join(record.facts.reasons)})" if record.facts.reasons else ""
    return f"{record.path} is {record.facts.verdict}{reasons}"


def _missing(keyed_a: dict[tuple, Group], keyed_b: dict[tuple, Group]) -> list[str]:
    """List groups of A, and seeds of groups, that have no VALID run in B."""
    found = []
    for key, group in keyed_a.items():
        seeds = {run.seed for run in group.runs}
        there = {run.seed for run in keyed_b[key].runs} if key in keyed_b else set()
        if not there:
            found.append(f"{group.label}: {len(group.runs)} runs in A, none in B")
        elif len(seeds) > 1 and seeds - there:
            missing = ", ".join(map(str, sorted(seeds - there)))
            found.append(f"{group.label}: seed {missing} is in A but not in B")
    return found


def _changed(
    outer: Sequence[str], groups_a: Sequence[Group], groups_b: Sequence[Group]
) -> tuple[tuple[str, str, str], ...]:
    """List options, ranks, versions, CPU and files that differ between all of A and all of B."""
    found = [
        (name, _text(groups_a[0].config.get(name)), _text(groups_b[0].config.get(name)))
        for name in outer
    ]
    sides = [[run for group in groups for run in group.runs] for groups in (groups_a, groups_b)]
    known = [[_outside(run) for run in side] for side in sides]
    for name in known[0][0]:
        left, right = (", ".join(sorted({run[name] for run in side})) for side in known)
        if left != right:
            found.append((name, left, right))
    return (*found, *_changed_files(*sides))


def _changed_files(a: Sequence[Record], b: Sequence[Record]) -> Iterator[tuple[str, str, str]]:
    """List the user's files that have changed, and changes of healmpi's source.

    Unknown digests are ignored.
    """

    def of(run: Record) -> dict[str, str]:
        return identical_runs.digests(run) | {"code": str(run.facts.provenance.get("code", ""))}

    known = [[of(run) for run in side] for side in (a, b)]
    for what in dict.fromkeys(name for run in known[0] for name in run):
        left, right = ({run[what][:12] for run in side if run.get(what)} for side in known)
        if left and right and left != right:
            paths = [run.facts.provenance.get(f"{what}_file") for run in b]
            path = next(filter(None, paths), "")
            names = {
                "samples": f"the data file has changed ({path})",
                "code": "the source code of healmpi has changed",
            }
            name = names.get(what, f"the {what} file has changed ({path})")
            yield name, ", ".join(sorted(left)), ", ".join(sorted(right))


def _outside(run: Record) -> dict[str, str]:
    """Return properties of a run that are not options but affect its results or times."""
    versions = {name: _text(run.facts.provenance.get(name)) for name in identical_runs.VERSIONS}
    capability = " ".join(sorted(identical_runs.capabilities(run))) or "-"
    return {"ranks": str(run.facts.ranks), **versions, "CPU capability": capability}


def _varies(name: str, groups: Sequence[Group]) -> bool:
    return len({repr(group.config.get(name)) for group in groups}) > 1


def _keyed(
    a: Sequence[Group], b: Sequence[Group], inner: Sequence[str]
) -> tuple[dict[tuple, Group], dict[tuple, Group]]:
    """Index the groups so that matching groups of A and B have the same key.

    The key consists of the options that vary within A or within B. An option that varies on only
    one side is included only if the key would be ambiguous without it, because different versions
    may store different values for an option that has no effect.
    """
    both = [name for name in inner if _varies(name, a) and _varies(name, b)]
    keys = [Counter(_key(group, both) for group in side) for side in (a, b)]
    alone = {key for key in keys[0] if keys[0][key] == keys[1][key] == 1}
    found = []
    for side in (a, b):
        short = [(_key(group, both), group) for group in side]
        found.append({key if key in alone else _key(group, inner): group for key, group in short})
    return found[0], found[1]


def _key(group: Group, fields: Sequence[str]) -> tuple:
    return tuple(repr(group.config.get(name)) for name in fields)


def _first(groups: Sequence[Group]) -> str:
    return f"{groups[0].label!r}" + (f" and {len(groups) - 1} more" if len(groups) > 1 else "")


def _text(value: object) -> str:
    return "-" if value is None else str(value)


# One pair.


def _pair(a: Group, b: Group, inner: Sequence[str], rules: Rules) -> Pair:
    notes = [
        f"{name}: {_text(a.config.get(name))} -> {_text(b.config.get(name))}"
        for name in inner
        if _key(a, [name]) != _key(b, [name])
    ]
    if len(a.runs) == 1 or len(b.runs) == 1:
        notes.append(
            "A or B has only one run, so the spread between runs is unknown; run more seeds"
        )
        if len(a.runs) != len(b.runs) and (
            shared := {run.seed for run in a.runs} & {run.seed for run in b.runs}
        ):
            scores = "accuracies" if a.runs[0].score == ACCURACY else "scores"
            notes.append(f"{scores} are those of seed {min(shared)}, which both sides have")
    traffic = (("messages", "message"), ("bytes", "B"))
    score, races = _score(a, b, rules.accuracy_tolerance), _seconds_to(a, b)
    if score and score.verdict != UNKNOWN and (reason := _why_no_verdict(a, b)):
        score = replace(score, verdict=UNKNOWN)
        notes.append(reason)
    if races and (reason := _why_no_verdict(a, b, caveats.SECONDS)):
        races = [replace(race, standing="") for race in races]
        notes += [] if reason in notes else [reason]
    changes = [
        score,
        _time(a, b, rules.time_tolerance),
        *races,
        *(_traffic(a, b, name, unit) for name, unit in traffic),
    ]
    kept = tuple(change for change in changes if change is not None)
    return Pair(a.label if inner else "all runs", len(a.runs), len(b.runs), kept, tuple(notes))


def _why_no_verdict(a: Group, b: Group, unit: str = "") -> str:
    """If both run the same algorithm, other newcomers or fewer averages of B are what is tested."""
    sides = a.side("A"), b.side("B")
    if a.runs[0].algorithm != b.runs[0].algorithm:
        return caveats.why_no_verdict(*sides, unit)
    return caveats.hardly_averaged(sides[0]) or caveats.unlike_faults(*sides, unit)


def _scored_alike(*sides: Sequence[Record]) -> list[list[Record]]:
    """If a file is too old to have scores of averaged models, all are scored on held ones."""
    are_averaged = all(run.is_averaged for side in sides for run in side)
    return [[run if are_averaged else run.held for run in side] for side in sides]


def _score(a: Group, b: Group, tolerance: float) -> Change | None:
    """Compare the final scores.

    If a side has only one seed, only runs with that seed are compared, and the tolerance decides.
    """
    score, other = a.runs[0].score, b.runs[0].score
    if score != other:
        name, needed = f"{score.name} and {other.name}", "the same main score on both sides"
        return Change(name, "1", np.nan, np.nan, np.nan, verdict=UNKNOWN, needed=needed)
    if a.runs[0].ends_at_goal or b.runs[0].ends_at_goal:
        needed = "runs that do not end at their goal"
        return Change(score.name, "1", np.nan, np.nan, np.nan, verdict=UNKNOWN, needed=needed)
    sides = [
        {run.seed: metrics.final_score(run) for run in side}
        for side in _scored_alike(a.one_of_each_seed, b.one_of_each_seed)
    ]
    single = min(map(len, sides)) == 1
    if single and (shared := sides[0].keys() & sides[1].keys()):
        sides = [{seed: side[seed] for seed in shared} for side in sides]
    left, right = (statistics.finite(list(side.values())) for side in sides)
    if not left.size and not right.size:
        return None
    before, after = statistics.mean(left), statistics.mean(right)
    found = Change(
        score.name, score.unit, before, after, after - before, absolute=True, verdict=UNKNOWN
    )
    if not left.size or not right.size:
        return replace(found, needed="an evaluated cycle on both sides")
    if single and sides[0].keys() != sides[1].keys():
        return replace(found, needed=COMMON_SEEDS)
    low, high = statistics.between(left, right)
    if sides[0].keys() == sides[1].keys():
        paired = statistics.difference([sides[1][seed] - sides[0][seed] for seed in sides[0]])
        low, high = paired.low, paired.high
    words = (BETTER, WORSE) if score == ACCURACY else (BETTER_SCORE, WORSE_SCORE)
    more, less = words if score.higher_is_better else reversed(words)
    verdict = _verdict(found.change, low, high, tolerance * score.scale(before), more, less)
    return replace(found, low=low, high=high, verdict=verdict)


def _verdict(change: float, low: float, high: float, tolerance: float, more: str, less: str) -> str:
    """A difference counts if it exceeds the tolerance and its interval, if any, excludes zero."""
    if change > tolerance and not low <= 0:
        return more
    return less if change < -tolerance and not high >= 0 else SAME


def _time(a: Group, b: Group, tolerance: float | None) -> Change:
    # Cycles of one run are not independent samples, so each run counts as one.
    change = _of_times(
        "seconds per cycle", a.runs, b.runs, lambda run: ratios.Time(metrics.seconds_per_cycle(run))
    )
    # The tolerance of the user takes the place of the range of a tie.
    change = replace(change, standing="")
    if tolerance is None:
        return change
    if not _in_turns(a.runs, b.runs):
        needed = (
            f"at least {FEWEST_REPEATS} runs per side, started alternately (A, B, A, B ...); "
            f"there are {len(a.runs)} and {len(b.runs)}"
        )
        return replace(change, verdict=UNKNOWN, needed=needed)
    verdict = _verdict(change.change, change.low, change.high, tolerance, SLOWER, FASTER)
    return replace(change, verdict=verdict)


def _of_times(
    name: str, a: Sequence[Record], b: Sequence[Record], measure: Callable[[Record], ratios.Time]
) -> Change:
    """Return the mean times of both sides, and the change of the paired runs."""
    in_turns = _in_turns(a, b)
    sides = [_by_repeat(a), _by_repeat(b)]
    if in_turns and len(sides[0].keys() & sides[1].keys()) < FEWEST_REPEATS:
        # Without common seeds, neighbours in time still share the load of the machine.
        sides = [dict(enumerate(side.values())) for side in sides]
    before, after = ({key: measure(run) for key, run in side.items()} for side in sides)
    before_s = [time.seconds for time in before.values()]
    after_s = [time.seconds for time in after.values()]
    change = Change(name, "s", statistics.mean(before_s), statistics.mean(after_s), np.nan)
    if not all(seconds > 0 for seconds in before_s + after_s):
        return change
    ratio = ratios.paired(after, before)
    return replace(
        change,
        change=ratio.value - 1,
        low=ratio.low - 1 if ratio.low else np.nan,
        high=ratio.high - 1 if ratio.high < np.inf else np.nan,
        bound=ratio.bound,
        standing=ratio.verdict if in_turns or all(map(_is_virtual, [*a, *b])) else "",
    )


def _by_repeat(runs: Sequence[Record]) -> dict[Hashable, Record]:
    """Index runs, in the order of their starts, by their seed and how often it ran before."""
    repeats: Counter[int] = Counter()
    indexed: dict[Hashable, Record] = {}
    for run in sorted(runs, key=lambda run: str(run.facts.provenance.get("started", ""))):
        indexed[run.seed, repeats[run.seed]] = run
        # In simulated time, a repeat gives the same time again and is no further evidence.
        if not _is_virtual(run):
            repeats[run.seed] += 1
    return indexed


def _is_virtual(run: Record) -> bool:
    return run.config.get("clock.kind") == "simulated"


def _in_turns(a: Sequence[Record], b: Sequence[Record]) -> bool:
    """Whether there are enough runs, and A and B were started alternately."""
    starts = [
        (str(run.facts.provenance.get("started", "")), side)
        for side, runs in enumerate((a, b))
        for run in runs
    ]
    if min(len(a), len(b)) < FEWEST_REPEATS or not all(start for start, _ in starts):
        return False
    order = [side for _, side in sorted(starts)]
    return sum(one != other for one, other in itertools.pairwise(order)) >= min(len(a), len(b))


def _traffic(a: Group, b: Group, name: str, unit: str) -> Change:
    """Compare messages or bytes, paired by seed if possible.

    Traffic depends only on the configuration and the seed, so one run per seed is used.
    """
    seeds = [[run.seed for run in group.one_of_each_seed] for group in (a, b)]
    values = [
        [float(run.series[name].to_numpy().mean()) for run in group.one_of_each_seed]
        for group in (a, b)
    ]
    change = _ratio(f"{name} per cycle", unit, *values)
    if seeds[0] == seeds[1] and len(seeds[0]) > 1 and all(values[0]):
        ratios = [right / left - 1 for left, right in zip(*values, strict=True)]
        found = statistics.difference(ratios)
        return replace(change, low=found.low, high=found.high)
    return change


def _seconds_to(a: Group, b: Group) -> list[Change]:
    """Compare the seconds to the most difficult goal that all runs of one side reached."""
    both = _scored_alike(a.runs, b.runs)
    runs = [*both[0], *both[1]]
    if len({run.score for run in runs}) > 1 or not all(len(run.main) for run in runs):
        return []
    for goal, target in reversed(metrics.goals_reached(runs).items()):
        measure = functools.partial(metrics.time_to, target=target)
        if any(all(not measure(run).is_missed for run in side) for side in both):
            return [_of_times(f"seconds to {runs[0].score.name} {goal}", both[0], both[1], measure)]
    return []


def _ratio(name: str, unit: str, a: Sequence[float], b: Sequence[float]) -> Change:
    """Return the relative change of the mean, without verdict. a, b: one value per run."""
    before, after = float(np.mean(a)), float(np.mean(b))
    low, high = statistics.ratio(a, b)
    change = after / before - 1 if before else np.nan
    return Change(name, unit, before, after, change, low - 1, high - 1)


# Output.


def describe(result: Comparison) -> str:
    """Return the comparison as text: problems first, the verdict last."""
    lines = [f"A: {result.a}", f"B: {result.b}", ""]
    lines += [f"MISSING OR INVALID: {text}" for text in result.broken]
    lines += [f"NOT IDENTICAL: {text}" for text in result.other_bits]
    if result.agreed:
        pairs = plural(result.agreed, "pair")
        lines.append(f"identical: {pairs} of runs with equal configuration, seed and versions")
    lines.append("configuration:" + " the same except for seeds" * (not result.differences))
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
    indent = " " * (len(line) - len(line.lstrip()) + 4)
    wrapper = textwrap.TextWrapper(WIDTH, subsequent_indent=indent, break_long_words=False)
    wrapper.break_on_hyphens = False
    return wrapper.fill(line) if len(line) > WIDTH else line


def _lines(change: Change) -> list[str]:
    def show(value: float) -> str:
        if not np.isfinite(value):
            return "-"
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


def _without_nan(value):
    if isinstance(value, dict):
        return {name: _without_nan(one) for name, one in value.items()}
    if isinstance(value, (list, tuple)):
        return [_without_nan(one) for one in value]
    return None if isinstance(value, float) and not np.isfinite(value) else value
