"""Simulated time models networks and machines correctly, and gives the same bits on any ranks."""

import hashlib
import itertools
import math
import random
import statistics
from dataclasses import fields

import drawn
import numpy as np
import pytest
from compare import assert_same, assert_same_on_ranks, tables
from hypothesis import given
from hypothesis import strategies as st
from launch import ROOT, healmpi, healmpi_mpi, sets
from simulate import bits, execute, simulate_config

from healmpi.cli import dispatch
from healmpi.clocks.simulated.transport import TimedQueue
from healmpi.config.configuration import Config
from healmpi.messages import HEADER_BYTES, LOST, MODEL, Message
from healmpi.network import profiles
from healmpi.network.links import PACKET_BYTES, UP, Links
from healmpi.network.machines import Machines
from healmpi.network.profiles import Network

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
    # One process computes such a run in lockstep. On several ranks each message has its own time.
    for direct in (True, False):
        assert digests(overrides, "clock.kind=virtual", direct=direct) == expected, direct


@pytest.mark.parametrize("number", range(6))
def test_without_a_network_every_algorithm_gives_the_same_results_under_faults(number):
    for overrides in (drawn.overrides(number), drawn.pair(number)):
        assert digests(overrides) == digests(overrides, "clock.kind=virtual", direct=False), (
            overrides
        )


@pytest.mark.slow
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


@pytest.mark.slow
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


# Links.


def message(source: int, target: int, floats: int | None = None, number: int = 0) -> Message:
    return Message(
        MODEL,
        source,
        target,
        1,
        0,
        None if floats is None else np.zeros(floats, np.float32),
        number,
    )


def links(nodes: int = 4, **values) -> Links:
    """Return links between nodes of a single region, unless `values` say otherwise."""
    return Links(Network(**{"regions": ("r",), "latency_ms": ((1.0,),)} | values), nodes, 1)


networks = st.builds(
    lambda latency, jitter, kind, rate: Network(
        regions=("a", "b"), latency_ms=((0.5, latency), (latency, 1.0)), jitter_ms=jitter, jitter=kind, up_mbit=(rate, 2 * rate),
        down_mbit=(rate, 5.0)
    ),
    st.floats(0.001, 500), st.floats(0, 50), st.sampled_from(profiles.JITTERS), st.floats(0.5, 1000),
)  # fmt: skip
sendings = st.lists(
    st.tuples(
        st.integers(0, 10_000),
        st.integers(0, 3),
        st.integers(0, 3),
        st.sampled_from([0, 10, 1000, 50_000]),
    ),
    max_size=40,
)


@given(networks, sendings)
def test_messages_arrive_after_their_latency_and_in_the_order_of_the_uplink(described, sent):
    tried, last = Links(described, 4, 1), dict.fromkeys(range(4), 0)
    for tick, source, target, floats in sorted(sent):
        latency = described.latency_ms[source // 2][target // 2]
        due, _ = tried.send(tick, message(source, target, floats))
        assert due >= tick + profiles.ticks(latency) and due >= tick + tried.shortest(
            [range(2), range(2, 4)]
        ) * (source // 2 != target // 2)
        if 4 * floats > PACKET_BYTES:
            left = tried._free[UP][source]
            took = math.ceil((HEADER_BYTES + 4 * floats) / (described.up_mbit[source // 2] / 8))
            assert left == max(last[source], tick) + took and due >= left + profiles.ticks(
                latency
            ), "models are sent one after another"
            last[source] = left


@given(networks, sendings)
def test_a_downlink_receives_one_model_after_another(described, sent):
    tried, last = Links(described, 4, 1), dict.fromkeys(range(4), 0)
    for tick, source, target, floats in sorted(sent):
        done = tried.receive(tick, message(source, target, floats))
        if 4 * floats <= PACKET_BYTES:
            assert done == tick, "small messages do not wait for the downlink"
            continue
        took = math.ceil((HEADER_BYTES + 4 * floats) / (described.down_mbit[target // 2] / 8))
        assert done == max(tick, last[target]) + took
        last[target] = done


def test_a_part_of_a_simulated_larger_model_takes_its_share_of_the_time():
    more = [
        "run.algorithm=sparta", "rule.entries=0.5", "run.cycles=1", "data.features=9",
        "network.profile=uniform", "network.rate_mbit=8", "network.model_mb=2",
    ]  # fmt: skip
    run = simulate_config(Config.load(None, [*TWELVE, *more]).resolve())
    assert run.learner.size == 20
    np.testing.assert_allclose(run.rows[0].simulated["uplink_s"], 11 * (1 + 32e-6))


def test_the_busy_time_of_a_link_is_its_bytes_over_its_rate():
    tried = links(up_mbit=(8.0,), down_mbit=(16.0,))  # 1 and 2 bytes per microsecond
    for number in range(5):
        due, sent = tried.send(0, message(0, 1, 9992))
        assert due == (number + 1) * 40_000 + 1000
        tried.receive(due, sent)
    assert tried.take_busy() == ({0: 200_000}, {1: 100_000}) and tried.take_busy() == ({}, {})


def test_waiting_times_of_random_messages_agree_with_queueing_theory():
    """M/D/1 queue: with load rho and service time s the mean waiting time is rho s / (2 (1 - rho)),
    by the Pollaczek-Khinchine formula.
    """
    rng, service = random.Random(1), 40_000
    for load in (0.3, 0.6, 0.8):
        tried, now, waits = links(up_mbit=(8.0,)), 0.0, []
        for _ in range(40_000):
            now += rng.expovariate(load / service)
            due, _ = tried.send(int(now), message(0, 1, 9992))
            waits.append(due - int(now) - 1000 - service)
        expected = load * service / (2 * (1 - load))
        assert statistics.fmean(waits) == pytest.approx(expected, rel=0.08), load


def test_message_loss_has_the_configured_frequency_and_bursts():
    plain, bursts = links(loss=0.2), links(gemodel=(0.02, 0.2, 1.0, 0.0))
    for tried, share, followed in ((plain, 0.2, 0.2), (bursts, 0.02 / 0.22, 0.8)):
        lost = [tried.send(0, message(0, 1))[1].payload is LOST for _ in range(40_000)]
        after = [then for now, then in itertools.pairwise(lost) if now]
        assert statistics.fmean(lost) == pytest.approx(share, abs=0.01) and statistics.fmean(
            after
        ) == pytest.approx(followed, abs=0.03)


def test_messages_wait_for_the_receivers_downlink_and_are_sorted_by_source():
    tried = links(down_mbit=(8.0,))
    post = TimedQueue(tried)
    for source in (2, 1):
        post.put(1000, message(source, 0, 9992))
    post.put(1000, message(3, 0))
    assert post.earliest() == 1000 and [one.source for one in post.take(1000)[0]] == [3]
    assert post.earliest() == 41_000 and [one.source for one in post.take(41_000)[0]] == [1]
    assert [one.source for one in post.drain()[0]] == [2]


def test_nodes_are_placed_in_blocks_by_the_shares_of_regions():
    described = Network(
        regions=("a", "b", "c"), latency_ms=((1.0,) * 3,) * 3, shares=(2.0, 1.0, 1.0)
    )
    assert described.placed(8) == [0, 0, 0, 0, 1, 1, 2, 2] and len(described.placed(1001)) == 1001


@pytest.mark.parametrize("name", profiles.shipped())
def test_the_shipped_profiles_are_valid_and_name_their_source(name):
    found = profiles.load(name, ROOT / "none")
    assert found.source and found.title_text and Links(found, 100, 1).longest() > 0


def test_devices_have_rates_around_the_median_of_their_profile():
    found = Links(profiles.load("phones", ROOT), 2001, 1)._up
    assert (
        min(found) >= 3.448 / 8
        and max(found) <= 53.08 / 8
        and statistics.median(found) == pytest.approx(26.288 / 8, rel=0.05)
    )


# Machines.


def test_the_duration_of_training_is_proportional_to_the_samples():
    uniform = Machines("uniform", 2.0, 0.0, 1.0, 10, 1)
    assert [uniform.work(node, 30) for node in range(10)] == [60_000] * 10
    slow = Machines("stragglers", 0.0, 0.2, 5.0, 10, 1)
    assert sorted(slow.work(node, 1) for node in range(10)) == [1000] * 8 + [5000] * 2
    assert slow.waited_for(0.8, 10) == 10_000 and slow.waited_for(1.0, 10) == 50_000
    devices = Machines("phones", 0.0, 0.0, 1.0, 4000, 1)
    phones = [devices.work(node, 1) for node in range(4000)]
    assert statistics.fmean(phones) == pytest.approx(15_000, rel=0.05)
    assert statistics.stdev(map(math.log, phones)) == pytest.approx(0.6, rel=0.05)
    assert Machines("none", 5.0, 0.0, 1.0, 10, 1).work(0, 100) == 0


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


@pytest.mark.slow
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


# Rejected options.


BAD = {
    "asymmetric": (
        'regions = ["a", "b"]\nlatency_ms = [[1, 2], [3, 1]]',
        "from a to b = 2.0 is not allowed: expected the same as in the other direction (3)",
    ),
    "negative": ('regions = ["a"]\nlatency_ms = [[-1]]', "latency_ms from a to a = -1.0 is not allowed: at least 0"),
    "missing region": ('regions = ["a", "b"]\nlatency_ms = [[1, 2]]', "'1 rows' is not allowed: expected a square matrix"),
    "nan": ('regions = ["a"]\nlatency_ms = [[nan]]', "latency_ms[0][0] = nan is not allowed: expected a finite number"),
    "unknown key": ('regions = ["a"]\nlatency = 1', "latency = 1 is not allowed: unknown key"),
    "no toml": ("regions = [", "the file is not valid TOML"),
    "no csv": ('regions = ["a"]\nlatency_csv = "none.csv"', "latency_csv = 'none.csv' is not allowed: expected a file that can be read"),
    "rates": ('regions = ["a"]\nlatency_ms = [[1]]\nup_mbit = [0]', "up_mbit = 0.0 is not allowed: at least 1e-06"),
}  # fmt: skip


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


@pytest.mark.parametrize("name", BAD)
def test_an_invalid_profile_is_rejected_with_a_message(name, tmp_path):
    text, sentence = BAD[name]
    (tmp_path / "net.toml").write_text(text)
    done = healmpi(
        "run",
        "--dry-run",
        *sets("clock.kind=virtual", "network.profile=net.toml"),
        "-o",
        "x.h5",
        cwd=tmp_path,
    )
    said = " ".join(done.err.split())
    assert done.code == 2 and sentence in said and "Traceback" not in said, done.err


def test_a_table_of_a_million_nodes_is_rejected_before_it_is_read(tmp_path):
    (tmp_path / "net.toml").write_text('regions = ["a"]\nlatency_csv = "ms.csv"')
    with open(tmp_path / "ms.csv", "wb") as file:
        file.truncate(10**12)
    done = healmpi(
        "run",
        "--dry-run",
        *sets("clock.kind=virtual", "network.profile=net.toml"),
        "-o",
        "x.h5",
        cwd=tmp_path,
    )
    assert done.code == 2 and "it is too large for 1000 regions" in " ".join(done.err.split())


def test_the_content_of_a_custom_profile_is_recorded(tmp_path):
    import h5py

    text = 'regions = ["a", "b"]\nshares = [1, 3]\nlatency_ms = [[1, 5], [5, 1]]'
    (tmp_path / "net.toml").write_text(text)
    path = execute([*TWELVE, f"network.profile={tmp_path / 'net.toml'}"], tmp_path / "out.h5")
    with h5py.File(path) as file:
        facts = dict(file["provenance"].attrs)
    assert (
        facts["regions"] == "a 0-2, b 3-11"
        and facts["network_sha256"] == hashlib.sha256(text.encode()).hexdigest()
    )


def test_a_custom_profile_may_have_a_byte_order_mark_and_latencies_from_a_csv_file(tmp_path):
    (tmp_path / "net.toml").write_text(
        'regions = ["a", "b"]\nlatency_csv = "ms.csv"\n', encoding="utf-8-sig"
    )
    (tmp_path / "ms.csv").write_text("1,20\n20,1\n", encoding="utf-8-sig")
    assert profiles.load("net.toml", tmp_path / "net.toml").latency_ms == ((1.0, 20.0), (20.0, 1.0))


@pytest.mark.parametrize(
    "override", ["network.profile=aws", "compute.profile=phones", "clock.phases=random"]
)
def test_a_network_profile_is_rejected_in_lockstep(override, tmp_path):
    done = healmpi("run", "--dry-run", *sets(override), "-o", "x.h5", cwd=tmp_path)
    assert done.code == 2 and "unless clock.kind is 'virtual'" in " ".join(done.err.split())
