"""What arrives of a model that a codec has packed, and how many floats travel."""

from types import SimpleNamespace

import numpy as np
import pytest
from support.algorithms.actions import plain

from healmpi.algorithms.codecs.codec import floats_sent
from healmpi.algorithms.codecs.common_model import CommonModel
from healmpi.algorithms.codecs.packing import pack_changes, unpack_changes
from healmpi.algorithms.codecs.steps import LargestChanges
from healmpi.algorithms.codecs.whole_models import rounding
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.algorithms.participation import MODEL_REQUEST
from healmpi.messages import MODEL, Message, kind
from healmpi.node import GroupReport, Train

WEIGHTS = [127, -3, 0, 64, 5, 6, 7, 8]
"""Both codecs keep these exactly, as long as they have a scale of their own."""


@pytest.mark.parametrize(
    ("name", "vectors", "values", "floats"),
    [
        ("bf16", 1, [*WEIGHTS, 2**20], 1 + 5),
        ("int8", 1, [*WEIGHTS, 1_000_001], 2 + 2 + 1),
        ("int8", 2, [*WEIGHTS, 1_000_001], 5),
        ("int8", 2, [*WEIGHTS, 1_000_001, *np.divide(WEIGHTS, 1024), 3], 10),
        ("int8", 1, [0.5, 1_000_001], 1 + 2),
    ],
    ids=["bf16", "buffer", "one of two vectors", "two vectors", "no model"],
)
def test_a_model_is_packed_and_unpacked_once_for_all_receivers(name, vectors, values, floats):
    codec = rounding(name, 9, buffers=1, vectors=vectors)
    model = np.float32(values)
    actions = [Message(MODEL, 0, 1, 1, 0, model), Message(MODEL, 0, 2, 1, 0, model), Train(model)]
    packed = codec.encode(0, actions)
    assert packed[0].payload is packed[1].payload and len(packed[0].payload) == floats
    assert plain(codec.as_received(0, packed)) == plain(actions)
    first, second = codec.decode(
        1, [packed[0], packed[1]._replace(payload=packed[1].payload.copy())]
    )
    assert first.payload is second.payload
    assert not (first.payload.flags.writeable or packed[0].payload.flags.writeable)
    (negated,) = codec.decode(1, codec.encode(0, [actions[0]._replace(payload=-model)]))
    assert plain(negated.payload) == plain(-model)


@pytest.mark.parametrize("vectors", [1, 2])
@pytest.mark.parametrize(("name", "bits", "steps"), [("int4", 4, 14), ("int2", 2, 3)])
def test_a_whole_model_in_few_bits_has_the_error_of_random_rounding(name, bits, steps, vectors):
    """Its variance is a sixth of the squared step. 256 normal values span about -3 to 3."""
    size = 5000
    models = np.random.default_rng(0).normal(size=(vectors, size)).astype(np.float32)
    models[:, -1] = 1_000_001
    codec = rounding(name, size, buffers=1, vectors=vectors)
    (packed,) = codec.encode(0, [Message(MODEL, 0, 1, 1, 0, models.ravel())])
    assert bits < 32 * len(packed.payload) / models.size < bits + 0.2
    (received,) = codec.decode(1, [packed])
    errors = received.payload.reshape(vectors, size) - models
    assert not errors[:, -1].any()
    assert np.mean(errors**2) == pytest.approx((6 / steps) ** 2 / 6, rel=0.1)


@pytest.mark.parametrize("values", [[], [0.5, 1_000_001]])
def test_few_bits_leave_a_vector_alone_that_may_have_buffers_anywhere(values):
    codec = rounding("int4", 9, buffers=1)
    sent = [Message(MODEL, 0, 1, 1, 0, np.float32(values))]
    assert plain(codec.decode(1, codec.encode(0, sent))) == plain(sent)


@pytest.mark.parametrize(
    ("codec", "share", "floats"),
    [
        ("none", 0.02, (9001, 9001)),
        ("bf16", 0.02, (4502, 4502)),
        ("int8", 0.02, (1 + 9 + 2248 + 10,) * 2),
        ("int4", 0.02, (36 + 1124 + 10, 9001)),
        ("int2", 0.02, (36 + 562 + 10, 9001)),
        ("topk", 0.02, (2 + 6 + (3 + 3 * 240) // 2 + 10, 9001)),
        ("topk", 1e-6, (2 + 6 + 3 + 10, 9001)),
    ],
)
def test_links_expect_the_floats_of_the_format(codec, share, floats):
    assert floats_sent(SimpleNamespace(codec=codec, codec_share=share), 9001, exact=10) == floats


@pytest.mark.parametrize("codec", ["int4", "int2"])
def test_deadlines_of_gossip_allow_for_the_packed_model_and_no_more(codec):
    model = np.random.default_rng(0).normal(size=9001).astype(np.float32)
    (sent,) = rounding(codec, 9001, buffers=10).encode(
        0, [Message(GLOBAL_MODEL, 0, 1, 1, 0, model)]
    )
    expected = floats_sent(SimpleNamespace(codec=codec), 9001, exact=10, common_model=False)
    assert expected == (len(sent.payload), len(sent.payload))


SIZE = 64
WHOLE_FLOATS = 2 + SIZE // 2


def model_with(*first):
    """Return a model that begins with these values, and whose buffer is 3."""
    return np.float32([*first, *[0] * (SIZE - 1 - len(first)), 3])


class Star:
    """Hub 0 and client 1 with `topk`. The client sends one change, and the hub answers with four."""

    def __init__(self):
        self.models = {}
        self.codec = CommonModel(SIZE, LargestChanges(SIZE, 1 / SIZE), self.models.get, buffers=1)
        for node in (0, 1):
            self.codec.join(node, np.zeros(SIZE, np.float32))

    def deliver(self, source, actions):
        """Return the number of floats that travel, and the model that arrives."""
        packed = self.codec.encode(source, actions)[-1]
        (arrived,) = self.codec.decode(packed.target, [packed])
        return len(packed.payload), plain(arrived.payload)

    def send(self, *first):
        return self.deliver(1, [Message(MODEL, 1, 0, 1, 0, model_with(*first))])

    def average(self, first, members=(0,)):
        self.models[0] = model_with(*first)
        return GroupReport(0, 1, 0, "averaged" if members[1:] else "alone", False, 1, members)

    def answer(self, *first, members=(0,)):
        report = self.average(first, members)
        return self.deliver(0, [report, Message(GLOBAL_MODEL, 0, 1, 1, 1, self.models[0])])


def test_both_sides_send_later_what_they_have_left_out():
    star = Star()
    assert star.send(20, -40) == (6, plain(model_with(0, -40)))
    assert star.answer(0, 8, 8, 8, 4, 1) == (8, plain(model_with(0, 8, 8, 8, 4)))
    star.codec.restore(star.codec.state())
    assert star.send(0, 8, 8, 8, 4)[1] == plain(model_with(0.95 * 20, 8, 8, 8, 4))
    assert star.answer(0, 8, 8, 8, 4)[1] == plain(model_with(0, 8, 8, 8, 4, 1))


def test_whole_models_travel_after_two_unanswered_ones_and_after_a_change_of_hubs():
    star = Star()
    whole = (WHOLE_FLOATS, plain(model_with(1, 2)))
    assert [star.send(1, 2) == whole for _ in range(3)] == [False, False, True]
    assert star.answer(1, 2)[0] < WHOLE_FLOATS
    assert [star.send(1, 2) == whole for _ in range(3)] == [False, False, True]
    assert star.answer(1, 2, members=(0, 7)) == whole
    assert star.send(1, 2) == whole


@pytest.mark.parametrize(("missed", "floats"), [(2, 1 + 3 * 5), (3, SIZE)])
def test_a_client_gets_the_changes_that_it_has_missed_while_the_hub_has_them(missed, floats):
    star = Star()
    for value in range(1, missed + 1):
        star.codec.encode(0, [star.average([value])])
    assert star.deliver(1, [Message(MODEL_REQUEST, 1, 0, 1, 0)]) == (1, None)
    assert star.answer(9) == (floats, plain(model_with(9)))


def test_a_new_hub_cannot_read_changes_and_a_new_client_sends_none():
    star = Star()
    star.codec.forget(0)
    assert star.send(1, 2) == (6, None)
    star.codec.forget(1)
    assert star.send(1, 2) == (WHOLE_FLOATS, plain(model_with(1, 2)))


@pytest.mark.parametrize("second_block", [[0, 0, 0], [2, -2, 2]])
def test_blocks_without_changes_send_none_and_of_equal_changes_the_first_travel(second_block):
    change = np.zeros((3, 4096), np.float32)
    change[0, -2:] = -5, 1
    change[1, :3] = second_block
    places, values = unpack_changes(pack_changes(change, 2 / 4096), change.size)
    expected = {4094: -5, 4095: 1} | ({4096: 2, 4097: -2} if any(second_block) else {})
    assert dict(zip(places, values, strict=True)) == expected


MODEL_WITH_IDS = kind("model_with_ids", carries_model=True, appends_ids=True)


def test_ids_at_the_end_of_a_clients_model_arrive_unchanged():
    size = 1000
    common = np.zeros(size, np.float32)
    codec = CommonModel(size, LargestChanges(size, 0.02), lambda node: common)
    for node in range(4):
        codec.join(node, common)
    model = common.copy()
    model[5] = 2
    sent = [
        Message(MODEL_WITH_IDS, 0, hub, 1, 0, np.concatenate([model, ids.view(np.float32)]), 2)
        for hub, ids in enumerate(np.int32([[7, -1], [8, 9], [1, 2]]), start=1)
    ]
    packed = codec.encode(0, sent)
    # A checksum, 3 words about the block, 1 for its count and its only change, and the ids.
    assert [len(message.payload) for message in packed] == 3 * [1 + 3 + 1 + 2]
    for before, message in zip(sent, packed, strict=True):
        (received,) = codec.decode(message.target, [message])
        assert received.payload.tobytes() == before.payload.tobytes()
