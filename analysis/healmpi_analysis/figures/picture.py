"""A figure with its title and caption, as PNG, SVG, PDF and CSV.

The numbers in the CSV are extracted from what was drawn. Columns: panel (its title or vertical
axis), series (name in the legend), row (if rows have names), x, y, and the limits of a band, low
and high. Marks without a legend entry, such as those of faults, have an empty series. Horizontal
lines across the panel have no x.
"""

import dataclasses
import io
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd
from matplotlib.axes import Axes
from matplotlib.collections import PolyCollection
from matplotlib.figure import Figure
from matplotlib.ticker import FixedLocator

from healmpi_analysis import escaping
from healmpi_analysis.figures.style import (
    BAND,
    chunks,
    house_style,
    legend_below,
    new_figure,
    series_name,
    wrapped,
)
from healmpi_analysis.groups import Group
from healmpi_analysis.records import by

DPI = 200

COLUMNS = ["panel", "series", "row", "x", "y", "low", "high"]


@dataclass(frozen=True, slots=True)
class Picture:
    """One figure.

    - caption, title: texts shown with the figure
    - name: base name of its files
    - wide: whether it needs a wide screen; on a phone it scrolls
    - dpi: resolution of the PNG, and of rasterized parts of the SVG
    - frame: the numbers of the figure; by default they are extracted from its lines and bars
    - run: path of the run, if the figure tells the story of a single one
    """

    figure: Figure
    caption: str
    name: str = ""
    title: str = ""
    wide: bool = False
    dpi: int = DPI
    frame: pd.DataFrame | None = None
    run: Path | None = None

    def files(self) -> dict[str, bytes]:
        """Return the content of each file, by file extension."""
        return {"png": self.png(), "svg": self.svg(), "csv": self.csv()}

    def csv(self) -> bytes:
        """Return the numbers of the figure."""
        frame = numbers_of(self.figure) if self.frame is None else self.frame
        return escaping.csv(frame, float_format="%.10g").encode()

    def png(self) -> bytes:
        return self._saved("png", metadata={"Software": None})

    def svg(self) -> bytes:
        """Return an SVG whose text is outlined, so it looks the same everywhere.

        Equal figures give equal bytes.
        """
        return self._saved("svg", metadata={"Date": None, "Creator": None})

    def pdf(self) -> bytes:
        return self._saved("pdf", metadata={"CreationDate": None, "Creator": None})

    def _saved(self, kind: str, **options) -> bytes:
        buffer = io.BytesIO()
        with house_style():
            # Compute the layout once: PNG and SVG then look the same, and each is drawn only once.
            if (layout := self.figure.get_layout_engine()) is not None:
                layout.execute(self.figure)
                self.figure.set_layout_engine(None)
            self.figure.savefig(buffer, format=kind, dpi=self.dpi, **options)
        return buffer.getvalue()


# Several figures of one kind.


def pictures[Piece](
    name: str, title: str, pieces: Sequence[Piece], draw: Callable[[Piece], Picture]
) -> Iterator[Picture]:
    """Draw one figure per piece. If there are several, they are numbered.

    draw: returns the figure with its caption.
    """
    for number, piece in enumerate(pieces, 1):
        if len(pieces) == 1:
            yield dataclasses.replace(draw(piece), name=name, title=title)
        else:
            heading = f"{title} ({number} of {len(pieces)})"
            yield dataclasses.replace(draw(piece), name=f"{name}-{number}", title=heading)


def by_scenario(groups: Sequence[Group]) -> list[tuple[str, Sequence[Group]]]:
    """Return (scenario, groups), with at most as many groups as fit into a figure.

    With several data sets, the name is 'data set: scenario', since their accuracies are not
    comparable.
    """
    several = len({group.config.get("data.dataset") for group in groups}) > 1

    def name(group: Group) -> str:
        return f"{group.config.get('data.dataset')}: " * several + group.scenario

    return [(name, piece) for name, mine in by(groups, name).items() for piece in chunks(mine)]


def one_panel_each(
    name: str,
    title: str,
    pieces: Sequence[tuple[str, Sequence[Group]]],
    draw: Callable[[Axes, Sequence[Group]], str],
    height_in: float = 3.1,
) -> Iterator[Picture]:
    """Draw one figure with a single panel for each (heading, groups).

    - draw: draws the groups and returns the caption, to which the heading is added
    - height_in: height in inches, without the legend
    """

    def drawn(piece: tuple[str, Sequence[Group]]) -> Picture:
        heading, groups = piece
        figure = new_figure(height_in + 0.2 * len(groups))
        axes = figure.subplots()
        caption = draw(axes, groups)
        axes.set_title(wrapped(heading))
        legend_below(figure, [axes])
        return Picture(figure, f"{heading}. {caption}")

    return pictures(name, title, pieces, drawn)


# The numbers of a figure.


def numbers_of(figure: Figure) -> pd.DataFrame:
    """Return one row per point, bar, or pixel of an image."""
    pieces = [
        piece
        for index, axes in enumerate(figure.axes)
        if axes.get_visible()
        for piece in _of_panel(axes, f"panel {index + 1}")
    ]
    if not pieces:
        return pd.DataFrame(columns=COLUMNS)
    return pd.concat(pieces, ignore_index=True).reindex(columns=COLUMNS)


def _of_panel(axes: Axes, name: str) -> Iterator[pd.DataFrame]:
    panel = " ".join(
        (axes.get_title(loc="left") or axes.get_ylabel() or axes.get_xlabel() or name).split()
    )
    rows = _row_names(axes)
    bands = {
        str(one.get_label()): one for one in axes.collections if isinstance(one, PolyCollection)
    }
    for line in axes.get_lines():
        label, x, y = str(line.get_label()), line.get_xdata(orig=False), line.get_ydata(orig=False)
        frame = pd.DataFrame({"x": np.asarray(x, np.float64), "y": np.asarray(y, np.float64)})
        if frame.isna().all(axis=None):
            continue
        # Lines across the whole panel use axes coordinates in one direction. These are not data.
        measured = line.get_transform().contains_branch_seperately(axes.transData)
        if not all(measured):
            frame = frame.where(np.broadcast_to(measured, frame.shape)).drop_duplicates()
        if band := bands.get(BAND + label):
            frame = _with_band(frame, band)
        yield frame.assign(panel=panel, series=series_name(line), row=_named(frame["y"], rows))
    for bars in axes.containers:
        found = [(bar.get_x(), bar.get_y() + bar.get_height() / 2, bar.get_width()) for bar in bars]
        frame = pd.DataFrame({"x": [width for _, _, width in found], "y": [y for _, y, _ in found]})
        yield frame.assign(panel=panel, series=str(bars.get_label()), row=_named(frame["y"], rows))
    for image in axes.images:
        values = np.asarray(image.get_array())
        left, right, *_ = image.get_extent()
        across = np.linspace(left, right, 2 * values.shape[1] + 1)[1::2]
        row, column = np.indices(values.shape[:2]).reshape(2, -1)
        yield pd.DataFrame({"x": across[column], "y": values.ravel()}).assign(
            panel=panel, series="", row=_named(pd.Series(row), rows)
        )


def _row_names(axes: Axes) -> dict[int, str]:
    """Return the names of rows 0, 1, ...; empty if the vertical axis has numbers."""
    if not isinstance(axes.yaxis.get_major_locator(), FixedLocator):
        return {}
    labels = [text.get_text() for text in axes.get_yticklabels()]
    return {round(place): label for place, label in zip(axes.get_yticks(), labels, strict=False)}


def _named(places: pd.Series, rows: dict[int, str]) -> list[str]:
    return [rows.get(round(place), "") if rows and np.isfinite(place) else "" for place in places]


def _with_band(frame: pd.DataFrame, band: PolyCollection) -> pd.DataFrame:
    """Add the limits of the band at the points of its line."""
    corners = np.concatenate([np.empty((0, 2)), *(path.vertices for path in band.get_paths())])
    edges = pd.DataFrame(corners, columns=["x", "edge"]).groupby("x")["edge"].agg(["min", "max"])
    return frame.assign(low=frame["x"].map(edges["min"]), high=frame["x"].map(edges["max"]))
