"""Nodes with better scores get the seats of Elevator's hubs (docs/changing-heal.md)."""

import math

import numpy as np
import pytest
from support.checkout import ROOT
from support.results.compare import assert_same
from support.runs.simulate import Simulated, bits, simulate, simulate_config

from healmpi.config.configuration import Config
from healmpi.engine.guard import RunFailed
from healmpi.job.ranks import Ranks
from healmpi.node.hubs import Candidate
from healmpi.overlay.elevator import Elevator
from healmpi.runs.preparation import prepare
from healmpi.settings import UsageError

EXTENSIONS = ROOT / "tests/support/extensions/hub_choices.py"
VETERANS = ROOT / "docs/examples/veterans.toml"

TINY = [
    "run.algorithm=heal+", "data.dataset=synthetic", "data.samples=400", "data.features=4",
    "model.name=logistic", "learner.local_steps=1", "evaluation.every=1000",
]  # fmt: skip
HIGH_IDS = [*TINY, f"topology.factory={EXTENSIONS}:HighIds"]
PHONES = [*TINY, "clock.kind=simulated", "network.profile=phones"]
MARGIN = 1.25


def hubs_of(run: Simulated) -> list[set[int]]:
    """Return the live hubs of each cycle."""
    return [set(np.flatnonzero(row.is_hub & row.alive).tolist()) for row in run.rows]


def links_of(run: Simulated):
    """Return the links of the run, built anew."""
    return prepare(run.config, Ranks()).clock.links


def mbit_of(run: Simulated) -> np.ndarray:
    """Return the rates with which the network carries each node's messages: [nodes, up and down]."""
    links = links_of(run)
    bytes_in_us = [(links.up_rate(node, 0), links.down_rate(node)) for node in run.nodes]
    return 8 * np.array(bytes_in_us)


def are_best(run: Simulated, cycle: int, count: int) -> bool:
    """Whether a cycle has `count` hubs, and no live node has a link that is better by the margin."""
    scores = mbit_of(run).min(axis=1)
    scores[list(links_of(run).unreachable)] = 0
    row = run.rows[cycle - 1]
    hubs = row.is_hub & row.alive
    return hubs.sum() == count and scores[row.alive & ~hubs].max() <= MARGIN * scores[hubs].min()


def assert_best_stay(run: Simulated, count: int, since: int) -> None:
    hubs = hubs_of(run)
    assert hubs[since - 1 :] == [hubs[-1]] * (len(hubs) - since + 1)
    assert are_best(run, len(hubs), count)


@pytest.fixture
def candidates(monkeypatch) -> list[Candidate]:
    """All arguments of the shipped `hub_score`."""
    scored = []
    hub_score = Elevator.hub_score

    def score_and_note(self, node):
        scored.append(node)
        return hub_score(self, node)

    monkeypatch.setattr(Elevator, "hub_score", score_and_note)
    return scored


# Without faults.


@pytest.mark.parametrize(("nodes", "count"), [(8, 2), (20, 5), (37, 1), (100, 5)])
def test_in_lockstep_the_best_nodes_become_hubs_and_stay(nodes, count):
    run = simulate(*HIGH_IDS, f"run.nodes={nodes}", f"elevator.hub_count={count}", "run.cycles=14")
    assert hubs_of(run)[8:] == [set(range(nodes - count, nodes))] * 6


@pytest.mark.parametrize("phases", ["common", "random"])
@pytest.mark.parametrize(("nodes", "count"), [(8, 2), (20, 5), (100, 5)])
def test_in_simulated_time_the_best_links_become_hubs_and_stay(nodes, count, phases):
    run = simulate(*PHONES, f"run.nodes={nodes}", f"clock.phases={phases}", "run.cycles=12")
    assert_best_stay(run, count, since=9)


def test_without_scores_the_hubs_do_not_have_the_best_links():
    run = simulate(*PHONES, "run.nodes=20", "run.cycles=12", "elevator.hub_score=none")
    assert len(hubs_of(run)[-1]) == 5
    assert not are_best(run, 12, 5)


@pytest.mark.parametrize("phases", ["common", "random"])
def test_in_real_time_the_best_nodes_become_hubs(phases):
    real_time = ["clock.kind=realtime", "clock.period_s=0.25", "clock.slack_ms=20"]
    run = simulate(*HIGH_IDS, *real_time, f"clock.phases={phases}", "run.nodes=8", "run.cycles=10")
    assert {6, 7} in hubs_of(run)  # a busy machine may let a hub seem dead in any one cycle


@pytest.mark.parametrize("clock", ["lockstep", "simulated"])
def test_equal_scores_change_nothing(clock):
    equal = [*TINY, f"clock.kind={clock}", "run.nodes=20", "run.cycles=8"]
    if clock == "simulated":
        equal += ["network.profile=uniform", "network.rate_mbit=30"]
    with_scores = bits([*equal, "elevator.hub_score=link"])
    assert_same(with_scores, bits([*equal, "elevator.hub_score=none"]), "equal scores")


@pytest.mark.parametrize(("margin", "hub"), [(2.99, 7), (3.0, 5)])
def test_a_successor_must_be_better_by_more_than_the_margin(margin, hub):
    # Node 7 is four times as good as node 5, which is the hub while node 7 is down.
    away = "faults.plan=[{cycle=1, nodes=[7], restart_after=8}]"
    one_hub = ["run.nodes=8", "elevator.hub_count=1", f"elevator.hub_margin={margin}"]
    hubs = hubs_of(simulate(*HIGH_IDS, *one_hub, away, "run.cycles=14"))
    assert (hubs[7], hubs[-1]) == ({5}, {hub})


# Faults.


@pytest.mark.parametrize("phases", ["common", "random"])
@pytest.mark.parametrize(
    "fault",
    [
        "{cycle=8, hubs='all'}",
        "{kind='partition', cycle=5, last_cycle=10}",
        "{kind='loss', fraction=0.05, cycle=1, last_cycle=12}",
        "{kind='churn', fraction=0.1, cycle=3, last_cycle=12}",
    ],
    ids=["crash", "partition", "loss", "churn"],
)
def test_after_a_fault_the_best_links_become_hubs_and_stay(fault, phases):
    faulty = [f"faults.plan=[{fault}]", f"clock.phases={phases}"]
    assert_best_stay(simulate(*PHONES, *faulty, "run.nodes=24", "run.cycles=24"), 5, since=20)


def test_while_messages_are_lost_the_best_links_keep_their_seats():
    run = simulate(*PHONES, "network.loss=0.05", "run.nodes=24", "run.cycles=30")
    # After a lost answer, a further node can take itself for a hub, as it can without scores.
    lasting = set.intersection(*hubs_of(run)[10:])
    scores = mbit_of(run).min(axis=1)
    assert len(lasting) == 5
    assert np.delete(scores, [*lasting]).max() <= MARGIN * scores[[*lasting]].min()


@pytest.mark.parametrize("phases", ["common", "random"])
def test_no_hub_stays_behind_a_firewall(phases):
    firewalls = ["network.unreachable=0.5", f"clock.phases={phases}"]
    run = simulate(*PHONES, *firewalls, "run.nodes=24", "run.cycles=14")
    assert_best_stay(run, 5, since=10)
    assert hubs_of(run)[-1].isdisjoint(links_of(run).unreachable)


@pytest.mark.parametrize("clock", ["lockstep", "simulated"])
def test_a_liar_gets_exactly_one_seat(clock):
    honest = [*TINY, f"clock.kind={clock}", "run.nodes=30", "run.cycles=12"]
    before = hubs_of(simulate(*honest))[-1]
    liar = max(set(range(30)) - before)
    lying = [f"topology.factory={EXTENSIONS}:WithLiar", f"topology.options={{liar={liar}}}"]
    hubs = hubs_of(simulate(*honest, *lying))
    assert hubs[-5:] == [hubs[-1]] * 5
    assert len(hubs[-1]) == 5
    assert hubs[-1] - before == {liar}


# Mistakes.


@pytest.mark.parametrize("score", [-1, -1e-9, math.nan, None, "3", (1, 2), 1j, np.ones(2)])
def test_a_score_that_is_no_number_of_at_least_0_is_refused(score, monkeypatch):
    monkeypatch.setattr(Elevator, "hub_score", lambda self, node: score)
    with pytest.raises(
        RunFailed, match=r"Misuse: hub_score returned .* for node 0; expected a number of at"
    ):
        simulate(*TINY, "elevator.hub_score=link", "run.cycles=2")


@pytest.mark.parametrize("kind", [int, bool, np.bool_, np.float32, np.int64])
def test_a_score_may_be_any_kind_of_real_number(kind, monkeypatch):
    monkeypatch.setattr(Elevator, "hub_score", lambda self, node: kind(node.id >= 6))
    run = simulate(*TINY, "elevator.hub_score=link", "run.nodes=8", "run.cycles=6")
    assert hubs_of(run)[-1] == {6, 7}


def test_own_scores_are_refused_in_the_published_overlay():
    with pytest.raises(UsageError, match=r"topology\.heals.*expected true with a hub_score"):
        Config.load(None, [*HIGH_IDS, "topology.heals=false"]).resolve(1)


# What a candidate knows.


@pytest.mark.parametrize("clock", ["lockstep", "simulated"])
@pytest.mark.parametrize(
    ("fault", "uptimes"),
    [
        ("restart_after=2", {1: 0, 2: 1, 3: 2, 6: 0, 7: 1}),
        ("restart_after=2, restart_from='ask'", {1: 0, 2: 1, 3: 2, 6: 0, 7: 1}),
        ("restart_after=1, point='after_send'", {1: 0, 2: 1, 3: 2, 4: 3, 5: 0, 6: 1, 7: 2}),
        ("kind='churn'", {1: 0, 2: 1, 3: 2, 4: 0, 5: 1, 6: 2, 7: 3}),
    ],
    ids=["restart", "restart without state", "restart at once", "churn"],
)
def test_uptime_counts_the_cycles_since_a_node_has_come(fault, uptimes, clock, candidates):
    plan = f"faults.plan=[{{cycle=4, nodes=[7], {fault}}}]"
    simulate(*TINY, f"clock.kind={clock}", "elevator.hub_score=link", plan, "run.cycles=7")
    assert {node.cycle: node.uptime for node in candidates if node.id % 8 == 7} == uptimes
    assert [node.uptime for node in candidates if node.id == 3] == list(range(7))


@pytest.mark.parametrize("phases", ["common", "random"])
def test_uptime_is_not_reset_by_slow_rounds(phases, candidates):
    slow = ["network.model_mb=8", "run.seconds=60", f"clock.phases={phases}"]
    simulate(*PHONES, *slow, "run.nodes=12")
    assert max(node.cycle for node in candidates) >= 5
    assert all(node.uptime == node.cycle - 1 for node in candidates)


@pytest.mark.parametrize("more", ["network.model_mb=0", "network.model_mb=3", "rule.codec=int8"])
def test_a_candidate_knows_its_link_its_data_and_its_speed(more, candidates):
    uniform = ["network.profile=uniform", "network.rate_mbit=30", "clock.kind=simulated"]
    work = ["compute.profile=uniform", "compute.sample_ms=2", "learner.batch_size=10"]
    run = simulate(*TINY, *uniform, *work, more, "learner.local_steps=3", "run.cycles=1")
    assert sorted(node.id for node in candidates) == list(range(8))
    for node in candidates:
        assert (node.up_mbit, node.down_mbit) == pytest.approx((30, 30))
        assert node.samples == run.learner.samples_of(node.id) >= 30
        assert node.training_s == pytest.approx(3 * 10 * 0.002)


def test_a_candidate_knows_its_region_and_its_firewall(candidates):
    homes = ["clock.kind=simulated", "network.profile=homes", "network.unreachable=0.25"]
    run = simulate(*TINY, *homes, "run.nodes=20", "run.cycles=1")
    # The rates in healmpi/network/shipped/homes.toml.
    rates = {"north-america": (19.2, 52), "europe": (20.7, 40), "asia-pacific": (15.7, 22.8)}
    known = [node for node in candidates if node.region in rates]
    assert len(known) >= 17
    for node in known:
        assert (node.up_mbit, node.down_mbit) == pytest.approx(rates[node.region])
    hidden = {node.id for node in candidates if not node.accepts_connections}
    assert len(hidden) == 5
    assert hidden == links_of(run).unreachable


def test_without_a_network_a_link_has_no_limit(candidates):
    simulate(*TINY, "elevator.hub_score=link", "run.cycles=1")
    facts = {(node.up_mbit, node.down_mbit, node.accepts_connections) for node in candidates}
    assert facts == {(math.inf, math.inf, True)}


# The same bits.

FAULTS = {
    "none": [],
    "restarts": ["faults.plan=[{cycle=5, hubs='all', restart_after=2}]"],
    "churn": ["faults.churn_fraction=0.15", "faults.churn_first_cycle=3"],
    "reused ids": [
        "faults.churn_fraction=0.15", "faults.churn_first_cycle=3", "faults.churn_ids=reused"
    ],
    "collusion": ["faults.byzantine_fraction=0.2", "faults.byzantine_behaviour=collude"],
}  # fmt: skip
SCORES = {
    "none": TINY,
    "link": [*TINY, "elevator.hub_score=link"],
    "unequal": [*TINY, "elevator.hub_score=link"],
    "unequal, all asked": [
        *TINY,
        "elevator.hub_score=link",
        "elevator.backward_contacts=neighbours",
    ],
}


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("score", SCORES)
def test_the_step_without_messages_gives_the_same_bits(score, fault, monkeypatch):
    if score.startswith("unequal"):
        # Lockstep has no links, and a subclass of Elevator always sends its messages.
        monkeypatch.setattr(Elevator, "hub_score", lambda self, node: 2.0 ** (node.id % 24))
    steps = []
    advance_all = Elevator.advance_all
    monkeypatch.setattr(
        Elevator, "advance_all", lambda *given: steps.append(1) or advance_all(*given)
    )
    options = [*SCORES[score], *FAULTS[fault], "run.nodes=24", "run.cycles=10"]
    config = Config.load(None, options).resolve(1)
    by_messages = simulate_config(config, direct=False)
    assert not steps
    direct = simulate_config(config)
    assert steps
    for name in ("is_hub", "views", "model_crc32", "messages_out", "messages_in", "bytes_in"):
        assert np.array_equal(direct.column(name), by_messages.column(name)), name


@pytest.mark.parametrize(
    "clock",
    [[], ["clock.kind=simulated", "network.profile=phones", "clock.phases=random"]],
    ids=["lockstep", "simulated"],
)
def test_own_scores_resume_to_the_same_bits(clock):
    veterans = f"topology.factory={VETERANS.with_suffix('.py')}:Veterans"
    restarts = "faults.plan=[{cycle=4, hubs='all', restart_after=1}, {cycle=7, fraction=0.3}]"
    options = [*TINY, *clock, veterans, restarts, "run.nodes=16", "run.cycles=10"]
    assert_same(bits(options, stops=range(1, 10)), bits(options), "a stop after each cycle")


# The example.


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_in_the_example_no_node_that_has_restarted_is_a_hub(seed):
    run = simulate_config(Config.load(VETERANS, [*TINY, f"run.seed={seed}"]).resolve(1))
    restarted = set(np.flatnonzero(~run.column("alive").all(axis=0)).tolist())
    assert len(restarted) == 10
    assert run.rows[-1].alive.all()
    for hubs in hubs_of(run)[9:]:
        assert len(hubs) == 3
        assert hubs.isdisjoint(restarted)


def test_a_veteran_takes_the_seat_of_a_hub_that_has_just_restarted():
    # With `misses`, the others do not notice the short outage, and the hubs would keep their seats.
    outage = ["faults.plan=[{cycle=8, hubs='all', restart_after=1}]", "elevator.misses=3"]
    hubs = hubs_of(simulate_config(Config.load(VETERANS, [*TINY, *outage]).resolve(1)))
    assert len(hubs[6]) == len(hubs[-1]) == 3
    assert hubs[-1].isdisjoint(hubs[6])


def test_in_the_example_no_hub_has_a_slow_uplink():
    least = ["topology.options={least_mbit=40}", "faults.plan=[]", "run.cycles=10"]
    run = simulate_config(Config.load(VETERANS, [*PHONES, *least]).resolve(1))
    fast = set(np.flatnonzero(mbit_of(run)[:, 0] >= 40).tolist())
    assert 3 <= len(fast) <= 8
    assert len(hubs_of(run)[-1] & fast) == 3
