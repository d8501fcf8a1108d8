"""Many parts are merged with few open files, and each is small and is opened once."""

from __future__ import annotations

import os
import resource

import h5py
import numpy as np
import pytest
from support.results.opens import Opens
from support.results.results_sample import (
    config,
    finish,
    group_row,
    make_rows,
    open_writer,
    random_run,
    write_run,
)
from support.results.stored_parts import spread

from healmpi.results import merge, merged_file, packing, part_copies, parts, writer
from healmpi.results.folder import PartsFolder
from healmpi.results.integrity import objects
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


@pytest.mark.parametrize("released", [False, True], ids=["packed", "as released"])
def test_each_part_is_opened_once_and_gives_the_same_file(tmp_path, monkeypatch, released):
    rows = random_run(tmp_path, counts=(2, 1, 2, 1, 2), cycles=23)
    groups = [group_row(cycle, cycle, (0, 1 + cycle // 9)) for cycle in range(1, 24)]
    folder = PartsFolder(write_run(tmp_path / "x.h5", rows, groups))
    folder.part(1).unlink()
    for part in folder.parts() if released else ():
        spread(part)

    def merged() -> tuple[dict[str, str], set[int]]:
        opens = Opens(folder.path)
        merge.merge(folder.out, remove_parts=False, force=True)
        counts = opens.until_locked()
        with h5py.File(folder.out) as file:
            found = dict(objects(file))
            del found["/"]
            digests = {path: one.attrs.get("sha256") for path, one in found.items()}
            alive = file["cycles/alive"][:].all(axis=0)
            assert alive.tolist() == [True, True, False, *[True] * 5]
            np.testing.assert_array_equal(file["cycles/seconds"][22, 6:], rows[4][22].seconds)
            assert file["groups/members"][:].tolist() == [[*one.members] for one in groups]
        figures = {path for path in digests if path.startswith("/summary/")}  # sums of blocks
        tables = {path: digests[path] for path in digests.keys() - figures}
        return tables, {counts[part.name] for part in folder.parts()}

    whole, opens = merged()
    assert opens == {1}, "few parts stay open"
    monkeypatch.setattr(parts, "MOST_OPEN", 2)
    assert merged() == (whole, {1}), "many parts are copied"
    for module, size in ((writer, 12_000), (merged_file, 12_000), (packing, 1500)):
        monkeypatch.setattr(module, "BLOCK_BYTES", size)
    assert merged() == (whole, {1}), "also for many blocks"
    monkeypatch.setattr(part_copies, "SPARE", 2**60)
    tables, opens = merged()
    assert tables == whole and max(opens) > 5, "without room for a copy they are opened again"
    assert sorted(os.listdir(tmp_path)) == ["x.h5", "x.h5.parts"]


@pytest.mark.parametrize("ranks", [8000, 10_000], ids=["1000 hubs", "1250 hubs"])
def test_the_part_of_a_hub_in_a_large_job_has_at_most_200_kb(tmp_path, ranks):
    """It has the cycles, hubs and views of class C, and the nodes went to the ranks in turn."""
    nodes, settings, rng = 2 * ranks, config(63, 2 * ranks, 3), np.random.default_rng(0)
    placement = " ".join(str(node % ranks) for node in range(nodes))
    hubs = [sorted(rng.choice(nodes, ranks // 8, replace=False).tolist()) for _ in range(2)]
    facts = {"provenance": {"rank_of_nodes": placement}, "partition": None}
    facts |= {"view_size": nodes - 1, "hub_count": ranks // 8, "config_toml": settings.to_toml()}
    written = open_writer(tmp_path / "x.h5", 0, ranks, [0, ranks], nodes, settings, 5, **facts)
    for cycle in range(-2, 64):
        reports = [group_row(cycle, cycle, hubs[cycle > 60])] if cycle > 0 else []
        written.append(make_rows(rng, cycle, 2, views=False), reports, [])
    finish(written, 2)
    path = PartsFolder(tmp_path / "x.h5").part(0)
    assert path.stat().st_size <= 200_000
    part = parts.examine(path)
    with parts.open_part(path) as file:
        assert file["provenance"].attrs["rank_of_nodes"] == placement
        lists = [one.tolist() for one in file.members(part.committed)]
    assert lists == [hubs[0]] * 60 + [hubs[1]] * 3 and part.hosted == [0, ranks]
    with h5py.File(path) as stored:
        assert stored["start"].size < 30_000, "the list of the ranks would add 40 kB"


def test_a_look_at_the_output_path_examines_only_the_first_part(tmp_path):
    out = write_run(tmp_path / "x.h5", random_run(tmp_path, counts=(1, 1), cycles=1))
    assert list(OutputPath(out).look().parts.examined) == [PartsFolder(out).part(0)]
