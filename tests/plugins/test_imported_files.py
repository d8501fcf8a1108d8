"""After an edit in a file that custom code imports, old results do not pass for new ones."""

import importlib
import sys
from pathlib import Path

import h5py
import pytest
from support.launch import healmpi, sets

from healmpi import Experiment
from healmpi.config.configuration import Config
from healmpi.settings import UsageError

SMALL = {"run.nodes": 3, "run.cycles": 2, "data.dataset": "synthetic", "data.samples": 60}
LAYERS = """from torch import nn
def network(inputs, outputs):
    return nn.Sequential(nn.Linear(inputs, 4), nn.ReLU(), nn.Linear(4, outputs))
"""
LATE = """def build(shape, classes):
    from middle import network
    return network(shape[0], classes)
"""
SUITE = """
[base]
run = {nodes = 3, cycles = 2}
data = {dataset = "synthetic", samples = 60}
model = {factory = "build:build"}
[axes]
algorithm = ["fedavg"]
"""


def write(files):
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def edit():
    """Another network with the same shapes."""
    write({"layers.py": LAYERS.replace("ReLU", "Sigmoid")})


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write({"build.py": LATE, "middle.py": "from layers import network\n", "layers.py": LAYERS})
    yield
    for name, module in [*sys.modules.items()]:
        if str(tmp_path) in str(vars(module).get("__spec__")):
            del sys.modules[name]


def command(*arguments, code=0):
    done = healmpi(*arguments, cwd=Path.cwd())
    assert done.code == code, done
    return " ".join(done.err.split())


def recorded(factory):
    config = Config.load(None, [f"model.factory={factory}"]).resolve()
    files = (one for name, one in config.identity().sources.items() if name.endswith("_file"))
    return {Path(one).relative_to(Path.cwd()).as_posix() for one in files if one}


@pytest.mark.parametrize(
    ("statement", "files"),
    [
        ("import os, numpy.linalg, pytest, healmpi.node, missing", []),
        ("import middle as other", ["middle.py", "layers.py"]),
        ("from nets import wide", ["nets/__init__.py", "nets/wide.py", "nets/parts/block.py"]),
        ("import nets.deep", ["nets/__init__.py", "nets/deep.py"]),
        ("from bare.inner import thing", ["bare/inner.py"]),
        ("importlib.import_module('layers')", ["layers.py"]),
        ("import_module(f'bare.{name}')", ["bare/inner.py", "bare/other.py"]),
        ("import_module(name)", ["build.py", "middle.py", "layers.py", "nets/__init__.py"]),
        ("if __name__ == '__main__': import layers", []),
    ],
)
def test_the_files_that_an_import_can_load_are_recorded(statement, files):
    write(
        {
            "mine.py": f"def make():\n    {statement}\n",
            "nets/__init__.py": "",
            "nets/wide.py": "from .parts.block import Block\n",
            "nets/parts/block.py": "from .. import wide\n",
            "nets/deep.py": "this is no Python\n",
            "bare/inner.py": "",
            "bare/other.py": "",
        }
    )
    assert recorded("mine:make") == {"mine.py", *files}


def test_the_named_file_counts_if_the_factory_is_defined_elsewhere():
    text = "import functools, layers\nmake = functools.partial(layers.network, 20, 2)\n"
    write({"mine.py": text})
    assert recorded("mine:make") == {"mine.py", "layers.py"}


def test_a_suite_refuses_its_results_after_an_edit_unless_that_is_declared():
    write({"suite.toml": SUITE})
    suite = "suite", "suite.toml", "-o", "out"
    command(*suite)
    edit()
    assert f"--edited {Path.cwd() / 'layers.py'}" in command(*suite, code=2)
    command(*suite, "--edited", "layers.py")


def test_resume_and_export_are_refused_after_an_edit_unless_that_is_declared():
    options = [f"{name}={value}" for name, value in SMALL.items()]
    run = ["run", *sets(*options, "model.factory=build:build", "results.save_models=true")]
    command(*run, "--keep-state", "-o", "a.h5")
    edit()
    resume = [*run, *sets("run.cycles=3"), "--resume", "-o", "a.h5"]
    for arguments in (["export-model", "a.h5", "-o", "a.pt"], resume):
        assert "layers.py, has changed" in command(*arguments, "--edited", "middle.py", code=2)
        command(*arguments, "--edited", "layers.py")
    with h5py.File("a.h5") as file:
        assert "layers.py (its SHA-256 was " in file["provenance"].attrs["edited_files"]
    command("export-model", "a.h5", "-o", "b.pt")


@pytest.mark.parametrize("given", ["as text", "imported", "in a cell"])
def test_python_takes_neither_the_old_module_nor_the_old_results_for_the_edited_file(
    given, monkeypatch
):
    monkeypatch.syspath_prepend(Path.cwd())
    cell = {"__name__": "__main__"}
    exec(LATE, cell)
    if given == "as text":
        choice = {"options": SMALL | {"model.factory": "build:build"}}
    else:
        made = importlib.import_module("build").build if given == "imported" else cell["build"]
        choice = {"options": SMALL, "model": made}

    def run(out):
        return Experiment(**choice).run(out, resume=True, progress=False)

    before = run("a.h5").figures["loss_mean"]
    edit()
    with pytest.raises(UsageError, match=r"layers\.py has been edited since this process"):
        run("b.h5")
    for name in ("layers", "middle"):
        importlib.reload(sys.modules[name])
    with pytest.raises(UsageError, match=r"layers\.py, has changed"):
        run("a.h5")
    assert run("b.h5").figures["loss_mean"] != before
