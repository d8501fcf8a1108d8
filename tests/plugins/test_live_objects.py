"""Classes and functions of a Python session run like those of a file."""

from __future__ import annotations

import gc
import importlib
import sys
import weakref
from pathlib import Path

import h5py
import numpy as np
import pytest
import torch
from support.launch import ROOT, SUPPORT, mpirun, run_command
from support.plugins.cells import IMPORTS, naming, run_cell, session
from support.results.digests import digests
from support.runs.simulate import bits, execute, until

from healmpi.cli.dispatch import main
from healmpi.config.configuration import Config
from healmpi.finished_runs.model_export import network_of
from healmpi.job.ranks import Refused
from healmpi.messages import named
from healmpi.plugins.objects import is_of_session, offered
from healmpi.runs.preparation import without_clock
from healmpi.settings import UsageError

EXAMPLES = ROOT / "docs" / "examples"
SMALL = ["data.dataset=synthetic", "data.samples=300", "data.features=6", "data.classes=3"]
SMALL += ["run.nodes=6", "run.cycles=3"]

NET = """
class Net(nn.Sequential):
    def __init__(self, hidden=8, dropout=0.1):
        super().__init__(nn.Linear(6, hidden), nn.Dropout(dropout), nn.LazyLinear(3))
"""


def same(one: dict[str, np.ndarray], other: dict[str, np.ndarray]) -> bool:
    return {name: a.tobytes() for name, a in one.items()} == {
        name: b.tobytes() for name, b in other.items()
    }


@pytest.mark.parametrize(
    ("option", "file", "name", "further"),
    [
        ("model.factory", "small_net.py", "SmallNet", "model.options.hidden=4"),
        ("topology.factory", "tree.py", "Tree", "rule.name=epidemic"),
        ("rule.average", "median.py", "Median", "rule.average_options.middle=0.5"),
        ("partition.factory", "by_feature.py", "ByFeature", "partition.options.feature=2"),
    ],
)
def test_a_class_of_a_cell_gives_the_bits_of_its_file(option, file, name, further):
    with naming({option: session((EXAMPLES / file).read_text())[name]}) as chosen:
        live = bits([*SMALL, *chosen, further])
    assert same(live, bits([*SMALL, f"{option}={EXAMPLES / file}:{name}", further]))


def test_an_object_is_found_only_while_it_is_offered():
    with naming({"model.factory": session(NET)["Net"]}) as chosen:
        Config.load(None, chosen).resolve()
    with pytest.raises(UsageError, match="lived in a Python session"):
        Config.load(None, chosen).resolve()


def test_healmpi_keeps_no_reference_to_an_object_after_the_run():
    space = session(NET)
    with naming({"model.factory": space["Net"]}) as chosen:
        bits([*SMALL, *chosen])
    reference = weakref.ref(space.pop("Net"))
    gc.collect()
    assert reference() is None


def test_an_object_of_the_wrong_class_is_refused():
    words = r"python:Net@\w+' is not allowed: expected a class derived from healmpi.node.Rule"
    with (
        naming({"rule.factory": session(NET)["Net"]}) as chosen,
        pytest.raises(UsageError, match=words),
    ):
        Config.load(None, [*chosen, "topology.name=newscast"]).resolve()


@pytest.fixture
def imported(here):
    (here / "own_nets.py").write_text(f"{IMPORTS}\nWIDTH = 3\n{NET}    gain: int = 1\n")
    sys.path.insert(0, str(here))
    yield importlib.import_module("own_nets")
    del sys.modules["own_nets"]


def test_an_imported_class_has_the_identity_that_the_command_line_gives_it(imported):
    with naming({"model.factory": imported.Net}) as chosen:
        live = Config.load(None, chosen).resolve().identity()
    assert live == Config.load(None, ["model.factory=own_nets:Net"]).resolve().identity()


@pytest.mark.parametrize(
    "change",
    [
        "file.write_text(file.read_text().replace('Linear(6', 'Linear(7'))",
        "nets.WIDTH = 4", "nets.Net.gain = 2", "nets.Net.forward = lambda self, x: x",
    ],
)  # fmt: skip
def test_an_imported_class_that_differs_from_its_file_is_not_named_after_it(imported, change):
    run_cell(session() | {"nets": imported, "file": Path(imported.__file__)}, change)
    with offered("model.factory", imported.Net) as text:
        assert is_of_session(text)


def test_a_cell_that_runs_again_may_change_its_kind_of_messages():
    cell = (EXAMPLES / "pull.py").read_text().replace("pull_request", "pull_of_a_cell")
    first = session(cell)
    second = session(cell.replace('a_cell"', 'a_cell", promises=True'))
    for space in (first, second, first):
        with naming({"rule.factory": space["Pull"]}) as chosen:
            assert bits([*SMALL, *chosen, "topology.name=newscast"])["messages_out"].any()
        assert named("pull_of_a_cell") is space["PULL"]


def test_a_run_resumes_with_the_same_class_but_not_with_an_edited_one(tmp_path):
    def run(cell: str, name: str, last: int | None) -> Path:
        with naming({"model.factory": session(cell)["Net"]}) as chosen:
            return until([*SMALL, *chosen], tmp_path / name, last)

    run(NET, "pieces.h5", 1)
    with pytest.raises(
        Refused, match=r"model.factory was 'python:Net@\w+' but is now 'python:Net@"
    ):
        run(NET.replace("0.1", "0.2"), "pieces.h5", None)
    assert digests(run(f"title = 'a plot'\n{NET}", "pieces.h5", None)) == digests(
        run(NET, "whole.h5", None)
    )


@pytest.mark.mpi
def test_a_class_of_a_script_gives_on_three_ranks_the_bits_of_a_file_on_one(here):
    (here / "file_nets.py").write_text(IMPORTS + NET)
    (here / "script.py").write_text(
        f"""{IMPORTS}{NET}
import sys
sys.path.append({str(SUPPORT.parent)!r})
from pathlib import Path
from support.plugins.cells import naming
from support.runs.simulate import until
from healmpi.job.ranks import Ranks, Refused
from healmpi.transport.mpi import transport as mpi
ranks = Ranks(*mpi.place(), mpi)
with naming({{"model.factory": Net}}) as chosen:
    until({SMALL} + chosen, Path("three.h5"), None, ranks)
with naming({{"model.factory": lambda hidden=4 + ranks.rank: Net(hidden)}}) as chosen:
    try:
        until({SMALL} + chosen, Path("unequal.h5"), None, ranks)
    except Refused as error:
        print(error)
"""
    )
    done = run_command([*mpirun("openmpi", 3), "-m", "mpi4py", "script.py"], here)
    assert done.code == 0 and "a variable that its code uses differs" in done.out, done
    one = execute([*SMALL, "model.factory=file_nets.py:Net"], here / "one.h5")
    assert digests(one) == digests(here / "three.h5")


@pytest.fixture(scope="module")
def results(tmp_path_factory):
    with naming({"model.factory": session(NET)["Net"]}) as chosen:
        options = [*SMALL, *chosen, "results.save_models=true"]
        return execute(options, tmp_path_factory.mktemp("session") / "run.h5")


def test_the_final_network_is_rebuilt_from_the_same_class_only(results):
    with naming({"model.factory": session(NET)["Net"]}) as chosen:
        network = network_of(results, node=2)
        data = without_clock(Config.load(None, [*SMALL, *chosen]).resolve()).learner.dataset
    with h5py.File(results) as file:
        vector, accuracy = file["models/parameters"][2], file["cycles/accuracy"][-1, 2]
    assert (
        torch.nn.utils.parameters_to_vector(network.parameters()).detach().numpy().tobytes()
        == vector.tobytes()
    )
    classes = network(torch.from_numpy(data.scaled(data.test_x))).argmax(1).numpy()
    assert (classes == data.test_y).mean() == pytest.approx(accuracy)
    edited = naming({"model.factory": session(NET.replace("0.1", "0.2"))["Net"]})
    with edited, pytest.raises(UsageError, match="the Net that you passed is not that of the run"):
        network_of(results)


@pytest.mark.parametrize(
    ("command", "code"),
    [
        ("info OUT", 0),
        ("verify OUT", 0),
        ("export-model OUT -o net.pt", 2),
        ("pattern record OUT -o p.csv", 2),
    ],
)
def test_commands_read_the_results_or_say_where_the_class_lived(
    results, here, capsys, command, code
):
    assert main(command.replace("OUT", str(results)).split()) == code
    assert ("lived in a Python session" in capsys.readouterr().err) == bool(code)
