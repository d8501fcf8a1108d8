"""Hands the results of `plot` and `intervals` to the code of the report."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import numpy as np
import pandas
from healmpi_analysis import groups, records, seeds, source
from healmpi_analysis.records import Record
from healmpi_analysis.study import matrices
from healmpi_analysis.study.settings import Setting, settings_of, subject_of
from healmpi_analysis.study.standings import Entry, Standings, standings_of

from healmpi.results.caveats import CYCLES, SECONDS
from healmpi.results.curves import RULE
from healmpi.results.overview import Overview
from healmpi.results.scores import AVERAGED, HONEST, MEAN_MODEL, leading_name
from healmpi.settings import UsageError

if TYPE_CHECKING:
    from healmpi_analysis.figures.curves import Curves
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

ENDINGS = (".tex", ".md", ".csv")


class Run(NamedTuple):
    """A run as the report and as `Result` have read it. name: its label in the table of a suite."""

    record: Record
    overview: Overview
    name: str


def read(path: Path, overview: Overview, name: str) -> Run:
    """Read a results file, whose digests `Result` has checked."""
    with source.verification(False):
        return Run(records.read_record(path), overview, name)


class Comparison:
    """Runs, sorted into settings. The methods raise UsageError."""

    def __init__(self, runs: Sequence[Run], keys: Sequence[str] = ()):
        """keys: a name for each run. Runs with the same one are averaged, whatever their options."""
        self._names = {} if keys else {run.record.path: run.name for run in runs}
        every = records.harmonized([run.record for run in runs])
        self._overviews = {
            record.path: run.overview.judged_by(record.score)
            for run, record in zip(runs, every, strict=True)
        }
        if keys:
            every = _as_named(every, keys)
        subject = subject_of(every)
        tasks = groups.split_tasks(every)
        self._settings = [setting for task in tasks for setting in settings_of(task, subject)]
        first = self._overviews[runs[0].record.path]
        is_scored = f"{first.score.name}_mean" in first.curve
        curves = (overview.curve for overview in self._overviews.values())
        self._score = leading_name(first.score.name, *curves) if is_scored else ""

    def _valid_settings(self) -> list[Setting]:
        """The settings without the runs that do not count, unless a group has no others."""

        def valid(group: groups.Group) -> groups.Group:
            runs = tuple(run for run in group.runs if run.counts)
            variant = group.variant if runs else f"{group.variant} (INVALID)"
            return replace(group, runs=runs or group.runs, variant=variant)

        return [
            replace(setting, groups=tuple(map(valid, setting.groups))) for setting in self._settings
        ]

    def plot(self, x: str | None, y: str | None, ax: Axes | None, columns: int) -> Figure:
        """The arguments are those of `result.plot`."""
        from healmpi_analysis.figures import curves, style

        from healmpi.api.figure import new_figure

        if columns not in curves.WIDTHS_IN:
            raise UsageError("columns", columns, "expected 1 or 2")
        settings = self._valid_settings()
        column = y or self._score or "hubs"
        shown = [group for setting in settings for group in setting.groups]
        for group in shown:
            self._check(group, x or "cycle", column)
        runs = [run for group in shown for run in group.runs]
        score, main = runs[0].score, runs[0].facts.scores[0]
        drawing = replace(curves.Curves.of_scores(settings), settings=settings, left_out=0)
        if x is not None:
            drawing = replace(drawing, x=curves.AXES[SECONDS if x == "seconds" else CYCLES])
        if column not in (f"{AVERAGED}{score.name}_mean", f"{MEAN_MODEL}{main.name}_mean"):
            is_score = column.rpartition("_")[0].endswith(main.name) and not column.startswith(RULE)
            drawing = replace(
                drawing, y_label=_described(column), score=score if is_score else None
            )
        has_seeds = any(len(group.one_of_each_seed) > 1 for group in shown)
        drawing = replace(drawing, curve_of=partial(self._curve, drawing, column, has_seeds))
        if ax is not None:
            drawing.draw_into(ax)
            return ax.figure.figure
        figure = new_figure()  # with the user's backend, and as interactive as that is
        with style.house_style():
            drawing.draw(figure, columns)
        return figure

    def _curve(
        self, drawing: Curves, column: str, has_seeds: bool, runs: Sequence[Record]
    ) -> seeds.MeanCurve:
        """The mean of a column. If no line has seeds, its band reaches from the worst node to the best."""

        def points(run: Record, name: str) -> seeds.Curve:
            is_known = ~np.isnan(self._values(run, column))
            places = drawing.x.at(run)[self._values(run, "cycle")[is_known]]
            return seeds.Curve(places.to_numpy(), self._values(run, name)[is_known])

        curve = seeds.mean_curve([points(run, column) for run in runs], drawing.score)
        if has_seeds:
            return curve
        stem = column.removesuffix("_mean")
        return curve._replace(
            low=points(runs[0], f"{stem}_min").y, high=points(runs[0], f"{stem}_max").y
        )

    def _values(self, run: Record, column: str) -> np.ndarray:
        """A column of `Result.curve`; NaN if the run lacks it."""
        overview = self._overviews[run.path]
        values = overview.column(column)
        return np.full(len(overview.curve["cycle"]), np.nan) if values is None else values

    def _check(self, group: groups.Group, x: str, y: str) -> None:
        for overview in (self._overviews[run.path] for run in group.runs):
            allowed = f"expected a column that {group.variant} has: {', '.join(overview.curve)}"
            if x not in overview.curve:
                raise UsageError("x", x, allowed)
            if x not in ("cycle", "seconds"):
                raise UsageError("x", x, "expected 'cycle' or 'seconds'")
            if overview.column(y) is None:
                raise UsageError("y", y, allowed)

    def intervals(self, figures: Sequence[str], out: Path | None) -> pandas.DataFrame:
        """The arguments and the result are those of `result.intervals`."""
        if out is not None and out.suffix not in ENDINGS:
            raise UsageError("out", str(out), f"expected a name that ends in {', '.join(ENDINGS)}")
        self._check_figures(figures)

        def measure(name: str) -> matrices.Measure:
            def of_run(run: Record) -> float:
                overview = self._overviews[run.path]
                value = overview.final(name) if name == self._score else overview.figures.get(name)
                return value if run.counts and value is not None else math.nan

            return of_run

        names = [name for name in dict.fromkeys([self._score, *figures]) if name]
        standings = list(map(standings_of, self._valid_settings()))
        table = matrices.finals(
            standings, dict(zip(names, map(measure, names), strict=True)), out.stem if out else ""
        )
        frame = self._with_counts(table.frame)
        if out is not None:
            text = replace(table, frame=frame).files()[out.suffix.removeprefix(".")]
            try:
                out.write_text(text, encoding="utf-8")
            except OSError as error:
                allowed = f"expected a file that can be written: {error.strerror}"
                raise UsageError("out", str(out), allowed) from None
        return frame.set_index("name")

    def _with_counts(self, frame: pandas.DataFrame) -> pandas.DataFrame:
        """The rows in the order of the runs, with labels and numbers of counted and invalid runs."""
        places = {path: place for place, path in enumerate(self._overviews)}
        rows = []
        unranked = [
            Standings(setting, tuple(map(Entry, setting.groups))) for setting in self._settings
        ]
        for title, entry in matrices.entries_of(unranked):
            runs = entry.group.runs
            variant = entry.group.variant
            rows.append(
                {
                    "name": f"{variant}, {title}" if len(self._settings) > 1 else variant,
                    "seeds": len({run.seed for run in runs if run.counts}),
                    "invalid": sum(not run.valid for run in runs),
                    "in_suite": self._names.get(runs[0].path, ""),
                    "place": min(places[run.path] for run in runs),
                }
            )
        counts = pandas.DataFrame(rows)
        in_suite = counts.pop("in_suite")
        if in_suite.is_unique and (in_suite != "").all():
            counts["name"] = in_suite
        texts = ["algorithm", "setting", "standing", "no_verdict"]
        shown = texts if (frame["no_verdict"] != "").any() else texts[:-1]
        if frame["diverged"].any():
            counts["diverged"] = frame["diverged"]
        parts = [counts, frame.drop(columns=["seeds", "diverged", *texts]), frame[shown]]
        return pandas.concat(parts, axis=1).sort_values("place").drop(columns="place")

    def _check_figures(self, figures: Sequence[str]) -> None:
        runs = self._overviews.values()
        scores = sorted({run.score.name for run in runs})
        if len(scores) > 1:
            raise UsageError("results", scores, "expected runs with the same main score")
        known = sorted({name for run in runs for name in run.figures})
        allowed = f"expected figures of merit that a run has: {', '.join(known)}"
        for name in figures:
            if name not in known:
                raise UsageError("figures", name, allowed)
        if not self._score and not figures:
            raise UsageError("figures", [], f"the first run has no score, so {allowed}")


def _as_named(runs: Sequence[Record], keys: Sequence[str]) -> list[Record]:
    """The runs with these names. Those of a name get the same options, so that they form a group."""
    named = []
    for key, pairs in records.by(zip(keys, runs, strict=True), lambda pair: pair[0]).items():
        alike = [run for _, run in pairs]
        own_seeds = [run.seed for run in alike]
        if len(set(own_seeds)) < len(own_seeds):
            allowed = "expected runs with different seeds, since they are averaged"
            raise UsageError(f"results[{key!r}]: run.seed", own_seeds, allowed)
        for run in alike:
            config = alike[0].config | {"run.seed": run.seed}
            named.append(groups.named(replace(run, config=config), key))
    return named


def _described(column: str) -> str:
    """A column in words. That of a score says which models and nodes it is about."""
    name, _, statistic = column.removeprefix(HONEST).removeprefix(AVERAGED).rpartition("_")
    if statistic not in ("mean", "min", "max"):
        return column
    if name.startswith(RULE):
        return f"{name.removeprefix(RULE)},\n{statistic} of live nodes"
    models = "averaged" if column.removeprefix(HONEST).startswith(AVERAGED) else "held"
    nodes = "honest" if column.startswith(HONEST) else "live"
    return f"{name} of {models} models,\n{statistic} of {nodes} nodes"
