"""`task.score` on each node's own test samples and on the mean model, in runs and their results."""

import h5py
import numpy as np
import pytest
from support.launch import healmpi_mpi, sets
from support.results.compare import assert_same, bits_on_ranks
from support.runs.simulate import bits, execute, simulate, until

import healmpi
from healmpi.config.configuration import Config
from healmpi.job.ranks import Refused
from healmpi.results import info
from healmpi.settings import UsageError

SMALL = ["data.dataset=synthetic", "data.classes=4", "data.partition=shards", "run.nodes=6"]
SMALL += ["run.cycles=4", "learner.local_steps=3", "learner.learning_rate=0.03"]
LINEAR = [*SMALL, "model.name=logistic"]
LOCAL = [*SMALL, "model.name=mlp", "model.hidden=[8]", "model.local=['2.*']"]
OWN, MEAN_MODEL = "task.score=own_accuracy", "task.score=mean_model_accuracy"
TIMED = ["clock.kind=simulated", "clock.period_s=2", "network.profile=lan", "compute.sample_ms=1"]
TIMED += ["compute.profile=uniform"]
ATTACK = "faults.plan=[{kind='byzantine', cycle=2, last_cycle=4, nodes=[1], behaviour='noise'}]"


def are_right(data, model):
    """Whether the logistic model classifies each test sample correctly, computed with numpy."""
    weights, bias = model[: -data.classes].reshape(data.classes, -1), model[-data.classes :]
    return (data.scaled(data.test_x) @ weights.T + bias).argmax(axis=1) == data.test_y


def test_the_own_score_is_that_of_the_averaged_model_on_the_nodes_own_labels():
    """In gossip a node trains after it has merged, so it holds another model."""
    run = simulate(*LINEAR, "run.algorithm=gossip", "rule.fanout=3", OWN)
    data, last = run.learner.dataset, run.rows[-1]
    merged = [node for node in run.nodes.values() if node.updated_in == 4]
    for node in merged:
        is_right, labels = (
            are_right(data, node.rule.record.result),
            run.learner.label_counts(node.id),
        )
        by_class = [is_right[data.test_y == label].mean() for label in range(4)]
        expected = np.average(by_class, weights=labels)
        assert last.averaged_own_score[node.id] == pytest.approx(expected, abs=1e-6)
    assert len(merged) > 2 and (last.averaged_own_score != last.own_accuracy).any()


@pytest.mark.parametrize("attack", [[], [ATTACK]])
def test_the_mean_model_is_that_of_all_honest_nodes_even_if_few_are_evaluated(attack):
    run = simulate(*LINEAR, "run.algorithm=ring", "evaluation.nodes=2", MEAN_MODEL, *attack)
    honest = [node.model for node in run.nodes.values() if not (attack and node.id == 1)]
    expected = are_right(run.learner.dataset, np.mean(honest, axis=0)).mean()
    scores = run.rows[-1].mean_model_score
    assert scores[~np.isnan(scores)].tolist() == pytest.approx([expected] * 2, abs=1e-6)


@pytest.mark.parametrize(
    ("job", "name", "table", "figure"),
    [
        (LOCAL, "own_accuracy", "averaged_own_score", "averaged_own_accuracy_mean"),
        ([*LINEAR, MEAN_MODEL], "mean_model_accuracy", "mean_model_score", "mean_model_accuracy_mean"),
        ([*LOCAL, "task.score=accuracy"], "accuracy", "averaged_accuracy", "averaged_accuracy_mean"),
    ],
)  # fmt: skip
def test_the_result_the_last_lines_and_the_goals_use_the_score(job, name, table, figure, tmp_path):
    job = [*job, "run.algorithm=ring"]
    by_cycle = simulate(*job).column(table).mean(axis=1, dtype=np.float64)
    goal = round(by_cycle[:3].max() - 0.0006, 3)
    first = 1 + np.argmax(by_cycle >= goal)
    path = execute([*job, f"task.goals=[{goal}]"], tmp_path / "x.h5")

    result, (text, (_, figures)) = healmpi.Result.open(path), info.ending(path)
    assert result.score == pytest.approx(by_cycle[-1]) and f"{name} {result.score:.4g}" in repr(
        result
    )
    assert result.curve[figure].tolist() == pytest.approx(by_cycle)
    assert (figures[0].name, figures[0].value) == (figure, pytest.approx(by_cycle[-1]))
    assert f" {name}   spread" in text and f"{by_cycle[-1]:.4f}" in text
    assert result.figures[f"cycles_to_{goal}"] == first
    assert {"averaged_accuracy_mean", "accuracy_min"} <= result.figures.keys()
    assert len(simulate(*job, f"task.goals=[{goal}]", "run.until_goal=true").rows) == first


def test_the_mean_model_of_a_server_that_draws_its_clients_is_the_servers(tmp_path):
    job = [*LINEAR, "run.algorithm=fedavg", "rule.participation=0.4", MEAN_MODEL]
    run = simulate(*job)
    (server,) = (node for node in run.nodes.values() if node.is_hub)
    result = healmpi.Result.open(execute(job, tmp_path / "run.h5"))
    assert result.score == pytest.approx(are_right(run.learner.dataset, server.model).mean())


def test_byzantine_nodes_do_not_count_in_the_own_score(tmp_path):
    path = execute([*LOCAL, "run.algorithm=ring", ATTACK], tmp_path / "x.h5")
    with h5py.File(path) as file:
        expected = np.delete(file["cycles/averaged_own_score"][-1], 1).mean()
    result = healmpi.Result.open(path)
    assert result.score == pytest.approx(expected)
    assert result.figures["honest_averaged_own_accuracy_mean"] == pytest.approx(expected)


def regression_by_owner(folder):
    """The owners' targets have slopes of opposite signs."""
    rng, owners = np.random.default_rng(0), np.repeat([0, 1, 2], 100)
    x = rng.normal(size=(300, 2))
    np.savez(folder / "a.npz", x=x, y=(2 * (owners % 2) - 1) * x[:, 0], site=owners)
    data = [f"data.file={folder / 'a.npz'}", "data.owner=site", "data.partition=natural"]
    return [*data, "task.name=regression", "model.name=logistic", "run.cycles=3"]


@pytest.mark.parametrize("validation", [0, 0.3])
def test_own_rmse_is_measured_on_the_samples_that_each_owner_holds_out(validation, tmp_path):
    job = [*regression_by_owner(tmp_path), "run.algorithm=ring", "task.score=own_rmse"]
    job += ["task.scale_targets=false", f"data.validation_fraction={validation}"]
    run = simulate(*job)
    data, errors = run.learner.dataset, []
    for node in run.nodes.values():
        *weights, bias = node.model
        own = data.test_owners == node.id
        assert own.sum() == (27 if validation else 10)
        differences = data.scaled(data.test_x)[own] @ weights + bias - data.test_y[own, 0]
        errors.append(np.sqrt(np.mean(differences**2)))
    result = healmpi.Result.open(execute(job, tmp_path / "x.h5"))
    assert result.score == pytest.approx(np.mean(errors), rel=1e-4)
    assert result.figures["averaged_own_rmse_mean"] == pytest.approx(result.score)


@pytest.mark.parametrize(
    ("job", "score"),
    [
        (LINEAR, ""),
        (LOCAL, "own_accuracy"),
        ([*LINEAR, "task.score=own"], "own_accuracy"),
        ([*LOCAL, "task.score=auc"], "auc"),
        (["data.dataset=shakespeare", "model.local=['norm.*']"], ""),
    ],
)
def test_with_local_layers_the_own_score_leads_if_there_is_one(job, score):
    assert Config.load(None, job).resolve().task.score == score


@pytest.mark.parametrize(
    ("job", "reason"),
    [
        ([*LOCAL, MEAN_MODEL], "there is no mean model"),
        ([*LINEAR, "task.score=own_auc"], "unless data.partition is 'natural'"),
        ([*LINEAR, "task.score=own_r2"], "'accuracy', or one of these after 'own_' or"),
    ],
)
def test_a_score_that_cannot_be_measured_is_refused(job, reason):
    with pytest.raises(UsageError, match=reason):
        Config.load(None, job).resolve()


def test_own_scores_are_refused_if_the_test_samples_have_no_owners(tmp_path):
    job = regression_by_owner(tmp_path)
    np.savez(tmp_path / "test.npz", x=np.eye(2).repeat(5, axis=0), y=np.arange(10.0))
    with pytest.raises(Refused, match="the test samples have no owners"):
        simulate(*job, f"data.test_file={tmp_path / 'test.npz'}", "task.score=own_r2")


def test_own_accuracy_weights_the_classes_if_the_test_samples_have_no_owners(tmp_path):
    """Each owner has one class."""
    x, y = np.random.default_rng(0).normal(size=(120, 2)), np.repeat([0, 1, 2], 40)
    np.savez(tmp_path / "a.npz", x=x[::2], y=y[::2], site=y[::2])
    np.savez(tmp_path / "test.npz", x=x[1::2], y=y[1::2])
    files = f"data.file={tmp_path / 'a.npz'}", f"data.test_file={tmp_path / 'test.npz'}"
    job = "data.owner=site", "data.partition=natural", "model.name=logistic", "run.cycles=2"
    run = simulate(*files, *job, "run.algorithm=ring", OWN)
    data = run.learner.dataset
    expected = [are_right(data, run.nodes[n].model)[data.test_y == n].mean() for n in range(3)]
    assert run.rows[-1].averaged_own_score.tolist() == pytest.approx(expected)


def test_a_run_that_began_with_the_common_score_keeps_it(tmp_path):
    job, out = [*LOCAL, "run.algorithm=ring"], tmp_path / "x.h5"
    earlier = Config.load(None, job).resolve().with_defaults({"task.score": ""})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Config, "resolve", lambda *_: earlier)
        until(job, out, 2)
    result = healmpi.Result.open(until(job, out, None))
    assert result.options["task.score"] == ""
    assert result.score == pytest.approx(result.figures["averaged_accuracy_mean"])


JOBS = [
    [*LINEAR, "run.algorithm=gossip", MEAN_MODEL, ATTACK, "evaluation.nodes=2"],
    [*LINEAR, "run.algorithm=epidemic", MEAN_MODEL, *TIMED],
    [*LOCAL, "run.algorithm=gossip", *TIMED],
]


@pytest.mark.mpi
def test_the_scores_have_the_same_bits_on_three_ranks_and_after_a_stop(tmp_path):
    for job, found in zip(JOBS, bits_on_ranks("openmpi", 3, JOBS, tmp_path), strict=True):
        assert_same(bits(job, stops=[2]), found, str(job))


@pytest.mark.mpi
def test_ranks_in_real_time_score_the_mean_of_the_models_of_all(tmp_path):
    """The nodes keep their random models, so it does not matter how often they have trained."""
    job = [*LINEAR, "run.algorithm=custom", "topology.name=ring", "rule.name=isolated", MEAN_MODEL]
    job += ["model.initial=independent", "learner.learning_rate=1e-12", "results.save_models=true"]
    real_time = ["clock.kind=realtime", "clock.period_s=0.3"]
    done = healmpi_mpi("openmpi", 2, "run", *sets(*job, *real_time), "-o", "x.h5", cwd=tmp_path)
    assert (tmp_path / "x.h5").exists(), done.err
    with h5py.File(tmp_path / "x.h5") as file:
        mean, scores = file["models/parameters"][:].mean(axis=0), file["cycles/mean_model_score"][:]
    expected = are_right(simulate(*job).learner.dataset, mean).mean()
    np.testing.assert_allclose(scores, np.full((4, 6), expected), atol=1e-6)
