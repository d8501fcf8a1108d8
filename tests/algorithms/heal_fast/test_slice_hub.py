"""What hub 5 answers when. Its slice has one trained value, 30, and one buffer, 40."""

import numpy as np
import pytest
from support.algorithms.actions import plain
from support.algorithms.fast_node import MOMENTUM, WAITS, fast_setup, label, receipt
from support.algorithms.heal_node import vector

from healmpi.algorithms.heal_fast.client import GlobalCopy
from healmpi.algorithms.heal_fast.hub import Answer, Hub
from healmpi.algorithms.heal_fast.moves import Moves, checksum_of, moved
from healmpi.algorithms.heal_fast.notes import LACKING, Receipt, State
from healmpi.algorithms.heal_fast.slice_codec import slice_codec
from healmpi.node import NEVER

SPAN = (2, 4)
BF16 = slice_codec("bf16", 3)


def settled(nodes=10, **settings):
    setup = fast_setup(**settings)
    hub = Hub(5, nodes, setup.settings, setup.average, slice_codec(setup.settings.codec, 3))
    hub.serve(100, SPAN, GlobalCopy(setup), WAITS)
    assert hub.wake == 120
    assert plain(hub.answers(120, 4, 0)) == [Answer(5, receipt(SPAN, 1), [30, 40], 0, False)]
    assert hub.wake == NEVER
    return hub


def give(hub, client, values, change=1, follows=0, is_whole=False, owed=1, share=1 / 4):
    trained, buffer = values
    part = vector(*values) if is_whole else vector(trained, share * buffer, share)
    assert hub.collect(client, label(SPAN, change, follows, is_whole), part)
    hub.owe(client, owed)


def answers(hub, clients=4, first=0):
    hub.expect(200, 0, WAITS)
    return hub.answers(200, clients, first)


def test_a_hub_waits_long_for_half_of_its_clients_and_briefly_for_the_rest():
    hub = settled()
    for client, wake in enumerate([200 + 100, 201 + 30, 231, 203]):
        give(hub, client, [1, 40])
        hub.expect(200 + client, 4, WAITS)
        assert hub.wake == wake
    assert hub.answers(202, 4, 0) == []
    assert [answer.client for answer in hub.answers(203, 4, 6)] == [2, 3, 0, 1]


def test_changes_add_up_in_their_order_and_buffers_move_by_the_share_of_their_senders():
    hub = settled()
    assert not hub.collect(0, label((0, 2), 1), vector(9, 9, 1))
    assert not hub.collect(0, label(SPAN, 1), vector(9, 9))
    give(hub, 0, [2, 50], change=2, follows=1)
    give(hub, 0, [1, 99])
    give(hub, 1, [9, 99], change=8, follows=7)
    give(hub, 2, [4, 70])
    give(hub, 3, [np.nan, 99])
    ids = receipt(SPAN, 2, {0: 2, 2: 1, 3: 1}, parts=2, clients=4)
    refusals = enumerate([0, 8, 0, 0])
    assert plain(answers(hub)) == [
        Answer(to, ids, [37, 50], change, True) for to, change in refusals
    ]


@pytest.mark.parametrize(
    ("shares", "buffer"),
    [((3 / 4, 1 / 4), 10), ((3 / 8, 1 / 8), 25), ((3 / 2, 1 / 2), 10), ((1 / 4, -1 / 4), 40)],
    ids=["all", "half of all", "more than all", "attacked"],
)
def test_buffers_move_towards_their_weighted_mean_and_never_beyond(shares, buffer):
    hub = settled()
    give(hub, 0, [0, 8], share=shares[0])
    give(hub, 1, [0, 16], share=shares[1])
    assert answers(hub)[0].vector.tolist() == [30, buffer]


def test_a_client_gets_the_versions_that_it_is_owed_and_a_repeated_slice_makes_none():
    hub = settled()
    give(hub, 0, [1, 40], owed=2)
    for change, targets, value in (1, [0, 1], 32), (1, [1], 32), (2, [0, 1], 33), (3, [1], 34):
        give(hub, 1, [1, 40], change, change - 1)
        served = [(answer.client, answer.vector[0]) for answer in answers(hub)]
        assert served == [(target, value) for target in targets]


@pytest.mark.parametrize(("senders", "value"), [(0, 50), (3, 40)])
def test_a_model_is_merged_by_the_number_of_nodes_behind_the_hubs_values(senders, value):
    hub = settled()
    for client in range(senders):
        give(hub, client, [0, 40])
    answers(hub)
    give(hub, 8, [70, 40], is_whole=True)
    give(hub, 8, [9, 9], change=2, follows=1)
    (answer,) = answers(hub)
    assert (answer.vector.tolist(), answer.refused) == ([value, 40], 2)
    assert Receipt.of(answer.receipt).parts == 0 and not answer.vector.flags.writeable


def test_half_of_a_pass_gets_half_of_the_momentum():
    hub = settled(**MOMENTUM)
    give(hub, 0, [8, 40])
    assert answers(hub, clients=2)[0].vector.tolist() == [38, 40]
    give(hub, 1, [1, 40])
    assert answers(hub, clients=2)[0].vector.tolist() == [38 + 1 + 4 / 2, 40]


def test_a_request_is_answered_unless_the_client_has_the_version_or_it_is_under_way():
    hub = settled()
    answer = Answer(0, receipt(SPAN, 1), [30, 40], 0, False)
    assert hub.requested(200, 0, State(1), WAITS) == []
    for tick, expected in (200, [answer]), (299, []), (300, [answer]):
        assert plain(hub.requested(tick, 0, State(LACKING), WAITS)) == expected


@pytest.mark.parametrize(
    ("copy", "wake", "targets", "version", "values"),
    [
        ([1, 2], 260, [5, 1], 7, [1, 2]),
        ([np.nan, 2], 260, [5, 0, 1], 8, [30, 40]),
        (None, 300, [5, 0, 1], 8, [30, 40]),
    ],
)
def test_a_hub_fetches_a_newer_copy_or_else_outbids_it(copy, wake, targets, version, values):
    hub = settled()
    for client, state, fetch in (0, State(7, 3), (*SPAN, 1, 0)), (1, State(7, 4), None):
        assert hub.fetches(200, client, state, WAITS) == fetch
        assert hub.requested(200, client, state, WAITS) == []
    assert hub.fetches(200, 2, State(7, 3), WAITS) is None
    hub.fetched(240, 1, Receipt.of(receipt(SPAN, 7)), vector(9, 9), WAITS)
    if copy:
        hub.fetched(250, 0, Receipt.of(receipt(SPAN, 7)), vector(*copy), WAITS)
    assert hub.wake == wake
    expected = [Answer(target, receipt(SPAN, version), values, 0, False) for target in targets]
    assert plain(hub.answers(wake, 4, 0)) == expected


@pytest.mark.parametrize(
    ("nodes", "clients", "first"), [(10, 32, 6), (10, 33, 4), (67, 2, 3), (70, 2, 0)]
)
def test_a_hub_forgets_only_former_clients_and_accepts_no_gap_from_others(nodes, clients, first):
    hub = settled(nodes)
    for client in range(70):
        give(hub, client, [1, 40])
        (answer,) = answers(hub, clients)
    found = Receipt.of(answer.receipt)
    assert found.all_marks() == dict.fromkeys(range(first, 70), ((*SPAN, 1),))
    give(hub, 70, [1, 40], change=2, follows=1)
    assert answers(hub, clients)[0].refused == 2


def test_among_1000_clients_a_new_hub_refuses_a_change_that_its_copy_contains():
    old = settled(1000)
    for client in range(1000):
        give(old, client, [1, 40])
    answer, *_ = answers(old, 1000)
    copy = GlobalCopy(fast_setup())
    copy.take([(answer.receipt, answer.vector)])
    new = settled(1000)
    new.serve(100, SPAN, copy, WAITS)
    give(new, 700, [1, 40])
    give(new, 701, [2, 40], change=2, follows=1)
    _, repeated, continued = answers(new, 1000)
    assert (repeated.refused, continued.refused, continued.vector[0]) == (1, 0, 1032)


def test_with_a_codec_only_clients_that_have_the_last_version_get_a_move():
    hub = settled(codec="bf16")
    hub.owe(0, 1)
    give(hub, 5, [1025, 44])  # bfloat16 makes that 1024
    move, own = answers(hub)
    assert (move.is_move, own.is_move, move.vector.flags.writeable) == (True, False, False)
    assert plain(moved(BF16, SPAN, vector(30, 0), move.vector)) == plain(own.vector) == [1054, 41]
    assert moved(BF16, SPAN, vector(31, 0), move.vector) is None
    assert hub.requested(210, 1, State(1), WAITS)[0].is_move
    assert not hub.requested(210, 2, State(1, 5), WAITS)[0].is_move
    assert plain(hub.unpack_for(210, 0, 2)) == [Answer(0, own.receipt, [1054, 41], 0, True)]
    assert hub.unpack_for(220, 0, 2) == []
    give(hub, 5, [0, 41], change=2, follows=1)
    move, own = answers(hub)
    assert move.is_move and own.vector.tolist() == [1055, 41]


def test_a_client_is_owed_moves_only_while_they_are_smaller_than_float32():
    moves = Moves(BF16)
    assert [moves.owed_to(0, version) for version in (10, 12, 15, 16)] == [3, 3, 0, 3]
    assert moves.payload_for(0, 16) is None and moves.is_mended(0, 16)
    for client in (0, 1):
        moves.forget(client)
    assert moves.owed_to(0, 99) == 3 and not moves.is_mended(0, 16)


@pytest.mark.parametrize("place", [0, 1500, 2498])
def test_the_checksum_notices_neighbours_that_have_changed_places(place):
    values = np.arange(2500, dtype=np.float32)
    swapped = values.copy()
    swapped[place : place + 2] = place + 1, place
    assert checksum_of(swapped) != checksum_of(values)
