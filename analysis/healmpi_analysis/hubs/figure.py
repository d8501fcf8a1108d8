"""Draw who was hub in which cycle, above the score in the same cycles.

In long runs, several cycles share a column. A node that was a hub in any of them is shown as a hub.
"""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np
from matplotlib.artist import Artist
from matplotlib.axes import Axes
from matplotlib.colors import ListedColormap
from matplotlib.lines import Line2D
from matplotlib.patches import Patch

from healmpi_analysis.figures import style
from healmpi_analysis.figures.colours import mixed
from healmpi_analysis.figures.picture import Picture, pictures
from healmpi_analysis.figures.style import COLOURS, FAULT, GREY, PALE, wrapped
from healmpi_analysis.formatting import plural, score_number, with_unit
from healmpi_analysis.groups import Group
from healmpi_analysis.hubs.story import Story, story_of
from healmpi_analysis.hubs.timeline import blocks, has_hubs
from healmpi_analysis.metrics import of_held_models
from healmpi_analysis.source import open_source

TITLE = "Who is hub, cycle by cycle"

MOST_ROWS, MOST_COLUMNS = 20, 1000
"""Further nodes that were hubs share one more row."""

LIVE, DEAD, HUB, BRIEFLY = range(4)
_STATES = {
    HUB: ("hub", COLOURS[0]),
    BRIEFLY: ("hub for one cycle", mixed(COLOURS[0], 0.65)),
    LIVE: ("ordinary node", mixed(PALE, 0.6)),
    DEAD: ("down", mixed(GREY, 0.4)),
}
_EVENTS: dict[str, dict[str, Any]] = {
    "crashed": {"label": "crashes", "marker": "X", "color": FAULT},
    "restarted": {"label": "restarts", "marker": "^", "color": COLOURS[2]},
    "replaced": {"label": "joins anew", "marker": "o", "color": COLOURS[4]},
}
"""Field of timeline.Block -> its mark."""
_DISTURBED: dict[str, Any] = {"label": "partition or loss", "facecolor": mixed(FAULT, 0.85)}


class Rows(NamedTuple):
    """The rows of the picture.

    - nodes: int [rows], their ids
    - others: number of further nodes that were hubs
    - states: int [rows, columns], with a last row for the others if there are any
    - events: key of _EVENTS -> bool [rows, columns]
    - step: cycles in a column
    - disturbed: bool [cycles], whether the network had a partition or lost messages
    """

    nodes: np.ndarray
    others: int
    states: np.ndarray
    events: dict[str, np.ndarray]
    step: int
    disturbed: np.ndarray


def hub_membership(groups: Sequence[Group]) -> Iterator[Picture]:
    """One figure per group that had hubs."""

    def drawn(group: Group) -> Picture:
        return picture_of([(group.label, story_of(group.one_of_each_seed[0]))])

    with_hubs = [group for group in groups if has_hubs(group.one_of_each_seed[0])]
    return pictures("hub_membership", TITLE, with_hubs, drawn)


def picture_of(stories: Sequence[tuple[str, Story]]) -> Picture:
    """Draw one or more runs, two side by side. stories: each with its heading."""
    rows = [rows_of(story) for _, story in stories]
    columns = min(2, len(stories))
    lines = -(-len(stories) // columns)
    top_in = float(np.clip(0.17 * max(len(one.states) for one in rows), 0.6, 2.2))
    headings = [wrapped(heading[:170], 58) for heading, _ in stories]
    text_in = 0.8 + 0.16 * max(heading.count("\n") for heading in headings)
    height_in = lines * (top_in + 1.1 + text_in) + 0.4
    figure = style.new_figure(height_in, width_in=columns * style.WIDTH_IN)
    places = figure.add_gridspec(2 * lines, columns, height_ratios=[top_in, 1.1] * lines)
    shared: dict[object, Axes] = {}
    for index, (heading, (_, story), mine) in enumerate(zip(headings, stories, rows, strict=True)):
        line, column = divmod(index, columns)
        top = figure.add_subplot(places[2 * line, column])
        score = story.run.score if len(story.run.main) else None
        below = places[2 * line + 1, column]
        bottom = shared[score] = figure.add_subplot(below, sharex=top, sharey=shared.get(score))
        top.set_title(heading, pad=16 if story.timeline.row is not None else 6)
        _draw_rows(top, story, mine)
        _draw_score(bottom, story)
        _shade_disturbed(bottom, story, mine)
        _mark_crash(top, bottom, story)
    if handles := _legend(rows):
        room: dict[str, Any] = {"columnspacing": 1.0, "handlelength": 1.2, "handletextpad": 0.5}
        room["ncols"] = len(handles) if len(handles) <= 5 * columns else 4
        figure.legend(handles=handles, loc="outside lower center", **room)
    figure.align_ylabels()
    only = stories[0][1].run.path if len(stories) == 1 else None
    return Picture(figure, _caption(rows), "healing", TITLE, run=only)


def rows_of(story: Story) -> Rows:
    """Choose the nodes to show, sorted by their time as hubs, and read their states."""
    run, timeline = story.run, story.timeline
    ever = story.hubs
    kept = ever[:MOST_ROWS] if len(ever) > MOST_ROWS + 1 else ever
    others = np.setdiff1d(ever, kept)
    pieces = []
    with open_source(run.path) as source:
        disturbed = source.disturbed()
        for block in blocks(source):
            of_hubs = [
                np.column_stack([table[:, kept], table[:, others].any(axis=1)])
                for table in (block.hub, block.hub & block.was_hub)
            ]
            rest = ~block.alive, *(getattr(block, name) for name in _EVENTS)
            pieces.append([*of_hubs, *(np.pad(one[:, kept], ((0, 0), (0, 1))) for one in rest)])
    hub, again, dead, *events = (np.concatenate(tables) for tables in zip(*pieces, strict=True))
    lasting = again | np.roll(again, -1, axis=0)  # no node is a hub again in the first cycle
    # The hubs that crash are at the top, then their successors, then others as they became hubs.
    since = np.where(lasting.any(axis=0), lasting.argmax(axis=0), len(hub))[:-1]
    since[np.isin(kept, timeline.victims + story.successors)] = -1
    keys = [kept, since, ~np.isin(kept, timeline.victims)]
    order = [*np.lexsort(keys), *[len(kept)] * bool(len(others))]
    step = -(-len(hub) // MOST_COLUMNS)
    lasting, hub, dead, *events = (
        np.logical_or.reduceat(table[:, order], np.arange(0, len(table), step), axis=0).T
        for table in (lasting, hub, dead, *events)
    )
    states = np.select([lasting, hub, dead], [HUB, BRIEFLY, DEAD], LIVE)
    marks = dict(zip(_EVENTS, events, strict=True))
    return Rows(kept[order[: len(kept)]], len(others), states, marks, step, disturbed)


def _draw_rows(axes: Axes, story: Story, rows: Rows) -> None:
    cycles, count = story.run.cycles, len(rows.states)
    left = cycles[0] - 0.5
    axes.grid(visible=False)
    axes.tick_params(length=0, labelbottom=False)
    axes.spines[:].set_visible(False)
    if count:
        colours = ListedColormap([_STATES[state][1] for state in sorted(_STATES)])
        extent = (left, left + rows.step * rows.states.shape[1], count - 0.5, -0.5)
        axes.imshow(rows.states, cmap=colours, vmin=0, vmax=3, aspect="auto", extent=extent)
        axes.hlines(np.arange(1, count) - 0.5, *extent[:2], color="white", linewidth=1.2)
    else:
        axes.text(0.5, 0.5, "No node was a hub.", ha="center", transform=axes.transAxes)
    for name, look in _EVENTS.items():
        row, column = np.nonzero(rows.events[name])
        size = (7.5 if count <= 14 else 6.5) * (1 if name == "crashed" else 0.75)
        edge: dict[str, Any] = {"markeredgecolor": "white", "markeredgewidth": 0.5}
        axes.plot(left + rows.step * (column + 0.5), row, ls="none", ms=size, **look, **edge)
    names = [f"node {node}" for node in rows.nodes] + [f"{rows.others} others"] * bool(rows.others)
    axes.set_yticks(range(count), names, fontsize=8.5 if count <= 14 else 7)
    axes.set(xlim=(left, cycles[-1] + 0.5), ylim=(max(count, 3) - 0.5, -0.5))


def _draw_score(axes: Axes, story: Story) -> None:
    """Draw the main score or, if there is none, the number of hubs."""
    run = story.run
    values = run.main.replace([np.inf, -np.inf], np.nan) if len(run.main) else run.series["hubs"]
    name = with_unit(run.score) if len(run.main) else "number of hubs"
    dots: dict[str, Any] = {"marker": "o", "markersize": 2.5} if len(values) <= 60 else {}
    axes.plot(values.index, values, color=mixed(GREY, -0.75), label=name, **dots)
    axes.set_ylabel(wrapped(name, 16) + of_held_models([run], "\n"))
    axes.margins(y=0.12)
    style.label_cycles(axes)
    if run.main.empty:
        axes.locator_params(axis="y", integer=True)
    elif np.isfinite(last := values.iloc[-1]):
        place: dict[str, Any] = {"xycoords": axes.get_yaxis_transform(), "va": "center"}
        axes.annotate(f" {score_number(run.score, last, 3)}", (1, last), **place)


def _shade_disturbed(axes: Axes, story: Story, rows: Rows) -> None:
    """Shade each stretch of cycles with a partition or lost messages."""
    cycles = story.run.cycles
    changes = np.flatnonzero(np.diff(rows.disturbed, prepend=False, append=False))
    for start, stop in changes.reshape(-1, 2):
        axes.axvspan(cycles[start] - 0.5, cycles[stop - 1] + 0.5, zorder=0, **_DISTURBED)


def _mark_crash(top: Axes, bottom: Axes, story: Story) -> None:
    """Draw a line through both panels before the cycle of the crash that the story tells."""
    timeline, cycles = story.timeline, story.run.cycles
    if timeline.row is None:
        return
    cycle = cycles[timeline.row]
    for axes in (top, bottom):
        axes.axvline(cycle - 0.5, color=FAULT, linewidth=1.1, linestyle=(0, (3, 2)))
    count = len(timeline.victims)
    top.annotate(
        f"{plural(count, 'hub')} {'crashes' if count == 1 else 'crash'} in cycle {cycle}",
        (cycle - 0.5, 1),
        (0, 3),
        xycoords=top.get_xaxis_transform(),
        textcoords="offset points",
        ha=("left", "center", "center", "center", "right")[5 * timeline.row // len(cycles)],
        color=FAULT,
        in_layout=False,
    )


def _legend(rows: Sequence[Rows]) -> list[Artist]:
    """Explain only what the picture has."""
    handles: list[Artist] = [
        Patch(facecolor=colour, label=label)
        for state, (label, colour) in _STATES.items()
        if any((one.states == state).any() for one in rows)
    ]
    if any(one.disturbed.any() for one in rows):
        handles.append(Patch(**_DISTURBED))
    return handles + [
        Line2D([], [], linestyle="none", markeredgewidth=0, markersize=7, **look)
        for name, look in _EVENTS.items()
        if any(one.events[name].any() for one in rows)
    ]


def _caption(rows: Sequence[Rows]) -> str:
    text = "A row for each node that ever considered itself a hub."
    if any(one.others for one in rows):
        text += f" Beyond {MOST_ROWS}, they share the last row, which shows no crashes."
    if (step := max(one.step for one in rows)) > 1:
        text += f" Up to {step} cycles share a column."
    return text
