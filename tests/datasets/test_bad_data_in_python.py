"""Data that are given in Python and cannot be used are refused with a sentence."""

import numpy as np
import pandas as pd
import PIL.Image
import pytest
import torch
from support.datasets.python_data import Plain, given, table
from support.runs.simulate import simulate
from torch import nn
from torch.utils.data import ChainDataset, DataLoader, Subset, TensorDataset

from healmpi.datasets.formats.in_python import data_of
from healmpi.engine.guard import RunFailed
from healmpi.job.ranks import Refused
from healmpi.settings import UsageError

X, Y = table()
TENSORS = TensorDataset(torch.tensor(X), torch.tensor(Y))
OWN = np.random.default_rng(0)


class Made:
    def __init__(self, item):
        self.item = item

    def __len__(self):
        return 90

    def __getitem__(self, index):
        return self.item(index)


def with_nan(array):
    found = array.astype(float)
    found[40] = np.nan
    return found


def at_40(item):
    return Made(lambda index: item() if index == 40 else (X[index], Y[index]))


BAD = {
    "which an IterableDataset does not allow": (ChainDataset([]),),
    "pass its `.dataset`": (DataLoader(TENSORS),),
    "train[1] = 'DataLoader'": ([TENSORS, DataLoader(TENSORS)],),
    "PIL image; add a transform": (Made(lambda index: (PIL.Image.new("L", (4, 4)), 0)),),
    "item 0 is a dictionary": (Made(lambda index: {"x": X[0], "y": 0}),),
    "item 0 is a sequence of 3": (TensorDataset(*TENSORS.tensors, torch.ones(90)),),
    "x of item 40 has (4,), but that of item 0 has (5,)": (at_40(lambda: (X[0, :4], 0)),),
    "y of item 40 is <U1": (at_40(lambda: (X[0], "a")),),
    "y of item 40 is NoneType": (at_40(lambda: (X[0], None)),),
    "reading item 40 failed (KeyError: 'x')": (at_40(lambda: {}["x"]),),
    "reading item 1 failed (IndexError": (Subset(TENSORS, [0, 90]),),
    "x of item 40 contains nan": (TensorDataset(torch.tensor(with_nan(X)), torch.tensor(Y)),),
    "y of item 40 contains nan": (Plain(X, with_nan(Y)),),
    "x[40, 0] is nan": ((with_nan(X), Y),),
    "finite in float32; x[0, 0] is 1e+300": ((np.full((90, 2), 1e300), Y),),
    "expected only texts; y[1] is": ((X[:2], pd.Series(["a", None])),),
    "expected only numbers; x[0, 1] is 'a'": ((pd.DataFrame({"n": [1, 2], "t": ["a", "b"]}), Y),),
    "x[1] has (1,), but x[0] has (2,)": (([[1, 2], [3], [4, 5]], [0, 1, 0]),),
    "x has the shape (90, 5), but y has (89,)": ((X, Y[1:]),),
    "train[1] = 'Subset' is not allowed: expected at least one": ([TENSORS, Subset(TENSORS, [])],),
    "train[0] = '(x, y)' is not allowed: expected at least one": ([(X[:0], Y[:0]), (X, Y)],),
    "at least two samples": ((X[:1], Y[:1]),),
    "its length is 0": ([],),
    "its length is 4": ((X, Y, X, Y),),
    "'ndarray' is not allowed: expected a torch Dataset": (X,),
    "'str' is not allowed: expected a torch Dataset": ("data.npz",),
    "'type' is not allowed: expected a torch Dataset": (Plain,),
    "it has (4,), but train has (5,)": (TENSORS, (X[:, :4], Y)),
    "it has uint8, but train has": ((X, Y), (np.ones((90, 5), np.uint8), Y)),
    "it has texts, but train has numbers": ((X, Y), (X, Y.astype(str))),
    "it has 'b' where train has 'a'": tuple(
        (pd.DataFrame(X[:, :2], columns=[*names]), Y) for names in ("ab", "ba")
    ),
    "or a list of 2 like train": ([TENSORS] * 2, [TENSORS] * 3),
    "from the global generators": (Made(lambda index: (OWN.random(3), index % 2)),),
    "neither random nor changed": (Made(lambda index: (X[index], np.random.randint(3))),),
}


@pytest.mark.parametrize("text", BAD)
def test_unusable_data_are_refused_before_the_run(text):
    with pytest.raises(UsageError) as raised:
        data_of(*BAD[text])
    assert text in str(raised.value)


@pytest.mark.parametrize(
    "item, text",
    [
        (lambda: {}["x"], r"reading item 40 failed \(KeyError"),
        (lambda: (X[40], Y[40] + 1), "item 40 had another target"),
        (lambda: (X[40] * np.nan, Y[40]), "x of item 40 contains nan"),
    ],
)
def test_an_item_that_goes_bad_during_the_run_ends_it(item, text):
    train = Plain(X, Y)
    lazy = Made(lambda at: item() if at == 40 and train.reads.count(40) > 12 else train[at])
    with (
        given(lazy, table(20, 1), {"run.cycles": 14}) as options,
        pytest.raises(RunFailed, match=text),
    ):
        simulate(*options)


def test_inputs_without_an_axis_of_features_are_refused():
    with (
        given([(X[:, 0], Y), (X[:, 1], Y)]) as options,
        pytest.raises(Refused, match=r"one to three axes each; x_train has the shape \(180,\)"),
    ):
        simulate(*options)


def test_whole_numbers_for_a_model_that_needs_floats_get_advice():
    with (
        given((X.astype(int), Y), model=lambda shape, classes: nn.Linear(5, classes)) as options,
        pytest.raises(Refused, match="if they are features, give floats"),
    ):
        simulate(*options)
