"""Read files of `healmpi bench`, and distribute their cases to panels.

The *figure* of a case is its main result, which the file stores in microseconds or MB/s. Its
percentiles, interval and bound are stored in seconds. They are converted to the unit of the figure:
proportionally if it is a time, and inversely if it is a rate.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pandas as pd

from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.formatting import binary, plural
from healmpi_analysis.results import bench_file
from healmpi_analysis.results.integrity import damage_of
from healmpi_analysis.source import printable, text

TEXTS = ("benchmark", "variant", "unit", "bound", "remark")
NUMBERS = (
    "bytes", "ranks", "degree", "figure", "p50_s", "p95_s", "p99_s", "low_s", "high_s", "bound_s", "samples", "warmup", "valid",
)  # fmt: skip
"""Datasets of /cases."""

MEASURED = ("ranks", "hosts", "duration_s", "clock_resolution_s", "clock_cost_s")
"""Root attributes that are numbers."""

NETWORK = ("network_latency_s", "network_bytes_per_s")
"""Further numeric root attributes, of a run on several hosts."""

FIELDS = ("bytes", "ranks", "degree")
"""What distinguishes the cases of a benchmark, besides their variant."""

KEY = ["benchmark", "variant", *FIELDS]


@dataclass(frozen=True, slots=True)
class Bench:
    """One file.

    - name: used on the page (see `read_all`)
    - facts: the root attributes
    - cases: one row per case, with the columns of /cases. low, high, p95, p99 and least (the bound)
      are in the unit of `figure`. `over` is the median time divided by the time of the bound; nan
      without a bound
    """

    path: Path
    name: str
    valid: bool
    reasons: tuple[str, ...]
    warnings: tuple[str, ...]
    facts: dict[str, Any]
    cases: pd.DataFrame


def read(path: Path) -> Bench:
    """Read a file. Raises AnalysisError if it does not exist, is damaged, or has another format."""
    file = bench_file.read(path)
    with damage_of(path, "/cases"):
        cases = _cases(file.cases)
    with damage_of(path):
        facts = printable(file.facts)
        if facts["verdict"] not in ("VALID", "INVALID"):
            raise ValueError(f"its verdict is {facts['verdict']!r}")
        reasons, warnings = (_lines(file.facts[name]) for name in ("reasons", "warnings"))
        for name in MEASURED + NETWORK if "network_between" in facts else MEASURED:
            if not np.isfinite(float(facts[name])) or facts[name] < 0:
                raise ValueError(f"its {name} is {facts[name]!r}")
    return Bench(path, path.stem, facts["verdict"] == "VALID", reasons, warnings, facts, cases)


def read_all(paths: Sequence[Path]) -> list[Bench]:
    """Read all files, and name them by MPI library, file name or path. Raises AnalysisError."""
    benches = [read(path) for path in paths]
    for names in (map(library, benches), (path.stem for path in paths), map(str, paths)):
        named = dict(zip(names, benches, strict=True))
        if len(named) == len(benches):
            return [replace(bench, name=name) for name, bench in named.items()]
    raise AnalysisError(f"{paths[0] if len(paths) == 2 else 'a file'} is given more than once")


def cases_of(benches: Sequence[Bench]) -> pd.DataFrame:
    """Return the cases of all files, with the name of each in the column `file`."""
    return pd.concat([bench.cases.assign(file=bench.name) for bench in benches], ignore_index=True)


def library(bench: Bench) -> str:
    """Return only the name and version from the MPI library's version string."""
    whole = " ".join(str(bench.facts.get("mpi", "")).split())
    short = re.match(r"\D*\d[\w.]*", whole)
    return short.group().replace("Version: ", "") if short else whole or "MPI"


def _lines(value: Any) -> tuple[str, ...]:
    """Split a text into lines, with control characters escaped."""
    whole = value.decode("utf-8", "backslashreplace") if isinstance(value, bytes) else str(value)
    return tuple(text(line) for line in whole.splitlines() if line.strip())


def _cases(stored: dict[str, np.ndarray]) -> pd.DataFrame:
    """Return Bench.cases. Raises errors that damage_of converts."""
    texts = {name: [text(value) for value in stored[name].tolist()] for name in TEXTS}
    frame = pd.DataFrame(texts | {name: stored[name] for name in NUMBERS})
    if (frame[list(FIELDS)] < 0).any(axis=None):
        raise ValueError("a size or a number of ranks is negative")
    frame["valid"] = frame["valid"].astype(bool)
    # Missing values are 0 seconds or nan. Neither can be shown on a logarithmic axis.
    middle = frame["p50_s"].where(frame["p50_s"] > 0)
    is_rate = np.array([unit.endswith("/s") for unit in frame["unit"]], bool)
    for name in ("low", "high", "p95", "p99", "least"):
        seconds = frame["bound_s" if name == "least" else f"{name}_s"]
        share = seconds.where(seconds > 0) / middle
        frame[name] = frame["figure"] * (1 / share).where(is_rate, share)
    # For a rate, the shortest time is the highest value.
    ends = frame[["low", "high"]]
    frame["low"], frame["high"] = ends.min(axis=1), ends.max(axis=1)
    frame["over"] = middle / frame["bound_s"].where(frame["bound_s"] > 0)
    return frame


# Panels of figures.


class Panel(NamedTuple):
    """Cases that differ only in `across`, variant and file.

    title: what distinguishes them from other panels; may be empty.
    """

    across: str
    title: str
    cases: pd.DataFrame


def panels(cases: pd.DataFrame, apart: Sequence[str] = ()) -> list[Panel]:
    """Return the panels of one benchmark.

    apart: further columns that separate panels, such as the variant.
    """
    rows = cases.to_dict("records")
    fields = [name for name in FIELDS if any(applies(name, row) for row in rows)]
    across = max(fields, key=lambda name: cases[name].nunique(), default="ranks")
    # In a burst, the number of messages depends on their size, so it does not separate panels.
    several = cases.groupby(across)[[name for name in FIELDS if name != across]].nunique() > 1
    others = several.columns[several.any()]
    shared = [*(name for name in ("unit", *apart) if cases[name].nunique() > 1), *others]
    if not shared:
        return [Panel(across, "", cases.sort_values(across))]
    return [
        Panel(across, ", ".join(map(in_words, shared, key, strict=True)), mine.sort_values(across))
        for key, mine in cases.groupby(shared, sort=True)
    ]


def applies(name: str, case: dict[str, Any]) -> bool:
    """Whether one of FIELDS applies to a case. 0 means no, except for `bytes` of `latency`."""
    return bool(case[name]) or (case["benchmark"], name) == ("latency", "bytes")


def in_words(name: str, value: Any) -> str:
    """Format a value of KEY: '64 KiB', '4 ranks', '3 messages'."""
    if name == "bytes":
        return binary(int(value))
    units = {"ranks": "rank", "degree": "message"}
    return plural(int(value), units[name]) if name in units else str(value)
