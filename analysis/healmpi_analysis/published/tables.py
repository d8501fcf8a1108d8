"""The tables of learning runs, with published and measured numbers.

0.9012 (s.d. 0.0034; 5) is mean and standard deviation of 5 runs. Each function returns the
Markdown lines of a section for a task, or no lines if there are no runs.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import numpy as np

from healmpi_analysis import statistics
from healmpi_analysis.formatting import DASH
from healmpi_analysis.published.runs import Library, Run, longest
from healmpi_analysis.records import by
from healmpi_analysis.scenario import FAULT_FREE

# Text.


def spread(values: Iterable[float], digits: int = 4) -> str:
    """Format mean, standard deviation and number of the finite values."""
    known = statistics.finite(list(values)).tolist()
    if not known:
        return DASH
    deviation = f"s.d. {statistics.spread(known):.{digits}f}; " if len(known) > 1 else ""
    return f"{statistics.mean(known):.{digits}f} ({deviation}{len(known)})"


def accuracies(runs: Iterable[Run]) -> str:
    """Format the accuracy in the last evaluated cycle."""
    return spread(run["accuracy"] for run in runs)


def whole(value: float) -> str:
    """Format a published number of cycles; a dash if the accuracy was not reached."""
    return f"{value:g}" if np.isfinite(value) else DASH


def reached(runs: Sequence[Run], target: float) -> str:
    """Format the median number of cycles to an accuracy, and how many runs reached it."""
    found = statistics.finite([run[f"to_{round(100 * target)}"] for run in runs]).tolist()
    if not found:
        return DASH
    some = f" ({len(found)} of {len(runs)})" if len(found) < len(runs) else ""
    return f"{statistics.median(found):g}{some}"


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    """Return the lines of a Markdown table, followed by an empty line."""
    lines = [f"| {' | '.join(row)} |" for row in (head, *rows)]
    return [lines[0], "|" + "---|" * len(head), *lines[1:], ""]


def section(title: str, text: str, head: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the lines of a section with a table; no lines without rows."""
    if not rows:
        return []
    return [f"## {title}", "", *([text.strip(), ""] if text else []), *table(head, rows)]


# Without faults.


def fault_free(library: Library, task: str) -> list[str]:
    """Final accuracy, and cycles to an accuracy, for common and independent initial models."""
    data = next((one for one in library.data["fault_free"] if one["task"] == task), None)
    starts: dict[str, dict[str, list[Run]]] = {}
    for start in library.data["starts"]:
        runs = library.where(task, {"model.initial": start, "scenario": FAULT_FREE})
        if runs:
            by_algorithm = by(runs, lambda run: run.algorithm)
            starts[start] = {name: longest(some) for name, some in by_algorithm.items()}
    if not starts or data is None:
        return []
    targets, published = data["targets"], data.get("published", "")
    label = "/".join(f"{target:.2f}" for target in targets)
    cycles = {
        start: max(run.cycles for some in runs.values() for run in some)
        for start, runs in starts.items()
    }
    head = [
        "",
        "published, cycle 1000",
        *(f"{start} start, cycle {last}" for start, last in cycles.items()),
        f"published to {label}",
        *(f"{start}: to {label}" for start in starts),
    ]
    rows = []
    for name in library.algorithms:
        if published or any(name in runs for runs in starts.values()):
            known, to_known = DASH, DASH
            if published:
                known = f"{library.data['accuracy'][published][name]:.4f}"
                to_known = "/".join(map(whole, library.data["cycles"][published][name]))
            ends = [accuracies(runs.get(name, [])) for runs in starts.values()]
            mine = [runs.get(name) for runs in starts.values()]
            times = [
                " / ".join(reached(runs, one) for one in targets) if runs else "" for runs in mine
            ]
            rows.append([name, known, *ends, to_known, *times])
    return section(data["title"], "", head, rows)


def models_sent(library: Library, task: str) -> list[str]:
    """Models sent per cycle, over all runs without faults."""
    published = library.data["models_sent"]["published"]
    found = by(library.where(task, {"scenario": FAULT_FREE}), lambda run: run.algorithm)
    rows = [
        [name, whole(published[name]), spread((run["models"] for run in found[name]), 1)]
        for name in library.algorithms
        if name in found
    ]
    return section("Models sent per cycle", "", ["", "published", "measured"], rows)


def variants(library: Library, task: str) -> list[str]:
    """Final accuracy; one column per setting."""
    mine = [data for data in library.data["variants"] if data["task"] == task]
    return [line for data in mine for line in _variant(library, data)]


def _variant(library: Library, data: dict) -> list[str]:
    """Return one table of settings.

    `data` is an entry of `variants` in published.toml:

    - title, text: heading and introduction of the section
    - columns: the title of each column, and the options of its runs
    - cases: suffix of the algorithm's name -> further options. Each case gives one row per
      algorithm; by default there is a single case, without faults

    The table uses runs of only one length: that of the longest run outside the first column.
    """
    found = {
        case: [
            library.where(data["task"], {"scenario": FAULT_FREE} | options | column["fields"])
            for column in data["columns"]
        ]
        for case, options in data.get("cases", {"": {}}).items()
    }
    later = [run for cells in found.values() for runs in cells[1:] for run in runs]
    cycles = max((run.cycles for run in later), default=0)
    rows = []
    for case, cells in found.items():
        named = [
            by((run for run in runs if run.cycles == cycles), lambda run: run.algorithm)
            for runs in cells
        ]
        rows += [
            [name + case, *(accuracies(runs.get(name, [])) for runs in named)]
            for name in library.algorithms
            if any(name in runs for runs in named[1:])
        ]
    head = ["", *(column["title"] for column in data["columns"])]
    return section(data["title"], data["text"].format(cycles=cycles), head, rows)


def hub_sweep(library: Library, task: str) -> list[str]:
    """Final accuracy by number of hubs, for clients that send to one or to several of them."""
    data = library.data["hub_sweep"]
    hub_count, fanout = data["free"]
    options = data["fields"] | {"scenario": FAULT_FREE}
    runs = longest(library.where(task, options, free=data["free"]))
    rows = []
    for hubs, some in sorted(by(runs, lambda run: run.fields.get(hub_count, 0)).items()):
        fanouts = by(some, lambda run: run.fields.get(fanout, 0))
        several = [mine for one, mine in fanouts.items() if one != 1]
        row, columns = [str(hubs)], [fanouts.get(1, []), *several, list[Run]()]
        for mine in columns[:2]:
            row += [accuracies(mine), reached(mine, data["target"])]
        rows.append(row)
    target = f"to {data['target']:.2f}"
    text = data["text"].format(cycles=runs[0].cycles if runs else 0)
    return section("Hub sweep", text, ["h", "s = 1", target, "s = h/2", target], rows)


# With faults: the published scenarios, in the order of published.toml.


def crashes(library: Library, task: str) -> list[str]:
    """Final accuracy: one row per algorithm, one column per scenario."""
    data, lines = library.data["crashes"], list[str]()
    runs = by(library.where(task, data["fields"]), lambda run: (run.algorithm, run.scenario))
    published = data["accuracy"].get(task, {})  # scenario -> algorithm -> accuracy
    for one in data["tables"]:
        scenarios = [FAULT_FREE] * one["fault_free"] + one["scenarios"]
        columns = [name for name in scenarios if any(name == scenario for _, scenario in runs)]
        rows = []
        for algorithm in library.algorithms:
            cells = []
            for name in columns:
                known = published.get(name, {}).get(algorithm)
                cells.append(accuracies(runs.get((algorithm, name), [])))
                cells[-1] += f" [{known:.4f}]" if known else ""
            if any(cell != DASH for cell in cells):
                rows.append([algorithm, *cells])
        if set(columns) - {FAULT_FREE}:
            lines += table(["", *columns], rows)
    return ["## Crashes and loss", "", data["text"].strip(), "", *lines] if lines else []


def death(library: Library, task: str) -> list[str]:
    """Accuracy before and after the death of all hubs or servers."""
    data, options = library.data["death"], library.data["crashes"]["fields"]
    runs = library.where(task, options | {"scenario": data["scenario"]})
    found, rows = by(runs, lambda run: run.algorithm), []
    for name in filter(found.__contains__, library.algorithms):
        mine = found[name]
        quiet = library.where(task, options | {"algorithm": name, "scenario": FAULT_FREE})
        isolated = statistics.mean([run["alone"] for run in mine])
        before = spread(run["before"] for run in mine)
        rows.append([name, before, accuracies(mine), accuracies(quiet), f"{100 * isolated:.0f} %"])
    head = ["", "accuracy before", "final accuracy", "final accuracy without faults"]
    head.append("isolated nodes at the end")
    return section("Death of hubs and servers", data["text"], head, rows)


def churn(library: Library, task: str) -> list[str]:
    """Final accuracy, and how much it dropped during churn."""
    data, rows = library.data["churn"], []
    found = by(library.where(task, {}), lambda run: (run.algorithm, run.scenario))
    published = data["published"].get(task, {})
    for algorithm in library.algorithms:
        for scenario in data["scenarios"]:
            if runs := found.get((algorithm, scenario)):
                known = published.get(scenario.removesuffix(" (new ids)"), {}).get(algorithm, [])
                drops = [spread(run[name] for run in runs) for name in ("drop", "drop_settled")]
                texts = "/".join(f"{value:.4f}" for value in known)
                rows.append([algorithm, scenario, texts, accuracies(runs), *drops])
    drops = ["mean drop, all nodes", "mean drop, nodes older than a cycle"]
    head = ["", "scenario", "published: final/mean drop", "final", *drops]
    return section("Churn", data["text"], head, rows)
