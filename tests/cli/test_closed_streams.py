"""Commands handle closed streams, unusual file names, '~', and custom modules of any name."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import h5py
import pytest
from launch import finish, healmpi, healmpi_mpi, mpirun, python, sets, start

from healmpi.config.configuration import Config
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError

pytestmark = pytest.mark.slow

RUN = "healmpi run --set run.algorithm=elevator --set run.nodes=4 --set run.cycles=2"
"""A run of the overlay alone, which does not load torch."""


def shell(script: str, folder: Path, timeout_s: float = 280, **environment: str):
    path = f"{python().parent}{os.pathsep}{os.environ['PATH']}"
    return finish(start(["bash", "-c", script], folder, PATH=path, **environment), timeout_s)


@pytest.mark.parametrize("where", ["<&- >&- 2>&-", ">/dev/full 2>/dev/full"])
def test_closed_output_streams_change_neither_exit_code_nor_result(where, tmp_path):
    """This holds for every command. Commands that report an error keep its exit code."""
    (tmp_path / "s.toml").write_text(
        '[base.run]\nalgorithm = "elevator"\nnodes = 4\ncycles = 1\n[axes]\nseed = [1, 2]\n'
    )
    commands = [
        (f"{RUN} -o a.h5", 0),
        (f"{RUN} -o a.h5", 2),
        (f"{RUN} --dry-run", 0),
        ("healmpi suite s.toml -o s", 0),
        ("healmpi info a.h5", 0),
        ("healmpi merge none.h5", 2),
        ("healmpi --help", 0),
    ]
    script = "\n".join(f"{command} {where}; echo $? >>codes" for command, _ in commands)
    done = shell(script, tmp_path)
    assert [int(code) for code in (tmp_path / "codes").read_text().split()] == [
        code for _, code in commands
    ], done
    assert "Traceback" not in done.err and "Exception ignored" not in done.err
    with h5py.File(tmp_path / "a.h5") as file:
        assert file["summary"].attrs["verdict"] == "VALID"


def test_a_reader_that_closes_the_pipe_does_not_change_the_exit_code(tmp_path):
    done = shell(
        f"{RUN} -o a.h5 | true; echo ${{PIPESTATUS[0]}}; healmpi run --dry-run | head -1; echo ${{PIPESTATUS[0]}}",
        tmp_path,
    )
    assert (
        done.out.split("\n")[0] == "0"
        and done.out.rstrip().endswith("0")
        and "Traceback" not in done.err
    ), done


@pytest.mark.mpi
def test_closed_output_streams_are_harmless_under_mpirun(tmp_path):
    launch = " ".join(map(str, mpirun("openmpi", 2)))
    run = f"{launch} -m mpi4py -m {RUN}"
    done = shell(
        f"{run} -o a.h5 >/dev/full; echo $?; {launch} -c 'import os; os.close(1); os.close(2)' ",
        tmp_path,
    )
    assert done.out.split()[0] == "0", done


def test_characters_that_a_stream_cannot_encode_are_escaped(tmp_path):
    done = shell(
        f"{RUN} -o ä.h5 && healmpi info ä.h5", tmp_path, PYTHONIOENCODING="ascii", LC_ALL="C"
    )
    assert done.code == 0 and r"results: \xe4.h5" in done.out, done


# Names that are not UTF-8.


def test_a_results_file_may_have_a_name_that_is_not_utf8(tmp_path):
    done = shell(
        rf"{RUN} -o $'r\xe9s.h5' && healmpi info $'r\xe9s.h5' && healmpi run --resume {RUN[12:]} -o $'r\xe9s.h5'",
        tmp_path,
    )
    assert done.code == 0, done
    with h5py.File(os.path.join(os.fsencode(tmp_path), b"r\xe9s.h5")) as file:
        assert r"r\xe9s.h5" in file["provenance"].attrs["command"]


@pytest.mark.parametrize("field", ["data.file", "data.folder", "model.factory", "data.dataset"])
def test_a_value_that_is_not_utf8_is_rejected_with_a_message(field):
    with pytest.raises(
        UsageError, match=f"--set = .*{field}=.* is not allowed: expected text in UTF-8"
    ):
        Config.load(None, [f"{field}=r\udce9s"])


def test_folders_and_configurations_may_have_names_that_are_not_utf8(tmp_path):
    folder = os.path.join(os.fsencode(tmp_path), b"f\xe9")
    os.mkdir(folder)
    Path(os.fsdecode(folder), "c\udce9.toml").write_text(
        '[run]\nalgorithm = "elevator"\ncycles = 1\n'
    )
    done = shell(r"cd $'f\xe9' && healmpi run $'c\xe9.toml' -o a.h5", tmp_path)
    assert done.code == 0, done


def test_a_tilde_means_the_home_folder_in_every_path(tmp_path):
    home, here = tmp_path / "home", tmp_path / "here"
    home.mkdir()
    here.mkdir()
    (home / "c.toml").write_text('[run]\nalgorithm = "elevator"\ncycles = 1\n')
    (home / "s.toml").write_text(
        '[base.run]\nalgorithm = "elevator"\nnodes = 4\ncycles = 1\n[axes]\nseed = [1]\n'
    )
    commands = [
        "run '~/c.toml' --out='~/a.h5'",
        "info '~/a.h5'",
        "suite '~/s.toml' --out='~/s'",
        "run '~/c.toml' --dry-run",
    ]
    for command in commands:
        done = healmpi(*shlex.split(command), cwd=here, HOME=str(home))
        assert done.code == 0, done
    assert sorted(os.listdir(home)) == ["a.h5", "c.toml", "s", "s.toml"] and os.listdir(here) == []
    done = healmpi("info", "~nobody-of-this-name/a.h5", cwd=here)
    assert done.code == 2 and "~nobody-of-this-name" in done.err and "Traceback" not in done.err


def test_a_path_in_the_configuration_is_stored_as_given(monkeypatch):
    monkeypatch.setenv("HOME", "/one")
    config = Config.load(None, ["data.dataset=csv", "data.file=~/a.csv"])
    assert "~/a.csv" in config.to_json() and str(path_of("~/a.csv")) == "/one/a.csv"
    before = config.hash()
    monkeypatch.setenv("HOME", "/other")
    assert Config.load(None, ["data.dataset=csv", "data.file=~/a.csv"]).hash() == before


# Files of other text editors.


@pytest.mark.parametrize("ending", ["\n", "\r\n"])
def test_a_byte_order_mark_is_accepted(ending, tmp_path):
    path = tmp_path / "bom.toml"
    path.write_bytes(b"\xef\xbb\xbf" + f"[run]{ending}cycles = 7{ending}".encode())
    assert Config.load(str(path)).run.cycles == 7


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_a_file_in_utf16_is_reported_as_such(encoding, tmp_path):
    path = tmp_path / "wide.toml"
    path.write_bytes("\ufeff[run]\ncycles = 7\n".encode(encoding))
    with pytest.raises(UsageError, match="the file is in UTF-16; save it as UTF-8"):
        Config.load(str(path))


def test_a_file_that_is_not_utf8_is_named(tmp_path):
    (tmp_path / "latin.toml").write_bytes("[run] # é\n".encode("latin-1"))
    with pytest.raises(UsageError, match="the file is not valid TOML"):
        Config.load(str(tmp_path / "latin.toml"))


# Modules with the name of a standard one.

MODEL = """
import random
from torch import nn

def f(input_shape, classes):
    assert hasattr(random, "getrandbits")
    return nn.Sequential(nn.Flatten(), nn.Linear(20, classes))
"""


@pytest.fixture(scope="module")
def folder_of_namesakes(tmp_path_factory) -> Path:
    """Create a folder with test.py and statistics.py, which are also standard modules."""
    folder = tmp_path_factory.mktemp("namesakes")
    for name in ("test", "statistics"):
        (folder / f"{name}.py").write_text(MODEL)
    return folder


@pytest.mark.parametrize("how", ["healmpi", "python -m mpi4py -m healmpi"])
def test_a_custom_module_has_precedence_over_a_standard_one_without_replacing_it(
    how, folder_of_namesakes
):
    small = "--set data.dataset=synthetic --set run.nodes=3 --set run.cycles=1"
    out = how.replace(" ", "_") + ".h5"
    done = shell(f"{how} run {small} --set model.factory=test:f -o {out}", folder_of_namesakes)
    assert done.code == 0, done
    with h5py.File(folder_of_namesakes / out) as file:
        assert file["provenance"].attrs["model_file"] == str(folder_of_namesakes / "test.py")


def test_a_name_that_a_custom_module_lacks_is_reported_for_that_module(folder_of_namesakes):
    small = sets("data.dataset=synthetic", "run.nodes=3", "run.cycles=1", "model.factory=test:g")
    done = healmpi("run", *small, "-o", "b.h5", cwd=folder_of_namesakes)
    assert "test.py must have a function or class g" in done.err, done


@pytest.mark.mpi
def test_a_custom_module_has_precedence_under_mpirun(folder_of_namesakes):
    small = sets(
        "data.dataset=synthetic", "run.nodes=3", "run.cycles=1", "model.factory=statistics:f"
    )
    done = healmpi_mpi("mpich", 2, "run", *small, "-o", "mpi.h5", cwd=folder_of_namesakes)
    assert done.code == 0, done


def test_output_without_paths_fits_into_80_columns(tmp_path):
    small = [
        "--set",
        "data.dataset=synthetic",
        "--set",
        "run.nodes=8",
        "--set",
        "run.cycles=2",
        "--set",
        "model.name=logistic",
    ]
    done = healmpi("run", *small, "-o", "a.h5", cwd=tmp_path, COLUMNS="80")
    assert done.code == 0
    shown = done.out + done.err
    for given in (
        ["info", "a.h5"],
        ["--help"],
        ["run", "--help"],
        ["suite", "--help"],
        ["merge", "--help"],
        ["suite", "S", "--list"],
    ):
        one = healmpi(*given, cwd=tmp_path, COLUMNS="80")
        shown += one.out + one.err
    dry = healmpi("run", "--dry-run", cwd=tmp_path, COLUMNS="80").out
    # The line about the data is exempt: it is a single line so that it can be searched for, and
    # contains names from the user's file.
    about_data = ("healmpi: data: ", "# data: ")
    assert [
        line
        for line in (shown + dry).splitlines()
        if len(line) > 80 and not line.startswith(about_data)
    ] == []
