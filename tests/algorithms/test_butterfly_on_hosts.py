"""butterfly learns on four hosts by the wall clock. A busy machine may make the run INVALID."""

from pathlib import Path

import h5py
import pytest
from support.clocks import realtime_runs
from support.launch import finish, sets
from testbed.hosts import Hosts

pytestmark = pytest.mark.hosts

RUN = (
    *("run.algorithm=butterfly", "data.dataset=synthetic", "data.samples=600", "run.nodes=4"),
    *("model.name=logistic", "learner.optimizer=sgd", "learner.learning_rate=0.1"),
    *("clock.kind=realtime", "clock.slack_ms=100", "clock.period_s=0.6", "run.cycles=16"),
)


def test_learning_continues_when_the_host_with_the_coordinator_dies(tmp_path: Path) -> None:
    """Node 0 coordinates, and is on h1."""
    path = tmp_path / "x.h5"
    with Hosts(4) as hosts:
        ranks = hosts.start(["run", *sets(*RUN), "-o", path.name], tmp_path)
        realtime_runs.wait_for_cycle(path, 4)
        hosts.crash("h1")
        dead, *survivors = (finish(rank, 120) for rank in ranks)
    assert dead.code == -9
    assert {rank.code for rank in survivors} <= {0, 3}, survivors[0].err
    assert realtime_runs.complaints(path) == []

    with h5py.File(path) as file:
        assert file["faults/node"][:].tolist() == [0]
        death = file["faults/cycle"][0]
        is_hub = file["cycles/is_hub"][death:, 1:]
        averaged_loss = file["cycles/averaged_loss"][death:, 1:]
    assert is_hub.any(), "a survivor coordinates"
    assert (averaged_loss[-1] < averaged_loss[0]).all(), "every survivor gets better averages"
