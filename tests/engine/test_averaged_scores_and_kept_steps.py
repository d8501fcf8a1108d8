"""Scores of averaged models, the consensus distance, and the share of steps that are kept."""

import h5py
import numpy as np
import pytest
from healmpi_analysis import metrics
from healmpi_analysis.records import read_record
from support.launch import ROOT
from support.results.compare import assert_same, bits_on_ranks
from support.results.digests import unseal
from support.runs.simulate import bits, execute, simulate

from healmpi.algorithms.ask_for_model import HANDOVER
from healmpi.messages import MODEL
from healmpi.results.verdict import conclude

SMALL = ["data.dataset=synthetic", "data.partition=shards", "run.nodes=6", "run.cycles=6"]
SMALL += ["learner.local_steps=3"]
SERVER = [*SMALL, "run.algorithm=federated"]
DIES = ["faults.crash_cycle=4", "faults.crash_nodes=[0]"]
TIMED = ["clock.kind=virtual", "clock.period_s=2", "network.profile=lan", "compute.sample_ms=1"]
TIMED += ["compute.profile=uniform"]


def figures(job, folder):
    with h5py.File(execute(job, folder / "x.h5")) as file:
        assert file["summary"].attrs["verdict"] == "VALID"
        return {name: float(one[()]) for name, one in file["summary"].items()}


# Averaged models.


@pytest.mark.parametrize("algorithm", ["federated", "diloco", "fedasync", "fedbuff"])
@pytest.mark.parametrize("clock", [[], TIMED])
def test_clients_of_a_dead_server_keep_the_score_of_their_last_global_model(algorithm, clock):
    found = simulate(*SMALL, *DIES, *clock, f"run.algorithm={algorithm}", "run.cycles=8")
    held, averaged = (found.column(name)[:, 1:] for name in ("loss", "averaged_loss"))
    assert (averaged[:3] == held[:3]).all()
    assert (averaged[3:] == held[2]).all() and (held[3:] != held[2]).all()


def test_a_client_that_waits_is_scored_on_the_global_model_before():
    # A model takes 1.6 s to the server, so each cycle ends between training and the answer.
    slow = ["network.profile=uniform", "network.rate_mbit=50", "network.model_mb=2"]
    found = simulate(*SERVER, *TIMED, *slow, "clock.period_s=1", "run.cycles=14")
    held, averaged = found.column("loss"), found.column("averaged_loss")
    had_answer = found.column("staleness") >= 0
    assert np.isin(averaged[had_answer], held[:, 0]).all()
    assert not np.isin(held[had_answer], held[:, 0]).all()
    assert (averaged[~had_answer] == held[~had_answer]).all()


def test_a_gossip_node_is_scored_on_its_model_after_the_last_merge():
    found = simulate(*SMALL, "run.algorithm=gossip", "rule.fanout=3")
    merged = [node for node in found.nodes.values() if node.updated_in == 6]
    expected = found.learner.evaluate([node.rule.record.result for node in merged])
    last, ids = found.rows[-1], [node.id for node in merged]
    assert last.averaged_loss[ids].tolist() == [np.float32(one.loss) for one in expected]
    assert len(ids) > 2 and (last.loss[ids] != last.averaged_loss[ids]).all()


@pytest.mark.parametrize("algorithm", ["central", "epidemic", "federated"])
def test_a_model_that_is_its_own_average_is_evaluated_once(algorithm):
    found = simulate(*SMALL, f"run.algorithm={algorithm}", "run.nodes=0")
    assert (found.column("averaged_loss") == found.column("loss")).all()
    for node in found.nodes.values():
        lineage = found.host.population.lineages[node.id]
        assert lineage.averaged_model(node.model, node.updated_in) is node.model


def test_a_custom_rule_reports_an_average_by_setting_updated_in(monkeypatch):
    monkeypatch.chdir(ROOT / "docs" / "examples")
    job = [*SMALL, "run.algorithm=gossip", "rule.factory=pull:Pull"]
    found = simulate(*job, "faults.loss_fraction=1", "faults.loss_first_cycle=4")
    held, averaged = found.column("loss"), found.column("averaged_loss")
    assert (averaged[2:] == held[2]).all() and (held[3:] != held[2]).all()


def test_targets_are_reached_by_averaged_models_and_cost_the_bytes_until_then(tmp_path):
    job = [*SMALL, *TIMED, "run.algorithm=gossip", "network.model_mb=1", "run.cycles=10"]
    run = simulate(*job)
    averaged, held = run.column("averaged_accuracy").mean(axis=1), run.accuracy()
    goal = next(
        goal
        for goal in np.arange(0.5, averaged.max(), 0.005).round(3)
        if np.argmax(averaged >= goal) != np.argmax(held >= goal)
    )
    found, cycle = (
        figures([*job, f"task.goals=[{goal}]"], tmp_path),
        np.argmax(averaged >= goal) + 1,
    )
    assert (found[f"cycles_to_{goal}"], found[f"seconds_to_{goal}"]) == (cycle, 2 * cycle)
    assert found[f"bytes_to_{goal}"] == pytest.approx(cycle * 6e6, rel=0.01)
    assert found["averaged_accuracy_mean"] == pytest.approx(averaged[-1])
    assert found["accuracy_mean"] == pytest.approx(held[-1])


def test_other_tasks_have_the_scores_of_averaged_models_too(tmp_path):
    x = np.random.default_rng(1).normal(size=(200, 3)).astype(np.float32)
    np.savez(tmp_path / "line.npz", x=x, y=x.sum(axis=1))
    job = [f"data.file={tmp_path / 'line.npz'}", "task.name=regression", "run.nodes=4"]
    job += ["run.algorithm=federated"]
    before = figures([*job, "run.cycles=3"], tmp_path)
    (tmp_path / "x.h5").unlink()
    after = figures([*job, "run.cycles=6", *DIES], tmp_path)
    names = [name.removeprefix("averaged_") for name in after if name.startswith("averaged_")]
    assert len(names) > 2
    for name in names:
        assert after[f"averaged_{name}"] == pytest.approx(before[name]) != after[name]


# The consensus distance.


def test_the_consensus_distance_is_the_variance_of_the_live_nodes_models(tmp_path):
    job = [*SMALL, *DIES, "run.algorithm=gossip", "evaluation.nodes=2", "results.save_models=true"]
    found = figures(job, tmp_path)["consensus_distance"]
    with h5py.File(tmp_path / "x.h5") as file:
        models = file["models/parameters"][1:].astype(np.float64)
    assert found == pytest.approx(models.var(axis=0).sum(), rel=1e-5)


def test_nodes_with_the_same_model_have_no_distance():
    assert (simulate(*SERVER).column("consensus_distance") == 0).all()


# Kept steps.


@pytest.mark.parametrize(
    "more",
    [
        ["run.algorithm=federated"],
        ["run.algorithm=federated", "rule.hubs_train=true", *TIMED],
        ["run.algorithm=heal+"],
        ["run.algorithm=fedbuff"],
        ["run.algorithm=gossip"],
        ["run.algorithm=one-peer"],
    ],
)
def test_without_faults_all_steps_are_kept(more, tmp_path):
    assert figures([*SMALL, *more], tmp_path)["kept_share"] == 1


def test_steps_after_the_death_of_the_server_are_not_kept(tmp_path):
    assert figures([*SERVER, *DIES], tmp_path)["kept_share"] == 3 / 6


def test_a_client_that_crashes_before_it_sends_loses_one_training(tmp_path):
    crash = ["faults.crash_cycle=4", "faults.crash_nodes=[2]", "faults.crash_point=before_send"]
    assert figures([*SERVER, *crash], tmp_path)["kept_share"] == (4 * 6 + 3) / (4 * 6 + 4)


def test_a_lost_update_loses_its_steps_but_a_lost_model_only_delays_them():
    lossy = [*SMALL, "faults.loss_fraction=0.3"]
    found = simulate(*lossy, "run.algorithm=fedbuff")
    arrived = found.of_kinds("messages_in", MODEL).sum()
    assert found.column("steps_kept").sum() == 3 * arrived < found.column("steps_trained").sum()

    found = simulate(*lossy, "run.algorithm=federated")
    kept = found.column("steps_kept")[:, 1:]
    assert ((kept > 0).sum(axis=1) == found.of_kinds("messages_in", MODEL).sum(axis=(1, 2))).all()
    assert (kept > 3).any()
    for cycle, client in np.argwhere(kept):
        assert kept[: cycle + 1, client].sum() == 3 * (cycle + 1)


@pytest.mark.parametrize("late", ["next", "drop"])
def test_the_steps_of_a_late_client_are_kept_only_if_the_server_takes_late_models(late):
    slow = [
        "compute.profile=stragglers",
        "compute.sample_ms=5",
        "compute.straggler_share=0.2",
        "compute.straggler_factor=3",
    ]
    found = simulate(*SERVER, *TIMED, *slow, "clock.patience=0.6", f"rule.late={late}")
    straggler = np.argmax(found.rows[0].column("work_s"))
    trained, kept = (found.column(name).sum(axis=0) for name in ("steps_trained", "steps_kept"))
    assert (np.delete(kept, straggler) == np.delete(trained, straggler)).all()
    waiting = found.rows[-1].steps_open[straggler]
    assert trained[straggler] > 3
    assert kept[straggler] == (0 if late == "drop" else trained[straggler] - waiting)


# The same bits.

MIXED = [
    [*SMALL, "run.algorithm=gossip", "faults.loss_fraction=0.2", "run.megabytes=0.02"],
    [*SMALL, *TIMED, *DIES, "run.algorithm=heal+", "network.model_mb=100", "run.seconds=19"],
]


@pytest.mark.parametrize("job", MIXED)
def test_a_resumed_run_has_the_same_scores(job):
    assert_same(bits(job), bits(job, stops=[2, 4]), "resumed")


@pytest.mark.mpi
def test_three_ranks_give_the_same_scores(tmp_path):
    for job, found in zip(MIXED, bits_on_ranks("openmpi", 3, MIXED, tmp_path), strict=True):
        assert_same(bits(job), found, str(job))


# Bytes.


def test_a_model_for_a_restarted_node_counts_with_its_simulated_size():
    asks = "faults.plan=[{cycle=2, nodes=[3], restart_after=1, restart_from='ask'}]"
    found = simulate(*SMALL, *TIMED, "run.algorithm=gossip", "network.model_mb=1", asks)
    models = found.of_kinds("messages_out", MODEL, HANDOVER).sum(axis=(0, 1))
    assert models[1] == 1
    assert found.column("link_bytes").sum() == pytest.approx(1e6 * models.sum(), abs=1e5)


@pytest.mark.parametrize("model_mb", [0, 1])
def test_bytes_to_a_goal_are_left_out_if_earlier_cycles_have_not_counted_them(model_mb, tmp_path):
    job = [*SERVER, *TIMED, f"network.model_mb={model_mb}", "task.goals=[0.55]"]
    whole = figures(job, tmp_path)["bytes_to_0.55"]
    with h5py.File(tmp_path / "x.h5", "r+") as file:
        file["cycles/link_bytes"][0] = np.nan  # as in a run that began before schema 1.15
        unseal(file)
        found = {one.name: one.value for one in conclude(file).figures}
    in_analysis = metrics.bytes_to(read_record(tmp_path / "x.h5"), 0.55)
    if model_mb:
        assert "bytes_to_0.55" not in found and np.isnan(in_analysis)
    else:
        assert found["bytes_to_0.55"] == in_analysis == whole
