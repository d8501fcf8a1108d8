"""A node of Elevator (arXiv 2406.07946) follows the published steps, and hubs emerge and stay."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.overlay import graph_measures
from support.overlay.elevator_fleet import Fleet
from support.runs.simulate import simulate

from healmpi.messages import Kind, Message
from healmpi.overlay.elevator.node import (
    BACKWARD_REPLY,
    BACKWARD_REQUEST,
    CACHE_REPLY,
    CACHE_REQUEST,
    ElevatorNode,
    ElevatorSettings,
    RandomKeys,
)


def node(view, c=4, h=2, identity=9, **more) -> ElevatorNode:
    return ElevatorNode(identity, ElevatorSettings(c, h, **more), view, RandomKeys.of(1))


def reply(
    kind: Kind, source: int, ids: tuple[int, ...], cycle: int = 1, target: int = 9
) -> Message:
    return Message(kind, source, target, cycle, 1, ids)


def cycle(
    overlay: ElevatorNode, views: dict[int, tuple], backward: dict[int, tuple] | None = None
) -> list[Message]:
    """Run a cycle in which peers return these views and backward lists. Return the backward
    requests.
    """
    overlay.advance(0, 0, 1)
    overlay.receive(2, [reply(CACHE_REPLY, peer, ids) for peer, ids in views.items()])
    asked = overlay.advance(2, 2, 1)
    overlay.receive(4, [reply(BACKWARD_REPLY, peer, ids) for peer, ids in (backward or {}).items()])
    overlay.advance(4, 4, 1)
    return asked


def test_the_first_view_must_contain_distinct_ids_of_other_nodes():
    with pytest.raises(ValueError, match="must not contain duplicates or the node itself"):
        node((1, 1))
    with pytest.raises(ValueError, match="must not contain duplicates or the node itself"):
        node((1, 9))


def test_every_peer_in_the_view_is_asked_for_its_view():
    requests = node((1, 2, 3)).advance(0, 7, 5)
    assert requests == [Message(CACHE_REQUEST, 9, peer, 5, 7) for peer in (1, 2, 3)]


def test_the_most_frequent_ids_are_preferred_and_the_smaller_id_wins_a_tie():
    overlay = node((1, 2, 3))
    asked = cycle(overlay, {1: (8, 5, 4), 2: (8, 5, 4), 3: (8, 6, 7)})
    assert overlay.hubs() == (8, 4), (
        "id 8 occurs three times; 4 and 5 twice, and the smaller one wins"
    )
    assert [message.target for message in asked] == [8, 4]


def test_a_nodes_own_id_counts_like_any_other_so_that_a_hub_lists_itself():
    overlay = node((1, 2, 3))
    cycle(overlay, {1: (9, 5), 2: (9, 5), 3: (9, 6)})
    assert overlay.hubs() == (9, 5) and overlay.is_hub()


def test_a_node_in_its_own_view_counts_this_view_without_sending_itself_messages():
    overlay = node((1, 2, 3))
    cycle(overlay, {1: (9, 5), 2: (9, 5), 3: (9, 6)})
    assert overlay.view[0] == 9
    assert 9 not in [message.target for message in overlay.advance(0, 0, 1)]
    overlay.receive(2, [reply(CACHE_REPLY, 5, (6, 7)), reply(CACHE_REPLY, 6, ())])
    overlay.advance(2, 2, 1)
    overlay.advance(4, 4, 1)
    assert overlay.hubs() == (6, 5), (
        "id 6 occurs in the view of 5 and in the own view (9, 5, 6, ...)"
    )


def test_the_view_is_filled_with_distinct_other_ids_from_the_backward_lists():
    overlay = node((1, 2, 3), c=5)
    cycle(overlay, {1: (8, 5), 2: (8, 5), 3: (8,)}, {8: (9, 20, 21), 5: (8, 20, 22)})
    assert overlay.hubs() == (8, 5)
    assert sorted(overlay.view[2:]) == [20, 21, 22]


def test_all_peers_in_the_view_can_be_asked_for_backward_lists_instead_of_the_preferred():
    overlay = node((1, 2, 3), c=5, backward_contacts="neighbours")
    asked = cycle(overlay, {1: (8, 5), 3: (8, 5)}, {1: (20,), 3: (21, 22)})
    assert [message.target for message in asked] == [1, 3], "2 has not answered"
    assert overlay.hubs() == (5, 8) and sorted(overlay.view[2:]) == [20, 21, 22]


def test_remaining_places_are_filled_from_the_frequency_map():
    overlay = node((1, 2, 3), c=5)
    cycle(overlay, {1: (8, 5, 30), 2: (8, 5, 31), 3: (8, 32)}, {8: (20,)})
    assert overlay.hubs() == (8, 5) and overlay.view[2] == 20
    assert set(overlay.view[3:]) <= {30, 31, 32} and len(overlay.view) == 5


def test_a_node_does_not_alternate_between_two_dead_hubs():
    """Each of them is forgotten while the other is asked, and the views of all peers name both."""
    overlay, alive, chosen = node((1, 2, 3), h=1), (1, 2, 3), []
    for number in range(1, 4):
        asked = {message.target for message in overlay.advance(0, number, number)}
        overlay.receive(
            number,
            [reply(CACHE_REPLY, peer, (7, 8, 20), number) for peer in alive if peer in asked],
        )
        overlay.advance(2, number, number)
        overlay.receive(number, [reply(BACKWARD_REPLY, 20, alive, number)])
        overlay.advance(4, number, number)
        chosen += overlay.hubs()
    assert chosen == [7, 8, 20]


def test_a_node_that_sends_a_request_is_alive():
    overlay = node((1, 2, 7), h=1)
    views = {1: (7, 20), 2: (7, 20)}
    cycle(overlay, views)
    assert overlay.hubs() == (20,), "node 7 has not answered"
    overlay.receive(9, [Message(CACHE_REQUEST, 7, 9, 2, 9)])
    overlay.view = (1, 2, 3)
    overlay.advance(0, 10, 2)
    overlay.receive(12, [reply(CACHE_REPLY, peer, ids, 2) for peer, ids in views.items()])
    overlay.advance(2, 12, 2)
    overlay.advance(4, 14, 2)
    assert overlay.hubs() == (7,)


def test_silent_peers_are_removed_from_view_backward_list_and_frequency_map():
    overlay = node((1, 2, 3))
    overlay.receive(0, [Message(CACHE_REQUEST, 3, 9, 1, 0)])
    assert 3 in overlay.backward
    cycle(overlay, {1: (3, 5), 2: (3, 6)})
    assert 3 not in overlay.view and 3 not in overlay.backward


def test_a_request_is_answered_with_the_view_and_its_sender_is_remembered():
    overlay = node((1, 2, 3))
    assert overlay.receive(4, [Message(CACHE_REQUEST, 7, 9, 2, 3)]) == [
        Message(CACHE_REPLY, 9, 7, 2, 4, (1, 2, 3))
    ]
    assert list(overlay.backward) == [7]


def test_a_backward_list_has_at_most_backward_limit_distinct_ids():
    overlay = node((1, 2, 3), backward_limit=10)
    overlay.advance(0, 0, 1)
    overlay.receive(1, [Message(CACHE_REQUEST, asker, 9, 1, 0) for asker in range(100, 150)])
    (answer,) = overlay.receive(3, [Message(BACKWARD_REQUEST, 7, 9, 1, 2)])
    assert len(set(answer.payload)) == 10 and set(answer.payload) <= set(range(100, 150))


def test_a_node_that_sends_no_more_requests_is_forgotten_after_backward_age_cycles():
    overlay = node((1, 2, 3), backward_age=2)
    overlay.receive(0, [Message(CACHE_REQUEST, 7, 9, 1, 0)])
    for now, remembered in ((3, (7,)), (4, ())):
        overlay.advance(0, 0, now)
        (answer,) = overlay.receive(3, [Message(BACKWARD_REQUEST, 8, 9, now, 2)])
        assert answer.payload == remembered


def test_answers_of_another_cycle_are_ignored():
    overlay = node((1, 2, 3))
    overlay.advance(0, 0, 2)
    overlay.receive(2, [reply(CACHE_REPLY, 1, (5, 6), cycle=1)])
    assert overlay.advance(2, 2, 2) == []


def test_a_node_whose_whole_view_died_reconnects_through_its_backward_list():
    overlay = node((1, 2, 3))
    overlay.advance(0, 0, 1)
    overlay.receive(1, [Message(CACHE_REQUEST, 7, 9, 1, 0)])
    overlay.advance(2, 2, 1)
    overlay.advance(4, 4, 1)
    assert overlay.view == (7,)


def test_a_backward_reply_says_whether_its_sender_considers_itself_a_hub():
    overlay = node((1, 2, 3), confirms_hubs=True)
    overlay.advance(0, 0, 1)
    views = {1: (9, 5), 2: (9, 5), 3: (9, 6)}
    overlay.receive(2, [reply(CACHE_REPLY, peer, ids) for peer, ids in views.items()])
    request = Message(BACKWARD_REQUEST, 7, 9, 1, 2)
    assert [one.number for one in overlay.receive(1, [request])] == [0], "not by its last view"
    overlay.advance(2, 2, 1)
    assert [one.number for one in overlay.receive(3, [request])] == [1], "by the hubs chosen now"
    published = node((1, 2, 3))
    published.view = (9, 5)
    assert published.is_hub()
    assert [one.number for one in published.receive(3, [request])] == [0], "off by default"


@pytest.mark.parametrize(
    ("confirming", "expected"), [({8}, (8,)), ({8, 4}, (8, 4)), (set(), (8, 4))]
)
def test_confirmed_hubs_are_those_that_consider_themselves_hubs_or_all(confirming, expected):
    overlay = node((1, 2, 3), confirms_hubs=True)
    overlay.advance(0, 0, 1)
    views = {1: (8, 5, 4), 2: (8, 5, 4), 3: (8, 6, 7)}
    overlay.receive(2, [reply(CACHE_REPLY, peer, ids) for peer, ids in views.items()])
    overlay.advance(2, 2, 1)
    answers = [reply(BACKWARD_REPLY, peer, (1, 2)) for peer in (8, 4)]
    overlay.receive(4, [one._replace(number=int(one.source in confirming)) for one in answers])
    overlay.advance(4, 4, 1)
    assert overlay.hubs() == (8, 4) and overlay.confirmed_hubs() == expected


def test_the_first_ids_of_a_view_are_the_hubs():
    overlay = node((1, 2, 3, 4))
    assert overlay.hubs() == (1, 2) and not overlay.is_hub() and overlay.peers() == (1, 2, 3, 4)


@settings(max_examples=20, deadline=None)
@given(st.integers(6, 40), st.data())
def test_views_have_at_most_c_distinct_nodes(n, data):
    c = data.draw(st.integers(3, min(n - 1, 12)), label="c")
    h = data.draw(st.integers(1, c), label="h")
    fleet = Fleet(n, c, h, data.draw(st.integers(0, 10**6), label="seed"))
    step = data.draw(st.sampled_from([fleet.lockstep, fleet.in_turns]), label="order")
    for _ in range(12):
        step()
        for overlay in fleet.nodes.values():
            assert len(set(overlay.view)) == len(overlay.view) <= c
            assert overlay.node not in overlay.view[h:]


@pytest.mark.parametrize("order", ["lockstep", "in_turns"])
@pytest.mark.parametrize(("n", "c", "h"), [(24, 6, 3), (32, 8, 4), (40, 7, 3), (40, 10, 5)])
def test_hubs_emerge_and_stay(n, c, h, order):
    # One or two hubs are forgotten in 2 % of such small runs; dense views settle later.
    fleet = Fleet(n, c, h, 1)
    step = getattr(fleet, order)
    for _ in range(12):
        step()
    settled = fleet.hubs()
    assert len(settled) == h
    for _ in range(3):
        step()
        assert set(settled) <= set(fleet.hubs()), "hubs do not change"


def test_graph_metrics_equal_values_computed_by_hand():
    # a triangle and node 3, which links to it; 7 is dead
    views = {0: (1,), 1: (2,), 2: (0,), 3: (0, 7)}
    assert graph_measures.in_degree(views) == {0: 2, 1: 1, 2: 1, 3: 0}
    assert graph_measures.diameter(views) == 2 and graph_measures.mean_path(views) == pytest.approx(
        (1 + 1 + 1 + 1 + 2 + 2) / 6
    )
    assert graph_measures.clustering(views) == pytest.approx((1 / 3 + 1 + 1 + 0) / 4)
    assert graph_measures.diameter({0: (), 1: ()}) == float("inf")


def test_if_all_nodes_know_each_other_a_crashed_hub_has_one_successor():
    found = simulate(
        "run.algorithm=elevator", "run.nodes=10", "run.cycles=12", "elevator.hub_count=3",
        "elevator.counts_itself=true", "faults.crash_hubs=one", "faults.crash_dose=1",
        "faults.crash_cycle=12",
    )  # fmt: skip
    assert found.column("is_hub")[-2:].sum(axis=1).tolist() == [3, 3]
