"""A replaced file has all of its old contents or all of the new."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest

from healmpi.files.atomic import replacing, sync_folder, synced_file, write_whole

KILLED_WRITER = """
import pathlib, signal, sys
from healmpi.files.atomic import replacing
with replacing(pathlib.Path(sys.argv[1])) as temporary:
    temporary.write_bytes(b"ne")
    signal.raise_signal(signal.SIGKILL)
"""


@pytest.fixture
def path(tmp_path):
    path = tmp_path / "a.txt"
    path.write_bytes(b"old")
    return path


def contents(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def test_the_file_changes_when_the_block_ends_and_its_reader_keeps_the_old_one(path, tmp_path):
    with path.open("rb") as reader:
        with replacing(path, tmp_path / "draft") as temporary:
            temporary.write_bytes(b"new")
            assert contents(tmp_path) == {"a.txt": b"old", "draft": b"new"}
        assert contents(tmp_path) == {"a.txt": b"new"}
        assert reader.read() == b"old"


@pytest.mark.parametrize("error", [OSError, KeyboardInterrupt])
@pytest.mark.parametrize("has_begun", [False, True])
def test_an_error_leaves_only_the_old_file(path, tmp_path, error, has_begun):
    with pytest.raises(error, match="of the block"), replacing(path) as temporary:
        if has_begun:
            temporary.write_bytes(b"ne")
        raise error("of the block")
    assert contents(tmp_path) == {"a.txt": b"old"}


def test_a_rename_that_fails_leaves_no_temporary_file(tmp_path):
    (tmp_path / "folder").mkdir()
    with pytest.raises(IsADirectoryError):
        write_whole(tmp_path / "folder", b"new")
    assert os.listdir(tmp_path) == ["folder"]


def test_a_killed_writer_leaves_the_old_file_and_the_next_one_cleans_up(path, tmp_path):
    writer = subprocess.run([sys.executable, "-c", KILLED_WRITER, path], timeout=60, check=False)
    assert writer.returncode == -signal.SIGKILL
    assert contents(tmp_path) == {"a.txt": b"old", "a.txt.new": b"ne"}
    write_whole(path, [b"n", memoryview(b"ew")])
    assert contents(tmp_path) == {"a.txt": b"new"}


@pytest.mark.parametrize("link", ["b", "b.new"])
def test_a_link_is_not_followed(path, tmp_path, link):
    (tmp_path / link).symlink_to(path)
    with replacing(tmp_path / "b") as temporary:
        temporary.write_bytes(b"new")
    assert contents(tmp_path) == {"a.txt": b"old", "b": b"new"}


def test_the_file_has_the_permissions_that_the_block_gave_it(path):
    with replacing(path) as temporary:
        temporary.touch(0o600)
    assert path.stat().st_mode & 0o777 == 0o600


def test_only_write_whole_waits_for_the_disk_and_does_so_before_the_rename(path, monkeypatch):
    at_syncs = []
    monkeypatch.setattr(os, "fsync", lambda _: at_syncs.append(contents(path.parent)))
    with replacing(path) as temporary:
        temporary.write_bytes(b"quick")
    write_whole(path, b"safe")
    assert at_syncs == [{"a.txt": b"quick", "a.txt.new": b"safe"}]


def test_a_synced_file_overwrites_nothing(path):
    with pytest.raises(FileExistsError), synced_file(path):
        pass


def test_a_folder_is_synced_through_its_own_descriptor(tmp_path, monkeypatch):
    inodes = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: inodes.append(os.fstat(descriptor).st_ino))
    sync_folder(tmp_path)
    assert inodes == [tmp_path.stat().st_ino]
