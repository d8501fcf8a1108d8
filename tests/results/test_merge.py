"""Merged files contain what the ranks have written, also after kills and on full disks."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import h5py
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.launch import SUPPORT
from support.results.results_sample import (
    KINDS,
    config,
    finish,
    group_row,
    make_rows,
    open_writer,
    random_run,
    write_run,
)

from healmpi.config.identity import Identity
from healmpi.files.stored_options import hash_of
from healmpi.results import info, merge, merged_file, parts, verdict
from healmpi.results import writer as writer_module
from healmpi.results.folder import PartsFolder
from healmpi.results.integrity import check_heaps
from healmpi.results.schema import (
    CYCLE_COLUMNS,
    GROUP_COLUMNS,
    SCHEMA_VERSION,
    TABLES,
    ResultsError,
)
from healmpi.results.writer import CycleRows, FaultRow, PartWriter
from healmpi.transport.interface import blocks

# Reading what was written.


@settings(max_examples=5, deadline=None)
@given(
    # as many nodes on each rank as in a run, where some ranks host one more than others
    counts=st.builds(
        lambda ranks, more: [len(block) for block in blocks(ranks + more, ranks)],
        st.integers(1, 4),
        st.integers(0, 16),
    ),
    cycles=st.integers(1, 9),
    flush_every=st.integers(1, 12),
    views_every=st.integers(1, 3),
    seed=st.integers(0, 2**32 - 1),
)
def test_rows_of_all_ranks_are_merged_in_order(
    tmp_path_factory, counts, cycles, flush_every, views_every, seed
):
    out, rng = tmp_path_factory.mktemp("run") / "out.h5", np.random.default_rng(seed)
    total, settings = (
        sum(counts),
        config(max(1, cycles - 1), max(2, sum(counts)), warmup=1 if cycles > 1 else 0),
    )
    numbers = range(0 if cycles > 1 else 1, cycles if cycles > 1 else 2)
    written, groups, faults, models, first = [], [], [], [], 0
    for rank, count in enumerate(counts):
        writer = open_writer(
            out, rank, len(counts), range(first, first + count), total, settings, flush_every
        )
        rows = [make_rows(rng, cycle, count, cycle % views_every == 0) for cycle in numbers]
        for one in rows:
            mine = [
                group_row(one.cycle, 1000 * rank + int(size), tuple(range(int(size))), node=first)
                for size in rng.integers(1, min(6, total) + 1, int(rng.integers(0, 3)))
            ]
            hit = (
                [
                    FaultRow(
                        one.cycle,
                        3,
                        first,
                        "crash",
                        "nach dem Frühstück " + "ü" * int(rng.integers(0, 90)),
                    )
                ]
                if rng.random() < 0.5
                else []
            )
            groups, faults = groups + mine, faults + hit
            writer.append(one, mine, hit)
        models.append(rng.random((count, 11), np.float32))
        finish(
            writer,
            count,
            models=models[-1],
            rank_facts={"host": f"h{rank}", "wall_s": float(rank), f"only_{rank}": rank + 1},
        )
        written.append(rows)
        first += count

    assert merge.merge(out, remove_parts=True) == out
    assert not PartsFolder(out).path.exists()
    with h5py.File(out) as file:
        assert file.attrs["complete"] == 1 and file["config"].attrs["hash"] == hash_of(
            settings.to_json()
        )
        for column in CYCLE_COLUMNS:
            expected = np.stack(
                [
                    np.concatenate([rows[i].column(column.name) for rows in written])
                    for i in range(len(numbers))
                ]
            )
            np.testing.assert_array_equal(
                file["cycles"][column.name][:], expected, err_msg=column.name
            )
            assert file["cycles"][column.name].dtype == np.dtype(column.dtype)
        assert file["cycles/cycle"][:].tolist() == list(numbers)
        hits = np.array([sum(rows[i].class_hits for rows in written) for i in range(len(numbers))])
        asked = total * file["partition/test_counts"][:]
        assert (
            file["cycles/class_accuracy"][:].tobytes()
            == (hits / asked).astype(np.float32).tobytes()
        )
        recorded = [i for i, cycle in enumerate(numbers) if cycle % views_every == 0]
        assert file["overlay/cycle"][:].tolist() == [numbers[i] for i in recorded]
        for place, i in enumerate(recorded):
            np.testing.assert_array_equal(
                file["overlay/views"][place], np.concatenate([rows[i].views for rows in written])
            )
        groups.sort(key=lambda one: one.cycle)
        faults.sort(key=lambda one: one.cycle)
        for column in GROUP_COLUMNS[:-1]:
            assert file["groups"][column.name][:].tolist() == [
                getattr(one, column.name) for one in groups
            ]
        assert [tuple(row[row >= 0]) for row in file["groups/members"][:]] == [
            one.members for one in groups
        ]
        assert [one.decode() for one in file["faults/detail"][:]] == [
            one.detail.encode()[:128].decode(errors="ignore") for one in faults
        ]
        np.testing.assert_array_equal(file["models/parameters"][:], np.concatenate(models))
        offsets = file["partition/node_offsets"][:]
        for node in range(total):
            assert file["partition/sample_indices"][offsets[node] : offsets[node + 1]].tolist() == [
                3 * i for i in range(node + 1)
            ]
        assert file["partition/label_counts"][:, 0].tolist() == list(range(1, total + 1))
        assert file["ranks/only_0"][:].tolist() == [1] + [0] * (len(counts) - 1)
        assert file["ranks/host"][:].tolist() == [b"h%d" % rank for rank in range(len(counts))]
        reasons = verdict.conclude(file).reasons
        assert all("the member lists reported for group" in reason for reason in reasons), reasons
        assert info.conclusion(out) == (reasons, verdict.conclude(file).figures)


def test_small_blocks_and_chunks_give_the_same_file(tmp_path, monkeypatch):
    rows = random_run(tmp_path, counts=(40, 30), cycles=40)
    write_run(tmp_path / "a.h5", rows, [group_row(c, c, tuple(range(9))) for c in range(1, 41)])
    whole = merge.merge(tmp_path / "a.h5", remove_parts=False).rename(tmp_path / "whole.h5")
    for module, name, value in (
        (writer_module, "BLOCK_BYTES", 9000),
        (merged_file, "BLOCK_BYTES", 40_000),
        (merged_file, "CHUNK_BYTES", 4096),
        (merged_file, "LARGE_BYTES", 100),
    ):
        monkeypatch.setattr(module, name, value)
    pieces = merge.merge(tmp_path / "a.h5", remove_parts=False)
    with h5py.File(whole) as one, h5py.File(pieces) as other:
        assert other["cycles/seconds"].chunks is not None
        for group in ("cycles", "overlay", "groups", "models", "partition"):
            for name in one[group]:
                np.testing.assert_array_equal(
                    one[group][name][:], other[group][name][:], err_msg=name
                )
    assert info.conclusion(whole)[0] == info.conclusion(pieces)[0] == []
    for before, after in zip(info.conclusion(whole)[1], info.conclusion(pieces)[1], strict=True):
        assert before.name == after.name and before.value == pytest.approx(after.value, rel=1e-12)


def test_a_very_long_configuration_fits(tmp_path):
    long = {
        "config_toml": "#" * 300_000,
        "provenance": {"command": "x" * 100_000},
        "partition": None,
    }
    writer = open_writer(tmp_path / "o.h5", 0, 1, range(2), 2, config(1, 2), flush_every=1, **long)
    writer.append(make_rows(np.random.default_rng(0), 1, 2), [], [])
    finish(writer, 2, model_digests=[])
    with h5py.File(merge.merge(tmp_path / "o.h5", remove_parts=True)) as file:
        assert (
            len(file["config"].attrs["toml"]) == 300_000
            and len(file["provenance"].attrs["command"]) == 100_000
        )


def test_a_damaged_string_heap_is_rejected_before_hdf5_reads_it(tmp_path):
    out = tmp_path / "a.h5"
    write_run(out, random_run(out), [group_row()])
    merge.merge(out, remove_parts=True)
    good = out.read_bytes()
    place = good.index(b"GCOL\x01\x00\x00\x00")
    free = place + int.from_bytes(good[place + 8 : place + 16], "little")
    check_heaps(out)
    for at, value in ((place + 8, 1), (place + 15, 255), (place + 24, 255), (place + 31, 1)):
        out.write_bytes(good[:at] + bytes([value]) + good[at + 1 :])
        with pytest.raises(ResultsError, match="damaged: "):
            info.describe(out)
    # A free object of size 0, on which HDF5 would loop for ever.
    out.write_bytes(good[: place + 16] + bytes(free - place - 16) + good[free:])
    with pytest.raises(ResultsError, match=f"global heap at byte {place}, .* is damaged"):
        info.describe(out)


def test_the_estimated_size_of_strings_is_sufficient(tmp_path):
    with h5py.File(tmp_path / "a.h5", "w") as file:
        group, count = merged_file.Group(file, "faults"), 20_000
        group.count("fault", count)
        before = file.id.get_filesize()
        for name in ("kind", "detail"):
            dtype = np.dtype(next(one.dtype for one in TABLES["faults"] if one.name == name))
            group.create(name)[...] = np.full(count, b"x" * dtype.itemsize, dtype)
            file.flush()
            assert file.id.get_filesize() - before <= merged_file.room(dtype, count)
            before = file.id.get_filesize()


# Killed runs, truncated files and full disks.


IMPORTS = f"""
import os, signal, sys
sys.path.insert(0, {str(SUPPORT.parent)!r})
from pathlib import Path
import numpy as np
from support.results.results_sample import config, group_row, make_rows, open_writer
from healmpi.results import ResultsError, merge
from healmpi.results.writer import FaultRow
"""


def run_script(text: str, *arguments: object) -> subprocess.CompletedProcess:
    """Run it in a new process: after a full disk, HDF5 must also end without a complaint."""
    command = [sys.executable, "-c", IMPORTS + textwrap.dedent(text), *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=280)


def test_a_killed_run_keeps_what_all_ranks_have_flushed(tmp_path):
    out = tmp_path / "out.h5"
    script = """
        rank = int(sys.argv[2])
        writer = open_writer(Path(sys.argv[1]), rank, 3, range(2 * rank, 2 * rank + 2), 6, config(50, 6))
        for cycle in range(1, int(sys.argv[3]) + 1):
            rows = make_rows(np.random.default_rng(cycle), cycle, 2)
            writer.append(rows, [group_row(cycle, cycle)], [FaultRow(cycle, 1, 0, "crash", "start")])
        os.kill(os.getpid(), signal.SIGKILL)
    """
    for rank, cycles in ((0, 9), (2, 6)):
        assert run_script(script, out, rank, cycles).returncode == -signal.SIGKILL
    with pytest.raises(ResultsError, match="healmpi merge"):
        info.describe(out)
    merge.merge(out, remove_parts=False)
    with h5py.File(out) as file:
        assert file.attrs["complete"] == 0
        # rank 0 had flushed 8 of its 9 cycles
        assert file["cycles/cycle"][:].tolist() == [
            1,
            2,
            3,
            4,
            5,
            6,
        ]
        assert file["ranks/cycles"][:].tolist() == [8, 0, 6] and file["ranks/state"][
            :
        ].tolist() == [1, 2, 1]
        np.testing.assert_array_equal(
            file["cycles/accuracy"][2, :2], make_rows(np.random.default_rng(3), 3, 2).accuracy
        )
        assert (
            np.isnan(file["cycles/accuracy"][:, 2:4]).all()
            and not file["cycles/alive"][:, 2:4].any()
        )
        assert len(file["faults/cycle"]) == 12 and file["partition/label_counts"][
            :, 0
        ].tolist() == [1, 2, 0, 0, 5, 6]
    reasons = " | ".join(info.conclusion(out)[0])
    for text in (
        "rank 1 left no part file",
        "2 of 6 nodes",
        "not complete: 6 cycles",
        "ranks 0, 2 did not finish despite having live nodes",
    ):
        assert text in reasons
    assert "NOT complete" in info.describe(out)


def test_a_truncated_part_counts_as_unreadable(tmp_path):
    out = write_run(tmp_path / "out.h5", random_run(tmp_path))
    path = PartsFolder(out).part(1)
    os.truncate(path, path.stat().st_size // 2)
    merge.merge(out, remove_parts=False)
    assert "rank 1 left a part file that cannot be read" in info.conclusion(out)[0]
    os.truncate(PartsFolder(out).part(0), 0)
    with pytest.raises(ResultsError, match=r"rank-00000.h5 is empty"):
        merge.merge(out, remove_parts=False, force=True)


def test_a_run_killed_before_its_first_flush_gives_a_file_without_cycles(tmp_path):
    out = tmp_path / "out.h5"
    open_writer(out, 0, 1, range(2), 2, config(5, 2)).close()
    merge.merge(out, remove_parts=True)
    assert "no cycle was recorded" in info.conclusion(out)[0]
    assert "0 cycles" in info.describe(out)


def test_a_resumed_part_equals_an_uninterrupted_one(tmp_path):
    rows = [make_rows(np.random.default_rng(cycle), cycle, 2) for cycle in range(1, 8)]
    models = np.random.default_rng(0).random((2, 5), np.float32)

    def write(writer: PartWriter, some: list[CycleRows]) -> None:
        for one in some:
            writer.append(
                one,
                [group_row(one.cycle, one.cycle)],
                [FaultRow(one.cycle, 1, 0, "crash", "start")],
            )

    whole, pieces = tmp_path / "whole.h5", tmp_path / "pieces.h5"
    writer = open_writer(whole, 0, 1, range(2), 2, config(7, 2))
    write(writer, rows)
    finish(writer, 2, models=models)
    writer = open_writer(pieces, 0, 1, range(2), 2, config(7, 2))
    write(writer, rows[:3])
    done = writer.progress()
    write(writer, rows[3:])
    finish(writer, 2, models=models)  # killed after its last cycle and before merging
    writer = PartWriter.reopen(PartsFolder(pieces).part(0), range(2), 4, done, 3)
    write(writer, rows[3:])
    finish(writer, 2, models=models)
    with (
        h5py.File(merge.merge(whole, remove_parts=True)) as one,
        h5py.File(merge.merge(pieces, remove_parts=True)) as other,
    ):
        for group, columns in TABLES.items():
            for column in columns:
                if column.name in one[group]:
                    np.testing.assert_array_equal(
                        one[group][column.name][()],
                        other[group][column.name][()],
                        err_msg=column.name,
                    )
        assert one.attrs["complete"] == other.attrs["complete"] == 1


LIMITED = """
    import resource
    limit = int(sys.argv[2])
    resource.setrlimit(resource.RLIMIT_FSIZE, (limit, limit))
"""


def test_a_full_disk_is_reported_and_flushed_rows_are_kept(tmp_path):
    out = tmp_path / "out.h5"
    script = (
        LIMITED
        + """
    writer = open_writer(Path(sys.argv[1]), 0, 1, range(50), 50, config(2000, 50), 5)
    try:
        for cycle in range(1, 2001):
            writer.append(make_rows(np.random.default_rng(cycle), cycle, 50), [], [])
    except OSError as error:
        print(error)
    writer.close()
    """
    )
    done = run_script(script, out, 4_000_000)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    assert (
        "File too large" in done.stdout
        and "the data written so far are kept" in done.stdout
        and "rank-00000.h5" in done.stdout
    )
    merge.merge(out, remove_parts=False)
    with h5py.File(out) as file:
        count = len(file["cycles/cycle"])
        assert count > 50 and count % 5 == 0
        np.testing.assert_array_equal(
            file["cycles/seconds"][-1], make_rows(np.random.default_rng(count), count, 50).seconds
        )


def test_a_full_disk_while_merging_keeps_the_parts(tmp_path):
    out = write_run(tmp_path / "out.h5", random_run(tmp_path, counts=(60,), cycles=60))
    script = (
        LIMITED
        + """
    try:
        merge.merge(Path(sys.argv[1]), remove_parts=True)
    except ResultsError as error:
        print(error)
    """
    )
    done = run_script(script, out, 700_000)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    assert (
        "out.h5 cannot be created from its parts (File too large); the parts are kept"
        in done.stdout
    )
    assert os.listdir(tmp_path) == ["out.h5.parts"]
    assert info.conclusion(merge.merge(out, remove_parts=True))[0] == []


def test_merge_rejects_parts_of_different_runs(tmp_path):
    out = tmp_path / "out.h5"
    with pytest.raises(ResultsError, match="there are no parts of"):
        merge.merge(out, remove_parts=False)
    write_run(out, random_run(tmp_path))
    merge.merge(out, remove_parts=False)
    before = out.read_bytes()
    with pytest.raises(ResultsError, match="exists already"):
        merge.merge(out, remove_parts=False)
    assert merge.merge(out, remove_parts=False, force=True).read_bytes() == before
    other = write_run(tmp_path / "other.h5", random_run(tmp_path), asked=4)
    os.replace(PartsFolder(other).part(1), PartsFolder(out).part(1))
    with pytest.raises(ResultsError, match="belong to different runs: config_hash"):
        merge.merge(out, remove_parts=False, force=True)
    assert out.read_bytes() == before


def test_a_rank_must_host_consecutive_nodes_and_rows_must_have_their_shape(tmp_path):
    with pytest.raises(ValueError, match="consecutive ids"):
        open_writer(tmp_path / "a.h5", 0, 1, [0, 2], 3, config(1, 3))
    writer = open_writer(tmp_path / "b.h5", 0, 1, range(2), 2, config(1, 2), flush_every=1)
    with pytest.raises(AssertionError, match="rows have the shape"):
        writer.append(make_rows(np.random.default_rng(0), 1, 1), [], [])


def test_parts_of_two_equal_runs_are_not_mixed(tmp_path):
    def write(rank: int, run_id: str) -> None:
        PartsFolder(out).part(rank).unlink(missing_ok=True)
        writer = open_writer(out, rank, 2, range(rank, rank + 1), 2, config(1, 2), run_id=run_id)
        writer.append(make_rows(np.random.default_rng(rank), 1, 1), [], [])
        finish(writer, 1)

    out = tmp_path / "out.h5"
    for rank in (0, 1):
        write(rank, "first")
    with h5py.File(merge.merge(out, remove_parts=False)) as file:
        assert file.attrs["run_id"] == "first"
    write(1, "second")
    with pytest.raises(
        ResultsError,
        match="belong to different runs: run_id is second in the first and first in the second",
    ):
        merge.merge(out, remove_parts=False, force=True)


def test_parts_with_different_message_kinds_are_not_mixed(tmp_path):
    out, rng = tmp_path / "out.h5", np.random.default_rng(0)
    for rank, kinds in enumerate((KINDS, KINDS[::-1])):
        writer = open_writer(out, rank, 2, range(rank, rank + 1), 2, config(1, 2), kinds=kinds)
        writer.append(make_rows(rng, 1, 1), [], [])
        finish(writer, 1)
    with pytest.raises(
        ResultsError,
        match=r"belong to different runs: kinds is \('test_answer', .*\) in the first and \('test_ask', ",
    ):
        merge.merge(out, remove_parts=False)


def test_parts_of_a_later_version_are_neither_merged_nor_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(writer_module, "SCHEMA_VERSION", "1.999")
    out = write_run(tmp_path / "out.h5", random_run(tmp_path))
    assert merge.state_of_parts(out) == merge.PartsState(
        Identity(config(3, 3).stored_table(), {}), finished=True, ended=True, schema="1.999"
    )
    with pytest.raises(
        ResultsError,
        match=rf"rank-00000.h5 has schema version 1.999, but this version of healmpi merges only parts up to {SCHEMA_VERSION}",
    ):
        merge.merge(out, remove_parts=True)
    assert len(PartsFolder(out).parts()) == 2


def test_more_parts_than_can_be_open_are_merged_correctly(tmp_path, monkeypatch):
    out = write_run(tmp_path / "a.h5", random_run(tmp_path, counts=(2, 1, 1, 2, 1)))
    whole = merge.merge(out, remove_parts=False).read_bytes()
    monkeypatch.setattr(parts, "MOST_OPEN", 2)
    assert merge.merge(out, remove_parts=False, force=True).read_bytes() == whole
    open_now = [os.path.realpath(f"/proc/self/fd/{one}") for one in os.listdir("/proc/self/fd")]
    assert not [path for path in open_now if str(tmp_path) in path]


def test_merging_without_parts_gives_a_clear_message(tmp_path):
    out = write_run(tmp_path / "out.h5", random_run(tmp_path))
    with pytest.raises(
        ResultsError, match=r"there are no parts of .*out.h5.parts: .*; pass .*out.h5 instead$"
    ):
        merge.merge(PartsFolder(out).path, remove_parts=False)
    merge.merge(out, remove_parts=True)
    with pytest.raises(ResultsError, match=r"there are no parts of .*out.h5: "):
        merge.merge(out, remove_parts=False)
    with pytest.raises(ResultsError, match="there are no parts of"):
        merge.merge(Path("."), remove_parts=False)
