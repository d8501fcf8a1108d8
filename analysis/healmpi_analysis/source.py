"""Find runs and read them block by block: merged files, and the parts of unfinished runs.

    find(places)           paths of all runs
    open_source(path)      a Source; source.read("accuracy", 0, 100) returns an array

The modules in `results` open and check the files. Opening a run reads only names, attributes and
digests, so memory is bounded for runs of any length.
"""

from __future__ import annotations

import contextlib
import contextvars
import hashlib
import os
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

import h5py
import numpy as np
import pandas as pd

from healmpi_analysis import results
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.results import parts, peer_log, reader
from healmpi_analysis.results.integrity import FAULTS, Passed, Wrong, damage_of, table_of
from healmpi_analysis.results.schema import (
    CYCLE_COLUMNS,
    FAULT_COLUMNS,
    PART_SCHEMA,
    PHASES,
    RANK_STATES,
    SCHEMA,
    column,
)
from healmpi_analysis.results.scores import ACCURACY, StoredScore, all_goals, scores_of

BLOCK_BYTES = 32 * 1024 * 1024
"""Approximate number of bytes of a file that are held in memory at a time."""

EPSILONS = ("epsilon", "epsilon_global")
"""Figures of merit of private runs. They are read, since it takes Opacus to compute them."""

RANK_FACTS = (
    "state", "first_node", "node_count", "cycles", "host", "wall_s", "startup_s", "tail_s", "cpu_capability", "cores", "threads", "binding",
    "incident",
)  # fmt: skip
"""Columns of /ranks that are read."""

TEXT_FACTS = ("host", "cpu_capability", "binding", "incident")

TABLES = tuple(one.name for one in CYCLE_COLUMNS)
"""Tables of /cycles with a column per node."""

BY_KIND = tuple(one.name for one in CYCLE_COLUMNS if one.dims[-1] == "kind")
"""Tables of /cycles whose last axis is the kind of message."""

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
    title, scenario: as stored; empty before schema 1.2.
    run_id: identifies this execution; empty if unknown.
    changed: the options that are not at their default, nested; None if unknown.
    scores: the scores of its task, the main one first.
    epsilons: the figures of merit in EPSILONS that it has; empty for parts.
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
    changed: dict | None = None
    scores: tuple[StoredScore, ...] = (ACCURACY,)
    epsilons: dict[str, float] = field(default_factory=dict)

    @property
    def goals(self) -> tuple[str, ...]:
        """Target values of the main score. Reports show when each was reached."""
        return all_goals(self.scores[0], self.config.get("task", {}).get("goals", ()))


class Source(Protocol):
    """One run, open for reading; a context manager.

    cycles: int [C], the recorded cycles in ascending order.
    """

    facts: Facts
    cycles: np.ndarray

    def __enter__(self) -> Source:
        return self

    def __exit__(self, *_) -> None:
        self.close()

    def close(self) -> None:
        """Close all files. May be called twice."""

    def check_passed(self) -> None:
        """Check the digests of the tables in `passing` (see open_source) after reading them.

        Raises Damage.
        """
        return

    def has(self, name: str) -> bool:
        """Whether /cycles has this table."""

    def read(self, name: str, start: int, stop: int) -> np.ndarray:
        """Read rows [start, stop) of a table of /cycles.

        Shape: [cycles, nodes] or [cycles, nodes, kinds or phases].
        """

    def times(self) -> np.ndarray | None:
        """Return the simulated seconds at the end of each cycle, float [cycles].

        None if time was not simulated.
        """

    def common_hubs(self) -> np.ndarray | None:
        """Return how many ids are in the views of all live nodes, int [cycles].

        None if it was not recorded.
        """
        return None

    def class_accuracy(self) -> np.ndarray | None:
        """Return the accuracy on the test samples of each class, float [cycles, classes].

        It is the mean over evaluated nodes. None if it was not recorded.
        """
        return None

    def view_cycles(self) -> np.ndarray:
        """Return the cycles whose views were recorded, int [V].

        A static topology has only one.
        """

    def views(self, index: int) -> np.ndarray:
        """Return the recorded views with this index, int [nodes, slots]; -1: empty."""

    def faults(self) -> pd.DataFrame:
        """Return the faults in order of time: cycle, tick, node (-1: none), kind, detail."""

    def rank_table(self) -> pd.DataFrame:
        """Return one row per rank with the recorded columns of RANK_FACTS; `state` is text."""

    def models(self) -> h5py.Dataset | None:
        """Return the final models, float32 [nodes, parameters], not yet read.

        None if they were not saved.
        """
        return None

    def blocks(self, names: Sequence[str]) -> Iterator[tuple[int, int]]:
        """Yield ranges of rows for which these tables together take about BLOCK_BYTES."""
        row_bytes = sum(8 * self.facts.nodes * self._width(name) for name in names)
        step = max(1, BLOCK_BYTES // max(1, row_bytes))
        # A power of two, like the chunks of the files, so that no chunk is decompressed twice.
        step = 1 << (step.bit_length() - 1)
        for start in range(0, len(self.cycles), step):
            yield start, min(len(self.cycles), start + step)

    def _width(self, name: str) -> int:
        if name == "seconds":
            return len(self.facts.phases)
        if name in ("scores", "averaged_scores"):
            return len(self.facts.scores)
        return len(self.facts.kinds) if name in BY_KIND else 1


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
            return PartsSource(path)
        except AnalysisError:
            # The run may have finished in the meantime, and its parts have been merged.
            if path.exists() or not merged.is_file():
                raise
    return FileSource(path if path.exists() else merged, passing)


def open_merged(path: Path, later: Collection[str] = ()) -> h5py.File:
    """Open a merged file after all checks, see reader.open_results. Raises AnalysisError."""
    return reader.open_results(path, _verifying.get(), later=later, ranges=False)


def _config_facts(config: h5py.AttributeManager, stored_hash: str) -> dict[str, Any]:
    """Return the fields of Facts that come from the group /config.

    config_hash is the hash that `healmpi run --dry-run` prints. Older files have only the hash of
    all options, which is used instead.
    """
    changed = config.get("changed")
    hashed = changed and hashlib.sha256(changed.encode()).hexdigest()[:16]
    return {
        "config": printable(table_of(config["json"])),
        "config_hash": hashed or stored_hash,
        "changed": None if changed is None else printable(table_of(changed)),
    }


def _printable_score(score: StoredScore) -> StoredScore:
    return score._replace(name=text(score.name), unit=text(score.unit))


def _checked_times(group: h5py.Group, cycles: int) -> np.ndarray | None:
    """Return the seconds at the end of each cycle, which must increase. None if there are none."""
    found = group["time_s"][:cycles] if "time_s" in group else np.empty(0)
    if np.isnan(found).all():
        return None
    if not np.isfinite(found).all() or (np.diff(found, prepend=0.0) <= 0).any():
        raise Wrong("cycles/time_s", "does not increase")
    return reader.within("cycles/time_s", found, 0, 1e12)


def _fault_frame(file: h5py.File, count: int | None = None) -> pd.DataFrame:
    """Return the first `count` faults of a file, by default all."""
    names = [one.name for one in FAULT_COLUMNS]
    return pd.DataFrame({name: _plain_column(file["faults"][name][:count]) for name in names})


def _plain_column(values: np.ndarray) -> np.ndarray | list[str]:
    return [text(value) for value in values] if values.dtype.kind in "SO" else values


# Memory.

_BYTES_OF_CYCLE = 1024
"""Approximate memory per cycle, including what is needed to build a record."""

_HALF = 2
"""Reading may use the available memory divided by this number."""


def fits_memory(size: int, what: str) -> None:
    """Raise ValueError if `size` bytes do not fit into memory."""
    if size > 1024 * 1024 and size > _available() // _HALF:
        raise ValueError(f"{what} needs {size} bytes of memory, more than is available")


def _available() -> int:
    """Return the bytes of memory that are available without swapping."""
    try:
        _, _, rest = Path("/proc/meminfo").read_text(encoding="ascii").partition("MemAvailable:")
        return int(rest.split()[0]) * 1024
    except (OSError, IndexError, ValueError):
        return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")


def _check_memory(cycles: int, nodes: int, kinds: int) -> None:
    fits_memory(_BYTES_OF_CYCLE * cycles, f"the data of {cycles} cycles")
    fits_memory(8 * nodes * max(kinds, len(PHASES)), f"a cycle of {nodes} nodes")


# A merged file.


class FileSource(Source):
    """A merged results file."""

    def __init__(self, path: Path, passing: Collection[str] = ()):
        """Raises AnalysisError if the file does not exist, is damaged, or has another format.

        passing: see open_source.
        """
        self._path, self._file = path, open_merged(path, [f"/cycles/{name}" for name in passing])
        self._worker = ThreadPoolExecutor(1)
        try:
            with damage_of(path):
                self.cycles = self._file["cycles/cycle"][:].astype(np.int64)
                self.facts = self._read_facts()
                _check_memory(len(self.cycles), self.facts.nodes, len(self.facts.kinds))
                self._passed = self._to_pass(passing)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        self._worker.shutdown()
        self._file.close()

    def _to_pass(self, names: Collection[str]) -> dict[str, Passed]:
        """Return the tables whose digests were not checked when the file was opened."""
        if not _verifying.get() or reader.is_known(self._path, reader.CHECKED[True]):
            return {}
        group = self._file["cycles"]
        return {
            name: Passed(group[name], self._worker)
            for name in names
            if name in group and "sha256" in group[name].attrs
        }

    def check_passed(self) -> None:
        for name, passed in self._passed.items():
            with damage_of(self._path, f"/cycles/{name}"):
                passed.check()
        if _verifying.get():
            reader.once(self._path, reader.CHECKED[True], lambda: None)

    def _read_facts(self) -> Facts:
        attrs, summary = self._file.attrs, self._file["summary"].attrs
        group, figures = self._file["cycles"], self._file["summary"]
        kinds, phases = (tuple(map(text, group[name][:])) for name in ("kind", "phase"))
        if len(set(kinds)) < len(kinds):
            raise Wrong("/cycles/kind", "contains a name twice")
        carries = [parts.EARLIER_KINDS.get(kind) for kind in kinds]
        if "carries_model" in group:
            carries = group["carries_model"][:]
        return Facts(
            path=self._path,
            nodes=int(attrs["nodes"]),
            ranks=int(attrs["ranks"]),
            view_size=int(attrs["view_size"]),
            hub_count=int(attrs["hub_count"]),
            complete=bool(attrs["complete"]),
            provenance=printable(dict(self._file["provenance"].attrs)),
            verdict=summary["verdict"],
            reasons=tuple(map(text, summary["reasons"])),
            kinds=kinds,
            model_kinds=tuple(kind for kind, one in zip(kinds, carries, strict=True) if one),
            phases=phases,
            title=text(attrs.get("title", "")),
            scenario=text(self._file["faults"].attrs.get("scenario", "")),
            run_id=text(attrs.get("run_id", "")),
            scores=tuple(map(_printable_score, scores_of(group))),
            epsilons={name: float(figures[name][()]) for name in EPSILONS if name in figures},
            **_config_facts(self._file["config"].attrs, text(self._file["config"].attrs["hash"])),
        )

    def has(self, name: str) -> bool:
        return name in TABLES and name in self._file["cycles"]

    def read(self, name: str, start: int, stop: int) -> np.ndarray:
        with damage_of(self._path, f"/cycles/{name}"):
            block = self._file["cycles"][name][start:stop]
            if name in self._passed:
                self._passed[name].add(start, block)
            return reader.check_range(f"/cycles/{name}", column(f"cycles/{name}"), block)

    def times(self) -> np.ndarray | None:
        with damage_of(self._path, "/cycles/time_s"):
            return _checked_times(self._file["cycles"], len(self.cycles))

    def common_hubs(self) -> np.ndarray | None:
        with damage_of(self._path, "/cycles/common_hubs"):
            group = self._file["cycles"]
            found = group["common_hubs"][:] if "common_hubs" in group else np.array([-1])
            return found if (found >= 0).all() else None

    def class_accuracy(self) -> np.ndarray | None:
        place = "cycles/class_accuracy"
        with damage_of(self._path, place):
            if place not in self._file:
                return None
            table = self._file[place]
            fits_memory(table.size * table.dtype.itemsize, "it")
            return reader.check_range(place, column(place), table[:])

    def view_cycles(self) -> np.ndarray:
        with damage_of(self._path, "/overlay/cycle"):
            return self._file["overlay/cycle"][:].astype(np.int64)

    def views(self, index: int) -> np.ndarray:
        with damage_of(self._path, "/overlay/views"):
            return self._file["overlay/views"][index]

    def faults(self) -> pd.DataFrame:
        with damage_of(self._path, "/faults"):
            return _fault_frame(self._file)

    def rank_table(self) -> pd.DataFrame:
        with damage_of(self._path, "/ranks"):
            group, ranks = self._file["ranks"], self.facts.ranks
            columns: dict[str, Any] = {
                name: _plain_column(group[name][:]) for name in RANK_FACTS if name in group
            }
            for name, values in columns.items():
                if isinstance(values, list) != (name in TEXT_FACTS):
                    raise Wrong(f"/ranks/{name}", f"has the wrong data type ({group[name].dtype})")
            states = list(map(text, group.attrs["states"]))
            columns["state"] = [states[index] for index in columns["state"]]
            return pd.DataFrame(columns, index=pd.RangeIndex(ranks, name="rank"))

    def models(self) -> h5py.Dataset | None:
        return self._file.get("models/parameters")


# Parts.

_OWN_FILES = 64
"""Number of files that this process opens besides results: libraries, fonts, output."""


class PartsSource(Source):
    """The parts of an unfinished run, up to the last cycle that all readable parts contain.

    Ranks without readable data are filled in as in a merged file: not alive, nan, 0.
    """

    def __init__(self, folder: Path):
        """Raises AnalysisError if there are no readable parts, or parts of different runs."""
        files = parts.part_files(folder)
        if not files:
            raise AnalysisError(
                f"{folder} contains no parts of a run (rank-*.h5); name a results file, a folder "
                "with results files, or OUT.h5.parts"
            )
        reader.allow_open_files(len(files) + _OWN_FILES)
        self._path, self._run = folder, parts.collect_for_reading(folder, _verifying.get())
        try:
            with damage_of(folder):
                self.cycles = self._run.cycles.astype(np.int64)
                self.facts = self._read_facts()
                _check_memory(len(self.cycles), self.facts.nodes, len(self.facts.kinds))
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        self._run.file.close()

    def _read_facts(self) -> Facts:
        run, attrs = self._run, self._run.attrs
        first = run.file(run.first)
        return Facts(
            path=self._path,
            nodes=run.nodes,
            ranks=attrs["ranks"],
            view_size=attrs["view_size"],
            hub_count=attrs["hub_count"],
            complete=False,
            provenance=printable(dict(first["provenance"].attrs)),
            verdict="UNJUDGED",
            reasons=(
                self._state(),
                *(f"{path} {what}" for path, what in [*run.damage.values(), *run.nobodys]),
            ),
            kinds=attrs["kinds"],
            model_kinds=attrs["kinds_carrying_models"],
            phases=PHASES,
            title=text(attrs.get("title", "")),
            scenario=text(attrs.get("scenario", "")),
            run_id=text(attrs["run_id"]),
            scores=self._scores(),
            **_config_facts(first["config"].attrs, attrs["config_hash"]),
        )

    def _scores(self) -> tuple[StoredScore, ...]:
        attrs = self._run.attrs
        return tuple(
            _printable_score(StoredScore(name, unit, name in attrs["scores_to_maximize"]))
            for name, unit in zip(attrs["scores"], attrs["score_units"], strict=True)
        ) or (ACCURACY,)

    def _state(self) -> str:
        run = self._run
        if any(part.written for part in run.parts):
            known = f"complete up to cycle {run.last_cycle}" if len(self.cycles) else ""
            return f"being written, {known or 'no complete cycle yet'}"
        known = f"parts of {len(run.parts)} of {len(run.states)} ranks"
        finished = sum(part.finished for part in run.parts)
        return f"{known}, {finished} finished; not merged, so there is no verdict"

    def has(self, name: str) -> bool:
        silent = not self.facts.kinds and name in BY_KIND
        return silent or (
            name in TABLES
            and all(f"cycles/{name}" in self._run.file(part) for part in self._run.parts)
        )

    def read(self, name: str, start: int, stop: int) -> np.ndarray:
        if not self.facts.kinds and name in BY_KIND:
            return np.zeros((stop - start, self.facts.nodes, 0), np.int64)
        place, block = f"cycles/{name}", None
        for part in self._run.with_nodes:
            with damage_of(part.path, place):
                rows = self._run.file(part)[place][start:stop]
                reader.check_range(place, column(place), rows)
                if block is None:
                    shape = (stop - start, self.facts.nodes, *rows.shape[2:])
                    block = np.full(shape, column(place).missing, rows.dtype)
                block[:, part.nodes] = rows
        assert block is not None
        return block

    def times(self) -> np.ndarray | None:
        with damage_of(self._path, "cycles/time_s"):
            return _checked_times(self._run.file(self._run.first)["cycles"], len(self.cycles))

    def view_cycles(self) -> np.ndarray:
        with damage_of(self._path, "overlay/cycle"):
            run = self._run
            if not all("overlay/views" in run.file(part) for part in run.with_nodes):
                return np.empty(0, np.int64)
            # The first part may contain views of more cycles than the others.
            recorded = min(part.committed["views"] for part in run.parts)
            views = run.file(run.first)["overlay/cycle"][:recorded].astype(np.int64)
            return views[np.isin(views, self.cycles)]

    def views(self, index: int) -> np.ndarray:
        with damage_of(self._path, "overlay/views"):
            block = np.full((self.facts.nodes, self.facts.view_size), -1, np.int32)
            for part in self._run.with_nodes:
                block[part.nodes] = self._run.file(part)["overlay/views"][index]
            return block

    def faults(self) -> pd.DataFrame:
        """Return the faults of the cycles common to all parts; all faults if no cycle is common."""
        frames = []
        for part in self._run.parts:
            with damage_of(part.path, "faults"):
                frames.append(_fault_frame(self._run.file(part), part.committed["faults"]))
        found = pd.concat(frames, ignore_index=True)
        if len(self.cycles):
            found = found[found["cycle"].isin(self.cycles)]
        return found.sort_values(["cycle", "node"], kind="stable", ignore_index=True)

    def rank_table(self) -> pd.DataFrame:
        run = self._run
        rows: list[dict[str, Any]] = [{"state": RANK_STATES[state]} for state in run.states]
        for part in run.parts:
            rows[part.rank] |= {name: part.facts[name] for name in RANK_FACTS if name in part.facts}
            rows[part.rank] |= {"first_node": part.first, "node_count": part.count}
            rows[part.rank]["cycles"] = part.committed["cycles"]
        missing = {"first_node": -1, "node_count": 0, "cycles": 0} | dict.fromkeys(TEXT_FACTS)
        known = [name for name in RANK_FACTS if any(name in row for row in rows)]
        columns = {
            name: [row.get(name, missing.get(name, np.nan)) for row in rows] for name in known
        }
        return pd.DataFrame(columns, index=pd.RangeIndex(len(rows), name="rank"))


# Find runs.

_SUFFIXES = (".h5", ".hdf5", ".hdf")
"""A file with such a name is reported, not skipped, if it is not HDF5."""


@dataclass(frozen=True, slots=True)
class Found:
    """The result of a search for runs.

    - paths: paths of the runs, sorted by name
    - foreign: HDF5 files in the folders that are not healmpi results
    """

    paths: list[Path]
    foreign: list[Path]


def find_sources(places: Sequence[Path]) -> list[Path]:
    """Return the paths of all runs in files and folders; see `find`."""
    return find(places).paths


def find(places: Sequence[Path]) -> Found:
    """Find all runs in files and folders, each once, sorted by name.

    Folders are searched to any depth, and links are followed. A folder OUT.h5.parts counts if
    OUT.h5 does not exist. Raises AnalysisError if a place does not exist, or if nothing is found.
    """
    paths: dict[str, Path] = {}
    foreign: dict[str, Path] = {}
    for place in map(Path, places):
        place = _existing(place)
        for path in [place] if _is_run(place) else _inside(place):
            known = foreign if path != place and path.is_file() and _is_foreign(path) else paths
            known.setdefault(os.path.realpath(path), path)
    if not paths:
        raise AnalysisError(f"found no healmpi results file in {', '.join(map(str, places))}")
    return Found(list(paths.values()), list(foreign.values()))


def find_peer_logs(places: Sequence[Path]) -> list[Path]:
    """Return all files, each once, if there are logs of peers among them and no runs; else none.

    Raises AnalysisError if a place does not exist, or if a log is named beside runs.
    """
    places = [_existing(Path(place)) for place in places]
    paths: dict[str, Path] = {}
    for place in places:
        for path in [place] if _is_run(place) else _inside(place):
            if path.is_dir() or _has_results(path):
                if named := next(filter(peer_log.is_peer_log, places), None):
                    raise AnalysisError(f"{reader.only_a_log(named)}, without runs such as {path}")
                return []
            paths.setdefault(os.path.realpath(path), path)
    return [*paths.values()] if any(map(peer_log.is_peer_log, paths.values())) else []


def _has_results(path: Path) -> bool:
    try:
        return reader.schema_of(path) in (SCHEMA, PART_SCHEMA)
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


def _is_run(place: Path) -> bool:
    return not place.is_dir() or bool(parts.part_files(place)) or place.name.endswith(".parts")


def _is_foreign(path: Path) -> bool:
    """Whether this is an intact HDF5 file, but not one of healmpi. Raises Unreachable."""
    try:
        known = (SCHEMA, PART_SCHEMA)
        return reader.has_signature(path) and reader.schema_of(path) not in known
    except FAULTS:
        # The file is damaged. The error is reported when it is read.
        return False


def _inside(folder: Path) -> list[Path]:
    """Return possible runs: files that look like HDF5, and folders of unmerged parts."""
    return sorted(
        path
        for path in _walk(folder, set())
        if path.is_dir() or path.suffix in _SUFFIXES or reader.has_signature(path)
    )


def _has_trials(folder: Path) -> bool:
    """Whether `healmpi suite --tune` has written this folder. It is read only if it is named."""
    return folder.name == "tuning" and folder.with_name("tuned.toml").exists()


def _walk(folder: Path, seen: set[str]) -> Iterator[Path]:
    """Yield files and folders of parts to any depth.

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
        if entry.is_file():
            yield entry
        elif entry.is_dir() and entry.name.endswith(".parts"):
            merged = entry.with_name(entry.name.removesuffix(".parts"))
            if parts.part_files(entry) and not merged.exists():
                yield entry
        elif entry.is_dir() and not _has_trials(entry):
            yield from _walk(entry, seen)
