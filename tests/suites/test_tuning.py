"""`healmpi suite --tune` chooses the values that reach the goal first on validation data."""

import json
import re
import tomllib

import h5py
import numpy as np
import pytest
from healmpi_analysis import metrics
from healmpi_analysis.records import read_record
from support.launch import finish, healmpi, healmpi_mpi, python, start_forked

from healmpi.results import info
from healmpi.settings import UsageError
from healmpi.suites import suite_file as suites

SUITE = """
[base.run]
nodes = 6
seconds = 12
[base.clock]
kind = "virtual"
[base.compute]
profile = "uniform"
[base.data]
dataset = "synthetic"
samples = 600
[base.model]
name = "logistic"
[base.task]
goals = [0.87]
[base.learner]
optimizer = "sgd"
local_steps = 2
[axes]
algorithm = ["fedavg", "ring"]
seed = [1, 2]
[axes.scenario.none]
[axes.scenario.half.faults]
crash_cycle = 2
crash_fraction = 0.5
[tuning]
for_each = ["algorithm"]
[tuning.base]
run.seed = 0
data.validation_fraction = 0.2
[[tuning.steps]]
"learner.learning_rate" = [1e-5, 0.1, 1e-3]
[[tuning.steps]]
"clock.period_s" = [1.0, 0.5, 4.0]
[[tuning.steps]]
algorithm = ["fedavg"]
"rule.outer_rate" = [1.0, 0.01]
"rule.outer" = ["momentum"]
"rule.outer_momentum" = [0.0]
"""
BEST = {"learner.learning_rate": 0.1, "clock.period_s": 0.5}
OUTER = {"rule.outer_rate": 1.0, "rule.outer": "momentum", "rule.outer_momentum": 0.0}
TUNE = "suite", "s.toml", "--tune", "-o", "out"


def written(folder, text=SUITE):
    (folder / "s.toml").write_text(text)
    return str(folder / "s.toml")


def choices(folder):
    return tomllib.loads((folder / "out/tuned.toml").read_text())["tuned"]


def config_of(path):
    with h5py.File(path) as file:
        return json.loads(file["config"].attrs["json"])


@pytest.fixture(scope="module")
def tuned(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tuned")
    written(folder)
    done = healmpi(*TUNE, cwd=folder)
    assert done.code == 0, done.err
    return folder


def test_the_values_that_learn_fastest_are_chosen(tuned):
    assert choices(tuned) == {"fedavg": BEST | OUTER, "ring": BEST}


def test_all_methods_get_the_same_trials_on_validation_data_and_another_seed(tuned):
    tried = {"fedavg": set(), "ring": set()}
    for config in map(config_of, (tuned / "out/tuning").glob("*.h5")):
        assert (config["run"]["seed"], config["data"]["validation_fraction"]) == (0, 0.2)
        assert not config["faults"]["crash_fraction"]
        values = config["learner"]["learning_rate"], config["clock"]["period_s"]
        tried[config["run"]["algorithm"]].add(values)
    expected = {(1e-5, 1.0), (0.1, 1.0), (1e-3, 1.0), (0.1, 0.5), (0.1, 4.0)}
    assert tried == {"fedavg": expected, "ring": expected}


def test_the_suite_then_runs_with_the_choice_on_the_test_samples(tuned):
    done = healmpi("suite", "s.toml", "-o", "out", "--only", "ring-half-s2", cwd=tuned)
    assert done.code == 0, done.err
    config = config_of(tuned / "out/ring-half-s2.h5")
    assert (config["learner"]["learning_rate"], config["clock"]["period_s"]) == (0.1, 0.5)
    assert (config["run"]["seed"], config["data"]["validation_fraction"]) == (2, 0)


def test_the_table_of_runs_that_end_after_a_time_has_seconds_and_averaged_models(tuned):
    done = healmpi("suite", "s.toml", "-o", "out", "--only", "fedavg-none-s1", cwd=tuned)
    figures = {one.name: one.value for one in info.conclusion(tuned / "out/fedavg-none-s1.h5")[1]}
    assert figures["seconds_to_0.85"] != figures["cycles_to_0.85"]
    expected = f"{figures['averaged_accuracy_mean']:.4f}", f"{figures['seconds_to_0.85']:.4g}"
    assert " ".join(["fedavg-none 1", *expected]) in " ".join(done.out.split())
    assert "seconds of the clock until" in done.out


def test_the_folder_overrides_the_suite_file_and_set_overrides_both(tuned, tmp_path):
    file = written(tmp_path, SUITE + '[tuned]\nring = {"clock.period_s" = 3.0}')

    def period(*overrides, out=None):
        (one,) = suites.load(file, overrides, only=["ring-none-s1"], out=out).experiments
        return one.config.clock.period_s

    out = tuned / "out"
    assert (period(), period(out=out), period("clock.period_s=2", out=out)) == (3, 0.5, 2)
    untuned = {
        one.labels["algorithm"] for one in suites.load(file).experiments if one.needs_tuning()
    }
    assert untuned == {"fedavg"}


@pytest.mark.parametrize("task", ["classification", "regression"])
def test_without_a_goal_the_final_score_decides_in_its_direction(tmp_path, task):
    features = np.random.default_rng(0).normal(size=(300, 3))
    targets = features.sum(axis=1)
    np.savez(tmp_path / "d.npz", x=features, y=targets if task == "regression" else targets > 0)
    only_rates = SUITE.partition("[1.0, 0.5, 4.0]")[0] + "[1.0]"
    text = only_rates.replace("goals = [0.87]", f'name = "{task}"')
    written(tmp_path, text.replace('dataset = "synthetic"\nsamples = 600', 'file = "d.npz"'))
    done = healmpi(*TUNE, "--only", "fedavg-*", cwd=tmp_path)
    assert done.code == 0, done.err
    assert {key: one["learner.learning_rate"] for key, one in choices(tmp_path).items()} == {
        "fedavg": 0.1
    }


def test_two_ranks_and_two_processes_choose_the_same(tmp_path):
    for name in ("ranks", "processes"):
        (tmp_path / name).mkdir()
        written(tmp_path / name)
    ring = *TUNE, "--only", "ring-*"
    assert healmpi_mpi("openmpi", 2, *ring, cwd=tmp_path / "ranks").code == 0
    command = [python(), "-m", "healmpi", *ring]
    both = [start_forked(command, tmp_path / "processes") for _ in range(2)]
    assert [finish(one, 120).code for one in both] == [0, 0]
    assert choices(tmp_path / "ranks") == choices(tmp_path / "processes") == {"ring": BEST}


def test_a_stop_file_in_the_folder_stops_the_trials(tmp_path):
    written(tmp_path)
    (tmp_path / "out").mkdir()
    (tmp_path / "out/STOP").touch()
    assert healmpi(*TUNE, cwd=tmp_path).code == 75
    assert not list(tmp_path.glob("**/*.h5"))


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ('for_each = ["algorithm"]', 'for_each = ["seed"]', "a list of algorithm, scenario"),
        ('for_each = ["algorithm"]', "each = 1", "for_each, base and steps"),
        ("fraction = 0.2", "fraction = 0", "must not be scored on the test samples"),
        ('algorithm = ["fedavg"]', 'algorithm = ["heal"]', "expected one of fedavg, ring"),
        ('algorithm = ["fedavg"]', 'scenario = ["none"]', "quoted 'section.option'"),
        ("[tuning]", "[tuning]\nlearning_rate = [0.1]", 'such as "learner.learning_rate"'),
        ("run.seed = 0", "seed = 0", "tuning.base = "),
        ('"clock.period_s"', "clock.period_s", "quoted 'section.option'"),
        ("[1.0, 0.5, 4.0]", "[]", "quoted 'section.option'"),
        ("[1.0, 0.5, 4.0]", "[1.0, -1.0]", "clock.period_s = -1.0"),
        pytest.param("[1.0, 0.5, 4.0]", str([*range(1001)]), "at most 1000", id="many"),
        ("[1.0, 0.5, 4.0]", "{ladder = [1, 2]}", "expected a `start`"),
        ("[1.0, 0.5, 4.0]", "{ladder = [1, 2], start = 3}", "start = 3.*expected one of"),
        ("[1.0, 0.5, 4.0]", "{ladder = [1, 2, 1], start = 1}", "each value once"),
        ("[1.0, 0.5, 4.0]", "{ladder = [-1, 1, 2], start = 2}", "clock.period_s = -1"),
        ("[1.0, 0.5, 4.0]", "{values = [1, 2]}", "a table such as"),
        ("[1.0, 0.01]", "{ladder = [1, 2], start = 1}", "no other option beside a ladder"),
        ("4.0]", "4.0]\n[[tuning.steps]]\n'clock.period_s' = {ladder = [1, 4]}", "0.5 too"),
        ("[tuning]", "[tuning]\nrank_by = 'time'", "'cycle_end' or 'ready'"),
        ("[tuning]", "[tuning]\non.algorithm = 'ring'", "not in for_each: seed, scenario"),
        ("[tuning]", "[tuning]\non.scenario = 'all'", "expected one of none, half"),
        ("[tuning]", "[tuning]\naxes.scenario.none = {}", "a table for any of algorithm"),
        ("[tuning]", "[tuning]\naxes.algorithm.heal = {}", "sections for any of fedavg, ring"),
        ("[tuning]", "[tuned]\nring = 1\n[tuning]", "a table of tables"),
        ("[tuning]", "[tuned]\nring = {period_s = 1}\n[tuning]", "tuned.ring = "),
        pytest.param(SUITE[SUITE.index("[tuning]") :], "", "no table `tuning`", id="none"),
    ],
)
def test_a_wrong_tuning_is_refused_before_any_trial(tmp_path, old, new, message):
    with pytest.raises(UsageError, match=message):
        suites.Trials(written(tmp_path, SUITE.replace(old, new)), (), 1, (), tmp_path)


def test_the_trials_for_one_value_of_an_axis_can_be_smaller_and_have_another_scenario(tmp_path):
    excluded = "[[exclude]]\nalgorithm = 'ring'\nscenario = 'half'\n"
    tuning = "[tuning]\non.scenario = 'half'\naxes.algorithm.ring.run.nodes = 3"
    path = written(tmp_path, SUITE.replace("[tuning]", excluded + tuning))
    trials = suites.Trials(path, (), 1, (), tmp_path)
    ring = trials.experiment("ring", {}).config
    fedavg = trials.experiment("fedavg", {}).config
    assert ring.run.nodes == 3 < fedavg.run.nodes
    assert (ring.faults.crash_fraction, fedavg.faults.crash_fraction) == (0, 0.5)


def test_each_step_shows_its_candidates_with_the_choice_marked(tuned):
    done = healmpi(*TUNE, "--only", "ring-*", cwd=tuned)
    lines = done.out.splitlines()
    (at,) = (index for index, line in enumerate(lines) if line.startswith("clock.period_s"))
    assert lines[at].split() == ["clock.period_s", "0.5", "1.0", "4.0"]
    trials = [read_record(path) for path in tuned.glob("out/tuning/ring-*.h5")]
    best_s = np.nanmin([metrics.seconds_to(trial, 0.87) for trial in trials])
    assert re.match(rf"ring +{best_s:.4g} s \([\d.]+\)\* ", lines[at + 1])
    assert "tuned by time to accuracy 0.87 on 20 %" in done.out
    assert "the trials see some of the experiments'" in done.err


# Few trials.

HEAD = SUITE[: SUITE.index("[[tuning.steps]]")]
BY_READY = HEAD.replace("[tuning]", "[tuning]\nrank_by = 'ready'")
LADDERS = f"""{BY_READY}run.until_goal = true
[[tuning.steps]]
"learner.learning_rate" = {{ladder = [1e-6, 1e-5, 0.003, 0.005, 0.01], start = 0.003}}
[[tuning.steps]]
"clock.period_s" = {{ladder = [0.5, 1.0, 2.0, 4.0], start = 1.0}}
[[tuning.steps]]
"learner.learning_rate" = {{ladder = [1e-6, 1e-5, 0.003, 0.005, 0.01]}}
"""


def tune_fedavg(folder, text):
    written(folder, text)
    done = healmpi(*TUNE, "--only", "fedavg-*", cwd=folder)
    assert done.code == 0, done.err
    return " ".join(done.err.split())


def trials_in(folder):
    """The files of FedAvg's trials, by rate and period."""
    trials = {}
    for path in folder.glob("out/tuning/fedavg*.h5"):
        config = config_of(path)
        values = config["learner"]["learning_rate"], config["clock"]["period_s"]
        assert values not in trials
        trials[values] = path
    return trials


@pytest.fixture(scope="module")
def walked(tmp_path_factory):
    folder = tmp_path_factory.mktemp("walked")
    written(folder, LADDERS)
    done = healmpi(*TUNE, cwd=folder)
    assert done.code == 0, done.err
    return folder


def test_a_ladder_is_walked_only_while_the_trials_improve(walked):
    rates = {(1e-5, 1.0), (0.003, 1.0), (0.005, 1.0), (0.01, 1.0)}
    assert set(trials_in(walked)) == rates | {(0.01, 0.5), (0.01, 2.0), (0.005, 0.5)}
    assert choices(walked)["fedavg"] == {"learner.learning_rate": 0.01, "clock.period_s": 0.5}


def test_a_trial_ends_after_the_best_time_as_the_analysis_measures_it(walked):
    trials = trials_in(walked)
    best = read_record(trials[0.01, 0.5])
    best_s = metrics.seconds_until_ready(best, 0.87)
    assert best_s < metrics.seconds_to(best, 0.87)
    assert config_of(trials[0.005, 0.5])["run"]["give_up_after"] == best_s
    loser = read_record(trials[0.005, 0.5])
    assert best_s < metrics.seconds(loser) <= best_s + 0.5
    assert np.isnan(metrics.cycles_to(loser, 0.87))


def test_two_processes_make_the_same_trials_and_a_third_only_the_missing_one(walked, tmp_path):
    def files(folder):
        return {path.name: path.stat().st_mtime_ns for path in folder.glob("out/tuning/*.h5")}

    written(tmp_path, LADDERS)
    both = [start_forked([python(), "-m", "healmpi", *TUNE], tmp_path) for _ in range(2)]
    assert [finish(process, 120).code for process in both] == [0, 0]
    before = files(tmp_path)
    assert before.keys() == files(walked).keys()
    assert choices(tmp_path) == choices(walked)

    missing = trials_in(tmp_path)[0.01, 0.5]
    missing.unlink()
    tune_fedavg(tmp_path, LADDERS)
    assert [name for name, _ in files(tmp_path).items() - before.items()] == [missing.name]


@pytest.mark.parametrize(("head", "period_s"), [(HEAD, 1), (BY_READY, 2)], ids=["end", "ready"])
def test_the_idle_rest_of_a_period_counts_unless_ranked_by_ready(tmp_path, head, period_s):
    step = "run.until_goal = true\n[[tuning.steps]]\n'clock.period_s' = [2, 1]"
    tune_fedavg(tmp_path, head.replace("0.87", "0.1") + step)
    assert choices(tmp_path)["fedavg"] == {"clock.period_s": period_s}


def test_a_choice_at_the_end_of_its_list_gets_a_note_unless_it_is_the_limit(tmp_path):
    # The last two options change nothing, so they keep their first value.
    steps = """
        [[tuning.steps]]
        "learner.learning_rate" = [1e-5, 0.1, 1e-3]
        "learner.batch_size" = [16]
        [[tuning.steps]]
        "results.flush_every" = [1, 2]
        [[tuning.steps]]
        "results.views_every" = {ladder = [1, 2, 3], start = 2}
    """
    said = tune_fedavg(tmp_path, HEAD + steps)
    assert "fedavg: learner.learning_rate = 0.1 is at the end of its list" in said
    assert said.count("at the end of its list") == 1


def test_trials_run_on_the_named_value_of_another_axis(tmp_path):
    file = written(tmp_path, SUITE.replace("[tuning]", "[tuning]\non.scenario = 'half'"))
    trial = suites.Trials(file, (), 1, (), tmp_path).experiment("ring", BEST)
    assert trial.config.faults.crash_fraction == 0.5


def test_in_the_contest_every_entrant_tunes_its_rate_and_its_steps(tmp_path):
    trials = suites.Trials("contest", (), 1, (), tmp_path)
    assert len(trials.steps) == 35
    for steps in trials.steps.values():
        tuned = {option for step in steps for option in step.options}
        assert tuned >= {"learner.learning_rate", "learner.local_steps"}


def test_in_the_contest_a_choice_ends_its_ladder_only_where_the_option_ends():
    contest = suites.read("contest")
    limits = dict.fromkeys(
        ("learner.local_steps", "rule.fanout", "rule.participation", "rule.quorum"), (1,)
    )
    limits |= dict.fromkeys(("learner.momentum", "rule.left_out"), (0,))
    limits["elevator.hub_count"] = (1, 19)  # a view has 20 ids
    assert len(contest["tuned"]) == 35
    for entrant, chosen in contest["tuned"].items():
        algorithm, field = entrant.rsplit("-", 1)
        for step in contest["tuning"]["steps"]:
            if algorithm in step.get("algorithm", [algorithm]) and field in step.get(
                "field", [field]
            ):
                for option, values in step.items():
                    if "ladder" in values and chosen[option] not in limits.get(option, ()):
                        assert chosen[option] in values["ladder"][1:-1], (entrant, option)
