"""Checkpoints: the state of a run between two cycles, from which it resumes with the same bits.

Each rank writes its own state (state_file.py) into a file whose name has the cycle in it. When all
ranks have done so, the first rank writes the index, checkpoint.json, which names the states that
form the checkpoint. Only then are older states removed, so a complete checkpoint exists at any
moment. The index holds the SHA-256 of each state and of itself; a mix of states from different
checkpoints is therefore rejected.

A state consists of the nodes, the fault boundary, the optimizers and the number of result rows that
were written up to then. In simulated and real time it includes messages and hub groups that are
under way.

VERSION is that of the format. Earlier formats, from OLDEST on, are converted by migrations/.
"""

import hashlib
import json
import math
import os
import re
import stat
from dataclasses import asdict, dataclass, field, fields, replace
from pathlib import Path
from typing import Any

from healmpi.config.identity import MAY_CHANGE, Identity
from healmpi.engine.checkpoints import state_file
from healmpi.engine.checkpoints.migrations.index import migrate_index
from healmpi.engine.checkpoints.state_file import Damaged
from healmpi.files.atomic import write_whole
from healmpi.files.nesting import parse_json
from healmpi.results.folder import PartsFolder
from healmpi.results.integrity import table_of
from healmpi.results.merge import PartsState, state_of_parts
from healmpi.results.parts import Part, examine
from healmpi.results.schema import COMMITTED, ResultsError
from healmpi.settings import UsageError
from healmpi.state import record

VERSION = 9

OLDEST = 3
"""The oldest format that can be read. Before it states were pickles, which can run code."""

LARGEST_INDEX_BYTES = 2**28
"""Larger index files are rejected. The digests of a million ranks take 67 MB."""

FORCE = "; --force starts again"
"""The end of error messages that say why a run cannot resume."""

_DIGEST = re.compile(r"[0-9a-f]{64}")


@record
@dataclass(frozen=True, slots=True)
class Index:
    """Identifies the current checkpoint, and what a run must match to resume from it.

    - step: number of cycles since the start, including warm-up cycles
    - cycle: number of the last completed cycle
    - config: the configuration as canonical JSON
    - healmpi: version of healmpi
    - computation: version of what it computes, see runs/computation.py
    - version: version of the format
    - sources: digests of the user's files, see Identity
    - capability: vector instructions that torch used, see provenance.capability
    - states: SHA-256 of each rank's state
    """

    step: int
    cycle: int
    ranks: int
    config: str
    run_id: str
    healmpi: str
    computation: int
    version: int = VERSION
    sources: dict[str, str] = field(default_factory=dict)
    capability: str = ""
    states: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        """Raise Damaged if no checkpoint can have these values."""
        for name in ("step", "cycle", "ranks", "computation", "version"):
            if type(getattr(self, name)) is not int:
                raise Damaged(f"{name} is not an integer")
        for name in ("config", "run_id", "healmpi", "capability"):
            if type(getattr(self, name)) is not str:
                raise Damaged(f"{name} is not a string")
        if self.step < 1 or self.cycle > self.step or self.ranks < 1:
            raise Damaged(
                f"invalid values: ranks = {self.ranks}, cycle = {self.cycle}, step = {self.step}"
            )
        if type(self.sources) is not dict or not all(
            type(one) is str for pair in self.sources.items() for one in pair
        ):
            raise Damaged("sources is not a table of strings")
        if type(self.states) is not tuple or not all(
            type(one) is str and _DIGEST.fullmatch(one) for one in self.states
        ):
            raise Damaged("states are not SHA-256 digests")
        if len(self.states) != self.ranks:
            raise Damaged(f"it has {len(self.states)} digests for {self.ranks} ranks")
        try:
            table_of(self.config)
        except ValueError as error:
            raise Damaged(f"config is not a configuration: {error}") from None

    @property
    def identity(self) -> Identity:
        """What identifies the run that wrote the checkpoint."""
        return Identity.stored(self.config, self.sources)


class Unusable(UsageError):
    """A checkpoint from which this run cannot continue."""

    def __init__(self, path: Path, why: str):
        super().__init__("checkpoint", str(path), why)

    def __str__(self) -> str:
        _, path, why = self.args
        return f"cannot resume from {path}: {why}{FORCE}"


class TooOld(Unusable):
    """A checkpoint in a format before OLDEST."""


def write_state(
    folder: PartsFolder, step: int, rank: int, state: dict[str, Any], room_bytes: float = math.inf
) -> str:
    """Write the state of a rank, unless it is larger than `room_bytes`. Returns its digest.

    Raises OSError, or Misuse if the state is not plain data.
    """
    with state_file.explaining():
        return state_file.write(folder.state(step, rank), state, room_bytes)


def commit(folder: PartsFolder, index: Index, clears: bool = True) -> None:
    """Make this checkpoint the current one.

    - clears: search the folder for the states of other checkpoints, and remove them

    Called on the first rank when all states have been written. Raises OSError.
    """
    write_whole(folder.index, _text(asdict(index)))
    for state in folder.states() if clears else ():
        if state.step != index.step:
            state.path.unlink(missing_ok=True)


def _text(table: dict[str, Any]) -> bytes:
    """The content of the index file.

    There is only one way to write an index, so any changed byte is detected.
    """
    digest = hashlib.sha256(json.dumps(table).encode()).hexdigest()
    return json.dumps(table | {"sha256": digest}, indent=1).encode()


def find(folder: PartsFolder, parts: PartsState | None = None) -> Index | None:
    """The index of the current checkpoint, or None if there is none.

    - parts: the state of the parts, if it is known; a migration may need it

    Raises Unusable if it cannot be read.
    """
    path = folder.index
    try:
        if not os.path.lexists(path):
            return None
        found = path.lstat()
        if not stat.S_ISREG(found.st_mode):
            raise Damaged("it is not a regular file")
        if found.st_size > LARGEST_INDEX_BYTES:
            raise Damaged("it is too large to be a checkpoint index")
        return _index(folder, path.read_bytes(), parts)
    except OSError as error:
        raise Unusable(path, f"it cannot be read ({error.strerror or error})") from None
    except Damaged as error:
        raise Unusable(path, f"it is damaged ({error})") from None


def _index(folder: PartsFolder, content: bytes, parts: PartsState | None) -> Index:
    """Parse an index file. Raises Damaged, Unusable and OSError."""
    try:
        table = parse_json(content)
        version = table["version"]
    except ValueError, TypeError, KeyError:
        raise Damaged("it is not a JSON object with a version") from None
    if type(version) is int and not OLDEST <= version <= VERSION:
        which, kind = ("an earlier", TooOld) if version < OLDEST else ("a later", Unusable)
        known = f"its format is {version}, and this version reads {OLDEST} to {VERSION}"
        raise kind(folder.index, f"it is a checkpoint of {which} version of healmpi: {known}")
    table.pop("sha256", None)
    if _text(table) != content:
        raise Damaged("its SHA-256 does not match its content")
    migrate_index(table, lambda: _identity_in_parts(folder, parts))
    if set(table) != {item.name for item in fields(Index)} or type(table["states"]) is not list:
        raise Damaged("it has missing or unknown fields")
    return Index(**table | {"states": tuple(table["states"])})


def _identity_in_parts(folder: PartsFolder, parts: PartsState | None) -> Identity:
    known_run = parts or state_of_parts(folder.out, only_first=True)
    if known_run is None:
        raise Unusable(folder.part(0), "it cannot be read")
    return known_run.identity


def check(index: Index, folder: PartsFolder, identity: Identity) -> None:
    """Raise Unusable unless the run with this identity can resume from the checkpoint."""
    path = folder.path
    why = identity.difference(index.identity, MAY_CHANGE)
    if why:
        raise Unusable(path, why)
    if identity.cycles <= index.cycle:
        raise Unusable(
            path, f"run.cycles is {identity.cycles}, but {index.cycle} cycles are already complete"
        )


def part_of(
    folder: PartsFolder, index: Index, rank: int, rows: dict[str, int], examined: Part | None = None
) -> Part:
    """The part of a rank, up to the checkpoint. Raises Unusable if it lacks rows.

    - rows: the numbers of rows in the rank's state
    - examined: the whole part, if it has been examined already
    """
    path = folder.part(rank)
    try:
        part = examined or examine(path)
    except ResultsError as error:
        raise Unusable(path, str(error).replace(str(path), "it", 1)) from None
    if (part.attrs["run_id"], part.attrs["ranks"], part.rank) != (index.run_id, index.ranks, rank):
        raise Unusable(path, "it and the checkpoint belong to different runs")
    if any(part.committed.get(name, 0) < count for name, count in rows.items()):
        damaged = f": it {str(part.damage).removeprefix(f'{path} ')}" if part.damage else ""
        raise Unusable(path, f"it has fewer rows than when the checkpoint was written{damaged}")
    return replace(part, committed=rows)


def read_state(
    folder: PartsFolder, index: Index, rank: int, mapped: bool = False
) -> dict[str, Any]:
    """Read the state of a rank. mapped: see state_file.read.

    Raises Unusable if the file is missing, damaged, or not the one that belongs to the index.
    """
    path = folder.state(index.step, rank)
    try:
        state = state_file.read(path, index.states[rank], mapped)
        _check_state(state, index)
        return state
    except OSError as error:
        raise Unusable(path, f"it cannot be read ({error.strerror or error})") from None
    except Damaged as error:
        raise Unusable(path, f"it is damaged ({error})") from None


def _check_state(state: Any, index: Index) -> None:
    """Check the outer fields of a rank's state, which runs/state_saver.py writes.

    The state of the nodes itself is checked where it is restored. Raises Damaged.
    """
    if type(state) is not dict or set(state) != {"cycle", "host", "rows", "wall_s", "saving_s"}:
        raise Damaged("it has missing or unknown fields")
    if type(state["cycle"]) is not int or state["cycle"] != index.cycle:
        raise Damaged(f"it is not the state of cycle {index.cycle}")
    if type(state["host"]) is not dict:
        raise Damaged("it has no state of the nodes")
    rows = state["rows"]
    if (
        type(rows) is not dict
        or set(rows) != set(COMMITTED)
        or not all(type(one) is int and one >= 0 for one in rows.values())
    ):
        raise Damaged(f"expected a row count for each of {', '.join(COMMITTED)}")
    for name in ("wall_s", "saving_s"):
        if type(state[name]) is not float or not 0 <= state[name] < math.inf:
            raise Damaged(f"{name} is not a duration in seconds")
