"""Load any number of runs into one xarray Dataset or pandas frame.

The values are per cycle, summed or averaged over nodes, so that a thousand runs fit into memory.
`nodes` loads one run node by node.
"""

from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

import numpy as np
import pandas as pd
import xarray

from healmpi_analysis import metrics
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.groups import group_records
from healmpi_analysis.records import Record, read_all
from healmpi_analysis.results.curves import RULE
from healmpi_analysis.series import UNITS, column_of
from healmpi_analysis.source import open_source, verification

Places = str | Path | Iterable[str | Path]

# fmt: off
_NODE_TABLES = (
    "own_accuracy", "loss", "train_loss", "trained", "alive", "is_hub", "incarnation", "staleness", "model_crc32",
)
# fmt: on


def load(places: Places, *, quiet: bool = True, verify: bool = True) -> xarray.Dataset:
    """Load all runs in files and folders.

    Dimensions: run, cycle (union over all runs), kind, phase.

    Variables:
    - the columns of records.Record.series, [run, cycle], float64, with the attribute `unit`; nan if
      a run lacks the cycle or has a different main score
    - kind_messages, kind_bytes: sent, [run, cycle, kind]
    - phase_seconds: mean over ranks, [run, cycle, phase]

    Coordinates along run: path, label, algorithm, scenario, seed, nodes, ranks, hub_count, verdict,
    complete, and each option by its name, such as 'learner.optimizer'. Lists are JSON text. An
    option that a run does not have is None.

    - quiet: no progress bar
    - verify: check the digests of each file

    Raises AnalysisError for the first unreadable file.
    """
    records = records_of(places, quiet, verify)
    cycles = np.unique(np.concatenate([record.cycles for record in records]))
    rows = [np.searchsorted(cycles, record.cycles) for record in records]
    units = {name: unit for record in records for name, unit in record.score_units.items()}
    numbers = {RULE + name: "1" for record in records for name in record.facts.numbers}
    variables = {}
    for name, unit in (units | UNITS | numbers).items():
        table = np.full((len(records), len(cycles)), np.nan)
        for mine, places, record in zip(table, rows, records, strict=True):
            if name in record.series:
                mine[places] = record.series[name]
        variables[name] = xarray.Variable(("run", "cycle"), table, {"unit": unit})
    coordinates: dict = {"run": np.arange(len(records)), "cycle": cycles}
    for name, dimension, unit in (
        ("kind_messages", "kind", "message"),
        ("kind_bytes", "kind", "B"),
        ("phase_seconds", "phase", "s"),
    ):
        known = [getattr(record.facts, f"{dimension}s") for record in records]
        names = list(dict.fromkeys(one for mine in known for one in mine))
        table = np.full((len(records), len(cycles), len(names)), np.nan)
        for mine, places, record, own in zip(table, rows, records, known, strict=True):
            columns = np.array([names.index(one) for one in own], int)
            mine[np.ix_(places, columns)] = getattr(record, name)
        variables[name] = xarray.Variable(("run", "cycle", dimension), table, {"unit": unit})
        coordinates[dimension] = names
    return xarray.Dataset(
        variables,
        coordinates | {name: ("run", values) for name, values in _run_columns(records).items()},
    )


def frame(places: Places, *, quiet: bool = True, verify: bool = True) -> pd.DataFrame:
    """Load all runs as a frame with one row per run and cycle, and the configuration as columns."""
    records = records_of(places, quiet, verify)
    known = pd.DataFrame(_run_columns(records)).rename_axis("run").reset_index()
    series = [record.series.reset_index().assign(run=index) for index, record in enumerate(records)]
    return pd.concat(series, ignore_index=True).merge(known, on="run")


def runs(places: Places, *, quiet: bool = True, verify: bool = True) -> pd.DataFrame:
    """Load one row per run: figures of merit and configuration."""
    records = records_of(places, quiet, verify)
    figures = {
        "seconds": metrics.seconds,
        "wall_s": metrics.wall_seconds,
        "cycles_per_s": metrics.cycles_per_second,
        "messages_per_cycle": metrics.messages_per_cycle,
        "model_messages_per_cycle": metrics.model_messages_per_cycle,
        "bytes_per_cycle": metrics.bytes_per_cycle,
        "kept_share": metrics.kept_share,
        "consensus_distance": metrics.consensus_distance,
    }
    columns = {name: [figure(record) for record in records] for name, figure in figures.items()}
    for name in dict.fromkeys(name for record in records for name in record.facts.epsilons):
        columns[name] = [record.facts.epsilons.get(name, np.nan) for record in records]
    about = _run_columns(records)
    scores = pd.DataFrame([_score_columns(record, {*columns, *about}) for record in records])
    return pd.concat([scores, pd.DataFrame(columns | about)], axis=1).rename_axis("run")


def _score_columns(record: Record, others: Collection[str]) -> dict[str, float]:
    """Return the last score of a run, and the cycles in which it reached its goals.

    others: names of the other columns, which the column of the score must not clash with.
    """
    finals = {}
    for run in (record.judged_by(""), record):
        finals[column_of(run.score, others)] = metrics.last_score(run.held)
        finals |= {run.column(): metrics.last_score(run)} if run.is_averaged else {}
    return finals | {
        f"cycles_to_{goal}": metrics.cycles_to(record, float(goal)) for goal in record.facts.goals
    }


def nodes(path: str | Path, *, verify: bool = True) -> xarray.Dataset:
    """Load one run node by node: accuracy, loss, alive, is_hub and others, [cycle, node].

    docs/reference.md describes them under /cycles. Properties of the run and its configuration are
    attributes. A run with 1000 nodes and 1000 cycles takes 30 MB. Raises AnalysisError.
    """
    records = records_of(path, True, verify)
    if len(records) > 1:
        raise AnalysisError(
            f"{path} contains {len(records)} runs; name a single file or folder OUT.h5.parts"
        )
    with verification(verify), open_source(records[0].path) as source:
        size, cycles = source.facts.nodes, source.cycles
        names = ["scores", "rule_numbers", "accuracy", *_NODE_TABLES]
        tables = {name: source.read(name, 0, len(cycles)) for name in names}
        scores, numbers = tables.pop("scores"), np.moveaxis(tables.pop("rule_numbers"), 2, 0)
        tables |= zip((RULE + name for name in source.facts.numbers), numbers, strict=True)
        if scores.shape[2]:
            # The table `accuracy` is only filled for tasks without other scores.
            del tables["accuracy"]
            names = [column_of(score, _NODE_TABLES) for score in source.facts.scores]
            tables = dict(zip(names, np.moveaxis(scores, 2, 0), strict=True)) | tables
    for name in ("trained", "alive", "is_hub"):
        tables[name] = tables[name] != 0
    about = {name: values[0] for name, values in _run_columns(records).items()}
    about = {name: "" if value is None else value for name, value in about.items()}
    return xarray.Dataset(
        {name: (("cycle", "node"), table) for name, table in tables.items()},
        {"cycle": cycles, "node": np.arange(size)},
        {name: int(one) if isinstance(one, bool) else one for name, one in about.items()},
    )


def records_of(places: Places, quiet: bool = True, verify: bool = True) -> list[Record]:
    """Read all runs in files and folders, each once.

    Raises AnalysisError for the first unreadable file.
    """
    given = [places] if isinstance(places, (str, Path)) else places
    with verification(verify):
        reading = read_all([Path(place) for place in given], quiet=quiet)
    if reading.refused:
        raise reading.error()
    return reading.records


def _run_columns(records: Sequence[Record]) -> dict[str, list]:
    """Return properties and configuration of each run, as columns."""
    labels = {run.path: group.label for group in group_records(records) for run in group.runs}
    columns: dict[str, list] = {
        "path": [str(record.path) for record in records],
        "label": [labels[record.path] for record in records],
    }
    for name in ("algorithm", "scenario", "seed"):
        columns[name] = [getattr(record, name) for record in records]
    for name in ("nodes", "ranks", "hub_count", "verdict", "complete"):
        columns[name] = [getattr(record.facts, name) for record in records]
    for name in dict.fromkeys(name for record in records for name in record.config):
        columns[name] = [record.config.get(name) for record in records]
    return columns
