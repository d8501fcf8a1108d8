"""Prints a Markdown table of the differences in accuracy between the algorithms of a suite.

    python jobs/benchmarks/differences.py FOLDER BASE [FIRST_CYCLE]

- FOLDER: results of `healmpi suite`.
- BASE: the algorithm to compare with, as in the names of the runs, for example `federated`.
- FIRST_CYCLE: ignore earlier cycles.

Runs whose names differ only in the algorithm are compared in pairs with the same seed. The table
has the mean difference and its 95 % interval (Student's t). Needs healmpi_analysis
(docs/analysis.md).
"""

import sys
from collections import defaultdict
from pathlib import Path

import healmpi_analysis as analysis
from costs.common import Row, markdown
from healmpi_analysis.statistics import difference


def figures(folder: Path, first_cycle: int = 1) -> dict[str, tuple[float, float, float]]:
    """Return name of a run -> (accuracy in the last cycle, mean over all cycles, bytes sent)."""
    rows = analysis.frame([folder], verify=False)
    rows = rows[rows["cycle"] >= first_cycle]
    return {
        Path(path).stem: (run["accuracy"].iloc[-1], run["accuracy"].mean(), run["bytes"].sum())
        for path, run in rows.groupby("path")
    }


def rows_of(
    found: dict[str, tuple[float, float, float]], base: str, first_cycle: int = 1
) -> list[Row]:
    """Return the rows of the table: one per group of runs with a counterpart in `base`."""
    pairs = defaultdict(list)
    for name, ours in found.items():
        parts = name.split("-")
        for place in range(len(parts) - 1):
            reference = found.get("-".join([*parts[:place], base, *parts[place + 1 :]]))
            if reference is not None and parts[place] != base:
                pairs["-".join(parts[:-1])].append((ours, reference))
    span = "of all cycles" if first_cycle <= 1 else f"from cycle {first_cycle}"
    rows = []
    for name, both in sorted(pairs.items()):
        ends, means = ([ours[at] - theirs[at] for ours, theirs in both] for at in (0, 1))
        sent = sum(ours[2] for ours, _ in both) / sum(theirs[2] for _, theirs in both)
        rows.append(
            {
                f"minus `{base}`": name,
                "seeds": str(len(both)),
                "last cycle": cell(ends),
                f"mean {span}": cell(means),
                "bytes": f"{sent:.2f}",
            }
        )
    return rows


def cell(differences: list[float]) -> str:
    """Return the mean difference and its interval as text."""
    found = difference(differences)
    if found.n < 2:
        return f"{found.mean:+.3f}"
    return f"{found.mean:+.3f} [{found.low:+.3f}, {found.high:+.3f}]"


if __name__ == "__main__":
    if not 3 <= len(sys.argv) <= 4:
        sys.exit(__doc__)
    first_cycle = int(sys.argv[3]) if len(sys.argv) == 4 else 1
    try:
        found = figures(Path(sys.argv[1]), first_cycle)
    except analysis.AnalysisError as error:
        sys.exit(f"differences.py: {error}")
    print(markdown(rows_of(found, sys.argv[2], first_cycle)))
