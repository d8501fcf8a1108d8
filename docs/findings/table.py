"""Prints figures of merit that a suite's own table lacks, summarized over the seeds.

    python docs/findings/table.py FOLDER FIGURE [FIGURE ...]

FOLDER has the results of `healmpi suite`, and docs/reference.md lists the figures. `runs` counts
the VALID runs that have the figure; the others, such as those that missed a target, are left out.
"""

from __future__ import annotations

import re
import statistics
import sys
from collections import defaultdict
from pathlib import Path

from healmpi.results.info import conclusion
from healmpi.results.schema import ResultsError

Figures = dict[str, float]


def experiments_in(folder: Path) -> dict[str, list[Figures]]:
    """Return the figures of each seed, by the name of the experiment. An INVALID run has none."""
    experiments = defaultdict(list)
    for path in sorted(folder.glob("*.h5")):
        reasons, figures = conclusion(path)
        name = re.sub(r"-s\d+$", "", path.stem)
        experiments[name].append({} if reasons else {one.name: one.value for one in figures})
    return experiments


def print_table(experiments: dict[str, list[Figures]], figure: str) -> None:
    print(f"| {figure} | runs | mean | median | range |")
    print("|---|---|---|---|---|")
    for name, runs in experiments.items():
        values = [run[figure] for run in runs if figure in run]
        cells = [name, f"{len(values)} of {len(runs)}", *summary(values)]
        print(f"| {' | '.join(cells)} |")
    print()


def summary(values: list[float]) -> list[str]:
    if not values:
        return ["-", "-", "-"]
    mean = f"{statistics.mean(values):.4g}"
    if len(values) > 1:
        mean += f" (s.d. {statistics.stdev(values):.2g})"
    return [mean, f"{statistics.median(values):.4g}", f"{min(values):.4g} to {max(values):.4g}"]


def main() -> None:
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    folder, *figures = sys.argv[1:]
    try:
        experiments = experiments_in(Path(folder))
    except ResultsError as error:
        sys.exit(f"table.py: {error}")
    if not experiments:
        sys.exit(f"table.py: {folder} has no results files")
    for figure in figures:
        print_table(experiments, figure)


if __name__ == "__main__":
    main()
