"""`healmpi-report` finds each run once, replaces reports safely, and handles limits and signals."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tomllib
from pathlib import Path

import h5py
import pytest

pytest.importorskip("matplotlib", reason="the extra `analysis` is not installed")

import healmpi_analysis as analysis
from healmpi_analysis import terminal
from healmpi_analysis.cli import main
from healmpi_analysis.errors import AnalysisError
from healmpi_analysis.records import read_all
from healmpi_analysis.report import MANIFEST, PAGE, make_report
from healmpi_analysis.source import find
from support.analysis.analysis_sample import config, write, write_parts
from support.launch import ROOT, finish, start, wait_until
from support.runs.drawn import TINY
from support.runs.simulate import execute

COMMAND = Path(sys.prefix) / "bin" / "healmpi-report"


def command(text: str, folder: Path, **environment: str):
    """Run a line of bash in which REPORT stands for the command."""
    return finish(
        start(["bash", "-c", text.replace("REPORT", str(COMMAND))], folder, **environment), 280
    )


def test_a_missing_library_is_named_with_the_command_that_installs_it(tmp_path):
    (tmp_path / "pandas.py").write_text(
        "raise ModuleNotFoundError(\"No module named 'pandas'\", name='pandas')"
    )
    done = command("REPORT a.h5", tmp_path, PYTHONPATH=str(tmp_path))
    assert (done.code, done.out) == (2, "")
    said, _, packages = done.err.partition(" -m pip install ")
    assert said.startswith("healmpi-report: pandas is not installed; to install it, run `/")
    needed = tomllib.loads((ROOT / "analysis/pyproject.toml").read_text())["project"][
        "dependencies"
    ]
    assert sorted(packages.removesuffix("`\n").split()) == sorted(
        one.split(">")[0] for one in needed
    )


# Finding files.


def test_results_files_are_recognized_by_content_and_not_by_name(tmp_path):
    for number, name in enumerate(("a.h5", "b.hdf5", "c", "d.results")):
        write(tmp_path / name, config(run__seed=number))
    (tmp_path / "notes.txt").write_text("not HDF5")
    with h5py.File(tmp_path / "other.nc", "w") as file:
        file["x"] = 1
    found = find([tmp_path])
    assert [path.name for path in found.paths] == ["a.h5", "b.hdf5", "c", "d.results"]
    assert [path.name for path in found.foreign] == ["other.nc"]


def test_other_files_with_the_extension_h5_are_named(tmp_path):
    write(tmp_path / "a.h5")
    (tmp_path / "b.h5").write_text("not HDF5")
    reading = read_all([tmp_path])
    assert len(reading.records) == 1 and "b.h5 is not an HDF5 file" in reading.refused[0][1]


@pytest.mark.parametrize("name", ["bench", "export", "published"])
def test_a_folder_may_have_the_name_of_a_command(tmp_path, monkeypatch, capsys, name):
    monkeypatch.chdir(tmp_path)
    (tmp_path / name).mkdir()
    write(tmp_path / name / "a.h5")
    with pytest.raises(SystemExit):
        main([name, "-o", "report", "-q", "--no-figures"])
    assert "see --help" in capsys.readouterr().err
    assert main([f"./{name}", "-o", "report", "-q", "--no-figures"]) == 0
    assert (tmp_path / "report" / "index.html").exists()


def test_links_are_followed_and_cycles_of_links_end(tmp_path):
    real, seen = tmp_path / "real", tmp_path / "seen"
    real.mkdir()
    seen.mkdir()
    write(real / "a.h5")
    (seen / "linked").symlink_to(real)
    (real / "back").symlink_to(seen)
    (seen / "gone").symlink_to(tmp_path / "nowhere")
    assert [path.name for path in find([seen]).paths] == ["a.h5"]


def test_a_run_counts_once_even_if_several_paths_lead_to_it(tmp_path):
    path = write(tmp_path / "a.h5", run_id="a")
    shutil.copy(path, tmp_path / "copy.h5")
    (tmp_path / "link.h5").symlink_to(path)
    parts = write_parts(path)  # its run_id is also "a"
    reading = read_all([path, path.absolute(), parts, tmp_path])
    assert [record.path for record in reading.records] == [path]
    assert sorted(one.name for one, _ in reading.copies) == ["a.h5.parts", "copy.h5"]
    assert all("is a copy of" in text for text in reading.left_out())
    assert len(analysis.runs([path, tmp_path])) == 1


def test_the_page_lists_omitted_files(tmp_path, capsys):
    write(tmp_path / "a.h5", run_id="a")
    shutil.copy(tmp_path / "a.h5", tmp_path / "b.h5")
    with h5py.File(tmp_path / "other.h5", "w") as file:
        file["x"] = 1
    assert main([str(tmp_path), "-o", str(tmp_path / "out"), "-q", "--no-figures"]) == 0
    shown = capsys.readouterr()
    assert (
        "b.h5 is a copy of" in shown.err
        and "other.h5 is an HDF5 file, but not a healmpi results file" in shown.err
    )
    assert shown.out.endswith("1 of 1 runs\n")
    page = (tmp_path / "out" / "index.html").read_text()
    assert (
        "Copies of runs that are already counted: 1" in page
        and "HDF5 files that are not healmpi results: 1" in page
    )


# Files that cannot be opened.


def parts_of_many(folder: Path, ranks: int) -> Path:
    """Write the parts of a run on many ranks, which differ only in rank and nodes."""
    made = write_parts(folder / "many.h5", ranks=ranks)
    for rank in range(2, ranks):
        shutil.copy(made / "rank-00001.h5", made / f"rank-{rank:05d}.h5")
    for rank in range(ranks):
        with h5py.File(made / f"rank-{rank:05d}.h5", "a") as file:
            file.attrs.update({"rank": rank, "first_node": 2 * rank, "total_nodes": 2 * ranks})
    return made


@pytest.mark.parametrize("given", ["many.h5.parts", "a.h5 many.h5.parts"])
def test_too_low_a_limit_of_open_files_is_an_error(tmp_path, given):
    parts_of_many(tmp_path, 30)
    write(tmp_path / "a.h5")
    assert find([tmp_path / "many.h5.parts"]).paths
    done = command(f"ulimit -n 20; REPORT {given} -o out --no-figures -q", tmp_path)
    assert (
        (done.code, done.out) == (2, "") and "ulimit -n" in done.err and "Traceback" not in done.err
    )
    assert not (tmp_path / "out" / "index.html").exists()


def test_a_soft_limit_of_open_files_is_raised(tmp_path):
    parts_of_many(tmp_path, 40)
    done = command(
        "ulimit -S -n 32; REPORT many.h5.parts -o out --no-figures -q --include-invalid", tmp_path
    )
    assert done.code == 0, done.err


def test_a_part_that_cannot_be_opened_is_an_error_and_not_a_missing_rank(tmp_path):
    """Not even root can open a link that refers to itself."""
    parts = write_parts(tmp_path / "a.h5")
    (parts / "rank-00001.h5").unlink()
    (parts / "rank-00001.h5").symlink_to("rank-00001.h5")
    with pytest.raises(AnalysisError, match=r"rank-00001\.h5 cannot be read"):
        analysis.load(parts)


@pytest.mark.skipif(
    shutil.which("setpriv") is None or os.getuid() != 0,
    reason="needs root and setpriv to drop capabilities",
)
def test_a_part_without_permission_is_an_error_that_names_it(tmp_path):
    parts = write_parts(tmp_path / "a.h5")
    (parts / "rank-00001.h5").chmod(0)
    script = (
        "import healmpi_analysis as a\n"
        f"try: a.load({str(parts)!r})\n"
        "except a.AnalysisError as error: print(error)"
    )
    # Without these capabilities, root obeys a file's mode, but still reads its own private clone.
    dropped = ["--bounding-set=-dac_override,-dac_read_search", "--inh-caps=-all"]
    run = ["setpriv", *dropped, sys.executable, "-c", script]
    done = subprocess.run(run, capture_output=True, text=True, timeout=280)
    assert "rank-00001.h5 cannot be read (Permission denied)" in done.stdout, done.stderr


def test_a_pipe_is_rejected_immediately(tmp_path, capsys):
    os.mkfifo(tmp_path / "a.h5")
    assert (
        main([str(tmp_path / "a.h5"), "-q"]) == 2
        and "a.h5 is not a regular file" in capsys.readouterr().err
    )


# Streams, interrupts and names.

SMALL = "REPORT a.h5 -o out --no-figures"


@pytest.mark.parametrize("where", [">&-", "2>&-", ">/dev/full", "<&- >&- 2>&-"])
def test_closed_output_streams_do_not_change_the_exit_code(tmp_path, where):
    write(tmp_path / "a.h5", facts={"healmpi": "2"})
    write(tmp_path / "b.h5", lift=-0.3)
    done = command(
        f"{SMALL} {where}; echo $? >code; REPORT compare a.h5 b.h5 {where}; echo $? >>code; "
        f"REPORT --version {where}",
        tmp_path,
    )
    assert (tmp_path / "code").read_text().split() == ["0", "3"] and done.code == 0, done.err
    assert "Traceback" not in done.err and "Exception" not in done.err
    assert (tmp_path / "out" / "index.html").exists()


def test_a_reader_that_closes_the_pipe_does_not_change_the_exit_code(tmp_path):
    write(tmp_path / "a.h5")
    done = command("REPORT compare a.h5 a.h5 | true; echo ${PIPESTATUS[0]}", tmp_path)
    assert (done.out, "Traceback" in done.err) == ("0\n", False), done.err


def test_characters_that_a_stream_cannot_encode_are_escaped(tmp_path):
    write(tmp_path / "ä.h5")
    done = command("REPORT compare ä.h5 ä.h5 -q", tmp_path, PYTHONIOENCODING="ascii")
    assert done.code == 0 and r"A: \xe4.h5" in done.out, done.err


def test_a_file_name_that_is_not_utf8_is_read_and_shown(tmp_path):
    path = os.path.join(os.fsencode(tmp_path), b"r\xe9s.h5")
    os.rename(write(tmp_path / "a.h5"), path)
    done = command(
        r"REPORT $'r\xe9s.h5' -o out --no-figures && REPORT compare $'r\xe9s.h5' $'r\xe9s.h5' -q",
        tmp_path,
    )
    assert done.code == 0 and r"A: r\udce9s.h5" in done.out, done.err
    assert done.err == "reading: 1 of 1 runs\n", "without a terminal, progress is printed as lines"


def open_files(pid: int) -> list[str]:
    found = []
    for entry in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(OSError):  # the reader may have closed the pipe
            found.append(os.readlink(entry))
    return found


def test_an_interrupt_gives_exit_code_130_and_one_line(tmp_path):
    """The command is interrupted while it reads many files."""
    write(tmp_path / "0.h5")
    for number in range(1, 300):
        shutil.copy(tmp_path / "0.h5", tmp_path / f"{number}.h5")
    process = start([COMMAND, tmp_path, "-o", tmp_path / "out"], tmp_path)
    wait_until(
        lambda: any(str(tmp_path) in name for name in open_files(process.pid)),
        280,
        "a file is read",
    )
    process.send_signal(signal.SIGINT)
    done = finish(process, 280)
    assert (
        done.code == 130
        and "healmpi-report: interrupted" in done.err
        and "Traceback" not in done.err
    ), done.err


def test_slow_progress_prints_its_last_line_once(monkeypatch, capsys):
    monkeypatch.setattr(terminal, "LINES_EVERY_S", 0)
    assert list(terminal.progress("ab", "reading", "run", quiet=False)) == ["a", "b"]
    assert capsys.readouterr().err == "reading: 1 of 2 runs\nreading: 2 of 2 runs\n"


def test_the_version_is_printed(capsys):
    for given in ([], ["compare"], ["published"]):
        with pytest.raises(SystemExit) as ended:
            main([*given, "--version"])
        assert ended.value.code == 0 and capsys.readouterr().out.startswith("healmpi-report 0.")


@pytest.mark.smoke
def test_real_runs_get_figures_and_a_second_report_removes_only_the_files_of_the_first(tmp_path):
    job = [*TINY, "run.cycles=6", "elevator.hub_count=2", "faults.crash_cycle=4"]
    paths = [
        execute([*job, f"faults.crash_hubs={hubs}"], tmp_path / f"{hubs}.h5")
        for hubs in ("none", "all")
    ]
    done = command("REPORT none.h5 all.h5 -o out --question hubs,survive --detailed 1", tmp_path)
    assert (done.code, done.out) == (0, "out/index.html: 2 of 2 runs\n"), done.err
    out = tmp_path / "out"
    assert "All 2 runs are VALID" in (out / PAGE).read_text()
    for name in ("figures/hub_membership.png", "figures/survive.png"):
        assert (out / name).read_bytes().startswith(b"\x89PNG")
        assert name in (out / MANIFEST).read_text()
    (out / "figures" / "mine.png").write_bytes(b"")
    make_report(paths, out, figures=False)
    assert os.listdir(out / "figures") == ["mine.png"]


# The folder of a report.


def everything_in(folder: Path) -> dict[str, bytes]:
    """Return name -> content of all files and folders, including hidden ones."""
    return {
        str(path.relative_to(folder)): path.read_bytes() if path.is_file() else b""
        for path in sorted(folder.rglob("*"))
    }


STOPPED = """
import os, resource, signal, sys
from pathlib import Path
from healmpi_analysis import cli, report
how, path, *outs = sys.argv[1:]
limits = resource.getrlimit(resource.RLIMIT_FSIZE)
def stop(*_):
    if how == "signal":
        os.kill(os.getpid(), signal.SIGINT)
    else:
        resource.setrlimit(resource.RLIMIT_FSIZE, (9000, limits[1]))
    return "Tables are next."
report.run_table = lambda made, *rest, last=report.run_table: (stop(), last(made, *rest))[1]
for out in outs:
    resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    print(cli.main([path, "-o", out, "-q", "--no-figures"]))
"""
"""Reports that are interrupted, or that cannot write files larger than 9 kB from some point on."""


@pytest.mark.parametrize(
    ("how", "code", "words"), [("signal", 130, "interrupted"), ("full", 2, "cannot be written")]
)
def test_an_interrupted_report_leaves_the_old_one_unchanged_and_no_other_files(
    tmp_path, how, code, words
):
    path = write(tmp_path / "a.h5")
    finished, absent = (tmp_path / name / "out" for name in ("finished", "absent"))
    make_report([path], finished, figures=False, title="old")
    (finished / "mine.txt").write_text("mine")
    was = everything_in(tmp_path)
    command = [sys.executable, "-c", STOPPED, how, path, finished, absent]
    done = subprocess.run(command, capture_output=True, text=True, timeout=280)
    assert (done.returncode, done.stdout) == (0, f"{code}\n{code}\n"), done.stderr
    assert everything_in(tmp_path) == was
    assert [words in line for line in done.stderr.splitlines()] == [True, True]


def test_a_signal_does_not_interrupt_the_replacement_of_files(tmp_path, monkeypatch):
    write(tmp_path / "a.h5")
    real, renamed = os.replace, []

    def rename(*names):
        renamed.append(names)
        if len(renamed) == 3:
            os.kill(os.getpid(), signal.SIGINT)
        real(*names)

    monkeypatch.setattr("healmpi_analysis.folder.os.replace", rename)
    with pytest.raises(KeyboardInterrupt):
        make_report([tmp_path / "a.h5"], tmp_path / "out", figures=False)
    manifest = (tmp_path / "out" / MANIFEST).read_text().splitlines()
    assert PAGE in manifest and all((tmp_path / "out" / name).is_file() for name in manifest)
    assert not list((tmp_path / "out").glob(f"{MANIFEST}?*"))


def test_a_report_can_replace_files_behind_a_link_and_in_the_current_folder(tmp_path, monkeypatch):
    path = write(tmp_path / "a.h5")
    (tmp_path / "real").mkdir()
    (tmp_path / "link").symlink_to("real")
    make_report([path], tmp_path / "link", figures=False)
    assert (tmp_path / "link").is_symlink() and (tmp_path / "real" / PAGE).is_file()
    monkeypatch.chdir(tmp_path / "real")
    (tmp_path / "real" / "mine.txt").write_text("mine")
    for title in ("one", "two"):
        make_report([path], Path("."), figures=False, title=title)
    assert (
        "<h1>two</h1>" in (tmp_path / "real" / PAGE).read_text()
        and Path("mine.txt").read_text() == "mine"
    )


def in_the_way(out: Path, what: str) -> None:
    if what == "page":
        (out / PAGE).write_text("mine")
    elif what == "table":
        (out / "tables").mkdir()
        (out / "tables" / "runs.csv").write_text("mine")
    elif what == "link":
        (out.parent / "elsewhere").mkdir()
        (out / "tables").symlink_to(out.parent / "elsewhere")
    else:
        (out / "tables").write_text("mine")


@pytest.mark.parametrize("what", ["page", "table", "link", "file"])
def test_only_files_of_an_earlier_report_are_replaced(tmp_path, capsys, what):
    path, out = write(tmp_path / "a.h5"), tmp_path / "out"
    out.mkdir()
    in_the_way(out, what)
    was = everything_in(tmp_path)
    assert main([str(path), "-o", str(out), "-q", "--no-figures"]) == 2
    assert "will not be overwritten; choose another folder with -o" in capsys.readouterr().err
    assert everything_in(tmp_path) == was


def test_a_dangling_link_is_rejected(tmp_path, capsys):
    path = write(tmp_path / "a.h5")
    (tmp_path / "out").symlink_to("gone")
    assert main([str(path), "-o", str(tmp_path / "out"), "-q"]) == 2
    assert "is a dangling link" in capsys.readouterr().err


def test_no_folder_is_created_if_there_is_nothing_to_read(tmp_path):
    (tmp_path / "a.h5").write_bytes(b"")
    assert main([str(tmp_path / "a.h5"), "-o", str(tmp_path / "out"), "-q"]) == 2
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize(
    "given, message",
    [
        ([], "the following arguments are required: DIR"),
        (["none"], "none does not exist"),
        (["."], "found no healmpi results file in ."),
        ([".", "--detailed", "-1"], "'-1' is not allowed: expected a whole number, 0 or more"),
        (["compare", "a"], "the following arguments are required: B"),
        (
            ["compare", "a", "b", "--tolerance", "x"],
            "'x' is not allowed: expected a number, 0 or more",
        ),
        (["compare", "a", "b"], "a does not exist"),
        (["published"], "the following arguments are required: DIR"),
        (["published", "none"], "none does not exist"),
        (["export", "none", "-o", "out"], "none does not exist"),
        (["export", "a.h5"], "the following arguments are required: -o/--out"),
        (["export", "a.h5", "-o", "out", "--format", "xml"], "invalid choice: 'xml'"),
    ],
)
def test_bad_input_gives_one_line_and_exit_code_2(given, message, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    try:
        code = main(given)
    except SystemExit as stop:
        code = stop.code
    printed = capsys.readouterr().err
    assert code == 2 and message in printed and printed.count("\n") == 1


def test_a_file_as_the_output_folder_is_rejected(tmp_path, capsys):
    path = write(tmp_path / "a.h5")
    assert main([str(path), "-o", str(path)]) == 2
    assert "is a file; -o must name a folder" in capsys.readouterr().err


def test_progress_is_shown_unless_quiet(tmp_path, capsys):
    path = write(tmp_path / "a.h5")
    main([str(path), "-o", str(tmp_path / "out"), "--no-figures"])
    assert "reading: 1 of 1 runs" in capsys.readouterr().err
    main([str(path), "-o", str(tmp_path / "out"), "--no-figures", "-q"])
    assert capsys.readouterr().err == ""
