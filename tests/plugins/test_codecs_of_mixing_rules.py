"""`rule.codec` saves the bytes of a MixingRule, whatever it sends, and the rule still learns."""

import numpy as np
import pytest
from support.launch import ROOT

import healmpi
from healmpi.algorithms.codecs import packing
from healmpi.algorithms.codecs.whole_models import rounding
from healmpi.messages import Message, with_values
from healmpi.node import MixingRule, contents

OPTIONS = {
    "data.dataset": "synthetic",
    "data.classes": 4,
    "data.samples": 400,
    "model.name": "mlp",
    "model.hidden": [100],
    "run.nodes": 4,
    "run.cycles": 8,
    "topology.name": "ring",
    "learner.optimizer": "sgd",
    "learner.learning_rate": 0.05,
}
BITS = {"bf16": 16, "int8": 8, "int4": 4}


class Mean(MixingRule):
    def mix(self, received):
        return self.mean(received)


class OneReceiver(MixingRule):
    def send(self):
        return {self.rng.choice(self.neighbours): self.model}

    def mix(self, received):
        return self.mean(received, own=self.model)


class TwoModels(MixingRule):
    message_vectors = ("model", "step")

    def send(self):
        return self.model, self.model - self.start, 3

    def mix(self, received):
        return self.mean(received)[0]


class WithCounts(TwoModels):
    def send(self):
        return self.model, np.full(5, 1e4, np.float32)


class Pieces(MixingRule):
    def send(self):
        return tuple(np.array_split(self.model, 3))

    def mix(self, received):
        return np.concatenate(self.mean(received))


EXAMPLES = [
    f"{ROOT}/docs/examples/{name}"
    for name in ("choco.py:Choco", "qgm.py:QGM", "dfedsam.py:DFedSAM", "pull.py:Pull")
]


@pytest.mark.parametrize(
    "rule",
    [Mean, OneReceiver, TwoModels, WithCounts, Pieces, *EXAMPLES],
    ids=lambda rule: getattr(rule, "__name__", None) or rule.rpartition(":")[2],
)
def test_a_single_run_sends_fewer_bits_and_learns_as_well(rule):
    def figures(codec):
        result = healmpi.Experiment(OPTIONS, {"rule.codec": codec}, rule=rule).run(progress=False)
        assert result.valid
        return result.figures

    exact = figures("none")
    assert exact["averaged_accuracy_mean"] > 0.9
    indices = 0.5 if "choco" in str(rule) else 0  # their share of the bytes
    for codec, bits in BITS.items():
        packed = figures(codec)
        share = packed["bytes_per_cycle"] / exact["bytes_per_cycle"]
        assert share == pytest.approx(indices + (1 - indices) * bits / 32, abs=0.03), codec
        assert packed["averaged_accuracy_mean"] > exact["averaged_accuracy_mean"] - 0.03, codec
        assert packed["loss_mean"] != exact["loss_mean"], codec


SIZE, BUFFERS = 4000, 8
MODEL = np.append(np.linspace(-1, 1, SIZE - BUFFERS), [1e4 / 3] * BUFFERS).astype(np.float32)


def message_of(content):
    payload, ids = contents.packed(content)
    return Message(contents.MIXING, 0, 1, 1, 0, payload, ids)


@pytest.mark.parametrize(("name", "step"), [("int8", 1 / 127), ("int4", 1 / 7), ("int2", 1)])
@pytest.mark.parametrize(
    ("content", "share"),
    [
        ((np.float32([1e-3, -2e-3]), MODEL, np.float32([]), 0.1), 0.3),
        ((np.concatenate([MODEL, MODEL]), 7), 0.3),
        ((MODEL[:1000], MODEL[1000:-3], MODEL[-3:]), 0.3),
        ((np.arange(3), MODEL[::-3].copy()), 0.52),
    ],
    ids=["beside a model", "two models", "pieces", "entries"],
)
def test_large_buffers_do_not_round_the_other_values_of_a_tuple_away(content, share, name, step):
    codec, message = rounding(name, SIZE, BUFFERS, vectors=2), message_of(content)
    (packed,) = codec.encode(0, [message])
    assert len(packed.payload) < share * len(message.payload)
    (received,) = codec.decode(1, [packed])
    for found, sent in zip(contents.unpacked(received), content, strict=True):
        largest = min(1, np.abs(sent).max(initial=0))
        np.testing.assert_allclose(found, sent, rtol=2**-7, atol=2 * step * largest)


def test_a_tuple_that_an_earlier_version_has_packed_as_one_vector_is_read():
    """Its checkpoints hold the messages that were under way."""
    content = MODEL[:700], MODEL[1000:1300]
    packed = with_values(message_of(content), packing.pack_int8(np.concatenate(content)))
    (received,) = rounding("int8", SIZE).decode(1, [packed])
    for found, sent in zip(contents.unpacked(received), content, strict=True):
        np.testing.assert_allclose(found, sent, atol=1 / 127)
