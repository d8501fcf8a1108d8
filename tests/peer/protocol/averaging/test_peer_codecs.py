"""With `rule.codec` peers send fewer bytes, each step counts once, and all end with the same bits."""

import functools
import random

import numpy as np
import pytest
from support.peer.protocol.marked_teams import MarkedTeam
from support.peer.protocol.peer_network import Network

from healmpi.peer.protocol import wire_format
from healmpi.peer.round.messages import Change, Move

each_codec = pytest.mark.parametrize("codec", ["bf16", "int8"])
each_codec_and_cut = pytest.mark.parametrize(("codec", "fragments"), [("bf16", 1), ("int8", 5)])

PEERS = 4

ROUNDING = 0.02
"""A few roundings of a step with the weight 1/3. A step that counts twice is off by 1/4."""


def settled_team(codec: str, fragments: int) -> MarkedTeam:
    team = MarkedTeam({"rule": {"codec": codec}}, fragments=fragments)
    for number in range(PEERS):
        team.start(number, step_s=0.1 if fragments == 1 else 0.3)
    team.run(5)
    return team


@functools.cache
def bytes_in_average(codec: str) -> float:
    team = Network({"rule": {"codec": codec}}, size=100_000, fragments=2)
    for number in range(PEERS):
        team.add(number, [0][:number])
    team.run(4)
    before = sum(transport.bytes_sent for transport in team.transports.values())
    first_round = team.members[0].runner.round
    team.run(4)
    sent = sum(transport.bytes_sent for transport in team.transports.values()) - before
    return sent / (team.members[0].runner.round - first_round)


@each_codec
def test_a_steady_team_sends_a_half_or_a_quarter_of_the_bytes(codec):
    share = {"bf16": 1 / 2, "int8": 1 / 4}[codec]
    assert bytes_in_average(codec) / bytes_in_average("none") == pytest.approx(share, rel=0.1)


@pytest.mark.parametrize(
    ("codec", "fragments", "loss"),
    [("bf16", 1, 0), ("bf16", 5, 0.03), ("int8", 5, 0), ("int8", 1, 0.03)],
)
def test_each_step_has_its_share_and_all_end_with_the_same_bits(codec, fragments, loss):
    team = settled_team(codec, fragments)
    team.loss = loss
    team.run(10)
    team.loss = 0
    team.run(8)
    team.close_all()
    team.assert_same_models()
    np.testing.assert_allclose(team.weights(5, 15), 1 / PEERS, atol=ROUNDING if loss else 1e-4)


@each_codec_and_cut
def test_after_the_death_of_a_hub_no_step_of_the_others_is_lost(codec, fragments):
    team = settled_team(codec, fragments)
    team.run(2)
    hub = next(number for number, member in team.members.items() if member.runner.is_hub)
    team.kill(hub)
    team.run(20)
    team.close_all()
    team.assert_same_models()
    for number in team.ended:
        weights = team.weights(5, 22, peer=number)
        assert weights.min() > 1 / 4 - ROUNDING and weights.max() < 1 / 3 + ROUNDING


@each_codec_and_cut
def test_the_sides_of_a_partition_and_a_newcomer_end_with_the_same_bits(codec, fragments):
    team = settled_team(codec, fragments)
    team.apart = {0, 1}
    team.run(20)
    team.apart = set()
    team.run(15)
    team.start(PEERS)
    team.run(10)
    team.close_all()
    team.assert_same_models()
    assert len(team.ended) == PEERS + 1 and team.weights(15, 20).min() > 0.1


@each_codec
def test_peers_outlive_faulty_payloads_and_end_with_the_same_bits(codec):
    rng = random.Random(1)
    team = settled_team(codec, fragments=1)
    damaged = []

    def faulty(message):
        """A wrong length, or NaN. No peer can tell another wrong value from a right one."""
        if not isinstance(message, Change | Move) or rng.random() > 0.2:
            return message
        damaged.append(type(message))
        not_finite = message.payload.copy()
        not_finite[:4] = 255
        payload = rng.choice((not_finite, not_finite, message.payload[:4], message.payload[:-4]))
        return message._replace(payload=payload)

    def damage(data: bytes) -> bytes:
        frame = wire_format.decode(data)
        return b"".join(wire_format.buffers_of(frame._replace(batch=[*map(faulty, frame.batch)])))

    team.alter = damage
    team.run(10)
    team.alter = lambda data: data
    team.run(10)
    team.close_all()
    team.assert_same_models()
    assert len(damaged) > 10 and len({*damaged}) == 2
    np.testing.assert_allclose(team.weights(5, 15), 1 / PEERS, atol=ROUNDING)


def drifting_pair(codec: str, bytes_in_s: float = 1e9) -> tuple[Network, np.ndarray]:
    """Two peers whose steps all add the same vector, and that vector."""
    drift = np.random.default_rng(0).standard_normal(20_000, np.float32)
    team = Network({"rule": {"codec": codec, "step": "mean"}}, size=len(drift))

    def learn(number: int) -> None:
        team.models[number] += drift

    team.learn = learn
    for number in range(2):
        team.add(number, [0][:number], step_s=None)
        team.transports[number].bytes_in_s = bytes_in_s
    team.run(3)
    team.step_s.update({0: 0.25, 1: 0.25})
    team.run(5)
    return team, drift


@pytest.mark.parametrize("codec", ["auto", "int4", "int2"])
def test_what_few_bits_round_away_arrives_later_and_all_end_with_the_same_bits(codec):
    team, drift = drifting_pair(codec, bytes_in_s=100_000)
    steps = sum(member.shared.steps for member in team.members.values())
    team.close_all()
    assert team.ended == {0: "", 1: ""}
    assert team.models[0].tobytes() == team.models[1].tobytes()
    error = team.models[0] - steps / 2 * drift
    assert np.linalg.norm(error) < 0.25 * np.linalg.norm(drift), "a lost step would make it 0.5"


@pytest.mark.parametrize(("bytes_in_s", "fewest_bits", "most_bits"), [(1e9, 32, 33), (1e5, 2, 5)])
def test_a_team_lowers_its_precision_only_on_a_slow_link(bytes_in_s, fewest_bits, most_bits):
    team, drift = drifting_pair("auto", bytes_in_s)
    lengths = []
    team.alter = lambda data: lengths.append(len(data)) or data
    team.run(2)
    assert fewest_bits < 8 * max(lengths) / len(drift) < most_bits
