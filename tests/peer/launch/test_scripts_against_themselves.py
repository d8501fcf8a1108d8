"""A launched script does what it does alone: on one machine, over kills, and in a team of two."""

import random

import pytest
from support.launch import wait_until
from support.peer.launch import script_checks as checks
from support.peer.launch import script_soak as soak
from support.peer.launch.launched import DEADLINE_S
from support.peer.launch.script_runs import (
    SCRIPTS,
    SHELL_SCRIPT,
    WITH_OWN_BEST,
    Machine,
    finish_all,
)

pytestmark = pytest.mark.timeout(900)

PROGRAMS = (*SCRIPTS, "own_loop.pretraining trainer.fine_tuning", SHELL_SCRIPT)


def run_alone(folder, program, **environment):
    for package in ("peft", "lightning"):
        pytest.importorskip(package)
    alone = Machine(folder, program, **environment).run_alone()
    assert alone.code == 0, alone.err
    return alone


@pytest.fixture(scope="module", params=PROGRAMS)
def program(request):
    return request.param


@pytest.fixture(scope="module")
def alone(tmp_path_factory, program):
    return run_alone(tmp_path_factory.mktemp("alone") / "machine", program)


def test_on_one_machine_it_has_the_same_bits(tmp_path, program, alone):
    soak.launched(tmp_path / "machine", program, alone)


def test_after_kills_it_repeats_no_training_and_goes_on_in_the_open_one(tmp_path, program, alone):
    moments = soak.moments_of(alone)
    half = len(moments) // 2
    rng = random.Random(program)
    kills = [rng.choice(moments[:half]), rng.choice(moments[half:])]
    soak.restarted(tmp_path / "machine", program, alone, kills)


def test_a_team_ends_each_training_with_one_model_and_draws_alike(tmp_path, program, alone):
    lags = [[], [random.Random(program).choice(soak.moments_of(alone))]]
    soak.in_a_team(tmp_path, program, alone, soak.beginnings_of(alone), lags)


@pytest.mark.parametrize(
    ("script", "training", "step", "victim"),
    [("lightning.backbone_finetuning", "model", 11, 0), ("trainer.adapter", "adapted", 3, 1)],
)
def test_a_team_outlives_a_kill_in_its_second_stage(tmp_path, script, training, step, victim):
    program = f"{script} {soak.LAST_SCRIPT}"
    alone = run_alone(tmp_path / "alone", program)
    kill = victim, [f"{script}/{training}", step], 0
    soak.in_a_team(tmp_path, program, alone, soak.beginnings_of(alone), [[], []], kill=kill)


@pytest.mark.parametrize("script", WITH_OWN_BEST)
def test_a_slow_machine_that_misses_the_best_evaluation_ends_with_the_same_model(tmp_path, script):
    alone = run_alone(tmp_path / "alone", script)
    meetings = soak.beginnings_of(alone)
    machines = soak.run_team(tmp_path, script, meetings, lags=[[[meetings[0][0], 1]], []])
    lives = [machine.lives[0] for machine in machines]
    checks.check_one_history(lives)
    checks.check_best(lives)


@pytest.mark.parametrize("comes", ["joins", "returns"])
@pytest.mark.parametrize(
    "script", ["own_loop.folds", "own_loop.unfreezing", "trainer.adapter", "lightning.folds"]
)
def test_a_machine_that_comes_in_a_later_stage_gets_each_earlier_result(tmp_path, script, comes):
    program = f"{script} {soak.LAST_SCRIPT}"
    alone = run_alone(tmp_path / "alone", program)
    beginning, *_, last = soak.beginnings_of(alone)
    with Machine(tmp_path / "first", program) as first, Machine(tmp_path / "late", program) as late:
        meetings = [beginning, last] if comes == "returns" else [last]
        first.launch(partner=str(late.record), meetings=meetings)
        first.invite(late)
        if comes == "returns":
            assert late.launch(kill=[beginning[0], 2]).finish().code == checks.KILLED
        first.await_step(last[0])
        late.launch()
        finish_all(first, late)
    checks.check_team([first, late], alone, has_all_files=False)
    for name, training in checks.trainings_of(alone).items():
        if name != last[0]:
            assert {*checks.numbers_of(late.lives[-1], name, alone)} <= training.repeated


def test_the_first_machine_returns_while_the_other_looks_for_a_team_in_the_next_stage(tmp_path):
    program = f"own_loop.gan {soak.LAST_SCRIPT}"
    alone = run_alone(tmp_path / "alone", program)
    meetings = soak.beginnings_of(alone)
    with (
        Machine(tmp_path / "first", program) as first,
        Machine(tmp_path / "next", program) as other,
    ):
        first.launch(partner=str(other.record), meetings=meetings, kill=["own_loop.gan/gan", 3])
        first.invite(other)
        other.launch(partner=str(first.record), meetings=meetings)
        assert first.finish().code == checks.KILLED
        wait_until((other.folder / "own_loop.gan/gan.pt").exists, DEADLINE_S, "the stage has ended")
        first.launch(partner=str(other.record), meetings=meetings)
        finish_all(first, other)
    checks.check_team([first, other], alone)


@pytest.mark.parametrize("script", ["trainer.epochs", "lightning.epochs"])
def test_sites_with_unequal_data_end_together(tmp_path, script):
    alone = run_alone(tmp_path / "alone", script, SAMPLES="40")
    ((name, training),) = checks.trainings_of(alone).items()
    with (
        Machine(tmp_path / "small", script, SAMPLES="16") as small,
        Machine(tmp_path / "large", script, SAMPLES="40") as large,
    ):
        small.launch("--wait", partner=str(large.record), meetings=[[name, 0]])
        small.invite(large)
        large.launch("--wait", partner=str(small.record), meetings=[[name, 0]])
        finish_all(small, large)
    lives = [*small.lives, *large.lives]
    checks.check_one_history(lives)
    assert checks.numbers_of(large.lives[0], name, alone) == [*range(30)]
    rates = [step["rates"] for step in checks.trainings_of(small.lives[0])[name].steps]
    assert len(rates) == len(training.steps) == 30
    assert rates == sorted(rates, reverse=True)
