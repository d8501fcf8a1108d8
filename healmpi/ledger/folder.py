"""The folder OUT.h5.ledger. It stands for decentralized storage, and is not trusted.

    run.cbor             the description of the run (records.py)
    node-00003.car       the records of node 3, in order; a CAR file whose root is the run
    node-00003.models    its models: for each the CID, then the float32 bytes
    proof-CID.car        a proof with all blocks that it needs (proofs.py)
    root.cbor            the last record of each node, and all proofs; written when the run ends

Only the rank of a node appends to its files. It keeps them open, and writes before the model
leaves (open_files.py). So whoever receives a model finds its record. A reader opens the file anew,
since NFS promises current data only then.
"""

import contextlib
import os
import stat
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import BinaryIO

import numpy as np

from healmpi.files.atomic import replacing
from healmpi.ledger import blocks
from healmpi.ledger.blocks import CID_BYTES, Cid, Damaged, is_cid, list_of, or_none
from healmpi.ledger.open_files import OpenFiles
from healmpi.ledger.proofs import content_of
from healmpi.ledger.records import Record, Run

RECENT = 64
"""Number of records of each node that are kept in memory."""

_ROOT = {"run": is_cid, "logs": list_of(or_none(is_cid)), "proofs": list_of(is_cid)}


@contextlib.contextmanager
def _opened(path: Path) -> Iterator[tuple[BinaryIO, int]]:
    """A regular file to read, and its size. Raises Damaged. A pipe in its place does not block."""
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            found = os.fstat(file.fileno())
            if not stat.S_ISREG(found.st_mode):
                raise Damaged(f"{path.name} is not a regular file")
            yield file, found.st_size
    except OSError as error:
        raise Damaged(f"{path.name} cannot be read ({error.strerror})") from None


def read(path: Path, largest: int = blocks.LARGEST_BLOCK) -> bytes:
    """Read a regular file of at most so many bytes. Raises Damaged."""
    with _opened(path) as (file, size):
        if size > largest:
            raise Damaged(f"{path.name} has more than {largest:,} bytes")
        return file.read(size)


def read_part(path: Path, start: int, count: int) -> bytes:
    """Read a part of a regular file. Raises Damaged."""
    with _opened(path) as (file, size):
        if start >= size:
            return b""
        file.seek(start)
        return file.read(min(count, size))


class Log:
    """The records and models of one node.

    - recent: its last records that have been read or written
    - length: number of bytes of its CAR file that have been read or written
    """

    def __init__(self, folder: Path, run: Run, node: int, files: OpenFiles):
        self._run, self.node, self._files = run, node, files
        self.path, self.models_path = (
            folder / f"node-{node:05d}.{end}" for end in ("car", "models")
        )
        self.header = blocks.car_header(run.cid)
        self.recent: deque[Record] = deque(maxlen=RECENT)
        self.length = len(self.header)
        self.model_bytes = CID_BYTES + 4 * run.floats
        self._places: dict[Cid, int] = {}
        self._count = 0  # number of models whose places are known

    @property
    def last(self) -> Record | None:
        return self.recent[-1] if self.recent else None

    # Reading. All methods raise Damaged.

    def records(self, start: int = 0) -> Iterator[tuple[Record, int]]:
        """Yield each complete record of the file from a position on, and where it ends."""
        with _opened(self.path) as (file, _):
            file.seek(start or len(self.header))
            for _, data, end in blocks.sections(file):
                yield Record.read(data), end

    def refresh(self) -> None:
        """Read the records that another process has added."""
        for record, self.length in self.records(self.length):  # noqa: B020 - sets the attribute
            self.recent.append(record)

    def find(self, wanted: Callable[[Record], bool]) -> Record | None:
        """The last recent record that is wanted, and signed by this node."""
        found = (one for one in reversed(self.recent) if wanted(one) and self._is_own(one))
        return next(found, None)

    def search(self, wanted: Callable[[Record], bool]) -> Record | None:
        """Like `find`, but it reads new records if necessary, and then all."""
        if (found := self.find(wanted)) is None:
            self.refresh()
            found = self.find(wanted)
        if found is None and len(self.recent) == RECENT:
            old = (one for one, _ in self.records() if wanted(one) and self._is_own(one))
            found = next(old, None)
        return found

    def _is_own(self, record: Record) -> bool:
        return record.node == self.node and self._run.has_signed(record)

    def model_names(self) -> list[Cid]:
        """The CIDs under which complete models are stored."""
        self._index_models()
        return list(self._places)

    def _index_models(self) -> None:
        with _opened(self.models_path) as (file, size):
            while (self._count + 1) * self.model_bytes <= size:
                file.seek(self._count * self.model_bytes)
                self._places[file.read(CID_BYTES)] = self._count
                self._count += 1

    def model(self, cid: Cid) -> np.ndarray:
        """Read a model, float32 [floats], and check it against its CID."""
        if cid not in self._places:
            self._index_models()
        if cid not in self._places:
            raise Damaged(f"the model {blocks.text_of(cid)} of node {self.node} is missing")
        data = read_part(self.models_path, self._places[cid] * self.model_bytes, self.model_bytes)
        vector = np.frombuffer(data[: len(data) // 4 * 4], blocks.FLOAT32)[CID_BYTES // 4 :]
        if len(data) < self.model_bytes or blocks.name_of(vector) != cid:
            raise Damaged(f"model {self._places[cid]} of node {self.node} does not match its CID")
        return vector

    # Writing, by the rank of the node. All methods raise OSError.

    def create(self) -> None:
        self.path.write_bytes(self.header)
        self.models_path.write_bytes(b"")

    def append(self, record: Record, vector: np.ndarray) -> int:
        """Store a record and its model. Returns the number of bytes that this took."""
        stored = 0
        if record.model not in self._places:
            floats = np.ascontiguousarray(vector, "<f4").data
            self._files.append(self.models_path, record.model, floats)
            self._places[record.model], stored = self._count, self.model_bytes
            self._count += 1
        section = blocks.section(record.cid, record.data)
        self._files.append(self.path, section)
        self.recent.append(record)
        self.length += len(section)
        return stored + len(section)

    def sync(self) -> tuple[int, int]:
        """Write both files to the disk, for a checkpoint. Returns their lengths."""
        for path in (self.path, self.models_path):
            with open(path, "ab") as file:
                os.fsync(file.fileno())
        return self.length, self._count * self.model_bytes

    def check_lengths(self, lengths: tuple[int, int]) -> None:
        """Raise Damaged if a file is shorter than `sync` has returned."""
        for path, length in zip((self.path, self.models_path), lengths, strict=True):
            if length and not read_part(path, length - 1, 1):
                raise Damaged(f"{path.name} is shorter than the run has written it")

    def cut(self, lengths: tuple[int, int] | None = None) -> None:
        """Continue from the lengths that `sync` returned, and remove the rest. Raises Damaged.

        None: remove only an incomplete record, and a model without a record. A dead rank can
        leave these.
        """
        if lengths is None:
            self.refresh()
            models = {record.model for record, _ in self.records()}
            lengths = self.length, len(models) * self.model_bytes
        self.check_lengths(lengths)
        for path, length in zip((self.path, self.models_path), lengths, strict=True):
            os.truncate(path, length)
        self._places, self._count = {}, 0
        self.refresh()
        self._index_models()


class LedgerFolder:
    """The ledger of a run. Raises Damaged.

    - run: its description; None: it is read
    - files: keeps the files open to which the logs append; None: they are opened for each write
    """

    def __init__(self, path: Path, run: Run | None = None, files: OpenFiles | None = None):
        self.path, self.root_path = path, path / "root.cbor"
        self.run = run or Run(read(self.run_path(path)))
        self._files = files or OpenFiles()
        self._logs: dict[int, Log] = {}

    @staticmethod
    def run_path(path: Path) -> Path:
        return path / "run.cbor"

    @staticmethod
    def files(path: Path) -> list[Path]:
        """All files of a ledger in this folder."""
        patterns = ("run.cbor", "root.cbor", "node-*.car", "node-*.models", "proof-*.car*")
        return sorted(file for pattern in patterns for file in path.glob(pattern))

    def log(self, node: int) -> Log:
        if node not in self._logs:
            if not 0 <= node < self.run.nodes:
                raise Damaged(f"the run has no node {node}")
            self._logs[node] = Log(self.path, self.run, node, self._files)
        return self._logs[node]

    # Proofs.

    def proof_path(self, cid: Cid) -> Path:
        return self.path / f"proof-{blocks.text_of(cid)}.car"

    def proof_paths(self) -> list[Path]:
        return sorted(self.path.glob("proof-*.car"))

    def read_proof(self, path: Path) -> bytes:
        """A proof has at most a model of each node and an output, with their Merkle trees."""
        model_bytes = blocks.FLOAT32.itemsize * self.run.floats
        return read(path, blocks.LARGEST_BLOCK + 2 * self.run.nodes * model_bytes)

    def store_proof(self, cid: Cid, data: bytes, finder: int) -> None:
        """Write a proof. Nodes of several ranks can write the same one. Raises OSError."""
        path = self.proof_path(cid)
        with replacing(path, path.with_suffix(f".car.{finder}")) as temporary:
            temporary.write_bytes(data)

    # The root.

    def current_root(self) -> bytes:
        """The root block for the records and proofs that there are now."""
        logs = [self.log(node) for node in range(self.run.nodes)]
        for log in logs:
            log.refresh()
        last = [log.last.cid if log.last else None for log in logs]
        proofs = [next(iter(content_of(self.read_proof(path)))) for path in self.proof_paths()]
        return blocks.encode({"run": self.run.cid, "logs": last, "proofs": proofs})

    def stored_root(self) -> tuple[Cid, list[Cid | None], list[Cid]] | None:
        """The CID of the root, the last records and the proofs; None if the run has not ended."""
        if not os.path.lexists(self.root_path):
            return None
        data = read(self.root_path)
        root = blocks.decode(data, _ROOT, "the root of a ledger")
        if root["run"] != self.run.cid or len(root["logs"]) != self.run.nodes:
            raise Damaged("root.cbor belongs to another run")
        return blocks.cid_of(data), root["logs"], root["proofs"]
