"""Figures of the overlay: the graph, and measures over cycles.

Graphs and measures exist only for cycles whose views were recorded.
"""

import functools
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import pandas as pd
from matplotlib.axes import Axes
from matplotlib.collections import LineCollection

from healmpi_analysis.figures.picture import Picture, by_scenario, one_panel_each, pictures
from healmpi_analysis.figures.style import (
    COLOURS,
    FAULT,
    GREY,
    Palette,
    label_cycles,
    legend_below,
    logarithmic,
    new_figure,
    stacked,
    wrapped,
)
from healmpi_analysis.groups import Group
from healmpi_analysis.records import Record
from healmpi_analysis.recovery import episodes, recoveries
from healmpi_analysis.source import open_source
from healmpi_analysis.statistics import evenly
from healmpi_analysis.topology import Measures, Moment, moment_of, recorded
from healmpi_analysis.topology import measures as measures_of

# The graph. Nodes have the same position in all graphs of a figure; those that were a hub in any of
# them are on the inner circle.

MOST_EDGES = 1500


def graphs(groups: Sequence[Group]) -> Iterator[Picture]:
    """One figure per group with recorded views, around the death of hubs if there was one."""

    def drawn(piece: tuple[Group, list[tuple[str, int]]]) -> Picture:
        group, titled = piece
        run = group.one_of_each_seed[0]
        with open_source(run.path) as source:
            moments = [moment_of(source, place) for _, place in titled]
        figure = new_figure(2.85 if len(moments) > 1 else 3.1, width_in=2.5 * max(2, len(moments)))
        panels = figure.subplots(1, len(moments), squeeze=False)[0]
        ever = np.concatenate([np.flatnonzero(moment.is_hub) for moment in moments])
        central = np.array(list(dict.fromkeys(ever.tolist())), int)
        places = _places(run.facts.nodes, central)
        for axes, (title, _), moment in zip(panels, titled, moments, strict=True):
            _draw_graph(axes, moment, places, name_hubs=len(central) <= 24)
            axes.set_title(f"{title}, cycle {moment.cycle}", fontsize=9)
        figure.suptitle(wrapped(group.label, 34 * len(moments)), fontsize=9.5, x=0.01, ha="left")
        most = max(len(moment.graph.edges) for moment in moments)
        return Picture(
            figure,
            f"Seed {run.seed}. Orange diamonds: hubs with their ids. Crosses: dead nodes. Blue "
            "lines: views that contain a hub. Grey lines: other entries of "
            f"views{', a sample' if most > MOST_EDGES else ''}.",
            wide=len(moments) > 2,
            dpi=140,
            frame=pd.concat([_edge_table(moment) for moment in moments], ignore_index=True),
        )

    found = [(group, _moments_to_draw(group.one_of_each_seed[0])) for group in groups]
    return pictures("overlay", "The overlay as a graph", [one for one in found if one[1]], drawn)


def _edge_table(moment: Moment) -> pd.DataFrame:
    """Return one row per entry of a live node's view."""
    nodes, known = moment.edges.T
    columns = {"cycle": moment.cycle, "node": nodes, "knows": known}
    return pd.DataFrame(columns | {"who_is_hub": moment.is_hub[known]})


def _moments_to_draw(run: Record) -> list[tuple[str, int]]:
    """Return (title, index) of the recorded cycles to draw, in order of time."""
    with open_source(run.path) as source:
        places = recorded(source)
        cycles = source.view_cycles()[places]
    if not len(places):
        return []
    hit = [one for one in recoveries(run) if one.episode.hubs and one.episode.kind != "churn"]
    wanted = [("start", cycles[0]), ("end", cycles[-1])]
    if hit:
        fault, taken = hit[0].episode, hit[0].hub_cycles
        back = fault.last + taken if np.isfinite(taken) else cycles[-1]
        wanted = [("before", fault.first - 1), ("during", fault.first)]
        wanted.append(("after", max(back, fault.last + 1)))
    found: dict[int, str] = {}
    for title, cycle in wanted:
        # 'Before' rounds down to a recorded cycle; the other titles round up.
        later = np.searchsorted(cycles, cycle, side="right" if title == "before" else "left")
        later -= title == "before"
        found.setdefault(int(places[np.clip(later, 0, len(places) - 1)]), title)
    return [
        (title if len(found) > 1 else "recorded", place) for place, title in sorted(found.items())
    ]


def _places(nodes: int, central: np.ndarray) -> np.ndarray:
    """Return the position of each node, float [nodes, 2].

    Nodes in `central` are on an inner circle, the others on one to four outer circles, in order of
    id.
    """
    places = np.zeros((nodes, 2))
    others = np.setdiff1d(np.arange(nodes), central)
    for ids, radius, step, start in (
        # Steps of the golden ratio spread consecutive nodes, such as the hubs of one cycle, around
        # the circle.
        (central, 0.36 if len(central) != 1 else 0.0, 0.618034, 0.0),
        (others, 1.0, 1 / max(1, len(others)), 0.3 / (2 * np.pi)),
    ):
        number = np.arange(len(ids))
        angle = 2 * np.pi * (step * number + start)
        rings = 1 if len(ids) <= 160 else min(4, -(-len(ids) // 160))
        circle = np.stack([np.cos(angle), np.sin(angle)], axis=1)
        places[ids] = circle * (radius * (1 + 0.09 * (number % rings)))[:, None]
    return places


def _draw_graph(axes: Axes, moment: Moment, places: np.ndarray, *, name_hubs: bool) -> None:
    to_hub = moment.is_hub[moment.edges[:, 1]]
    for which, colour, width, alpha in ((~to_hub, GREY, 0.3, 0.35), (to_hub, COLOURS[0], 0.4, 0.5)):
        lines = places[evenly(moment.edges[which], MOST_EDGES)]
        look: dict[str, Any] = {"colors": colour, "linewidths": width, "alpha": alpha}
        axes.add_collection(LineCollection(lines, rasterized=True, **look))
    small = 12 if len(places) <= 160 else 4
    orange: dict[str, Any] = {"color": COLOURS[1], "edgecolors": "white", "linewidths": 0.6}
    for order, (which, marker, area, colours) in enumerate(
        (
            (moment.alive & ~moment.is_hub, "o", small, {"color": "#404040", "linewidths": 0}),
            (~moment.alive, "x", 3 * small, {"color": FAULT, "linewidths": 1.2}),
            (moment.is_hub, "D", 46, orange),
        ),
        2,
    ):
        x, y = places[which].T
        axes.scatter(x, y, s=area, marker=marker, zorder=order, **colours)
    box = {"facecolor": "white", "alpha": 0.75, "edgecolor": "none", "pad": 0.6}
    text: dict[str, Any] = {"ha": "center", "va": "bottom", "fontsize": 7.5, "bbox": box}
    for node in np.flatnonzero(moment.is_hub) if name_hubs else ():
        axes.annotate(str(node), places[node], (0, 6), textcoords="offset points", zorder=5, **text)
    limit = 1.12 * np.abs(places).max()
    axes.set(xlim=(-limit, limit), ylim=(-limit, limit), aspect="equal")
    axes.axis("off")


# Measures over cycles.

MOST_SAMPLES = 24
"""Number of recorded cycles per run for which measures are computed."""


def _samples(run: Record) -> tuple[tuple[int, Measures], ...]:
    """Return (cycle, measures) of evenly spaced recorded cycles, and of those around faults."""
    faults = episodes(run)[:4]
    around = {one.first + more for one in faults for more in (-1, 0)}
    around |= {one.last + more for one in faults for more in (0, 1, 3)}
    return _sampled(str(run.path), run.facts.run_id, tuple(sorted(around)))


@functools.lru_cache(maxsize=64)
def _sampled(path: str, run_id: str, wanted: tuple[int, ...]) -> tuple[tuple[int, Measures], ...]:
    """run_id is only part of the cache's key, since a notebook can replace the file at a path."""
    with open_source(path) as source:
        places = recorded(source)
        around = places[np.isin(source.view_cycles()[places], wanted)]
        chosen = np.union1d(evenly(places, MOST_SAMPLES), around).astype(int)
        moments = [moment_of(source, place) for place in chosen]
    return tuple((one.cycle, measures_of(one.graph)) for one in moments)


def measures(groups: Sequence[Group], looks: Palette) -> Iterator[Picture]:
    """One figure per scenario with in-degree, clustering, path length and diameter.

    A static topology is a single mark.
    """
    found = {
        group.label: samples for group in groups if (samples := _samples(group.one_of_each_seed[0]))
    }
    fields = {"in_degree_max": "largest\nin-degree", "clustering": "clustering"}
    fields |= {"path": "mean path", "diameter": "diameter"}

    def drawn(piece: tuple[str, Sequence[Group]]) -> Picture:
        scenario, mine = piece
        figure, panels = stacked(4, 1.25, legend_rows=len(mine) + 1)
        for axes, (field, label) in zip(panels, fields.items(), strict=True):
            for group in mine:
                cycles = [cycle for cycle, _ in found[group.label]]
                values = np.array([getattr(one, field) for _, one in found[group.label]])
                values[np.isinf(values)] = np.nan
                look = looks[group.variant]
                marks: dict[str, Any] = {"marker": look.marker, "markersize": 3}
                axes.plot(cycles, values, label=group.variant, **look.line, **marks)
            axes.set_ylabel(label)
            # Leave a margin; otherwise the edge would cut the marks of the largest value.
            most = 1.12 * axes.dataLim.ymax if np.isfinite(axes.dataLim.ymax) else 1
            axes.set_ylim(0, 1.03 if field == "clustering" else most)
        panels[0].set_title(wrapped(scenario))
        label_cycles(panels[-1])
        figure.align_ylabels(panels)
        legend_below(figure, panels[:1])
        return Picture(
            figure,
            "First seed of each group; live nodes; a sample of the recorded cycles. Distances and "
            "clustering use the undirected graph. Gaps in path and diameter: the graph was not "
            "connected.",
        )

    pieces = by_scenario([group for group in groups if group.label in found])
    return pictures("topology", "Measures of the overlay over cycles", pieces, drawn)


def in_degrees(groups: Sequence[Group], looks: Palette) -> Iterator[Picture]:
    """One figure per scenario: the number of nodes with at least a given in-degree."""
    found = {}
    for group in groups:
        with open_source(group.one_of_each_seed[0].path) as source:
            places = recorded(source)
            if len(places):
                found[group.label] = moment_of(source, int(places[-1])).graph.in_degree

    def draw(axes: Axes, mine: Sequence[Group]) -> str:
        for group in mine:
            values = np.sort(found[group.label])
            counts = np.arange(len(values), 0, -1)
            look = looks[group.variant]
            axes.step(values, counts, where="pre", label=group.variant, **look.line)
        logarithmic(axes, y=True)
        axes.set(xlabel="in-degree", ylabel="nodes with at least\nthis in-degree", ylim=(0.8, None))
        return (
            "First seed of each group; live nodes in the last recorded cycle. Hubs are on the "
            "right."
        )

    pieces = by_scenario([group for group in groups if group.label in found])
    return one_panel_each("in_degree", "In-degree distribution", pieces, draw, 2.7)
