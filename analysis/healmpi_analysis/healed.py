"""Whether the overlay healed after the last fault, and how soon: a table, and a sentence for a run.

A run has healed once its live nodes are connected and agree on their hubs. The figures are read from
its file, so runs of healmpi up to 0.7.0 and unfinished ones have none.
"""

import statistics
from collections.abc import Sequence
from typing import Any

import pandas as pd

from healmpi_analysis.formatting import Table, TwoLines, extent, pivoted, plural, short
from healmpi_analysis.records import Record
from healmpi_analysis.study.settings import Setting

TITLE = "From the end of the last fault until all live nodes are connected and agree on their hubs"

_UNTIL_THE_END = "faults last until the end"


def table(settings: Sequence[Setting]) -> Table:
    """Return a row for each algorithm, and a column for each setting with faults."""
    texts: dict[tuple[str, str], str] = {}
    for setting in settings:
        for group in setting.groups:
            if runs := [run for run in group.one_of_each_seed if run.facts.healing]:
                texts[group.variant, setting.name] = _of_seeds(runs)
    rows: list[dict[str, Any]] = [
        {"task": setting.task, "setting": setting.name, "algorithm": group.variant}
        | {"seed": run.seed, **run.facts.healing}
        for setting in settings
        for group in setting.groups
        for run in group.one_of_each_seed
        if run.facts.healing
    ]
    note = "Median and range of the seeds that healed. 1 cycle: by the end of the first one."
    return pivoted("healed", TITLE, note, texts, pd.DataFrame(rows))


def _of_seeds(runs: Sequence[Record]) -> str:
    measured = [run.facts.healing for run in runs if "healed" in run.facts.healing]
    healed = [figures for figures in measured if figures["healed"]]
    if not measured:
        return _UNTIL_THE_END
    if not healed:
        waited = extent([figures["cycles_after_faults"] for figures in measured], "g")
        return TwoLines("never", f"(in {waited} cycles)")
    cycles = [figures["cycles_to_heal"] for figures in healed]
    seconds = [figures["seconds_to_heal"] for figures in healed if "seconds_to_heal" in figures]
    text = _duration(statistics.median(cycles), statistics.median(seconds) if seconds else None)
    if len(healed) < len(measured):
        return TwoLines(
            text, f"(never with {len(measured) - len(healed)} of {len(measured)} seeds)"
        )
    return TwoLines(text, f"({extent(cycles, 'g')})") if min(cycles) < max(cycles) else text


def _duration(cycles: float, seconds: float | None) -> str:
    text = "1 cycle" if cycles == 1 else f"{cycles:g} cycles"
    return text if seconds is None else f"{text}, {short(seconds)} s"


def sentence(run: Record) -> str:
    """Say whether a run has healed; '' if that was not measured."""
    figures = run.facts.healing
    if "healed" not in figures:
        return ""
    if not figures["healed"]:
        cycles = plural(int(figures["cycles_after_faults"]), "cycle")
        return f"The overlay did not heal in the {cycles} after the last fault."
    took = _duration(figures["cycles_to_heal"], figures.get("seconds_to_heal"))
    return f"After the last fault, the overlay healed in {took}."
