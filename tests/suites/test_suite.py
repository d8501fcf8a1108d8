"""Suites are read correctly, run in one process or several, and resume after a kill."""

import functools
import gc
import itertools
import shutil
from collections import defaultdict
from pathlib import Path

import h5py
import pytest
from support.launch import (
    ROOT,
    finish,
    healmpi,
    healmpi_mpi,
    python,
    start_forked,
    wait_until,
)
from support.runs import drawn
from support.runs.simulate import simulate_config

from healmpi.cli.final_lines import Row, summarise, table
from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset
from healmpi.engine.host import Host
from healmpi.engine.stop_conditions import Limits
from healmpi.job.ranks import Ranks
from healmpi.results.folder import PartsFolder
from healmpi.settings import UsageError
from healmpi.suites import run_suite
from healmpi.suites import suite_file as suites
from healmpi.suites.run_suite import Outcome, result_path

FLAVOURS = ["openmpi", "mpich"]

TINY = """
title = "Tiny"
[base.run]
nodes = 6
cycles = 3
[base.data]
dataset = "synthetic"
samples = 60
[base.model]
name = "logistic"
[axes]
algorithm = ["heal", "ring"]
seed = [1, 2]
[axes.scenario.none]
[axes.scenario.half.faults]
crash_cycle = 2
crash_fraction = 0.5
"""


def written(folder: Path, text: str = TINY) -> str:
    path = folder / "tiny.toml"
    path.write_text(text)
    return str(path)


# Reading.


@pytest.mark.parametrize("ranks", [1, 16])
def test_without_a_number_of_nodes_a_suite_has_eight_on_any_number_of_ranks(tmp_path, ranks):
    suite = suites.load(written(tmp_path, TINY.replace("nodes = 6\n", "")), ranks=ranks)
    assert {one.config.run.nodes for one in suite.experiments} == {8}
    assert "run.nodes is not set, so experiments have 8 nodes" in suite.notes()[0]


def test_names_follow_the_axes_and_seeds_vary_slowest(tmp_path):
    suite = suites.load(written(tmp_path))
    assert suite.title == "Tiny"
    first = ["heal-none-s1", "heal-half-s1", "ring-none-s1", "ring-half-s1"]
    assert [one.name for one in suite.experiments] == first + [
        name.replace("s1", "s2") for name in first
    ]
    half = suite.experiments[3].config
    assert (half.run.algorithm, half.run.seed, half.faults.crash_fraction, half.run.nodes) == (
        "ring",
        1,
        0.5,
        6,
    )
    assert half.topology.name == "ring", "configurations are resolved"


def test_exclusions_overrides_and_any_field_as_an_axis(tmp_path):
    more = '"elevator.hub_count" = [1, 2]\n[[exclude]]\nalgorithm = "ring"\nhub = "x"\n'
    text = (
        TINY.replace("[axes.scenario.none]", more.split("[[")[0] + "[axes.scenario.none]")
        + '[[exclude]]\nalgorithm = "ring"\n'
    )
    suite = suites.load(written(tmp_path, text), ["run.cycles=9"])
    names = [one.name for one in suite.experiments]
    assert len(names) == 8 and "heal-hub_count2-half-s2" in names
    assert {one.config.run.cycles for one in suite.experiments} == {9}


def test_experiments_with_equal_names_are_rejected(tmp_path):
    text = (
        "[base.run]\n"
        "nodes = 6\n"
        "[axes.a.x]\n"
        "[axes.a.x-y.run]\n"
        "cycles = 3\n"
        "[axes.b.z]\n"
        "[axes.b.y-z]\n"
    )
    with pytest.raises(UsageError, match=r"x-y-z.*two experiments would both have this name"):
        suites.load(written(tmp_path, text))
    with pytest.raises(UsageError, match="at least one axis"):
        suites.load(written(tmp_path, "[base.run]\nnodes = 6\n"))


def test_experiments_can_be_selected_by_name_and_pattern(tmp_path):
    file = written(tmp_path)
    suite = suites.load(file, only=["heal-half-s2", "ring-*-s1"])
    assert [one.name for one in suite.experiments] == [
        "ring-none-s1",
        "ring-half-s1",
        "heal-half-s2",
    ]
    with pytest.raises(UsageError, match=r"--only = 'gossip\*'.*heal-none-s1"):
        suites.load(file, only=["gossip*"])


def test_overrides_need_not_be_valid_for_omitted_experiments(tmp_path):
    file = written(tmp_path)
    with pytest.raises(UsageError, match=r"heal-half-s1: faults\.crash_cycle = 2 is not allowed"):
        suites.load(file, ["run.cycles=1"])
    (one,) = suites.load(file, ["run.cycles=1"], only=["heal-none-s1"]).experiments
    assert one.config.run.cycles == 1


@pytest.mark.parametrize(
    "change, words",
    [
        (("title", "titel"), ["titel", "unknown key in a suite", "title, base, axes, exclude"]),
        (
            ('["heal", "ring"]', '["heal", "rings"]'),
            ["rings-none-s1: run.algorithm", "'rings'", "'ring'"],
        ),
        (("nodes = 6", "cores = 6"), ["heal-none-s1: run.cores", "6", "unknown key"]),
        (
            ("nodes = 6\ncycles = 3\n[base.data]", "[base.data]\nlocal = true"),
            ["heal-none-s1: run.nodes", "does not depend on the number of ranks"],
        ),
        (("seed = [1, 2]", "seed = [1, 1]"), ["axes.seed", "each value once"]),
        (
            ("seed = [1, 2]", "seeds = [1, 2]"),
            ["axes.seeds", "a list is allowed only for algorithm, nodes, seed"],
        ),
        (('"ring"]', '"a/b"]'), ["axes.algorithm", "a/b", "letters, digits"]),
        (
            ("crash_fraction = 0.5", "crash_fraction = 5"),
            ["heal-half-s1: faults.crash_fraction", "5", "at most 1"],
        ),
        (
            ("[axes]", "[[exclude]]\nalgorithm = 'gossip'\n[axes]"),
            ["exclude.algorithm", "gossip", "heal, ring"],
        ),
        (
            ("[axes]", "[[exclude]]\nsize = 'n1'\n[axes]"),
            ["exclude.size", "the axes are algorithm, scenario, seed"],
        ),
        (
            ("[axes]", "[[exclude]]\nseed = ['s1', 's2']\n[axes]"),
            ["exclude", "no experiment is left"],
        ),
        (("nodes = 6", "nodes = = 6"), ["SUITE", "not valid TOML"]),
        (("[base.run]", "exclude = ['heal']\n[base.run]"), ["exclude", "heal", "[[exclude]]"]),
        (
            ("seed = [1, 2]", "data.alpha = [0.1]"),
            ["axes.data.alpha", "write 'section.option' in quotes"],
        ),
        (
            ("algorithm = [", "'run.seed' = [1]\n'learner.seed' = [1]\nalgorithm = ["),
            ["learner.seed", "unknown key"],
        ),
    ],
)
def test_invalid_suites_are_rejected_with_the_reason(tmp_path, change, words):
    assert change[0] in TINY
    with pytest.raises(UsageError) as refused:
        suites.load(written(tmp_path, TINY.replace(*change)))
    assert all(word in str(refused.value) for word in words), str(refused.value)


def test_for_an_unknown_suite_the_shipped_ones_are_listed():
    byzantine = ["byzantine", "byzantine-elevator", "byzantine-hubs", "byzantine-share", "capture"]
    known = [*"ABCSW", *byzantine, "claim", "contest", "cost", "crowds", "dumbbell", "elevator"]
    known += [
        "faults",
        "heal-options",
        "hubs",
        "language",
        "language-W",
        "language-lora",
        "ledger",
        "ledger-cost",
        "networks",
        "networks-W",
        "participation",
        "privacy",
        "realtime",
        "reproduction",
        "skew",
        "uplinks",
    ]
    with pytest.raises(UsageError, match=f"SUITE = 'X'.*{', '.join(known)}"):
        suites.load("X")


def test_the_races_on_uneven_ground_have_their_own_seeds_and_the_tuning_of_their_field():
    (calm,) = suites.load("contest", only=["butterfly-phones-none-s302"]).experiments
    patterns = [f"butterfly-*-{faults}-*" for faults in ("churn", "partition", "loss", "unequal")]
    configs = [one.config for one in suites.load("contest", only=patterns).experiments]
    assert sorted(config.run.seed for config in configs) == sorted(4 * [*range(501, 507)])
    assert all(
        (one.learner, one.rule) == (calm.config.learner, calm.config.rule) for one in configs
    )


def test_in_the_contest_a_miss_counts_alike_for_all_entrants():
    for race, limit_s in (("equal-none", 300), ("thousand-none", 60)):
        entrants = suites.load("contest", only=[f"*-{race}-s302"]).experiments
        assert [one.config.run.seconds for one in entrants] == 7 * [limit_s]


@pytest.mark.parametrize("name", suites.shipped())
def test_every_shipped_suite_is_valid(name):
    first_seed = 302 if name == "contest" else 1  # the others have the same configurations
    suite = suites.load(name, only=[f"*-s{first_seed}"])
    names = [one.name for one in suite.experiments]
    assert len(set(names)) == len(names) and len(
        {one.config.hash() for one in suite.experiments}
    ) == len(names), "two experiments are the same run"


def test_suite_a_has_the_published_parameters():
    configs = {one.name: one.config for one in suites.load("A").experiments}
    spambase, mnist = configs["spambase-heal-common-s1"], configs["mnist-heal-independent-s5"]
    assert (
        spambase.run.nodes,
        spambase.run.cycles,
        spambase.elevator.hub_count,
        spambase.topology.view_size,
    ) == (100, 1000, 5, 20)
    assert (
        spambase.learner.optimizer,
        spambase.learner.learning_rate,
        spambase.learner.batch_size,
    ) == ("sgd", 0.1, 32)
    assert (mnist.model.name, mnist.learner.optimizer, mnist.learner.learning_rate, mnist.learner.weight_decay) == (
        "lenet5", "adam", 0.001, 0.01,
    )  # fmt: skip


def test_the_suite_reproduction_has_every_published_experiment():
    rows = defaultdict(set)
    for one in suites.load("reproduction", only=["*-s1"]).experiments:
        rows[one.labels["algorithm"]].add(one.labels["case"])
    crashes, churn = {"crash20", "crash30", "crash40", "crash50"}, {"churn10", "churn20", "churn30"}
    assert rows["heal"] >= crashes | churn | {
        "hub",
        "hubs",
        "decay0",
        "decay.001",
        "h1",
        "h25",
        "h7-half",
    }
    assert rows["fedlay"] == crashes | churn | {"common"} and rows["chord"] == {"common", "crash20"}
    assert (
        rows["gossip"]
        == rows["epidemic"] | {"independent"}
        == crashes | churn | {"common", "independent"}
    )
    assert rows["federated"] == {"common", "independent", "decay0", "decay.001", "hubs"} and rows[
        "gaia"
    ] >= {"workers20", "hubs"}


@functools.cache
def suite_of_this_name(name: str) -> suites.Suite:
    return suites.load(str(ROOT / name) if "/" in name else name)


@pytest.mark.parametrize("name", ["S", "jobs/pitch.toml"])
def test_in_crashes_of_hubs_all_algorithms_lose_equally_many_nodes_in_the_same_cycle(
    name,
):
    struck = [
        one for one in suite_of_this_name(name).experiments if one.labels["scenario"] == "hubs"
    ]
    plans, seeds = defaultdict(set), defaultdict(list)
    for one in struck:
        (event,) = one.config.fault_events()
        plans[one.labels.get("task")].add((event.cycle, event.hubs, event.dose))
        seeds[one.labels.get("task"), one.labels["algorithm"]].append(one.config.run.seed)
        assert (
            one.config.run.cycles // 2 == event.cycle
            and event.dose >= one.config.elevator.hub_count
        )
    assert all(len(found) == 1 for found in plans.values()) and set(map(tuple, seeds.values())) == {
        (1, 2, 3)
    }
    fault_free = {
        (*one.labels.values(),)
        for one in suite_of_this_name(name).experiments
        if one.labels["scenario"] == "none"
    }
    assert fault_free >= {
        tuple("none" if label == "hubs" else label for label in one.labels.values())
        for one in struck
    }


def test_suite_s_has_every_published_algorithm_and_fits_the_job_array():
    suite = suite_of_this_name("S")
    found = {
        (one.config.run.algorithm, bool(one.config.fault_events())) for one in suite.experiments
    }
    # the suite `networks` has these
    published = set(drawn.ALGORITHM_NAMES) - {
        "fedasync",
        "fedavg",
        "fedbuff",
        "adpsgd",
        "diloco",
        "gasloc",
        "heal-diloco",
        "heal-fast",
        "federated-standby",
        "diloco-standby",
        "allreduce",
        "butterfly",
        "noloco",
        "sparta",
        "sgp",
        "gradient-tracking",
        "one-peer",
        "base-k",
        "relaysum",
    }
    assert found == {*itertools.product(published, (True, False)), ("central", False)}
    assert len(suite.experiments) <= 100, "jobs/slurm/array.sh"


@pytest.mark.parametrize(
    ("algorithm", "low", "high"),
    [("federated", 0.1, 0.3), ("heal", 0.5, 0.7), ("heal+", 0.7, 0.9)],
)
def test_suite_s_shows_that_heal_survives_crashes_that_federated_does_not(algorithm, low, high):
    """Two labels per node, and five of 20 nodes die half-way. Three seeds give 0.21 to 0.24 for
    federated, 0.59 to 0.63 for heal, and 0.75 to 0.81 for heal+.
    """
    (one,) = suites.load("S", only=[f"skewed-{algorithm}-hubs-s1"]).experiments
    run = simulate_config(one.config)
    print(algorithm, [f"{value:.3f}" for value in run.accuracy()])
    assert run.column("alive")[-1].sum() == 15 and low < run.accuracy()[-1] < high


# The command line.


def test_the_option_list_shows_experiments_and_their_states(tmp_path):
    done = healmpi("suite", written(tmp_path), "--list", cwd=tmp_path)
    assert done.code == 0 and done.err == ""
    assert [line.split() for line in done.out.splitlines()][:2] == [
        ["heal-none-s1", "open"],
        ["heal-half-s1", "open"],
    ]
    assert not list(tmp_path.glob("*.h5"))


def test_the_memory_of_a_run_is_freed_before_the_next_one(tmp_path):
    def alive():
        gc.unfreeze()  # get_objects leaves out what the suite has frozen
        found = [one for one in gc.get_objects() if issubclass(type(one), (Host, Dataset))]
        gc.freeze()
        return found

    of_other_tests = alive()
    suite = suites.load(written(tmp_path), only=["heal-*"])
    outcomes = run_suite.run(suite, Ranks(), tmp_path / "out", force=False, limits=Limits(None))
    assert len(outcomes) == 4 and not any(one.failure for one in outcomes)
    assert {id(one) for one in alive()} <= {id(one) for one in of_other_tests}


def test_a_results_file_that_cannot_be_read_at_the_end_counts_as_failed(tmp_path):
    outcomes = [Outcome(one) for one in suites.load(written(tmp_path)).experiments[:1]]
    result_path(outcomes[0].experiment, tmp_path).write_text("no HDF5")
    (row,) = summarise(outcomes, tmp_path)
    assert (row.runs, row.failed, row.invalid) == (1, 1, 0) and "is not an HDF5 file" in outcomes[
        0
    ].failure


def test_the_median_of_some_runs_is_shown_with_their_number():
    rows = [Row("heal", 3, 0, 0, 0, {"score": [0.8, 0.9, 0.95], "0.85": [7.0, 9.0]})]
    last = table(rows).splitlines()[-1]
    assert (
        "8(2)" in table(rows)
        and "medians" in table(rows)
        and last == "in brackets: number of runs that reached the target"
    )
    rows[0].figures["0.85"].append(9.0)
    assert "brackets" not in table(rows)


def test_two_processes_share_a_suite_and_a_repetition_runs_nothing_again(tmp_path):
    command = [python(), "-m", "healmpi", "suite", written(tmp_path), "-o", "out/tiny"]
    processes = [start_forked(command, tmp_path) for _ in range(2)]
    both = [finish(process, 280) for process in processes]
    for one in both:
        assert one.code == 0, one
        assert "8 experiments: " in one.out and ", 0 invalid, 0 failed" in one.out, one
    complete = [one for one in both if "8 experiments: 8 valid" in one.out]
    assert complete, "the last process prints the whole table"
    done = complete[0]
    assert "8 experiments: 8 valid, 0 invalid, 0 failed" in done.out.splitlines()[-1]
    lines = done.out.splitlines()
    row = next(line for line in lines if line.startswith("heal-half"))
    assert " sd " in row and row.split()[1] == "2", "seeds are combined in one row"
    assert max(map(len, lines)) <= 80
    files = sorted((tmp_path / "out/tiny").iterdir())
    assert [path.name for path in files] == sorted(
        f"{one.name}.h5" for one in suites.load(str(tmp_path / "tiny.toml")).experiments
    )
    times = [path.stat().st_mtime_ns for path in files]

    again = healmpi("suite", written(tmp_path), "-o", "out/tiny", cwd=tmp_path)
    assert again.code == 0 and "8 of them done already" in again.out
    assert [path.stat().st_mtime_ns for path in files] == times, "no experiment was repeated"
    assert (
        healmpi("suite", written(tmp_path), "--list", "-o", "out/tiny", cwd=tmp_path).out.count(
            "done"
        )
        == 8
    )

    changed = written(tmp_path, TINY.replace("cycles = 3", "cycles = 4"))
    refused = healmpi("suite", changed, "-o", "out/tiny", cwd=tmp_path)
    assert (
        refused.code == 2
        and "run.cycles was 3 but is now 4" in refused.err
        and "--force" in refused.err
    )
    assert [path.stat().st_mtime_ns for path in files] == times
    forced = healmpi(
        "suite", changed, "-o", "out/tiny", "--force", "--only", "ring-none-s1", cwd=tmp_path
    )
    assert forced.code == 0 and forced.out.splitlines()[-1].startswith("1 experiments: 1 valid")


@pytest.mark.parametrize(
    "arguments, words",
    [
        (["nothing.toml", "-o", "x"], ["SUITE", "nothing.toml", "S, W"]),
        (["S"], ["-o", "folder for the results"]),
        (["S", "-o", "file"], ["-o", "file", "folder"]),
        (
            ["S", "-o", "x", "--set", "run.cycles=0"],
            ["spambase-federated-none-s1: run.cycles", "0", "at least 1"],
        ),
    ],
)
def test_usage_errors_end_with_code_2(tmp_path, arguments, words):
    (tmp_path / "file").write_text("")
    done = healmpi("suite", *arguments, cwd=tmp_path)
    assert (
        done.code == 2
        and len(done.err.splitlines()) == 1
        and all(word in done.err for word in words)
    ), done.err
    assert not (tmp_path / "x").exists()


def test_a_data_file_that_cannot_be_used_is_reported_once(tmp_path):
    (tmp_path / "bad.csv").write_text("a,b,label\n1,2,0\n1,2\n")
    bad = '[axes.file.bad.data]\nfile = "bad.csv"\ndataset = "csv"\n'
    text = written(tmp_path, TINY.replace("samples = 60\n", "") + bad)
    done = healmpi("suite", text, "-o", "out", cwd=tmp_path)
    assert (
        done.code == 2 and done.err.count("line 3 has 2 columns") == 1 and "bad.csv" not in done.out
    )
    assert "none of the 8 experiments could start" in done.err
    text = written(tmp_path, TINY.replace("samples = 60\n", "") + bad + "[axes.file.good]\n")
    done = healmpi("suite", text, "-o", "out", "--only", "heal-none-*-s1", cwd=tmp_path)
    assert (
        done.code == 1
        and done.err.count("line 3 has 2 columns") == 1
        and done.out.count("line 3 has 2 columns") == 1
    )
    assert done.out.splitlines()[-1] == "2 experiments: 1 valid, 0 invalid, 1 failed"


def fatal_suite(folder: Path) -> str:
    """Write a suite whose model can kill its process."""
    shutil.copy(ROOT / "tests/support/extensions/fatal.py", folder)
    text = TINY.replace('"logistic"', '"custom"\nfactory = "fatal:make"')
    return written(folder, text.replace("seed = [1, 2]", "seed = [1]"))


@pytest.fixture(scope="module")
def uninterrupted(tmp_path_factory) -> Path:
    """Return the folder with results of that suite in one process that is not killed."""
    folder = tmp_path_factory.mktemp("uninterrupted")
    done = healmpi("suite", fatal_suite(folder), "-o", "out", "--only", "*-half-s1", cwd=folder)
    assert done.code == 0, done
    return folder / "out"


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", FLAVOURS)
def test_a_killed_suite_continues_where_it_stopped(flavour, tmp_path, uninterrupted):
    """The ranks are killed in the second of four experiments. The files equal those of an
    uninterrupted suite, and finished experiments are not repeated.
    """
    command = ["suite", fatal_suite(tmp_path), "-o", "killed", "--spread", "always"]
    first = tmp_path / "killed" / "heal-none-s1.h5"
    (tmp_path / "armed").write_text(str(first))
    killed = healmpi_mpi(flavour, 2, *command, cwd=tmp_path)
    assert killed.code not in (None, 0) and "Traceback" not in killed.err, killed
    parts = PartsFolder(tmp_path / "killed" / "heal-half-s1.h5")
    wait_until(lambda: not parts.is_running(), 280, "all ranks have ended")
    assert list((tmp_path / "killed").glob("*.h5")) == [first]
    written_at = first.stat().st_mtime_ns

    (tmp_path / "armed").unlink()
    resumed = healmpi_mpi(flavour, 2, *command, cwd=tmp_path)
    assert resumed.code == 0, resumed.err
    assert "1 of them done already" in resumed.out and "4 valid" in resumed.out
    assert first.stat().st_mtime_ns == written_at
    assert not list((tmp_path / "killed").glob("*.parts"))
    for name in ("heal-half-s1", "ring-half-s1"):
        assert digests(tmp_path / f"killed/{name}.h5") == digests(uninterrupted / f"{name}.h5")


@pytest.mark.mpi
def test_a_killed_suite_of_whole_runs_continues_and_leaves_only_results(tmp_path, uninterrupted):
    command = ["suite", fatal_suite(tmp_path), "-o", "killed", "--seeds", "1", "2"]
    (tmp_path / "armed").write_text(str(tmp_path / "killed" / "ring-none-s1.h5"))
    killed = healmpi_mpi("openmpi", 2, *command, cwd=tmp_path)
    assert killed.code not in (None, 0) and list((tmp_path / "killed").glob(".taken-*")), killed
    begun = [PartsFolder(PartsFolder.owner(path)) for path in (tmp_path / "killed").glob("*.parts")]
    wait_until(lambda: not any(parts.is_running() for parts in begun), 280, "all ranks have ended")

    (tmp_path / "armed").unlink()
    resumed = healmpi_mpi("openmpi", 2, *command, cwd=tmp_path)
    assert resumed.code == 0 and "8 valid" in resumed.out, resumed
    assert [path.suffix for path in (tmp_path / "killed").iterdir()] == 8 * [".h5"]
    for name in ("heal-half-s1", "ring-half-s1"):
        assert digests(tmp_path / f"killed/{name}.h5") == digests(uninterrupted / f"{name}.h5")


def test_a_suite_keeps_the_parts_of_a_longer_run_that_was_killed(tmp_path):
    suite = ["suite", written(tmp_path), "--only", "ring-none-s1", "-o", "out"]
    assert healmpi(*suite, cwd=tmp_path).code == 0
    longer = ["--set", "run.cycles=100000", "--set", "results.flush_every=1"]
    run = [python(), "-m", "healmpi", "run", *longer, "-o", "out/ring-none-s1.h5", "--force"]
    process = start_forked([*run, "--set", "data.dataset=synthetic"], tmp_path)
    parts = PartsFolder(tmp_path / "out" / "ring-none-s1.h5")
    wait_until(lambda: parts.parts() != [], 280, "it has written a part")
    process.kill()
    finish(process, 280)
    wait_until(lambda: not parts.is_running(), 280, "it has ended")
    assert healmpi(*suite, cwd=tmp_path).code == 0
    assert len(parts.parts()) == 1


def digests(path: Path) -> list[bytes]:
    with h5py.File(path) as file:
        return file["models/sha256"][:].tolist()


BROKEN = """
import torch

class Sometimes(torch.nn.Linear):
    def forward(self, x):
        if torch.is_grad_enabled() and float(x.flatten()[0]) == BAD:
            raise RuntimeError("bad batch")
        return super().forward(x)

def make(shape, classes):
    return Sometimes(shape[0], classes)
"""


@pytest.mark.mpi
@pytest.mark.parametrize("flavour", FLAVOURS)
def test_an_experiment_that_fails_on_one_rank_does_not_stop_the_rest(flavour, tmp_path):
    """One node has the sample for which the model raises an error in the middle of training."""
    chosen = (
        Config.load(None, ["run.nodes=6", "data.dataset=synthetic", "data.samples=60"])
        .resolve()
        .chosen
    )
    data = chosen.data.load(1)
    bad = data.scaled(data.train_x[chosen.partition.parts(data, 6, 1)[5][:1]])[0, 0]
    (tmp_path / "sometimes.py").write_text(BROKEN.replace("BAD", repr(float(bad))))
    custom = (
        '[axes.net.sound]\n[axes.net.broken.model]\nname = "custom"\nfactory = "sometimes:make"\n'
    )
    text = TINY.replace("seed = [1, 2]", "seed = [1]") + custom
    text += "[axes.net.broken.learner]\nbatch_size = 1\n"
    arguments = ["suite", written(tmp_path, text), "-o", tmp_path / "out", "--only", "*-none-*"]
    done = healmpi_mpi(flavour, 3, *arguments, "--spread", "always", cwd=tmp_path)
    assert done.code == 1, (done.code, done.out, done.err)
    assert "heal-none-broken" in done.out and "rank 2: RuntimeError: bad batch" in done.out
    assert done.out.splitlines()[-1] == "4 experiments: 2 valid, 0 invalid, 2 failed"
    assert (tmp_path / "out/ring-none-sound-s1.h5").exists() and not (
        tmp_path / "out/ring-none-broken-s1.h5"
    ).exists()
    assert "bad batch" in done.err and "Traceback" in done.err, (
        "the traceback shows where the error occurred"
    )


def test_a_single_run_that_fails_in_the_model_returns_exit_code_1(tmp_path):
    (tmp_path / "sometimes.py").write_text(BROKEN.replace("== BAD", "> 1.5"))
    done = healmpi(
        "run", "--set", "model.name=custom", "--set", "model.factory=sometimes:make", "--set", "data.dataset=synthetic", "-o", "x.h5",
        cwd=tmp_path,
    )  # fmt: skip
    assert (
        done.code == 1
        and "healmpi: the run has failed: rank 0: RuntimeError: bad batch" in done.err
    )


PAIR = (
    "[base.run]\n"
    "nodes = 6\n"
    "cycles = 3\n"
    "[base.data]\n"
    "dataset = 'synthetic'\n"
    "[axes]\n"
    "algorithm = ['heal', 'ring']\n"
    "seed = [1, 2, 3]\n"
)


def test_an_experiment_running_elsewhere_is_skipped_and_resumed_later(tmp_path):
    (tmp_path / "s.toml").write_text(PAIR)
    command, parts = (
        ["suite", "s.toml", "-o", "out", "--only", "*-s1"],
        PartsFolder(tmp_path / "out/heal-s1.h5"),
    )
    parts.path.mkdir(parents=True)
    with parts.hold():
        done = healmpi(*command, cwd=tmp_path)
    assert (
        done.code == 0
        and "2 experiments: 1 valid, 0 invalid, 0 failed, 1 running elsewhere" in done.out
    ), done
    assert "1 running elsewhere" in next(
        line for line in done.out.splitlines() if line.startswith("heal")
    )
    again = healmpi(*command, cwd=tmp_path)
    assert again.code == 0 and "2 experiments: 2 valid, 0 invalid, 0 failed\n" in again.out


def test_a_suite_reports_a_changed_configuration_of_a_finished_run(tmp_path):
    (tmp_path / "s.toml").write_text(PAIR)
    command = ["suite", "s.toml", "-o", "out", "--only", "ring-s1"]
    assert healmpi(*command, cwd=tmp_path).code == 0
    assert (
        "1 of them done already"
        in healmpi(*command, "--set", "limits.step_timeout_s=9", cwd=tmp_path).out
    )
    refused = healmpi(*command, "--set", "learner.learning_rate=0.5", cwd=tmp_path)
    assert (
        refused.code == 2
        and (
            "ring-s1.h5 belongs to another run: learner.learning_rate was 0.001 but is now 0.5; "
            "--force"
        )
        in refused.err
    )
