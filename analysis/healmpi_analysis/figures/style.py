"""The common style of all figures: size, font, and colours suited for colour blindness.

Figures are as wide as a column of a paper or the screen of a phone, so the text is readable on
both. Figures with more content are taller, not wider. Names of groups are above their rows, or
below the axes.

An algorithm has one colour, dash and marker in all figures. They come from algorithms.toml; the
user's own algorithm is black and solid. Variants of an algorithm have its colour in other shades,
and other dashes. If all groups use one algorithm, its variants get different colours.
"""

import contextlib
import re
import textwrap
import warnings
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from typing import Any, NamedTuple

import matplotlib
import numpy as np
from matplotlib.artist import Artist
from matplotlib.axes import Axes
from matplotlib.axis import Axis
from matplotlib.backends.backend_agg import FigureCanvasAgg
from matplotlib.collections import Collection
from matplotlib.container import Container
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.patches import Patch
from matplotlib.ticker import LogFormatter, LogLocator, MaxNLocator, NullLocator

from healmpi_analysis.figures.colours import farthest, first_visible, is_visible, mixed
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
    # Many publishers refuse Type 3 fonts.
    "pdf.fonttype": 42,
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
        unique = dict.fromkeys(names)
        self._looks = dict(zip(unique, _distinct_looks(len(unique)), strict=True))
        self._looks |= dict(looks or {})

    def __getitem__(self, name: str) -> Look:
        return self._looks.get(name) or Look(COLOURS[0], DASHES[0], MARKERS[0])


def _distinct_looks(count: int, taken: Sequence[str] = ()) -> list[Look]:
    """Return looks whose colours differ from each other and from those that are taken.

    Dash and marker change with the colour, for greyscale printing.
    """
    colours = [one for one in COLOURS if is_visible(one, taken)][:count]
    while len(colours) < count:
        colours.append(farthest([*taken, *colours]))
    return [
        Look(colour, DASHES[place % len(DASHES)], MARKERS[place % len(MARKERS)])
        for place, colour in enumerate(colours)
    ]


def looks_of(groups: Sequence[Group], algorithms: Iterable[str] = ()) -> Palette:
    """Return the look of each group, by variant.

    algorithms: those of the whole report, if it has others
    """
    variants: dict[str, list[str]] = {}
    for group in groups:
        mine = variants.setdefault(group.runs[0].algorithm, [])
        if group.variant not in mine:
            mine.append(group.variant)
    distributed = {group.runs[0].algorithm for group in groups if not is_central(group)}
    return palette_of(variants, algorithms, distributed.pop() if len(distributed) == 1 else "")


def palette_of(
    variants: Mapping[str, Sequence[str]], algorithms: Iterable[str], alone: str = ""
) -> Palette:
    """Return looks in which no two algorithms share a colour.

    - variants: the names of the lines of each algorithm
    - algorithms: those of the whole report
    - alone: an algorithm whose variants get different colours instead of shades
    """
    own = _of_algorithms({*variants, *algorithms})
    colours = {algorithm: [look.colour] for algorithm, look in own.items()}
    looks: dict[str, Look] = {}
    for algorithm, names in variants.items():
        taken = [one for other, some in colours.items() if other != algorithm for one in some]
        if algorithm == alone and len(names) > 1:
            found = dict(zip(names, _distinct_looks(len(names), taken), strict=True))
        else:
            ordered = enumerate(sorted(names, key=len))
            found = {name: _varied(own[algorithm], index, taken) for index, name in ordered}
        colours[algorithm] += [look.colour for look in found.values()]
        looks |= found
    return Palette((), looks)


def _of_algorithms(algorithms: Set[str]) -> dict[str, Look]:
    """Return the looks of the algorithms of a report. Those without a fixed one get free colours."""
    looks = {name: look_of(name) for name in known_algorithms() if name in algorithms}
    others = sorted(algorithms - looks.keys(), key=_custom_first)
    if others:
        looks[others.pop(0)] = _OWN
    free = _distinct_looks(len(others), [FAULT, *(look.colour for look in looks.values())])
    for place, (name, look) in enumerate(zip(others, free, strict=True)):
        # These dashes do not occur in algorithms.toml.
        looks[name] = look._replace(dash=(0, (3 + place % 5, 1.2, 1, 1.2, 1, 1.2, 1, 1.2)))
    return looks


def _custom_first(title: str) -> tuple[bool, bool, str]:
    """Sort custom rules first, then custom topologies. title: 'TOPOLOGY+RULE', or 'ring+a.py:A'."""
    rule = title.rpartition("+")[2]
    return ":" not in rule, ":" not in title, title


_OWN = Look("#000000", "-", "*")


def look_of(algorithm: str) -> Look:
    """Return the look of an algorithm in algorithms.toml."""
    known = known_algorithms()[algorithm]
    dash = (0, tuple(known["dash"])) if known["dash"] else "-"
    return Look(known["colour"], dash, known["marker"])


_SHADES = ((0.0,), (0.45, 0.6, 0.3), (-0.45, -0.6, -0.3, 0.7))
"""How far the variants of an algorithm are mixed with white (positive) or black (negative).

Each takes the first share that gives a colour of its own.
"""


def _varied(look: Look, index: int, taken: Sequence[str]) -> Look:
    """Return the look of a variant.

    - index: 0 for the algorithm's own look
    - taken: the colours of other algorithms

    Each of the first 21 variants has a unique pair of shade and dash, and of shade and marker.
    """
    if not index:
        return look
    dashes = [look.dash, *(dash for dash in DASHES if dash != look.dash)]
    markers = [look.marker, *(marker for marker in MARKERS if marker != look.marker)]
    shades = [mixed(look.colour, share) for share in _SHADES[index % len(_SHADES)]]
    return Look(
        first_visible(shades, [*taken, look.colour]) if len(shades) > 1 else look.colour,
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


BAND = "_band of "
"""The label of a band is this prefix plus the label of its line."""

_NO_NAME = re.compile(rf"_(child|line|container)\d+|_nolegend_|{BAND}.*", re.DOTALL)
_DRAWS_SERIES = Line2D, Patch, Collection


def series_name(artist: Artist | Container) -> str:
    """Return the name of the series that an artist draws; '' if it has none.

    Unlike in matplotlib, a name may begin with an underscore.
    """
    label = str(artist.get_label() or "")
    return "" if _NO_NAME.fullmatch(label) else label


def legend_below(figure: Figure, panels: Sequence[Axes], *, columns: int = 1) -> None:
    """Add one legend below the panels, with each name once. With columns=0, use as many as fit."""
    handles: dict[str, Any] = {}
    for axes in panels:
        drawn = [child for child in axes.get_children() if isinstance(child, _DRAWS_SERIES)]
        for handle in (*drawn, *axes.containers):
            if name := series_name(handle):
                handles.setdefault(wrapped(name, 66), handle)
    if handles:
        room: dict[str, Any] = {"borderaxespad": 0.2, "handlelength": 3.2}
        room["ncols"] = columns or columns_of(handles)
        figure.legend(handles.values(), [*handles], loc="outside lower left", **room)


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


# Selections.


def chunks(items: Sequence, most: int = MOST_LINES) -> list[Sequence]:
    """Split items into pieces of at most `most`, of nearly equal size."""
    pieces = -(-len(items) // most)
    size = -(-len(items) // max(1, pieces))
    return [items[start : start + size] for start in range(0, len(items), max(1, size))]
