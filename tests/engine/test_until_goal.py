"""With run.until_goal, a run ends where its results say that it has reached its hardest goal."""

import numpy as np
import pytest
from healmpi_analysis import metrics
from healmpi_analysis.records import read_record
from support.results.compare import assert_same, bits_on_ranks, tables
from support.runs.simulate import bits, execute, in_pieces, simulate, until

from healmpi.cli import dispatch
from healmpi.config.configuration import Config
from healmpi.job.ranks import Refused
from healmpi.results import info
from healmpi.suites import run_suite
from healmpi.suites.suite_file import Experiment, Suite

SMALL = ["data.dataset=synthetic", "data.samples=600", "model.name=logistic", "run.nodes=6"]
SMALL += ["run.algorithm=gossip", "learner.learning_rate=0.002", "run.cycles=30"]
TIMED = ["clock.kind=virtual", "clock.period_s=2", "network.profile=phones", "network.model_mb=1"]
UNTIL = "run.until_goal=true"
GOALS = "task.goals=[0.5, 0.8, 0.6]"
JOBS = [
    [*SMALL, GOALS, "evaluation.every=2", "evaluation.nodes=2"],
    [*SMALL, GOALS, *TIMED, "faults.plan=[{cycle=2, nodes=[0, 1]}]"],
]


def figures(path):
    reasons, merits = info.conclusion(path)
    assert not reasons
    return {figure.name: figure.value for figure in merits}


@pytest.mark.parametrize("job", JOBS)
def test_the_run_is_the_one_with_as_many_cycles_as_the_goal_takes(job, tmp_path):
    cycles = int(figures(execute(job, tmp_path / "long.h5"))["cycles_to_0.8"])
    assert 2 < cycles < 30
    assert_same(bits([*job, f"run.cycles={cycles}"]), bits([*job, UNTIL]), "until the goal")

    path = execute([*job, UNTIL], tmp_path / "short.h5")
    assert figures(path)["cycles_to_0.8"] == metrics.cycles_to(read_record(path), 0.8) == cycles
    experiment = Experiment("short", {}, Config.load(None, [*job, UNTIL]).resolve())
    assert run_suite.states(Suite("one", (experiment,)), tmp_path) == [run_suite.DONE]
    assert_same(tables(path), tables(in_pieces([*job, UNTIL], tmp_path, [cycles - 1])), "resumed")


@pytest.mark.mpi
def test_three_ranks_end_in_the_same_cycle(tmp_path):
    jobs = [[*job, UNTIL] for job in JOBS]
    for job, result in zip(jobs, bits_on_ranks("openmpi", 3, jobs, tmp_path), strict=True):
        assert_same(bits(job), result, str(job))


def test_a_goal_is_rounded_to_six_digits_and_allows_for_float32():
    job = [*SMALL, "run.algorithm=fedavg", "data.test_samples=50"]
    stored = simulate(*job).column("averaged_accuracy").mean(axis=1, dtype=np.float64)
    exact = stored.round(2)
    goal = exact[(stored < exact) & (stored == np.maximum.accumulate(stored))][0]
    run = simulate(*job, UNTIL, f"task.goals=[{goal + 4e-7}]")
    assert len(run.rows) == 1 + np.argmax(exact >= goal)


def test_the_hardest_goal_for_a_perplexity_is_the_lowest():
    job = ["data.dataset=shakespeare", "data.test_samples=8", "run.algorithm=fedavg", "run.nodes=2"]
    job += ["run.cycles=4", "learner.local_steps=1", "learner.batch_size=2"]
    perplexities = simulate(*job).column("averaged_scores")[..., 0].mean(axis=1)
    assert len(simulate(*job, UNTIL, f"task.goals=[1000, {perplexities[1:3].mean()}]").rows) == 3


@pytest.mark.parametrize(("clock", "cycles"), [([], 9), (TIMED, 6)])
def test_a_run_gives_up_at_the_next_evaluation(clock, cycles):
    job = [*SMALL, *clock, UNTIL, "task.goals=[1.0]", "evaluation.every=3", "run.give_up_after=6"]
    assert len(simulate(*job).rows) == cycles


def test_seconds_remain_the_limit():
    assert len(simulate(*SMALL, *TIMED, UNTIL, "task.goals=[1.0]", "run.seconds=5").rows) == 3


def test_a_run_is_not_resumed_with_another_goal(tmp_path):
    path = until([*SMALL, UNTIL, GOALS], tmp_path / "x.h5", 2)
    with pytest.raises(Refused, match=r"run\.until_goal depends on it"):
        until([*SMALL, UNTIL, "task.goals=[0.1]"], path, None)


@pytest.mark.parametrize(
    ("option", "sentence"),
    [
        ("clock.kind=realtime", "if clock.kind is 'realtime'"),
        ("task.goals=[]", "unless task.goals has a goal"),
        ("evaluation.every=0", "unless evaluation.every or"),
        ("run.algorithm=elevator", "in a run that trains no models"),
        ("faults.plan=[{kind='byzantine', nodes=[1], behaviour='noise'}]", "with Byzantine nodes"),
    ],
)
def test_a_run_that_cannot_see_its_goal_is_refused(option, sentence, capsys):
    assert dispatch.main(["run", "--dry-run", "--set", UNTIL, "--set", GOALS, "--set", option]) == 2
    assert f"expected false {sentence}" in " ".join(capsys.readouterr().err.split())
