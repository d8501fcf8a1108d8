"""Simulated time learns what lockstep learns, and gives the same bits on any number of ranks."""

import random
from dataclasses import fields

import numpy as np
import pytest
from support.launch import healmpi, healmpi_mpi, sets
from support.results.compare import assert_same, assert_same_on_ranks, tables
from support.runs import drawn
from support.runs.simulate import bits, execute, simulate, simulate_config

from healmpi.cli import dispatch
from healmpi.config.configuration import Config
from healmpi.messages import HEADER_BYTES

CRASHES = (
    'faults.plan=[{cycle = 4, hubs = "one", point = "in_reduction"}, {cycle = 5, nodes = [6, 7], point = "after_send"}, '
    '{kind = "churn", cycle = 6, fraction = 0.3}]'
)
TWELVE = [
    "run.nodes=12", "run.cycles=8", "topology.view_size=5", "elevator.hub_count=3", "data.dataset=synthetic", "data.samples=300",
    "model.name=logistic", "rule.group_attempts=2", "clock.kind=virtual",
]  # fmt: skip
BURSTS = ["network.loss=0.05", "network.gemodel=[0.1, 0.5, 0.8, 0.0]"]

RUNS = [
    *([*TWELVE, f"network.profile={profile}", f"run.algorithm={name}", "compute.profile=phones", CRASHES]
      for profile, names in (("aws", drawn.ALGORITHM_NAMES), ("phones", ("heal", "epidemic")), ("lan", ("heal", "gossip")), ("none",
      ("heal",))) for name in names),
    *([*TWELVE, "network.profile=aws", "clock.phases=random", *BURSTS, f"run.algorithm={name}", "compute.profile=stragglers",
       "faults.loss_fraction=0.1", CRASHES] for name in ("heal", "gossip", "federated")),
    [*TWELVE, "network.profile=phones", "model.name=mlp", "compute.profile=stragglers", CRASHES],
    [*TWELVE, "network.profile=aws", "rule.hub_exchange=p2p", CRASHES],
    [*TWELVE, "network.profile=peers", "run.algorithm=elevator", "clock.phases=random", "elevator.misses=2"],
    *(["run.nodes=10", "run.cycles=3", "data.dataset=mnist10k", "learner.local_steps=3", "clock.kind=virtual", "clock.phases=random",
       "network.profile=aws", "compute.profile=stragglers", "evaluation.every=3", f"run.algorithm={name}"] for name in ("heal", "ring")),
]  # fmt: skip
"""All kinds of networks, machines and faults, a model of 0.2 MB that occupies links for a while,
and one that ranks train while they wait.
"""


# Comparison with lockstep.


def digests(overrides, *more: str, direct: bool = True) -> list[str]:
    return simulate_config(
        Config.load(None, [*overrides, *more]).resolve(), direct
    ).host.population.digests()


@pytest.mark.parametrize("name", drawn.ALGORITHM_NAMES)
def test_without_a_network_every_algorithm_learns_what_it_learns_in_lockstep(name):
    """The latency is one tick, training takes no time, and all nodes start their cycles
    together.
    """
    overrides = drawn.of_algorithm(3, name)
    expected = digests(overrides)
    # Each message has its own time, as on several ranks. A test below compares this with the fast path.
    assert digests(overrides, "clock.kind=virtual", direct=False) == expected


@pytest.mark.parametrize("number", range(6))
def test_without_a_network_every_algorithm_gives_the_same_results_under_faults(number):
    for overrides in (drawn.overrides(number), drawn.pair(number)):
        assert digests(overrides) == digests(overrides, "clock.kind=virtual", direct=False), (
            overrides
        )


@pytest.mark.parametrize("name", drawn.ALGORITHM_NAMES)
def test_periods_without_durations_give_the_same_tables_when_computed_in_lockstep(name):
    overrides = [
        *drawn.TINY,
        "run.nodes=10",
        "run.cycles=6",
        f"run.algorithm={name}",
        "clock.kind=virtual",
        "run.warmup_cycles=2",
        CRASHES,
    ]
    one, other = (
        simulate_config(Config.load(None, overrides).resolve(), direct) for direct in (True, False)
    )
    for mine, theirs in zip(one.rows, other.rows, strict=True):
        for column, values in ((field.name, getattr(mine, field.name)) for field in fields(mine)):
            if column == "simulated":
                assert all(
                    np.array_equal(values[key], theirs.simulated[key], equal_nan=True)
                    for key in values
                ), mine.cycle
            elif column != "seconds":
                np.testing.assert_array_equal(
                    values, getattr(theirs, column), f"{column} of cycle {mine.cycle}"
                )


# Any number of ranks, and interrupted runs.


@pytest.fixture(scope="module")
def alone() -> list[dict]:
    return [*map(bits, RUNS)]


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 2), ("mpich", 3)])
def test_simulated_time_gives_the_same_bits_on_any_number_of_ranks(flavour, ranks, alone, tmp_path):
    assert_same_on_ranks(flavour, ranks, RUNS, alone, tmp_path)


@pytest.mark.parametrize("number", range(0, len(RUNS), 4))
def test_a_resumed_run_continues_with_messages_and_trainings_in_progress(number, alone):
    assert_same(alone[number], bits(RUNS[number], stops=[2, 4, 5]), str(RUNS[number]))


@pytest.mark.mpi
def test_resumed_ranks_continue_with_messages_between_them(tmp_path):
    run = ["run", *sets(*RUNS[0]), "--resume", "-o"]
    codes = []
    for _ in range(2):
        (tmp_path / "part.h5.stop").touch()
        codes.append(healmpi_mpi("openmpi", 3, *run, "part.h5", cwd=tmp_path).code)
    (tmp_path / "part.h5.stop").unlink()
    codes += [
        healmpi_mpi("openmpi", 3, *run, name, cwd=tmp_path).code for name in ("part.h5", "whole.h5")
    ]
    assert codes == [75, 75, 0, 0]
    assert_same(tables(tmp_path / "whole.h5"), tables(tmp_path / "part.h5"), "stopped twice")


# Complete runs.


def test_a_hubs_uplink_bounds_its_round():
    """A server answers 11 clients one after another. At 8 Mbit/s this takes 11 times as long as one
    answer.
    """
    overrides = [
        *TWELVE, "run.algorithm=federated", "run.cycles=3", "model.name=mlp", "network.profile=uniform", "network.rate_mbit=80",
        "results.audit=off", "clock.period_s=1",
    ]  # fmt: skip
    run = simulate_config(Config.load(None, overrides).resolve())
    model = (HEADER_BYTES + 4 * run.learner.size) / 10  # in microseconds
    for row in run.rows:
        up, down, ends = (row.simulated[name] for name in ("uplink_s", "downlink_s", "end_s"))
        assert (
            up[0] == pytest.approx(11 * model / 1e6, rel=1e-3) == down[0]
            and up[1] == pytest.approx(model / 1e6, rel=1e-3) == down[1]
        )
        assert np.ptp(ends[1:]) == pytest.approx(10 * model / 1e6, rel=1e-3), (
            "the last client gets its answer ten transmissions after the first"
        )


def test_the_age_of_merged_models_is_their_travel_time():
    run = simulate_config(
        Config.load(
            None,
            [*TWELVE, "run.algorithm=federated", "network.profile=uniform", "clock.period_s=1"],
        ).resolve()
    )
    ages = np.array([row.simulated["age_s"] for row in run.rows])
    assert ages[:, 1:] == pytest.approx(0.01) and ages[:, 0] == pytest.approx(0.01, abs=0.05)


@pytest.mark.parametrize("number", range(9))
def test_random_runs_in_simulated_time_are_valid(number, tmp_path):
    rng = random.Random(number)
    overrides = [
        drawn.overrides,
        drawn.pair,
        lambda one: drawn.of_algorithm(one, rng.choice(drawn.ALGORITHM_NAMES)),
    ][number % 3](number)
    path = execute([*overrides, *drawn.simulated(rng)], tmp_path / "out.h5")
    assert dispatch.main(["verify", str(path)]) == 0
    assert tables(path)["cycles/time_s"][-1] > 0 and verdict(path) == "VALID"


def verdict(path) -> str:
    import h5py

    with h5py.File(path) as file:
        return f"{file['summary'].attrs['verdict']}{' '.join(file['summary'].attrs['reasons'])}"


@pytest.mark.parametrize(
    ("settings", "sentence"),
    [
        (
            ("network.profile=aws", "clock.period_s=0.5"),
            "clock.period_s = 0.5 is not allowed: expected 0, or more than 0.8324 seconds, the duration of an overlay step",
        ),
        (
            ("clock.period_s=1e6", "run.cycles=300"),
            "clock.period_s = 1000000.0 is not allowed: at most",
        ),
        (
            ("network.profile=aws", "network.latency_ms=5"),
            "network.latency_ms = 5.0 is not allowed: expected 10.0 unless network.profile is 'uniform'",
        ),
        (
            ("compute.sample_ms=5",),
            "compute.sample_ms = 5.0 is not allowed: expected 0.0 unless compute.profile is 'uniform'",
        ),
        (
            ("network.profile=uniform", "network.rate_mbit=1e-9"),
            "network.rate_mbit = 1e-09 is not allowed: expected 0, or at least 1e-06",
        ),
    ],
)
def test_options_without_effect_or_with_endless_runs_are_rejected(settings, sentence, tmp_path):
    done = healmpi("run", *sets("clock.kind=virtual", *settings), "-o", "x.h5", cwd=tmp_path)
    assert done.code == 2 and sentence in " ".join(done.err.split()), done.err


@pytest.mark.parametrize(
    "override", ["network.profile=aws", "compute.profile=phones", "clock.phases=random"]
)
def test_a_network_profile_is_rejected_in_lockstep(override, tmp_path):
    done = healmpi("run", "--dry-run", *sets(override), "-o", "x.h5", cwd=tmp_path)
    assert done.code == 2 and "unless clock.kind is 'simulated'" in " ".join(done.err.split())


@pytest.mark.parametrize("network", ["none", "lan"])
def test_with_a_slack_a_dead_leader_is_given_up_after_two_longer_round_trips(network):
    def cycles_without_hubs(slack_ms):
        run = simulate(
            *drawn.TINY,
            *("run.algorithm=heal-fast", "run.nodes=8", "run.cycles=40", "topology.most_hubs=2"),
            *("clock.kind=virtual", "clock.period_s=1", f"network.profile={network}"),
            *(f"clock.slack_ms={slack_ms}", "faults.crash_hubs=all", "faults.crash_cycle=15"),
        )
        has_hubs = run.column("is_hub")[14:].any(axis=1)
        assert has_hubs[-1]
        return (~has_hubs).sum()

    assert cycles_without_hubs(0) <= 1
    assert cycles_without_hubs(1000) >= 4
