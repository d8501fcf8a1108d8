"""A trial that diverges loses. One that fails otherwise is repeated before anything is chosen."""

import json
import tomllib
from pathlib import Path

import pytest
from support.launch import healmpi, healmpi_mpi

from healmpi import Suite, UsageError
from healmpi.results import verdict
from healmpi.suites import run_suite, run_tuning, suite_file

RULES = """
import os
import numpy as np
from healmpi.node import MixingRule

class Mine(MixingRule):
    def mix(self, received):
        if self.learning_rate > 0.05 and os.path.exists("outage"):
            raise MemoryError("another job has taken the memory")
        return self.mean(received)

class Explodes(Mine):
    def train(self):
        training = super().train()
        return training._replace(model=self.model * np.nan) if self.learning_rate > 0.5 else training

class Rounds(Explodes):
    def mix(self, received):
        self.largest = round(float(self.model.max()))
        return super().mix(received)
"""
SUITE = """
[base]
run = {nodes = 4, cycles = 4}
data = {dataset = "synthetic", classes = 4, samples = 400}
model.name = "logistic"
learner = {optimizer = "sgd", local_steps = 2}
[axes.algorithm]
Ours = {rule.factory = "mine.py:Mine", topology.name = "ring"}
[tuning]
"learner.learning_rate" = [0.0001, 0.1]
"""
RUN = "suite", "s.toml", "-o", "out"
OUTAGE = Path("outage")


@pytest.fixture(autouse=True)
def _study(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("mine.py").write_text(RULES)
    Path("s.toml").write_text(SUITE)


def run(**arguments):
    return Suite("s.toml").run("out", progress=False, **arguments)


def chosen():
    tuned = tomllib.loads(Path("out/tuned.toml").read_text()).get("tuned", {})
    return tuned.get("Ours", {}).get("learner.learning_rate")


def trials():
    return {path: path.stat().st_mtime_ns for path in Path("out/tuning").glob("*.h5")}


def with_a_rate_that_diverges(rule):
    Path("s.toml").write_text(SUITE.replace("Mine", rule).replace("0.1]", "0.1, 1.0]"))


def as_of_0_7_0():
    """Take from the stored scores what that version did not know."""
    path = Path("out/tuning/scores.json")
    scores = json.loads(path.read_text())
    del scores["Ours"]["is_settled"]
    path.write_text(json.dumps(scores))


def test_nothing_is_chosen_until_the_same_call_has_repeated_only_the_failed_trial():
    Path("s.toml").write_text(SUITE.replace("[tuning]", "ring = {}\n[tuning]"))
    OUTAGE.touch()
    table = run()
    assert table["valid"].to_dict() == {"Ours": False, "ring": True}
    assert "learner.learning_rate = 0.1 has failed (rank 0: MemoryError" in table["reasons"]["Ours"]
    assert chosen() is None and not Path("out/Ours.h5").exists()
    before = trials()
    OUTAGE.unlink()
    assert run()["valid"].all() and chosen() == 0.1
    assert before.items() < trials().items() and len(trials()) == 4


@pytest.mark.mpi
@pytest.mark.parametrize("more", [[], ["--tune"]], ids=["suite", "only tuning"])
def test_the_command_fails_on_two_ranks_and_another_process_goes_on(more, tmp_path):
    OUTAGE.touch()
    done = healmpi_mpi("openmpi", 2, *RUN, *more, cwd=tmp_path)
    assert done.code == 1 and "FAILED Ours: nothing is chosen" in done.out, done
    assert healmpi(*RUN, "--list", cwd=tmp_path).out.split() == ["Ours", "untuned"]
    OUTAGE.unlink()
    assert healmpi(*RUN, *more, cwd=tmp_path).code == 0 and chosen() == 0.1


def test_a_trial_that_another_process_has_repeated_meanwhile_counts(monkeypatch, tmp_path):
    run_batch = run_suite.run

    def overtaken(*arguments):
        outcomes = run_batch(*arguments)
        if OUTAGE.exists():
            OUTAGE.unlink()
            assert healmpi(*RUN, "--tune", cwd=tmp_path).code == 0
            Path("out/tuned.toml").unlink()
        return outcomes

    OUTAGE.touch()
    monkeypatch.setattr(run_suite, "run", overtaken)
    assert run()["valid"].all() and chosen() == 0.1


def test_a_trial_that_a_busy_machine_has_made_invalid_is_repeated(monkeypatch):
    with monkeypatch.context() as patch:
        reasons = iter([[], ["rank 0 was too busy to measure"]])
        patch.setattr(verdict, "_too_busy", lambda file: next(reasons))
        assert "has failed (INVALID: rank 0 was too busy" in run()["reasons"]["Ours"]
    assert chosen() is None
    assert run()["valid"].all() and chosen() == 0.1


@pytest.mark.parametrize("rule", ["Explodes", "Rounds"], ids=["to the end", "until its code fails"])
def test_a_trial_that_diverges_loses_and_is_not_repeated(rule):
    with_a_rate_that_diverges(rule)
    assert run()["valid"].all() and chosen() == 0.1
    (experiment,) = suite_file.load("s.toml", out=Path("out")).experiments
    assert [one.score is None for one in experiment.tuned.scores.candidates] == [False, False, True]
    assert not experiment.needs_tuning(force=True)


def test_nothing_is_chosen_if_all_trials_diverge():
    Path("s.toml").write_text(SUITE.replace("Mine", "Explodes").replace("0.0001, 0.1", "0.6, 1.0"))
    assert run()["reasons"]["Ours"] == "no trial of its tuning ended valid and with a score"
    assert chosen() is None


def test_a_choice_of_0_7_0_stays_if_its_trial_had_diverged():
    with_a_rate_that_diverges("Explodes")
    run()
    as_of_0_7_0()
    assert not suite_file.load("s.toml", out=Path("out")).experiments[0].needs_tuning()


def test_a_choice_of_0_7_0_is_made_again_if_its_trial_had_an_accident(monkeypatch, capfd):
    OUTAGE.touch()
    standings = run_tuning._standings
    with monkeypatch.context() as patch:  # that version let such a trial lose
        patch.setattr(run_tuning, "_standings", lambda *a: [standings(*a)[0], run_tuning.FAILED])
        run()
    as_of_0_7_0()
    assert chosen() == 0.0001
    assert not run()["valid"].any()
    assert "Ours: a trial had failed when the values were chosen" in capfd.readouterr().err
    OUTAGE.unlink()
    with pytest.raises(UsageError, match=r"Ours\.h5 belongs to another run.*--force replaces it"):
        run()
    assert chosen() == 0.1 and run(force=True)["valid"].all()
