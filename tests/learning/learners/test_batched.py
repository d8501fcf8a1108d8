"""Training several nodes in one batch gives the same bits as training each alone."""

import itertools

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from support.runs.drawn import covering

from healmpi.datasets.formats.synthetic import Synthetic
from healmpi.learning.learners.batched import BatchedLearner
from healmpi.learning.learners.kinds import Auto, Batched, Serial
from healmpi.learning.learners.learner import TrainJob
from healmpi.learning.learners.perceptrons import Perceptrons, independent_of_batch
from healmpi.learning.models.lenet5 import Lenet5
from healmpi.learning.models.logistic import Logistic
from healmpi.learning.models.mlp import Mlp
from healmpi.settings import UsageError

LEARNERS = [
    {"optimizer": "sgd", "learning_rate": 0.1},
    {"optimizer": "sgd", "learning_rate": 0.1, "weight_decay": 0.0, "local_epochs": 3},
    {"optimizer": "sgd", "learning_rate": 0.1, "momentum": 0.9},
    {"optimizer": "sgd", "learning_rate": 0.1, "proximal": 0.5, "local_steps": 5},
    {"optimizer": "adam", "learning_rate": 0.01},
    {"optimizer": "adamw", "learning_rate": 0.01, "weight_decay": 0.1},
    {
        "optimizer": "adam",
        "learning_rate": 0.01,
        "optimizer_state": "fresh",
        "local_steps": 3,
        "proximal": 0.1,
    },
]


def blobs(features: int, classes: int):
    return Synthetic(
        Synthetic.Settings(samples=500, features=features, classes=classes, noise=0.5)
    ).load(1)


def mlp(*hidden: int):
    return Mlp(Mlp.Settings(hidden=hidden)) if hidden else Logistic(Logistic.Settings())


def shards_of(sizes):
    ends = np.cumsum([0, *sizes])
    return {
        node: np.arange(begin, end) for node, (begin, end) in enumerate(itertools.pairwise(ends))
    }


def make(kind, options, model, data, shards, sizes, initial="common"):
    return kind(kind.Settings(**options)).make(1, initial, model, data, shards, sizes)


def trained(learner, nodes, cycles=2, correction=None):
    """Return node -> (model, loss, samples, steps) after some cycles."""
    models, found = {node: learner.initial(node) for node in nodes}, {}
    for cycle in range(1, cycles + 1):
        for one in learner.train(
            [TrainJob(node, 0, cycle, models[node], correction) for node in nodes]
        ):
            models[one.node] = one.model
            found[one.node] = (one.model, one.loss, one.samples, one.steps)
    return found


def same(one, other) -> bool:
    return np.array_equal(one[0], other[0], equal_nan=True) and one[1:] == other[1:]


@settings(max_examples=20, deadline=None)
@given(st.data())
def test_a_result_does_not_depend_on_the_other_nodes_of_the_batch(data):
    """Sizes, optimizers, and the nodes of the rank and their order are random."""
    drawn = data.draw
    features, classes, hidden = (
        drawn(st.integers(1, 40)),
        drawn(st.integers(2, 5)),
        drawn(st.lists(st.integers(2, 40), max_size=2)),
    )
    sizes = drawn(st.lists(st.integers(1, 60), min_size=2, max_size=7))
    options = drawn(st.sampled_from(LEARNERS)) | {
        "batch_size": drawn(st.sampled_from([1, 7, 16, 32]))
    }
    samples, shards, model = blobs(features, classes), shards_of(sizes), mlp(*hidden)
    all_nodes = make(Batched, options, model, samples, shards, sizes)
    assert all_nodes.kind == "batched"
    expected = trained(all_nodes, list(shards))
    some = drawn(st.permutations(list(shards)))[: drawn(st.integers(1, len(sizes)))]
    found = trained(
        make(Batched, options, model, samples, {node: shards[node] for node in some}, sizes), some
    )
    assert all(same(found[node], expected[node]) for node in some)

    together, alone = (
        all_nodes.evaluate([expected[node][0] for node in shards]),
        all_nodes.evaluate([expected[some[0]][0]])[0],
    )
    assert (together[some[0]].loss, together[some[0]].hits.tolist()) == (
        alone.loss,
        alone.hits.tolist(),
    )


@pytest.mark.parametrize("widths", [(57, 2), (784, 10), (784, 64, 10)], ids=str)
def test_a_hundred_models_in_a_batch_give_the_same_bits_as_one(widths):
    """torch's batched matrix product computes each slice independently of the others."""
    torch.set_num_threads(1)  # with several, a single model gets other bits
    assert independent_of_batch(widths, (16, 32), 464, torch.device("cpu"))
    drawn, count = torch.Generator().manual_seed(2), 100
    net, alone = (
        Perceptrons(widths, count, torch.device("cpu")),
        Perceptrons(widths, 1, torch.device("cpu")),
    )
    models = list(torch.randn(count, net.size, generator=drawn).numpy())
    samples = torch.randn(count, 32, net.layers[0].columns, generator=drawn)
    net.put(models)
    together = net.outputs(samples)[0]
    for place in (0, 1, 37, 99):
        alone.put(models[place : place + 1])
        assert torch.equal(alone.outputs(samples[place : place + 1].clone())[0][0], together[place])


@pytest.mark.parametrize(("options", "hidden"), covering(LEARNERS, [(9,), (20, 6), ()]), ids=str)
def test_the_batched_learner_makes_the_same_steps_as_the_serial_one(options, hidden):
    """Both use the same batches in the same order. Only sums are rounded differently."""
    sizes, samples = [40, 41, 7, 90, 33], blobs(12, 3)
    serial, batched = (
        make(kind, options, mlp(*hidden), samples, shards_of(sizes), sizes, "independent")
        for kind in (Serial, Batched)
    )
    expected, found = trained(serial, range(5), 3), trained(batched, range(5), 3)
    for node in range(5):
        assert found[node][2:] == expected[node][2:]
        assert found[node][1] == pytest.approx(expected[node][1], abs=1e-5)
        assert found[node][0] == pytest.approx(expected[node][0], abs=2e-4)
    models = [one[0] for one in expected.values()]
    for one, other in zip(serial.evaluate(models), batched.evaluate(models), strict=True):
        assert one.hits.tolist() == other.hits.tolist()
        assert one.loss == pytest.approx(other.loss, rel=1e-5)
    assert [batched.label_counts(node).tolist() for node in range(5)] == [
        serial.label_counts(node).tolist() for node in range(5)
    ]


def test_a_rules_correction_is_added_to_each_gradient():
    sizes, samples, options = [40, 20], blobs(12, 3), LEARNERS[0]
    serial, batched = (
        make(kind, options, mlp(5), samples, shards_of(sizes), sizes) for kind in (Serial, Batched)
    )
    correction = np.linspace(-1, 1, serial.size).astype(np.float32)
    expected, found = (
        trained(serial, range(2), 2, correction),
        trained(batched, range(2), 2, correction),
    )
    for node in range(2):
        assert found[node][0] == pytest.approx(expected[node][0], abs=1e-5)
        assert np.abs(found[node][0] - trained(batched, range(2))[node][0]).max() > 0.01

    # In a batch with a node that has no correction, such as a newcomer.
    jobs = [
        TrainJob(0, 0, 1, batched.initial(0)),
        TrainJob(1, 0, 1, batched.initial(1), correction),
    ]
    together, alone = batched.train(jobs), [batched.train([job])[0] for job in jobs]
    assert all(
        np.array_equal(one.model, other.model) for one, other in zip(together, alone, strict=True)
    )


@pytest.mark.parametrize("options", [LEARNERS[2], LEARNERS[4]], ids=str)
def test_an_optimizers_state_stays_with_its_node_and_can_be_restored(options):
    sizes, samples = [40, 40, 20], blobs(12, 3)
    whole, first, second = (
        make(Batched, options, mlp(5), samples, shards_of(sizes), sizes) for _ in range(3)
    )
    expected = trained(whole, range(3), 4)
    models = {node: one[0] for node, one in trained(first, range(3), 2).items()}
    second.restore(first.state())
    for cycle in (3, 4):
        # In another order and one by one, each node still gets its own state.
        for node in (2, 0, 1):
            models[node] = second.train([TrainJob(node, 0, cycle, models[node])])[0].model
    assert all(np.array_equal(models[node], expected[node][0]) for node in range(3))

    start, before = whole.initial(0), whole.state()
    together = whole.train([TrainJob(0, 1, 9, start), TrainJob(1, 0, 9, start)])[0].model
    whole.restore(before)
    newcomer, known = (whole.train([TrainJob(0, life, 9, start)])[0].model for life in (1, 0))
    assert np.array_equal(together, newcomer), "the other nodes of a batch have no influence"
    assert not np.array_equal(newcomer, known)
    fresh = (
        make(Batched, options, mlp(5), samples, shards_of(sizes), sizes)
        .train([TrainJob(0, 1, 9, start)])[0]
        .model
    )
    assert np.array_equal(newcomer, fresh), "a newcomer starts without optimizer state"


def test_equal_scores_select_the_first_class_as_argmax_does():
    samples = blobs(4, 3)
    learners = [make(kind, {}, mlp(), samples, shards_of([40]), [40]) for kind in (Serial, Batched)]
    nothing, broken = (
        np.zeros(learners[0].size, np.float32),
        np.full(learners[0].size, np.nan, np.float32),
    )
    for models in ([nothing], [broken], [nothing, broken]):
        one, other = (
            [found.hits.tolist() for found in learner.evaluate(models)] for learner in learners
        )
        assert one == other


@pytest.mark.parametrize("hidden", [(5,), (90, 90)], ids=str)
def test_a_diverged_model_does_not_affect_the_next_one(hidden):
    sizes, samples = [40, 40], blobs(12, 3)
    learner, fresh = (
        make(Batched, LEARNERS[0], mlp(*hidden), samples, shards_of(sizes), sizes) for _ in range(2)
    )
    broken = np.full(learner.size, np.nan, np.float32)
    assert all(
        np.isnan(one.loss)
        for one in learner.train([TrainJob(node, 0, 1, broken) for node in range(2)])
    )
    jobs = [TrainJob(node, 0, 2, learner.initial(node)) for node in range(2)]
    for one, other in zip(learner.train(jobs), fresh.train(jobs), strict=True):
        assert np.isfinite(one.loss) and np.array_equal(one.model, other.model)


def test_auto_selects_the_faster_learner_by_shapes_alone():
    samples, sizes = blobs(12, 3), [40, 40]

    def chosen(kind, model, data=samples, **options):
        return make(kind, options, model, data, shards_of(sizes), sizes).kind

    assert chosen(Auto, mlp()) == chosen(Auto, mlp(8)) == "batched"
    assert (
        chosen(Serial, mlp()) == chosen(Auto, mlp(1)) == chosen(Auto, mlp(2000, 2000)) == "serial"
    )
    assert chosen(Batched, mlp(2000, 2000)) == "batched"
    assert (
        chosen(Auto, mlp(100, 100), batch_size=4) == "serial"
        and chosen(Auto, mlp(100, 100), batch_size=16) == "batched"
    )
    with pytest.raises(
        UsageError,
        match=r"learner.kind = 'batched' is not allowed: .*; use 'serial' or 'auto' with this model",
    ):
        chosen(Batched, mlp(1))
    with pytest.raises(UsageError, match=r"learner.kind = 'batched' is not allowed"):
        chosen(Batched, Lenet5(Lenet5.Settings()))


@pytest.mark.parametrize("samples", [16, 32, 208])
def test_the_check_notices_any_product_whose_bits_depend_on_the_batch(samples, monkeypatch):
    def product(one, other):
        found = bmm(one, other)
        return found * (1 + 2**-23) if len(one) > 1 and found.shape[2] == samples else found

    torch.set_num_threads(1)
    bmm = torch.bmm
    monkeypatch.setattr(torch, "bmm", product)
    assert not independent_of_batch((20, 40, 3), (16, 32), 208, torch.device("cpu"), threads=0)


def test_nodes_are_trained_one_by_one_if_batches_change_bits(monkeypatch):
    """Simulates a machine on which batched training gives other bits."""
    monkeypatch.setattr(BatchedLearner, "is_independent_of_batch", lambda self: False)
    learner = make(Auto, {}, mlp(), blobs(4, 3), shards_of([40]), [40])
    assert learner.kind == "serial"
    assert learner.remark.startswith("nodes are trained one after another")
