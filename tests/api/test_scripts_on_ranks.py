"""A script that uses the API runs unchanged under mpirun."""

from __future__ import annotations

import h5py
import pytest
from support.launch import mpirun, run_command

pytestmark = pytest.mark.mpi

SCRIPT = """
import pathlib, torch, healmpi
from healmpi.algorithms.epidemic import Epidemic

class Fails(Epidemic):
    def begin(self, tick, cycle):
        if healmpi.rank() == 1 and cycle == 2:
            raise KeyError("on purpose")
        return super().begin(tick, cycle)

x = torch.randn(120, 3, generator=torch.Generator().manual_seed(0))
own = {"model": lambda: torch.nn.Linear(3, 2), "train": (x, (x[:, 0] > 0).long())}
options = {"run.nodes": 6, "run.cycles": 3}
experiment = healmpi.Experiment(options, **own)
alone = experiment.run(world="local")
for wrong, error in (
    (healmpi.Experiment(options, {"run.seed": healmpi.rank()}), healmpi.UsageError),
    (healmpi.Experiment(options, {"run.algorithm": "epidemic"}, rule=Fails, **own), healmpi.RunFailed),
):
    try:
        wrong.run()
    except error:
        continue
    raise AssertionError(error)
table = healmpi.Suite({"base": options, "axes": {"seed": [1]}}, **own).run()
assert table["result"].iloc[0].curve.equals(alone.curve)
for result in (experiment.run(), experiment.run("a.h5")):
    assert result.curve.equals(alone.curve) and torch.equal(result.model()(x), alone.model()(x))
pathlib.Path(f"done-{healmpi.rank()}").touch()
"""


@pytest.mark.parametrize(("flavour", "how"), [("openmpi", []), ("mpich", ["-m", "mpi4py"])])
def test_every_rank_gets_the_results_of_a_single_process(flavour, how, tmp_path):
    (tmp_path / "script.py").write_text(SCRIPT)
    (tmp_path / "tmp").mkdir()
    command = [*mpirun(flavour, 2), *how, "script.py"]
    done = run_command(command, tmp_path, TMPDIR=str(tmp_path / "tmp"))
    assert done.code == 0 and done.out == "", done
    assert {one.name for one in tmp_path.glob("done-*")} == {"done-0", "done-1"}
    assert not [*tmp_path.rglob("*healmpi-*")]
    with h5py.File(tmp_path / "a.h5") as file:
        assert file.attrs["ranks"] == 2


LEAVES = """
import sys, healmpi
from healmpi.overlay.elevator.topology import Elevator

class Interrupted(Elevator):
    def overlay(self, start):
        if healmpi.rank() == 1:
            raise KeyboardInterrupt
        return super().overlay(start)

options = {{"run.algorithm": "elevator", "run.cycles": 2}}
healmpi.Experiment(options).run()
{}
healmpi.Experiment(options).run()
"""

WAYS = {
    "if healmpi.rank() == 1: raise KeyError('on purpose')": "on purpose",
    "if healmpi.rank() == 1: sys.exit()": "rank 1 has ended its script",
    "try: healmpi.Experiment(options, topology=Interrupted).run()\nexcept BaseException: sys.exit()": "out of step",
}


@pytest.mark.parametrize("way", WAYS, ids=["exception", "exit", "inside a run"])
def test_a_rank_that_leaves_does_not_let_the_others_wait(way, tmp_path):
    (tmp_path / "script.py").write_text(LEAVES.format(way))
    done = run_command([*mpirun("openmpi", 2), "script.py"], tmp_path)
    assert done.code == 1 and WAYS[way] in done.err, done
