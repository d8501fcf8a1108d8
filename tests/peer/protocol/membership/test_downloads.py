"""A download of the model from one member, and a dedicated hub's of the carried state."""

import numpy as np
import pytest
from support.peer.protocol.marked_teams import MarkedTeam
from support.peer.protocol.scripted_peers import S, contact

from healmpi.peer.protocol import records
from healmpi.peer.protocol.membership.carried_refresh import CarriedRefresh
from healmpi.peer.protocol.membership.download import Download, Upload, largest_envelope
from healmpi.peer.protocol.membership.proposals import proposals_of
from healmpi.peer.protocol.messages import Piece
from healmpi.peer.protocol.model_info import ModelInfo
from healmpi.peer.protocol.schema import Schema
from healmpi.peer.shared_state import SharedState

PIECE = 2**16
TWENTY = [np.full(2, number, np.float32) for number in range(20)]


def piece_of(vectors, carried, index):
    return Upload(carried).piece(vectors, index)


def answer(download, index, vectors=TWENTY, carried=b""):
    return download.take(index, piece_of(vectors, carried, index), len(carried))


def test_vectors_and_carried_bytes_of_odd_lengths_arrive_whole():
    rng = np.random.default_rng(0)
    vectors = [rng.random(length, np.float32) for length in (PIECE + 1, PIECE, 3)]
    carried = rng.bytes(4 * PIECE + 5)
    download = Download(1, [*map(len, vectors)], len(carried))
    upload = Upload(carried)
    asked = [download.ask(sender=1)]
    for index in asked:
        assert not download.is_complete
        upload.piece(vectors, index)
        assert upload.is_open == (index != 6)
        asked += answer(download, index, vectors, carried)
    assert asked == [*range(7)] and download.is_complete
    assert piece_of(vectors, carried, 7) is None
    assert not np.shares_memory(piece_of(vectors, carried, 1), vectors[0])
    fragments, fetched = download.result()
    assert all(map(np.array_equal, fragments, vectors, strict=True)) and fetched == carried
    assert (download.arrived, download.arrived_bytes) == (7, 4 * (3 * PIECE + 6))
    assert [largest_envelope(values) - 2**22 for values in (1, 10**6)] == [4 * PIECE, 8 * 10**6]


def test_16_pieces_are_under_way_and_overtaken_ones_are_asked_for_again():
    download = Download(1, [2] * 20, 0)
    assert answer(download, download.ask(1)) == [*range(1, 17)]
    assert answer(download, 1) == [17]
    assert answer(download, 1) == answer(download, 19) == []
    assert answer(download, 2, [np.zeros(3, np.float32)] * 20) == []
    assert answer(download, 4) == [2, 3, 18]
    assert download.ask(1) == 18


def test_another_source_sends_the_first_piece_the_missing_ones_and_its_carried_state():
    download = Download(1, [2] * 20, 8)
    download.ask(1)
    for index in range(18):
        answer(download, index, carried=b"old")
    assert answer(download, download.ask(2), carried=b"newer") == [18, 19, 20, 21]


@pytest.mark.parametrize("lengths", [[9], [8, 7]])
def test_a_source_is_dropped_if_its_carried_state_is_too_long_or_changes(lengths):
    download = Download(1, [2] * 20, 8)
    download.ask(1)
    for index, length in enumerate(lengths):
        assert download.sender == 1
        answer(download, index, carried=bytes(length))
    assert download.sender is None


@pytest.mark.parametrize("wants_values", [True, False])
@pytest.mark.parametrize("fits", [True, False])
def test_what_is_carried_is_fetched_only_if_it_fits(caplog, wants_values, fits):
    model = [np.ones(PIECE + 1, np.float32)] * 2
    carried = np.random.default_rng(0).bytes(4 * PIECE + 3)
    room_bytes = len(carried) if fits else len(carried) - 1
    download = Download(1, [PIECE + 1] * 2, 2**40, wants_values, room_bytes)
    asked = [download.ask(sender=1)]
    while asked:
        number = asked.pop(0)
        piece = piece_of(model, carried, number)
        asked += download.take(number, piece, len(carried))
    assert download.is_complete and download.lacks_room != fits
    assert ("give it more memory" in caplog.text) != fits
    fragments, fetched = download.result()
    assert fetched == (carried if fits else b"")
    assert np.array_equal(fragments, model) == wants_values


def test_a_fragment_is_of_one_moment():
    """Two fragments of two pieces each. The sender makes a round before each piece."""
    download = Download(1, [PIECE + 1] * 2, 0)
    upload = Upload()
    download.ask(sender=1)
    for moment in range(5):
        values = np.full(PIECE + 1, moment, np.float32)
        download.take(moment, upload.piece([values] * 2, moment), 0)
    assert download.is_complete and not upload.is_open
    fragments, _ = download.result()
    assert [{*fragment} for fragment in fragments] == [{1}, {3}]


def test_an_old_copy_does_not_replace_a_download_whose_source_has_died():
    team = MarkedTeam()
    team.start(0)
    team.start(1, step_s=None)
    team.run(3)
    team.frozen.add(1)
    team.run(12)
    team.start(2, step_s=None)
    while team.members[2].runner is None:
        team.run(0.0005)
    downloaded = team.members[2].runner.common[0]
    team.kill(0)
    team.frozen.clear()
    team.run(10)
    team.close_all()
    team.assert_same_models()
    assert downloaded.sum() > 100
    assert np.array_equal(team.models[1], downloaded)


class Hub:
    """asked: the id and the piece of each request that is open."""

    def __init__(self):
        schema = Schema({}, {}, {"w": [40]}, {}, 0, 0, 20)
        self.shared = SharedState()
        self.asked = []
        self.refresh = CarriedRefresh(
            ModelInfo(schema.layout(), schema, False), self.shared, self._send, {}
        )

    def _send(self, to, request):
        self.asked.append((to.id, request.index))

    def answer(self, carried, now):
        while self.asked:
            sender, index = self.asked.pop(0)
            digests = {} if index else {"frozen": "digest"}
            piece = Piece(
                index, piece_of(TWENTY, carried, index), len(carried), [], digests, "", "", ""
            )
            self.refresh.take_piece(piece, contact(sender), now)


@pytest.mark.parametrize(("carried", "pause"), [(b"12345678", 2 * S + 80), (b"", 60 * S)])
def test_a_hub_fetches_only_the_carried_state_and_pauses_by_its_size(carried, pause):
    hub = Hub()
    hub.refresh.review([contact(1), contact(2)], 0)
    hub.answer(carried, now=S)
    assert (hub.shared.carried, hub.refresh.frozen_digests) == (carried, {"frozen": "digest"})
    hub.refresh.review([contact(1)], S + pause - 1)
    assert hub.asked == []
    hub.refresh.review([contact(1)], S + pause)
    assert hub.asked == [(1, 0)]


def test_a_hub_asks_anew_when_its_source_is_gone_or_silent_for_a_minute():
    hub = Hub()
    for peers, now in (
        ((1, 2), 0),
        ((2, 1), S),
        ((3,), 2 * S),
        ((4, 3), 62 * S - 1),
        ((5, 3), 62 * S),
    ):
        hub.refresh.review([*map(contact, peers)], now)
    assert hub.asked == [(1, 0), (3, 0), (5, 0)]
    hub.asked.pop()
    hub.answer(b"late", 62 * S)
    assert hub.shared.carried == b""


def test_a_hub_holds_a_leaving_peer_until_it_has_its_state_or_for_two_seconds():
    hub = Hub()
    moments = (0, 2 * S - 1, 2 * S, 4 * S - 1, 4 * S)
    assert [hub.refresh.lets_go(contact(1), now) for now in moments] == [
        False,
        False,
        True,
        True,
        False,
    ]
    hub.answer(b"last", 4 * S)
    assert hub.refresh.lets_go(contact(1), 4 * S)


def test_the_last_values_of_the_peer_with_most_steps_outlast_a_later_download():
    def state(data):
        return records.pack({"range": records.Record(records.CHANGED, data)})

    hub = Hub()
    hub.refresh.take_final(proposals_of(state(b"far"), steps=10, peer=1))
    hub.refresh.take_final(proposals_of(state(b"near"), steps=9, peer=2))
    assert hub.shared.carried.endswith(b"far")
    hub.refresh.review([contact(2)], 0)
    hub.answer(state(b"near"), 0)
    assert hub.shared.carried.endswith(b"far")
