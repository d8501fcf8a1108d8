"""Datasets that number their classes differently are aligned by the names, or refused."""

import numpy as np
import pytest
import torch
from support.datasets.python_data import Plain, given
from support.runs.simulate import bits, simulate
from torch.utils.data import ConcatDataset, Dataset, Subset

from healmpi.datasets.formats.arrays import Npz
from healmpi.datasets.formats.in_python import data_of
from healmpi.settings import UsageError

ANIMALS = ["cat", "dog", "fox", "owl"]
NOISE = np.random.default_rng(0)


class Folder(Dataset):
    """Numbers its classes as ImageFolder does. The largest feature reveals the true animal."""

    def __init__(self, *classes, names=None, target_transform=None):
        self.class_to_idx = {name: number for number, name in enumerate(names or classes)}
        self.targets = [item % len(classes) for item in range(24)]
        self.target_transform = target_transform
        animals = [ANIMALS.index(classes[target]) for target in self.targets]
        noise = NOISE.normal(0, 0.1, (24, 4))
        self.x = 3 * np.eye(4)[animals] + noise

    def __len__(self):
        return len(self.x)

    def __getitem__(self, item):
        target = self.targets[item]
        return self.x[item], self.target_transform(target) if self.target_transform else target


class Wrapper(Dataset):
    """The usual way to give a Subset its own transform."""

    def __init__(self, inner, relabel=int, length=None):
        self.inner = inner
        self.transform = torch.nn.Sequential(torch.nn.Identity())
        self.relabel = relabel
        self.length = length or len(inner)

    def __len__(self):
        return self.length

    def __getitem__(self, item):
        x, y = self.inner[item]
        return x, self.relabel(y)


def loaded(train, test=None):
    return data_of(train, test).data(Npz.Settings()).load(0)


def assert_labels_are_true(data, names=None):
    for x, y in ((data.train_x, data.train_y), (data.test_x, data.test_y)):
        true = [ANIMALS[animal] for animal in x[:].argmax(axis=1)]
        assert [(names or data.labels)[label] for label in y] == true


FORMS = {
    "plain": lambda: Folder("dog", "fox"),
    "permuted": lambda: Folder("fox", "cat", "dog"),
    "subset": lambda: Subset(Folder("dog", "fox"), [5, -2, 0, 7]),
    "nested subsets": lambda: Subset(Subset(Folder("dog", "fox"), range(3, 20)), [9, 0, 4]),
    "concatenated": lambda: Folder("dog", "fox") + Folder("fox", "cat"),
    "subset of concatenated": lambda: Subset(
        ConcatDataset([Subset(Folder("fox"), [1, 2]), Folder("cat", "fox") + Folder("dog")]),
        [-1, 0, 2, 3, 1, 25, 26],
    ),
    "wrapper": lambda: Wrapper(Subset(Folder("dog", "fox"), range(1, 9))),
    "tensors as labels": lambda: Folder("dog", "fox", target_transform=torch.tensor),
    "other spelling": lambda: Folder("dog", "fox", names=["Dog", "Fox"]),
}


@pytest.mark.parametrize("place", ["owner", "test", "own test", "part"])
@pytest.mark.parametrize("form", FORMS)
def test_each_sample_gets_the_label_of_its_class(form, place):
    whole = Folder("cat", "dog", "fox")
    other = FORMS[form]()
    arguments = {
        "owner": ([whole, other], Folder("cat", "dog", "fox")),
        "test": (whole, other),
        "own test": ([whole, whole], [Folder("cat", "dog", "fox"), other]),
        "part": (whole + other, None),
    }
    data = loaded(*arguments[place])
    assert data.labels == ("cat", "dog", "fox")
    assert_labels_are_true(data)
    assert any("matched by their names" in note for note in data.notes)


def test_outputs_follow_the_first_dataset_with_all_classes_or_else_the_alphabet():
    assert loaded([Folder("dog"), Folder("fox", "dog", "cat")]).labels == ("fox", "dog", "cat")
    data = loaded([Folder("fox", "owl"), Folder("cat", "dog")])
    assert data.labels == tuple(ANIMALS)
    assert_labels_are_true(data)


def test_names_that_differ_only_in_case_stay_apart_if_a_dataset_has_both():
    letters = Folder("cat", "dog", "fox", names=["A", "B", "a"])
    data = loaded([letters, Folder("dog", "fox", names=["B", "a"])])
    assert data.labels == ("A", "B", "a")
    assert_labels_are_true(data, ANIMALS)


def renumbered_in_place():
    folder = Folder("dog", "fox")
    folder.targets = [target + 1 for target in folder.targets]
    return folder


RIGHT_ALREADY = {
    "the first classes": lambda: Folder("cat", "dog"),
    "target_transform": lambda: Folder("dog", "fox", target_transform=lambda label: label + 1),
    "targets": renumbered_in_place,
    "wrapper": lambda: Wrapper(Folder("dog", "fox"), lambda label: label + 1),
    "unused classes": lambda: Subset(Folder("cat", "owl"), [0, 2]),
}


@pytest.mark.parametrize("form", RIGHT_ALREADY)
def test_labels_that_agree_stay_as_they_are(form):
    data = loaded([Folder("cat", "dog", "fox"), RIGHT_ALREADY[form]()])
    assert data.labels == ("0", "1", "2")
    assert_labels_are_true(data, ANIMALS)
    assert not any("class_to_idx" in note for note in data.notes)


def test_the_digits_of_mnist_are_those_of_emnist():
    mnist = Folder("cat", "dog", names=["0 - zero", "1 - one"])
    assert loaded([mnist, Folder("cat", "dog", names=["0", "1"])]).labels == ("0", "1")


def with_classes_only():
    folder = Folder("dog", "cat")
    folder.classes = [*vars(folder).pop("class_to_idx")]
    return folder


class Reversed(Folder):
    def __getitem__(self, item):
        return self.x[item], 1 - self.targets[item]


UNCERTAIN = {
    "classes": with_classes_only,
    "subclass": lambda: Reversed("dog", "cat"),
    "wrapper that relabels": lambda: Wrapper(Folder("dog", "cat"), lambda label: 1 - label),
    "wrapper that selects": lambda: Wrapper(Folder("dog", "cat"), length=10),
    "translated": lambda: Folder("cat", "dog", names=["chat", "chien"]),
}


@pytest.mark.parametrize("form", UNCERTAIN)
def test_an_uncertain_numbering_gets_a_note_and_is_not_changed(form):
    test = UNCERTAIN[form]()
    data = loaded(Folder("cat", "dog"), test)
    assert data.test_y.tolist() == [test[item][1] for item in range(len(test))]
    assert any("0 is 'cat' in train but" in note for note in data.notes)


def test_samples_without_names_beside_two_numberings_are_refused():
    whole = Folder("cat", "dog", "fox")
    words = r"0 is 'cat' in train\[0\] but 'dog' in train\[1\].*test may use either numbering"
    with pytest.raises(UsageError, match=words):
        data_of([whole, Folder("dog", "fox")], (whole.x, whole.targets))


def test_one_hot_labels_in_two_orders_are_refused():
    one_hot = np.eye(2).__getitem__
    train = Folder("cat", "dog", target_transform=one_hot)
    assert loaded([train, train]).labels == ("0", "1")
    with pytest.raises(UsageError, match="has a column for each class"):
        data_of(train, Folder("dog", "cat", target_transform=one_hot))


def test_a_run_has_the_bits_of_one_with_a_single_numbering():
    owners = [Folder("cat", "dog"), Folder("dog", "fox"), Folder("fox", "cat"), Folder("fox")]
    test = Folder("cat", "dog", "fox")
    options = {"run.algorithm": "allreduce", "run.cycles": 8, "learner.learning_rate": 0.05}
    renumbered = [Plain(owner.x, owner.x.argmax(axis=1)) for owner in owners]
    with given(renumbered, test, options) as overrides:
        expected = bits(overrides)
    with given(owners, test, options) as overrides:
        aligned = bits(overrides)
        assert simulate(*overrides).learner.dataset.labels == ("cat", "dog", "fox")
    assert all(aligned[name].tobytes() == expected[name].tobytes() for name in expected)
