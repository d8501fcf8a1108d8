"""The common style of all figures: size, font, and colours suited for colour blindness.

Figures are as wide as a column of a paper or the screen of a phone, so the text is readable on
both. Figures with more content are taller, not wider. Names of groups are above their rows, or
below the axes.

An algorithm has the same colour, dash and marker in all figures and reports. They come from
algorithms.toml or, for other algorithms, from a hash of the name. Variants of an algorithm have the
same colour in other shades and with other dashes. If all groups use one algorithm, its variants get
different colours.
"""

from __future__ import annotations

import contextlib
import textwrap
import warnings
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import matplotlib
import numpy as np
from matplotlib.artist import Artist
from matplotlib.axes import Axes
from matplotlib.axis import Axis
from matplotlib.backends.backend_agg import FigureCanvasAgg
from matplotlib.colors import to_hex, to_rgb
from matplotlib.figure import Figure
from matplotlib.ticker import LogFormatter, LogLocator, MaxNLocator, NullLocator

from healmpi_analysis.formatting import NEVER
from healmpi_analysis.groups import Group, is_central, known_algorithms

WIDTH_IN = 5.2

# fmt: off
COLOURS = ("#0072B2", "#D55E00", "#009E73", "#CC79A7", "#E69F00", "#56B4E9", "#000000", "#882255", "#7a7a7a")
"""Colours of Okabe and Ito without yellow, which is hard to see on white; then wine red and
grey."""

DASHES = (
    "-", (0, (5, 1.5)), (0, (7, 1.5, 1.5, 1.5)), (0, (2.2, 1)), (0, (4, 1, 1, 1, 1, 1)), (0, (9, 2)), (0, (1.2, 1)),
)
MARKERS = ("o", "s", "^", "D", "v", "P", "X", "<", "*")
HATCHES = ("", "///", "...", "xx", "\\\\\\", "++")
GREY, PALE, FAULT = "#8a8a8a", "#d9d9d9", "#a0182d"

RC: Any = {
    "font.family": "DejaVu Sans", "font.size": 9, "axes.titlesize": 9.5, "axes.labelsize": 9, "legend.fontsize": 8.5,
    "xtick.labelsize": 8.5, "ytick.labelsize": 8.5, "axes.spines.top": False, "axes.spines.right": False,
    "axes.grid": True, "grid.color": "#e4e4e4", "grid.linewidth": 0.6, "axes.axisbelow": True, "lines.linewidth": 1.6,
    "axes.titlelocation": "left", "legend.frameon": False, "figure.dpi": 100, "svg.hashsalt": "healmpi",
    "svg.fonttype": "path", "axes.formatter.useoffset": False, "path.simplify": True, "image.interpolation": "none",
    # Names and scenarios come from files; a dollar sign in them does not start a formula.
    "text.parse_math": False,
}
# fmt: on

MOST_LINES = 8
"""Maximum number of lines in one figure. More groups are split over several figures."""


@contextlib.contextmanager
def house_style() -> Iterator[None]:
    """Apply RC on top of matplotlib's defaults, regardless of the user's matplotlibrc and style."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", matplotlib.MatplotlibDeprecationWarning)
        # Keep the backend: figures are drawn without one, and the calling program may have chosen
        # it.
        defaults = matplotlib.rcParamsDefault.items()
        kept: Any = {name: value for name, value in defaults if not name.startswith("backend")}
        context = matplotlib.rc_context(kept | RC)
        context.__enter__()
    try:
        yield
    finally:
        context.__exit__(None, None, None)


# Colours, dashes and markers.


class Look(NamedTuple):
    """The colour, dash and marker of a line. dash: in matplotlib's format."""

    colour: str
    dash: Any
    marker: str

    @property
    def line(self) -> dict[str, Any]:
        """Keyword arguments for a line."""
        return {"color": self.colour, "linestyle": self.dash}

    @property
    def mark(self) -> dict[str, Any]:
        """Keyword arguments for single marks without a line."""
        return {"color": self.colour, "marker": self.marker, "linestyle": "none"}


class Palette:
    """Assigns a look to each name, the same in all figures. palette[name] returns it.

    - names: the names, in the order in which looks are assigned
    - looks: fixed looks for some names
    """

    def __init__(self, names: Iterable[str], looks: Mapping[str, Look] | None = None):
        # Colour and dash change together, for greyscale printing. When the colours repeat, the
        # dashes differ.
        self._looks = {name: _look_at(index) for index, name in enumerate(dict.fromkeys(names))}
        self._looks |= dict(looks or {})

    def __getitem__(self, name: str) -> Look:
        return self._looks.get(name) or _look_at(0)


def _look_at(index: int) -> Look:
    """Return a look. Consecutive indices differ in colour, dash and marker."""
    place = index + index // len(COLOURS)
    return Look(
        COLOURS[index % len(COLOURS)], DASHES[place % len(DASHES)], MARKERS[place % len(MARKERS)]
    )


def looks_of(groups: Sequence[Group]) -> Palette:
    """Return the look of each group, by variant."""
    variants: dict[str, list[str]] = {}
    for group in groups:
        mine = variants.setdefault(group.runs[0].algorithm, [])
        if group.variant not in mine:
            mine.append(group.variant)
    distributed = {group.runs[0].algorithm for group in groups if not is_central(group)}
    looks: dict[str, Look] = {}
    for algorithm, mine in variants.items():
        if len(distributed) > 1 or algorithm not in distributed or len(mine) == 1:
            looks |= {
                variant: _varied(look_of(algorithm), index)
                for index, variant in enumerate(sorted(mine, key=len))
            }
    return Palette([name for names in variants.values() for name in names], looks)


def look_of(algorithm: str) -> Look:
    """Return the look of an algorithm, which is the same in every report."""
    if known := known_algorithms().get(algorithm):
        dash = (0, tuple(known["dash"])) if known["dash"] else "-"
        return Look(known["colour"], dash, known["marker"])
    number = zlib.crc32(algorithm.encode())
    # These dashes do not occur in algorithms.toml, so two algorithms with the same colour still
    # differ.
    dash = (0, (3 + number % 5, 1.2, 1, 1.2, 1, 1.2, 1, 1.2))
    return Look(COLOURS[number // 7 % len(COLOURS)], dash, MARKERS[number // 64 % len(MARKERS)])


_SHADES = (0.0, 0.45, -0.45)
"""How far the variants of an algorithm are mixed with white (positive) or black (negative)."""


def _varied(look: Look, index: int) -> Look:
    """Return the look of a variant. index: 0 for the algorithm's own look.

    Each of the first 21 variants has a unique pair of shade and dash, and of shade and marker.
    """
    if not index:
        return look
    dashes = [look.dash, *(dash for dash in DASHES if dash != look.dash)]
    markers = [look.marker, *(marker for marker in MARKERS if marker != look.marker)]
    shade = _SHADES[index % len(_SHADES)]
    if shade < 0 and max(to_rgb(look.colour)) < 0.3:
        shade = 0.7  # black cannot become darker
    target, share = float(shade > 0), abs(shade)
    red, green, blue = ((1 - share) * part + share * target for part in to_rgb(look.colour))
    return Look(
        to_hex((red, green, blue)),
        dashes[index % len(dashes)],
        markers[(index + index // len(markers)) % len(markers)],
    )


# Figures and legends.


def new_figure(height_in: float, *, width_in: float = WIDTH_IN) -> Figure:
    """Return an empty figure that is not shown in a window."""
    figure = Figure(figsize=(width_in, height_in), layout="constrained")
    FigureCanvasAgg(figure)
    return figure


def stacked(
    panels: int, panel_in: float, *, share: bool = True, legend_rows: float = 0.0
) -> tuple[Figure, list[Axes]]:
    """Return a figure with panels below each other, and room for a legend."""
    figure = new_figure(panels * panel_in + 0.2 * legend_rows + 0.25)
    axes = figure.subplots(panels, 1, sharex=share, squeeze=False)[:, 0]
    return figure, list(axes)


def grid(
    count: int, panels_in: tuple[float, float], legend_in: float, *, sharey: bool = True
) -> tuple[Figure, list[Axes], int]:
    """Return a figure with panels side by side, the panels, and the number of columns.

    - panels_in: height of a panel in one and in two columns
    - legend_in: room below the panels
    """
    columns = min(2, count)
    rows = -(-count // columns)
    figure = new_figure(rows * panels_in[columns - 1] + legend_in)
    axes = figure.subplots(rows, columns, sharex=True, sharey=sharey, squeeze=False)
    panels = axes.flatten().tolist()
    for unused in panels[count:]:
        unused.set_visible(False)
    return figure, panels[:count], columns


def label_below(panels: Sequence[Axes], columns: int, label: str) -> None:
    """Label the horizontal axes of the lowest panels of a grid."""
    for axes in panels[-columns:]:
        axes.tick_params(labelbottom=True)
        axes.set_xlabel(wrapped(label, 34 if columns > 1 else 80))


def legend_below(figure: Figure, panels: Sequence[Axes], *, columns: int = 1) -> None:
    """Add one legend below the panels, with each name once. With columns=0, use as many as fit."""
    found: dict[str, Artist] = {}
    for axes in panels:
        for handle, label in zip(*axes.get_legend_handles_labels(), strict=True):
            found.setdefault(wrapped(label, 66), handle)
    if found:
        room: dict[str, Any] = {"borderaxespad": 0.2, "handlelength": 3.2}
        room["ncols"] = columns or columns_of(found)
        figure.legend(found.values(), found.keys(), loc="outside lower left", **room)


def columns_of(labels: Iterable[str]) -> int:
    """Return how many names fit next to each other in a legend."""
    longest = max((len(label) for label in labels), default=0)
    return next(
        count for count, most in ((4, 10), (3, 16), (2, 26), (1, longest)) if longest <= most
    )


def wrapped(label: str, width: int = 60) -> str:
    return "\n".join(textwrap.wrap(label, width)) or label


def stacked_bars(
    axes: Axes, parts: Mapping[str, np.ndarray], height: float, *, empty: bool = True
) -> None:
    """Draw one horizontal bar per row, divided into parts.

    - parts: name -> length in each row
    - empty: whether parts that are 0 in all rows are in the legend
    """
    left = np.zeros(len(next(iter(parts.values()))))
    for place, (name, lengths) in enumerate(parts.items()):
        if empty or lengths.any():
            look: dict[str, Any] = {"edgecolor": "white", "linewidth": 0.4, "label": name}
            look |= {"color": COLOURS[place % len(COLOURS)], "hatch": HATCHES[place % len(HATCHES)]}
            axes.barh(range(len(lengths)), lengths, height, left, **look)
            left = left + lengths


# Axes.


def name_rows(axes: Axes, labels: Sequence[str]) -> None:
    """Label rows 0, 1, ... from the top. Each label is inside the panel, above its row."""
    axes.set_ylim(len(labels) - 0.4, -0.75)
    # These ticks are invisible. They name the rows in the CSV of the figure.
    axes.set_yticks(range(len(labels)), labels)
    axes.tick_params(axis="y", left=False, labelleft=False)
    axes.spines["left"].set_visible(False)
    axes.grid(axis="y", visible=False)
    box = {"facecolor": "white", "edgecolor": "none", "pad": 0.6, "alpha": 0.8}
    look: dict[str, Any] = {"ha": "left", "va": "bottom", "fontsize": 8.5, "bbox": box}
    for row, label in enumerate(labels):
        short = label if len(label) <= 74 else f"{label[:73]}…"
        axes.text(0.0, row - 0.28, short, transform=axes.get_yaxis_transform(), zorder=1.5, **look)
        axes.axhline(row, color="#ececec", linewidth=0.8, zorder=0)


def label_cycles(axes: Axes) -> None:
    """Label a horizontal axis of cycles, with whole numbers."""
    axes.set_xlabel("cycle")
    axes.xaxis.set_major_locator(MaxNLocator(integer=True))


class Powers(LogFormatter):
    """Labels a logarithmic axis with powers of ten, as Unicode text."""

    _RAISED = str.maketrans("0123456789-", "⁰¹²³⁴⁵⁶⁷⁸⁹⁻")

    def __call__(self, x, pos=None):
        if not super().__call__(x, pos):
            return ""
        digits, _, exponent = f"{x:.0e}".partition("e")
        power = "10" + str(int(exponent)).translate(self._RAISED)
        return power if digits == "1" else f"{digits}×{power}"


def logarithmic(axes: Axes, *, x: bool = False, y: bool = False) -> None:
    """Make axes logarithmic, with ticks labelled by Powers."""
    for wanted, name, axis in ((x, "xscale", axes.xaxis), (y, "yscale", axes.yaxis)):
        if wanted:
            axes.set(**{name: "log"})
            axis.set_major_formatter(Powers())
            axis.set_minor_formatter(Powers())


def few_numbers(axis: Axis, low: float, high: float) -> None:
    """Label a logarithmic axis with few plain numbers, for small panels.

    low, high: range of the data.
    """
    decades = np.log10(high / low) if high > low > 0 else 1.0
    steps = [1.0, 1.5, 2.0, 3.0, 5.0, 7.0]
    if decades > 0.7:
        steps = [1.0] if decades > 1.6 else [1.0, 3.0]
    axis.set_major_locator(LogLocator(subs=steps))
    axis.set_major_formatter(lambda value, _: f"{value:,.10g}")
    axis.set_minor_locator(NullLocator())


def never_column(axes: Axes, whole: bool) -> float:
    """Add a column on the right for events that never happened, and return its x coordinate.

    whole: whether the other ticks are whole numbers.
    """
    # Only finite values were drawn so far. They keep their scale.
    most = axes.dataLim.xmax if np.isfinite(axes.dataLim.xmax) and axes.dataLim.xmax > 0 else 1.0
    locator = MaxNLocator(nbins=6, integer=whole)
    ticks = [tick for tick in locator.tick_values(0, most) if -1e-9 <= tick <= 1.02 * most]
    place = 1.14 * most
    axes.axvline(1.06 * most, color=GREY, linewidth=0.8, linestyle=(0, (1, 2)), zorder=0)
    axes.set_xticks([*ticks, place], [*(f"{tick:g}" for tick in ticks), NEVER])
    axes.set_xlim(-0.03 * most, 1.22 * most)
    return place


# Selections.


def chunks(items: Sequence, most: int = MOST_LINES) -> list[Sequence]:
    """Split items into pieces of at most `most`, of nearly equal size."""
    pieces = -(-len(items) // most)
    size = -(-len(items) // max(1, pieces))
    return [items[start : start + size] for start in range(0, len(items), max(1, size))]


def evenly(items: np.ndarray, most: int) -> np.ndarray:
    """Return at most `most` items, evenly spaced, including the first and the last."""
    if not len(items):
        return items
    return items[np.unique(np.linspace(0, len(items) - 1, min(len(items), most)).astype(int))]
