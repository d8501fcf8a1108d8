"""Files may be named with '~', in any encoding or beside the configuration, and have a byte order mark."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import h5py
import pytest
from support.launch import healmpi, sets, shell

from healmpi.cli import dispatch
from healmpi.config.configuration import Config
from healmpi.plugins.finding import PREFIX, find, path_of
from healmpi.results.integrity import storable
from healmpi.settings import UsageError
from healmpi.suites import suite_file as suites

RUN = "healmpi run --set run.algorithm=elevator --set run.nodes=4 --set run.cycles=2"
"""A run of the overlay alone, which does not load torch."""


# Names that are not UTF-8.


def test_a_results_file_may_have_a_name_that_is_not_utf8(tmp_path):
    done = shell(
        rf"{RUN} -o $'r\xe9s.h5' && healmpi info $'r\xe9s.h5' && healmpi run --resume {RUN[12:]} -o $'r\xe9s.h5'",
        tmp_path,
    )
    assert done.code == 0, done
    with h5py.File(os.path.join(os.fsencode(tmp_path), b"r\xe9s.h5")) as file:
        assert r"r\xe9s.h5" in file["provenance"].attrs["command"]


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


def test_a_file_that_is_not_utf8_is_named(tmp_path):
    (tmp_path / "latin.toml").write_bytes("[run] # é\n".encode("latin-1"))
    with pytest.raises(UsageError, match="the file is not valid TOML"):
        Config.load(str(tmp_path / "latin.toml"))


SMALL = sets("data.dataset=synthetic", "data.samples=200", "run.nodes=8", "run.cycles=2")
NET = "import torch\n\n\ndef f(shape, classes):\n    return torch.nn.Linear(shape[0], classes)\n"
BYTES = os.fsdecode(b"r\xe9s")


# Names that are not UTF-8.


def test_folders_files_and_arguments_may_have_names_that_are_not_utf_8(tmp_path):
    folder = tmp_path / BYTES
    folder.mkdir()
    (folder / f"{BYTES}.toml").write_text("[run]\nseed = 5\n")
    (folder / "net.py").write_text(NET)
    own = sets("model.name=custom", "model.factory=net:f")
    done = healmpi("run", f"{BYTES}.toml", *SMALL, *own, "-o", f"{BYTES}.h5", cwd=folder)
    assert done.code == 0 and "Traceback" not in done.err, done.err
    assert sorted(path.name for path in folder.iterdir() if path.suffix == ".h5") == [f"{BYTES}.h5"]
    with h5py.File(folder / f"{BYTES}.h5") as file:
        facts = file["provenance"].attrs
        assert facts["command"].endswith("-o 'r\\xe9s.h5'") and facts["model_file"].endswith(
            "r\\xe9s/net.py"
        )
    shown = healmpi("info", f"{BYTES}.h5", cwd=folder)
    assert shown.code == 0 and "seed 5" in shown.out


def test_strings_are_stored_unchanged_or_with_escapes_for_invalid_bytes():
    foreign = "ü".encode().decode("ascii", "surrogateescape")
    assert [storable(value) for value in ("ü", foreign, BYTES, 3, 1.5)] == [
        "ü",
        "ü",
        "r\\xe9s",
        3,
        1.5,
    ]


@pytest.mark.parametrize(
    "field",
    [
        "data.file",
        "data.folder",
        "data.dataset",
        "data.factory",
        "model.factory",
        "topology.factory",
    ],
)
def test_a_configuration_must_be_utf_8(field):
    with pytest.raises(
        UsageError, match=f"--set = .*{field}=.*udce9.* is not allowed: expected text in UTF-8"
    ):
        Config.load(None, [f"{field}={BYTES}"])


# The home folder.


@pytest.mark.parametrize(
    "words",
    ["run ~/f.toml --out=~/x.h5", "suite ~/f.toml --out=~/x.h5", "info ~/x.h5", "merge ~/x.h5"],
)
def test_a_tilde_is_the_home_folder_in_every_argument(words, here):
    options = dispatch.parser().parse_args(words.split())
    found = options.out if hasattr(options, "out") else options.file
    assert found == here / "x.h5"


def test_a_tilde_is_the_home_folder_wherever_a_file_is_named(here):
    (here / "f.toml").write_text("[run]\nseed = 5\n")
    assert Config.load("~/f.toml").run.seed == 5
    (here / "s.toml").write_text("[base.run]\nnodes = 6\n[axes]\nseed = [1]\n")
    assert len(suites.load("~/s.toml").experiments) == 1
    (here / "w").mkdir()
    (here / "w" / "net.py").write_text(NET)
    assert find("model.factory", "~/w/net.py:f").__module__.startswith(f"{PREFIX}net_")
    (here / "few.csv").write_text("1.5,0\n2.5,1\n3.5,0\n4.5,1\n")
    config = Config.load(None, ["data.dataset=csv", "data.file=~/few.csv"]).resolve()
    assert len(config.chosen.data.load(1).train_y) == 3


def test_a_configuration_keeps_a_tilde_so_that_all_users_have_the_same_hash(here, monkeypatch):
    config = Config.load(None, ["data.dataset=csv", "data.file=~/few.csv"])
    monkeypatch.setenv("HOME", "/elsewhere")
    assert config.data.file == "~/few.csv"
    assert Config.load(None, ["data.dataset=csv", "data.file=~/few.csv"]).hash() == config.hash()


# Byte order marks.


def test_a_byte_order_mark_is_ignored_in_every_text_file(here):
    mark = b"\xef\xbb\xbf"
    (here / "f.toml").write_bytes(mark + b"[run]\r\nseed = 5\r\n")
    (here / "s.toml").write_bytes(mark + b"[base.run]\nnodes = 6\n[axes]\nseed = [1]\n")
    (here / "few.csv").write_bytes(mark + b"1.5,0\n2.5,1\n3.5,0\n4.5,1\n")
    (here / "net.py").write_bytes(mark + NET.encode())
    assert Config.load("f.toml").run.seed == 5 and len(suites.load("s.toml").experiments) == 1
    assert callable(find("model.factory", "net:f"))
    config = Config.load(None, ["data.dataset=csv", "data.file=few.csv"]).resolve()
    assert len(config.chosen.data.load(1).train_y) == 3


@pytest.mark.parametrize("order", ["le", "be"])
def test_a_configuration_in_utf_16_is_rejected_with_a_message(order, here):
    text = b"\xff\xfe" if order == "le" else b"\xfe\xff"
    (here / "f.toml").write_bytes(text + "[run]\nseed = 5\n".encode(f"utf-16-{order}"))
    for load in (Config.load, suites.load):
        with pytest.raises(UsageError, match="the file is in UTF-16; save it as UTF-8"):
            load("f.toml")


# Files beside the configuration.


def test_files_can_be_beside_the_configuration_that_names_them(here):
    place = here / "study"
    place.mkdir()
    (place / "samples.csv").write_text("a,kind\n" + "1.5,x\n2.5,y\n" * 5)
    (place / "away.csv").write_text("node,from,to\n1,2,3\n")
    (place / "net.toml").write_text('regions = ["a"]\nlatency_ms = [[1.0]]\n')
    (place / "beside.py").write_text(NET)
    text = (
        '{0}[{1}data]\nfile = "samples.csv"\n[{1}model]\nfactory = "beside:f"\n[{1}clock]\nkind = "virtual"\n[{1}network]\n'
        'profile = "net.toml"\n[{1}compute]\navailability = "away.csv"\n[{1}run]\nnodes = 5\n'
    )
    (place / "run.toml").write_text(text.format("", ""))
    (place / "suite.toml").write_text(text.format("[axes]\nseed = [1]\n", "base."))
    for config in (
        Config.load("study/run.toml").resolve(),
        suites.load("study/suite.toml").experiments[0].config,
    ):
        assert (config.data.dataset, config.data.file) == ("csv", "samples.csv"), (
            "as the user wrote it"
        )
        assert len(config.chosen.data.load(1).train_y) == 9 and config.path_of("away.csv") == Path(
            "study/away.csv"
        )
        assert config.chosen.sources()["network_file"] == "study/net.toml"

    # The current folder has precedence.
    (here / "samples.csv").write_text("a,kind\n" + "1.5,x\n2.5,y\n" * 10)
    assert len(Config.load("study/run.toml").resolve().chosen.data.load(1).train_y) == 18
