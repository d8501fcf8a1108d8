"""Runs of the overlay alone: how long the hubs take to emerge, and the final graph.

Here a hub is a node that is in the view of every live node, regardless of its own local view.
"""

from collections.abc import Container, Sequence

import numpy as np

from healmpi_analysis import statistics
from healmpi_analysis.formatting import DASH, extent
from healmpi_analysis.published.runs import Library, Run
from healmpi_analysis.published.tables import section, whole
from healmpi_analysis.records import CHURN, Record
from healmpi_analysis.recovery import episodes
from healmpi_analysis.source import open_source
from healmpi_analysis.topology import Overlay, measures, moment_of, recorded

# Measures of a run.


def can_be_measured(record: Record) -> bool:
    """Whether the run recorded its views or its number of hubs."""
    with open_source(record.path) as source:
        return len(recorded(source)) > 0 or source.common_hubs() is not None


def overlay_numbers(record: Record, watched: Container[int]) -> dict[str, float]:
    """Return the measures of a run.

    settled, again: cycles until the intended number of hubs exists, from the first cycle and from
        the first fault on.
    hubs_in_churn: mean number of hubs in the cycles with churn.
    widest: largest diameter in the watched cycles and the last one.
    All others describe the last cycle: hubs, live; in_degree, in_degree_deviation and
        in_degree_most of nodes that are not hubs; diameter, path, clustering.

    Without recorded views, as with a million nodes, there is only `settled`.
    """
    hubs, graphs = {}, {}
    with open_source(record.path) as source:
        places, counted = recorded(source), source.common_hubs()
        if not len(places) and counted is not None:
            known = dict(zip(source.cycles.tolist(), counted.tolist(), strict=True))
            return {"settled": _hubs_after(known, min(known), record.facts.hub_count)}
        for place in places:
            moment = moment_of(source, int(place))
            hubs[moment.cycle] = int(_everywhere(moment.graph).sum())
            if moment.cycle in watched or place == places[-1]:
                graphs[moment.cycle] = measures(moment.graph)
    first = next((episode.first for episode in episodes(record)), None)
    wanted, last = record.facts.hub_count, graphs[max(graphs)]
    with_churn = set(record.faults["cycle"][record.faults["kind"] == CHURN])
    return {
        "settled": _hubs_after(hubs, min(hubs), wanted),
        "again": np.nan if first is None else _hubs_after(hubs, first, wanted),
        "hubs": hubs[max(hubs)],
        "hubs_in_churn": statistics.mean([hubs[cycle] for cycle in hubs if cycle in with_churn]),
        "live": float(record.series["live"].iloc[-1]),
        **_in_degrees(moment.graph),
        "diameter": last.diameter,
        "widest": max(graph.diameter for graph in graphs.values()),
        "path": last.path,
        "clustering": last.clustering,
    }


def _hubs_after(hubs: dict[int, int], cycle: int, wanted: int) -> float:
    """Count the recorded cycles from `cycle` until there are `wanted` hubs; infinity if never."""
    later = [count for number, count in hubs.items() if number >= cycle]
    return next((float(taken) for taken, count in enumerate(later, 1) if count >= wanted), np.inf)


def _in_degrees(graph: Overlay) -> dict[str, float]:
    rest = graph.in_degree[~_everywhere(graph)]
    found = (rest.mean(), rest.std(), rest.max()) if rest.size else (np.nan,) * 3
    names = ("in_degree", "in_degree_deviation", "in_degree_most")
    return dict(zip(names, map(float, found), strict=True))


def _everywhere(graph: Overlay) -> np.ndarray:
    return graph.in_degree == len(graph.live)


# Tables, for all clocks on one page. tasks: one per clock.


def cycles_until_hubs(library: Library, tasks: Sequence[str]) -> str:
    """Cycles until the hubs are in all views; one row per size, one column per clock."""
    data, rows = library.data["elevator"], []
    for published in data["settling"]:
        nodes, view_size, hubs = (published[name] for name in ("nodes", "view_size", "hub_count"))
        options = {"run.nodes": nodes, "topology.view_size": view_size}
        options |= {"elevator.hub_count": hubs}
        runs = [library.where(task, options) for task in tasks]
        if any(runs):
            known = whole(published.get("cycles", np.nan))
            # Runs that differ only in length begin identically, so each seed counts once.
            found = [list({run.seed: run["settled"] for run in some}.values()) for some in runs]
            rows.append([f"{nodes}, {view_size}, {hubs}", known, *map(_middle, found)])
    head = ["n, c, h", "published", *(library.data["tasks"][task]["title"] for task in tasks)]
    return section("Cycles until the hubs are in all views", data["text"], head, rows)


def _middle(values: Sequence[float]) -> str:
    """Format median, range and number of values: '7 (5 to 10; 20)'."""
    if not values:
        return DASH
    return f"{np.median(values):g} ({extent(values, 'g')}; {len(values)})".replace("inf", "never")


def last_cycle(library: Library, tasks: Sequence[str]) -> str:
    """The overlay in the last cycle; one row per scenario and clock."""
    data, rows = library.data["elevator"]["faults"], []
    for scenario in data["scenarios"]:
        for task in tasks:
            found = library.where(task, scenario=scenario)
            if runs := [run for run in found if not np.isnan(run["in_degree"])]:
                title = library.data["tasks"][task]["title"]
                rows.append([scenario, title, str(len(runs)), *_cells(runs)])
    head = ["faults", "", "seeds", "cycles until h hubs again", "hubs", "in-degree of other nodes"]
    head += ["diameter", "largest diameter", "mean path", "clustering"]
    return section("The overlay in the last cycle", data["text"], head, rows)


def _cells(runs: Sequence[Run]) -> list[str]:
    again = [run["again"] for run in runs if not np.isnan(run["again"])]
    degree = statistics.mean([run["in_degree"] for run in runs])
    deviation = statistics.mean([run["in_degree_deviation"] for run in runs])
    digits = {"hubs": 0, "diameter": 0, "widest": 0, "path": 2, "clustering": 2}
    hubs, *graph = (extent([run[name] for run in runs], f".{digits[name]}f") for name in digits)
    return [_middle(again) if again else "", hubs, f"{degree:.1f} (s.d. {deviation:.1f})", *graph]
