"""Many parts are merged with few open files, and each is opened a fixed number of times."""

from __future__ import annotations

import os
import resource
from collections import Counter

import h5py
import numpy as np
import pytest
from support.results.results_sample import random_run, write_run

from healmpi.results import blocks, merge, merged_file, parts, writer
from healmpi.results.folder import PartsFolder
from healmpi.runs.output_path.owner import OutputPath


@pytest.fixture
def few_files():
    """Allow 40 more open files."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (len(os.listdir("/proc/self/fd")) + 40, limits[1]))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def test_fifty_parts_are_merged_with_forty_open_files(tmp_path, few_files):
    out = tmp_path / "x.h5"
    rows = random_run(out, counts=(1,) * 50, cycles=2)
    write_run(out, rows)
    merge.merge(out, remove_parts=True)
    with h5py.File(out) as file:
        assert file.attrs["complete"] == 1
        expected = [[one.model_crc32[0] for one in mine] for mine in rows]
        np.testing.assert_array_equal(file["cycles/model_crc32"][:].T, expected)
    assert os.listdir(tmp_path) == ["x.h5"]


def test_more_blocks_open_no_part_more_often_and_give_the_same_file(tmp_path, monkeypatch):
    out = write_run(tmp_path / "x.h5", random_run(tmp_path, counts=(2, 1, 2, 1, 2), cycles=23))
    PartsFolder(out).part(1).unlink()
    opened, open_part = Counter(), parts.open_part
    monkeypatch.setattr(parts, "open_part", lambda path: opened.update([path]) or open_part(path))
    monkeypatch.setattr(parts, "MOST_OPEN", 2)

    def merged(block_bytes: int) -> tuple[bytes, int]:
        opened.clear()
        for module in (writer, merged_file):
            monkeypatch.setattr(module, "BLOCK_BYTES", block_bytes)
        return merge.merge(out, remove_parts=False, force=True).read_bytes(), max(opened.values())

    _, in_one_block = merged(2**26)
    copied, in_many = merged(6000)
    assert in_many == in_one_block
    monkeypatch.setattr(blocks, "SPARE", 2**60)  # the disk has no room for a copy
    direct, without_copy = merged(6000)
    assert direct == copied and without_copy > in_many + 5
    assert sorted(os.listdir(tmp_path)) == ["x.h5", "x.h5.parts"]


def test_a_look_at_the_output_path_examines_only_the_first_part(tmp_path):
    out = write_run(tmp_path / "x.h5", random_run(tmp_path, counts=(1, 1), cycles=1))
    assert list(OutputPath(out).look().parts.examined) == [PartsFolder(out).part(0)]
