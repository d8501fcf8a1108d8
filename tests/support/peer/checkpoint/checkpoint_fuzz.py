"""Random saves, damage and restarts in the checkpoint folder of a team.

tests/peer/checkpoint/test_checkpoint_folders.py uses a few seeds.
"""

from __future__ import annotations

import contextlib
import io
import json
import random
import tempfile
import zipfile
import zlib
from pathlib import Path
from unittest import mock

import numpy as np

from healmpi.peer.checkpoint.folder import LOG, Folder, read_latest
from healmpi.peer.protocol.schema import Schema
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.protocol.training_history import SAVED, Training
from healmpi.settings import UsageError

ODD_VALUES = (0, 2, -1, 2**48, 10**400, 0.5, None, True, "", "\ud800", [], {}, {"w": [2**40]})


def numbered(progress: int, size: int = 10) -> Snapshot:
    """A snapshot whose parts all follow from its progress. Odd ones have a momentum."""
    schema = Schema(
        description={"the shape of count": "[] of int64"},
        options={"learner": {"local_steps": 4}},
        shapes={"weight": [2, 3], "mean": [size - 6]},
        tied={"head": "weight"},
        buffers=size - 6,
        most_carried=12,
        fragments=3,
    )
    vector = np.arange(size, dtype=np.float32) + progress
    fragments = [vector[start:stop] for start, stop in schema.layout().fragments]
    return Snapshot(
        schema=schema,
        progress=progress,
        round=progress // 2,
        fragments=fragments,
        momentum=[-fragment for fragment in fragments] if progress % 2 else [],
        carried=bytes(4) + progress.to_bytes(8, "little"),
        digests={"the digest of the frozen größe": f"{progress:012x}"},
        origin=f"origin {progress}",
        training=Training(7, SAVED, ((7, 1), (8, progress))),
        key="fingerprint",
        keeps_mean=True,
        global_step=progress,  # as in the files that have none
    )


def checked_progress(snapshot: Snapshot) -> int:
    """The progress of a snapshot. Fails unless all else is as `numbered` makes it."""
    assert _comparable(snapshot) == _comparable(numbered(snapshot.progress, snapshot.schema.size))
    return snapshot.progress


def _comparable(snapshot: Snapshot) -> Snapshot:
    return snapshot._replace(
        schema=snapshot.schema.as_json(),
        folder=None,
        fragments=[fragment.tobytes() for fragment in snapshot.fragments],
        momentum=[fragment.tobytes() for fragment in snapshot.momentum],
    )


def saved_files(path: Path) -> list[Path]:
    """The oldest comes first."""
    return sorted(path.glob("team-????????.npz"))


def sealed(archive: bytes) -> bytes:
    """An archive without a comment, with the checksum of docs/formats.md."""
    return archive[:-2] + b"\x08\x00%08x" % zlib.crc32(archive)


def rewrite_head(path: Path, **changes: object) -> None:
    """Change fields of the head or its terms, and leave all checksums right."""
    with zipfile.ZipFile(path) as archive:
        members = {name: archive.read(name) for name in archive.namelist()}
    head = json.loads(members["head.json"])
    for name, value in changes.items():
        table = head if name in head else head["terms"]
        table[name] = value
    members["head.json"] = json.dumps(head)
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as archive:
        for name, data in members.items():
            archive.writestr(name, data)
    path.write_bytes(sealed(content.getvalue()))


def folders(rng: random.Random, count: int = 40) -> None:
    """Raises if a folder gives anything but its newest whole checkpoint, or a UsageError."""
    with (
        tempfile.TemporaryDirectory() as top,
        mock.patch.object(LOG, "disabled", True),
    ):
        _lives(Path(top, "lives"), rng, count)
        _wrong_contents(Path(top, "contents"), rng, count)


def _lives(path: Path, rng: random.Random, count: int) -> None:
    whole: dict[Path, int] = {}
    for _ in range(count):
        with contextlib.closing(Folder(path)) as folder:
            for _ in range(rng.choice((1, 1, 2))):
                progress = rng.randrange(10**6)
                folder.save(numbered(progress, size=rng.choice((6, 10, 3000))))
                whole[saved_files(path)[-1]] = progress
                whole = dict([*whole.items()][-2:])
                assert saved_files(path) == [*whole]
        for file in rng.sample([*whole], rng.randint(0, len(whole))):
            file.write_bytes(_damaged(file.read_bytes(), rng))
            del whole[file]
        try:
            progress = checked_progress(read_latest(path, "checkpoint"))
        except UsageError:
            assert not whole
        else:
            assert progress == whole[max(whole)]


def _wrong_contents(path: Path, rng: random.Random, count: int) -> None:
    """Files whose checksum is right, as a faulty program would write them."""
    with contextlib.closing(Folder(path)) as folder:
        folder.save(numbered(1))
    (file,) = saved_files(path)
    content = file.read_bytes()
    names = (
        "format",
        "version",
        "progress",
        "round",
        "origin",
        "digests",
        "terms",
        *Schema._fields,
    )
    names += ("training", "history", "key")
    for _ in range(count):
        if rng.random() < 0.5:
            file.write_bytes(sealed(_damaged(content[:-10], rng) + bytes(2)))
        else:
            file.write_bytes(content)
            rewrite_head(file, **{rng.choice(names): rng.choice(ODD_VALUES)})
        with contextlib.suppress(UsageError):
            snapshot = read_latest(path, "checkpoint")
            lengths = [stop - start for start, stop in snapshot.schema.layout().fragments]
            assert [*map(len, snapshot.fragments)] == lengths
            assert [*map(len, snapshot.momentum)] in ([], lengths)


def _damaged(data: bytes, rng: random.Random) -> bytes:
    in_directory = len(data) - rng.randint(1, 250)
    at = rng.choice((rng.randrange(len(data)), in_directory))
    length = rng.choice((1, 2, 4, 8, 512))
    patch = rng.choice((bytes(length), b"\xff" * length, rng.randbytes(length)))
    variants = (
        data[:at],
        data[at:],
        data + patch,
        data[:at] + patch + data[at:],
        data[:at] + patch + data[at + length :],
        data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :],
    )
    return rng.choice([variant for variant in variants if variant != data])
