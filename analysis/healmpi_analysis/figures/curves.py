"""The main figure: learning curves, with a panel for each setting and a line for each algorithm.

It fits one or two columns of a paper. Lines differ in their dashes and markers too, so it can be
read in grey, and the legend has its own room above the panels. The figure over bytes is the same
with another horizontal axis.
"""

import math
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import matplotlib.collections
import numpy as np
import pandas as pd
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.patches import Patch
from matplotlib.ticker import MaxNLocator

from healmpi_analysis import escaping, metrics
from healmpi_analysis.caveats import caveats_on
from healmpi_analysis.figures import style
from healmpi_analysis.figures.learning import band_of, line, main_score, on_seeds, scale_score
from healmpi_analysis.figures.picture import Picture
from healmpi_analysis.formatting import heading, with_unit
from healmpi_analysis.groups import Group, score_of
from healmpi_analysis.records import Record, by
from healmpi_analysis.recovery import episodes
from healmpi_analysis.results.caveats import CYCLES, MEGABYTES, SECONDS
from healmpi_analysis.results.scores import StoredScore
from healmpi_analysis.scenario import FAULT_FREE
from healmpi_analysis.seeds import MeanCurve
from healmpi_analysis.study.settings import Setting, titles_of

WIDTHS_IN = {1: 3.25, 2: 6.75}
"""By the number of columns. They fit the templates of ACM, IEEE and ICML."""

MOST_PANELS = 12

_FONT_PT = 8
_LETTER_IN = 0.062
_MARKERS = 6
"""On each line."""

_START = 0.15
"""The share of a run whose scores need not be seen. They would leave no room for the differences."""

_FAULT: dict[str, Any] = {"color": "#555555", "linewidth": 0.8, "linestyle": (0, (1, 1.5))}
_LASTING_FAULT: dict[str, Any] = {"color": "#888888", "linewidth": 0}
_STRIP = 0.025
"""The height of the mark of a lasting fault, in panels. Shading would look like a band."""
_REFERENCE = style.Look("#777777", (0, (6, 3)), "")


class Axis(NamedTuple):
    """A horizontal axis. at: gives its value at the end of each cycle of a run."""

    label: str
    at: Callable[[Record], pd.Series]
    is_logarithmic: bool = False


AXES = {
    CYCLES: Axis("cycle", lambda run: run.series.index.to_series()),
    SECONDS: Axis("seconds", lambda run: run.series["elapsed"]),
    MEGABYTES: Axis("MB sent by all nodes", lambda run: metrics.link_bytes(run) / 1e6),
}

BYTES = AXES[MEGABYTES]._replace(is_logarithmic=True)
"""For runs of equal length, whose traffic can differ by orders of magnitude."""


def axis_of(runs: Sequence[Record]) -> Axis:
    """Return the axis in whose unit all runs have their budget; in a race, that of seconds."""
    units = {SECONDS if run.ends_at_goal and run.simulated else run.conditions.unit for run in runs}
    return AXES[units.pop() if len(units) == 1 else CYCLES]


@dataclass(frozen=True, slots=True)
class Curves:
    """What the figure shows.

    - curve_of: the line of a group's runs, one for each seed, and its band
    - score: what the lines are; None if they are no score
    - algorithms: those of the whole report, which all get different colours
    - left_out: the number of further settings, which have no panel
    """

    settings: Sequence[Setting]
    x: Axis
    y_label: str
    curve_of: Callable[[Sequence[Record]], MeanCurve]
    score: StoredScore | None
    algorithms: Collection[str] = ()
    left_out: int = 0

    @classmethod
    def of_scores(
        cls, settings: Sequence[Setting], algorithms: Collection[str] = (), x: Axis | None = None
    ) -> Curves:
        """The main score, in the first MOST_PANELS settings. x: by default that of `axis_of`."""
        shown = settings[:MOST_PANELS]
        groups = [group for setting in shown for group in setting.groups]
        runs = [run for group in groups for run in group.runs]
        score = score_of(groups)
        x = x or axis_of(runs)
        label = with_unit(score) + metrics.of_held_models(runs, "\n")
        left_out = len(settings) - len(shown)
        return cls(shown, x, label, lambda own: main_score(own, x.at), score, algorithms, left_out)

    @property
    def groups(self) -> list[Group]:
        return [group for setting in self.settings for group in setting.groups]

    @property
    def title(self) -> str:
        if self.score is None:
            return self.y_label
        if self.x is BYTES:
            return heading("{} over bytes sent", self.score)
        has_faults = any(group.scenario != FAULT_FREE for group in self.groups)
        return heading("{} by fault" if has_faults else "{} during training", self.score)

    @property
    def caption(self) -> str:
        sentences = [on_seeds(self.groups)]
        runs = [run for group in self.groups for run in group.runs]
        if self.score is not None and any(run.prefix for run in runs):
            sentences.append(metrics.scored_models(runs))
        if self.x.is_logarithmic:
            sentences.append("The horizontal axis is logarithmic.")
        if self.left_out:
            count = len(self.settings)
            sentences.append(
                f"Only the first {count} of {count + self.left_out} settings are shown."
            )
        return " ".join(sentences)

    def latex_caption(self) -> str:
        """Return the caption for a paper, which must be true without the rest of the report."""
        caveats = caveats_on([run for group in self.groups for run in group.runs])
        text = " ".join([f"{self.title}.", self.caption, *caveats])
        return f"\\caption{{{escaping.latex(text)}}}\n"

    def picture(self, columns: int) -> Picture:
        """Return the figure for so many columns of a paper, with its caption."""
        with style.house_style():
            figure = style.new_figure(1.0)
            self.draw(figure, columns)
        return Picture(figure, self.caption, "survive", self.title, wide=True)

    def draw(self, figure: Figure, columns: int) -> None:
        """Give an empty figure its size, panels and legend."""
        width_in = WIDTHS_IN[columns]
        count = len(self.settings)
        across = _panels_across(count, columns)
        down = math.ceil(count / across)
        grid = figure.subplots(down, across, sharex=True, sharey=True, squeeze=False)
        panels = grid.flatten().tolist()
        for unused in panels[count:]:
            unused.remove()
        del panels[count:]

        letters = int((width_in - 0.5) / across / _LETTER_IN) - 2
        titles = [style.wrapped(title, letters) for title in titles_of(self.settings)]
        looks = self._looks()
        for axes, setting, title in zip(panels, self.settings, titles, strict=True):
            self._draw_setting(axes, setting, looks)
            axes.set_title(title, fontsize=_FONT_PT, pad=3)
        self._finish(panels)
        for axes in panels[::across]:
            axes.set_ylabel(self.y_label, fontsize=_FONT_PT)
        for axes in panels[-across:]:
            axes.set_xlabel(self.x.label, fontsize=_FONT_PT)
            axes.tick_params(labelbottom=True)

        handles = self._handles(panels)
        names = [style.wrapped(name, int(width_in / _LETTER_IN) - 10) for name in handles]
        entry_in = 0.5 + _LETTER_IN * max(len(row) for name in names for row in name.splitlines())
        rows = math.ceil(len(names) / max(1, int(width_in / entry_in)))
        layout = {"ncols": math.ceil(len(names) / rows), "columnspacing": 1.0, "borderpad": 0}
        _legend(figure, handles, names, loc="outside upper center", **layout)
        panel_in = 2.0 if count == 1 else 1.45 if down == 1 else 1.05
        title_in = 0.14 * max(len(title.splitlines()) for title in titles) + 0.08
        legend_in = 0.17 * (rows + sum(name.count("\n") for name in names))
        figure.set_size_inches(width_in, down * (panel_in + title_in) + legend_in + 0.4)

    def draw_into(self, axes: Axes) -> None:
        """Draw all settings into one panel. An algorithm keeps its colour, and dashes tell them apart."""
        looks = self._looks()
        titles = titles_of(self.settings)
        for place, (setting, title) in enumerate(zip(self.settings, titles, strict=True)):
            if len(titles) == 1:
                self._draw_setting(axes, setting, looks)
            else:
                dash = style.DASHES[place % len(style.DASHES)]
                self._draw_setting(axes, setting, looks, f", {title}", dash)
        self._finish([axes])
        axes.set(xlabel=self.x.label, ylabel=self.y_label)
        handles = self._handles([axes])
        _legend(axes, handles, [*handles], loc="best")

    def _looks(self) -> style.Palette:
        return style.looks_of(self.groups, self.algorithms)

    def _draw_setting(
        self, axes: Axes, setting: Setting, looks: style.Palette, suffix: str = "", dash: Any = None
    ) -> None:
        count = len(setting.groups)
        for place, group in enumerate(setting.groups):
            look = looks[group.variant]
            look = look._replace(dash=dash or look.dash)
            curve = self.curve_of(group.one_of_each_seed)
            drawn = self._line(axes, curve, group.variant + suffix, look, band=0.7 / (count + 2))
            # The markers of two lines stand apart, even if the lines lie on each other.
            step = math.ceil(len(curve.x) / _MARKERS) or 1
            drawn.set(marker=look.marker, markersize=3.5, markevery=(place * step // count, step))
            if place == 0:  # the subject
                drawn.set(linewidth=1.6, zorder=3)
            else:
                drawn.set(linewidth=1.1, markerfacecolor="white", markeredgewidth=0.8)
        end = axes.dataLim.xmax
        for group in setting.references:
            curve = self.curve_of(group.one_of_each_seed)
            name = f"{group.variant}, all data"
            drawn = self._line(axes, curve.where(curve.x <= end), name, _REFERENCE, band=0)
            drawn.set(linewidth=1.0)
        if self.x is not BYTES:  # each algorithm meets a fault after other bytes
            self._mark_faults(axes, setting.groups)

    def _line(
        self, axes: Axes, curve: MeanCurve, name: str, look: style.Look, band: float
    ) -> Line2D:
        """Draw a curve. On a logarithmic axis, one that stays at 0 is a level at its final value."""
        if not self.x.is_logarithmic:
            return line(axes, curve, name, look, band=band)
        if len(curve.x) and not curve.x.any():
            return axes.axhline(curve.mean[-1], label=name, **look.line)
        return line(axes, curve.where(curve.x > 0), name, look, band=band)

    def _mark_faults(self, axes: Axes, groups: Sequence[Group]) -> None:
        """Mark the faults of the first run that has the most. Runs differ in whom they hit."""
        run = max((group.runs[0] for group in groups), key=lambda run: len(episodes(run)))
        if not len(run.series):
            return
        ends = self.x.at(run)
        for episode in episodes(run):
            span = np.interp([episode.begins, episode.ends], ends.index, ends.to_numpy())
            if episode.lasts:
                axes.axvspan(
                    span[0], span[1], ymax=_STRIP, zorder=1, gid="lasting fault", **_LASTING_FAULT
                )
            else:
                axes.axvline(span[0], zorder=1, gid="fault", **_FAULT)

    def _finish(self, panels: Sequence[Axes]) -> None:
        for axes in panels:
            axes.tick_params(labelsize=_FONT_PT - 1, length=2.5, pad=2)
            axes.margins(x=0.02)
            if self.x.is_logarithmic:
                axes.set_xscale("log")
                least = min(panel.dataLim.minposx for panel in panels)
                style.few_numbers(axes.xaxis, least, max(panel.dataLim.xmax for panel in panels))
            else:
                is_whole = self.x is AXES[CYCLES]
                axes.xaxis.set_major_locator(MaxNLocator(5, steps=[1, 2, 5, 10], integer=is_whole))
        if self.score is not None and not scale_score(panels, self.score):
            _zoom(panels, self.x)

    def _handles(self, panels: Sequence[Axes]) -> dict[str, Any]:
        drawn = [child for axes in panels for child in axes.get_children()]
        lines = [child for child in drawn if isinstance(child, Line2D)]
        named = {style.series_name(line): line for line in lines if style.series_name(line)}
        remarks = self._divergence()
        handles: dict[str, Any] = {name + remarks.get(name, ""): named[name] for name in named}
        if band := band_of(self.groups):
            handles[band] = Patch(color=style.GREY, alpha=0.3, linewidth=0)
        marks = {
            "fault": Line2D([], [], **_FAULT),
            "lasting fault": Line2D([], [], color=_LASTING_FAULT["color"], linewidth=3),
        }
        kinds = {child.get_gid() for child in drawn}
        return handles | {name: mark for name, mark in marks.items() if name in kinds}

    def _divergence(self) -> dict[str, str]:
        """Return what follows the names of lines whose runs have diverged, by name."""
        lines = by(self.groups, lambda group: group.variant)
        for setting, title in zip(self.settings, titles_of(self.settings), strict=True):
            lines |= {f"{group.variant}, {title}": [group] for group in setting.groups}
        remarks = {}
        for name, groups in lines.items():
            if diverged := sum(group.diverged for group in groups):
                runs = sum(len(group.one_of_each_seed) for group in groups)
                remarks[name] = f" ({diverged} of {runs} runs diverged)"
        return remarks


def _panels_across(count: int, columns: int) -> int:
    if columns == 1:
        return 1 if count <= 3 else 2
    return math.ceil(count / math.ceil(count / 4))


def _zoom(panels: Sequence[Axes], axis: Axis) -> None:
    """Fit the vertical axis to the lines without their start, and to the ends of their bands."""
    lines = [line for axes in panels for line in axes.lines if style.series_name(line)]
    curves = [np.asarray(line.get_xydata()) for line in lines]
    if axis is BYTES:  # each line starts elsewhere, so take its places as shares of its end
        curves = [points / (points[-1, 0], 1) for points in curves if len(points)]
    points = np.concatenate([np.empty((0, 2)), *curves])
    x, y = points[np.isfinite(points).all(axis=1)].T
    later = y[x >= _START * x.max(initial=0)]
    areas = [area for axes in panels for area in axes.collections]
    bands = [area for area in areas if str(area.get_label()).startswith(style.BAND)]
    later = np.concatenate([later, *map(_end_of, bands)])
    if len(lines) > 1 and len(later) and (room := 0.12 * np.ptp(later)):
        low, high = panels[0].get_ylim()
        panels[0].set_ylim(max(low, later.min() - room), min(high, later.max() + room))


def _end_of(band: matplotlib.collections.Collection) -> np.ndarray:
    """Return the edges of a band at its last point."""
    corners = np.concatenate([np.empty((0, 2)), *(path.vertices for path in band.get_paths())])
    x, y = corners.T
    return y[x == x.max(initial=0)]


def _legend(place: Figure | Axes, handles: dict[str, Any], names: Sequence[str], **layout) -> None:
    """Add a legend that shows names as they are. To matplotlib, a dollar sign starts a formula."""
    look: dict[str, Any] = {"fontsize": _FONT_PT, "handlelength": 2.8, "handletextpad": 0.5}
    legend = place.legend([*handles.values()], names, **look, **layout)
    for text in legend.get_texts():
        text.set(parse_math=False, usetex=False)
