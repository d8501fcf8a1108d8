"""A custom module may have the name of a standard one, and does not replace it for other code."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import h5py
import pytest
from support.launch import ROOT, finish, healmpi, healmpi_mpi, python, sets, start

from healmpi.plugins.finding import PREFIX, find
from healmpi.settings import UsageError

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


SMALL = sets("data.dataset=synthetic", "data.samples=200", "run.nodes=8", "run.cycles=2")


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


@pytest.mark.parametrize("way", ["script", "-m healmpi", "-m mpi4py -m healmpi"])
def test_custom_files_have_precedence_and_replace_no_module_for_other_code(way, tmp_path):
    """Python's path differs between these ways to start, so each needs a new process."""
    for name in ("random", "statistics", "fractions"):
        (tmp_path / f"{name}.py").write_text("raise ImportError('not for everybody')\n")
    (tmp_path / "late.py").write_text("")
    # Imports inside the function also work when it is called.
    (tmp_path / "test.py").write_text(MODEL.replace("    return", "    import late\n    return"))
    shutil.copy(ROOT / "docs" / "examples" / "tree.py", tmp_path / "numpy.py")
    begin = [python().parent / "healmpi"] if way == "script" else [python(), *way.split()]
    own = sets("model.factory=test:f", "topology.factory=numpy:Tree", "rule.name=epidemic")
    done = finish(start([*begin, "run", *SMALL, *own, "-o", "a.h5"], tmp_path), 280)
    assert done.code == 0, done
    with h5py.File(tmp_path / "a.h5") as file:
        assert file["provenance"].attrs["model_file"] == str(tmp_path / "test.py")
        assert file["provenance"].attrs["topology_file"] == str(tmp_path / "numpy.py")


def test_a_custom_function_that_returns_no_network_is_refused(tmp_path):
    (tmp_path / "test.py").write_text("def f(shape, classes):\n    return ['no module']\n")
    own = sets("model.name=custom", "model.factory=test:f")
    done = healmpi("run", *SMALL, *own, "-o", "a.h5", cwd=tmp_path)
    assert done.code == 2 and "it must return a torch.nn.Module, not list" in done.err, done.err
    assert not (tmp_path / "a.h5.parts").exists()
