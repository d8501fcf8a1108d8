"""The state of a team, and the file that holds it (docs/formats.md)."""

import contextlib
import errno
import io
import json
import os
import struct
import zipfile
import zlib
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import IO, Any

import numpy as np

from healmpi.files.nesting import parse_json
from healmpi.peer.checkpoint.migrations import migrated_head
from healmpi.peer.protocol.messages import is_count
from healmpi.peer.protocol.schema import Schema
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.protocol.training_history import SAVED, Training, history_in

FORMAT = "healmpi-team"
VERSION = 2

HEAD = "head.json"
MODEL = "model.npy"
MOMENTUM = "momentum.npy"
CARRIED = "carried.bin"
FLOAT = np.dtype("<f4")

NO_COMMENT = bytes(2)
"""How a zip archive without a comment ends."""

BLOCK_BYTES = 2**22
"""So many bytes are read at a time."""


class Damaged(Exception):
    """A file is not as it was saved. The text says how."""


class LaterVersion(Exception):
    """A later healmpi has saved a file. The text is the version of its format."""


# Writing a file.


class _Summing(io.RawIOBase):
    """Passes bytes on, and keeps their CRC-32. It cannot seek, so zipfile writes each byte once."""

    def __init__(self, file: IO[bytes]):
        self._file = file
        self.checksum = 0

    def write(self, data: Any) -> int:
        self.checksum = zlib.crc32(data, self.checksum)
        return self._file.write(data)


def write_snapshot(file: IO[bytes], snapshot: Snapshot) -> None:
    """Write a checkpoint without copying an array. Summing and writing both release the GIL."""
    head = _head_of(snapshot)
    _parse_head(head)  # or a file that cannot be read would replace those that can
    members: dict[str, Iterable[Any]] = {HEAD: [head], CARRIED: [snapshot.carried]}
    members[MODEL] = _vector_parts(snapshot.fragments, snapshot.schema)
    if len(snapshot.momentum):
        members[MOMENTUM] = _vector_parts(snapshot.momentum, snapshot.schema)

    summing = _Summing(file)
    with zipfile.ZipFile(summing, "w") as archive:
        for name, parts in members.items():
            with archive.open(zipfile.ZipInfo(name), "w", force_zip64=True) as member:
                for part in parts:
                    member.write(part)

    # An archive ends with the length of its comment. The checksum becomes that comment.
    file.seek(-len(NO_COMMENT), os.SEEK_END)
    file.write(_ending(summing.checksum))


def _ending(checksum: int) -> bytes:
    comment = b"%08x" % checksum
    return struct.pack("<H", len(comment)) + comment


def _head_of(snapshot: Snapshot) -> bytes:
    fields = {
        "format": FORMAT,
        "version": VERSION,
        "progress": int(snapshot.progress),
        "global_step": int(snapshot.global_step),
        "round": int(snapshot.round),
        "origin": snapshot.origin,
        "training": snapshot.training.id,
        "history": snapshot.training.history,
        "key": snapshot.key,
        "keeps_mean": snapshot.keeps_mean,
        "digests": dict(snapshot.digests),
        "terms": json.loads(snapshot.schema.as_json()),
    }
    if snapshot.configs:
        fields["configs"] = dict(snapshot.configs)
    if snapshot.head_ids:
        fields["heads"] = [*snapshot.head_ids]
    if snapshot.position is not None:
        fields["position"] = json.loads(snapshot.position)
    return json.dumps(fields).encode()


def _vector_parts(fragments: Sequence[np.ndarray], schema: Schema) -> Iterator[bytes | memoryview]:
    yield _npy_header(schema.size)
    for fragment, (start, stop) in zip(fragments, schema.layout().fragments, strict=True):
        assert fragment.shape == (stop - start,), (fragment.shape, start, stop)
        yield np.ascontiguousarray(fragment, FLOAT).view(np.uint8).data


def _npy_header(size: int) -> bytes:
    """The 128 bytes that begin a .npy file.

    They are compared and not parsed, so they must not depend on numpy's version.
    """
    fields = f"{{'descr': '<f4', 'fortran_order': False, 'shape': ({size},), }}"
    line = f"{fields:<117}\n".encode()
    return b"\x93NUMPY\x01\x00" + struct.pack("<H", len(line)) + line


# Reading a file.


def read_snapshot(path: Path | io.BytesIO, keeps_values: bool = True) -> Snapshot:
    """Read and verify a checkpoint. Raises Damaged, LaterVersion and OSError.

    - keeps_values: if false, the vectors are only checked, and take no memory
    """
    with _opened(path) as (file, archive):
        # The head comes first, since a later version may end in another way.
        head = _parse_head(archive.read(HEAD))
        _check_sum(file)
        names = {*archive.namelist()}
        if names - {MOMENTUM} != {HEAD, MODEL, CARRIED}:
            raise ValueError("it does not have the expected members")
        vectors: dict[str, list[np.ndarray]] = {MODEL: [], MOMENTUM: []}
        for name in vectors.keys() & names:
            for fragment in _fragments(archive, name, head.schema):
                if keeps_values:
                    vectors[name].append(fragment)
        return head._replace(
            fragments=vectors[MODEL], momentum=vectors[MOMENTUM], carried=archive.read(CARRIED)
        )


def read_head(path: Path) -> Snapshot:
    """Read only the metadata of a checkpoint. Vectors and carried state are not verified."""
    with _opened(path) as (_, archive):
        return _parse_head(archive.read(HEAD))


@contextlib.contextmanager
def _opened(path: Path | io.BytesIO) -> Iterator[tuple[IO[bytes], zipfile.ZipFile]]:
    """A file and its archive. Errors that their content causes become Damaged."""
    try:
        file = path if isinstance(path, io.BytesIO) else path.open("rb")
        with file, zipfile.ZipFile(file) as archive:
            _check_directory(archive, file.seek(0, os.SEEK_END))
            yield file, archive
    except (zipfile.BadZipFile, ValueError, EOFError, RuntimeError, struct.error) as error:
        raise Damaged(str(error)[:200] or "it ends too early") from None
    except OSError as error:
        # These are a bad sector and an absurd offset. After others the file may well be whole.
        if error.errno in (errno.EIO, errno.EINVAL):
            raise Damaged(error.strerror) from None
        raise


def _check_directory(archive: zipfile.ZipFile, size_bytes: int) -> None:
    """Check the zip directory, so that no member takes more memory than the file has bytes."""
    for member in archive.infolist():
        if member.compress_type != zipfile.ZIP_STORED or member.compress_size != member.file_size:
            raise ValueError("a member is compressed")
        if not 0 <= member.header_offset <= size_bytes - member.file_size:
            raise ValueError("a member lies outside the file")
    if HEAD not in archive.namelist():
        raise ValueError(f"it has no {HEAD}")


def _check_sum(file: IO[bytes]) -> None:
    """Check the CRC-32 of the whole archive. Those of its members leave out zip's own fields."""
    end = file.seek(-len(_ending(0)), os.SEEK_END)
    file.seek(0)
    checksum = 0
    for start in range(0, end, BLOCK_BYTES):
        checksum = zlib.crc32(file.read(min(BLOCK_BYTES, end - start)), checksum)
    if file.read() != _ending(zlib.crc32(NO_COMMENT, checksum)):
        raise ValueError("its checksum is wrong")


def _parse_head(text: bytes) -> Snapshot:
    """A snapshot without vectors and carried state. Raises ValueError and LaterVersion."""
    fields = parse_json(text)
    if type(fields) is not dict or fields.get("format") != FORMAT:
        raise ValueError("it is no checkpoint of a team")
    if is_count(fields.get("version")) and fields["version"] > VERSION:
        raise LaterVersion(fields["version"])
    fields = migrated_head(fields)
    fields.setdefault("configs", {})
    fields.setdefault("heads", [])
    is_allowed = (
        all(is_count(fields.get(name)) for name in ("version", "progress", "global_step", "round"))
        and fields["version"] > 0
        and type(fields["configs"]) is dict
        and all(type(text) is str for text in fields["configs"].values())
        and type(fields["heads"]) is list
        and all(map(is_count, fields["heads"]))
        and type(fields["key"]) is str
        and type(fields["keeps_mean"]) is bool
        and type(fields.get("origin")) is str
        and type(fields.get("digests")) is dict
        and all(type(digest) is str for digest in fields["digests"].values())
    )
    if not is_allowed:
        raise ValueError(f"{HEAD} has a value that is not allowed")
    if not is_count(fields.get("training")):
        raise ValueError(f"{HEAD} does not name its training")
    return Snapshot(
        schema=Schema.from_json(json.dumps(fields.get("terms"))),
        progress=fields["progress"],
        round=fields["round"],
        fragments=(),
        momentum=(),
        carried=b"",
        digests=fields["digests"],
        origin=fields["origin"],
        training=Training(fields["training"], SAVED, history_in(fields.get("history"))),
        key=fields["key"],
        keeps_mean=fields["keeps_mean"],
        global_step=fields["global_step"],
        configs=fields["configs"],
        head_ids=tuple(fields["heads"]),
        position=json.dumps(fields["position"]) if "position" in fields else None,
    )


def _fragments(archive: zipfile.ZipFile, name: str, schema: Schema) -> Iterator[np.ndarray]:
    """The fragments of a stored vector. Each is read-only, and can be freed alone."""
    header = _npy_header(schema.size)
    size_bytes = len(header) + schema.size * FLOAT.itemsize
    with archive.open(name) as member:
        if archive.getinfo(name).file_size != size_bytes or member.read(len(header)) != header:
            raise ValueError(f"{name} does not have {schema.size} values of float32")
        for start, stop in schema.layout().fragments:
            yield np.frombuffer(member.read((stop - start) * FLOAT.itemsize), FLOAT)


def remove_snapshot(path: Path) -> None:
    """Delete a checkpoint. Raises LaterVersion instead if this version cannot judge it."""
    with contextlib.suppress(Damaged):
        read_head(path)
    path.unlink()
