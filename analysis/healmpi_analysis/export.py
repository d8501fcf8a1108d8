"""The command `healmpi-report export`: write the values of each cycle for other tools.

CSV: one file per run, one row per cycle. TensorBoard: one folder per run for `tensorboard --logdir
FOLDER`; each step is a cycle and is stamped with the wall time at which it ended. This format needs
the package `tensorboard`.
"""

import contextlib
import datetime
import importlib.util
import math
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pandas as pd

from healmpi_analysis import escaping, metrics
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.folder import Folder
from healmpi_analysis.records import Record, read_all
from healmpi_analysis.results.scores import ACCURACY

MANIFEST = ".healmpi-export"
_SECTIONS = {
    "accuracy": ("accuracy", "averaged", "own", "mean", "class"),
    "traffic": ("messages", "bytes", "kind", "model", "sent", "link", "hub", "other"),
    "rule": ("rule",),
    "time": ("seconds", "elapsed", "wall", "phase"),
}
"""TensorBoard section -> first words of the names of its columns. Scores other than accuracy go
into 'score', and all remaining columns into 'nodes'."""


def export(
    places: Sequence[Path], out: Path, *, kind: str = "csv", quiet: bool = True
) -> tuple[list[Path], list[tuple[Path, str]]]:
    """Write every run in `places` into the folder `out`, including runs that are not VALID.

    Returns (written files or folders, (path, reason) of unreadable files). Raises AnalysisError if
    there is nothing to read, if `out` cannot be written, or if the package for the format is
    missing.
    """
    if kind == "tensorboard" and importlib.util.find_spec("tensorboard") is None:
        raise AnalysisError(
            "the format tensorboard needs the package tensorboard; install it, or use --format csv"
        )
    folder = Folder(out, MANIFEST)
    reading = read_all(places, quiet=quiet)
    if not reading.records:
        raise reading.error()
    named = zip(names(reading.records), reading.records, strict=True)
    with folder:
        written = [_save(folder, name, record, kind) for name, record in named]
        folder.swap()
    return written, reading.refused


def _save(folder: Folder, name: str, record: Record, kind: str) -> Path:
    table = series(record)
    if kind == "csv":
        folder.save(f"{name}.csv", escaping.csv(table.reset_index()).encode())
        return folder.out / f"{name}.csv"
    with folder.scratch() as place:
        _write_events(place, table.rename(columns=_tags(record, table)), started(record))
        for path in sorted(place.iterdir()):
            folder.save(f"{name}/{path.name}", path.read_bytes())
    return folder.out / name


def names(records: Sequence[Record]) -> list[str]:
    """Name each run after its file; if names are not unique, after its folders as well."""
    for depth in range(1, max(len(record.path.absolute().parts) for record in records)):
        found = [_name(record.path, depth) for record in records]
        if len(set(found)) == len(found):
            return found
    return [f"{number}-{name}" for number, name in enumerate(found, 1)]


def _name(path: Path, depth: int) -> str:
    _root, *folders, file = path.absolute().parts
    stem = file.removesuffix(".parts").removesuffix(".h5").removesuffix(".hdf5")
    return "-".join([*folders, stem][-depth:])


def series(record: Record) -> pd.DataFrame:
    """Return the values of a run, with the index `cycle`.

    Columns: the quantities of Record.series, sent_bytes (cumulative), kind_messages_NAME,
    kind_bytes_NAME, phase_seconds_NAME and, if recorded, class_accuracy_N.
    """
    columns = {"sent_bytes": metrics.sent_bytes(record).to_numpy()}
    for what, suffixes in (
        ("kind_messages", record.facts.kinds),
        ("kind_bytes", record.facts.kinds),
        ("phase_seconds", record.facts.phases),
        ("class_accuracy", range(record.class_accuracy.shape[1])),
    ):
        values = getattr(record, what).T
        columns |= {f"{what}_{one}": row for one, row in zip(suffixes, values, strict=True)}
    kept = record.series.drop(columns="hub_set")  # not a quantity
    more = pd.DataFrame(columns, index=record.series.index)
    return pd.concat([kept.loc[:, kept.notna().any()], more], axis=1)


def started(record: Record) -> float:
    """Return the start of the run in seconds since 1970; 0 if unknown."""
    text = str(record.facts.provenance.get("started", ""))
    try:
        return datetime.datetime.fromisoformat(text).timestamp()
    except ValueError:
        return 0.0


# TensorBoard.


def _tags(record: Record, table: pd.DataFrame) -> dict[str, str]:
    """Return the tag of each column: 'accuracy/accuracy_std', 'score/perplexity'."""
    sections = {word: section for section, words in _SECTIONS.items() for word in words}
    found = {
        name: f"{sections.get(name.partition('_')[0], 'nodes')}/{name}" for name in table.columns
    }
    if record.facts.scores != (ACCURACY,):
        found |= {name: f"score/{name}" for name in record.score_units}
    return found


def _write_events(place: Path, table: pd.DataFrame, start: float) -> None:
    """Write all finite values, cycle by cycle. start: of the run, in seconds since 1970."""
    from tensorboard.compat.proto.event_pb2 import Event
    from tensorboard.compat.proto.summary_pb2 import Summary
    from tensorboard.summary.writer.event_file_writer import EventFileWriter

    with contextlib.closing(EventFileWriter(str(place))) as writer:
        for cycle, row in zip(table.index, table.to_numpy(np.float64), strict=True):
            wall_time = start + float(table["time/wall_elapsed"][cycle])
            for tag, value in zip(table.columns, row.tolist(), strict=True):
                if math.isfinite(value):
                    summary = Summary(value=[Summary.Value(tag=tag, simple_value=value)])
                    writer.add_event(Event(wall_time=wall_time, step=int(cycle), summary=summary))
