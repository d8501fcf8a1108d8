"""A list of learning rates is enough: the suite tunes all alike, shows the scores, and runs."""

import json
import shutil

import h5py
import numpy as np
import pytest
from support.launch import ROOT, healmpi, healmpi_mpi

from healmpi import Suite
from healmpi.settings import UsageError
from healmpi.suites import suite_file

SUITE = """
[base]
run = {nodes = 4, cycles = 2}
data = {dataset = "synthetic", samples = 400}
model.name = "logistic"
learner.optimizer = "sgd"
[axes]
seed = [1]
[axes.algorithm]
"Pull (ours)" = {run.algorithm = "gossip", rule = {factory = "pull.py:Pull", options.asked = 3}}
ring = {}
[axes.scenario]
none = {}
crash = {faults = {crash_cycle = 2, crash_fraction = 0.3}}
[tuning]
"learner.learning_rate" = [1e-9, 0.1]
"""
RUN = "suite", "s.toml", "-o", "out"


def written(folder, text=SUITE):
    shutil.copy(ROOT / "docs/examples/pull.py", folder)
    (folder / "s.toml").write_text(text)
    return str(folder / "s.toml")


def configs(folder, pattern="*.h5"):
    found = []
    for path in sorted(folder.glob(pattern)):
        with h5py.File(path) as file:
            found.append(json.loads(file["config"].attrs["json"]))
    return found


def states(folder, *arguments):
    done = healmpi(*RUN, "--list", *arguments, cwd=folder)
    assert done.code == 0, done.err
    return [line.split()[1] for line in done.out.splitlines()]


def table_in(text):
    """The head and the two rows of the scores, as words."""
    lines = text[text.index("learner.learning_rate") :].splitlines()
    return [line.split() for line in lines[:3]]


@pytest.fixture(scope="module")
def study(tmp_path_factory):
    folder = tmp_path_factory.mktemp("study")
    written(folder)
    done = healmpi(*RUN, cwd=folder)
    assert done.code == 0, done.err
    return folder, done


@pytest.fixture
def copy(study, tmp_path):
    return shutil.copytree(study[0], tmp_path / "copy")


def test_one_command_tunes_each_algorithm_and_runs_with_the_choices(study):
    folder, done = study
    assert [one["learner"]["learning_rate"] for one in configs(folder / "out")] == [0.1] * 4
    assert "Pull (ours)-crash " in done.out
    assert "healmpi-report out -o report" in done.out


def test_trials_have_their_own_seed_and_hold_out_samples_of_the_same_split(study):
    def seen(config):
        data = config["data"]
        return config["run"]["seed"], data["validation_fraction"], data["split_seed"]

    out = study[0] / "out"
    assert [*map(seen, configs(out / "tuning"))] == [(1000, 0.2, 0)] * 4
    assert [*map(seen, configs(out))] == [(1, 0, 0)] * 4


def test_the_table_has_the_score_of_each_trial_and_marks_the_choice(study):
    folder, done = study
    scores = {}
    for path in folder.glob("out/tuning/ring-*.h5"):
        with h5py.File(path) as file:
            rate = json.loads(file["config"].attrs["json"])["learner"]["learning_rate"]
            scores[rate] = np.mean(file["cycles/averaged_accuracy"][-1], dtype=float)
    head, ours, ring = table_in(done.out)
    assert head == ["learner.learning_rate", "1e-09", "0.1"]
    assert ours[:2] == ["Pull", "(ours)"]
    assert [cell.endswith("*") for cell in ring[1:]] == [False, True]
    shown = [float(cell.rstrip("*")) for cell in ring[1:]]
    assert shown == pytest.approx([scores[1e-9], scores[0.1]], abs=1e-4)
    assert "Pull (ours): learner.learning_rate = 0.1 is at the end of its list" in done.err


def test_a_second_call_shows_the_scores_without_tuning(study):
    folder, first = study
    second = healmpi(*RUN, cwd=folder)
    assert table_in(second.out) == table_in(first.out)
    assert "Tuning, step" not in second.out
    assert "--force tunes again" not in second.err


def test_two_ranks_tune_and_run_alike(study, tmp_path):
    written(tmp_path)
    done = healmpi_mpi("openmpi", 2, *RUN, cwd=tmp_path)
    assert done.code == 0, done.err
    assert table_in(done.out) == table_in(study[1].out)
    assert done.out.count("* chosen") == 1
    assert configs(tmp_path / "out") == configs(study[0] / "out")


def test_the_list_says_which_experiments_wait_for_their_tuning(copy):
    written(copy, SUITE.replace("ring = {}", "ring = {}\nheal = {}"))
    assert states(copy) == ["done"] * 4 + ["untuned"] * 2


def test_a_longer_list_gets_a_note_and_force_makes_only_the_new_trials(copy):
    written(copy, SUITE.replace("[1e-9, 0.1]", "[1e-9, 0.1, 1e-8]"))
    assert "--force tunes again" in healmpi(*RUN, cwd=copy).err
    before = {path: path.stat().st_mtime_ns for path in copy.glob("out/**/*.h5")}
    done = healmpi(*RUN, "--force", cwd=copy)
    assert done.code == 0, done.err
    assert table_in(done.out)[0][1:] == ["1e-09", "1e-08", "0.1"]
    assert len(configs(copy / "out/tuning")) == 6
    assert before == {path: path.stat().st_mtime_ns for path in before}
    assert states(copy, "--force") == ["done"] * 4


def test_force_tunes_an_edited_rule_again_and_no_other(copy):
    with open(copy / "pull.py", "a") as file:
        file.write("# edited\n")
    assert states(copy, "--force") == ["untuned"] * 2 + ["done"] * 2


def test_a_choice_that_the_user_has_edited_is_kept_and_has_no_scores(copy):
    (copy / "out/tuned.toml").write_text('[tuned]\nring = {"learner.learning_rate" = 0.5}')
    (ring,) = suite_file.load(
        str(copy / "s.toml"), only=["ring-none-*"], out=copy / "out"
    ).experiments
    assert ring.config.learner.learning_rate == 0.5
    assert ring.tuned.scores is None
    assert not ring.needs_tuning(force=True)


def test_damaged_scores_are_refused_with_what_to_do(copy):
    (copy / "out/tuning/scores.json").write_text("{")
    with pytest.raises(UsageError, match=r"scores\.json cannot be read.*remove it"):
        suite_file.load(str(copy / "s.toml"), out=copy / "out")


def test_an_algorithm_whose_trials_all_fail_does_not_run_but_the_others_do(tmp_path):
    written(tmp_path)
    text = (tmp_path / "pull.py").read_text().replace("return [Train(self.model)]", "return 1 / 0")
    (tmp_path / "pull.py").write_text(text)
    done = healmpi(*RUN, "--only", "*-none-*", cwd=tmp_path)
    assert done.code == 1
    assert "nothing is chosen" in done.out and "ZeroDivisionError" in done.out
    assert [path.name for path in tmp_path.glob("out/*.h5")] == ["ring-none-s1.h5"]


def test_python_tunes_too_and_stores_how(tmp_path):
    base = {"run.nodes": 4, "run.cycles": 2, "data.dataset": "synthetic", "data.samples": 400}
    tuning = {"learner.learning_rate": [1e-9, 0.1], "base": {"run.seed": 5}}
    suite = Suite({"base": base, "axes": {"algorithm": ["ring"]}, "tuning": tuning})
    assert suite.run(progress=False)["valid"].all()
    suite.run(tmp_path, progress=False)
    with h5py.File(tmp_path / "ring.h5") as file:
        assert json.loads(file["provenance"].attrs["suite"])["tuning"] == {
            "tried": {"learner.learning_rate": [1e-9, 0.1]},
            "chosen": {"learner.learning_rate": 0.1},
            "seeds": [5],
            "score": "accuracy on 20 % of the training samples, held out",
        }


@pytest.mark.parametrize(
    ("old", "new", "keys"),
    [
        ("seed = [1]", "'run.seed' = [1, 2]", ["ring"]),
        ("seed = [1]", "nodes = [4, 6]", ["ring-n4", "ring-n6"]),
        ('"learner.learning_rate"', "learner.learning_rate", ["ring"]),
    ],
)
def test_each_axis_that_changes_more_than_faults_gets_its_own_choices(tmp_path, old, new, keys):
    file = written(tmp_path, SUITE.replace(old, new))
    assert [*suite_file.Trials(file, (), 1, ["*ring*"], tmp_path).steps] == keys


@pytest.mark.parametrize(
    ("in_file", "overrides", "seeds"),
    [("[1000]", [], []), ("[1]", ["run.seed=1000"], []), ("[1]", [], [1000])],
)
def test_the_trials_avoid_every_seed_of_the_experiments(tmp_path, in_file, overrides, seeds):
    file = written(tmp_path, SUITE.replace("seed = [1]", f"seed = {in_file}"))
    trials = suite_file.Trials(file, overrides, 1, (), tmp_path, seeds=seeds)
    assert trials.experiment("ring", {}).config.run.seed == 1001


def test_an_option_that_an_override_sets_is_not_tuned(tmp_path):
    suite = suite_file.load(written(tmp_path), ["learner.learning_rate=0.5"])
    assert not any(experiment.needs_tuning() for experiment in suite.experiments)


def test_an_option_of_an_own_rule_can_be_tuned(tmp_path):
    step = '[[tuning.steps]]\nalgorithm = ["Pull (ours)"]\n"rule.options.asked" = [1, 2]'
    trials = suite_file.Trials(written(tmp_path, SUITE + step), (), 1, ["Pull*"], tmp_path)
    (key,) = trials.steps
    trial = trials.experiment(key, {"rule.options.asked": 1})
    assert trial.config.chosen.rule_settings.asked == 1
