"""Strong and weak scaling as bars that split a cycle into training, messages and waiting."""

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import pandas as pd
from matplotlib.axes import Axes

from healmpi_analysis import timing
from healmpi_analysis.figures import style
from healmpi_analysis.figures.picture import COLUMNS, Picture, pictures
from healmpi_analysis.groups import Group

_COLOURS = (*style.COLOURS[:3], style.PALE)

_CAPTION = (
    "Mean over ranks and cycles, without evaluation; of several runs, the one with the median "
    "time. messages: also averaging among hubs. waiting: for other ranks within a tick. the rest: "
    "recording and other work of the benchmark. The ideal starts at the bar of the fewest ranks."
)


def scaling_phases(timed: Sequence[Group]) -> Iterator[Picture]:
    """One figure for each series of strong, then of weak scaling. timed: groups split by ranks."""
    yield from _of_kind(timed, "strong")
    yield from _of_kind(timed, "weak")


def _of_kind(timed: Sequence[Group], kind: str) -> Iterator[Picture]:
    def drawn(series: tuple[str, list[Group]]) -> Picture:
        name, groups = series
        ranks = [group.ranks[0] for group in groups]
        times = 1000 * pd.DataFrame([timing.split_of(group) for group in groups], index=ranks)
        first, strong = times.iloc[0].sum(), kind == "strong"
        figure, panels = style.stacked(1 + strong, 2.3 if strong else 2.9, legend_rows=2)
        ideal = first * (ranks[0] / np.array(ranks) if strong else np.ones(len(ranks)))
        frames = [_draw(panels[0], times, ideal, "ms per cycle")]
        if strong:
            # Above, the bars of many ranks are too short to be read.
            of_all = times.mul(ranks, axis="index"), ideal * ranks
            frames.append(_draw(panels[1], *of_all, "ms per cycle × ranks"))
        nodes = f", {groups[0].runs[0].facts.nodes} nodes" * strong
        panels[0].set_title(style.wrapped(f"{kind.capitalize()} scaling: {name}{nodes}"))
        panels[-1].set_xlabel("ranks")
        style.legend_below(figure, panels, columns=3)
        return Picture(figure, _CAPTION, frame=pd.concat(frames).reindex(columns=COLUMNS))

    title = f"The time of a cycle in {kind} scaling"
    return pictures(f"time_{kind}", title, timing.series_of(timed, kind), drawn)


def _draw(axes: Axes, times: pd.DataFrame, ideal: np.ndarray, label: str) -> pd.DataFrame:
    """Draw a bar for each row of `times`, whose index is the ranks. Returns the numbers."""
    places, below = np.arange(len(times)), np.zeros(len(times))
    for part, colour, hatch in zip(times, _COLOURS, style.HATCHES, strict=False):
        look: dict[str, Any] = {"color": colour, "hatch": hatch, "edgecolor": "white"}
        axes.bar(places, times[part], 0.65, below, label=part, linewidth=0.4, **look)
        below = below + times[part].to_numpy()
    axes.plot(places, ideal, "o--", color="black", linewidth=1.0, markersize=3, label="ideal")
    axes.set_xticks(places, [str(ranks) for ranks in times.index])
    axes.set(ylabel=label, ylim=(0, 1.05 * max(below.max(), ideal.max()) or 1.0))
    axes.grid(axis="x", visible=False)
    numbers = times.assign(ideal=ideal).rename_axis("x").reset_index()
    return numbers.melt("x", var_name="series", value_name="y").assign(panel=label)
