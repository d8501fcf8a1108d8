"""The tables of learning runs, with published and measured numbers.

0.9012 (s.d. 0.0034; 5) is mean and standard deviation of 5 runs. Each function of a task returns a
section in Markdown, or '' if there are no runs.
"""

from collections.abc import Sequence

import numpy as np

from healmpi_analysis import statistics
from healmpi_analysis.formatting import DASH
from healmpi_analysis.published.runs import Library, Run, agrees, longest
from healmpi_analysis.records import by
from healmpi_analysis.scenario import FAULT_FREE

# Text.


def spread(runs: Sequence[Run], measure: str = "accuracy", digits: int = 4) -> str:
    """Format mean, standard deviation and number of the finite values of a measure."""
    known = statistics.finite([run[measure] for run in runs]).tolist()
    if not known:
        return DASH
    deviation = f"s.d. {statistics.spread(known):.{digits}f}; " if len(known) > 1 else ""
    return f"{statistics.mean(known):.{digits}f} ({deviation}{len(known)})"


def whole(value: float) -> str:
    """Format a published number of cycles; a dash if the accuracy was not reached."""
    return f"{value:g}" if np.isfinite(value) else DASH


def reached(runs: Sequence[Run], target: float) -> str:
    """Format the median number of cycles to an accuracy, and how many runs reached it."""
    cycles = statistics.finite([run[f"to_{round(100 * target)}"] for run in runs]).tolist()
    some = f" ({len(cycles)} of {len(runs)})" if 0 < len(cycles) < len(runs) else ""
    return whole(statistics.median(cycles)) + some


def paragraphs(*texts: str) -> str:
    """Join those texts that are not empty."""
    return "\n\n".join(text.strip("\n") for text in texts if text)


def table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    first, *others = [f"| {' | '.join(row)} |" for row in (head, *rows)]
    return "\n".join([first, "|" + "---|" * len(head), *others])


def section(title: str, text: str, head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Return a section with a table; '' without rows."""
    return paragraphs(f"## {title}", text, table(head, rows)) if rows else ""


# Without faults.


def fault_free(library: Library, task: str) -> str:
    """Final accuracy, and cycles to an accuracy, for common and independent initial models."""
    data = next(entry for entry in library.data["fault_free"] if entry["task"] == task)
    starts = {
        start: library.where(task, {"model.initial": start}) for start in library.data["starts"]
    }
    starts = {start: runs for start, runs in starts.items() if runs}
    label = "/".join(f"{target:.2f}" for target in data["targets"])
    head = ["", "published, cycle 1000"]
    head += [f"{start} start, cycle {longest(runs)[0].cycles}" for start, runs in starts.items()]
    head += [f"published to {label}", *(f"{start}: to {label}" for start in starts)]
    rows = []
    for name in library.algorithms:
        cells = [
            longest([run for run in runs if run.algorithm == name]) for runs in starts.values()
        ]
        accuracy = cycles = DASH
        if published := data.get("published"):
            accuracy = f"{library.data['accuracy'][published][name]:.4f}"
            cycles = "/".join(map(whole, library.data["cycles"][published][name]))
        times = [
            " / ".join(reached(runs, goal) for goal in data["targets"] if runs) for runs in cells
        ]
        if any(cells) or (published and starts):
            rows.append([name, accuracy, *map(spread, cells), cycles, *times])
    return section(data["title"], "", head, rows)


def models_sent(library: Library, task: str) -> str:
    """Models sent per cycle, over all runs without faults."""
    rows = []
    for name, published in library.data["models_sent"]["published"].items():
        if runs := library.where(task, algorithm=name):
            rows.append([name, whole(published), spread(runs, "models", 1)])
    return section("Models sent per cycle", "", ["", "published", "measured"], rows)


def variants(library: Library, task: str) -> str:
    """Final accuracy; one table for each entry of `variants` in published.toml."""
    entries = [entry for entry in library.data["variants"] if entry["task"] == task]
    return paragraphs(*(_variant(library, entry) for entry in entries))


def _variant(library: Library, data: dict) -> str:
    """The table uses runs of only one length: that of the longest run outside the first column."""
    cases = {
        case: [
            library.where(data["task"], options | column["fields"]) for column in data["columns"]
        ]
        for case, options in data.get("cases", {"": {}}).items()
    }
    later = [run for columns in cases.values() for runs in columns[1:] for run in runs]
    cycles = max((run.cycles for run in later), default=0)
    rows = []
    for case, columns in cases.items():
        for name in library.algorithms:
            wanted = {"algorithm": name, "run.cycles": cycles}
            cells = [[run for run in runs if agrees(run.fields, wanted)] for runs in columns]
            if any(cells[1:]):
                rows.append([name + case, *map(spread, cells)])
    head = ["", *(column["title"] for column in data["columns"])]
    return section(data["title"], data["text"].format(cycles=cycles), head, rows)


def hub_sweep(library: Library, task: str) -> str:
    """Final accuracy by number of hubs, for clients that send to one or to several of them."""
    data = library.data["hub_sweep"]
    hub_count, fanout = data["free"]
    runs = longest(library.where(task, data["fields"], free=data["free"]))
    rows = []
    for hubs, alike in sorted(by(runs, lambda run: run.fields.get(hub_count, 0)).items()):
        fanouts = by(alike, lambda run: run.fields.get(fanout, 0))
        to_one = fanouts.pop(1, [])
        to_several = next(iter(fanouts.values()), [])
        cells = [spread(to_one), reached(to_one, data["target"])]
        rows.append([str(hubs), *cells, spread(to_several), reached(to_several, data["target"])])
    target = f"to {data['target']:.2f}"
    text = data["text"].format(cycles=runs[0].cycles if runs else 0)
    return section("Hub sweep", text, ["h", "s = 1", target, "s = h/2", target], rows)


# With faults: the published scenarios, in the order of published.toml.


def crashes(library: Library, task: str) -> str:
    """Final accuracy: one row per algorithm, one column per scenario."""
    data = library.data["crashes"]

    def cell(algorithm: str, scenario: str) -> str:
        runs = library.where(task, data["fields"], algorithm=algorithm, scenario=scenario)
        published = data["accuracy"].get(task, {}).get(scenario, {}).get(algorithm)
        return spread(runs) + (f" [{published:.4f}]" if published else "")

    tables = []
    for entry in data["tables"]:
        scenarios = [FAULT_FREE, *entry["scenarios"]] if entry["fault_free"] else entry["scenarios"]
        columns = [name for name in scenarios if library.where(task, data["fields"], scenario=name)]
        rows = [[name, *(cell(name, column) for column in columns)] for name in library.algorithms]
        if set(columns) - {FAULT_FREE}:
            tables.append(table(["", *columns], [row for row in rows if set(row[1:]) != {DASH}]))
    return paragraphs("## Crashes and loss", data["text"], *tables) if tables else ""


def death(library: Library, task: str) -> str:
    """Accuracy before and after the death of all hubs or servers."""
    data = library.data["death"]
    options = library.data["crashes"]["fields"]
    rows = []
    for name in library.algorithms:
        if runs := library.where(task, options, algorithm=name, scenario=data["scenario"]):
            quiet = library.where(task, options, algorithm=name)
            isolated = f"{100 * statistics.mean([run['alone'] for run in runs]):.0f} %"
            rows.append([name, spread(runs, "before"), spread(runs), spread(quiet), isolated])
    head = ["", "accuracy before", "final accuracy", "final accuracy without faults"]
    head.append("isolated nodes at the end")
    return section("Death of hubs and servers", data["text"], head, rows)


def churn(library: Library, task: str) -> str:
    """Final accuracy, and how much it dropped during churn."""
    data = library.data["churn"]
    published = data["published"].get(task, {})
    rows = []
    for algorithm in library.algorithms:
        for scenario in data["scenarios"]:
            if runs := library.where(task, algorithm=algorithm, scenario=scenario):
                known = published.get(scenario.removesuffix(" (new ids)"), {}).get(algorithm, [])
                measured = [spread(runs, name) for name in ("accuracy", "drop", "drop_settled")]
                rows.append([algorithm, scenario, "/".join(f"{x:.4f}" for x in known), *measured])
    drops = ["mean drop, all nodes", "mean drop, nodes older than a cycle"]
    head = ["", "scenario", "published: final/mean drop", "final", *drops]
    return section("Churn", data["text"], head, rows)
