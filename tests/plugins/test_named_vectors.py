"""Custom rules can send named vectors, and know the learning rate and the names of parameters."""

from typing import ClassVar

import numpy as np
import pytest
import torch
from support.runs.simulate import bits, simulate
from torch import nn

from healmpi.algorithms.codecs.whole_models import rounding
from healmpi.config.configuration import Config
from healmpi.engine.guard import RunFailed
from healmpi.faults.behaviours.models import Trace
from healmpi.messages import HEADER_BYTES, MODEL, Message, to_each
from healmpi.node import Rule, Train
from healmpi.settings import UsageError

SMALL = [
    "data.dataset=synthetic", "data.samples=60", "data.features=3", "run.nodes=3", "run.cycles=1",
    "topology.name=complete", "rule.factory=test_named_vectors:Telling", "learner.optimizer=sgd",
    "learner.weight_decay=0", "learner.local_steps=2",
]  # fmt: skip
LOGISTIC, NORMED = "model.name=logistic", "model.factory=test_named_vectors:normed"


def normed(shape, classes):
    found = nn.Sequential(nn.Linear(shape[0], 40), nn.BatchNorm1d(40), nn.Linear(40, classes))
    found[0].bias.requires_grad = False
    return found


class Telling(Rule):
    """Sends its model and a vector of a quite different size, and keeps what it gets to know."""

    message_vectors = ("model", "large")
    asynchronous = True
    correction = None

    def __init__(self, setup):
        super().__init__(setup)
        self.rate, self.parameters = setup.learning_rate, setup.parameters
        self.rates, self.heard = [], {}

    def begin(self, tick, cycle):
        self.rates.append(self.rate(cycle))
        correction = self.correction and np.full_like(self.model, self.correction)
        return [Train(self.model, correction)]

    def trained(self, event):
        self.model = event.model
        payload = self.joined(large=np.full_like(self.model, 1000), model=self.model)
        return to_each(self.overlay.peers(), MODEL, self.node, 1, event.tick, payload)

    def receive(self, tick, messages):
        self.heard |= {one.source: self.vectors_of(one.payload) for one in messages}
        return []


class Correcting(Telling):
    correction = 3.0


class Forgetful(Telling):
    message_vectors = ("model", "large", "third")


class Backwards(Telling):
    message_vectors: ClassVar = ("large", "model")


def test_vectors_arrive_under_their_names():
    run = simulate(*SMALL, LOGISTIC)
    heard = run.nodes[0].rule.heard[1]
    assert np.array_equal(heard["model"], run.nodes[1].model) and (heard["large"] == 1000).all()
    assert (run.column("bytes_out").sum(axis=2) == 2 * (HEADER_BYTES + 8 * run.learner.size)).all()


def test_int8_packs_each_vector_with_its_own_scales_and_exact_buffers():
    run = simulate(*SMALL, NORMED, "rule.codec=int8")
    heard, model = run.nodes[0].rule.heard[1], run.nodes[1].model
    assert 0 < np.abs(heard["model"] - model).max() < 0.01
    assert np.array_equal(heard["model"][-80:], model[-80:])
    np.testing.assert_allclose(heard["large"], 1000, rtol=0.01)


@pytest.mark.parametrize("buffers", [0, 3])
@pytest.mark.parametrize("length", [1, 17, 20, 40, 60])
def test_int8_also_packs_payloads_of_other_lengths(length, buffers):
    codec, payload = rounding("int8", 20, buffers, 2), np.linspace(1, 2, length, dtype=np.float32)
    (found,) = codec.decode(1, codec.encode(0, [Message(MODEL, 0, 1, 1, 0, payload)]))
    np.testing.assert_allclose(found.payload, payload, atol=0.02)


def test_attacks_alter_the_update_of_the_model_and_the_whole_of_other_vectors():
    attack = 'faults.plan=[{kind="byzantine", cycle=1, nodes=[1], behaviour="sign_flip"}]'
    run = simulate(*SMALL, LOGISTIC, attack)
    heard, start = run.nodes[0].rule.heard[1], run.learner.initial(1)
    np.testing.assert_allclose(heard["model"], 2 * start - run.nodes[1].model, atol=1e-6)
    assert (heard["large"] == -1000).all()


def test_attackers_see_all_targets_of_a_model_whose_other_vectors_differ():
    trace = Trace()
    trace.record(Train(np.zeros(1, np.float32)))
    for target in (1, 2):
        trace.record(Message(MODEL, 0, target, 1, 0, np.float32([7, target])))
    assert trace.sent[2] == (1, 2)


def test_wrong_names_are_refused():
    with pytest.raises(UsageError, match="begins with 'model'"):
        Config.load(None, [*SMALL, "rule.factory=test_named_vectors:Backwards"]).resolve()
    with pytest.raises(RunFailed, match="expected those in `message_vectors`"):
        simulate(*SMALL, LOGISTIC, "rule.factory=test_named_vectors:Forgetful")


def test_the_learning_rate_follows_the_schedule():
    options = [*SMALL, LOGISTIC, "run.cycles=4", "learner.learning_rate=0.5"]
    assert simulate(*options).nodes[0].rule.rates == [0.5] * 4
    options += ["learner.schedule=cosine", "learner.final_share=0"]
    steps = 0.5 * (1 + np.cos(np.pi * np.arange(8) / 8)) / 2
    assert simulate(*options).nodes[0].rule.rates == pytest.approx(steps.reshape(4, 2).mean(axis=1))
    np.testing.assert_equal(bits(options, stops=(2,)), bits(options))


def test_a_correction_is_added_to_the_gradient():
    one_step = LOGISTIC, "learner.local_steps=1", "learner.learning_rate=0.5"
    plain = simulate(*SMALL, *one_step)
    corrected = simulate(*SMALL, *one_step, "rule.factory=test_named_vectors:Correcting")
    np.testing.assert_allclose(corrected.nodes[0].model, plain.nodes[0].model - 1.5, atol=1e-6)


def test_names_lead_to_the_parameters_and_buffers_of_the_module():
    run = simulate(*SMALL, NORMED)
    places, flat = run.nodes[0].rule.parameters, run.learner.flat
    assert list(places) == [
        *("0.weight", "1.weight", "1.bias", "2.weight", "2.bias", "1.running_mean", "1.running_var")
    ]
    flat.vector.copy_(torch.arange(flat.size))
    tensors = flat.module.state_dict()
    for name, (start, stop, shape) in places.items():
        assert np.array_equal(tensors[name], np.arange(start, stop).reshape(shape))


def test_batched_perceptrons_have_the_same_names():
    serial, batched = (
        simulate(*SMALL, "model.name=mlp", f"learner.kind={kind}").nodes[0].rule.parameters
        for kind in ("serial", "batched")
    )
    assert batched == serial and len(serial) >= 4
