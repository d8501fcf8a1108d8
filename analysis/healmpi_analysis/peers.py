"""Make a report from the logs of healmpi.Peer: figures, lives, hubs, and how fresh averages were.

Peers have no common clock. Each life of a peer is placed by the age of the last team that it was in.
"""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pandas as pd
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.patches import Patch

from healmpi_analysis import escaping, page
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.figures import style
from healmpi_analysis.figures.picture import Picture
from healmpi_analysis.folder import Folder
from healmpi_analysis.formatting import plural, size
from healmpi_analysis.results import peer_log, printable
from healmpi_analysis.results.peer_log import DROPPED, LEFT, STARTED, PeerLog

MOST_FIGURES, MOST_COLUMNS, MOST_POINTS, MOST_NAMED = 24, 4, 400, 16
"""Limits of the users' figures that are drawn, and in the table; of a line; and of a legend."""

STATES = {"no average": style.PALE, "averaging": "#9ecbe8", "hub": style.COLOURS[0]}

ENDS = {"left": ("|", "#000000"), "killed, or still running": ("x", style.FAULT)}

FRESHNESS = {"interval_steps": "Steps between averages", "age_steps": "Age of averages, in steps"}
"""The columns of a log's table `freshness` that are drawn, and their titles."""


class Life(NamedTuple):
    """The rows of a peer from one start to its end. Their `time_s` is the time of the report."""

    peer: str
    rounds: np.ndarray
    events: np.ndarray
    figures: np.ndarray
    names: list[str]
    freshness: np.ndarray

    @property
    def end(self) -> float:
        tables = self.rounds, self.events, self.figures, self.freshness
        return max(one["time_s"].max(initial=-np.inf) for one in tables)


class Curve(NamedTuple):
    """One line of a picture. Its columns include `time_s` and `value`."""

    peer: str
    columns: dict[str, np.ndarray]


def write_report(
    paths: Sequence[Path], folder: Folder, index: str, title: str, figures: bool
) -> tuple[int, list[tuple[Path, str]]]:
    """Write the page `index`. Returns the number of logs, and the files that cannot be read.

    Raises AnalysisError if there is no other.
    """
    found, refused = [], []
    for path in paths:
        try:
            found.append(peer_log.read(path))
        except AnalysisError as error:
            refused.append((path, str(error)))
    if not found:
        raise AnalysisError(refused[0][1])
    logs = dict(zip(_names([one.path for one in found]), found, strict=True))
    lives, names = lives_of(logs), [*dict.fromkeys(n for one in found for n in one.names)]
    teams = len({_last_team(one.events)["team"] for one in lives})
    notes = [
        *(f"Left out: {why}" for _, why in refused),
        *(f"{n} has gaps: rows could not be written." for n in logs if logs[n].details(DROPPED)),
        *[f"The logs are of {teams} teams, placed by their founders' clocks."] * (teams > 1),
        *[f"Only the first {MOST_FIGURES} figures are drawn."] * (len(names) > MOST_FIGURES),
    ]
    table = _table(logs, names[:MOST_COLUMNS])
    freshness = _freshness_table(logs)
    with folder:
        drawn = []
        with style.house_style():
            for one in _pictures([*logs], lives, names) if figures and lives else ():
                place, files = f"figures/{one.name}", one.files()
                for ending, data in files.items():
                    folder.save(f"{place}.{ending}", data)
                drawn.append(page.picture(one, place, files))
        folder.save("tables/peers.csv", escaping.csv(_table(logs, names)))
        for name in ("bytes sent", "bytes received"):
            table[name] = table[name].map(size)
        rows = ([_cell(one) for one in row] for row in table.itertuples(index=False))
        numeric = [one not in ("peer", "address") for one in table]
        grid = f'<div class="races">{page.grid([*table], rows, numeric)}</div>'  # a narrow style
        parts = [
            f"<h1>{page.escape(title)}</h1>",
            page.answer(_summary(logs, lives)),
            *(f'<p class="warn">{page.escape(one)}</p>' for one in notes),
            page.pictures(drawn),
            page.section("peers", "The peers", grid),
        ]
        if len(freshness):
            folder.save("tables/freshness.csv", escaping.csv(freshness))
            parts.append(_freshness_section(freshness))
        folder.save(index, page.page(title, parts))
        folder.swap()
    return len(found), refused


def _names(paths: Sequence[Path]) -> list[str]:
    """The names of the files, with their folders if that is needed to tell them apart."""
    whole = [os.path.abspath(one) for one in paths]
    names = [one.stem for one in paths]
    if len(set(names)) < len(names):
        names = [os.path.relpath(one, os.path.commonpath(whole)) for one in whole]
    return [printable(one, None) for one in names]


def _last_team(events: np.ndarray) -> np.void:
    return events[events["team"] != 0][-1]


def lives_of(logs: dict[str, PeerLog]) -> list[Life]:
    """The lives that were in a team. Time 0 is the founding of the oldest of their last teams."""
    lives = [
        Life(
            name,
            log.rounds[log.rounds["life"] == n],
            log.events[log.events["life"] == n],
            log.figures[log.figures["life"] == n],
            log.names,
            log.freshness[log.freshness["life"] == n],
        )
        for name, log in logs.items()
        for n in np.unique(log.events["life"][log.events["team"] != 0])
    ]
    lasts = [_last_team(one.events) for one in lives]
    first = min((one["team"] for one in lasts), default=0)
    for life, last in zip(lives, lasts, strict=True):
        shift = (last["team"] - first) / 1e6 + last["age_s"] - last["time_s"]
        for rows in (life.rounds, life.events, life.figures, life.freshness):
            rows["time_s"] += shift
    return lives


def _summary(logs: dict[str, PeerLog], lives: Sequence[Life]) -> str:
    rounds = np.concatenate([one.rounds for one in logs.values()])
    if not len(rounds):
        return f"{plural(len(logs), 'peer')}, and no round has ended yet."
    unit, seconds = _unit(lives)
    length = max(one.end for one in lives) - min(one.events["time_s"][0] for one in lives)
    return (
        f"{plural(len(logs), 'peer')} reached round {rounds['round'].max()} in "
        f"{length / seconds:.3g} {unit}. An average came in {100 * rounds['averaged'].mean():.0f} "
        "% of their rounds."
    )


def _table(logs: dict[str, PeerLog], names: Sequence[str]) -> pd.DataFrame:
    rows = []
    for name, log in logs.items():
        last, address = log.last_figures(), "".join(log.details(STARTED)[-1:])
        figures = {f"last {one}": last.get(one) for one in names}
        rows.append({"peer": name, "address": address} | log.facts() | figures)
    return pd.DataFrame(rows, dtype=object)


def _freshness_table(logs: dict[str, PeerLog]) -> pd.DataFrame:
    rows = [
        {"peer": name, **log.usual_freshness()} for name, log in logs.items() if len(log.freshness)
    ]
    return pd.DataFrame(rows, dtype=object)


def _freshness_section(table: pd.DataFrame) -> str:
    numeric = [isinstance(value, float) for value in table.iloc[0]]
    grid = page.grid([*table], table.itertuples(index=False), numeric)
    return page.section("freshness", "How fresh their averages usually were", grid)


def _cell(value: object) -> object:
    return "" if value is None else f"{value:.4g}" if isinstance(value, float) else value


# The pictures.


def _unit(lives: Sequence[Life]) -> tuple[str, int]:
    end = max((one.end for one in lives), default=0)
    return ("h", 3600) if end > 18000 else ("min", 60) if end > 600 else ("s", 1)


def _pictures(peers: list[str], lives: Sequence[Life], names: Sequence[str]) -> Iterator[Picture]:
    yield _lanes(peers, lives)
    palette = style.Palette(peers[:MOST_NAMED])
    for number, name in enumerate(names[:MOST_FIGURES], 1):
        curves = [_recorded(life, name) for life in lives if name in life.names]
        yield _figure(name, f"figure-{number}", curves, peers, lives, palette)
    for column, title in FRESHNESS.items():
        if curves := [_measured(life, column) for life in lives if len(life.freshness)]:
            yield _figure(title, column.replace("_", "-"), curves, peers, lives, palette)


def _recorded(life: Life, name: str) -> Curve:
    rows = life.figures[life.figures["name"] == life.names.index(name)]
    columns = "time_s", "round", "step", "value"
    return Curve(life.peer, {column: rows[column] for column in columns})


def _measured(life: Life, column: str) -> Curve:
    rows = life.freshness
    columns = {"time_s": rows["time_s"], "round": rows["round"], "value": rows[column]}
    return Curve(life.peer, columns)


def _panel(height_in: float, lives: Sequence[Life]) -> tuple[Figure, Axes, int]:
    """A panel with the common axis of time, and the seconds in its unit."""
    figure, (unit, seconds) = style.new_figure(height_in), _unit(lives)
    axes = figure.subplots()
    start = min(0, *(one.events["time_s"][0] for one in lives)) / seconds
    end = max(1, *(one.end for one in lives)) / seconds
    axes.set(xlabel=f"age of the team ({unit})", xlim=(start, end + 0.02 * (end - start)))
    return figure, axes, seconds


def _lanes(peers: list[str], lives: Sequence[Life]) -> Picture:
    (figure, axes, seconds), rows = _panel(1.2 + 0.26 * len(peers), lives), []
    for life in lives:
        lane, rounds = peers.index(life.peer), life.rounds
        edges = np.r_[life.events["time_s"][0], rounds["time_s"]]
        states = np.where(rounds["is_hub"], 2, rounds["averaged"] != 0)
        # The round that had not ended is drawn like the one before it.
        edges, states = np.r_[edges, life.end], np.r_[states, states[-1] if len(states) else 0]
        firsts = np.flatnonzero(np.diff(states, prepend=-1))
        begins, ends = edges[firsts], edges[np.r_[firsts[1:], len(states)]]
        found = [[*STATES][one] for one in states[firsts]]
        bars = [*zip(begins / seconds, (ends - begins) / seconds, strict=True)]
        axes.broken_barh(bars, (lane - 0.3, 0.6), facecolors=[STATES[one] for one in found])
        rows += [(life.peer, *one) for one in zip(found, begins, ends, strict=True)]
        marker, colour = [*ENDS.values()][LEFT not in life.events["kind"]]
        axes.plot(life.end / seconds, lane, marker, color=colour, markersize=8, mew=1.5)
    axes.set_yticks(range(len(peers)), [one if len(one) < 29 else f"…{one[-27:]}" for one in peers])
    axes.set_ylim(len(peers) - 0.4, -0.6)
    axes.grid(axis="y", visible=False)
    handles = [
        *(Patch(color=colour, label=name) for name, colour in STATES.items()),
        *(Line2D([], [], ls="", marker=m, color=c, mew=1.5, label=n) for n, (m, c) in ENDS.items()),
    ]
    room = {"ncols": len(handles), "columnspacing": 1, "handlelength": 1, "handletextpad": 0.4}
    figure.legend(handles=handles, loc="outside lower left", **room)
    caption = (
        "A bar lasts from a start of the peer to its last row. Its colour is that of each round."
    )
    frame = pd.DataFrame(rows, columns=["peer", "state", "from_s", "to_s"], dtype=object)
    return Picture(figure, caption, "lanes", "Who lived, and who was a hub", frame=frame)


def _figure(
    name: str,
    file: str,
    curves: Sequence[Curve],
    peers: list[str],
    lives: Sequence[Life],
    palette: style.Palette,
) -> Picture:
    named = peers if len(peers) <= MOST_NAMED else []
    labels = [style.wrapped(one) for one in named]
    columns = style.columns_of(labels)
    figure, axes, seconds = _panel(2.7 + 0.2 * -(-len(named) // columns), lives)
    frames, is_thinned = [], False
    for peer, rows in curves:
        frames.append(pd.DataFrame({"peer": peer, **rows}))
        x, y = rows["time_s"] / seconds, np.where(abs(rows["value"]) < 1e300, rows["value"], np.nan)
        if len(x) > MOST_POINTS:
            x, y = (np.array([*map(np.mean, np.array_split(one, MOST_POINTS))]) for one in (x, y))
            is_thinned = True
        look = palette[peer if named else ""]
        axes.plot(x, y, **look.line, linewidth=1.2, marker="." if len(x) < 30 else "")
    axes.set_ylabel(style.wrapped(name, 32))
    if named:
        # With its own labels, a legend also shows names that begin with an underscore.
        lines = [Line2D([], [], **palette[one].line) for one in named]
        figure.legend(lines, labels, loc="outside lower left", ncols=columns, handlelength=3.2)
    caption = "One line for each life of a peer. Values that are not finite leave a gap."
    caption += f" Long lines show {MOST_POINTS} means; the CSV has all values." * is_thinned
    frame = pd.concat(frames) if frames else pd.DataFrame()
    return Picture(figure, caption, file, name, frame=frame)
