"""The format of the log of a healmpi.Peer, and how it is read. docs/formats.md describes it."""

import contextlib
import statistics
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import h5py
import numpy as np

from . import Damage, ResultsError, printable
from .integrity import FAULTS, damage_of, root_text
from .peer_events import ACCESSES, DROPPED, FOUNDED, JOINED, LEFT, STARTED, TEXT_BYTES
from .reader import open_unchecked, schema_of
from .schema import PEER_SCHEMA

VERSION = "1.1"

TABLE_COUNTS = {"1.0": 4, VERSION: 5}
"""How many of TABLES each known version has. A minor version only appends tables."""

_WHEN = [("life", "<i4"), ("time_s", "<f8"), ("team", "<i8"), ("age_s", "<f8"), ("round", "<i8")]

TABLES = {
    "rounds": np.dtype([
        *_WHEN, ("steps", "<i8"), ("averaged", "u1"), ("is_hub", "u1"), ("peers", "<i4"),
        ("bytes_sent", "<i8"), ("bytes_received", "<i8"), ("moved", "<f8"),
    ]),
    "events": np.dtype([*_WHEN, ("kind", "S16"), ("detail", f"S{TEXT_BYTES}")]),
    "figures": np.dtype([*_WHEN, ("step", "<i8"), ("name", "<i4"), ("value", "<f8")]),
    "names": np.dtype([("name", f"S{TEXT_BYTES}")]),
    "freshness": np.dtype([
        *_WHEN, ("interval_steps", "<f8"), ("age_steps", "<f8"),
        ("precision", "S16"), ("limit", "S16"),
    ]),
}  # fmt: skip

COMMITTED = "committed"
"""int64 [tables, 2]: for each table the number of valid rows, and their CRC-32."""

BLOCK_ROWS = 2**14


class PeerLog(NamedTuple):
    """The valid rows of a log, with the columns of TABLES. names: those of the figures."""

    path: Path
    rounds: np.ndarray
    events: np.ndarray
    figures: np.ndarray
    names: list[str]
    freshness: np.ndarray

    def details(self, kind: bytes) -> list[str]:
        """The details of all events of a kind, safe to print."""
        return [printable(one) for one in self.events["detail"][self.events["kind"] == kind]]

    def facts(self) -> dict[str, int]:
        """Sums over all lives."""
        rounds = self.rounds
        return {
            "starts": len(self.details(STARTED)),
            "rounds": len(rounds),
            "with an average": int(rounds["averaged"].sum()),
            "as a hub": int(rounds["is_hub"].sum()),
            "steps": int(rounds["steps"].sum()),
            "bytes sent": int(rounds["bytes_sent"].sum()),
            "bytes received": int(rounds["bytes_received"].sum()),
        }

    def usual_freshness(self) -> dict[str, float | str]:
        """The medians, and the most frequent texts, over all lives. Empty without any row."""
        rows = self.freshness
        if not len(rows):
            return {}
        return {
            "steps between averages": round(float(np.median(rows["interval_steps"])), 1),
            "their age in steps": round(float(np.median(rows["age_steps"])), 1),
            "precision": printable(statistics.mode(rows["precision"].tolist())),
            "limited by": printable(statistics.mode(rows["limit"].tolist())) or "nothing",
        }

    def last_figures(self) -> dict[str, float]:
        found = (self.figures["value"][self.figures["name"] == n] for n in range(len(self.names)))
        return {n: float(one[-1]) for n, one in zip(self.names, found, strict=True) if len(one)}

    @property
    def has_left(self) -> bool:
        """False if the peer still runs, or was killed."""
        return LEFT in self.events["kind"][-1:]


def is_peer_log(path: Path) -> bool:
    try:
        return schema_of(path) == PEER_SCHEMA
    except (ResultsError, *FAULTS):
        return False


@contextlib.contextmanager
def opened(path: Path) -> Iterator[tuple[h5py.File, np.ndarray]]:
    """Context manager: the file and its COMMITTED. Its peer may be running. Raises ResultsError."""
    with open_unchecked(path) as file:
        with damage_of(path):
            schema, version = root_text(file, "schema"), root_text(file, "schema_version")
            if schema != PEER_SCHEMA:
                raise ResultsError(f"{path} is an HDF5 file, but not the log of a peer")
            if version.partition(".")[0] != VERSION.partition(".")[0]:
                raise ResultsError(
                    f"{path} is a peer's log of version {printable(version)}, but this version "
                    f"of healmpi reads only {VERSION.partition('.')[0]}.x"
                )
            count = TABLE_COUNTS.get(version, len(TABLES))
            committed = np.zeros((len(TABLES), 2), "<i8")
            committed[:count] = file[COMMITTED][:count].astype("<i8").reshape(count, 2)
        yield file, committed


def blocks(path: Path, file: h5py.File, committed: np.ndarray, name: str) -> Iterator[np.ndarray]:
    """The valid rows of a table, a few at a time. Raises Damage, at the latest after the last."""
    index = [*TABLES].index(name)
    rows, expected = committed[index]
    crc = 0
    with damage_of(path, f"/{name}"):
        if index >= len(file[COMMITTED]):  # an earlier version lacks this table
            return
        table = file[name]
        if table.dtype != TABLES[name] or table.ndim != 1 or not 0 <= rows <= len(table):
            raise ValueError("it has other columns or fewer rows than it should")
        for start in range(0, rows, BLOCK_ROWS):
            block = table[start : min(rows, start + BLOCK_ROWS)]
            crc = zlib.crc32(block.tobytes(), crc)
            yield block
    if crc != expected:
        raise Damage(path, f"/{name}", "does not match its checksum")


def read(path: Path) -> PeerLog:
    """Read and check a log. Raises ResultsError."""
    with opened(path) as (file, committed):
        rounds, events, figures, names, freshness = (
            np.concatenate([np.empty(0, kind), *blocks(path, file, committed, name)])
            for name, kind in TABLES.items()
        )
    texts = [printable(name) for name in names["name"]]
    return PeerLog(path, rounds, events, figures, texts, freshness)


def describe(path: Path) -> str:
    """What `healmpi info` prints. Raises ResultsError."""
    log = read(path)
    entered = log.events[np.isin(log.events["kind"], (FOUNDED, JOINED))][-1:]
    team = [f"{printable(one['kind'])} {printable(one['detail'])}" for one in entered]
    lines = {
        "address": ", ".join(dict.fromkeys(log.details(STARTED))),
        "team": "".join(team).replace("joined", "joined through", 1) or "has not found one",
        "state": "has left" if log.has_left else "still running, or killed",
        **log.facts(),
        **log.usual_freshness(),
        **{f"last {name}": f"{value:.6g}" for name, value in log.last_figures().items()},
    }
    for kind in ACCESSES:
        if details := log.details(kind):
            lines[kind.decode()] = f"{details[-1]} (the last of {len(details)})"
    if gaps := len(log.details(DROPPED)):
        lines["gaps"] = f"{gaps}, where rows could not be written"
    width = max(map(len, lines))
    table = (f"  {name:{width}}  {value}".rstrip() for name, value in lines.items())
    return "\n".join((f"{path} is the log of a peer; `healmpi-report` draws it", *table))
