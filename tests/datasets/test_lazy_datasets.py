"""Datasets are read batch by batch, and their random transforms follow from the seed."""

import collections
import random
import tracemalloc
from pathlib import Path

import h5py
import numpy as np
import pytest
import torch
from support.datasets.python_data import Noisy, Plain, given, overrides, table
from support.launch import healmpi_mpi, sets
from support.runs.simulate import bits, execute, simulate, until
from torch import nn
from torch.utils.data import ConcatDataset, Subset

from healmpi.config.configuration import Config
from healmpi.datasets import lazy_rows
from healmpi.datasets.formats.in_python import data_of
from healmpi.job.ranks import Refused
from healmpi.runs.preparation import load
from healmpi.settings import UsageError

X, Y = table()
FACTORIES = Path(__file__).parents[1] / "support" / "extensions" / "torch_data.py"
KINDS = ["serial", "batched", "vmap"]


def of_factory(name, **more):
    return overrides({"data.factory": f"{FACTORIES}:{name}"} | more)


def are_same(one, other):
    return all(one[name].tobytes() == other[name].tobytes() for name in one)


@pytest.mark.parametrize("kind", KINDS)
def test_each_epoch_reads_each_sample_once_and_draws_anew(kind):
    def reads(cycles):
        train = Noisy(X, Y)
        options = {"learner.kind": kind, "run.cycles": cycles, "learner.local_epochs": 2}
        with given(train, table(20, 1), options) as options:
            assert simulate(*options).learner.kind == kind
        return train

    before, train = len(reads(1).reads), reads(3)
    assert collections.Counter(train.reads[before:]) == dict.fromkeys(range(90), 4)
    for drawn in zip(*train.noise[before:], strict=True):
        assert len({*drawn}) == 360


@pytest.mark.parametrize("kind", KINDS)
def test_random_transforms_follow_the_seed_also_after_a_resume(kind):
    with given(Noisy(X, Y), Noisy(*table(20, 1)), {"learner.kind": kind}) as options:
        expected = bits(options)
        torch.rand(1), np.random.random(), random.random()
        assert are_same(bits(options, stops=[1]), expected)


def test_all_learners_get_the_same_transforms():
    found = []
    for kind in KINDS:
        train = Noisy(X, Y)
        with given(train, table(20, 1), {"learner.kind": kind, "run.cycles": 1}) as options:
            simulate(*options)
        found.append(sorted(zip(train.reads[-90:], train.noise[-90:], strict=True)))
    assert found[0] == found[1] == found[2]


def test_transforms_disturb_neither_dropout_nor_the_generators_of_the_caller():
    class Draws(Plain):
        def __getitem__(self, index):
            torch.rand(1), np.random.random(), random.random()
            return super().__getitem__(index)

    def model(shape, classes):
        return nn.Sequential(nn.Dropout(), nn.Linear(5, classes))

    def states():
        return torch.get_rng_state().tolist(), np.random.get_state()[2], random.getstate()

    before = states()
    with given(Draws(X, Y), model=model) as lazy, given((X, Y), model=model) as held:
        assert are_same(bits(lazy), bits(held))
    assert states() == before


class Virtual:
    """2 GB of images that exist only while they are read."""

    def __len__(self):
        return 2_700

    def __getitem__(self, index):
        return np.full((3, 256, 256), index % 2, np.float32), index % 2


def test_a_dataset_of_gigabytes_trains_in_little_memory():
    def model(shape, classes):
        return nn.Sequential(nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(3, classes))

    options = {"learner.local_steps": 2, "run.cycles": 1, "data.test_fraction": 0.05}
    tracemalloc.start()
    try:
        with given(Virtual(), None, options, model) as options:
            run = simulate(*options)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert np.isfinite(run.column("loss")).all()
    assert 4 * run.learner.dataset.train_x.size > 2e9 and peak < 0.3e9


class Folder(Plain):
    """Like a data set of torchvision."""

    def __init__(self, x, y, target_transform=None):
        super().__init__(x, y)
        self.targets, self.target_transform = y.tolist(), target_transform

    def __getitem__(self, index):
        x, y = super().__getitem__(index)
        return x, self.target_transform(index, y) if self.target_transform else y

    __getitem__.__module__ = "torchvision.datasets.folder"


def test_stated_targets_spare_the_pass_only_if_they_are_certain():
    x, y = table(1000)

    def one_changed(index, label):
        return 7 if index == 501 else label

    class Relabelled(Folder):
        def __getitem__(self, index):
            return x[index], one_changed(index, y[index])

    plain = Folder(x, y)
    both = ConcatDataset([Subset(plain, range(999, 499, -1)), Subset(plain, range(500))])
    assert data_of(both).data.parts.train[0].y.tolist() == [*y[:499:-1], *y[:500]]
    assert len({*plain.reads}) < 50
    for train in (Folder(x, y, one_changed), Relabelled(x, y)):
        assert data_of(train).data.parts.train[0].y[501] == 7


def test_tokens_with_random_transforms_stay_lazy():
    class Masked(Plain):
        def __getitem__(self, index):
            x, y = super().__getitem__(index)
            return np.where(np.random.random(7) < 0.2, 0, x), y

    def model(shape, classes):
        return nn.Sequential(nn.EmbeddingBag(20, classes))

    tokens = np.random.default_rng(0).integers(1, 20, (90, 7))
    with given(Masked(tokens[:80], Y[:80]), Plain(tokens[80:], Y[80:]), model=model) as options:
        data = simulate(*options).learner.dataset
    assert data.is_lazy and data.has_tokens


def test_no_samples_with_random_transforms_are_held_out():
    with pytest.raises(UsageError, match="held-out samples would have its random transforms"):
        data_of(Noisy(X, Y))
    with (
        given(Noisy(X, Y), table(20, 1), {"data.validation_fraction": 0.2}) as options,
        pytest.raises(Refused, match=r"validation_fraction = 0\.2 .* random transforms of train"),
    ):
        simulate(*options)


def test_windows_that_are_too_many_to_be_split_are_refused(monkeypatch):
    monkeypatch.setattr(lazy_rows, "MOST_HELD_VALUES", 1000)
    series = np.lib.stride_tricks.sliding_window_view(np.random.default_rng(0).random(400), 12)
    with (
        given(Plain(series[:, :-1], series[:, -1])) as options,
        pytest.raises(Refused, match="overlapping windows, and too many"),
    ):
        simulate(*options)


@pytest.mark.parametrize("has_test", [False, True])
def test_very_long_samples_are_not_searched_for_overlaps(has_test):
    long = Plain(np.zeros((9, 20_000), np.float32), np.arange(9) % 2)
    with given(long, Subset(long, range(4)) if has_test else None) as options:
        data = load(Config.load(None, options).resolve(1).chosen, 1)
    assert "not checked for overlaps" in " ".join(data.notes)


def test_a_factory_may_be_a_dataset_or_return_one():
    assert simulate(*of_factory("Points")).learner.dataset.sizes == (108, 12)
    assert are_same(bits(of_factory("jittered")), bits(of_factory("Loads")))
    data = simulate(*of_factory("two_parts")).learner.dataset
    assert data.is_lazy and (len(data.train_y), len(data.test_y)) == (35, 15)
    torch.rand(1)
    assert simulate(*of_factory("two_parts")).learner.dataset.digest == data.digest
    with pytest.raises(Refused, match=r"fails' is not allowed: it failed when called \(KeyError"):
        simulate(*of_factory("fails"))


def test_a_run_does_not_resume_with_other_samples(tmp_path, monkeypatch):
    options = of_factory("jittered", **{"data.scaling": "none"})
    until(options, tmp_path / "run.h5", 1)
    monkeypatch.setenv("SHIFT", "0.001")
    with pytest.raises(Refused, match="the data set has changed since the run started"):
        until(options, tmp_path / "run.h5", None)


def on_two_ranks(options, folder):
    return healmpi_mpi("mpich", 2, "run", *sets(*options), "-o", "two.h5", cwd=folder)


@pytest.mark.mpi
def test_random_transforms_give_the_same_bits_on_two_ranks(tmp_path):
    assert on_two_ranks(of_factory("jittered"), tmp_path).code == 0
    execute(of_factory("jittered"), tmp_path / "one.h5")
    with h5py.File(tmp_path / "one.h5") as one, h5py.File(tmp_path / "two.h5") as two:
        for name in ("cycles/model_crc32", "cycles/loss"):
            np.testing.assert_array_equal(one[name][:], two[name][:])


@pytest.mark.mpi
def test_ranks_with_different_inputs_are_refused(tmp_path):
    done = on_two_ranks(of_factory("of_this_rank", **{"data.scaling": "none"}), tmp_path)
    assert done.code == 2 and "expected the same samples on every rank" in " ".join(
        done.err.split()
    )


@pytest.mark.mpi
def test_an_error_in_an_item_ends_the_run_on_all_ranks(tmp_path):
    done = on_two_ranks(of_factory("breaks", **{"run.cycles": 30}), tmp_path)
    said = " ".join((done.out + done.err).split())
    assert done.code == 1 and "reading item 40 failed (OSError: the disk is gone)" in said
    assert "Traceback" not in said
