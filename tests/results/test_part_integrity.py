"""Damaged parts of ranks never lead to wrong numbers; their intact cycles are used and reported."""

from __future__ import annotations

import dataclasses
import hashlib
import itertools
import json
import os
import random
import re
import shutil
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path

import h5py
import numpy as np
import pytest
from support.launch import (
    SUPPORT,
    finish,
    healmpi,
    mpirun,
    python,
    sets,
    start,
    start_forked,
    wait_until,
)
from support.results.digests import fixed_length
from support.results.stored_parts import add_to, columns, seal, set_text, spread, texts
from support.runs import drawn

from healmpi import messages
from healmpi.config.configuration import Config
from healmpi.engine import stop_conditions
from healmpi.engine.guard import RunFailed
from healmpi.files.stored_options import hash_of
from healmpi.job.ranks import Ranks, Refused
from healmpi.results import info, merge
from healmpi.results import writer as writer_module
from healmpi.results.folder import PartsFolder
from healmpi.results.integrity import Damage
from healmpi.results.part_integrity import END_DIGEST
from healmpi.results.parts import check_part, examine, read_parts
from healmpi.results.schema import (
    COMMITTED,
    GROWING,
    PART_COLUMNS,
    PHASES,
    ROBUST,
    SIMULATED,
    ResultsError,
)
from healmpi.results.writer import CycleRows, FaultRow, GroupRow, PartWriter
from healmpi.runs import run_one
from healmpi.runs.options import Options
from healmpi.runs.preparation import prepare
from healmpi.suites import suite_file as suites

KINDS = (messages.kind("part_ask"), messages.MODEL)
CYCLES, FLUSH_EVERY, COUNT = 7, 2, 2
"""Sizes of the small run: two ranks of two nodes, flushes after cycles 2, 4, 6 and 7."""


def rows(rank: int, cycle: int) -> CycleRows:
    rng = np.random.default_rng(100 * rank + cycle)
    sent = rng.integers(0, 50, (COUNT, len(KINDS)))
    known = {
        name: rng.random(COUNT, np.float32)
        for name in ("accuracy", "loss", "own_accuracy", "train_loss")
    }
    known |= {
        name: rng.integers(0, 9, COUNT) for name in ("incarnation", "staleness", "model_crc32")
    }
    known |= {
        "trained": rng.random(COUNT) < 0.5,
        "alive": np.ones(COUNT, bool),
        "is_hub": rng.random(COUNT) < 0.3,
    }
    known |= {f"messages_{way}": sent for way in ("out", "in")} | {
        f"bytes_{way}": sent * 2**33 for way in ("out", "in")
    }
    known |= {
        "messages_dropped": 0 * sent,
        "seconds": rng.random((COUNT, len(PHASES))),
        "class_hits": rng.integers(0, 5, 2),
    }
    return CycleRows(cycle=cycle, ticks=3, views=rng.integers(-1, 4, (COUNT, 3), np.int32), **known)


def append(writer: PartWriter, rank: int, cycle: int) -> None:
    first = rank * COUNT
    group = GroupRow(
        cycle, 0, 10 * cycle + rank, first, first, 0, False, 1, 0.5, (first, first + 1)
    )
    writer.append(rows(rank, cycle), [group], [FaultRow(cycle, 1, first, "crash", "start")])


def open_part(
    out: Path, rank: int, ranks: int = 2, samples: Sequence[np.ndarray] = ()
) -> PartWriter:
    config = Config.from_table(
        {"run": {"cycles": CYCLES, "nodes": ranks * COUNT, "algorithm": "ring"}}
    ).resolve(1)
    samples = samples or [np.arange(5) + 10 * rank, np.arange(3)]
    return PartWriter(
        PartsFolder(out).part(rank), rank=rank, ranks=ranks, nodes=range(rank * COUNT, rank * COUNT + COUNT), total_nodes=ranks * COUNT,
        config_json=config.to_json(), config_toml=config.to_toml(), config_hash=hash_of(config.to_json()),
        title="a ring", scenario="no faults",
        kinds=KINDS, view_size=3, hub_count=2, flush_every=FLUSH_EVERY, provenance={"healmpi": "0", "seed": 1}, run_id="a",
        partition=(samples, np.resize([[3, 2], [1, 2]], (COUNT, 2)), np.array([2, 2])),
    )  # fmt: skip


def end(writer: PartWriter) -> None:
    writer.finish(
        model_digests=["0f" * 32] * COUNT, models=np.ones((COUNT, 5), np.float32), rank_facts={"host": "h", "pid": 7, "wall_s": 2.0},
        audit=[], audited=True, survivors_finished=True,
    )  # fmt: skip
    writer.close()


def write_part(
    out: Path, rank: int, cycles: int = CYCLES, ended: bool = True, ranks: int = 2
) -> Path:
    writer = open_part(out, rank, ranks)
    for cycle in range(1, cycles + 1):
        append(writer, rank, cycle)
    if ended:
        end(writer)
    writer.close()
    return PartsFolder(out).part(rank)


@pytest.fixture(scope="module")
def good(tmp_path_factory) -> Path:
    """Write the results file of an undamaged run, and its parts.

    Chunks are small: otherwise most of a part is unused space.
    """
    out = tmp_path_factory.mktemp("good") / "out.h5"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(writer_module, "CHUNK_BYTES", 256)
        patch.setattr(writer_module, "SMALL_CHUNK_BYTES", 256)
        for rank in (0, 1):
            write_part(out, rank)
    return merge.merge(out, remove_parts=False)


def copied(good: Path, folder: Path) -> tuple[Path, Path]:
    """Copy the parts of the good run. Return the path of the results file and the part of
    rank 1.
    """
    out = folder / "out.h5"
    shutil.rmtree(PartsFolder(out).path, ignore_errors=True)
    shutil.copytree(PartsFolder(good).path, PartsFolder(out).path)
    return out, PartsFolder(out).part(1)


def copied_as_released(good: Path, folder: Path) -> tuple[Path, Path]:
    """Like `copied`, with a dataset for each column."""
    out, part = copied(good, folder)
    for one in PartsFolder(out).parts():
        spread(one)
    return out, part


BOTH_FORMS = pytest.mark.parametrize("copy", [copied, copied_as_released])


def merged(out: Path) -> list[str]:
    """Merge the parts and return the notes on them."""
    notes: list[str] = []
    merge.merge(out, remove_parts=False, force=True, note=notes.append)
    return notes


def assert_rows_are_those_of(good: Path, out: Path, lost: bool) -> int:
    """Check that all cycles of a merged file equal those of the good one, and return their number.

    lost: whether the values of rank 1 are missing.
    """
    nodes = slice(0, COUNT if lost else 2 * COUNT)
    with h5py.File(good) as one, h5py.File(out) as other:
        count = len(other["cycles/cycle"])
        last = other["cycles/cycle"][-1] if count else 0
        for name in (name for name in GROWING if name in one):
            mine, theirs = fixed_length(one[name]), fixed_length(other[name])
            if name.startswith(("cycles/", "overlay/")):
                mine, theirs = mine[:count], theirs[:count]
                mine, theirs = (
                    (mine[:, nodes], theirs[:, nodes]) if mine.ndim > 1 else (mine, theirs)
                )
            else:
                group = name.split("/")[0]
                kept = (one[f"{group}/cycle"][:] <= last) & (one[f"{group}/node"][:] < nodes.stop)
                mine = mine[kept]
            assert theirs.tobytes() == mine.tobytes(), f"{name} of {count} cycles"
        return count


def contents(part: Path) -> dict[str, object]:
    """Return everything that merging uses of a complete part, read with h5py alone."""
    found: dict[str, object] = {}
    with h5py.File(part) as file:
        counts = dict(zip(COMMITTED, file["committed"][:5].tolist(), strict=True))
        if "start" in file:
            found |= {name: texts(file, name) for name in ("start", "end")}
            tables, places = columns(file), ["/"]
        else:
            tables = {name: file[name][:] for name in PART_COLUMNS if name in file}
            places = ["/", "config", "provenance", "facts"]
        for name, values in tables.items():
            found[name] = values[: counts.get(PART_COLUMNS[name].in_parts)].tobytes()
        for place in places:
            found |= {
                f"{place} {name}": np.array(value).tolist()
                for name, value in file[place].attrs.items()
            }
    return found


def outcome(good: Path, out: Path, part: Path, expected: dict[str, object]) -> str:
    """Merge the parts, and return how the part of rank 1 was used.

    Fails if the file has a wrong number or an unexpected error occurs. expected: contents of the
    undamaged part.
    """
    try:
        said = check_part(part)
    except ResultsError as error:
        said = str(error)
        assert str(part) in said and "\n" not in said
    if said == f"good, finished, {CYCLES} cycles":
        assert contents(part) == expected
        return "unhurt"
    try:
        notes = merged(out)
    except ResultsError as error:
        assert "\n" not in str(error)
        return "refused"
    with h5py.File(out) as file:
        state = file["ranks/state"][1]
        assert not file.attrs["complete"]
    count = assert_rows_are_those_of(good, out, lost=state == 3)
    assert notes == [said], "verify and merge report the same damage"
    assert "INVALID" in info.describe(out)
    if state == 3:
        return "unreadable"
    assert state == 1 and (
        f"good to cycle {count}" in said if count else "no cycle is good" in said
    ), (said, count)
    return "cut"


def resident_mb() -> float:
    """Return the resident memory of this process."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20


def test_the_memory_of_a_writer_does_not_grow_with_its_part(tmp_path, monkeypatch):
    """The part has more than 50 MB, of which nothing is kept."""
    monkeypatch.setattr(sys.modules[__name__], "COUNT", 2000)
    writer = open_part(tmp_path / "out.h5", 0, samples=[np.arange(1)] * 2000)
    made = rows(0, 1)
    writer.append(made, [], [])
    writer.flush()
    before = resident_mb()
    for cycle in range(2, 250):
        writer.append(dataclasses.replace(made, cycle=cycle), [], [])
    assert resident_mb() - before < 20
    writer.close()
    assert PartsFolder(tmp_path / "out.h5").part(0).stat().st_size > 50 * 2**20


# Parts of a running job.


WRITING = """
import sys, time
from pathlib import Path
sys.path[:0] = sys.argv[1:3]
import test_part_integrity as parts
out = Path("out.h5")
parts.PartsFolder(out).path.mkdir()
lock = parts.PartsFolder(out).hold()
writers = [parts.open_part(out, rank) for rank in (0, 1)]
for cycle in range(1, 100_000):
    for rank, writer in enumerate(writers):
        parts.append(writer, rank, cycle)
    time.sleep(0.1)
"""
"""A run on two ranks that continues until it is killed."""


def test_parts_can_be_verified_while_a_run_writes_them(
    tmp_path,
):
    records = pytest.importorskip(
        "healmpi_analysis.records", reason="the extra `analysis` is not installed"
    )
    folder, process = (
        PartsFolder(tmp_path / "out.h5"),
        start([sys.executable, "-c", WRITING, Path(__file__).parent, SUPPORT.parent], tmp_path),
    )
    try:
        wait_until(
            lambda: (
                len(folder.parts()) == 2
                and all("good to cycle" in said_of(one) for one in folder.parts())
            ),
            280,
            "both write",
        )
        good = 0
        for _ in range(5):
            last = good
            good = wait_until(lambda last=last: common_cycle(folder, last), 280, "both write more")
            record = records.read_record(folder.path)
            assert record.facts.reasons == (
                f"being written, complete up to cycle {record.cycles[-1]}",
            )
            assert len(record.cycles) == record.cycles[-1] >= good, "verified cycles can be read"
            assert (record.series["live"] == 2 * COUNT).all(), (
                "unwritten rows must not be read as zeros"
            )
        # After an old chunk is overwritten, the part can no longer be verified beyond it.
        with h5py.File(folder.part(0), locking=False) as file:
            place = file["rows_of_cycles"].id.get_chunk_info(0).byte_offset
        with folder.part(0).open("r+b") as stream:
            stream.seek(place)
            stream.write(b"\7")
        with pytest.raises(Damage, match="from the first cycle onward fail their SHA-256"):
            check_part(folder.part(0))
    finally:
        finish(process, 0.1)
    assert not folder.is_running()
    with pytest.raises(Damage, match="from the first cycle onward fail their SHA-256"):
        check_part(folder.part(0))


def common_cycle(folder: PartsFolder, last: int) -> int:
    """Return the cycle up to which all parts of a run are good, or 0 if that is not after `last`."""
    found = []
    for part in folder.parts():
        said = re.fullmatch(r"being written, good to cycle (\d+)", check_part(part))
        assert said
        found.append(int(said[1]))
    return min(found) if min(found) > last else 0


def said_of(part: Path) -> str:
    """Return the state of a part, or the message about its damage."""
    try:
        return check_part(part)
    except ResultsError as error:
        return str(error)


# Parts of earlier versions.


def as_schema_1_1(part: Path) -> None:
    """Turn a part into one of schema 1.1: without digests and names of message kinds, and with
    fewer tables.
    """
    younger = (
        "own_accuracy",
        "class_hits",
        "time_s",
        "common_hubs",
        "backdoor_success",
        *SIMULATED,
        *ROBUST,
    )
    with h5py.File(spread(part), "a") as file:
        for name in ("kinds", "kinds_carrying_models", "title", "scenario", END_DIGEST):
            del file.attrs[name]
        file.attrs["schema_version"] = "1.1"
        del file["config"].attrs["changed"]
        counts, sizes = (
            file["committed"][: len(COMMITTED)],
            np.diff(file["partition/node_offsets"][:]),
        )
        digests, models = file["models/sha256"][:], file["models/parameters"][:]
        known = (
            "committed",
            "flushes",
            "partition/node_offsets",
            "partition/test_counts",
            "models",
        )
        for name in (*known, *(f"cycles/{one}" for one in younger)):
            del file[name]
        file["committed"], file["partition/node_sizes"], file["sha256"], file["models"] = (
            counts,
            sizes,
            digests,
            models,
        )


def as_schema_1_0(part: Path) -> None:
    """Turn a part into one of the first release, which did not identify its runs."""
    as_schema_1_1(part)
    with h5py.File(part, "a") as file:
        file.attrs["schema_version"] = "1.0"
        del file.attrs["run_id"]


@pytest.mark.parametrize(
    ("convert", "most_open"), [(as_schema_1_0, 32), (as_schema_1_1, 32), (as_schema_1_1, 1)]
)
def test_parts_of_an_earlier_version_are_merged(good, tmp_path, monkeypatch, convert, most_open):
    monkeypatch.setattr("healmpi.results.parts.MOST_OPEN", most_open)
    out, part = copied(good, tmp_path)
    parts = PartsFolder(out).parts()
    for one in parts:
        convert(one)
    before = [one.read_bytes() for one in parts]
    assert merged(out) == []
    assert [one.read_bytes() for one in parts] == before and sorted(tmp_path.iterdir()) == [
        out,
        PartsFolder(out).path,
    ]
    with h5py.File(good) as one, h5py.File(out) as other:
        assert (
            other.attrs["complete"] == 1
            and other.attrs["title"] == "ring"
            and len(other["cycles/cycle"]) == CYCLES
        )
        stored = other["config"].attrs
        assert json.loads(stored["changed"])["run"] == {
            "algorithm": "ring",
            "cycles": 7,
            "nodes": 4,
        }
        same = ("alive", "accuracy", "seconds", "messages_out", "bytes_in", "model_crc32")
        tables = [
            *(f"cycles/{name}" for name in same),
            "overlay/views",
            "groups/members",
            "faults/node",
            "partition/sample_indices",
        ]
        for name in [*tables, "partition/node_offsets", "models/sha256", "models/parameters"]:
            assert fixed_length(one[name]).tobytes() == fixed_length(other[name]).tobytes(), name
        assert (
            np.isnan(other["cycles/own_accuracy"][:]).all()
            and np.isnan(other["cycles/class_accuracy"][:]).all()
        )
    part.write_bytes(part.read_bytes()[:3000])
    assert [note.startswith(f"{part} is ") for note in merged(out)] == [True]
    with h5py.File(out) as file:
        assert file["ranks/state"][:].tolist() == [0, 3]  # finished, unreadable


@pytest.mark.parametrize("earlier", [False, True], ids=["this version", "an earlier version"])
def test_parts_are_removed_only_if_the_merged_file_is_complete(good, tmp_path, earlier):
    def is_removed(spoil: Callable[[PartsFolder], object]) -> bool:
        out, _ = copied(good, tmp_path)
        folder = PartsFolder(out)
        for part in folder.parts() if earlier else ():
            as_schema_1_1(part)
        spoil(folder)
        before = {path: path.read_bytes() for path in folder.leftovers()}
        merge.merge(out, remove_parts=True, force=True)
        assert (
            not folder.path.exists()
            or {path: path.read_bytes() for path in folder.leftovers()} == before
        )
        return not folder.path.exists()

    assert is_removed(lambda folder: None)
    assert not is_removed(
        lambda folder: folder.part(1).write_bytes(folder.part(1).read_bytes()[:3000])
    ), "a damaged part"
    assert not is_removed(lambda folder: folder.part(7).write_bytes(b"something")), (
        "a part of no rank"
    )
    assert not is_removed(lambda folder: folder.part(0).unlink()), (
        "a missing part may be on another machine"
    )


def test_parts_of_a_killed_run_are_kept_since_it_can_be_resumed(tmp_path):
    out = tmp_path / "out.h5"
    stopped_at(out, 3)
    before = PartsFolder(out).leftovers()
    merge.merge(out, remove_parts=True)
    assert PartsFolder(out).leftovers() == before
    assert execute(out, resume=True) == out and info.conclusion(out)[0] == []


# How digests are computed.


def test_the_chain_of_digests_is_computed_as_documented(tmp_path):
    def of_dataset(name: str) -> str:
        table = file[name][()]
        head = f"{table.dtype.str} {'x'.join(map(str, table.shape))}\n"
        return f"dataset {name} {hashlib.sha256(head.encode() + table.tobytes()).hexdigest()}\n"

    with h5py.File(write_part(tmp_path / "out.h5", 1)) as file:
        tables = [f"rows_of_{kind}" for kind in ("cycles", "views", "groups", "members", "faults")]
        heads = [f"table {name} |u1 {file[name].shape[1]}" for name in tables]
        text = 'attribute / schema "healmpi-results-part"\n'
        text += f'attribute / schema_version "{file.attrs["schema_version"]}"\n'
        text += of_dataset("start") + of_dataset("partition") + "".join(f"{one}\n" for one in heads)
        # Only the first report has its two members; the others refer to it.
        counts = [[0] * 5, *([count, count, count, count + 1, count] for count in (2, 4, 6, 7))]
        found = [hashlib.sha256(text.encode()).digest()]
        for before, after in itertools.pairwise(counts):
            one = hashlib.sha256(found[-1])
            for name, head, first, stop in zip(tables, heads, before, after, strict=True):
                one.update(f"{head} {first} {stop}\n".encode() + file[name][first:stop].tobytes())
            found.append(one.digest())
        expected = [
            np.array(count, "<i8").tobytes() + one for count, one in zip(counts, found, strict=True)
        ]
        assert [row.tobytes() for row in file["flushes"][:5]] == expected
        assert file["committed"][:].tobytes() == expected[-1]
        assert columns(file)["groups/members"][:8].tolist() == [2, 3, -1, -2, -3, -4, -5, -6]
        text = f"flush {expected[-1].hex()}\n" + of_dataset("end") + of_dataset("models/parameters")
        assert file.attrs["end_sha256"] == hashlib.sha256(text.encode()).hexdigest().encode()


def test_the_chain_of_a_released_part_is_computed_as_documented(tmp_path):
    def attributes(where: str, attrs: h5py.AttributeManager, names: list[str]) -> str:
        return "".join(f"attribute {where} {name} {value(attrs[name])}\n" for name in names)

    def value(one) -> str:
        if isinstance(one, str):
            return json.dumps(one)
        if isinstance(one, np.ndarray) and one.dtype == object:
            return "[" + ", ".join(json.dumps(text) for text in one) + "]"
        return f"{one.dtype.str} scalar {one.tobytes().hex()}"

    def of_dataset(name: str) -> str:
        table = file[name][()]
        head = f"{table.dtype.str} {'x'.join(map(str, table.shape))}\n"
        return f"dataset {name} {hashlib.sha256(head.encode() + table.tobytes()).hexdigest()}\n"

    def of_table(name: str) -> str:
        return (
            f"table {name} {file[name].dtype.str} "
            f"{'x'.join(map(str, file[name].shape[1:])) or 'scalar'}"
        )

    cycle_tables = [
        "cycle", "ticks", "time_s", "common_hubs", "disturbed", "accuracy", "loss", "own_accuracy", "backdoor_success", "train_loss",
        "trained", "alive",
        "is_hub", "incarnation", "staleness", "model_crc32", "seconds", "messages_out", "messages_in", "messages_dropped", "bytes_out",
        "bytes_in", *SIMULATED, *ROBUST, "averaged_accuracy", "averaged_loss", "averaged_own_score", "mean_model_score",
        "averaged_s", "consensus_distance", "link_bytes",
        "steps_trained", "steps_kept", "steps_open", "private_steps", "sampling_rate", "models_averaged", "global_share",
        "hubs_hash", "piece", "class_hits",
    ]  # fmt: skip
    group_tables = [
        "cycle",
        "attempt",
        "epoch",
        "node",
        "coordinator",
        "outcome",
        "reused",
        "weight",
        "seconds",
        "size",
        "members",
    ]
    order = [(f"cycles/{name}", 0) for name in cycle_tables] + [
        ("overlay/cycle", 1),
        ("overlay/views", 1),
    ]
    order += [(f"groups/{name}", 3 if name == "members" else 2) for name in group_tables]
    order += [(f"faults/{name}", 4) for name in ("cycle", "tick", "node", "kind", "detail")]
    with h5py.File(spread(write_part(tmp_path / "out.h5", 1))) as file:
        late = ["audit", "audited", "survivors_finished"]
        text = attributes(
            "/", file.attrs, sorted({*file.attrs} - {*late, "finished", "end_sha256"})
        )
        text += "".join(
            attributes(where, file[where].attrs, sorted(file[where].attrs))
            for where in ("config", "provenance")
        )
        text += "".join(
            of_dataset(f"partition/{name}")
            for name in ("node_offsets", "sample_indices", "label_counts", "test_counts")
        )
        text += "".join(f"{of_table(name)}\n" for name, _ in order)
        found = [hashlib.sha256(text.encode()).digest()]
        counts = [
            [0] * 5,
            *([cycles, cycles, cycles, 2 * cycles, cycles] for cycles in (2, 4, 6, 7)),
        ]
        for before, after in itertools.pairwise(counts):
            one = hashlib.sha256(found[-1])
            for name, entry in order:
                one.update(f"{of_table(name)} {before[entry]} {after[entry]}\n".encode())
                one.update(file[name][before[entry] : after[entry]].tobytes())
            found.append(one.digest())
        expected = [
            np.array(count, "<i8").tobytes() + one for count, one in zip(counts, found, strict=True)
        ]
        assert [row.tobytes() for row in file["flushes"][:5]] == expected and file["committed"][
            :
        ].tobytes() == expected[-1]
        assert not file["flushes"][5:].any()
        text = (
            f"flush {expected[-1].hex()}\n"
            + attributes("/", file.attrs, late)
            + attributes("facts", file["facts"].attrs, ["host", "pid", "wall_s"])
        )
        text += of_dataset("models/sha256") + of_dataset("models/parameters")
        assert (
            file.attrs["end_sha256"] == hashlib.sha256(text.encode()).hexdigest().encode()
            and file.attrs["finished"] == 1
        )


def test_verify_reports_how_many_cycles_a_part_has(tmp_path):
    assert check_part(write_part(tmp_path / "a.h5", 0)) == "good, finished, 7 cycles"
    assert (
        check_part(write_part(tmp_path / "b.h5", 0, 5, ended=False))
        == "good to cycle 5, unfinished"
    )
    assert (
        check_part(write_part(tmp_path / "c.h5", 0, 0, ended=False))
        == "good, unfinished, no cycle recorded"
    )


# Single errors.


def of_an_earlier_version(file: h5py.File) -> None:
    file.attrs["schema_version"] = "1.3"
    counts = file["committed"][: len(COMMITTED)]
    del file["flushes"], file["committed"]
    file["committed"] = counts


def attribute(name: str, value) -> Callable[[h5py.File], None]:
    return lambda file: file.attrs.__setitem__(name, value)


def number(name: str, where: tuple, value) -> Callable[[h5py.File], None]:
    return lambda file: file[name].__setitem__(where, value)


def without(name: str) -> Callable[[h5py.File], None]:
    return lambda file: file.__delitem__(name)


def instead(name: str, **what) -> Callable[[h5py.File], None]:
    def change(file: h5py.File) -> None:
        del file[name]
        file.create_dataset(name, **what)

    return change


def external(file: h5py.File) -> None:
    del file["cycles/loss"]
    file["cycles/loss"] = h5py.ExternalLink("elsewhere.h5", "/cycles/loss")


def soft(file: h5py.File) -> None:
    del file["cycles/loss"]
    file["cycles/loss"] = h5py.SoftLink("/cycles/accuracy")


def virtual(file: h5py.File) -> None:
    del file["cycles/loss"]
    layout = h5py.VirtualLayout((8, COUNT), "f4")
    layout[:] = h5py.VirtualSource("elsewhere.h5", "loss", (8, COUNT))
    file["cycles"].create_virtual_dataset("loss", layout)


def hard_loop(file: h5py.File) -> None:
    file["cycles/cycles"] = file["cycles"]


# error -> (how it is made, pattern of the message)
WRONG = {
    "many nodes": (attribute("total_nodes", 2**20), "total_nodes = 1048576"),
    "a member that is no node": (number("groups/members", (0,), 9), "groups/members contains numbers from . to 9"),
    "ranks of a billion": (attribute("ranks", 2**31), "'ranks' cannot be 2147483648"),
    "more ranks than nodes": (attribute("ranks", 5), "do not fit together: .*ranks = 5"),
    "no ranks": (attribute("ranks", 0), "'ranks' cannot be 0"),
    "ranks as text": (attribute("ranks", "2"), "'ranks' cannot be '2'"),
    "ranks as fraction": (attribute("ranks", 2.0), "'ranks' cannot be 2.0"),
    "rank beyond": (attribute("rank", 2), "do not fit together: rank = 2"),
    "hubs without end": (attribute("hub_count", 2**30), "hub_count = 1073741824"),
    "views without end": (attribute("view_size", 2**30), "along slot, not 1073741824"),
    "views of another width": (attribute("view_size", 4), "overlay/views has a length of 3 along slot"),
    "fewer nodes": (attribute("node_count", 1), "a length of 2 along node, not 1"),
    "more nodes": (attribute("node_count", 3), "node_count = 3"),
    "nodes elsewhere": (attribute("first_node", -1), "first_node = -1"),
    "kinds of nothing": (attribute("kinds", 7), "kinds"),
    "another configuration": (lambda file: file["config"].attrs.__setitem__("json", '{"run": {"cycles": 3}}'), "'json' has the hash"),
    "another hash": (attribute("config_hash", "0" * 16), "'json' has the hash"),
    "a title that is a number": (attribute("title", 3), "'title' cannot be 3"),
    "no configuration": (without("config"), "cannot be read|config"),
    "no provenance": (without("provenance"), "cannot be read|provenance"),
    "no hubs": (without("cycles/is_hub"), "cycles/is_hub is missing"),
    "no overlay": (without("overlay"), "overlay/cycle is missing"),
    "nothing committed": (without("committed"), "committed is missing"),
    "half a partition": (without("partition/test_counts"), "partition/test_counts is missing"),
    "a table as group": (lambda file: (file.__delitem__("cycles/loss"), file.create_group("cycles/loss")), "cycles/loss is missing"),
    "another width": (instead("cycles/loss", data=np.zeros((8, 3), "f4")), "cycles/loss has a length of 3"),
    "too few rows": (instead("cycles/loss", shape=(3, COUNT), dtype="f4"), "records 7 rows for cycles/loss"),
    "a shape of nothing": (instead("cycles/loss", shape=(2**40, COUNT), dtype="f4", chunks=(4, COUNT)), "bytes declared"),
    "texts of any length": (instead("cycles/loss", shape=(8, COUNT), dtype=h5py.string_dtype()), "contains object"),
    "references": (instead("cycles/loss", shape=(8, COUNT), dtype=h5py.ref_dtype), "which healmpi does not write"),
    "a link to elsewhere": (external, "to another place"),
    "a soft link": (soft, "to another place"),
    "another file's numbers": (virtual, "in another file"),
    "a group that holds itself": (hard_loop, "contains itself"),
    "cycles with a gap": (number("cycles/cycle", (3,), 9), "cycles/cycle does not increase"),
    "views of no cycle": (number("overlay/cycle", (6,), 9), "overlay/cycle contains numbers from 1 to 9"),
    "a size beyond": (number("groups/size", (5,), 2**27 + 2), "groups/size contains numbers from 2 to 134217730"),
    "a size below": (number("groups/size", (5,), -1), "groups/size adds up to 11"),
    "sizes of others": (number("groups/size", (5,), 3), "groups/size adds up to 15, but groups/members has 14"),
    "a fault of no node": (number("faults/node", (2,), 4), "faults/node contains numbers from . to 4"),
    "an outcome of nothing": (number("groups/outcome", (2,), 6), "groups/outcome contains numbers from 0 to 6"),
    "a detail without UTF-8": (number("faults/detail", (2,), b"\xff"), "faults/detail contains a string that is not UTF-8"),
    "samples backwards": (number("partition/node_offsets", (1,), 9), "node_offsets does not ascend"),
    "samples beyond": (number("partition/node_offsets", (2,), 2**40), "node_offsets does not ascend"),
    "samples below": (number("partition/sample_indices", (0,), -1), "sample_indices contains numbers from -1"),
    "models of other nodes": (instead("models/sha256", data=np.array([b"x"] * 3, "S64")), "models/sha256 has a length of 3"),
    "committed without end": (number("committed", (0,), 2**62), "committed records"),
    "committed below": (number("committed", (0,), -1), "committed records -1"),
}  # fmt: skip


@pytest.mark.parametrize("what", WRONG)
def test_implausible_values_are_reported_and_the_other_rank_is_used(good, tmp_path, what):
    """With digests any change is damage. Without them, the message says what is implausible."""
    change, expected = WRONG[what]
    for sealed in (True, False):
        _, part = copied(good, tmp_path)
        with h5py.File(spread(part), "r+") as file:
            if not sealed:
                of_an_earlier_version(file)
            change(file)
        with pytest.raises(Damage, match=None if sealed else expected) as caught:
            check_part(part)
        parts, errors = read_parts([PartsFolder(good).part(0), part])
        assert [one.rank for one in parts if one.damage is None] == [0]
        found = [*errors.values(), *(one.damage for one in parts if one.damage)]
        assert [str(error) for error in found] == [str(caught.value)]


def in_file(change: Callable[[h5py.File], None]) -> Callable[[Path], None]:
    def in_part(part: Path) -> None:
        with h5py.File(part, "r+") as file:
            change(file)

    return in_part


def in_start(group: str, **values) -> Callable[[Path], None]:
    return lambda part: set_text(part, "start", group, **values)


WRONG_WHEN_PACKED = {
    "another title": (in_start("root", title="a star"), "fails the SHA-256 check of the data written at the start"),
    "another sample": (lambda part: add_to(part, "partition/sample_indices", 0), "fails the SHA-256 check of the data"),
    "ranks as text": (in_start("root", ranks="2"), "'ranks' cannot be '2'"),
    "fewer nodes": (in_start("root", node_count=1), "a length of 2 along node, not 1"),
    "another configuration": (in_start("config", json="{}"), "'json' has the hash"),
    "a column of objects": (in_start("columns", members="groups/members |O8 scalar"), "does not describe a column"),
    "a column of another width": (in_start("columns", members="groups/members <i8 scalar"), "rows_of_members does not have rows of 8"),
    "a column of another kind": (in_start("columns", members="groups/members <f4 scalar"), "groups/members contains float32"),
    "another column": (in_start("columns", members="groups/guests <i4 scalar"), "groups/members is missing"),
    "no start": (in_file(without("start")), "cannot be read"),
    "a start that is no JSON": (in_file(instead("start", data=np.arange(9, dtype="u1"))), "cannot be read"),
    "no faults": (in_file(without("rows_of_faults")), "rows_of_faults is missing"),
    "no partition": (in_file(without("partition")), "partition is missing"),
    "no end": (in_file(without("end")), "written at the end .*; good to cycle 7"),
    "other facts": (lambda part: set_text(part, "end", "facts", pid=8), "written at the end .*; good to cycle 7"),
    "another loss": (lambda part: add_to(part, "cycles/loss", (4, 1)), "from cycle 5 onward .*; good to cycle 4"),
    "another member": (lambda part: add_to(part, "groups/members", 4), "from cycle 3 onward .*; good to cycle 2"),
}  # fmt: skip


@pytest.mark.parametrize("what", WRONG_WHEN_PACKED)
def test_changes_of_packed_columns_and_of_texts_are_reported(good, tmp_path, what):
    change, expected = WRONG_WHEN_PACKED[what]
    out, part = copied(good, tmp_path)
    change(part)
    with pytest.raises(Damage, match=expected) as caught:
        check_part(part)
    assert merged(out) == [str(caught.value)]


def test_repeated_lists_of_members_are_read_without_checking_digests(tmp_path):
    assert examine(write_part(tmp_path / "out.h5", 0), verify=False).finished


@pytest.mark.parametrize("counts", [(2**62, 0, 0, 0, 0), (2, 2, 2, 4, 2), (0, 0, 0, 0, 0)])
def test_committed_counts_that_match_no_flush_are_damage(good, tmp_path, counts):
    _, part = copied(good, tmp_path)
    with h5py.File(part, "r+") as file:
        file["committed"][:5] = counts
    with pytest.raises(Damage, match="committed does not match any row"):
        check_part(part)


# Random changes of bytes.


def changed(content: bytes, rng: random.Random) -> bytes:
    """Return the content after a block was zeroed, randomized, moved, inserted or removed."""
    size, length = len(content), rng.choice([1, 8, 64, 512, 4096, 32768])
    place, other = sorted(rng.sample(range(size - length), 2))
    block = content[place : place + length]
    how = rng.randrange(6)
    if how == 0:
        return content[:place] + bytes(length) + content[place + length :]
    if how == 1:
        return content[:place] + rng.randbytes(length) + content[place + length :]
    if how == 2:
        return content[:other] + block + content[other + length :]
    if how == 3:
        return content[:place] + rng.randbytes(length) + content[place:]
    if how == 4:
        return content[:place] + content[place + length :]
    return content[:other]


@BOTH_FORMS
def test_after_any_flipped_bit_no_wrong_number_is_used(good, tmp_path, copy):
    out, part = copy(good, tmp_path)
    content, expected, rng = part.read_bytes(), contents(part), random.Random(11)
    found: Counter[str] = Counter()
    # Few random bits hit data, so two are aimed. tests/support/results/damage.py tries many more bits.
    with h5py.File(part) as file:
        in_a_cycle = file.get("cycles/loss", file.get("rows_of_cycles"))
        in_a_cycle = in_a_cycle.id.get_chunk_info(0).byte_offset
        in_the_start = file[
            "partition" if "start" in file else "partition/label_counts"
        ].id.get_offset()
    for place in [in_a_cycle, in_the_start, *rng.sample(range(len(content)), 20)]:
        part.write_bytes(
            content[:place] + bytes([content[place] ^ 1 << rng.randrange(8)]) + content[place + 1 :]
        )
        found[outcome(good, out, part, expected)] += 1
    print(dict(found))
    assert found["cut"] and found["unreadable"], found


@BOTH_FORMS
def test_after_any_damaged_block_no_wrong_number_is_used(good, tmp_path, copy):
    out, part = copy(good, tmp_path)
    content, expected, rng = part.read_bytes(), contents(part), random.Random(12)
    found: Counter[str] = Counter()
    for _ in range(6):  # tests/support/results/damage.py tries more
        part.write_bytes(changed(content, rng))
        found[outcome(good, out, part, expected)] += 1
    print(dict(found))
    # Most changes break the file's structure. The tests of single flushes below show that cycles
    # before a damaged flush are kept.
    assert found["unreadable"], found


# Parts that do not fit together.


def recoded(file: h5py.File, name: str) -> None:
    """Store a string that is not UTF-8."""
    file.attrs.create(name, b"x\xff", dtype=h5py.string_dtype())


def with_one_class(file: h5py.File) -> None:
    for name in ("partition/label_counts", "partition/test_counts", "cycles/class_hits"):
        values = file[name][..., :1]
        chunks, most = file[name].chunks, file[name].maxshape
        del file[name]
        file.create_dataset(
            name,
            data=values,
            chunks=chunks and (*chunks[:-1], 1),
            maxshape=(*most[:-1], 1) if chunks else None,
        )


@pytest.fixture(scope="module")
def three_ranks(tmp_path_factory) -> Path:
    out = tmp_path_factory.mktemp("three") / "out.h5"
    for rank in range(3):
        write_part(out, rank, ranks=3)
    return out


@pytest.mark.parametrize(
    ("place", "name"), [("/", "title"), ("provenance", "healmpi"), ("config", "toml")]
)
def test_a_part_with_a_text_that_is_not_utf8_is_left_out(three_ranks, tmp_path, place, name):
    out, _ = copied(three_ranks, tmp_path)
    part = PartsFolder(out).part(2)
    with h5py.File(spread(part), "r+") as file:
        recoded(file[place], name)
    (note,) = merged(out)
    assert "is not UTF-8" in note and str(part) in note
    with h5py.File(out) as file:
        assert file["ranks/state"][:].tolist() == [0, 0, 3]


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (with_one_class, r"test_counts is \[2\] in the first and \[2, 2\]"),
        (of_an_earlier_version, r"schema_version is 1\.3 in the first"),
        (
            lambda file: file["provenance"].attrs.create("rank_of_nodes", "0 1 2 0 1 2"),
            "rank_of_nodes is 0 1 2 0 1 2 in the first and None",
        ),
    ],
    ids=["classes", "version", "placement"],
)
def test_parts_from_before_and_after_a_conversion_are_not_mixed(
    three_ranks, tmp_path, change, words
):
    """A resumed run keeps its id, but can have other data, another version or placement."""
    out, _ = copied(three_ranks, tmp_path)
    part = PartsFolder(out).part(2)
    with h5py.File(spread(part), "r+") as file:
        change(file)
    if change is not of_an_earlier_version:
        seal(part)
    with pytest.raises(ResultsError, match=rf"rank-00002\.h5 and .* different runs: {words}"):
        merged(out)
    assert not out.exists()


def test_a_part_without_digests_may_have_a_title_that_is_not_utf8(tmp_path):
    part = write_part(tmp_path / "out.h5", 0)
    with h5py.File(spread(part), "r+") as file:
        of_an_earlier_version(file)
        recoded(file, "title")
    assert merged(tmp_path / "out.h5") == []
    with h5py.File(tmp_path / "out.h5") as file:
        assert file.attrs["title"] == r"x\xff"


def test_an_extra_file_with_the_name_of_a_part_is_reported(good, tmp_path):
    out, part = copied(good, tmp_path)
    stranger = part.with_name("rank-abc.h5")
    stranger.write_text("no HDF5")
    assert merged(out) == [f"{stranger} is not an HDF5 file"]


@pytest.mark.parametrize("kind", ["fifo", "folder", "link"])
def test_links_pipes_and_folders_in_place_of_a_part_are_not_read(good, tmp_path, kind):
    out, part = copied(good, tmp_path)
    aside = part.rename(tmp_path / "aside")
    {"fifo": lambda: os.mkfifo(part), "folder": part.mkdir, "link": lambda: part.symlink_to(aside)}[
        kind
    ]()
    (note,) = merged(out)
    assert note.startswith(str(part)) and note.endswith(
        {"link": "is a symbolic link; a part must be a regular file"}.get(
            kind, "is not a regular file"
        )
    )


def test_an_incomplete_part_of_another_version_is_damaged(good, tmp_path):
    _, part = copied_as_released(good, tmp_path)
    for spoil in (
        lambda file: file.attrs.pop("run_id"),
        lambda file: file.attrs.pop("config_hash"),
    ):
        with h5py.File(part, "r+") as file:
            of_an_earlier_version(file) if "flushes" in file else None
            spoil(file)
        with pytest.raises(Damage):
            check_part(part)


# Which cycles are used.


def test_a_flush_that_is_not_committed_is_ignored(tmp_path):
    part = write_part(tmp_path / "out.h5", 0, 6, ended=False)
    with h5py.File(part, "r+") as file:
        file["committed"][...] = file["flushes"][2]  # as if killed between the two writes
    assert check_part(part) == "good to cycle 4, unfinished"
    add_to(part, "cycles/loss", 5)  # after the committed cycles
    with h5py.File(part, "r+") as file:
        file["flushes"][3, 6] += 1
    assert check_part(part) == "good to cycle 4, unfinished"
    with h5py.File(part, "r+") as file:
        file["committed"][7] += 1
    with pytest.raises(
        Damage, match="committed does not match any row of the table 'flushes'; good to cycle 4"
    ):
        check_part(part)


@pytest.mark.parametrize(("row", "cycle"), [(1, None), (2, 2), (3, 4)])
def test_cycles_from_a_damaged_flush_on_are_ignored(good, tmp_path, row, cycle):
    out, part = copied(good, tmp_path)
    with h5py.File(part, "r+") as file:
        file["flushes"][row, 8] ^= 1
    said = (
        "from the first cycle onward .*; no cycle is good"
        if cycle is None
        else f"from cycle {cycle + 1} onward .*; good to cycle {cycle}$"
    )
    with pytest.raises(Damage, match=said) as caught:
        check_part(part)
    assert (
        caught.value.table == "flushes"
        and outcome(good, out, part, contents(PartsFolder(good).part(1))) == "cut"
    )
    with h5py.File(out) as file:
        assert file["ranks/damage"][:].tolist()[0] == b"" and file["ranks/damage"][1].startswith(
            b"is damaged: flushes from"
        )
        assert file["ranks/state"][:].tolist() == [0, 1] and file["ranks/cycles"][:].tolist() == [
            7,
            cycle or 0,
        ]
        assert file["models/sha256"][:].tolist() == [b"0f" * 32] * 2 + [b""] * 2, (
            "an unfinished rank has no final models"
        )
    assert any(
        reason.startswith("the part of rank 1 is damaged: flushes from")
        for reason in info.conclusion(out)[0]
    )


def test_a_part_with_a_damaged_end_keeps_its_cycles(good, tmp_path):
    out, part = copied(good, tmp_path)
    with h5py.File(part, "r+") as file:
        file["models/parameters"][0, 0] = 2
    assert outcome(good, out, part, contents(PartsFolder(good).part(1))) == "cut"
    with h5py.File(out) as file:
        assert (
            len(file["cycles/cycle"]) == CYCLES
            and np.isnan(file["models/parameters"][COUNT:]).all()
        )
        assert file["ranks/pid"][:].tolist() == [7, 0] and file["ranks/survivors_finished"][
            :
        ].tolist() == [1, 0]
    assert merge.state_of_parts(out).finished is False


def test_a_resumed_part_removes_the_cycles_after_the_checkpoint(tmp_path):
    out = tmp_path / "out.h5"
    writer = open_part(out, 0)
    for cycle in (1, 2, 3):
        append(writer, 0, cycle)
    done = writer.progress()
    for cycle in (4, 5, 6, 7):
        append(writer, 0, cycle)
    end(writer)
    part = PartsFolder(out).part(0)
    writer = PartWriter.reopen(part, range(COUNT), FLUSH_EVERY, done, 3)
    writer.close()
    assert check_part(part) == "good to cycle 3, unfinished"
    with h5py.File(part) as file:
        assert not file["flushes"][3:].any() and "end_sha256" not in file.attrs
    writer = PartWriter.reopen(part, range(COUNT), FLUSH_EVERY, done, 3)
    for cycle in (4, 5, 6, 7):
        append(writer, 0, cycle)
    end(writer)
    assert check_part(part) == "good, finished, 7 cycles"
    with pytest.raises(Damage, match="no flush after 5 cycles"):
        PartWriter.reopen(part, range(COUNT), FLUSH_EVERY, dict.fromkeys(done, 5), 5)


def test_a_writer_killed_at_any_time_leaves_a_part_that_is_valid_up_to_its_last_flush(tmp_path):
    script = """
import sys
sys.path[:0] = sys.argv[1:3]
from test_part_integrity import *
writer = open_part(Path(sys.argv[3]), 0)
for cycle in range(1, 100_000):
    append(writer, 0, cycle)
    if cycle == 2:
        print("begun", flush=True)
"""
    (tmp_path / "write.py").write_text(script)
    rng = random.Random(13)
    for number in range(5):
        out = tmp_path / f"{number}.h5"
        process = start_forked(
            [python(), "write.py", Path(__file__).parent, SUPPORT.parent, out], tmp_path
        )
        try:
            assert process.stdout.readline() == "begun\n"
            time.sleep(rng.random() / 3)
        finally:
            process.kill()
            finish(process, 280)
        said = re.fullmatch(
            r"good to cycle (\d+), unfinished", check_part(PartsFolder(out).part(0))
        )
        assert said and int(said[1]) % FLUSH_EVERY == 0, said
        with h5py.File(PartsFolder(out).part(0)) as file:
            assert (
                columns(file)["cycles/loss"][int(said[1]) - 1].tobytes()
                == rows(0, int(said[1])).loss.tobytes()
            )


def test_the_few_parts_that_are_left_of_a_large_run_are_merged(good, tmp_path):
    out, _ = copied(good, tmp_path)
    for path in PartsFolder(out).parts():
        set_text(path, "start", "root", total_nodes=1000, ranks=900)
        seal(path)
    before = time.process_time()
    assert merged(out) == []
    assert "996 of 1000 nodes have no readable part" in info.conclusion(out)[0]
    assert time.process_time() - before < 10


# Parts in a run.

TINY = [*drawn.TINY, "run.nodes=6", "run.cycles=6", "results.flush_every=1"]


def execute(
    out: Path, watch=lambda progress: None, config: Config | None = None, **options
) -> Path | None:
    config = config or Config.load(None, TINY).resolve()
    return run_one.execute(
        prepare(config, Ranks()),
        Ranks(),
        out,
        watch,
        Options(**options),
    )


def stopped_at(out: Path, cycle: int, config: Config | None = None) -> None:
    """Run until the state after this cycle is saved, and stop during the next cycle."""
    stop = out.with_name("stop")

    def watch(progress) -> None:
        if progress.cycle == cycle:
            stop.touch()

    with pytest.raises(stop_conditions.Stopped):
        execute(out, watch, config, limits=stop_conditions.Limits(files=(stop,)))
    stop.unlink()


def remove(path: Path) -> None:
    path.unlink()


def replace(path: Path) -> None:
    path.rename(path.with_suffix(".old"))
    path.write_bytes(b"somebody's")


@pytest.mark.parametrize("act", [remove, replace])
def test_a_run_ends_at_the_next_flush_if_its_part_was_removed_or_replaced(tmp_path, act):
    out, seen = tmp_path / "out.h5", []

    def watch(progress) -> None:
        seen.append(progress.cycle)
        if progress.cycle == 2:
            act(PartsFolder(out).part(0))

    with pytest.raises(
        RunFailed,
        match=r"the file was removed or replaced during the run, .*rank-00000\.h5",
    ):
        execute(out, watch)
    assert seen[-1] <= 3
    if act is replace:
        assert PartsFolder(out).part(0).read_bytes() == b"somebody's", (
            "a file of another process is not changed"
        )


@pytest.mark.mpi
def test_a_part_removed_under_mpirun_ends_the_run_on_all_ranks(tmp_path):
    out = tmp_path / "out.h5"
    endless = sets(
        *drawn.TINY,
        "run.nodes=8",
        "run.cycles=1000000",
        "results.flush_every=1",
        "results.views_every=0",
        "results.audit=off",
    )
    process = start_forked(
        [*mpirun("openmpi", 2), "-m", "mpi4py", "-m", "healmpi", "run", *endless, "-o", out],
        tmp_path,
    )
    try:
        wait_until(
            lambda: len(read_parts(PartsFolder(out).parts())[0]) == 2, 280, "both ranks have begun"
        )
        PartsFolder(out).part(1).unlink()
    finally:
        done = finish(process, 280)
    assert done.code == 1 and "Traceback" not in done.err, (done.code, done.err)
    assert (
        "the run has failed: rank 1: FileNotFoundError" in done.err and "rank-00001.h5" in done.err
    ), done.err


def test_a_part_damaged_before_merging_makes_the_run_invalid(tmp_path, monkeypatch, capsys):
    out, real = tmp_path / "out.h5", merge.merge

    def damaging(path: Path, **how) -> Path:
        add_to(PartsFolder(path).part(0), "cycles/bytes_out", (3, 0, 0))
        return real(path, **how)

    monkeypatch.setattr(merge, "merge", damaging)
    small = execute(tmp_path / "small.h5")
    assert info.conclusion(small)[0] == [], "a small part is merged from memory"
    monkeypatch.setattr(writer_module, "HELD_BYTES", 0)
    assert execute(out) == out
    data, note = capsys.readouterr().err.splitlines()
    assert data.startswith("healmpi: data: synthetic")
    assert note.count("rank-00000.h5 is damaged: flushes from cycle 4 onward") == 1
    reasons = info.conclusion(out)[0]
    assert reasons[0].startswith("the part of rank 0 is damaged: flushes from cycle 4 onward")
    assert "rank 0 did not finish despite having live nodes" in reasons
    monkeypatch.undo()
    assert PartsFolder(out).parts(), "parts and checkpoint are kept"
    assert execute(out, resume=True) == out and info.conclusion(out)[0] == []
    assert not PartsFolder(out).path.exists()


@pytest.mark.parametrize(
    "spoil",
    [
        remove,
        lambda path: path.write_bytes(b"rubbish"),
        lambda path: add_to(path, "cycles/ticks", (1,)),
    ],
)
def test_a_run_resumes_only_from_undamaged_parts(tmp_path, spoil):
    out = tmp_path / "out.h5"
    stopped_at(out, 3)
    spoil(PartsFolder(out).part(0))
    with pytest.raises(
        Refused, match=r"cannot resume from .*rank-00000\.h5: it .*; --force starts again"
    ):
        execute(out, resume=True)
    assert execute(out, resume=True, force=True) == out and info.conclusion(out)[0] == []


def test_damage_after_the_checkpoint_is_overwritten(tmp_path):
    out = tmp_path / "out.h5"
    stopped_at(out, 3)
    with h5py.File(PartsFolder(out).part(0), "r+") as file:
        file["committed"][0] += 1
    with pytest.raises(
        Damage, match="committed does not match any row of the table 'flushes'; good to cycle 3"
    ):
        check_part(PartsFolder(out).part(0))
    assert execute(out, resume=True) == out and info.conclusion(out)[0] == []


SUITE = """
title = "Tiny"
[base.run]
nodes = 6
cycles = 4
[base.data]
dataset = "synthetic"
samples = 60
[base.model]
name = "logistic"
[axes]
algorithm = ["ring"]
"""


def test_a_suite_continues_despite_damaged_parts(tmp_path):
    (tmp_path / "tiny.toml").write_text(SUITE)
    out = tmp_path / "out" / "ring.h5"

    def suite(*more: str):
        return healmpi("suite", "tiny.toml", "-o", "out", *more, cwd=tmp_path)

    out.parent.mkdir()
    stopped_at(out, 1, suites.load(str(tmp_path / "tiny.toml")).experiments[0].config)
    part = PartsFolder(out).part(0)
    add_to(part, "cycles/ticks", (0,))
    refused = suite()
    assert (
        refused.code == 1
        and "no cycle is good" in refused.err
        and "--force starts again" in refused.err
    )
    assert "--resume" not in refused.err and "Traceback" not in refused.err
    assert suite("--force").code == 0 and info.conclusion(out)[0] == []
    out.unlink()
    PartsFolder(out).path.mkdir()
    part.write_bytes(b"rubbish")
    assert suite().code == 0 and info.conclusion(out)[0] == [], (
        "without a checkpoint the run starts again"
    )
    out.unlink()
    write_part(out, 0)
    refused = suite()
    assert (
        refused.code == 1
        and "contains the parts of another run (run." in refused.err
        and "--resume" not in refused.err
    )
    assert suite("--force").code == 0 and info.conclusion(out)[0] == []
