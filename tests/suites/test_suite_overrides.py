"""With `--seeds` and `--set`, each run of a suite is made once, under a name that describes it."""

import h5py
import pytest

from healmpi import option_tables
from healmpi.cli.dispatch import main
from healmpi.settings import UsageError
from healmpi.suites import suite_file

BASE = '[base]\nrun = {nodes = 6, cycles = 10}\ndata.dataset = "synthetic"\n[axes]\n'
LISTS = 'algorithm = ["heal", "gossip"]\nseed = [1, 2]\n'
FAULTS = """fault.none = {}
fault.few.faults.crash_fraction = 0.2
fault.hubs.faults.crash_hubs = "all"
"""
TUNED = "algorithm.heal = {}\nalgorithm.gossip.learner.learning_rate = 0.5\n"
EXCLUDING = LISTS + '[[exclude]]\nalgorithm = "gossip"\nseed = "s1"\n'


@pytest.fixture
def load(here):
    def load(axes, *overrides, **arguments):
        (here / "a.toml").write_text(BASE + axes)
        return suite_file.load("a.toml", overrides, **arguments)

    return load


def names(suite):
    return " ".join(experiment.name for experiment in suite.experiments)


@pytest.mark.parametrize(
    ("axes", "override", "expected"),
    [
        (LISTS, "run.seed=77", "heal-s77 gossip-s77"),
        (LISTS, "run.seed=2", "heal-s2 gossip-s2"),
        (LISTS, "run.algorithm=heal+", "heal+-s1 heal+-s2"),
        ("nodes = [4, 6]", "run.nodes=8", "n8"),
        ('"learner.batch_size" = [1, 2]', "learner.batch_size=4", "batch_size4"),
        (FAULTS, "faults.crash_fraction=0.5", "crash_fraction0.5 hubs"),
        (FAULTS, "faults.crash_fraction=0.2", "few hubs"),
        (TUNED, "run.algorithm=ring", "ring ring-from-gossip"),
        (TUNED, "learner.learning_rate=0.1", "heal gossip"),
    ],
)
def test_an_overridden_axis_gets_true_names_and_a_note(load, axes, override, expected):
    suite = load(axes, override)
    assert names(suite) == expected
    assert len({experiment.config.hash() for experiment in suite.experiments}) == len(
        expected.split()
    )
    assert suite.notes()[0].startswith("--set overrides")


def test_an_only_value_keeps_its_name_and_a_note_says_what_runs(load):
    suite = load("seed = [1]", "run.seed=2")
    assert names(suite) == "s1"
    assert "run.seed with 2 on the axis `seed`: its names stay" in suite.notes()[0]


def test_other_overrides_change_no_name(load):
    suite = load(LISTS, "run.cycles=3")
    assert (names(suite), suite.notes()) == ("heal-s1 gossip-s1 heal-s2 gossip-s2", [])


@pytest.mark.parametrize("pattern", ["gossip-s2", "ring-s2"])
def test_only_takes_either_name(load, pattern):
    assert names(load(LISTS, "run.algorithm=ring", only=[pattern])) == "ring-s2"


@pytest.mark.parametrize(
    ("axes", "expected"),
    [
        (LISTS, "heal-s7 gossip-s7 heal-s1 gossip-s1"),
        (EXCLUDING, "heal-s7 gossip-s7 heal-s1 gossip-s1"),
        ("nodes = [4]", "n4-s7 n4-s1"),
        ('"run.seed" = [3, 4, 5]', "seed7 seed1"),
    ],
)
def test_each_combination_gets_the_seeds(load, axes, expected):
    suite = load(axes, seeds=[7, 1])
    assert names(suite) == expected
    assert all(run.config.run.seed == int(run.name[-1]) for run in suite.experiments)


@pytest.mark.parametrize("name", suite_file.shipped())
def test_each_shipped_suite_takes_other_seeds(name):
    first = next(iter(suite_file._places(suite_file.read(name))))
    renamed = f"{first.rpartition('-s')[0]}-s987"
    (experiment,) = suite_file.load(name, only=[renamed], seeds=[987, 988]).experiments
    assert experiment.config.run.seed == 987


def test_the_files_have_the_seeds_of_their_names(load):
    load(LISTS)
    assert main(["suite", "a.toml", "--seeds", "7", "8", "--only", "gossip-*", "-o", "out"]) == 0
    for seed in 7, 8:
        with h5py.File(f"out/gossip-s{seed}.h5") as file:
            assert file["provenance"].attrs["seed"] == seed


@pytest.mark.parametrize("words", ["7 7", "-1", "7 --set run.seed=7"])
def test_wrong_seeds_are_refused(load, words, capfd):
    load(LISTS)
    assert main(["suite", "a.toml", "-o", "out", "--seeds", *words.split()]) == 2
    assert "--seeds" in capfd.readouterr().err


def test_more_than_100_000_combinations_are_refused_before_they_are_listed(load):
    values = list(range(1, 1001))
    two_axes = f'"learner.batch_size" = {values}\n"learner.local_steps" = {values[:100]}\n'
    with pytest.raises(UsageError, match="'seed': 1000} is not allowed: expected at most 100,000"):
        load(f"{two_axes}seed = {values}")
    with pytest.raises(UsageError, match="'--seeds': 2} is not allowed: expected at most 100,000"):
        load(two_axes, seeds=[1, 2])
    with pytest.raises(UsageError, match="--seeds has too many values: at most 100,000"):
        load(LISTS, seeds=range(10**30))


def test_more_than_100_000_trials_are_refused_before_they_are_listed(here):
    values = list(range(1, 1001))
    axes = f'"learner.batch_size" = {values[:101]}\n[tuning]\n"learner.local_steps" = {values}\n'
    (here / "a.toml").write_text(BASE + axes)
    with pytest.raises(UsageError, match="at most 100,000 trials for all of them, not 101,000"):
        suite_file.Trials("a.toml", (), 1, (), None)


def test_a_long_range_in_the_options_of_a_program_is_refused():
    assert option_tables.plain({"a": range(3)}) == {"a": [0, 1, 2]}
    with pytest.raises(UsageError, match=r"a\.b = range.* at most 1,000,000 values"):
        option_tables.plain({"a": {"b": range(10**30)}})
