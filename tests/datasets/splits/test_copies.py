"""Copies of a sample never lie on both sides of a split, unless chance explains them."""

import json

import numpy as np
import pytest
from support.datasets.fake_ranks import Folder
from support.datasets.image_files import loaded, save
from support.datasets.python_data import Plain, given

from healmpi import streams
from healmpi.datasets import lazy_rows
from healmpi.datasets.data import split
from healmpi.datasets.formats.arrays import Npz
from healmpi.datasets.formats.in_python import data_of
from healmpi.datasets.formats.tables import Csv
from healmpi.settings import UsageError

_rng = np.random.default_rng(0)
X = _rng.normal(size=(200, 6)).astype(np.float32)
Y = _rng.integers(2, size=200)
IMAGES = _rng.integers(256, size=(200, 6, 6), dtype=np.uint8)
REAL = np.arange(12) < _rng.integers(8, 13, (200, 1))
TOKENS = np.where(REAL, _rng.integers(1, 500, (200, 12)), 0)
SENTENCES = [" ".join(f"w{token}" for token in row[:8]) for row in TOKENS]
THRICE = _rng.permutation(np.arange(200).repeat(3))
GPT = "task.name=next-token", "model.name=gpt"


def rows_of(x):
    return {row.tobytes() for row in x[:]}


def assert_apart(data, tested=60):
    assert not rows_of(data.train_x) & rows_of(data.test_x)
    assert len(data.test_y) == tested


ARRAYS = {
    "numbers": ({"x": X, "y": Y}, ()),
    "images": ({"x": IMAGES, "y": Y}, ()),
    "images of an odd size": ({"x": IMAGES[:, 1:, 1:], "y": Y}, ()),
    "masked tokens": ({"input_ids": TOKENS, "attention_mask": REAL}, GPT),
    "ignored targets": ({"input_ids": TOKENS, "labels": np.where(REAL, TOKENS, -100)}, GPT),
}


@pytest.mark.parametrize("is_mapped", [False, True])
@pytest.mark.parametrize("kind", ARRAYS)
def test_copies_lie_on_one_side_of_the_test_and_the_validation_split(
    tmp_path, monkeypatch, kind, is_mapped
):
    arrays, options = ARRAYS[kind]
    np.savez(tmp_path / "a.npz", **{name: array[THRICE] for name, array in arrays.items()})
    if is_mapped:
        monkeypatch.setattr(lazy_rows, "LEAST_MAPPED_BYTES", 0)
    data = loaded(f"data.file={tmp_path / 'a.npz'}", *options)
    assert data.is_lazy == is_mapped and len(data.train_y) == 540
    assert_apart(data)
    assert_apart(data.with_validation(0.2, 1), 108)


def test_copies_of_the_items_of_a_dataset_lie_on_one_side():
    with given(Plain(X[THRICE], Y[THRICE])) as options:
        assert_apart(loaded(*options))


def test_copies_of_a_sentence_lie_on_one_side(tmp_path):
    user = {"x": [SENTENCES[row] for row in THRICE], "y": Y[THRICE].tolist()}
    (tmp_path / "a.json").write_text(json.dumps({"user_data": {"ann": user}}))
    assert_apart(loaded(f"data.file={tmp_path / 'a.json'}"))


@pytest.mark.parametrize("held", [0, 10**6])
def test_copies_of_an_image_file_lie_on_one_side(tmp_path, monkeypatch, held):
    monkeypatch.setattr(lazy_rows, "MOST_HELD_VALUES", held)
    for number, row in enumerate(np.arange(40).repeat(3)):
        save(tmp_path / str(Y[row]) / f"{number}.png", IMAGES[row])
    assert_apart(loaded(f"data.folder={tmp_path}"), 12)


def test_an_oversampled_class_keeps_its_share_of_the_test_part():
    x = np.random.default_rng(1).normal(size=(5500, 6)).astype(np.float32)
    rows = np.concatenate([np.arange(5000), np.arange(5000, 5500).repeat(10)])
    data = split("mine", x[rows], (rows >= 5000).astype(np.int64), 2, 0.2, 1)
    assert not rows_of(data.train_x) & rows_of(data.test_x)
    assert data.test_y.mean() == pytest.approx(0.5, abs=0.08)


@pytest.mark.parametrize("case", ["chance", "benchmark"])
def test_repeats_by_chance_and_in_a_benchmark_keep_the_random_split(case):
    answers = np.random.default_rng(1).integers(2, size=(600, 6)).astype(np.float32)
    x = answers if case == "chance" else X[THRICE]
    data = split("mine", x, Y[THRICE], 2, 0.1, 4, is_benchmark=case == "benchmark")
    assert np.array_equal(data.test_x, x[streams.generator(4, "split").permutation(600)[:60]])


@pytest.mark.parametrize("validation", [0, 0.2])
@pytest.mark.parametrize("kind", ["npz", "numbers", "sentences"])
def test_ranks_with_files_of_their_own_get_the_split_of_one_process(tmp_path, kind, validation):
    """Ulm has too few different samples for copies, and one rank has no file."""
    folder = tmp_path / "all"
    folder.mkdir()
    for name, rows in {"Bonn": THRICE[THRICE < 190], "Ulm": THRICE[THRICE >= 190]}.items():
        if kind == "npz":
            np.savez(folder / name, x=X[rows], y=Y[rows])
            continue
        cells = SENTENCES if kind == "sentences" else [",".join(map(str, row)) for row in X]
        header = "text" if kind == "sentences" else "a,b,c,d,e,f"
        lines = [f"{header},label", *(f"{cells[row]},{Y[row]}" for row in rows)]
        (folder / f"{name}.csv").write_text("\n".join(lines))
    reader = Npz if kind == "npz" else Csv
    data = Folder(reader, folder, validation=validation).assert_agrees([2, 0])
    assert not rows_of(data.train_x[data.owners == 0]) & rows_of(data.test_x[data.test_owners == 0])


def test_the_split_of_an_owners_sentences_does_not_depend_on_the_other_files_of_its_rank(tmp_path):
    """Ulm has 15 different sentences, each with both labels."""
    folder = tmp_path / "all"
    folder.mkdir()
    for name, rows in {"Bonn": range(15, 200), "Ulm": [*range(15)] * 6}.items():
        lines = [f"{SENTENCES[row]},{at % 2}" for at, row in enumerate(rows)]
        (folder / f"{name}.csv").write_text("\n".join(["text,label", *lines]))
    Folder(Csv, folder).assert_agrees([0, 1])


# The user's own test part.


def with_test_part(folder, train, test):
    np.savez(folder / "a.npz", x_train=X[train], y_train=Y[train], x_test=X[test], y_test=Y[test])
    return loaded(f"data.file={folder / 'a.npz'}")


def test_training_copies_of_more_than_one_in_a_hundred_test_samples_are_left_out(tmp_path):
    one = with_test_part(tmp_path, slice(101), slice(100, None))
    assert len(one.train_y) == 101 and not one.notes
    two = with_test_part(tmp_path, slice(102), slice(100, None))
    assert np.array_equal(two.train_x, X[:100]) and np.array_equal(two.test_x, X[100:])
    assert two.notes == (
        "2 of the 100 test samples are training samples too; left out: 2 training samples",
    )


def test_a_test_part_with_most_of_the_training_samples_is_refused(tmp_path):
    with pytest.raises(UsageError, match="60 of the 100 test samples are training samples too"):
        with_test_part(tmp_path, slice(100), slice(40, 140))


def test_a_test_part_that_is_the_training_part_is_refused(tmp_path):
    refused = pytest.raises(UsageError, match="the test samples are the training samples")
    with refused:
        with_test_part(tmp_path, np.arange(10), np.arange(10)[::-1])
    with refused:
        data_of((X, Y), (X, Y))
    windows = np.lib.stride_tricks.sliding_window_view(TOKENS[REAL], 24)
    np.savez(tmp_path / "a.npz", tokens_train=windows, tokens_test=windows)
    with refused:
        loaded(f"data.file={tmp_path / 'a.npz'}", *GPT)
    (tmp_path / "texts").mkdir()
    for name in ("train.txt", "test.txt"):
        (tmp_path / "texts" / name).write_text("\n".join(SENTENCES))
    with refused:
        loaded(f"data.folder={tmp_path / 'texts'}", *GPT)


def test_a_test_part_may_have_a_new_class(tmp_path):
    y = np.array(["cat", "dog"])[Y]
    y[-3:] = "fox"
    np.savez(tmp_path / "a.npz", x_train=X[:150], y_train=y[:150], x_test=X[150:], y_test=y[150:])
    data = loaded(f"data.file={tmp_path / 'a.npz'}")
    assert data.labels == ("cat", "dog", "fox")
    assert "3 of the 50 test samples have labels that no training sample has" in data.notes[0]
