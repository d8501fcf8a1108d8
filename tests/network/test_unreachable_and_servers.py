"""Two nodes that accept no connections cannot talk, and only a server has `network.server_mbit`."""

import numpy as np
import pytest
from support.results.compare import assert_same
from support.runs import drawn
from support.runs.simulate import bits, check_valid, simulate

from healmpi.config.configuration import Config
from healmpi.faults.boundary import Traffic
from healmpi.network.links import Links
from healmpi.network.profiles import Network
from healmpi.settings import UsageError

RUN = (
    *(*drawn.TINY, "data.samples=300", "data.features=100", "run.nodes=12", "run.cycles=14"),
    *("clock.kind=virtual", "clock.period_s=1", "network.profile=uniform"),
    *("compute.profile=uniform", "learner.local_steps=1", "learner.batch_size=10"),
)
HIDDEN = (*RUN, "network.unreachable=0.667")
REACHABLE = 4
CRASH = "faults.plan=[{nodes=[0, 9], cycle=4, restart_after=3}]"


@pytest.mark.parametrize("algorithm", drawn.ALGORITHM_NAMES)
def test_no_message_passes_between_two_unreachable_nodes(algorithm, monkeypatch):
    pairs = set()
    count = Traffic.accepted

    def noted(traffic, node, messages):
        pairs.update(frozenset((message.source, node)) for message in messages)
        count(traffic, node, messages)

    monkeypatch.setattr(Traffic, "accepted", noted)
    run = simulate(*HIDDEN, f"run.algorithm={algorithm}", "run.cycles=6", CRASH)
    check_valid(run)
    unreachable = run.host._clock.links.unreachable
    assert len(unreachable) == 8
    assert max(len(pair & unreachable) for pair in pairs) == 1


@pytest.mark.parametrize(
    "algorithm",
    ["heal-fast", "heal", "heal+", "butterfly", "allreduce", "federated-standby", "epidemic"],
)
def test_reachable_nodes_serve_all_others_also_after_a_crash(algorithm):
    options = [*HIDDEN, f"run.algorithm={algorithm}", CRASH]
    run = simulate(*options)
    assert not run.column("is_hub")[-3:, REACHABLE:].any()
    assert (run.column("staleness")[-3:] == 0).any(axis=0).all()
    assert_same(bits(options), bits(options, stops=(5, 8)), algorithm)


@pytest.mark.parametrize("algorithm", ["heal-fast", "butterfly", "federated-standby", "epidemic"])
def test_a_team_pauses_while_its_only_reachable_node_is_dead(algorithm):
    crash = "faults.plan=[{nodes=[0], cycle=4, restart_after=5}]"
    run = simulate(*RUN, "network.unreachable=1", f"run.algorithm={algorithm}", crash)
    has_averaged = run.column("staleness")[:, 1:] == 0
    assert not has_averaged[4:8].any() and has_averaged[-3:].any(axis=0).all()


def test_each_region_has_its_share_and_servers_are_reachable():
    network = Network(
        regions=("a", "b"), shares=(2, 1), latency_ms=((1, 1), (1, 1)), unreachable=0.5
    )
    assert network.unreachable_among(12) == {4, 5, 6, 7, 10, 11}
    assert network.unreachable_among(12, servers=(0, 6)) == {3, 4, 5, 7, 10, 11}


def test_an_allreduce_on_two_reachable_nodes_takes_as_long_as_their_links_need():
    """Each gets half a model from nine others, and the other half of the average."""
    rates = {"up_mbit": (8.0,), "down_mbit": (8.0,)}
    network = Network(regions=("a",), latency_ms=((0,),), unreachable=0.8, **rates)
    assert Links(network, 10, 1).all_reduce(range(10), 250_000) == pytest.approx(5e6, rel=1e-3)


@pytest.mark.parametrize(
    ("algorithm", "seconds"), [("federated-standby", 0.001), ("fedbuff", 0.001), ("heal", 0.1)]
)
def test_whoever_serves_has_the_link_of_a_server_but_no_hub_does(algorithm, seconds, monkeypatch):
    shortest = {}
    through = Links._through

    def noted(links, way, node, tick, takes):
        shortest[way, node] = min(takes / 1e6, shortest.get((way, node), np.inf))
        return through(links, way, node, tick, takes)

    monkeypatch.setattr(Links, "_through", noted)
    rates = "network.rate_mbit=8", "network.server_mbit=800", "network.model_mb=0.1"
    run = simulate(*RUN, *rates, f"run.algorithm={algorithm}", CRASH)
    has_served = run.column("is_hub").any(axis=0)
    assert len(shortest) == 2 * 12 and has_served.sum() >= 1 + (algorithm != "fedbuff")
    for (_, node), took in shortest.items():
        assert took == pytest.approx(seconds if has_served[node] else 0.1, rel=0.01)


def test_a_profile_with_a_wrong_share_is_refused(tmp_path):
    profile = tmp_path / "net.toml"
    profile.write_text('regions = ["a"]\nlatency_ms = [[1]]\nunreachable = 80\n')
    with pytest.raises(UsageError, match=r"unreachable = 80.*1"):
        Config.load(None, [*RUN, f"network.profile={profile}"]).resolve(1)
