"""`healmpi-report bench` writes correct sentences and figures, and rejects other files."""

from __future__ import annotations

import re

import h5py
import numpy as np
import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

from healmpi_analysis.bench import case_table
from healmpi_analysis.bench.figure import figures
from healmpi_analysis.bench.reading import cases_of, library, panels, read, read_all
from healmpi_analysis.bench.sentences import about, sentence
from healmpi_analysis.cli import main
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.formatting import binary, short
from support.analysis.analysis_browser import browser, look
from support.analysis.analysis_sample import write as write_results
from support.analysis.bench_sample import case, groups, messages, write

MPICH = "MPICH Version:      5.0.2"


# Numbers and sentences.


def test_all_values_of_a_case_have_the_same_unit(tmp_path):
    """1 MiB takes 200 us with an interval of 2 % on both sides. The bound, a copy, takes 100 us."""
    known = {"bytes": 2**20, "bound_s": 1e-4}
    time, rate = [
        case("latency", "host", 2e-4, **known),
        case("bandwidth", "host", 2e-4, unit="MB/s", **known),
    ]
    cases = read(write(tmp_path / "a.h5", [time, rate])).cases
    assert np.allclose(
        cases[["low", "figure", "high", "p95", "p99", "least"]].iloc[0],
        [196, 200, 204, 260, 400, 100],
    )
    expected = [2**20 / seconds / 1e6 for seconds in (2.04e-4, 2e-4, 1.96e-4, 2.6e-4, 4e-4, 1e-4)]
    assert np.allclose(cases[["low", "figure", "high", "p95", "p99", "least"]].iloc[1], expected)
    assert cases["over"].tolist() == [2.0, 2.0]


def test_the_table_gives_the_latency_the_rate_and_their_ratios_to_the_bound(tmp_path):
    benches = [read(write(tmp_path / "a.h5", messages()))]
    rows = case_table("cases", "Cases", cases_of(benches), False).rows()
    shown = {(row[1], row[4].split()[-1]): (row[4].split()[0], row[8]) for row in rows}
    assert shown["8 B", "us"] == ("1.00", "2.0")
    # (1 us + 3.28 us) / (0.5 us + 2.62 us) = 1.37
    assert shown["32 KiB", "us"] == ("4.28", "1.4")
    # Nearly 10 GB/s, where a copy has 12.5.
    assert shown["16 MiB", "MB/s"] == ("9,994", "1.3")
    assert sentence("latency", benches) == "", "there is nothing to compare"


def test_variants_and_files_are_compared_over_their_common_cases(tmp_path):
    slow = [one | {"p50_s": 3 * one["p50_s"]} if one["degree"] == 3 else one for one in groups()]
    benches = read_all(
        [write(tmp_path / "a.h5", groups()), write(tmp_path / "b.h5", slow, mpi=MPICH)]
    )
    assert (
        sentence("sparse", benches[:1])
        == "sparse: alltoallv takes 0.50 times as long as consensus."
    )
    assert sentence("sparse", benches).endswith(
        "MPICH 5.0.2 takes 1.0 times as long as Open MPI v5.0.11 (median of 8 cases, 1.0 to 3.0)."
    )


def test_variants_that_do_different_work_are_compared_only_with_their_bounds(tmp_path):
    """Training takes 1 ms alone and 1.2 ms with a message. One variant was measured faster than its
    bound.
    """
    variants = (
        ("training alone", 1e-3, np.nan),
        ("left alone", 1.2e-3, 1e-3),
        ("looked after", 5e-4, 1e-3),
    )
    cases = [
        case("overlap", variant, seconds, bytes=2**20, bound_s=bound_s)
        for variant, seconds, bound_s in variants
    ]
    assert sentence("overlap", [read(write(tmp_path / "a.h5", cases))]) == ""
    table = case_table("cases", "Cases", read(tmp_path / "a.h5").cases.assign(file="a"), False)
    assert table.files()["md"].count("(the bound is too high)") == 1


def test_panels_differ_in_ranks_and_not_in_the_length_of_bursts(tmp_path):
    cases = read(write(tmp_path / "a.h5", messages() + groups())).cases
    titles = {
        name: [panel.title for panel in panels(cases[cases["benchmark"] == name])]
        for name in ("bandwidth", "sparse")
    }
    assert titles == {"bandwidth": [""], "sparse": ["2 ranks", "4 ranks"]}


def test_an_empty_message_has_a_place_on_the_logarithmic_axis(tmp_path):
    cases = [case("latency", "host", 1e-6, bytes=size) for size in (0, 1, 2, 4)] + messages()
    benches = [read(write(tmp_path / "a.h5", cases))]
    (picture,) = figures("latency", "Latency", benches)
    axes = picture.figure.axes[0]
    assert axes.get_xticklabels()[0].get_text() == "0 B" and 0 < axes.get_xticks()[0] < 1
    assert "| 0 B " in case_table("a", "A", benches[0].cases.assign(file="a"), False).files()["md"]


def test_invalid_cases_are_left_out_of_sentences_and_figures(tmp_path):
    cases = messages()
    cases[0] |= {"valid": False, "remark": "a byte flipped"}
    benches = [
        read(
            write(
                tmp_path / "a.h5",
                cases,
                verdict="INVALID",
                reasons="latency: a byte flipped\nand more",
            )
        )
    ]
    assert benches[0].reasons == ("latency: a byte flipped", "and more")
    assert about(benches[0]).endswith("Left out of figures and ratios: 1 invalid case.")
    (picture,) = figures("latency", "Latency", benches)
    assert picture.frame["bytes"].min() == 64 and len(picture.frame) == 7
    broken = [one | {"valid": False} for one in messages()]
    benches = [read(write(tmp_path / "b.h5", broken))]
    assert (
        sentence("latency", benches) == "latency: no case is valid."
        and list(figures("latency", "Latency", benches)) == []
    )


def test_files_are_named_after_their_mpi_if_that_distinguishes_them(tmp_path):
    paths = [
        write(tmp_path / name, messages(), mpi=mpi)
        for name, mpi in (("a.h5", MPICH), ("b.h5", MPICH), ("c.h5", "Open MPI v5.0.11"))
    ]
    assert [one.name for one in read_all([paths[0], paths[2]])] == [
        "MPICH 5.0.2",
        "Open MPI v5.0.11",
    ]
    assert [one.name for one in read_all(paths)] == ["a", "b", "c"]
    assert (
        library(
            read(write(tmp_path / "d.h5", [], mpi="Intel(R) MPI Library 2021.19 for Linux* OS"))
        )
        == "Intel(R) MPI Library 2021.19"
    )
    with pytest.raises(AnalysisError, match="given more than once"):
        read_all([paths[0], paths[0]])


def test_sizes_of_messages_are_powers_of_two_and_numbers_have_no_exponent():
    assert [binary(count) for count in (0, 8, 1000, 1024, 65536, 2**20, 1536 * 1024, 2**30, 246824)] == [
        "0 B", "8 B", "1 kB", "1 KiB", "64 KiB", "1 MiB", "1536 KiB", "1 GiB", "247 kB",
    ]  # fmt: skip
    assert [short(value) for value in (0.0, 0.01234, 1.234, 123.4, 123456.7, np.nan)] == [
        "0",
        "0.0123",
        "1.23",
        "123",
        "123,457",
        "-",
    ]


# The page.


def test_the_page_begins_with_the_verdict_the_machine_and_the_measurement(
    tmp_path, monkeypatch, capsys
):
    bad = messages(1.4)
    bad[3] |= {"valid": False, "remark": "3 bytes are <wrong>"}
    write(
        tmp_path / "a.h5",
        messages() + groups(),
        network_between="h1 and <h2>",
        network_latency_s=2.5e-5,
        network_bytes_per_s=1.17e8,
        warnings="more ranks than cores\nother processes were busy: <a>",
    )
    write(
        tmp_path / "b.h5",
        bad,
        mpi=MPICH,
        verdict="INVALID",
        reasons="latency, 4 KiB: 3 bytes are <wrong>",
    )
    monkeypatch.chdir(tmp_path)
    assert main(["bench", "a.h5", "b.h5", "-o", "both.html", "-q"]) == 0
    assert capsys.readouterr().out == "both.html\n"
    page = (tmp_path / "both.html").read_text()
    head = re.sub(r"<[^>]+>", " ", page[page.index("<header>") : page.index("</header>")])
    for text in (
        *(
            "a.h5: VALID",
            "b.h5: INVALID: latency, 4 KiB: 3 bytes are &lt;wrong&gt;",
            "4 ranks on 1 host",
            "Network between h1 and &lt;h2&gt;: latency 25.0 us, rate 117 MB/s",
            "clock resolution 1.0 ns, reading it takes 45 ns",
        ),
        *("other processes were busy: &lt;a&gt;", "MPICH 5.0.2 takes 1.4 times as long"),
    ):
        assert text in head, text
    files = {path.name for path in (tmp_path / "both").iterdir()}
    names = ("latency", "bandwidth", "sparse", "communicator", "healing")
    assert files == {f"{name}.{kind}" for name in names for kind in ("png", "svg", "csv")} | {
        f"cases.{kind}" for kind in ("csv", "md", "tex")
    }
    with browser(tmp_path / "profile") as opened:
        for width in (360, 1200):
            seen = look(opened, tmp_path / "both.html", width)
            assert (seen["images"], seen["broken"], seen["outside"], seen["log"]) == (5, 0, [], [])
            assert (
                seen["loose"] == []
                and seen["scroll"] <= seen["width"]
                and seen["smallest_px"] >= 12
            )


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda file: file.attrs.update(format="other"), "was not written by `healmpi bench`"),
        (
            lambda file: file.attrs.update(schema="2.0"),
            "has schema 2.0, but this version of healmpi reads only 1.x",
        ),
        (lambda file: file.attrs.update(verdict="FINE"), "its verdict is 'FINE'"),
        (lambda file: file.attrs.update(ranks="many"), "could not convert"),
        (lambda file: file.attrs.__delitem__("duration_s"), "duration_s"),
        (lambda file: file.attrs.update(network_between="a and b"), "network_latency_s"),
        (lambda file: file.__delitem__("cases/p50_s"), "/cases"),
        (
            lambda file: file["cases"].update(other=h5py.ExternalLink("another.h5", "/")),
            "link to another place",
        ),
    ],
)
def test_wrong_and_damaged_files_are_rejected_with_a_message(tmp_path, capsys, change, message):
    path = write(tmp_path / "a.h5", messages())
    with h5py.File(path, "r+") as file:
        change(file)
    assert main(["bench", str(path), "-o", str(tmp_path / "a.html"), "-q"]) == 2
    error = capsys.readouterr().err
    assert message in error and error.count("\n") == 1 and not (tmp_path / "a.html").exists()


def test_files_of_other_programs_and_invalid_page_names_are_rejected(tmp_path, capsys):
    write_results(tmp_path / "run.h5")
    write(tmp_path / "empty.h5", [])
    (tmp_path / "mine.html").write_text("mine")
    page = str(tmp_path / "a.html")
    for arguments, message in (
        ([str(tmp_path / "run.h5"), "-o", page], "was not written by `healmpi bench`"),
        ([str(tmp_path / "empty.h5"), "-o", page], "contains no cases"),
        ([str(tmp_path / "absent.h5"), "-o", page], "does not exist"),
        (
            [str(tmp_path / "empty.h5"), "-o", str(tmp_path / "mine.html")],
            "was not written by healmpi-report",
        ),
    ):
        assert main(["bench", *arguments, "-q"]) == 2
        assert message in capsys.readouterr().err
    with pytest.raises(SystemExit, match="2"):
        main(["bench", "a.h5", "-o", "page"])
    assert "the name must end with .html" in capsys.readouterr().err
