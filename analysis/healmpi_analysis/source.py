"""Find runs and read them block by block: merged files, and the parts of unfinished runs.

    find(places)           paths of all runs
    open_source(path)      a Source; source.read("accuracy", 0, 100) returns an array

The modules in `results` open and check the files, join parts, and show every version in today's
form. Tables are read block by block, so memory is bounded for runs of any length.
"""

import contextlib
import contextvars
import fnmatch
import itertools
import math
import os
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import h5py
import numpy as np
import pandas as pd

from healmpi_analysis import results
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.files import stored_options
from healmpi_analysis.inherited_options import in_usual_sections
from healmpi_analysis.results import parts, peer_log, reader
from healmpi_analysis.results.integrity import DIGEST, FAULTS, Passed, damage_of, table_of
from healmpi_analysis.results.joining import Joined, joined
from healmpi_analysis.results.schema import FAULT_COLUMNS, OUTDATED, PART_SCHEMA, SCHEMA
from healmpi_analysis.results.scores import ACCURACY, StoredScore, all_goals, numbers_of, scores_of
from healmpi_analysis.results.upgrade import Upgraded

BLOCK_BYTES = 32 * 1024 * 1024
"""Approximate number of bytes of a file that are held in memory at a time."""

EPSILONS = ("epsilon", "epsilon_global")
"""Figures of merit of private runs. They are read, since it takes Opacus to compute them."""

HEALING = ("cycles_after_faults", "healed", "cycles_to_heal", "seconds_to_heal")
"""Figures of merit about the overlay after the last fault."""

RANK_FACTS = (
    "state", "first_node", "node_count", "cycles", "host", "wall_s", "startup_s", "tail_s", "cpu_capability", "cores", "threads", "binding",
    "incident",
)  # fmt: skip
"""Columns of /ranks that are read."""

_verifying = contextvars.ContextVar("verifying", default=True)


@contextlib.contextmanager
def verification(wanted: bool) -> Iterator[None]:
    """Set whether digests are checked when files are opened in this block.

    All other checks are always made.
    """
    token = _verifying.set(wanted)
    try:
        yield
    finally:
        _verifying.reset(token)


# Values that can be printed.


def text(value: Any) -> str:
    """Return a value of the file as text on one line, see results.printable."""
    return results.printable(value if isinstance(value, str | bytes) else str(value), None)


def printable(value: Any) -> Any:
    """Convert a value of a file to numbers and texts, also in lists and dictionaries."""
    if isinstance(value, dict):
        return {text(name): printable(one) for name, one in value.items()}
    if isinstance(value, (list, tuple)):
        return [printable(one) for one in value]
    if isinstance(value, (np.ndarray, np.generic)):
        return printable(value.tolist())
    return text(value) if isinstance(value, (str, bytes)) else value


# A run.


@dataclass(frozen=True, slots=True)
class Facts:
    """Properties of a run that are known before any table is read.

    complete: whether every rank finished.
    config: the complete configuration, nested.
    verdict: 'VALID', 'INVALID', or 'UNJUDGED' for parts; `reasons` explains it.
    kinds, phases: names along the last axis of the tables.
    model_kinds: those kinds whose messages contain a model.
    hub_count: 0 if the algorithm has no hubs, or no fixed number of them.
    title, scenario: as stored; the scenario is empty if unknown.
    run_id: identifies this execution; empty if unknown.
    scores: the scores of its task, the main one first.
    numbers: names of the numbers that its rule records.
    epsilons: the figures of merit in EPSILONS that it has; empty for parts.
    healing: the same for HEALING.
    """

    path: Path
    nodes: int
    ranks: int
    view_size: int
    hub_count: int
    complete: bool
    config: dict
    config_hash: str
    provenance: dict
    verdict: str
    reasons: tuple[str, ...]
    kinds: tuple[str, ...]
    model_kinds: tuple[str, ...]
    phases: tuple[str, ...]
    title: str
    scenario: str
    run_id: str = ""
    scores: tuple[StoredScore, ...] = (ACCURACY,)
    numbers: tuple[str, ...] = ()
    epsilons: dict[str, float] = field(default_factory=dict)
    healing: dict[str, float] = field(default_factory=dict)

    @property
    def goals(self) -> tuple[str, ...]:
        """Target values of the main score. Reports show when each was reached."""
        return all_goals(self.scores[0], self.config.get("task", {}).get("goals", ()))


class Source:
    """One run, open for reading; a context manager. Its methods raise AnalysisError.

    root: the contents of a merged file, or parts that are joined like one.
    close: closes the files. It may be called twice.
    passed: the tables of /cycles whose digests are computed while they are read.
    is_pending: whether `check_passed` completes the checks of the file.
    cycles: int [C], the recorded cycles in ascending order.
    """

    def __init__(self, path: Path, root: Upgraded | Joined, close: Callable[[], None]):
        self._path, self._root, self.close = path, root, close
        self.passed: dict[str, Passed] = {}
        self.is_pending = False
        self.cycles = self._table("cycles", "cycle").astype(np.int64)
        with damage_of(path):
            self.facts = _facts(path, root)

    def __enter__(self) -> Source:
        return self

    def __exit__(self, *_) -> None:
        self.close()

    def _table(self, group: str, name: str, rows: slice = slice(None)) -> np.ndarray:
        with damage_of(self._path, f"/{group}/{name}"):
            return self._root[group][name][rows]

    def read(self, name: str, start: int, stop: int) -> np.ndarray:
        """Read rows [start, stop) of a table of /cycles with a column per node.

        Shape: [cycles, nodes] or [cycles, nodes, kinds or phases or scores].
        """
        block = self._table("cycles", name, slice(start, stop))
        if name in self.passed:
            self.passed[name].add(start, block)
        return block

    def check_passed(self) -> None:
        """Check the digests of the tables in `passing` (see open_source) after reading them."""
        for name, passed in self.passed.items():
            with damage_of(self._path, f"/cycles/{name}"):
                passed.check()
        if self.is_pending:
            reader.once(self._path, reader.CHECKED[True], lambda: None)

    def times(self) -> np.ndarray | None:
        """Return the simulated seconds at the end of each cycle, float [cycles].

        None if time was not simulated.
        """
        found = self._table("cycles", "time_s")
        return None if np.isnan(found).all() else found

    def common_hubs(self) -> np.ndarray | None:
        """Return how many ids are in the views of all live nodes, int [cycles].

        None if it was not recorded.
        """
        found = self._table("cycles", "common_hubs")
        return found if (found >= 0).all() else None

    def disturbed(self) -> np.ndarray:
        """Return whether the network had a partition or lost messages, bool [cycles]."""
        return self._table("cycles", "disturbed") > 0

    def class_accuracy(self) -> np.ndarray | None:
        """Return the accuracy on the test samples of each class, float [cycles, classes].

        It is the mean over evaluated nodes. None for parts.
        """
        is_there = "class_accuracy" in self._root["cycles"]
        return self._table("cycles", "class_accuracy") if is_there else None

    def view_cycles(self) -> np.ndarray:
        """Return the cycles whose views were recorded, int [V].

        A static topology has only one.
        """
        return self._table("overlay", "cycle").astype(np.int64)

    def views(self, index: int) -> np.ndarray:
        """Return the recorded views with this index, int [nodes, slots]; -1: empty."""
        return self._table("overlay", "views", slice(index, index + 1))[0]

    def faults(self) -> pd.DataFrame:
        """Return the faults in order of time: cycle, tick, node (-1: none), kind, detail."""
        return pd.DataFrame(self._columns("faults", [column.name for column in FAULT_COLUMNS]))

    def rank_table(self) -> pd.DataFrame:
        """Return one row per rank with the recorded columns of RANK_FACTS; `state` is text."""
        with damage_of(self._path, "/ranks"):
            group = self._root["ranks"]
            columns = self._columns("ranks", [name for name in RANK_FACTS if name in group])
            columns["state"] = [text(group.attrs["states"][index]) for index in columns["state"]]
        return pd.DataFrame(columns, pd.RangeIndex(len(columns["state"]), name="rank"))

    def _columns(self, group: str, names: Sequence[str]) -> dict[str, Any]:
        return {name: _plain_column(self._table(group, name)) for name in names}

    def figures(self, names: Sequence[str]) -> dict[str, float]:
        """Return those of these figures of merit that the file has stored."""
        with damage_of(self._path, "/summary"):
            summary = self._root["summary"]
            return {name: float(summary[name][()]) for name in names if name in summary}

    def notes(self) -> list[str]:
        """Return the stored remarks that do not affect the verdict."""
        with damage_of(self._path, "/summary"):
            return [text(note) for note in self._root["summary"].attrs.get("notes", ())]

    def model_bytes(self) -> int | None:
        """Return the size of a model. None unless the run has `results.headline`."""
        is_there = "model_bytes" in self._root["ranks"]
        return int(self._table("ranks", "model_bytes")[0]) if is_there else None

    def models(self) -> h5py.Dataset | None:
        """Return the final models, float32 [nodes, parameters], not yet read.

        None if they were not saved, and for parts.
        """
        with damage_of(self._path, "/models"):
            return self._root.get("models", {}).get("parameters")

    def blocks(self, names: Sequence[str]) -> Iterator[tuple[int, int]]:
        """Yield ranges of rows for which these tables together take about BLOCK_BYTES."""
        with damage_of(self._path, "/cycles"):
            of_node = sum(math.prod(self._root["cycles"][name].shape[2:]) for name in names)
        row_bytes = 8 * self.facts.nodes * of_node
        step = max(1, BLOCK_BYTES // max(1, row_bytes))
        # A power of two, like the chunks of the files, so that no chunk is decompressed twice.
        step = 1 << (step.bit_length() - 1)
        for start in range(0, len(self.cycles), step):
            yield start, min(len(self.cycles), start + step)


def open_source(path: Path | str, passing: Collection[str] = ()) -> Source:
    """Open the run at this path: a merged file or a folder of parts. Raises AnalysisError.

    passing: tables of /cycles that the caller will read from the first to the last row. Their
    digests are computed while reading, and `check_passed` compares them. All other digests are
    checked here.
    """
    path = Path(path)
    merged = path.with_name(path.name.removesuffix(".parts"))
    if path.is_dir():
        try:
            return _open_parts(path)
        except AnalysisError:
            # The run may have finished in the meantime, and its parts have been merged.
            if path.exists() or not merged.is_file():
                raise
    return _open_file(path if path.exists() else merged, passing)


def open_merged(path: Path) -> h5py.File:
    """Open a merged file after all checks, see reader.open_results. Raises AnalysisError."""
    return reader.open_results(path, _verifying.get())


def _facts(path: Path, root: Upgraded | Joined) -> Facts:
    attrs, cycles, summary = root.attrs, root["cycles"], root["summary"]
    kinds, phases = (tuple(map(text, cycles[name][:])) for name in ("kind", "phase"))
    stored = stored_options.read(table_of(root["config"].attrs["json"]))
    config, provenance = in_usual_sections(stored, printable(root["provenance"].attrs))
    return Facts(
        path=path,
        nodes=int(attrs["nodes"]),
        ranks=int(attrs["ranks"]),
        view_size=int(attrs["view_size"]),
        hub_count=int(attrs["hub_count"]),
        complete=bool(attrs["complete"]),
        provenance=provenance,
        verdict=summary.attrs["verdict"],
        reasons=tuple(map(text, summary.attrs["reasons"])),
        kinds=kinds,
        model_kinds=tuple(itertools.compress(kinds, cycles["carries_model"][:])),
        phases=phases,
        title=text(attrs["title"]),
        scenario=text(root["faults"].attrs["scenario"]),
        run_id=text(attrs["run_id"]),
        scores=tuple(map(_printable_score, scores_of(cycles))),
        numbers=tuple(map(text, numbers_of(cycles))),
        epsilons={name: float(summary[name][()]) for name in EPSILONS if name in summary},
        healing={name: float(summary[name][()]) for name in HEALING if name in summary},
        config=printable(config),
        config_hash=stored_options.config_hash(stored),
    )


def _printable_score(score: StoredScore) -> StoredScore:
    return score._replace(name=text(score.name), unit=text(score.unit))


def _plain_column(values: np.ndarray) -> np.ndarray | list[str]:
    return [text(value) for value in values] if values.dtype.kind in "SO" else values


def _open_file(path: Path, passing: Collection[str]) -> Source:
    verify = _verifying.get()
    opened = contextlib.ExitStack()
    with reader.closed_on_error(opened):
        file = opened.enter_context(reader.open_unchecked(path))
        if (root := reader.root_as_written(path, file)) is not None:
            return Source(path, Upgraded(root), opened.close)
        root = reader.checked_root(path, file, verify, [f"/cycles/{name}" for name in passing])
        source = Source(path, Upgraded(root), opened.close)
        if verify and not reader.is_known(path, reader.CHECKED[True]):
            source.is_pending = True
            worker = opened.enter_context(ThreadPoolExecutor(1))
            cycles = root.member("cycles")
            for name in passing:
                if name in cycles.names and DIGEST in cycles.member(name).attrs:
                    source.passed[name] = Passed(cycles.member(name), worker)
    return source


_OWN_FILES = 64
"""Number of files that this process opens besides results: libraries, fonts, output."""


def _open_parts(folder: Path) -> Source:
    """Open the parts of an unfinished run, up to the last cycle that all readable parts contain."""
    files = parts.part_files(folder)
    if not files:
        raise AnalysisError(
            f"{folder} contains no parts of a run (rank-*.h5); name a results file, a folder "
            "with results files, or OUT.h5.parts"
        )
    reader.allow_open_files(len(files) + _OWN_FILES)
    run = parts.collect_for_reading(folder, _verifying.get())
    damage = [f"{path} {what}" for path, what in [*run.damage.values(), *run.nobodys]]
    with reader.closed_on_error(run.file), damage_of(folder):
        root = joined(run)
        root.attrs["complete"] = False
        root["summary"] = Joined({}, {"verdict": "UNJUDGED", "reasons": (_state(run), *damage)})
        return Source(folder, root, run.file.close)


def _state(run: parts.Run) -> str:
    if any(part.written for part in run.parts):
        known = f"complete up to cycle {run.last_cycle}" if len(run.cycles) else ""
        return f"being written, {known or 'no complete cycle yet'}"
    known = f"parts of {len(run.parts)} of {len(run.states)} ranks"
    finished = sum(part.finished for part in run.parts)
    return f"{known}, {finished} finished; not merged, so there is no verdict"


# Find runs.

_SUFFIXES = (".h5", ".hdf5", ".hdf")
"""A file with such a name is reported, not skipped, if it is not HDF5."""

_SCHEMAS = (SCHEMA, PART_SCHEMA)


class Found(NamedTuple):
    """The paths of runs, and those of the HDF5 files beside them that are not healmpi results."""

    paths: list[Path]
    foreign: list[Path]


def find_sources(places: Sequence[Path]) -> list[Path]:
    """Return the paths of all runs in files and folders; see `find`."""
    return find(places).paths


def find(places: Sequence[Path]) -> Found:
    """Find all runs in files and folders, each once. Those of a folder are sorted by name.

    Folders are searched to any depth, and links are followed. A folder OUT.h5.parts counts if
    OUT.h5 does not exist. Raises AnalysisError if a place does not exist, or if nothing is found.
    """
    named = dict.fromkeys(_existing(Path(place)) for place in places)
    found = Found([], [])
    for path in _candidates(named):
        is_foreign = path not in named and path.is_file() and _is_foreign(path)
        (found.foreign if is_foreign else found.paths).append(path)
    if not found.paths:
        raise AnalysisError(f"found no healmpi results file in {', '.join(map(str, places))}")
    return found


def find_peer_logs(places: Sequence[Path]) -> list[Path]:
    """Return all files, each once, if there are logs of peers among them and no runs; else none.

    Raises AnalysisError if a place does not exist, or if a log is named beside runs.
    """
    named = [_existing(Path(place)) for place in places]
    paths = _candidates(named)
    run = next(filter(_has_results, paths), None)
    if run is None:
        return paths if any(map(peer_log.is_peer_log, paths)) else []
    if log := next(filter(peer_log.is_peer_log, named), None):
        raise AnalysisError(f"{reader.only_a_log(log)}, without runs such as {run}")
    return []


def _has_results(path: Path) -> bool:
    try:
        return path.is_dir() or reader.schema_of(path) in _SCHEMAS
    except (AnalysisError, *FAULTS):
        return False


def _existing(place: Path) -> Path:
    """Return `place` or, if it does not exist, the folder of parts PLACE.parts."""
    folder = place.parent / f"{place.name}.parts"
    if not place.exists() and folder.is_dir():
        place = folder
    if not place.exists():
        raise AnalysisError(
            f"{place} does not exist; name a results file, a folder with results files, or "
            "OUT.h5.parts"
        )
    return place


def _is_foreign(path: Path) -> bool:
    """Whether this is an intact HDF5 file, but not one of healmpi. Raises Unreachable."""
    try:
        return reader.has_signature(path) and reader.schema_of(path) not in _SCHEMAS
    except FAULTS:
        # The file is damaged. The error is reported when it is read.
        return False


def _candidates(places: Iterable[Path]) -> list[Path]:
    """Return the files and folders that may be runs, each once."""
    paths: dict[str, Path] = {}
    for place in places:
        is_run = not place.is_dir() or parts.part_files(place) or place.name.endswith(".parts")
        for path in [place] if is_run else sorted(_walk(place, set())):
            paths.setdefault(os.path.realpath(path), path)
    return list(paths.values())


def _is_set_aside(folder: Path) -> bool:
    """Whether a suite keeps trials or outdated runs in this folder. It is read only if it is named."""
    has_trials = folder.name == "tuning" and folder.with_name("tuned.toml").exists()
    return has_trials or fnmatch.fnmatch(folder.name, f"{OUTDATED}????????-??????")


def _walk(folder: Path, seen: set[str]) -> Iterator[Path]:
    """Yield files that look like HDF5, and folders of unmerged parts, to any depth.

    seen: real paths of the folders visited so far, to stop at circular links.
    """
    real = os.path.realpath(folder)
    if real in seen:
        return
    seen.add(real)
    try:
        entries = sorted(folder.iterdir())
    except OSError as error:
        raise AnalysisError(f"{folder} cannot be searched ({error.strerror})") from None
    for entry in entries:
        if entry.is_file() and (entry.suffix in _SUFFIXES or reader.has_signature(entry)):
            yield entry
        elif entry.is_dir() and entry.name.endswith(".parts"):
            merged = entry.with_name(entry.name.removesuffix(".parts"))
            if parts.part_files(entry) and not merged.exists():
                yield entry
        elif entry.is_dir() and not _is_set_aside(entry):
            yield from _walk(entry, seen)
