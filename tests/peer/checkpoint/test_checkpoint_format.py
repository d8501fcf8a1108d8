"""A team's checkpoint is a zip archive that numpy reads, and each kind of damage gets its reason."""

import json
import zipfile
import zlib

import numpy as np
import pytest
from support.peer.checkpoint.checkpoint_fuzz import numbered

from healmpi.peer.checkpoint import file_format
from healmpi.peer.checkpoint.file_format import Damaged, read_head, read_snapshot, write_snapshot

NOT_ALLOWED = "head.json has a value that is not allowed"


@pytest.fixture
def path(tmp_path):
    path = tmp_path / "team.npz"
    with path.open("wb") as file:
        write_snapshot(file, numbered(3)._replace(round=7, origin="first", key="k"))
    return path


def rewrite(path, fields=None, without="", compression=zipfile.ZIP_STORED):
    """Change the head or leave a member out, and give the archive a right checksum."""
    with zipfile.ZipFile(path) as archive:
        members = {name: archive.read(name) for name in archive.namelist()}
    members["head.json"] = json.dumps(json.loads(members["head.json"]) | (fields or {}))
    members.pop(without, None)
    with zipfile.ZipFile(path, "w", compression) as archive:
        for name, content in members.items():
            archive.writestr(name, content)
    checksum = zlib.crc32(path.read_bytes())
    with zipfile.ZipFile(path, "a") as archive:
        archive.comment = b"%08x" % checksum


def test_numpy_and_healmpi_read_the_same_in_blocks_of_any_size(path, monkeypatch):
    monkeypatch.setattr(file_format, "BLOCK_BYTES", 100)
    with np.load(path) as stored:
        np.testing.assert_array_equal(
            stored["model"], np.concatenate(read_snapshot(path).fragments)
        )
    assert read_snapshot(path, keeps_values=False).fragments == []
    head = read_head(path)
    assert (head.round, head.origin, head.key) == (7, "first", "k")
    assert (head.fragments, head.momentum, head.carried) == ((), (), b"")


@pytest.mark.parametrize(
    ("damage", "reason"),
    [
        ({"without": "head.json"}, "it has no head.json"),
        ({"without": "model.npy"}, "it does not have the expected members"),
        ({"compression": zipfile.ZIP_DEFLATED}, "a member is compressed"),
        ({"fields": {"format": "other"}}, "it is no checkpoint of a team"),
        ({"fields": {"training": None}}, "head.json does not name its training"),
        ({"fields": {"version": 0}}, NOT_ALLOWED),
        ({"fields": {"progress": -1}}, NOT_ALLOWED),
        ({"fields": {"round": 1.0}}, NOT_ALLOWED),
        ({"fields": {"key": 1}}, NOT_ALLOWED),
        ({"fields": {"heads": [1, "2"]}}, NOT_ALLOWED),
        ({"fields": {"origin": None}}, NOT_ALLOWED),
        ({"fields": {"digests": {"weight": 1}}}, NOT_ALLOWED),
    ],
)
def test_a_file_with_a_right_checksum_and_wrong_content_is_damaged(path, damage, reason):
    rewrite(path, **damage)
    with pytest.raises(Damaged, match=f"^{reason}$"):
        read_snapshot(path)


def test_the_ids_of_heads_are_kept_and_may_be_absent(path):
    snapshot = read_snapshot(path)
    assert snapshot.head_ids == ()
    with path.open("wb") as file:
        file_format.write_snapshot(file, snapshot._replace(head_ids=(5, 2**59)))
    assert read_head(path).head_ids == (5, 2**59)


def test_a_wrong_checksum_is_damage_and_a_missing_file_is_not(path):
    path.write_bytes(path.read_bytes()[:-1] + b"x")
    with pytest.raises(Damaged, match=r"^its checksum is wrong$"):
        read_snapshot(path)
    with pytest.raises(FileNotFoundError):
        read_snapshot(path.with_name("other.npz"))
