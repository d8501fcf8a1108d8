"""Churn has its rate, equal seconds give equal faults, and no single run lacks its fault or skew."""

from dataclasses import replace
from pathlib import Path

import h5py
import pytest
from support.launch import sets
from support.results.compare import assert_same, tables
from support.runs import drawn
from support.runs.simulate import execute, simulate, until

from healmpi import Experiment, Suite, UsageError
from healmpi.cli import dispatch
from healmpi.config.configuration import Config, overridden
from healmpi.results import info

SMALL = [*drawn.TINY, "run.nodes=8"]
OVERLAY = ["run.algorithm=elevator", "run.nodes=24"]
TIMED = ["clock.kind=simulated", "run.seconds=60"]


def cycles_of(run, kind: str) -> list[int]:
    return [fault.cycle for fault in run.faults if fault.kind == kind]


def resolved(*options: str) -> Config:
    return Config.load(None, options).resolve()


# The rate of churn.


@pytest.mark.parametrize(("fraction", "total"), [(0.02, 24), (0.06, 72), (0.1, 120), (0.125, 150)])
def test_churn_has_its_rate_until_the_end(fraction, total):
    """Cycles 10 to 59 are 50 turns."""
    run = simulate(*OVERLAY, "run.cycles=59", f"faults.churn_fraction={fraction}")
    cycles = cycles_of(run, "churn")
    assert len(run.faults) == len(cycles) == total
    assert min(cycles) in (10, 11) and max(cycles) in (58, 59)
    assert all(abs(cycles.count(cycle) - 24 * fraction) < 1 for cycle in range(10, 60))


def test_the_rate_of_churn_is_that_of_the_nodes_that_a_crash_has_left():
    plan = "[{nodes=[0,1,2,3]}, {kind='churn', cycle=2, last_cycle=51, fraction=0.02}]"
    run = simulate(*OVERLAY, "run.cycles=51", f"faults.plan={plan}")
    assert len(cycles_of(run, "churn")) == 20


def test_rounding_counts_in_the_hash_only_where_it_can_change_the_run():
    def is_alike(fraction: float) -> bool:
        churn = [*OVERLAY, f"faults.churn_fraction={fraction}"]
        return resolved(*churn).hash() == resolved(*churn, "faults.churn_rounding=each").hash()

    assert is_alike(0.125) and not is_alike(0.1)


# Seconds.

ALL_KINDS = [
    "faults.crash_nodes=[0]",
    "faults.partition_cut=halves",
    "faults.loss_fraction=0.01",
    "faults.byzantine_nodes=[1]",
]


@pytest.mark.parametrize(("period_s", "cycle"), [(1, 19), (2, 10), (9, 3)])
def test_default_faults_come_at_the_same_second_with_any_period(period_s, cycle):
    run = simulate(*OVERLAY, *TIMED, f"clock.period_s={period_s}", *ALL_KINDS)
    assert cycles_of(run, "crash") == cycles_of(run, "partition") == [cycle]  # at 18 s
    assert cycles_of(run, "loss") == cycles_of(run, "byzantine") == [1]
    (partition,) = (one for one in run.config.fault_events() if one.kind == "partition")
    assert (partition.at_s, partition.until_s) == (18, 40)


@pytest.mark.parametrize("period_s", [0.7, 2, 8, 11, 20])
def test_default_churn_has_the_same_total_with_any_period(period_s):
    """5 % of 24 nodes at 18, 20, ... 58 s are 25.2 nodes."""
    run = simulate(*OVERLAY, *TIMED, f"clock.period_s={period_s}", "faults.churn_fraction=0.05")
    begins = [period_s * (cycle - 1) for cycle in cycles_of(run, "churn")]
    assert len(begins) == 25
    assert abs(begins[0] - 18) <= period_s / 2 and abs(begins[-1] - 58) <= period_s


@pytest.mark.parametrize(
    ("options", "crash", "restart"),
    [
        (["faults.crash_cycle=10", "faults.crash_restart_after=3"], 10, 13),
        (["faults.crash_restart_after_s=6"], 19, 25),
        (["faults.crash_cycle=5", "faults.crash_restart_after=2", "faults.cycle_s=3"], 13, 19),
    ],
)
def test_given_cycles_are_those_of_the_run_unless_their_seconds_are_given(options, crash, restart):
    run = simulate(*OVERLAY, *TIMED, "clock.period_s=1", "faults.crash_nodes=[0]", *options)
    assert (cycles_of(run, "crash"), cycles_of(run, "restart")) == ([crash], [restart])


@pytest.mark.parametrize(
    "former", [[], ["faults.cycle_s=0", "faults.churn_rounding=each", "faults.churn_last_cycle=20"]]
)
def test_a_run_resumes_with_the_churn_that_it_began_with(former, tmp_path):
    """The stopped run has had the former values as its defaults."""
    job = [*SMALL, *TIMED, "clock.period_s=2.5", "faults.churn_fraction=0.1"]
    with pytest.MonkeyPatch.context() as patch:
        load = Config.load
        patch.setattr(Config, "load", lambda *how: replace(load(*how), given=load(None, job).given))
        out = until([*job, *former], tmp_path / "a.h5", 12)
    assert dispatch.main(["run", *sets(*job), "--resume", "-o", str(out)]) == 0
    assert_same(tables(out), tables(execute([*job, *former], tmp_path / "b.h5")), "resumed")


def race(folder: Path, faults: dict, periods=(5.0, 10.0)) -> None:
    base = {"run.algorithm": "elevator", "run.nodes": 8, "clock.kind": "simulated"}
    base |= {"run.seconds": 30.0, "faults": faults}
    Suite({"base": base, "axes": {"clock.period_s": [*periods]}}).run(folder, progress=False)


@pytest.mark.parametrize(
    "faults",
    [
        {"crash_nodes": [1], "crash_cycle": 2},
        {"crash_nodes": [1], "crash_restart_after": 1},
        {"loss_fraction": 0.1, "loss_last_cycle": 2},
        {"plan": [{"kind": "churn", "last_cycle": 3, "fraction": 0.25}]},
        {"plan": [{"nodes": [1], "at_s": 10.0, "restart_after": 1}]},
    ],
)
def test_a_suite_of_equal_seconds_refuses_cycles_of_unlike_lengths(faults, tmp_path):
    with pytest.raises(UsageError, match=r"given in cycles.* 5 s in .* 10 s in .*in seconds"):
        race(tmp_path, faults)
    assert not [*tmp_path.glob("*.h5")]


@pytest.mark.parametrize(
    ("faults", "periods"),
    [
        ({"crash_nodes": [1]}, (5.0, 10.0)),
        ({"crash_nodes": [1], "crash_cycle": 2}, (10.0, 10.1)),
        ({"plan": [{"kind": "loss", "fraction": 0.1, "last_cycle": 1000}]}, (5.0, 10.0)),
    ],
)
def test_a_suite_runs_if_its_faults_come_at_the_same_seconds(faults, periods, tmp_path):
    race(tmp_path, faults, periods)
    assert len([*tmp_path.glob("*.h5")]) == 2


# Refusals.


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ("data.alpha=0.3", "data.alpha = 0.3 .*'dirichlet'"),
        ("data.alpha=0.5", "data.alpha = 0.5 .*'dirichlet'"),
        ("data.partition=shards data.alpha=0.3", "data.alpha = 0.3 .*'dirichlet'"),
        ("data.shards_per_node=1", "data.shards_per_node = 1 .*'shards'"),
        ("faults.crash_fraction=0.05", "crash_fraction = 0.05 .*8 nodes is rounded to none"),
        ("faults.byzantine_fraction=0.05", "byzantine_fraction = 0.05 .*rounded to none"),
        ("faults.churn_fraction=0.01", "churn_fraction = 0.01 .*rounded to none"),
        ("faults.crash_cycle=3", "crash_cycle = 3 .*faults.crash_fraction"),
        ("faults.byzantine_behaviour=noise", "behaviour = 'noise' .*faults.byzantine_fraction"),
        ("faults.partition_first_cycle=3", "first_cycle = 3 .*faults.partition_cut"),
        ("run.algorithm=gossip faults.crash_hubs=all", "crash_hubs = 'all' .*has no hubs"),
        ("run.algorithm=ring faults.byzantine_nodes=[1]", "behaviour = 'collude' .*only the views"),
        (
            "run.algorithm=custom topology.name=ring rule.name=isolated faults.partition_cut=halves",
            "cut = 'halves' .*no messages",
        ),
        ("run.algorithm=central run.nodes=1 faults.crash_nodes=[0]", "crash_nodes .*hit no node"),
        (
            "run.algorithm=federated faults.crash_nodes=[0] faults.spare_hubs=true",
            "crash_nodes .*only servers",
        ),
        (
            "clock.kind=simulated run.seconds=9 faults.plan=[{nodes=[1],at_s=9}]",
            r"plan\[0\].at_s = 9.0 .*ends earlier",
        ),
        (
            "clock.kind=simulated clock.period_s=2 faults.plan=[{nodes=[1],at_s=30}]",
            r"plan\[0\].at_s = 30.0 .*after 12 cycles of 2 s",
        ),
        (
            "clock.kind=simulated clock.period_s=2 run.seconds=9 faults.crash_nodes=[1] "
            "faults.crash_cycle=6",
            "crash_cycle = 6 .*after 5 cycles of 2 s",
        ),
    ],
)
def test_a_single_run_without_its_fault_or_skew_is_refused(options, words, tmp_path):
    experiment = Experiment(overridden({}, [*SMALL, "run.cycles=12", *options.split()]))
    with pytest.raises(UsageError, match=words):
        experiment.run(out=tmp_path / "a.h5", progress=False)
    assert not [*tmp_path.glob("a.h5*")]


@pytest.mark.parametrize(
    "options",
    [
        "faults.crash_cycle=3 faults.crash_hubs=none",
        "faults.churn_fraction=0.03",
        "run.algorithm=federated faults.byzantine_nodes=[0] faults.byzantine_behaviour=bloc+poison",
    ],
)
def test_a_fault_that_is_switched_off_or_partly_idle_is_not_refused(options):
    assert (
        dispatch.main(["run", *sets(*SMALL, "run.cycles=12", *options.split()), "--dry-run"]) == 0
    )


def test_a_stopped_run_without_its_fault_is_completed(tmp_path):
    job = [*SMALL, "run.cycles=12", "faults.crash_fraction=0.05"]
    out = until(job, tmp_path / "a.h5", 2)
    assert dispatch.main(["run", *sets(*job), "--resume", "-o", str(out)]) == 0


def test_the_summary_says_if_ids_were_reused(tmp_path):
    churn = "run.cycles=10", "faults.churn_fraction=0.25"
    out = execute([*SMALL, *churn, "run.algorithm=ring"], tmp_path / "a.h5")
    assert "25% churn 10-end (reused ids)" in info.describe(out)
    with h5py.File(out) as file:
        assert file["provenance"].attrs["newcomer_ids"] == "reused"
