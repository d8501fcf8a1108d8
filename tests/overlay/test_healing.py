"""With `topology.heals`, overlays come together again after faults, and hubs stay without any."""

import networkx
import numpy as np
import pytest
from support.overlay import drawn_healing
from support.runs import drawn
from support.runs.simulate import bits, simulate, simulate_config

from healmpi.config.configuration import Config
from healmpi.faults.boundary import FaultBoundary
from healmpi.messages import MODEL, Message
from healmpi.overlay.elevator.healing import HUBS_REPLY, HUBS_REQUEST, Healing
from healmpi.overlay.elevator.node import (
    CACHE_REPLY,
    ElevatorNode,
    ElevatorSettings,
    RandomKeys,
)
from healmpi.overlay.newscast import NEWS_REQUEST

ELEVATOR = ("run.algorithm=elevator",)
NEWSCAST = ("run.algorithm=custom", "topology.name=newscast", "rule.name=none")
ROSTER = (*drawn.TINY, "run.algorithm=heal-fast")
HALVES = (
    "faults.partition_cut=halves",
    "faults.partition_first_cycle=8",
    "faults.partition_last_cycle=17",
)
FAR_APART = ("clock.kind=simulated", "network.profile=aws")
PUBLISHED = "topology.heals=false"


def choices_of_hubs(run, row=-1):
    """The different sets of hubs in the views of the live nodes."""
    rows = run.rows[row]
    return {frozenset(view[: run.config.hubs_wanted]) for view in rows.views[rows.alive].tolist()}


def pieces(run):
    """The number of connected components of the last views."""
    live = np.flatnonzero(run.rows[-1].alive).tolist()
    graph = networkx.from_dict_of_lists({node: run.rows[-1].views[node].tolist() for node in live})
    return networkx.number_connected_components(graph.subgraph(live))


@pytest.mark.parametrize(
    "options",
    [
        (*ELEVATOR, "run.nodes=8"),
        (*ELEVATOR, "run.nodes=22"),
        (*ELEVATOR, "run.nodes=30", "elevator.hub_count=1"),
        (*ELEVATOR, "run.nodes=30", "elevator.hub_count=3", "topology.view_size=3"),
        (*ELEVATOR, "run.nodes=100", "faults.crash_fraction=0.5", "faults.crash_cycle=12"),
        (*ELEVATOR, "run.nodes=24", *FAR_APART, "clock.phases=random"),
        (*NEWSCAST, "run.nodes=60"),
        (*NEWSCAST, "run.nodes=60", *FAR_APART),
    ],
    ids=" ".join,
)
def test_the_sides_of_a_partition_come_together_only_with_the_default(options):
    run = simulate(*options, *HALVES, "run.cycles=27")
    assert pieces(run) == 1
    (hubs,) = choices_of_hubs(run)
    assert sorted(hubs) == np.flatnonzero(run.rows[-1].is_hub).tolist()
    assert len(hubs) == run.config.hubs_wanted
    assert pieces(simulate(*options, *HALVES, "run.cycles=27", PUBLISHED)) == 2


def test_an_answer_counts_if_it_comes_after_the_step_of_its_cycle():
    """Two regions have short links within, so a step ends before a contact in the other answers."""
    healing = Healing(0, contacts=(7, 8), hub_count=1)
    assert healing.ask(2, view=(1,)) == (7,)
    healing.find_rivals([(1,)], own=(1,), silent=())
    healing.take_reply(7, (9,))
    assert healing.ask(3, view=(1,)) == (8,)
    healing.find_rivals([(1,)], own=(1,), silent=())
    assert healing.ask(4, view=(1,)) == (7, 9)


@pytest.mark.parametrize(
    "topology", [ELEVATOR, NEWSCAST, ROSTER], ids=["elevator", "newscast", "roster"]
)
def test_a_node_that_returns_after_all_others_have_left_is_found(topology):
    plan = (
        "faults.plan=[{cycle=3, nodes=[5], restart_after=8},"
        " {kind='churn', cycle=4, last_cycle=8, fraction=1.0}]"
    )
    options = (*topology, "run.nodes=30", "run.cycles=25", plan)
    assert pieces(simulate(*options)) == 1
    assert pieces(simulate(*options, PUBLISHED)) == 2


@pytest.mark.parametrize("seed", [*range(20, 40)])
def test_drawn_runs_heal(seed):
    outcome = drawn_healing.outcome_of(seed, drawn_healing.drawn(seed, ("lockstep", "simulated")))
    assert outcome.problems == [], outcome
    assert not outcome.cycles > 25, outcome


@pytest.mark.parametrize("algorithm", ["heal", "gossip"])
def test_a_run_in_real_time_heals(algorithm):
    options = (f"run.algorithm={algorithm}", "run.nodes=12", "topology.view_size=4", *HALVES)
    timing = ("clock.kind=realtime", "clock.period_s=0.12", "clock.slack_ms=15")
    assert drawn_healing.outcome_of(0, (*options, *timing)).cycles < np.inf


@pytest.mark.parametrize(
    ("sizes", "more"),
    [
        ((3, 4, 8, 21, 22), ()),
        (range(5, 45, 3), ()),
        (range(3, 45, 4), ("elevator.hub_count=1",)),
        ((8, 24), ("elevator.counts_itself=true",)),
        ((8, 24), (*FAR_APART, "clock.phases=random")),
        ((100, 300), ()),
    ],
    ids=["edges", "small", "one-hub", "counts-itself", "simulated", "large"],
)
def test_once_all_agree_no_hub_changes(sizes, more):
    for nodes in sizes:
        run = simulate(*ELEVATOR, f"run.nodes={nodes}", f"run.seed={nodes}", "run.cycles=30", *more)
        choices = [choices_of_hubs(run, row) for row in range(30)]
        first = [len(of_cycle) for of_cycle in choices].index(1)
        assert first < 15, nodes
        assert choices[first:] == [choices[first]] * (30 - first), nodes


# Costs.


@pytest.mark.parametrize("topology", [ELEVATOR, NEWSCAST], ids=["elevator", "newscast"])
def test_while_nothing_answers_a_node_sends_one_further_request(topology):
    outage = "faults.plan=[{kind='loss', cycle=12, last_cycle=40, fraction=1.0}]"
    run = simulate(*topology, "run.nodes=30", "run.cycles=40", outage)
    if topology is NEWSCAST:
        further = run.of_kinds("messages_out", NEWS_REQUEST)[11:] - 1
    else:
        further = run.of_kinds("messages_out", HUBS_REQUEST)[11:]
        assert run.of_kinds("bytes_out", HUBS_REQUEST)[11:].max() == 32 + 4 * 5
    assert further.max() == 1


def test_while_all_answer_newscast_is_the_published_protocol():
    options = (*NEWSCAST, "run.nodes=40", "run.cycles=12")
    healing, published = simulate(*options), simulate(*options, PUBLISHED)
    for name in ("views", "messages_out", "bytes_out"):
        np.testing.assert_array_equal(healing.column(name), published.column(name))


# Liars.


def settled_node(node, view):
    """A node with two hubs, in a run of 100."""
    healing = Healing(node, contacts=(50,), hub_count=2)
    overlay = ElevatorNode(node, ElevatorSettings(6, 2), (), RandomKeys.of(1), 100, healing)
    overlay.view = view
    return overlay


def step(overlay, cycle, views, further):
    """Make a step with these answers and further messages. Returns the first requests."""
    requests = overlay.advance(0, 0, cycle)
    answers = [Message(CACHE_REPLY, peer, overlay.node, cycle, 1, views[peer]) for peer in views]
    overlay.receive(2, [*answers, *further])
    overlay.advance(2, 2, cycle)
    overlay.advance(4, 4, cycle)
    return requests


@pytest.mark.parametrize("node", [1, 7], ids=["hub", "client"])
def test_no_single_node_changes_the_hubs_of_another(node):
    """Node 50 answers as a contact, writes by itself, and node 6 lies about its view."""
    overlay = settled_node(node, (1, 2, 3, 4, 5, 6))
    lie = (0, 51) * 10
    views = {peer: (1, 2, 3, 4, 5, 7) for peer in range(1, 6) if peer != node}
    further = [Message(kind, 50, node, 1, 1, lie) for kind in (HUBS_REQUEST, HUBS_REPLY)]
    step(overlay, 1, views | {6: lie}, further)
    assert overlay.hubs() == (1, 2)

    alone = settled_node(node, (1, 2, 3, 4, 5, 6))
    step(alone, 1, views, further)
    assert {0, 51}.isdisjoint(alone.view)
    requests = step(alone, 2, views, [])
    assert [one.target for one in requests if one.kind == HUBS_REQUEST][-2:] == [0, 51]


@pytest.mark.parametrize(("challengers", "hubs"), [(3, (1, 2)), (4, (1, 2)), (5, (60, 61))])
def test_a_hub_yields_only_to_more_nodes_than_it_has(challengers, hubs):
    """With its three followers it has four votes, and wins a tie by its smaller id."""
    overlay = settled_node(1, (1, 2, 3, 4))
    overlay.backward = {2: 1, 3: 1, 4: 1}
    views = dict.fromkeys((2, 3, 4), (1, 2, 3, 4))
    against = [Message(HUBS_REQUEST, 70 + place, 1, 1, 1, (60, 61)) for place in range(challengers)]
    step(overlay, 1, views, against)
    assert overlay.hubs() == hubs


# The same bits in all ways.


@pytest.mark.parametrize(
    "options",
    [
        (*ELEVATOR, "faults.byzantine_fraction=0.2", "faults.byzantine_behaviour=collude"),
        (*ELEVATOR, "faults.byzantine_fraction=0.2", "faults.byzantine_behaviour=promote"),
        (*NEWSCAST, "faults.crash_fraction=0.5", "faults.crash_cycle=3"),
    ],
    ids=["collude", "promote", "newscast"],
)
def test_steps_without_messages_give_the_views_and_traffic_of_messages(options):
    config = Config.load(None, [*options, "run.nodes=30", "run.cycles=25", *HALVES]).resolve()
    direct, by_messages = simulate_config(config), simulate_config(config, direct=False)
    for name in ("views", "messages_out", "messages_dropped", "bytes_in", "ticks"):
        np.testing.assert_array_equal(direct.column(name), by_messages.column(name), name)


@pytest.mark.parametrize("algorithm", ["heal", "gossip"])
@pytest.mark.parametrize("clock", [(), (*FAR_APART, "clock.phases=random")], ids=["ticks", "time"])
def test_a_run_that_stops_while_it_heals_goes_on_with_the_same_bits(algorithm, clock):
    options = [*drawn.TINY, f"run.algorithm={algorithm}", "run.nodes=16", "topology.view_size=5"]
    options += [*HALVES, "run.cycles=22", *clock]
    np.testing.assert_equal(bits(options, stops=(10, 18, 19)), bits(options))


# Clients.


@pytest.mark.parametrize("algorithm", ["heal", "heal+", "federated-standby"])
def test_a_client_that_becomes_a_hub_while_it_trains_does_not_send_to_itself(
    algorithm, monkeypatch
):
    models = []
    act = FaultBoundary.act

    def noting(boundary, node, tick, actions):
        models.extend(one for one in actions if type(one) is Message and one.kind == MODEL)
        return act(boundary, node, tick, actions)

    monkeypatch.setattr(FaultBoundary, "act", noting)
    simulate(
        *drawn.TINY,
        *(f"run.algorithm={algorithm}", "run.nodes=8", "clock.kind=simulated", "run.seconds=60"),
        *("clock.period_s=0.5", "compute.profile=phones", "compute.sample_ms=200"),
        "faults.plan=[{hubs='all', at_s=5, every_s=5, restart_after=3}]",
    )
    assert len(models) > 20
    assert [model for model in models if model.source == model.target] == []
