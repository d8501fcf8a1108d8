"""Hubs tell their clients what these need to choose among them (docs/changing-heal.md)."""

from collections import Counter, defaultdict

import h5py
import numpy as np
import pytest
from support.checkout import ROOT
from support.runs.simulate import Simulated, execute, simulate, simulate_config

from healmpi.algorithms.heal.roles import RuleWithHubs
from healmpi.algorithms.heal.rule import Heal
from healmpi.config.configuration import Config
from healmpi.engine.guard import RunFailed
from healmpi.faults.boundary import FaultBoundary
from healmpi.job.ranks import Ranks
from healmpi.messages import MODEL, Message
from healmpi.node.hubs import KnownHub
from healmpi.runs.preparation import prepare

EXTENSIONS = ROOT / "tests/support/extensions/hub_choices.py"
NEAREST = ROOT / "docs/examples/nearest.toml"

TINY = [
    "run.algorithm=heal+", "data.dataset=synthetic", "data.samples=400", "data.features=4",
    "model.name=logistic", "learner.local_steps=1",
]  # fmt: skip
LOCKSTEP = [*TINY, "run.nodes=100", "run.cycles=20", "evaluation.every=1000"]
RACE = [
    *TINY, "run.nodes=100", "clock.kind=simulated", "network.profile=uniform",
    "network.rate_mbit=30", "network.model_mb=0.1", "clock.period_s=1.5", "run.seconds=30",
    "evaluation.every_s=1000",
]  # fmt: skip
CLOCKS = {"lockstep": LOCKSTEP, "race": RACE}

Choices = dict[int, dict[int, set[int]]]
"""For each cycle and client, the hubs to which it has sent a model."""


@pytest.fixture
def choices(monkeypatch) -> Choices:
    """The MODEL messages of a run that sends all of its messages, see `run_by_messages`."""
    sent: Choices = defaultdict(lambda: defaultdict(set))
    act = FaultBoundary.act

    def act_and_note(self, node, tick, actions):
        for action in actions:
            if type(action) is Message and action.kind == MODEL:
                sent[action.cycle][action.source].add(action.target)
        return act(self, node, tick, actions)

    monkeypatch.setattr(FaultBoundary, "act", act_and_note)
    return sent


def run_by_messages(*options: str, file=None) -> Simulated:
    return simulate_config(Config.load(file, options).resolve(1), direct=False)


def clients_of_hubs(of_clients: dict[int, set[int]]) -> Counter[int]:
    return Counter(hub for hubs in of_clients.values() for hub in hubs)


def overloads(choices: Choices, cycles: range) -> np.ndarray:
    """Return, for each cycle, the clients of the busiest hub over a fifth of all clients."""
    loads = [clients_of_hubs(choices[cycle]) for cycle in cycles]
    assert min(load.total() for load in loads) >= 50
    return np.array([5 * max(load.values()) / load.total() for load in loads])


# Even loads.


@pytest.mark.parametrize("clock", CLOCKS)
def test_all_hubs_have_equally_many_clients_which_stay(clock, choices):
    run_by_messages(*CLOCKS[clock])
    for cycle in range(8, 20):
        assert list(clients_of_hubs(choices[cycle]).values()) == [19] * 5
        assert choices[cycle] == choices[8]


def test_loads_are_even_if_links_limit_the_rounds_and_phases_are_random(choices):
    phones = ["clock.kind=simulated", "network.profile=phones", "network.model_mb=0.3"]
    race = ["run.nodes=100", "run.seconds=12", "clock.phases=random", "evaluation.every_s=1000"]
    run = run_by_messages(*TINY, *phones, *race)
    last: dict[int, set[int]] = {}  # a round lasts several cycles
    for cycle in sorted(choices):
        last |= choices[cycle]
    is_hub = run.rows[-1].is_hub
    loads = clients_of_hubs({node: hubs for node, hubs in last.items() if not is_hub[node]})
    assert len(loads) == 5
    assert max(loads.values()) <= 1.2 * loads.total() / 5


@pytest.mark.parametrize("clock", CLOCKS)
def test_clients_that_choose_at_random_overload_a_hub(clock, choices):
    run_by_messages(*CLOCKS[clock], "rule.hub_choice=random")
    assert overloads(choices, range(8, 20)).mean() > 1.2


@pytest.mark.parametrize("clock", CLOCKS)
def test_loads_stay_even_while_clients_come_and_go(clock, choices):
    churn = "{kind='churn', fraction=0.1, cycle=6, last_cycle=20, spare_hubs=true}"
    run_by_messages(*CLOCKS[clock], f"faults.plan=[{churn}]")
    assert overloads(choices, range(8, 20)).max() <= 1.2


@pytest.mark.parametrize("clock", CLOCKS)
def test_if_churn_also_hits_hubs_loads_are_even_once_the_hubs_have_lasted_a_cycle(clock, choices):
    churn = "{kind='churn', fraction=0.1, cycle=6, last_cycle=20}"
    run = run_by_messages(*CLOCKS[clock], f"faults.plan=[{churn}]")
    is_hub = run.column("is_hub")  # the row of a cycle is one below its number
    lasting = [cycle for cycle in range(8, 20) if (is_hub[cycle - 1] == is_hub[cycle - 2]).all()]
    assert 4 <= len(lasting) <= 9
    for cycle in lasting:
        loads = clients_of_hubs(choices[cycle])
        assert max(loads.values()) <= 1.25 * loads.total() / is_hub[cycle - 1].sum()


@pytest.mark.parametrize("hubs", ["one", "all"])
@pytest.mark.parametrize("clock", CLOCKS)
def test_loads_are_even_again_after_hubs_have_crashed(clock, hubs, choices):
    run_by_messages(*CLOCKS[clock], f"faults.plan=[{{cycle=8, hubs='{hubs}'}}]")
    assert overloads(choices, range(15, 20)).max() <= 1.2


@pytest.mark.parametrize("node", [23, 60, 97])
def test_when_a_node_joins_only_clients_at_the_borders_move(node, choices):
    run_by_messages(
        *LOCKSTEP, "run.cycles=15", f"faults.plan=[{{cycle=1, nodes=[{node}], restart_after=9}}]"
    )
    assert choices[15].keys() - choices[9].keys() == {node}
    moves = sum(
        choices[cycle][client] != choices[cycle + 1][client]
        for cycle in range(9, 15)
        for client in choices[9]
    )
    assert moves <= 4  # five hubs have four borders
    assert list(clients_of_hubs(choices[15]).values()) == [19] * 5


@pytest.mark.parametrize("clock", CLOCKS)
def test_with_a_fanout_of_two_each_hub_has_twice_the_clients(clock, choices):
    run_by_messages(*CLOCKS[clock], "run.nodes=30", "rule.fanout=2")
    assert {len(hubs) for hubs in choices[10].values()} == {2}
    assert list(clients_of_hubs(choices[10]).values()) == [10] * 5


def test_the_places_of_the_clients_are_evenly_spaced():
    run = simulate(*LOCKSTEP, "run.nodes=25", "run.cycles=8")
    places = [node.overlay.place() for node in run.nodes.values() if not node.is_hub]
    assert sorted(places) == pytest.approx((np.arange(20) + 0.5) / 20)


@pytest.mark.parametrize("clock", CLOCKS)
def test_a_hub_knows_the_live_nodes_that_send_to_it(clock, choices):
    crash = "faults.plan=[{cycle=8, fraction=0.3, spare_hubs=true}]"
    run = run_by_messages(*CLOCKS[clock], "run.nodes=30", crash)
    hubs = [hub for hub, node in run.nodes.items() if node.is_hub]
    assert len(hubs) == 5
    for hub in hubs:
        senders = {client for client, chosen in choices[18].items() if hub in chosen}
        assert run.nodes[hub].overlay.clients() == senders != set()


# What a client knows, and what it may choose.


@pytest.fixture
def offers(monkeypatch) -> dict[int, list[KnownHub]]:
    """The last `hubs` of each client. Even ids take the first hub, and odd ids the last."""
    offered = {}

    def choose_and_note(self, hubs, count):
        offered[self.node] = sorted(hubs)
        return [max(hubs) if self.node % 2 else min(hubs)]

    monkeypatch.setattr(RuleWithHubs, "choose_hubs", choose_and_note)
    return offered


@pytest.mark.parametrize("clock", [[], ["clock.kind=simulated"]], ids=["lockstep", "simulated"])
def test_a_client_knows_the_scores_and_the_loads_of_the_hubs(clock, offers):
    high_ids = [f"topology.factory={EXTENSIONS}:HighIds", "elevator.hub_count=3"]
    simulate(*TINY, *clock, *high_ids, "run.nodes=12", "run.cycles=12")
    for client in range(9):
        facts = [(hub.id, hub.score, hub.clients, hub.is_mine) for hub in offers[client]]
        is_odd = client % 2 == 1
        assert facts == [(9, 512, 5, not is_odd), (10, 1024, 0, False), (11, 2048, 4, is_odd)]


@pytest.mark.parametrize("phases", ["common", "random"])
def test_a_round_trip_takes_twice_the_latency(phases, offers):
    network = ["clock.kind=simulated", "network.profile=uniform", "network.latency_ms=40"]
    simulate(*TINY, *network, f"clock.phases={phases}", "run.nodes=12", "run.cycles=8")
    trips = [hub.round_trip_s for hub in offers[11]]
    assert trips == pytest.approx([0.08] * 3, abs=0.001)


def test_in_lockstep_all_round_trips_are_equal(offers):
    simulate(*TINY, "run.nodes=12", "run.cycles=8")
    assert len({hub.round_trip_s for hub in offers[11]}) == 1


def test_fixed_servers_report_nothing(offers):
    simulate(*TINY, "run.algorithm=gaia", "run.nodes=12", "run.cycles=3")
    assert {hub[1:4] for hub in offers[11]} == {(0, 0, 0)}


WRONG = {
    "nothing": lambda hubs: None,
    "no hub": lambda hubs: [],
    "a hub without a list": lambda hubs: hubs[0],
    "ids": lambda hubs: [hubs[0].id],
    "a stranger": lambda hubs: [KnownHub(99)],
    "the same twice": lambda hubs: [hubs[0], hubs[0]],
    "too many": lambda hubs: hubs[:3],
    "a generator": lambda hubs: (hub for hub in hubs[:1]),
}


@pytest.mark.parametrize("wrong", WRONG)
def test_a_wrong_choice_is_refused(wrong, monkeypatch):
    monkeypatch.setattr(RuleWithHubs, "choose_hubs", lambda self, hubs, count: WRONG[wrong](hubs))
    with pytest.raises(
        RunFailed, match=r"Misuse: choose_hubs returned .* expected a list of 1 to . differ"
    ):
        simulate(*TINY, "run.nodes=20", "rule.fanout=2", "run.cycles=6")


def test_a_client_may_choose_fewer_hubs_than_the_fanout(choices, monkeypatch):
    monkeypatch.setattr(Heal, "choose_hubs", lambda self, hubs, count: (min(hubs),), raising=False)
    run_by_messages(*TINY, "run.nodes=20", "rule.fanout=2", "run.cycles=8")
    assert list(clients_of_hubs(choices[8]).values()) == [15]


# The example.


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_in_the_example_clients_send_to_near_hubs_and_overload_none(seed, choices):
    options = [*TINY, f"run.seed={seed}", "run.nodes=30", "run.cycles=18"]
    run = run_by_messages(*options, file=NEAREST)
    links = prepare(run.config, Ranks()).clock.links
    last = choices[18]
    loads = clients_of_hubs(last)
    hubs = np.flatnonzero(run.rows[-1].is_hub).tolist()

    def latency(client: int, hub: int) -> int:
        return links._latency[links.region[client]][links.region[hub]]

    chosen = np.mean([latency(client, hub) for client in last for hub in last[client]])
    any_hub = np.mean([latency(client, hub) for client in last for hub in hubs])
    nearest = np.mean([min(latency(client, hub) for hub in hubs) for client in last])
    assert chosen - nearest < (any_hub - nearest) / 3
    assert max(loads.values()) <= 2 * len(last) / len(hubs)


def test_the_example_is_valid_under_the_audit_in_lockstep(tmp_path):
    nearest = f"rule.factory={NEAREST.with_suffix('.py')}:Nearest"
    options = [*TINY, nearest, "run.nodes=20", "run.cycles=10", "results.audit=on"]
    with h5py.File(execute(options, tmp_path / "nearest.h5")) as file:
        assert file["summary"].attrs["verdict"] == "VALID"
