"""A model that travels in fragments. The network is simulated, and most steps take 0.1 s."""

import itertools
import tracemalloc

import numpy as np
import pytest
from support.peer.protocol.marked_teams import MarkedTeam, random_life
from support.peer.protocol.peer_network import Network, backlog_s, ticks

from healmpi.algorithms.codecs.changes import load_kernel
from healmpi.peer.protocol import messages, serializer
from healmpi.peer.protocol.averaging import streamed
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.protocol.membership import download

SIZE, FRAGMENTS = 160_000, 16
MODEL_BYTES = 4 * SIZE
GOSSIP = {"run": {"algorithm": "gossip"}}


class Drifting(Network):
    """Each step changes all values. They travel as float32, unless the options say otherwise."""

    def __init__(self, options=None, count=2, size=SIZE):
        super().__init__(
            {"rule": {"codec": "none"}} | (options or {}), size=size, fragments=FRAGMENTS
        )
        self.learn = self._drift
        self._noise = np.random.default_rng(0).standard_normal(size, np.float32)
        for number in range(count):
            self.add(number, [0][:number])
            self.run(0.7)
        self.run(2)

    def _drift(self, number):
        self.models[number] += np.roll(self._noise, number)

    def limit(self, bytes_in_s):
        for transport in self.transports.values():
            transport.bytes_in_s = bytes_in_s

    def measure(self, rounds):
        """The seconds of a round, and the models that the busiest peer sends in it."""
        self._await_round(self.members[0].runner.round + 1)
        begun = self.now
        before = {number: transport.bytes_sent for number, transport in self.transports.items()}
        self._await_round(self.members[0].runner.round + rounds)
        sent = max(self.transports[number].bytes_sent - before[number] for number in before)
        return (self.now - begun) / ticks(rounds), sent / rounds / MODEL_BYTES

    def _await_round(self, number):
        self.until(lambda: self.members[0].runner.round >= number, "a round has ended", 600)


@pytest.mark.parametrize("size", [1, 2**20 - 1, 2**20, 3_700_000, 124_439_808, 7 * 10**9])
def test_fragments_cover_a_model_of_any_size_and_none_is_large(size):
    layout = Layout.of(size, 1, {})
    starts, stops = zip(*layout.fragments, strict=True)
    assert (0, *stops) == (*starts, size)
    assert 0 < layout.longest <= 2**22
    assert layout.window * layout.longest <= max(2**22, 0.26 * size)
    assert sum(map(layout.trained_in, range(len(starts)))) == size - 1


@pytest.mark.parametrize("seed", range(6))
def test_each_step_counts_once_whatever_happens_between_fragments(seed):
    random_life(seed, fragments=8)


@pytest.mark.parametrize(
    ("count", "algorithm", "codec", "share"),
    [(4, "allreduce", "none", 1), (2, "heal-fast", "bf16", 1 / 2), (2, "heal-fast", "int8", 1 / 4)],
)
def test_a_round_sends_what_an_all_reduce_must(count, algorithm, codec, share):
    team = Drifting({"run": {"algorithm": algorithm}, "rule": {"codec": codec}}, count)
    team.limit(share * MODEL_BYTES / 8)
    team.measure(1)
    _, sent = team.measure(4)
    least = 2 * (count - 1) / count
    assert 0.95 < sent / (share * least) < 1.2
    team.close_all()
    assert all(np.array_equal(team.models[0], model) for model in team.models.values())


@pytest.mark.parametrize("step_s", [0.1, None])
def test_no_queue_grows_before_a_slow_link_whether_its_peer_trains_or_watches(step_s):
    team = Drifting(count=3)
    team.step_s[2] = step_s
    team.limit(MODEL_BYTES / 20)
    team.step_s[1] = 0.25
    waiting = []
    for _ in range(400):
        team.run(0.3)
        waiting += [backlog_s(transport) / 20 for transport in team.transports.values()]
    assert 0.1 < max(waiting) < 0.75  # in models


@pytest.mark.parametrize("codec", ["none", "int8"])
def test_a_peer_on_a_slow_link_needs_less_than_four_models(codec, monkeypatch):
    monkeypatch.setattr(streamed, "SPARE_BYTES", 0)  # it does not grow with the model
    size = 1_000_000
    load_kernel()
    tracemalloc.start()  # it counts the arrays of numpy, and not the loops' own tensors
    try:
        team = Drifting({"run": {"algorithm": "allreduce"}, "rule": {"codec": codec}}, size=size)
        team.limit(size / 2)
        team.run(20)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    of_steps = 2  # the noise, and its copy in a step
    assert 1 < (peak / (4 * size) - of_steps) / 2 < 4


def test_requests_that_wait_in_a_router_do_not_each_bring_a_model():
    team = Network({"rule": {"codec": "none"}}, size=10_000)
    team.add(0)
    team.run(1)
    team.add(1, [0], step_s=None)
    team.run(4)
    team.transports[0].bytes_in_s = 40_000 / 16
    team.transports[1].delay_s = 1.5
    waiting = []
    for _ in range(60):
        team.run(1)
        waiting.append(backlog_s(team.transports[0]) / 16)
    assert 0.5 < max(waiting) < 7  # in models; a request in each cycle would make it 17


def test_no_message_and_no_step_has_more_than_a_window_of_the_model():
    team = Drifting()
    lengths = []
    team.alter = lambda data: lengths.append(len(data)) or data
    team.add(2, [0])
    handed = []
    for _ in range(200):
        team.run(0.05)  # at most one step
        handed.append(team.loops[1]._serial)
    assert max(later - earlier for earlier, later in itertools.pairwise(handed)) <= FRAGMENTS // 4
    assert team.members[2].shared.steps > 50
    assert max(lengths) < 1.05 * MODEL_BYTES / 4


def test_peers_whose_rounds_have_drifted_apart_send_the_same_fragments_again():
    team = Drifting({"learner": {"local_steps": 1}})
    usual, _ = team.measure(20)  # its clock has steps of 0.2 s, half a round
    for pause_s in (0.9, 1.3, 1.7):
        team.step_s[1] = None
        team.run(pause_s)
        team.step_s[1] = 0.1
        team.measure(3)
        assert team.measure(5)[0] < 1.15 * usual


def test_both_sides_of_a_partition_count_in_all_fragments():
    team = MarkedTeam(fragments=8)
    for number in range(4):
        team.start(number, step_s=0.4)
        team.run(0.5)
    team.run(5)
    team.apart = {2, 3}
    team.run(25)
    team.apart = set()
    team.run(20)
    team.close_all()
    team.assert_same_models()
    assert team.weights(after_s=17, before_s=27) == pytest.approx(1 / 4, abs=0.13)


def test_a_model_that_is_not_finite_is_reset_in_all_fragments_at_once():
    team = Drifting()

    def spread(number):
        team.models[number] += 1e-9 * team.models[number].sum() + 1

    team.learn = spread
    team.models[1][SIZE // 2] = np.nan
    team.run(5)
    assert np.isfinite(team.models[1]).all()


def test_the_team_averages_while_a_newcomer_fetches_the_model():
    team = Drifting()
    team.limit(MODEL_BYTES)
    team.measure(4)  # the window shrinks
    usual, _ = team.measure(3)
    team.add(2, [0], start=np.nan)
    team.transports[2].download_bytes_in_s = MODEL_BYTES / 12
    while_fetching, _ = team.measure(4)
    assert team.members[2].shared.pieces and team.members[2].runner is None
    assert while_fetching < 1.25 * usual
    team.until(lambda: team.members[2].shared.steps, "it has joined")
    assert np.isfinite(team.models[2]).all()


@pytest.mark.parametrize(
    ("options", "fragments"), [({}, 40), (GOSSIP, 1)], ids=["pull", "download"]
)
def test_a_peer_that_may_found_a_team_does_not_when_its_download_stalls(
    monkeypatch, options, fragments
):
    monkeypatch.setattr(download, "PIECE_VALUES", 500)
    team = Network(options, size=20_000, fragments=fragments)
    team.add(0, start=7, step_s=None)
    team.run(1)
    team.add(1, [0], step_s=None)
    team.transports[1].may_found = True
    team.transports[0].bytes_in_s = 20_000
    team.until(lambda: team.members[1].shared.pieces, "a piece has come")
    team.loss = 1  # but the connection lasts
    team.run(8)
    team.loss = 0
    team.until(lambda: team.loops[1].is_in_team, "it is in a team", 600)
    assert (team.models[1] == 7).all()


def test_a_download_goes_on_after_losses_and_with_another_peer_if_its_sender_dies(monkeypatch):
    monkeypatch.setattr(download, "PIECE_VALUES", 500)
    team = Network(GOSSIP, size=SIZE)
    for number in range(3):
        team.add(number, [0][:number], step_s=None, start=np.arange(SIZE))
    team.run(20)
    senders = []

    def note(data):
        header, body = serializer.deserialize(data)
        if isinstance(body, messages.Piece):
            senders.append(int(header.sender))
        return data

    team.alter = note
    team.loss = 0.05
    team.add(3, [0, 1], step_s=None, start=np.nan)
    team.transports[3].delay_s = 0.1
    team.until(lambda: team.members[3].shared.pieces > 200, "most pieces have come")
    team.kill(senders[-1])
    team.until(lambda: team.loops[3].is_in_team, "it has joined")
    assert len(senders) < 1.2 * 320 and len({*senders}) == 2
    assert np.array_equal(team.models[3], np.arange(SIZE))
