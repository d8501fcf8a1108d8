"""Damaged results files are rejected, and files of all versions can be read."""

from __future__ import annotations

import contextlib
import json
import math
import os
import random
import re
import shutil
from collections.abc import Callable
from pathlib import Path

import h5py
import numpy as np
import pytest
from support.launch import ROOT
from support.results.digests import unseal
from support.runs.simulate import execute

from healmpi.cli import dispatch
from healmpi.files.stored_options import hash_of
from healmpi.results import info, integrity, merged_file, overview, verify
from healmpi.results.integrity import ALIGNED, HEADER, OBJECT, START
from healmpi.results.reader import open_results
from healmpi.results.schema import SCHEMA_VERSION, SINCE, TABLES, ResultsError

FORMAT = (ROOT / "docs" / "results.md").read_text(encoding="utf-8")
VERSIONS = (ROOT / "docs" / "formats.md").read_text(encoding="utf-8")
SMALL = (
    "data.dataset=synthetic", "data.samples=60", "run.nodes=6", "run.cycles=4", "model.name=logistic", "results.save_models=true",
    "faults.plan=[{cycle=3, nodes=[1]}]",
)  # fmt: skip
FLIPS, SEED = 30, 11


@pytest.fixture(scope="module")
def made(tmp_path_factory) -> Path:
    """Write the results file of a small run. Tests must not change it."""
    return execute(SMALL, tmp_path_factory.mktemp("made") / "out.h5")


@pytest.fixture
def copy(made, tmp_path) -> Path:
    return Path(shutil.copy(made, tmp_path / "copy.h5"))


def read(path: Path) -> dict[str, object]:
    """Return everything that a reader can see of a file, as plain values."""
    with h5py.File(path) as file:
        found: dict[str, object] = {}
        everything = dict(integrity.objects(file))
        names = integrity._names(everything)
        for name, one in everything.items():
            found[name] = (
                (one.dtype.str, one.shape, np.asarray(one[()]).tolist().__repr__())
                if isinstance(one, h5py.Dataset)
                else "group"
            )
            found |= {
                f"{name}@{key}": integrity.value_text(one, one.attrs[key], names)
                for key in one.attrs
            }
    return found


def old(path: Path) -> Path:
    """Turn a file into one of version 1.4, without digests."""
    with h5py.File(path, "r+") as file:
        unseal(file)
    return path


def rejection_of(path: Path) -> str:
    """Return the message with which a file is rejected."""
    with pytest.raises(ResultsError) as caught:
        info.describe(path)
    text = str(caught.value)
    assert text.startswith(str(path)) and "\n" not in text and text.isprintable(), text
    return text


# Damage.


def noticed(path: Path, data: bytes, original: dict[str, object]) -> bool:
    """Return whether a reader rejects these bytes. If not, it must read the original values."""
    path.write_bytes(data)
    try:
        open_results(path).close()
    except ResultsError as error:
        assert str(path) in str(error) and "\n" not in str(error)
        return True
    assert read(path) == original, "damage that was not noticed"
    return False


def empty_heaps(data: bytes) -> list[range]:
    """Return the unused ranges at the end of HDF5's string heaps, about a twentieth of such a small
    file.
    """
    found, place = [], data.find(START)
    while place >= 0:
        end, at = place + HEADER.unpack_from(data, place)[1], place + HEADER.size
        while at + OBJECT.size <= end and OBJECT.unpack_from(data, at)[0]:
            at += OBJECT.size + -(-OBJECT.unpack_from(data, at)[3] // ALIGNED) * ALIGNED
        found.append(range(at, end))
        place = data.find(START, end)
    return found


def test_a_flipped_bit_is_noticed_unless_it_is_in_unused_space(made, tmp_path):
    data, original, draw = made.read_bytes(), read(made), random.Random(SEED)
    places = [*range(0, 64, 4), *(draw.randrange(len(data)) for _ in range(FLIPS))]
    unnoticed = []
    assert not noticed(tmp_path / "flipped.h5", data, original)
    for place in places:
        changed = bytearray(data)
        changed[place] ^= 1 << draw.randrange(8)
        if not noticed(tmp_path / "flipped.h5", bytes(changed), original):
            unnoticed.append(place)
    print(
        f"{len(places)} bits of a file of {len(data)} bytes, {len(unnoticed)} where nothing is read"
    )
    empty = empty_heaps(data)
    assert (
        len([place for place in unnoticed if not any(place in free for free in empty)])
        < len(places) / 10
    )


def blocks_of_damage(data: bytes, first: int, second: int, other: bytes) -> dict[str, bytes]:
    """Return `data` with each kind of damage at `first`.

    - second: where the block begins that is copied or swapped; the blocks must not overlap
    - other: random bytes, as many as a block has
    """
    size = len(other)
    before, one, rest = data[:first], data[first : first + size], data[first + size :]
    copied = before + data[second : second + size] + rest
    return {
        "cut off": before,
        "zeroed": before + bytes(size) + rest,
        "random": before + other + rest,
        "inserted": before + other + one + rest,
        "lost": before + rest,
        "copied": copied,
        "swapped": copied[:second] + one + copied[second + size :],
    }


def stored_tables(path: Path) -> dict[str, range]:
    """Return where the first chunk of each table of numbers lies, unless it is all zeros."""
    with h5py.File(path) as file:
        chunks = {
            name: one.id.get_chunk_info(0)
            for name, one in integrity.objects(file)
            if isinstance(one, h5py.Dataset) and one.fletcher32 and one.size and one[...].any()
        }
    return {
        name: range(one.byte_offset, one.byte_offset + one.size) for name, one in chunks.items()
    }


def test_a_damaged_block_at_any_place_never_gives_other_values(made, tmp_path):
    """The block may lie in unused space. `noticed` then compares the values."""
    data, original, draw = made.read_bytes(), read(made), random.Random(SEED)
    for size in (16, 16, 512, 512, 4096):
        places = draw.sample(range(0, len(data) - size, size), 2)
        damaged = blocks_of_damage(data, *places, draw.randbytes(size))
        seen = {how for how in damaged if noticed(tmp_path / "changed.h5", damaged[how], original)}
        assert {"cut off", "lost"} <= seen, places


def test_removed_zeroed_random_swapped_and_inserted_blocks_are_noticed(made, tmp_path):
    """The block is the largest table of each group, so HDF5's own structures stay intact."""
    data, original, draw = made.read_bytes(), read(made), random.Random(SEED)
    tables = stored_tables(made)
    for group in ("cycles", "overlay", "groups", "faults", "partition", "models"):
        block = max((one for name, one in tables.items() if name.startswith(f"/{group}/")), key=len)
        damaged = blocks_of_damage(data, block.start, 0, draw.randbytes(len(block)))
        for how, changed in damaged.items():
            assert noticed(tmp_path / "changed.h5", changed, original), (group, how)
    for cut in (0, 1, 7, 8, 47, 48, len(data) // 2, len(data) - 1):
        assert noticed(tmp_path / "changed.h5", data[:cut], original), cut


@pytest.mark.parametrize("how", ["flipped", "other bytes"])
def test_damage_in_a_file_without_digests_causes_no_traceback(made, tmp_path, how):
    data, draw, path = (
        old(Path(shutil.copy(made, tmp_path / "old.h5"))).read_bytes(),
        random.Random(SEED),
        tmp_path / "changed.h5",
    )
    for _ in range(8):
        changed, place = bytearray(data), draw.randrange(len(data) - 64)
        if how == "flipped":
            changed[place] ^= 1 << draw.randrange(8)
        else:
            changed[place : place + 64] = draw.randbytes(64)
        path.write_bytes(changed)
        for looks in (True, False):
            with contextlib.suppress(ResultsError):
                info.describe(path, verify=looks)


def test_a_changed_number_is_reported_with_its_table(made, tmp_path):
    with h5py.File(made) as file:
        names = [
            name
            for name, one in integrity.objects(file)
            if isinstance(one, h5py.Dataset) and one.size
        ]
    assert len(names) > 60
    for name in names[::9]:
        path = Path(shutil.copy(made, tmp_path / "copy.h5"))
        with h5py.File(path, "r+") as file:
            values = np.atleast_1d(file[name][()])
            if integrity.is_text(file[name]):
                values = values.astype("S99")
            raw = bytearray(values.tobytes())
            raw[0] ^= 1
            file[name][...] = np.frombuffer(bytes(raw), values.dtype).reshape(file[name].shape)
        assert f"is damaged: {name} does not match its stored SHA-256" in rejection_of(path)


@pytest.mark.parametrize(
    "table", ["/", "config", "summary", "provenance", "cycles/bytes_out", "summary/wall_s"]
)
def test_a_change_of_any_attribute_is_noticed(copy, table):
    with h5py.File(copy, "r+") as file:
        names = (
            set(file[table].attrs)
            - {integrity.DIGEST, integrity.ROOT_DIGEST, "schema", "schema_version"}
            - {"DIMENSION_LIST", "REFERENCE_LIST"}
        )
        for name in sorted(names)[::3]:
            before = file[table].attrs[name]
            file[table].attrs[name] = "another"
            with pytest.raises(
                integrity.Damage, match="is damaged: root group does not match its stored SHA-256"
            ):
                integrity.check(file, copy)
            file[table].attrs[name] = before
        file[table].attrs["added"] = 1
        with pytest.raises(integrity.Damage):
            integrity.check(file, copy)


def test_a_change_of_names_is_noticed(copy):
    with h5py.File(copy, "r+") as file:
        file.move("summary/wall_s", "summary/wall_z")
    assert "is damaged: root group does not match its stored SHA-256" in rejection_of(copy)
    with h5py.File(copy, "r+") as file:
        file.move("summary/wall_z", "summary/wall_s")
        file.create_group("another")
    assert "is damaged: root group does not match its stored SHA-256" in rejection_of(copy)


# Checksums and digests in the file.


def test_every_table_and_its_metadata_has_checksums(made):
    with h5py.File(made) as file:
        # 8 bytes of signature are followed by the version. Since version 3 all structures have
        # checksums: superblock, object headers and indices.
        assert made.read_bytes()[8] == 3
        for name, one in integrity.objects(file):
            if isinstance(one, h5py.Dataset):
                assert one.fletcher32 or one.shape == () or integrity.is_text(one), name
                assert len(one.attrs[integrity.DIGEST]) == 64
    assert b"TREE" not in made.read_bytes() and b"SNOD" not in made.read_bytes(), (
        "the file has structures of HDF5 1.6, which have no checksums"
    )


def test_a_table_hashed_in_pieces_has_the_same_digest(made, monkeypatch):
    with h5py.File(made) as file:
        whole = [
            integrity.digest(one)
            for _, one in integrity.objects(file)
            if isinstance(one, h5py.Dataset)
        ]
        for size in (1, 100, 1000):
            monkeypatch.setattr(integrity, "BLOCK_BYTES", size)
            assert [
                integrity.digest(one)
                for _, one in integrity.objects(file)
                if isinstance(one, h5py.Dataset)
            ] == whole


def test_the_documented_program_computes_the_same_digests(made, copy, monkeypatch):
    assert "(examples/digests.py)" in FORMAT
    program = (ROOT / "docs" / "examples" / "digests.py").read_text(encoding="utf-8")
    monkeypatch.chdir(made.parent)
    exec(program, {})
    with h5py.File(copy, "r+") as file:
        file["cycles/alive"][0, 0] ^= 1
    monkeypatch.chdir(copy.parent)
    copy.rename("out.h5")
    with pytest.raises(AssertionError):
        exec(program, {})


# Files that healmpi does not write.


def replace(file: h5py.File, name: str, make: Callable[[h5py.Group, str], object]) -> None:
    group, _, last = name.rpartition("/")
    del file[name]
    make(file[group or "/"], last)


def low_level(
    group: h5py.Group, name: str, shape: tuple[int, ...], chunk: tuple[int, ...], *filters: int
) -> None:
    creation = h5py.h5p.create(h5py.h5p.DATASET_CREATE)
    creation.set_chunk(chunk)
    for number in filters:
        creation.set_filter(number, h5py.h5z.FLAG_OPTIONAL, (1,))
    h5py.h5d.create(
        group.id, name.encode(), h5py.h5t.NATIVE_INT64, h5py.h5s.create_simple(shape), creation
    )


def virtual(group: h5py.Group, name: str) -> None:
    layout = h5py.VirtualLayout((4,), "i4")
    layout[:] = h5py.VirtualSource("another.h5", "x", (4,))
    group.create_virtual_dataset(name, layout)


def not_utf8(file: h5py.File, where: str, name: str) -> None:
    kind = h5py.h5t.C_S1.copy()
    kind.set_size(h5py.h5t.VARIABLE)
    kind.set_cset(h5py.h5t.CSET_UTF8)
    if name in file[where].attrs:
        del file[where].attrs[name]
    space = h5py.h5s.create(h5py.h5s.SCALAR)
    attribute = h5py.h5a.create(file[where].id, name.encode(), kind, space)
    attribute.write(np.array(b"\xff\xfe", dtype=h5py.string_dtype()))


def listed(group: h5py.Group, name: str = "extra") -> None:
    values = np.empty(1, object)
    values[0] = np.arange(3, dtype=np.int32)
    group.attrs.create(name, values, dtype=VLEN)


def configured(file: h5py.File, text: str) -> None:
    file["config"].attrs.update({"json": text, "hash": hash_of(text)})


VLEN = h5py.vlen_dtype(np.int32)
REFERENCES = h5py.ref_dtype

FOREIGN: dict[str, Callable[[h5py.File], object]] = {
    "an external link": lambda f: replace(f, "cycles/ticks", lambda g, n: g.__setitem__(n, h5py.ExternalLink("b.h5", "/x"))),
    "a soft link": lambda f: replace(f, "cycles/ticks", lambda g, n: g.__setitem__(n, h5py.SoftLink("/cycles/alive"))),
    "a dangling link": lambda f: replace(f, "cycles/ticks", lambda g, n: g.__setitem__(n, h5py.SoftLink("/nowhere"))),
    "a second name": lambda f: f.__setitem__("cycles/again", f["cycles/alive"]),
    "a group in itself": lambda f: f.__setitem__("cycles/self", f["cycles"]),
    "a virtual dataset": lambda f: replace(f, "cycles/ticks", virtual),
    "numbers in another file": lambda f: replace(
        f, "cycles/ticks", lambda g, n: g.create_dataset(n, (4,), "i4", external=[("other.bin", 0, 16)])
    ),
    "references": lambda f: f["cycles"].create_dataset("extra", data=np.array([f.ref], REFERENCES), dtype=REFERENCES),
    "lists": lambda f: f["cycles"].create_dataset("extra", (3,), VLEN),
    "a long text": lambda f: f["faults/detail"].__setitem__(0, "x" * 5000),
    "a compound": lambda f: f["cycles"].create_dataset("extra", (3,), np.dtype([("a", "i4"), ("b", "f8")])),
    "opaque bytes": lambda f: f["cycles"].create_dataset("extra", (3,), np.dtype("V9")),
    "nothing at all": lambda f: f["cycles"].create_dataset("extra", data=h5py.Empty("i4")),
    "a named type": lambda f: f["cycles"].__setitem__("extra", np.dtype("i4")),
    "an unknown filter": lambda f: low_level(f["cycles"], "extra", (4,), (4,), 32_100),
    "a huge shape": lambda f: f["cycles"].create_dataset("extra", (2**40, 2**20), "i8", chunks=(8, 8)),
    "a huge shape of its own": lambda f: replace(
        f, "cycles/ticks", lambda g, n: g.create_dataset(n, (2**50,), "i4", chunks=(1024,), compression=1)
    ),
    "a huge chunk": lambda f: low_level(f["cycles"], "extra", (2**29,), (2**28,), 1),
    "a huge attribute": lambda f: f["cycles"].attrs.create("extra", np.zeros(8_400_000)),
    "an attribute of references": lambda f: f["cycles"].attrs.create("extra", f.ref, dtype=REFERENCES),
    "dimensions that are numbers": lambda f: listed(f["summary"], "DIMENSION_LIST"),
    "dimensions that are no pairs": lambda f: f["summary"].attrs.create("REFERENCE_LIST", np.zeros(2, [("a", "f8"), ("b", "i4")])),
    "an attribute of lists": lambda f: listed(f["cycles"]),
    "an empty attribute": lambda f: f["cycles"].attrs.create("title", h5py.Empty("S1")),
    "a name that moves the cursor": lambda f: f["cycles"].__setitem__("a\x1b[2J\nb", h5py.SoftLink("/x")),
}  # fmt: skip
"""Objects that could make HDF5 read other files, load a plugin, crash or exhaust the memory."""

INCONSISTENT: dict[str, Callable[[h5py.File], object]] = {
    "no nodes": lambda f: f.attrs.__setitem__("nodes", 0),
    "negative ranks": lambda f: f.attrs.__setitem__("ranks", -1),
    "other nodes": lambda f: f.attrs.__setitem__("nodes", 7),
    "more ranks than nodes": lambda f: f.attrs.__setitem__("ranks", 7),
    "half a node": lambda f: f.attrs.__setitem__("nodes", 6.5),
    "nodes as a text": lambda f: f.attrs.__setitem__("nodes", "6"),
    "nodes as a list": lambda f: f.attrs.__setitem__("nodes", [6, 6]),
    "another width of views": lambda f: f.attrs.__setitem__("view_size", 2**30),
    "maybe complete": lambda f: f.attrs.__setitem__("complete", 2),
    "no verdict": lambda f: f["summary"].attrs.__delitem__("verdict"),
    "the verdict MAYBE": lambda f: f["summary"].attrs.__setitem__("verdict", "MAYBE"),
    "VALID for a reason": lambda f: f["summary"].attrs.__setitem__("reasons", np.array(["x"], h5py.string_dtype())),
    "INVALID for none": lambda f: f["summary"].attrs.__setitem__("verdict", "INVALID"),
    "reasons that are numbers": lambda f: f["summary"].attrs.__setitem__("reasons", [1, 2]),
    "one reason and no list": lambda f: f["summary"].attrs.__setitem__("reasons", "x"),
    "another configuration": lambda f: f["config"].attrs.__setitem__("json", f["config"].attrs["json"].replace("6", "7", 1)),
    "another hash": lambda f: f["config"].attrs.__setitem__("hash", "0" * 16),
    "no configuration": lambda f: f.__delitem__("config"),
    "no cycles": lambda f: f.__delitem__("cycles"),
    "no table of who lives": lambda f: f.__delitem__("cycles/alive"),
    "a table that is a group": lambda f: replace(f, "cycles/alive", lambda g, n: g.create_group(n)),
    "a group that is a table": lambda f: replace(f, "faults", lambda g, n: g.create_dataset(n, data=1)),
    "another type": lambda f: replace(f, "cycles/ticks", lambda g, n: g.create_dataset(n, data=np.zeros(4))),
    "another length": lambda f: replace(f, "cycles/ticks", lambda g, n: g.create_dataset(n, data=np.zeros(5, "i4"))),
    "another dimension": lambda f: replace(f, "cycles/ticks", lambda g, n: g.create_dataset(n, data=np.zeros((4, 1), "i4"))),
    "cycles far apart": lambda f: f["cycles/cycle"].__setitem__(3, 9),
    "views of no cycle": lambda f: f["overlay/cycle"].__setitem__(-1, 9),
    "a fault of no cycle": lambda f: f["faults/cycle"].__setitem__(0, 9),
    "a figure without a unit": lambda f: f["summary/wall_s"].attrs.__delitem__("unit"),
}  # fmt: skip


@pytest.mark.parametrize("what", FOREIGN)
def test_a_foreign_object_is_rejected_also_with_valid_digests(copy, capsys, what):
    with h5py.File(copy, "r+") as file:
        FOREIGN[what](file)
        if not what.startswith("a huge"):
            with contextlib.suppress(*integrity.FAULTS):
                integrity.seal(file)
    assert_rejected_in_one_line(copy, capsys)


@pytest.mark.parametrize("what", INCONSISTENT)
def test_an_inconsistent_file_without_digests_is_rejected(copy, capsys, what):
    with h5py.File(old(copy), "r+") as file:
        INCONSISTENT[what](file)
    assert_rejected_in_one_line(copy, capsys)


def assert_rejected_in_one_line(copy: Path, capsys) -> None:
    with pytest.raises(ResultsError):
        info.describe(copy, verify=False)
    assert dispatch.main(["verify", str(copy)]) == 3
    printed = capsys.readouterr()
    (line,) = printed.out.splitlines()
    assert line.startswith(f"{copy} is damaged: ") and line.isprintable() and printed.err == ""


def test_texts_that_are_not_utf8_are_shown_with_escapes(copy, capsys):
    with h5py.File(copy, "r+") as file:
        not_utf8(file, "/", "title")
        not_utf8(file, "provenance", "started")
        file["ranks/host"][0] = b"r\xe9s"
    assert dispatch.main(["verify", str(copy)]) == 3, (
        "it has changed since its digests were written"
    )
    assert dispatch.main(["verify", str(old(copy))]) == 0
    assert dispatch.main(["info", str(copy)]) == 0
    printed = capsys.readouterr().out
    assert r"\udcff\udcfe: 6 nodes" in printed and r"started \udcff\udcfe" in printed
    assert r"on r\xe9s" in printed


@pytest.mark.parametrize(
    "act",
    [
        lambda path: info.describe(path),
        lambda path: list(verify.look(path)),
        lambda path: info.identity(path),
    ],
)
def test_a_pipe_is_rejected_immediately(tmp_path, act):
    path = tmp_path / "a.h5"
    os.mkfifo(path)
    try:
        (found,) = act(path)
        assert found == (False, f"{path} is not a regular file")
    except ResultsError as error:
        assert str(error) == f"{path} is not a regular file"


def test_a_large_file_of_another_kind_is_rejected_without_reading_it(tmp_path):
    with (tmp_path / "a.h5").open("wb") as file:
        file.truncate(2**40)
    assert [one.line for one in verify.look(tmp_path / "a.h5")] == [
        f"{tmp_path / 'a.h5'} is not an HDF5 file"
    ]


def test_output_contains_no_control_characters_and_is_limited(copy, capsys):
    with h5py.File(copy, "r+") as file:
        file.attrs["title"] = "\x1b[31mred\rgone"
        table = json.loads(file["config"].attrs["json"])
        configured(file, json.dumps(table | {"x": {"y": [[]] * 10_000}}))
        integrity.seal(file)
    assert dispatch.main(["info", str(copy)]) == 0
    shown = capsys.readouterr().out
    assert (
        r"\x1b[31mred\rgone" in shown
        and "\x1b" not in shown
        and "characters)" in shown
        and len(shown) < 30_000
    )
    moved = copy.rename(copy.with_name("a\x1b[2J.h5"))
    assert dispatch.main(["verify", str(moved)]) == 0
    assert "\x1b" not in capsys.readouterr().out


RANGES: dict[str, tuple[str, object]] = {
    "cycles/alive": ("numbers from 2 to 2; expected 0 to 1", 2), "cycles/accuracy": ("1.5; expected 0.0 to 1.001", 1.5),
    "cycles/cycle": ("does not increase in steps of 1", 1), "overlay/views": ("7; expected -1 to 6", 7),
    "groups/outcome": ("6; expected 0 to 5", 6), "groups/size": ("6; expected 0 to", 6), "ranks/state": ("9; expected 0 to 3", 9),
    "ranks/first_node": ("a block of nodes", 1), "partition/node_offsets": ("does not ascend from 0", 1),
    "faults/node": ("99; expected -1 to 6", 99),
}  # fmt: skip


@pytest.mark.parametrize("table", RANGES)
def test_invalid_numbers_in_a_file_without_digests_are_noticed(copy, table):
    why, value = RANGES[table]
    with h5py.File(old(copy), "r+") as file:
        file[table][...] = value
    text = rejection_of(copy)
    assert f"is damaged: /{table} " in text and why in text
    with pytest.raises(ResultsError):
        info.describe(copy, verify=False)


# Valid files.


def test_a_file_of_an_older_version_gives_the_same_output(made, copy, capsys):
    old(copy)
    assert info.describe(copy) == info.describe(made) == info.describe(copy, verify=False)
    assert info.conclusion(copy) == info.conclusion(made) and info.identity(copy) == info.identity(
        made
    )
    assert dispatch.main(["verify", str(copy)]) == 0
    assert (
        capsys.readouterr().out
        == f"{copy}: has no digests, since it was written with schema 1.4 or earlier; its structure is correct\n"
    )


def test_a_file_of_this_version_without_digests_is_damaged(copy):
    with h5py.File(old(copy), "r+") as file:
        file.attrs["schema_version"] = SCHEMA_VERSION
    assert "lacks the attribute 'root_sha256'" in rejection_of(copy)


def test_a_file_of_a_later_version_is_read(copy):
    with h5py.File(copy, "r+") as file:
        file.attrs["schema_version"] = "1.9"
        file["cycles"].create_dataset("new", data=np.arange(3))
        file.create_group("addition").create_dataset("x", data=1.0)
        integrity.seal(file)
    assert "verdict: VALID" in info.describe(copy)


def test_without_verification_a_changed_number_is_accepted(copy, capsys):
    with h5py.File(copy, "r+") as file:
        file["cycles/bytes_out"][0, 0, 0] += 1
    assert dispatch.main(["info", str(copy)]) == 2
    assert dispatch.main(["info", "--no-verify", str(copy)]) == 0
    printed = capsys.readouterr()
    assert (
        "/cycles/bytes_out does not match its stored SHA-256" in printed.err
        and "verdict: VALID" in printed.out
    )


def test_verify_prints_a_line_per_file_and_returns_the_worst_exit_code(
    made, copy, tmp_path, capsys
):
    count = len([one for columns in TABLES.values() for one in columns])
    assert dispatch.main(["verify", str(made)]) == 0
    line = capsys.readouterr().out
    found = re.fullmatch(
        rf"{re.escape(str(made))}: good \((\d+) tables, {made.stat().st_size} bytes, schema {SCHEMA_VERSION}\)\n",
        line,
    )
    assert found and 60 < int(found[1]) < count + 20, line

    absent, text, cut = tmp_path / "absent.h5", tmp_path / "text.h5", tmp_path / "cut.h5"
    text.write_text("cycle,accuracy")
    cut.write_bytes(made.read_bytes()[:-100])
    with h5py.File(copy, "r+") as file:
        file["cycles/bytes_out"][0, 0, 0] += 1
    for given, code, lines in (
        ([made, made], 0, ["good", "good"]),
        ([absent], 2, []),
        ([absent, made], 2, ["good"]),
        ([copy], 3, ["is damaged: /cycles/bytes_out does"]),
        (
            [made, copy, absent, text, cut],
            3,
            ["good", "/cycles/bytes_out", "is not an HDF5 file", "truncated or damaged"],
        ),
        ([tmp_path], 2, []),
    ):
        assert dispatch.main(["verify", *map(str, given)]) == code, given
        printed = capsys.readouterr()
        assert len(printed.out.splitlines()) == len(lines)
        assert all(part in line for part, line in zip(lines, printed.out.splitlines(), strict=True))
        assert (absent in given) == ("absent.h5 does not exist" in printed.err)
    assert dispatch.main(["verify"]) == 2


def test_a_damaged_file_does_not_count_as_a_finished_run(copy, capsys):
    with h5py.File(copy, "r+") as file:
        file["cycles/bytes_out"][0, 0, 0] += 1
    with pytest.raises(ResultsError):
        info.identity(copy)
    before = copy.read_bytes()
    options = [word for one in SMALL for word in ("--set", one)]
    assert dispatch.main(["run", *options, "-o", str(copy), "--resume"]) == 2
    assert "exists" in capsys.readouterr().err and copy.read_bytes() == before, (
        "a damaged file is neither used nor replaced"
    )


def test_tables_with_missing_nodes_are_written_completely(tmp_path, monkeypatch):
    monkeypatch.setattr(merged_file, "LARGE_BYTES", 100)
    monkeypatch.setattr(merged_file, "_blanks", {})  # earlier tests have left the usual layout
    out = execute(SMALL, tmp_path / "out.h5")
    with h5py.File(out) as file:
        assert file["models/parameters"].chunks[0] == 1, "the dead node has a chunk of its own"
        for name, one in integrity.objects(file):
            if isinstance(one, h5py.Dataset) and one.chunks and one.size:
                expected = math.prod(
                    -(-length // size) for length, size in zip(one.shape, one.chunks, strict=True)
                )
                assert one.id.get_num_chunks() == expected, name


def test_tables_are_introduced_by_the_documented_versions(made):
    """The version that introduced a table agrees with the documented format."""
    for name, minor in SINCE.items():
        if name == "cycles/class_hits":  # only in parts
            continue
        (line,) = [one for one in VERSIONS.splitlines() if one.startswith(f"| 1.{minor} |")]
        assert name.rpartition("/")[2] in line


def test_the_sample_file_has_all_tables(made):
    with h5py.File(made) as file:
        assert (
            json.loads(file["config"].attrs["json"])["run"]["nodes"] == 6
            and len(file["groups/size"])
            and len(file["faults/node"])
        )
        assert file["models/parameters"].size and os.path.getsize(made) < 300_000


def test_an_overview_checks_each_table_only_if_the_bytes_have_changed(copy, monkeypatch):
    calls = []
    real = integrity.check
    monkeypatch.setattr(integrity, "check", lambda *given: calls.append(given) or real(*given))
    assert overview.read(copy).last_cycle == 4 and not calls
    with h5py.File(copy, "r+") as file:
        file["cycles/bytes_out"][0, 0, 0] += 1
    with pytest.raises(ResultsError, match="is damaged: /cycles/bytes_out "):
        overview.read(copy)
