"""heal-fast learns on four hosts by the wall clock. A busy machine may make the run INVALID."""

import h5py
import pytest
from support.clocks import realtime_runs
from support.launch import finish, sets
from testbed.hosts import Hosts

pytestmark = pytest.mark.hosts

RUN = (
    *("run.algorithm=heal-fast", "data.dataset=synthetic", "data.samples=600", "run.nodes=12"),
    *("model.name=logistic", "learner.optimizer=sgd", "learner.learning_rate=0.1"),
    *("clock.kind=realtime", "clock.slack_ms=100", "clock.period_s=0.75", "run.cycles=24"),
)


def test_learning_continues_when_the_host_with_the_leader_dies(tmp_path):
    """Node 0 leads, and h1 has the nodes 0 to 2."""
    path = tmp_path / "x.h5"
    with Hosts(4) as hosts:
        ranks = hosts.start(["run", *sets(*RUN), "-o", "x.h5"], tmp_path)
        realtime_runs.wait_for_cycle(path, 6)
        hosts.crash("h1")
        dead, *others = (finish(one, 120) for one in ranks)
    assert dead.code == -9 and {one.code for one in others} <= {0, 3}, others[0].err
    assert realtime_runs.complaints(path) == []
    assert "rank 0 on h1 died" in others[0].out and "not healed" not in others[0].out

    with h5py.File(path) as file:
        cycle, cycles = file["faults/cycle"][0], file["cycles"]
        assert file["faults/node"][:].tolist() == [0, 1, 2]
        loss, stale = cycles["loss"][:, 3:].mean(axis=1), cycles["staleness"][:, 3:]
        assert cycles["is_hub"][-1, 3:].any() and loss[-1] < loss[cycle - 1]
        assert (stale[-4:].min(axis=0) == 0).all(), "every node gets global models again"
