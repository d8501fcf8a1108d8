"""Links delay, queue and lose messages as their latencies, rates and losses say."""

import itertools
import math
import random
import statistics

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.runs.simulate import simulate_config

from healmpi.config.configuration import Config
from healmpi.messages import HEADER_BYTES, LOST, MODEL, Message
from healmpi.network import profiles
from healmpi.network.links import PACKET_BYTES, UP, Links
from healmpi.network.profiles import Network
from healmpi.transport.timed_queue import TimedQueue

TWELVE = [
    "run.nodes=12", "run.cycles=8", "topology.view_size=5", "elevator.hub_count=3", "data.dataset=synthetic", "data.samples=300",
    "model.name=logistic", "rule.group_attempts=2", "clock.kind=virtual",
]  # fmt: skip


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
