"""Paired differences as tables."""

from collections.abc import Sequence

import pandas as pd

from healmpi_analysis import formatting
from healmpi_analysis.formatting import DASH, Column, Table, TwoLines, pivoted, with_unit
from healmpi_analysis.paired.differences import Comparison
from healmpi_analysis.statistics import FEWEST_SEEDS

METHOD = (
    "Differences of final scores between runs with the same seed: the mean over seeds, with its 95 % "
    "interval (Student's t). A point is a hundredth of the accuracy. Level: the whole interval is "
    "within a point, or 1 % of a score that has no upper limit. Otherwise better or worse: the "
    f"interval excludes 0. Undecided: any other interval, or fewer than {FEWEST_SEEDS} seeds. "
    "Diverged: one of the two diverged with some seed, and is not shown to be worse. Each "
    "difference is tested separately, so about one in 20 intervals misses its true value."
)


def matrix(comparisons: Sequence[Comparison]) -> Table:
    """A row for each opponent, and a column for each setting. They must be of one task."""
    cells = {}
    for duel in comparisons:
        text = TwoLines(with_interval(duel), duel.verdict) if duel.is_shown else duel.verdict
        cells[f"{duel.algorithm} minus {duel.opponent}", duel.setting] = text
    score = comparisons[0].score
    unit = f"points of {score.name}" if score.is_accuracy else with_unit(score)
    note = "Runs with the same seed are paired. In brackets: 95 % intervals."
    return pivoted("differences", f"Final differences in {unit}", note, cells)


def in_shown_unit(comparison: Comparison) -> tuple[float, float, float]:
    """The mean and its bounds: those of an accuracy in points, others in the unit of the score."""
    factor = 100 if comparison.score.is_accuracy else 1
    return factor * comparison.mean, factor * comparison.low, factor * comparison.high


def with_interval(comparison: Comparison) -> str:
    """Format a difference: '+1.5 [+0.9, +2.1]'."""
    if not comparison.is_shown:
        return DASH
    numbers = comparison.mean, comparison.low, comparison.high
    return formatting.with_interval(comparison.score, comparison.scale, *numbers)


def table(comparisons: Sequence[Comparison]) -> Table:
    """One row for each comparison. The CSV also has the numbers in the unit of the score."""
    rows = [
        {
            "task": comparison.task,
            "setting": comparison.setting,
            "algorithm": comparison.algorithm,
            "opponent": comparison.opponent,
            "score": comparison.score.name,
            "seeds": comparison.seeds,
            "mean": comparison.mean,
            "low": comparison.low,
            "high": comparison.high,
            "difference": with_interval(comparison),
            "verdict": comparison.verdict,
            "caveat": comparison.withheld or comparison.caveat,
        }
        for comparison in comparisons
    ]

    def column(name: str) -> Column:
        return Column(name, lambda row: str(row[name]), numeric=name in ("seeds", "difference"))

    shown = "task", "setting", "algorithm", "opponent", "score", "seeds", "difference", "verdict"
    columns = tuple(map(column, shown))
    if any(row["caveat"] for row in rows):
        columns += (column("caveat"),)
    return Table("paired", "Paired differences", METHOD, pd.DataFrame(rows), columns)
