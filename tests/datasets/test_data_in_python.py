"""Pairs of arrays and Datasets give the bits of an npz file; lists are the shards of nodes."""

import numpy as np
import pandas as pd
import pytest
import torch
from support.datasets.python_data import Plain, given, overrides, table
from support.runs.simulate import bits, simulate
from torch import nn
from torch.utils.data import ConcatDataset, Subset, TensorDataset

from healmpi.datasets.formats.in_python import data_of
from healmpi.plugins.objects import offered
from healmpi.settings import UsageError

X, Y = table()
RNG = np.random.default_rng(1)
IMAGES = RNG.integers(0, 256, (90, 6, 6), dtype=np.uint8)
TOKENS = RNG.integers(0, 20, (90, 7))
SERIES = np.lib.stride_tricks.sliding_window_view(RNG.normal(size=411), 12)


def assert_same(one, other):
    assert one.keys() == other.keys()
    for name in one:
        np.testing.assert_array_equal(one[name], other[name], err_msg=name)


def bits_of(*arguments, **named):
    with given(*arguments, **named) as options:
        return bits(options)


def tensors(x, y):
    return TensorDataset(torch.tensor(x), torch.tensor(y))


def embedding(shape, classes):
    return nn.Sequential(nn.Embedding(20, 3), nn.Flatten(), nn.Linear(3 * shape[0], classes))


def convolution(shape, classes):
    return nn.Sequential(nn.Conv2d(shape[0], classes, 6), nn.Flatten())


STANDARD = {"data.scaling": "standard"}
GPT = {"task.name": "next-token", "model.name": "gpt", "model.width": 8, "model.heads": 1}
CASES = {
    "float64": (X, Y, {}, None),
    "scaled": (X, Y, STANDARD | {"data.test_fraction": 0.3}, None),
    "times": (X + np.array([0, 0, 0, 0, 1.7e9]), Y, STANDARD, None),
    "texts": (X, np.array(["ant", "bee", "cow"])[Y], {"data.partition": "dirichlet"}, None),
    "unlabelled": (X, np.where(np.arange(90) % 9, Y, -100), {}, None),
    "images": (IMAGES, Y, STANDARD, convolution),
    "channels last": (np.stack([IMAGES] * 3, 3), Y, {"data.channels": "last"}, convolution),
    "tokens": (TOKENS, Y, {}, embedding),
    "next tokens": (TOKENS, TOKENS, GPT, None),
    "regression": (X, X[:, 0] / 2, {"task.name": "regression"}, None),
    "windows": (SERIES[:, :-1], SERIES[:, -1], {"task.name": "regression"}, None),
    "validation": (X, Y, STANDARD | {"data.validation_fraction": 0.2}, None),
}


@pytest.mark.parametrize("case", CASES)
def test_arrays_and_datasets_give_the_bits_of_an_npz_file(tmp_path, case):
    x, y, options, model = CASES[case]
    np.savez(tmp_path / "data.npz", x=x, y=y)
    of_file = {"data.file": str(tmp_path / "data.npz"), "data.scaling": "none"} | options
    with offered("model.factory", model or "") as factory:
        expected = bits(overrides(of_file | {"model.factory": factory}))
    assert_same(bits_of((x, y), None, options, model), expected)
    assert_same(bits_of(Plain(x, y), None, options, model), expected)


def test_all_forms_of_the_same_samples_give_the_same_bits():
    test, whole = table(30, 1), tensors(X, Y)
    expected = bits_of((X, Y), test)
    for train in (
        [X.tolist(), Y.tolist()],
        (torch.tensor(X, requires_grad=True), torch.tensor(Y)),
        (pd.DataFrame(X), pd.Series(Y.astype(str))),
        (pd.Series([*X]), pd.Series(Y, dtype="Int64")),
        whole,
        Subset(tensors(X[::-1].copy(), Y[::-1].copy()), range(89, -1, -1)),
        ConcatDataset([Subset(whole, range(40)), Plain(X[40:], Y[40:].tolist())]),
        [*zip(X, Y, strict=True)],
    ):
        is_text = isinstance(train, tuple) and isinstance(train[0], pd.DataFrame)
        assert_same(bits_of(train, (test[0], test[1].astype(str)) if is_text else test), expected)
    assert_same(bits_of((X, Y), Plain(*test)), expected)


@pytest.mark.parametrize("kind", ["serial", "batched", "vmap"])
@pytest.mark.parametrize("behaviour", ["label_flip", "backdoor"])
def test_each_learner_gives_a_dataset_the_bits_of_its_arrays_also_when_poisoned(kind, behaviour):
    options = {"learner.kind": kind, "data.partition": "dirichlet", "learner.local_steps": 5}
    options |= {"faults.byzantine_fraction": 0.5, "faults.byzantine_behaviour": behaviour}
    assert_same(bits_of(Plain(X, Y), None, options), bits_of((X, Y), None, options))


def test_the_model_gets_the_values_and_axes_that_were_given():
    class Recurrent(nn.Module):
        def __init__(self, shape, classes):
            super().__init__()
            self.cell = nn.GRU(6, classes, batch_first=True)

        def forward(self, x):
            return self.cell(x)[0][:, -1]

    with given(Plain(IMAGES, Y), model=Recurrent) as options:
        data = simulate(*options).learner.dataset
    seen = data.scaled(data.train_x[:])
    assert seen.shape == (81, 6, 6) and (seen.min(), seen.max()) == (0, 255)


def test_fractions_as_targets_select_regression():
    with given((X, X[:, 0])) as options:
        assert simulate(*options).config.task.name == "regression"


@pytest.mark.parametrize("first, second", [(Plain, Plain), (Plain, tuple), (tuple, list)])
def test_a_list_has_the_shard_of_each_node(first, second):
    def made(kind, rows):
        return kind(X[rows], Y[rows]) if kind is Plain else kind([X[rows], Y[rows]])

    train = [made(first, slice(20)), made(second, slice(20, 70))]
    test = [made(second, slice(70, 75)), made(first, slice(75, 90))]
    with given(train, test) as options:
        run = simulate(*options, "run.algorithm=epidemic")
    learner = run.learner
    assert run.config.run.nodes == 2
    for node, (rows, tested) in enumerate([(X[:20], X[70:75]), (X[20:70], X[75:])]):
        own = learner.dataset.train_x[learner._shards[node]]
        np.testing.assert_array_equal(own, rows.astype(np.float32))
        own = learner.dataset.test_x[learner.own_tests[node]]
        np.testing.assert_array_equal(own, tested.astype(np.float32))


def test_more_than_ten_shards_keep_their_order_and_each_gives_a_share_to_the_test():
    shards = [Plain(*table(10 * (node + 1), node)) for node in range(12)]
    with given(shards, None, {"run.cycles": 1}) as options:
        learner = simulate(*options).learner
    assert [learner.samples_of(node) for node in range(12)] == [*range(9, 109, 9)]


@pytest.mark.parametrize("option, value", [("run.nodes", 3), ("data.partition", "iid")])
def test_options_that_contradict_a_list_are_refused(option, value):
    with pytest.raises(UsageError, match=f"{option} = .*list with the samples of each of 2 nodes"):
        data_of([(X, Y), (X, Y)], None, {option: value})


def test_the_digest_follows_inputs_targets_and_parts():
    other = X.copy()
    other[57, 2] += 1e-3
    forms = [(Plain(X, Y),), (Plain(other, Y),), (Plain(X, Y[::-1]),), (Plain(X, Y), (X, Y))]
    forms += [((X, Y),), ((other, Y),), ([(X, Y)],)]
    digests = [data_of(*one).digest for one in forms]
    assert len({*digests}) == len(forms)
    assert digests == [data_of(*one).digest for one in forms]
