"""Paths and text files work in any encoding and with '~', and custom modules may have any name."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import h5py
import pytest
from launch import finish, healmpi, python, sets, start

from healmpi.cli import dispatch
from healmpi.config.configuration import Config
from healmpi.plugins.finding import PREFIX, find
from healmpi.results.integrity import storable
from healmpi.runs import suite_file as suites
from healmpi.settings import UsageError

SMALL = sets("data.dataset=synthetic", "data.samples=200", "run.nodes=8", "run.cycles=2")
NET = "import torch\n\n\ndef f(shape, classes):\n    return torch.nn.Linear(shape[0], classes)\n"
BYTES = os.fsdecode(b"r\xe9s")


@pytest.fixture
def here(tmp_path, monkeypatch):
    """Create an empty folder that is both the current and the home folder. Unload custom modules
    after the test.
    """
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(sys, "path", list(sys.path))
    known = set(sys.modules)
    yield tmp_path
    for name in set(sys.modules) - known:
        if name.startswith(PREFIX):
            del sys.modules[name]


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
        assert facts["command"].endswith("-o r\\xe9s.h5") and facts["model_file"].endswith(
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
    "field", ["data.file", "data.folder", "model.factory", "data.factory", "topology.factory"]
)
def test_a_configuration_must_be_utf_8(field):
    with pytest.raises(UsageError, match=r"--set = .*udce9.*UTF-8"):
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
    (here / "few.csv").write_text("1,0\n2,1\n3,0\n4,1\n")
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
    (here / "few.csv").write_bytes(mark + b"1,0\n2,1\n3,0\n4,1\n")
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
        with pytest.raises(UsageError, match="UTF-16; save it as UTF-8"):
            load("f.toml")


# Modules with the name of an installed one.


@pytest.mark.parametrize("name", ["test", "random", "statistics", "types"])
def test_a_custom_file_has_precedence_over_a_standard_module_of_the_same_name(name, here):
    standard = __import__(name)
    (here / f"{name}.py").write_text("def f():\n    return 'own'\n")
    assert find("model.factory", f"{name}:f")() == "own"
    assert __import__(name) is standard, "other code still imports the standard module"
    (here / f"{name}.py").write_text("")
    sys.modules.pop(PREFIX + name)
    with pytest.raises(UsageError, match=str(here / f"{name}.py")):
        find("model.factory", f"{name}:g")


def test_a_custom_package_has_precedence_over_a_standard_one_of_the_same_name(here):
    for folder in ("json", "email"):
        (here / folder).mkdir()
        (here / folder / "nets.py").write_text("def f():\n    return 'own'\n")
    (here / "json" / "__init__.py").write_text("from .nets import f\n")
    found = [find("model.factory", text)() for text in ("json:f", "json.nets:f", "email.nets:f")]
    assert found == ["own"] * 3
    assert find("model.factory", "json.decoder:JSONDecoder").__module__ == "json.decoder", (
        "modules that the folder lacks come from the library"
    )


def test_a_named_file_must_exist(here):
    with pytest.raises(UsageError, match=rf"the file {here / 'absent.py'} does not exist"):
        find("model.factory", "absent.py:f")


@pytest.mark.slow
@pytest.mark.parametrize("way", ["script", "-m healmpi", "-m mpi4py -m healmpi"])
def test_custom_files_do_not_replace_standard_modules_for_other_code(way, tmp_path):
    for name in ("random", "statistics", "fractions"):
        (tmp_path / f"{name}.py").write_text("raise ImportError('not for everybody')\n")
    (tmp_path / "late.py").write_text("")
    # Imports inside the function also work when it is called.
    (tmp_path / "test.py").write_text(
        "def f(shape, classes):\n    import late\n    return ['no module']\n"
    )
    begin = [python().parent / "healmpi"] if way == "script" else [python(), *way.split()]
    command = [
        *begin,
        "run",
        *SMALL,
        *sets("model.name=custom", "model.factory=test:f"),
        "-o",
        "a.h5",
    ]
    done = finish(start(command, tmp_path), 280)
    assert done.code == 2 and "it must return a torch.nn.Module, not list" in done.err, done.err
    assert not Path(tmp_path / "a.h5.parts").exists()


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


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        ("file=a.csv", "'' unless data.dataset is 'csv' or 'leaf' or 'npz' or 'text'"),
        ("label=a", "'' unless .* 'csv'"),
    ],
)
def test_an_option_of_data_files_without_effect_is_rejected(given, reason):
    with pytest.raises(UsageError, match=reason):
        Config.load(None, ["data.dataset=spambase", f"data.{given}"]).resolve()


@pytest.mark.parametrize(
    ("name", "kind"),
    [("a.csv", "csv"), ("a.data", "csv"), ("A.NPZ", "npz"), ("a.npy", "npz"), ("a", "csv")],
)
def test_the_data_set_follows_from_the_name_of_its_file(name, kind):
    assert Config.load(None, [f"data.file={name}"]).resolve().data.dataset == kind
