"""Compares files of `healmpi bench`: has a machine become slower?

The medians of rounds are compared, because samples of the same round are correlated. A case counts
as slower if

- its rounds are longer than the old ones by more than the margin, according to a Mann-Whitney test
  with Holm's correction for the number of cases, and
- 90 % of its rounds are longer than the old median by more than the margin. So a difference must be
  larger if the speed of the machine varies.

Memory layout and the cores of a virtual machine can change the times between two runs. Therefore
several old files can be given, and a case must be slower compared with each.

Samples during which a rank was preempted are ignored, unless most rounds of both files are
affected.

With unchanged code, a slowdown was reported in 0 of 10 pairs of runs on an idle machine, and in 1 of
10 on a busy one. If all times grow by 50 %, at least 40 % of the cases are reported.
"""

import math
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from healmpi.bench import statistics
from healmpi.bench.case import Key
from healmpi.results.bench_file import BenchFile
from healmpi.settings import wrapped

FAST_SHARE = 0.1
"""Fraction of the new rounds that may be as fast as before."""


class CaseChange(NamedTuple):
    """A case that both files have.

    - ratio: new median divided by the old one
    - verdict: 'slower', 'faster', 'unknown' (too few rounds), or '' (no significant change)
    """

    key: Key
    ratio: float
    verdict: str


class Comparison(NamedTuple):
    """The result of comparing a new file with old ones.

    only_old, only_new: cases that exist on one side only
    """

    changes: list[CaseChange]
    only_old: list[Key]
    only_new: list[Key]

    @property
    def slower(self) -> bool:
        """Whether any case is slower."""
        return any(one.verdict == "slower" for one in self.changes)

    @property
    def undecided(self) -> bool:
        """Whether no case has enough rounds for a verdict."""
        return all(one.verdict == "unknown" for one in self.changes)

    def text(self, margin: float) -> str:
        """Describe the comparison, changes first."""
        lines = [
            f"{one.verdict.upper()} {one.ratio:.2f} times as long: {one.key}"
            for one in self.changes
            if one.verdict in ("slower", "faster")
        ]
        lines += [f"only in the old file: {key}" for key in self.only_old]
        lines += [f"only in the new file: {key}" for key in self.only_new]
        count = Counter(one.verdict for one in self.changes)
        lines.append(
            f"{len(self.changes)} cases: {count['slower']} slower, {count['faster']} faster, "
            f"{count['']} without a significant change of more than {margin:.0%}"
        )
        if unknown := count["unknown"]:
            lines.append(
                f"{unknown} cases have too few rounds to compare: measure longer, on idle cores"
            )
        return "\n".join(map(wrapped, lines))


class _Rounds(NamedTuple):
    """Medians of a case's rounds in order of time, float64 [rounds].

    - all: medians of all samples
    - undisturbed: medians of the samples without preemption
    """

    all: np.ndarray
    undisturbed: np.ndarray


Rounds = dict[Key, _Rounds]
"""All valid, measured cases of a file."""


def compare(old: Sequence[BenchFile], new: BenchFile, margin: float) -> Comparison:
    """Compare `new` with several old files of the same version.

    margin: fraction by which a median may change.
    """
    after = _rounds(new)
    found: dict[Key, list[CaseChange]] = {}
    for file in old:
        before = _rounds(file)
        found |= {key: [] for key in before if key not in found}
        for one in _changes(before, after, margin):
            found[one.key].append(one)
    changes = [_agreed(each) for each in found.values() if each]
    return Comparison(
        changes,
        [key for key in found if key not in after],
        [key for key in after if key not in found],
    )


def _agreed(found: Sequence[CaseChange]) -> CaseChange:
    """Combine the changes of a case relative to several old files.

    Returns the smallest change. It keeps its verdict only if all files with enough rounds agree.
    """
    decidable = [one for one in found if one.verdict != "unknown"] or found
    least = min(decidable, key=lambda one: abs(math.log(one.ratio)))
    agreed = all(one.verdict == least.verdict for one in decidable)
    return least if agreed else least._replace(verdict="")


def _changes(before: Rounds, after: Rounds, margin: float) -> list[CaseChange]:
    """Compare the common cases of two files."""
    pairs = {key: _comparable(before[key], after[key]) for key in before if key in after}
    decidable = {key: pair for key, pair in pairs.items() if _is_decidable(pair, len(pairs))}
    slower = _above([(new_ones, old_ones) for old_ones, new_ones in decidable.values()], margin)
    faster = _above(list(decidable.values()), margin)
    changes = [CaseChange(key, math.nan, "unknown") for key in pairs if key not in decidable]
    for (key, (old_ones, new_ones)), is_slower, is_faster in zip(
        decidable.items(), slower, faster, strict=True
    ):
        ratio = float(np.median(new_ones) / np.median(old_ones))
        changes.append(
            CaseChange(key, ratio, "slower" if is_slower else "faster" if is_faster else "")
        )
    return changes


def _is_decidable(pair: tuple[np.ndarray, np.ndarray], cases: int) -> bool:
    """Whether there are enough rounds to detect any difference among this many cases."""
    n, m = map(len, pair)
    return min(n, m) > 0 and statistics.least_p(n, m) <= (1 - statistics.CONFIDENCE) / cases


def _above(pairs: Sequence[tuple[np.ndarray, np.ndarray]], margin: float) -> list[bool]:
    """For each pair, return whether the first is larger than the second by more than the margin."""
    significant = statistics.holm(
        [statistics.p_greater(ones / (1 + margin), others) for ones, others in pairs]
    )
    return [
        one and bool(np.quantile(ones, FAST_SHARE) > (1 + margin) * np.median(others))
        for one, (ones, others) in zip(significant, pairs, strict=True)
    ]


def _comparable(old: _Rounds, new: _Rounds) -> tuple[np.ndarray, np.ndarray]:
    """Return the rounds without preemption, or all rounds if most were preempted in both files."""
    if all(len(one.undisturbed) < len(one.all) / 2 for one in (old, new)):
        return old.all, new.all
    return old.undisturbed, new.undisturbed


def _rounds(file: BenchFile) -> Rounds:
    columns = [file.cases[name].tolist() for name in (*Key._fields, "valid")]
    found = {}
    for case, (*key, valid) in enumerate(zip(*columns, strict=True)):
        here = file.samples["case"] == case
        if valid and here.any():
            found[Key(*key)] = _Rounds(
                _medians(file, here), _medians(file, here & ~file.samples["core_lost"])
            )
    return found


def _medians(file: BenchFile, chosen: np.ndarray) -> np.ndarray:
    """Return the median of the chosen samples in each round, if there are any.

    chosen: bool [samples].
    """
    seconds, numbers = file.samples["seconds"][chosen], file.samples["round"][chosen]
    return np.array([np.median(seconds[numbers == number]) for number in np.unique(numbers)])
