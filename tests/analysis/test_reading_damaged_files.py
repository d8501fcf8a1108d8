"""The analysis package rejects damaged files, and names the file and the table."""

from __future__ import annotations

import hashlib
import json
import re
import shutil
import sys
import time
from collections import Counter
from pathlib import Path

import h5py
import numpy as np
import pytest
from support.launch import SUPPORT

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

import healmpi_analysis as analysis
from healmpi_analysis import source as source_module
from healmpi_analysis.cli import main
from healmpi_analysis.compare import compare
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.figures import network, style
from healmpi_analysis.groups import group_records
from healmpi_analysis.records import read_all, read_record, without_damaged
from healmpi_analysis.results import file_digest, integrity, reader
from healmpi_analysis.series import TABLES
from support.analysis import analysis_damage as damage
from support.analysis.analysis_sample import (
    CRASH,
    CYCLES,
    NODES,
    config,
    tables,
    write,
    write_parts,
)
from support.launch import finish, start
from support.results.digests import unseal
from support.results.stored_parts import add_to, set_text

from healmpi.results.integrity import seal


@pytest.fixture(scope="module")
def real(tmp_path_factory) -> Path:
    """Write a merged file, sealed.h5, and the parts of a run, a.h5.parts, as healmpi does."""
    made = tmp_path_factory.mktemp("real")
    damage.sealed(made / "sealed.h5")
    damage.chained(made / "a.h5")
    return made


@pytest.fixture
def sealed(real, tmp_path) -> Path:
    return Path(shutil.copy(real / "sealed.h5", tmp_path / "sealed.h5"))


@pytest.fixture
def chained(real, tmp_path) -> Path:
    return Path(shutil.copytree(real / "a.h5.parts", tmp_path / "a.h5.parts"))


def flip(path: Path, table: str, bit: int = 3) -> Path:
    """Flip one bit in a table that is stored contiguously, or in its first chunk."""
    with h5py.File(path) as file:
        one = file[table].id
        place = one.get_chunk_info(0).byte_offset if file[table].chunks else one.get_offset()
    data = bytearray(path.read_bytes())
    data[place] ^= 1 << bit
    path.write_bytes(data)
    return path


def test_a_file_without_its_root_digest_is_recognized_by_the_digests_of_its_tables(sealed):
    with h5py.File(sealed, "a") as file:
        del file.attrs["root_sha256"]
    with pytest.raises(AnalysisError, match="is damaged"):
        analysis.load(sealed)


@pytest.mark.parametrize("verify", [True, False])
def test_a_file_or_part_of_this_version_without_digests_is_rejected(sealed, chained, verify):
    with h5py.File(sealed, "a") as file:
        unseal(file, file.attrs["schema_version"])
    with pytest.raises(
        AnalysisError,
        match=f"{re.escape(str(sealed))} is damaged: root group lacks the attribute 'root_sha256', which its schema",
    ):
        analysis.load(sealed, verify=verify)
    for part in chained.glob("rank-*.h5"):
        with h5py.File(part, "a") as file:
            del file["flushes"]
    with pytest.raises(AnalysisError, match="flushes is missing"):
        analysis.load(chained, verify=verify)


# Random damage.


@pytest.mark.parametrize(
    "kind, bits, blocks",
    [("plain", 14, 2), ("sealed", 20, 3), ("parts", 10, 2), ("chained", 12, 2)],
)
def test_random_damage_is_noticed_or_has_no_effect(tmp_path, kind, bits, blocks):
    """The seed is fixed. Files are read in a process with a deadline and little memory."""
    command = [
        sys.executable,
        SUPPORT / "analysis/analysis_damage.py",
        tmp_path,
        kind,
        "1",
        str(bits),
        str(blocks),
    ]
    done = finish(start(command, SUPPORT), 280)
    lines = [json.loads(line) for line in done.out.splitlines()]
    assert done.code == 0, (lines[-2:], done.err)
    found = dict(zip(lines[::2], lines[1::2], strict=True))
    allowed = {"refused", "same", "less"} | ({"other"} if kind in ("plain", "parts") else set())
    assert {what: said for what, said in found.items() if said not in allowed} == {}
    assert Counter(found.values())["refused" if kind in ("plain", "sealed") else "less"] > 0


# Single damages and their messages.


def test_damage_in_an_unused_table_is_an_error_unless_verification_is_off(tmp_path, capsys):
    path = write(tmp_path / "a.h5")
    with h5py.File(path, "a") as file:
        seal(file)
    whole = analysis.load(path)
    flip(path, "cycles/loss")
    for read in (analysis.load, analysis.frame, analysis.runs, analysis.nodes):
        with pytest.raises(AnalysisError, match="/cycles/loss does not match its stored SHA-256"):
            read(path)
    assert analysis.load(path, verify=False).identical(whole)
    for read in (analysis.frame, analysis.runs, analysis.nodes):
        read(path, verify=False)
    out = tmp_path / "out"
    for command in (
        [str(path), "-o", str(out), "--no-figures"],
        ["export", str(path), "-o", str(tmp_path / "csv")],
        ["published", str(path)],
        ["compare", str(path), str(path)],
    ):
        assert main([*command, "-q"]) == 2
        assert "/cycles/loss does not match its stored SHA-256" in capsys.readouterr().err
        assert main([*command, "-q", "--no-verify"]) == 0, capsys.readouterr().err


@pytest.mark.parametrize("block_bytes", [1, 2**25])
def test_digests_are_verified_while_tables_are_read(tmp_path, monkeypatch, block_bytes):
    """If only some rows of a table were read, the others are read to complete its digest."""
    accuracy = tables()["accuracy"]
    counts = np.zeros(accuracy.shape, np.int32)
    path = write(
        tmp_path / "a.h5",
        score=np.array([b"r2"]),
        score_unit=np.array([b"1"]),
        higher_is_better=np.array([1], np.int8),
        **dict.fromkeys(("scores", "averaged_scores"), accuracy[:, :, None]),
        **dict.fromkeys(("averaged_accuracy", "averaged_loss", "consensus_distance"), accuracy),
        **dict.fromkeys(("averaged_own_score", "mean_model_score"), accuracy),
        number=np.array([b"drift"]),
        rule_numbers=accuracy[:, :, None].astype(np.float64),
        **dict.fromkeys(("averaged_s", "link_bytes"), accuracy.astype(np.float64)),
        **dict.fromkeys(("steps_trained", "steps_kept", "steps_open"), counts),
    )
    with h5py.File(path, "a") as file:
        seal(file)
    monkeypatch.setattr("healmpi_analysis.source.BLOCK_BYTES", block_bytes)
    whole = path.read_bytes()
    read_record(path)
    for table in TABLES:
        if table != "own_accuracy":
            path.write_bytes(whole)
            with pytest.raises(
                AnalysisError, match=f"/cycles/{table} does not match its stored SHA-256"
            ):
                read_record(flip(path, f"cycles/{table}", 0))
    path.write_bytes(whole)
    with analysis.open_source(flip(path, "cycles/accuracy", 0), ["accuracy", "alive"]) as source:
        source.read("accuracy", 2, 4)
        with pytest.raises(
            AnalysisError, match="/cycles/accuracy does not match its stored SHA-256"
        ):
            source.check_passed()


def test_a_file_is_verified_once_and_again_after_it_has_changed(sealed, monkeypatch):
    with h5py.File(sealed, "a") as file:
        del file.attrs["sha256"]  # like a large file, it has no digest of all bytes
    calls = []
    monkeypatch.setattr(
        integrity,
        "digest",
        lambda table, real=integrity.digest: calls.append(table.name) or real(table),
    )
    monkeypatch.setattr(reader, "_SETTLED_NS", -1)
    read_record(sealed)
    looked_at = len(calls)
    read_record(sealed)
    assert len(calls) == looked_at > 40
    # Modification times are coarse.
    time.sleep(0.02)
    flip(sealed, "cycles/accuracy")
    with pytest.raises(AnalysisError, match=r"is damaged.*cycles/accuracy"):
        read_record(sealed)


def test_a_file_that_is_as_it_was_written_needs_no_check_of_each_table(sealed, monkeypatch):
    calls = []
    real = integrity.check
    monkeypatch.setattr(integrity, "check", lambda *given: calls.append(given) or real(*given))
    quick = read_record(sealed)
    assert not calls
    with h5py.File(sealed, "a") as file:
        file.attrs["title"] = file.attrs["title"]  # the same content in other bytes
    checked = read_record(sealed)
    assert len(calls) == 1
    assert quick.facts == checked.facts and quick.series.equals(checked.series)


def test_the_digest_of_all_bytes_is_the_documented_one(sealed):
    with h5py.File(sealed) as file:
        digits = file.attrs["sha256"].removeprefix("all bytes: ")
    blank = sealed.read_bytes().replace(digits.encode(), b"-" * 64)
    assert hashlib.sha256(blank).hexdigest() == digits


@pytest.mark.parametrize("table", ["cycles/loss", "groups/size", "summary/wall_s"])
def test_damage_that_the_digest_of_all_bytes_shows_is_named(sealed, table):
    with pytest.raises(AnalysisError, match=f"is damaged: /{table} "):
        read_record(flip(sealed, table))


@pytest.mark.parametrize("is_link", [True, False])
def test_a_right_digest_of_all_bytes_does_not_let_another_file_be_read(tmp_path, is_link):
    path = write(tmp_path / "a.h5")
    with h5py.File(path, "a") as file:
        shape = file["cycles/alive"].shape
        del file["cycles/alive"]
        if is_link:
            file["cycles/alive"] = h5py.ExternalLink(str(tmp_path / "other.h5"), "/alive")
        else:
            file.create_dataset("cycles/alive", shape, "i1", external=str(tmp_path / "other.bin"))
        file_digest.prepare(file)
    file_digest.complete(path)
    assert file_digest.matches(path)
    with pytest.raises(AnalysisError, match=r"link to another place|data are in another file"):
        read_record(path)


def test_a_report_names_a_damaged_file_and_includes_the_others(tmp_path, capsys, sealed):
    write(tmp_path / "b.h5", config(run__seed=2))
    flip(sealed, "cycles/bytes_out")
    assert main([str(tmp_path), "-o", str(tmp_path / "out"), "-q", "--no-figures"]) == 0
    printed = capsys.readouterr()
    assert f"left out: {sealed} is damaged" in printed.err and "cycles/bytes_out" in printed.err
    assert "1 of 1 runs, 1 file cannot be read" in printed.out


def with_damaged(path: Path, table: str, **given) -> Path:
    """Write a file in which one table cannot be read: a bit differs from HDF5's checksum.

    If digests are not checked, that shows only when the table is needed.
    """
    write(path, **given)
    with h5py.File(path, "a") as file:
        numbers = file[table][()]
        del file[table]
        file.create_dataset(table, data=numbers, chunks=True, fletcher32=True)
        seal(file)
    return flip(path, table)


def test_a_file_found_damaged_in_the_middle_of_a_report_is_left_out(tmp_path, capsys):
    write(tmp_path / "b.h5", config(run__seed=2))
    options = ["-q", "--no-figures", "--no-verify"]
    models = np.ones((NODES, 2), np.float32)
    with_damaged(
        tmp_path / "a.h5",
        "models/parameters",
        settings=config(results__save_models=True),
        models=models,
    )
    assert main([str(tmp_path), "-o", str(tmp_path / "out"), *options]) == 0
    printed = capsys.readouterr()
    assert (
        "a.h5 is damaged" in printed.err
        and "models/parameters" in printed.err
        and "1 of 1 runs, 1 file cannot be read" in printed.out
    )
    assert main([str(tmp_path / "a.h5"), "-o", str(tmp_path / "out"), *options]) == 2


@source_module.verification(False)
def test_a_file_found_damaged_while_figures_are_drawn_is_left_out(tmp_path):
    paths = [
        write(tmp_path / "b.h5"),
        with_damaged(
            tmp_path / "a.h5", "overlay/views", settings=config(run__seed=2, rule__fanout=2)
        ),
    ]
    reading = read_all(paths)
    assert len(reading.records) == 2 and not reading.refused
    left = without_damaged(
        reading,
        lambda good: (
            list(network.in_degrees(group_records(good.records), style.Palette([]))),
            good,
        )[1],
    )
    assert [record.path for record in left.records] == paths[:1]
    assert (
        left.refused[0][0] == paths[1]
        and "a.h5 is damaged" in left.refused[0][1]
        and "overlay/views" in left.refused[0][1]
    )


def test_compare_returns_3_if_b_is_damaged_and_2_if_a_is(tmp_path, capsys, sealed):
    good = Path(shutil.copy(sealed, tmp_path / "good.h5"))
    flip(sealed, "groups/size")
    assert main(["compare", str(good), str(good), "-q", "--include-invalid"]) == 0
    assert main(["compare", str(good), str(sealed), "-q", "--include-invalid"]) == 3
    assert "MISSING OR INVALID:" in capsys.readouterr().out
    assert main(["compare", str(sealed), str(good), "-q", "--include-invalid"]) == 2
    # Without checking digests, the damage is found when the bits are compared.
    good, bad = write(tmp_path / "a.h5"), with_damaged(tmp_path / "b.h5", "cycles/loss")
    assert main(["compare", str(good), str(bad), "-q", "--no-verify"]) == 3
    assert "b.h5 is damaged" in " ".join(capsys.readouterr().out.split())
    assert main(["compare", str(bad), str(good), "-q", "--no-verify"]) == 2


# Implausible files without digests.


def put(name: str, values: object):
    """Return a change that replaces a table."""

    def change(file: h5py.File) -> None:
        if name in file:
            del file[name]
        file[name] = values

    return change


def raw_text(group: str, name: str, value: bytes):
    """Return a change that stores these bytes as an attribute declared as UTF-8."""

    def change(file: h5py.File) -> None:
        kind = h5py.h5t.C_S1.copy()
        kind.set_size(len(value))
        kind.set_cset(h5py.h5t.CSET_UTF8)
        if name in file[group].attrs:
            del file[group].attrs[name]
        made = h5py.h5a.create(
            file[group].id, name.encode(), kind, h5py.h5s.create(h5py.h5s.SCALAR)
        )
        made.write(np.array(value, f"S{len(value)}"), mtype=kind)

    return change


CHANGES = {
    "a link": (
        put("cycles/x", h5py.ExternalLink("elsewhere.h5", "/")),
        "/cycles cannot be read .it contains a link to another place: x",
    ),
    "another size": (
        lambda file: file.attrs.update(nodes=5),
        "has a length of 4 along node, not 5",
    ),
    "more than all": (
        put("cycles/accuracy", np.full((CYCLES, NODES), 7.0)),
        "/cycles/accuracy contains numbers from 7.0 to 7.0; expected 0.0 to 1.001",
    ),
    "half alive": (
        put("cycles/alive", np.full((CYCLES, NODES), 2, np.int8)),
        "/cycles/alive contains numbers from 2 to 2",
    ),
    "seconds that are NaN": (
        put("cycles/seconds", np.full((CYCLES, NODES, 6), np.nan)),
        "/cycles/seconds contains numbers from nan",
    ),
    "kinds twice": (put("cycles/kind", np.array([b"a"] * 5)), "/cycles/kind contains a name twice"),
    "cycles backwards": (
        put("cycles/cycle", np.arange(CYCLES)[::-1]),
        "/cycles/cycle does not increase in steps of 1",
    ),
    "a fault after all cycles": (
        put("faults/cycle", np.array([CYCLES + 1])),
        "/faults/cycle contains numbers from 7 to 7; expected 1 to 6",
    ),
}


@pytest.mark.parametrize("name", CHANGES)
def test_an_implausible_file_without_digests_is_rejected(tmp_path, name):
    """tests/results/test_integrity.py has more of them."""
    change, message = CHANGES[name]
    path = write(tmp_path / "a file.h5")
    with h5py.File(path, "a") as file:
        change(file)
    for verify in (True, False):
        with pytest.raises(AnalysisError, match=message) as caught:
            analysis.load(path, verify=verify)
        assert str(path) in str(caught.value) and "\n" not in str(caught.value)


def test_a_long_compressed_chunk_of_the_declared_size_is_read(tmp_path):
    """Before schema 1.2 each model was compressed as a single chunk."""
    path = write(tmp_path / "a.h5")
    with h5py.File(path, "a") as file:
        models = np.random.default_rng(1).normal(size=(NODES, 2**19)).astype(np.float32)
        file["models/parameter"] = np.arange(2**19)
        file.create_dataset(
            "models/parameters",
            data=models,
            chunks=(1, 2**19),
            compression=1,
            shuffle=True,
            fletcher32=True,
        )
        file.create_dataset(
            "models/more",
            data=np.zeros((NODES, 2**19), np.float32),
            chunks=(1, 2**19),
            compression=1,
        )
    assert len(analysis.load(path).cycle) == CYCLES


def test_strings_that_are_not_utf8_are_shown_with_escapes(tmp_path, capsys):
    path = write(tmp_path / "a.h5", scenario="no faults", facts={"started": "2026"})
    with h5py.File(path, "a") as file:
        raw_text("/", "title", b"he\xe9al")(file)
        raw_text("provenance", "command", b"\x1b[31m\xff")(file)
        file["ranks/host"][:] = np.array([b"\xff\xfe", b"b"])
    assert read_record(path).algorithm == r"he\xe9al"
    assert main([str(path), "-o", str(tmp_path / "out"), "-q", "--no-figures"]) == 0, (
        capsys.readouterr().err
    )
    page = (tmp_path / "out" / "index.html").read_text(encoding="utf-8")
    assert "\x1b" not in page and r"\xff" in page


def test_ticks_of_logarithmic_axes_are_powers_without_math_text():
    with style.house_style():
        figure, (axes,) = style.stacked(1, 2.0)
        axes.plot([0.002, 3000], [1, 4])
        style.logarithmic(axes, x=True, y=True)
        figure.draw_without_rendering()
    named = {
        label.get_text()
        for axis in (axes.xaxis, axes.yaxis)
        for label in (*axis.get_ticklabels(), *axis.get_minorticklabels())
    }
    assert {"10⁻²", "10³", "2×10⁰"} <= named and not any("$" in name for name in named)


# Parts.


def committed(*values: int):
    return lambda file: file["committed"].__setitem__(slice(None), values)


def cell(name: str, value: object):
    """Return a change of one value in a committed row."""

    def change(file: h5py.File) -> None:
        file[name][1, 0] = value

    return change


PARTS = {
    "negative counts": (committed(-1, 6, 0, 0, 1), "committed records -1 rows for cycles/"),
    "counts beyond the tables": (
        committed(13, 6, 0, 0, 1),
        "committed records 13 rows for cycles/cycle, but that table has 12",
    ),
    "few counts": (put("committed", np.arange(3)), "committed has a length of 3"),
    "many nodes": (
        lambda file: file.attrs.update(total_nodes=2**20),
        "do not fit together: .*total_nodes = 1048576",
    ),
    "no hubs": (lambda file: file["cycles"].pop("is_hub"), "cycles/is_hub is missing"),
    "half alive": (cell("cycles/alive", 7), "cycles/alive contains numbers from . to 7"),
    "seconds that are NaN": (
        cell("cycles/seconds", np.nan),
        "cycles/seconds contains numbers from nan",
    ),
    "an accuracy without bounds": (
        cell("cycles/accuracy", np.inf),
        "cycles/accuracy contains numbers from .* to inf",
    ),
    "a fault after all cycles": (
        put("faults/cycle", np.array([2**31 - 1, 0])),
        "faults/cycle contains numbers from 2147483647",
    ),
}


@pytest.mark.parametrize("name", PARTS)
def test_an_implausible_part_without_digests_is_unreadable_and_the_others_are_read(tmp_path, name):
    """tests/results/test_part_integrity.py has the same for parts with digests."""
    folder = write_parts(tmp_path / "a.h5")
    change, message = PARTS[name]
    with h5py.File(folder / "rank-00000.h5", "a") as file:
        change(file)
    record = read_record(folder)
    assert (
        record.rank_table["state"].tolist() == ["unreadable", "unfinished"]
        and record.series["live"].tolist() == [2] * 4
    )
    (reason,) = record.facts.reasons[1:]
    assert re.search(message, reason) and "rank-00000.h5 is damaged" in reason
    shutil.copy(folder / "rank-00000.h5", folder / "rank-00001.h5")
    with pytest.raises(AnalysisError, match="contains no readable part"):
        read_record(folder)


def test_a_string_that_is_declared_as_a_list_is_not_read(tmp_path):
    """A single flipped bit turns a string of any length into a list, and HDF5 crashes when it reads
    one as the other.
    """
    folder = write_parts(tmp_path / "a.h5", scenario="no faults")
    path = folder / "rank-00000.h5"
    data = path.read_bytes()
    for name in (b"schema\0", b"schema_version\0", b"title\0"):
        places = [
            match.start() + data[match.start() :].find(b"\x19\x01")
            for match in re.finditer(re.escape(name), data)
        ]
        for place in places:
            path.write_bytes(data[: place + 1] + b"\0" + data[place + 2 :])
            assert read_record(folder).rank_table["state"].tolist() == ["unreadable", "unfinished"]
        assert places, name


def test_faults_of_cycles_that_some_parts_lack_are_ignored(tmp_path):
    """Parts of a killed run: the rank that wrote last has faults of cycles that the others lack."""
    folder = write_parts(tmp_path / "a.h5")
    with h5py.File(folder / "rank-00000.h5", "a") as file:
        file["committed"][4] = 2
        file["faults/cycle"][:] = [CRASH, CYCLES]
    record = read_record(folder)
    assert record.cycles.tolist() == [1, 2, 3, 4] and record.faults["cycle"].tolist() == [CRASH]
    with h5py.File(folder / "rank-00001.h5", "a") as file:
        file["committed"][:2] = 0
    record = read_record(folder)
    assert not len(record.cycles) and record.faults.empty


def test_parts_that_begin_with_different_cycles_are_rejected(tmp_path):
    folder = write_parts(tmp_path / "a.h5")
    with h5py.File(folder / "rank-00001.h5", "a") as file:
        file["cycles/cycle"][:] += 1
        file["overlay/cycle"][:] += 1
    with pytest.raises(
        AnalysisError,
        match=r"rank-00001\.h5 and .*rank-00000\.h5 belong to different runs: their cycles differ",
    ):
        read_record(folder)


def test_two_parts_of_the_same_rank_or_nodes_are_rejected(tmp_path):
    folder = write_parts(tmp_path / "a.h5")
    with h5py.File(folder / "rank-00001.h5", "a") as file:
        file.attrs["first_node"] = 1
    with pytest.raises(AnalysisError, match="hosts nodes 1 to 2 as rank 1, which does not match"):
        read_record(folder)


def test_a_part_with_digests_is_used_up_to_the_damaged_flush(chained):
    whole = read_record(chained)
    assert whole.rank_table["state"].tolist() == ["finished"] * 2 and whole.facts.reasons == (
        "parts of 2 of 2 ranks, 2 finished; not merged, so there is no verdict",
    )
    add_to(chained / "rank-00001.h5", "cycles/bytes_out", (5, 1, 0))
    cut = read_record(chained)
    assert cut.cycles.tolist() == [1, 2, 3, 4] and cut.series.equals(whole.series.iloc[:4])
    assert cut.rank_table["state"].tolist() == ["finished", "unfinished"]
    assert any(
        "rank-00001.h5 is damaged: flushes from cycle 5 onward fail their SHA" in reason
        for reason in cut.facts.reasons
    )
    with source_module.verification(False):
        assert len(read_record(chained).cycles) == damage.CYCLES


def test_a_part_with_a_damaged_header_is_unreadable(chained):
    set_text(chained / "rank-00000.h5", "start", "provenance", healmpi="1")
    record = read_record(chained)
    assert record.rank_table["state"].tolist() == ["unreadable", "finished"]
    assert any("fails the SHA-256 check of the data" in reason for reason in record.facts.reasons)


def test_a_part_with_a_damaged_end_counts_as_unfinished_and_its_facts_are_ignored(
    chained,
):
    set_text(chained / "rank-00000.h5", "end", "facts", wall_s=9.0)
    record = read_record(chained)
    assert (
        record.rank_table["state"].tolist() == ["unfinished", "finished"]
        and len(record.cycles) == damage.CYCLES
    )
    assert np.isnan(record.rank_table["wall_s"][0]) and record.rank_table["wall_s"][1] == 2.0


def test_a_comparison_names_a_part_that_is_left_out(tmp_path, chained):
    (chained / "rank-00000.h5").write_bytes(b"")
    (broken, *_) = compare(write(tmp_path / "a.h5"), chained).broken
    assert "is UNJUDGED" in broken and "rank-00000.h5 is empty" in broken
