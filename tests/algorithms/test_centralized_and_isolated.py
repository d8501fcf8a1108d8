"""Centralized training is one node with all samples; isolated nodes learn from their own alone."""

import json

import h5py
import numpy as np
import pytest
from healmpi_analysis.loading import open_source
from support.algorithms.serial_training import SMALL, sizes, trained
from support.launch import healmpi, healmpi_mpi
from support.results.compare import assert_same, tables
from support.runs.simulate import execute, simulate

from healmpi.config.configuration import Config
from healmpi.engine.stop_conditions import Limits, Stopped
from healmpi.job.ranks import Ranks
from healmpi.runs import run_one
from healmpi.runs.options import Options
from healmpi.runs.preparation import prepare
from healmpi.settings import UsageError
from healmpi.suites import run_suite
from healmpi.suites import suite_file as suites


def test_centralized_training_is_one_node_with_all_samples():
    run = simulate(*SMALL, "run.algorithm=central", "run.cycles=3", "learner.local_epochs=2")
    assert run.config.run.nodes == 1 and sizes(run) == [270]
    model = run.learner.initial(0)
    for cycle in (1, 2, 3):
        model = trained(run, cycle, 0, model).model
    assert model.tobytes() == run.nodes[0].model.tobytes()


def test_the_file_of_centralized_training_is_valid_and_has_no_messages(tmp_path):
    with h5py.File(
        execute([*SMALL, "run.algorithm=central", "run.cycles=3"], tmp_path / "c.h5")
    ) as file:
        assert (
            file["summary"].attrs["verdict"] == "VALID"
            and file.attrs["title"] == "central"
            and file.attrs["nodes"] == 1
        )
        assert (
            file["cycles/messages_out"].shape == (3, 1, 0)
            and np.isfinite(file["cycles/accuracy"][:]).all()
        )
        assert (file["cycles/staleness"][:] == -1).all(), "no model of another node was received"


@pytest.mark.parametrize("given", [2, 20])
def test_a_topology_with_a_fixed_number_of_nodes_rejects_others(given):
    with pytest.raises(
        UsageError,
        match=rf"run.nodes = {given} is not allowed: topology 'single' needs exactly 1; set 1, or 0",
    ):
        Config.load(None, ["run.algorithm=central", f"run.nodes={given}"]).resolve()
    with pytest.raises(
        UsageError,
        match=r"run.nodes = 1 is not allowed: at least one node per rank is needed, and this job has 2 ranks",
    ):
        Config.load(None, ["run.algorithm=central"]).resolve(2)
    with pytest.raises(UsageError, match=r"run.nodes = 1 is not allowed: expected at least 2"):
        Config.load(None, ["run.algorithm=ring", "run.nodes=1"]).resolve()


@pytest.mark.parametrize(
    "fault",
    ["faults.crash_fraction=1.0", "faults.crash_nodes=[0, 7]", "faults.crash_hubs=all", "faults.crash_best_connected=3",
     "faults.churn_fraction=1.0", "faults.loss_fraction=0.5"],
)  # fmt: skip
def test_no_fault_plan_affects_centralized_training(fault):
    """Its result can therefore be compared with any scenario. The file still contains the
    fault plan.
    """
    run = simulate(*SMALL, "run.algorithm=central", "run.cycles=12", fault)
    fault_free = simulate(*SMALL, "run.algorithm=central", "run.cycles=12")
    assert run.nodes[0].model.tobytes() == fault_free.nodes[0].model.tobytes()
    assert run.column("alive").all() and run.faults and all(row.node == -1 for row in run.faults)


def test_without_exchange_each_node_learns_only_from_its_own_shard():
    run = simulate(
        *SMALL,
        "run.nodes=4",
        "run.cycles=2",
        "run.algorithm=custom",
        "topology.name=complete",
        "rule.name=isolated",
    )
    for node in range(4):
        model = trained(run, 2, node, trained(run, 1, node, run.learner.initial(node)).model).model
        assert model.tobytes() == run.nodes[node].model.tobytes()
    assert run.column("messages_out").sum() == 0


OWN = """
from healmpi.overlay.static import Graph


class Pair(Graph):
    fixed_nodes = {}

    def links(self, node):
        return (1 - node,)
"""


def test_a_custom_topology_can_fix_the_number_of_nodes(tmp_path, monkeypatch):
    (tmp_path / "pair_of.py").write_text(OWN.format(2))
    (tmp_path / "pair_bad.py").write_text(OWN.format("'two'"))
    monkeypatch.syspath_prepend(tmp_path)
    given = ["topology.factory=pair_of:Pair", "rule.name=epidemic"]
    assert Config.load(None, given).resolve().run.nodes == 2 and simulate(
        *SMALL, *given, "run.cycles=2"
    ).column("alive").shape == (2, 2)
    with pytest.raises(
        UsageError,
        match=r"run.nodes = 3 is not allowed: topology 'pair_of:Pair' needs exactly 2; set 2, or 0",
    ):
        Config.load(None, [*given, "run.nodes=3"]).resolve()
    with pytest.raises(
        UsageError, match=r"its `fixed_nodes` must be a whole number of at least 0, not 'two'"
    ):
        Config.load(None, ["topology.factory=pair_bad:Pair", "rule.name=epidemic"]).resolve()


SUITED = [
    "run.cycles=3",
    "evaluation.nodes=1",
    "data.dataset=synthetic",
    "data.samples=300",
    "model.name=logistic",
]

SUITE = """
[base.run]
nodes = 6
cycles = 3
[base.evaluation]
nodes = 4
[base.data]
dataset = "synthetic"
samples = 300
[base.model]
name = "logistic"
[axes]
algorithm = ["ring", "central"]
[axes.scenario.crash.faults]
crash_cycle = 2
crash_nodes = [3, 5]
"""


def test_in_a_suite_centralized_training_ignores_the_number_of_nodes(tmp_path):
    (tmp_path / "suite.toml").write_text(SUITE)
    ring, central = suites.load(str(tmp_path / "suite.toml"), ranks=2).experiments
    assert (ring.name, ring.config.run.nodes, ring.config.evaluation.nodes) == ("ring-crash", 6, 4)
    assert (central.name, central.config.run.nodes, central.config.evaluation.nodes) == (
        "central-crash",
        1,
        1,
    )
    with pytest.raises(
        UsageError, match=r"ring-crash: run.nodes = 6 is not allowed: at least one node per rank"
    ):
        suite = suites.load(str(tmp_path / "suite.toml"), ranks=8)
        run_suite._check_nodes(suite.spreading("always"), 8)


@pytest.mark.mpi
def test_in_a_suite_on_several_ranks_the_first_one_runs_centralized_training(tmp_path):
    (tmp_path / "suite.toml").write_text(SUITE)
    command = ["suite", tmp_path / "suite.toml", "-o", tmp_path / "out"]
    done = healmpi_mpi("openmpi", 2, *command, cwd=tmp_path)
    assert done.code == 0 and "2 experiments: 2 valid" in done.out, done.out + done.err
    again = healmpi(*command, cwd=tmp_path)
    assert "2 experiments, 2 of them done already" in again.out, (
        "the number of ranks does not matter for a finished experiment"
    )
    given = [*SUITED, "run.algorithm=central", "faults.crash_cycle=2", "faults.crash_nodes=[3, 5]"]
    alone = execute(given, tmp_path / "alone.h5")
    assert_same(tables(alone), tables(tmp_path / "out" / "central-crash.h5"), "alone")
    with h5py.File(tmp_path / "out" / "central-crash.h5") as file:
        assert file.attrs["ranks"] == 1 and json.loads(file["config"].attrs["json"])["faults"][
            "crash_nodes"
        ] == [3, 5]


def test_the_analysis_reads_files_and_parts_of_centralized_training(tmp_path):
    out = tmp_path / "c.h5"
    (tmp_path / "STOP").touch()
    ranks = Ranks()
    prepared = prepare(
        Config.load(None, [*SMALL, "run.algorithm=central", "run.cycles=3"]).resolve(), ranks
    )
    with pytest.raises(Stopped):
        run_one.execute(
            prepared,
            ranks,
            out,
            lambda progress: None,
            Options(limits=Limits().with_files(tmp_path / "STOP")),
        )
    with open_source(out.with_name("c.h5.parts")) as parts:
        assert parts.facts.kinds == () and parts.read("messages_out", 0, 1).shape == (1, 1, 0)
        assert np.isfinite(parts.read("own_accuracy", 0, 1)).all()
    run_one.execute(prepared, ranks, out, lambda progress: None, Options(resume=True))
    with open_source(out) as whole:
        assert whole.facts.kinds == () and np.isfinite(whole.read("own_accuracy", 0, 3)).all()
