"""A table of final scores, with their intervals over seeds. Its files are those of a report."""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pandas
from healmpi_analysis import formatting
from healmpi_analysis.seeds import mean_and_bounds
from healmpi_analysis.statistics import INTERVAL, Bounds

from healmpi.api.groups import Group, compared_column, described
from healmpi.results import caveats
from healmpi.settings import UsageError

ENDINGS = (".tex", ".md", ".csv")

NO_VERDICT = "no_verdict"


def make(groups: Sequence[Group], figures: Sequence[str], out: Path | None) -> pandas.DataFrame:
    """The arguments and the result are those of `result.intervals`. Raises UsageError."""
    if out is not None and out.suffix not in ENDINGS:
        raise UsageError("out", str(out), f"expected a name that ends in {', '.join(ENDINGS)}")
    score = compared_column(groups)
    _check(groups, score, figures)
    names = [name for name in dict.fromkeys([score, *figures]) if name]
    frame = pandas.DataFrame([_row(group, score, names) for group in groups])
    if score and any(reasons := [_why_no_verdict(group, groups) for group in groups]):
        frame[NO_VERDICT] = reasons
    if out is not None:
        text = _shown(frame, score, names, out.stem).files()[out.suffix.removeprefix(".")]
        try:
            out.write_text(text, encoding="utf-8")
        except OSError as error:
            allowed = f"expected a file that can be written: {error.strerror}"
            raise UsageError("out", str(out), allowed) from None
    return frame.set_index("name")


def _check(groups: Sequence[Group], score: str, figures: Sequence[str]) -> None:
    runs = [run for group in groups for run in group.runs]
    scores = sorted({run.score.name for run in runs})
    if len(scores) > 1:
        raise UsageError("results", scores, "expected runs with the same main score")
    known = sorted({name for run in runs for name in run.figures})
    allowed = f"expected figures of merit that a run has: {', '.join(known)}"
    for name in figures:
        if name not in known:
            raise UsageError("figures", name, allowed)
    if not score and not figures:
        raise UsageError("figures", [], f"the first run has no score, so {allowed}")


def _row(group: Group, score: str, names: Sequence[str]) -> dict[str, Any]:
    runs = group.valid
    row = {"name": group.label, "seeds": len(runs), "invalid": len(group.runs) - len(runs)}
    main = group.runs[0].score
    for name in names:
        values = [
            run.final(name) if name == score else run.figures.get(name, math.nan) for run in runs
        ]
        is_main = name.endswith(f"{main.name}_mean")
        mean, bounds = mean_and_bounds(values, main if is_main else None)
        row |= {name: mean, f"{name}_low": bounds.low, f"{name}_high": bounds.high}
    return row


def _why_no_verdict(group: Group, groups: Sequence[Group]) -> str:
    """Why a row cannot be judged against the rows that have the same faults; '' if it can."""

    def side(one: Group) -> caveats.Side:
        return caveats.Side(one.label, [run.conditions for run in one.valid or one.runs])

    ours = side(group)
    reasons = [caveats.hardly_averaged(ours)]
    for theirs in map(side, groups):
        if theirs.runs[0].scenario == ours.runs[0].scenario:
            first, last = sorted((ours, theirs), key=lambda one: one.name)
            reasons += [caveats.unlike_faults(first, last), caveats.unlike_newcomers(first, last)]
    return next(filter(None, reasons), "")


def _shown(
    frame: pandas.DataFrame, score: str, names: Sequence[str], stem: str
) -> formatting.Table:
    """The table for readers."""
    columns = [
        formatting.Column("", lambda row: row["name"], numeric=False),
        formatting.Column("seeds", lambda row: str(row["seeds"])),
    ]
    note = "Means over seeds, with their 95 % intervals (Student's t)."
    if frame["invalid"].any():
        columns.append(formatting.Column("invalid", lambda row: str(row["invalid"])))
        note += " Runs that are not valid are left out."
    for reason in dict.fromkeys(filter(None, frame.get(NO_VERDICT, ()))):
        note += f" {reason}"
    for name in names:
        header = described(name).partition(",")[0] if name == score else name
        columns.append(_with_interval(header, name))
    title = f"Final {described(score)}" if score else "Figures of merit"
    numbers = tuple(frame.select_dtypes("number").columns)
    return formatting.Table(stem, title, note, frame, tuple(columns), scores=numbers)


def _with_interval(header: str, name: str) -> formatting.Column:
    def show(row: dict[str, Any]) -> str:
        decimals = formatting.decimals(abs(row[name]), 2)
        low = row[f"{name}_low"]
        bounds = Bounds(low, row[f"{name}_high"], "" if math.isnan(low) else INTERVAL)
        interval = formatting.span(bounds, lambda end: formatting.number(end, decimals))
        return formatting.number(row[name], decimals) + interval

    return formatting.Column(header, show)
