"""The end of a cycle needs nothing from all nodes, and gives the same results as if it had it."""

import numpy as np
import pytest
from support.launch import SUPPORT, mpirun, run_command
from support.results.compare import assert_same
from support.runs import drawn
from support.runs.simulate import bits, simulate

from healmpi.config.configuration import Config
from healmpi.engine import end_of_cycle, overlay_only
from healmpi.engine.audit import Recomputed

HEAL = [*drawn.TINY, "run.nodes=8", "run.cycles=3", "topology.view_size=5", "elevator.hub_count=2"]


@pytest.mark.parametrize("flavour", ["openmpi", "mpich"])
def test_reductions_and_the_sparse_exchange_agree_with_a_direct_computation(flavour, tmp_path):
    done = run_command(
        [*mpirun(flavour, 3), "-m", "mpi4py", SUPPORT / "engine/cycle_end_ranks.py"], tmp_path
    )
    assert done.code == 0 and done.out.count("all agree") == 3, done.err


@pytest.mark.parametrize(
    ("audit", "ranks", "in_place"), [("auto", 8, False), ("auto", 9, True), ("on", 1000, False)]
)
def test_rank_0_audits_for_many_ranks_only_on_request(audit, ranks, in_place):
    config = Config.load(None, [*HEAL, f"results.audit={audit}"]).resolve(1)
    assert end_of_cycle.audits_in_place(config, False, ranks) == in_place


def test_the_place_of_the_audit_changes_no_result(monkeypatch):
    private = [*HEAL, "privacy.unit=node", "privacy.noise=1.0", "results.audit=auto"]
    expected, shares = bits(private), _shares(simulate(*private))
    monkeypatch.setattr(end_of_cycle, "AUDIT_RANKS", 0)
    run = simulate(*private)
    assert isinstance(run.config.chosen.average, Recomputed) and run.host.end_of_cycle.audited
    assert np.isfinite(shares).any()
    np.testing.assert_array_equal(_shares(run), shares)
    assert_same(bits(private, stops=[2]), expected, "audited in place")


@pytest.mark.parametrize(
    ("nodes", "ranks", "in_arrays"),
    [(10_000, 100, True), (10_000, 1000, False), (100_000, 1000, True), (9_999, 2, False)],
)
def test_ranks_with_few_nodes_each_do_not_gather_all_views(nodes, ranks, in_arrays):
    config = Config.load(None, ["run.algorithm=elevator", f"run.nodes={nodes}"]).resolve(1)
    assert overlay_only.fits(config, ranks) == in_arrays


def _shares(run):
    return np.array([row.column("global_share") for row in run.rows])
