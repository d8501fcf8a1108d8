"""npz files are read correctly in many variants, or rejected with the reason."""

from __future__ import annotations

import numpy as np
import pytest
from support.datasets.data_files import LABELS, load, npz, ones

from healmpi.datasets.formats.arrays import Npz
from healmpi.datasets.formats.mnist import Mnist10k
from healmpi.settings import UsageError


@pytest.mark.parametrize(("x", "y"), [("x", "y"), ("images", "labels")])
def test_npz_with_features_is_split_and_made_float32(tmp_path, x, y):
    features = np.random.default_rng(1).normal(size=(20, 4))
    data = npz(tmp_path, **{x: features, y: LABELS.astype(np.uint8)})
    found = data.load(1)
    assert (found.train_x.shape, found.test_x.shape, found.train_x.dtype, found.train_y.dtype) == (
        (15, 4),
        (5, 4),
        np.float32,
        np.int64,
    )
    assert (found.name, found.classes, found.input_shape, data.samples()) == ("npz", 3, (4,), 20)
    everything = {
        tuple(row): label for row, label in zip(features.astype(np.float32), LABELS, strict=True)
    }
    for row, label in zip(
        (*found.train_x, *found.test_x), (*found.train_y, *found.test_y), strict=True
    ):
        assert everything.pop(tuple(row)) == label


def test_npz_is_split_like_the_embedded_data_set_with_the_same_samples(tmp_path):
    digits = load(Mnist10k, 3)
    two_parts = npz(
        tmp_path,
        x_train=digits.train_x,
        y_train=digits.train_y,
        x_test=digits.test_x,
        y_test=digits.test_y,
    )
    again = two_parts.load(8)
    for name in ("train_x", "train_y", "test_x", "test_y", "mean", "std"):
        assert np.array_equal(getattr(digits, name), getattr(again, name)), name
    assert (again.input_shape, again.train_x.dtype, two_parts.samples()) == (
        (1, 28, 28),
        np.uint8,
        9000,
    )


def test_npz_with_images_of_several_channels_scales_them_by_one_mean(tmp_path):
    images = np.random.default_rng(1).integers(0, 256, (20, 3, 8, 6)).astype(np.uint8)
    found = npz(tmp_path, x=images, y=LABELS).load(1)
    scaled = found.scaled(found.train_x)
    assert (found.input_shape, found.mean.shape, scaled.shape, scaled.dtype) == (
        (3, 8, 6),
        (),
        (15, 3, 8, 6),
        np.float32,
    )
    assert abs(scaled.mean()) < 1e-3 and abs(scaled.std() - 1) < 1e-3


def test_npz_accepts_whole_numbers_stored_as_floats_as_labels(tmp_path):
    found = npz(tmp_path, x=np.ones((20, 2)), y=LABELS.astype(float)).load(1)
    assert found.classes == 3


FEATURES = np.random.default_rng(3).normal(size=(20, 4))
KINDS = np.array(["cat", "dog", "emu"])
SAME_NPZ = {
    "X and Y": {"X": FEATURES, "Y": LABELS},
    "data and target": {"data": FEATURES, "target": LABELS, "target_names": KINDS},
    "without names": {"arr_0": FEATURES, "arr_1": LABELS},
    "labels first": {"arr_0": LABELS, "arr_1": FEATURES},
    "a training part alone": {"train_x": FEATURES, "train_y": LABELS},
    "labels in a column": {"x": FEATURES, "y": LABELS[:, None]},
    "labels in a row": {"x": FEATURES, "y": LABELS[None]},
    "one-hot": {"x": FEATURES, "y": np.eye(3)[LABELS]},
    "texts": {"x": FEATURES, "y": KINDS[LABELS]},
    "bytes": {"x": FEATURES, "y": KINDS[LABELS].astype("S")},
    "other numbers": {"x": FEATURES, "y": np.array([-1, 7, 9000])[LABELS]},
    "big-endian": {"x": FEATURES.astype(">f8"), "y": LABELS.astype(">i4")},
}


@pytest.mark.parametrize("arrays", SAME_NPZ.values(), ids=SAME_NPZ)
def test_npz_accepts_common_variants_of_arrays(tmp_path, arrays):
    plain, found = npz(tmp_path, x=FEATURES, y=LABELS).load(1), npz(tmp_path, **arrays).load(1)
    for name in ("train_x", "train_y", "test_x", "test_y", "mean", "std"):
        assert np.array_equal(getattr(plain, name), getattr(found, name)), name


@pytest.mark.parametrize(
    "names",
    [
        "x_train y_train x_test y_test",
        "train_images train_labels val_images val_labels",
        "Xtrain Ytrain Xtest Ytest",
    ],
)
def test_npz_uses_the_training_and_test_parts_of_the_file(tmp_path, names):
    found = npz(
        tmp_path,
        **dict(
            zip(
                names.split(), (FEATURES[:15], LABELS[:15], FEATURES[15:], LABELS[15:]), strict=True
            )
        ),
    ).load(1)
    assert np.array_equal(found.train_x, FEATURES[:15].astype(np.float32)) and np.array_equal(
        found.test_y, LABELS[15:]
    )


@pytest.mark.parametrize(
    ("shape", "channels"),
    [
        ((8, 6, 3), 3),
        ((8, 8, 1), 1),
        ((3, 8, 6), 3),
        ((1, 8, 8), 1),
        ((4, 4, 3), 3),
        ((3, 4, 4), 3),
    ],
)
def test_npz_finds_the_channels_of_images(tmp_path, shape, channels):
    images = np.random.default_rng(1).integers(0, 256, (20, *shape)).astype(np.uint8)
    found = npz(tmp_path, x_train=images, y_train=LABELS, x_test=images, y_test=LABELS).load(1)
    expected = images if found.input_shape == shape else np.moveaxis(images, -1, 1)
    assert found.input_shape[0] == channels and np.array_equal(found.train_x, expected)


def test_ambiguous_npz_files_are_rejected_with_the_option_that_decides(tmp_path):
    both = {"x": FEATURES, "y": LABELS, "x_train": FEATURES[:9], "y_train": LABELS[:9]}
    with pytest.raises(
        UsageError, match=r"data\.drop = \(\) is not allowed: .* all but one .*: x, x_train"
    ):
        npz(tmp_path, **both).load(1)
    assert (
        len(
            load(Npz, 1, file=str(tmp_path / "set.npz"), drop=("x", "y"), test_fraction=0.2).train_y
        )
        == 7
    )
    images = np.ones((20, 3, 8, 4), np.uint8)
    with pytest.raises(
        UsageError,
        match=r"data\.channels = '' is not allowed: the channel axis is ambiguous, .*\(20, 3, 8, 4\); use 'first' or 'last'",
    ):
        npz(tmp_path, x=images, y=LABELS).load(1)
    assert load(Npz, 1, file=str(tmp_path / "set.npz"), channels="last").input_shape == (4, 3, 8)


def with_value(array: np.ndarray, place, value) -> np.ndarray:
    array = array.copy()
    array[place] = value
    return array


PARTS = {"x_train": ones(20, 2), "y_train": LABELS, "x_test": ones(20, 2), "y_test": LABELS}
BAD_NPZ = {
    "no arrays": ({}, r"npy files named \(x, y\), \(images, labels\), .*; the file has none"),
    "other arrays": ({"a": LABELS, "b": LABELS}, r"\(images, labels\), .*; the file has a, b"),
    "half a pair": ({"x": ones(20, 2), "y_test": LABELS}, "the file has x, y_test"),
    "pickled samples": (
        {"x": np.array([[1], ["a", 2]] * 10, object), "y": LABELS},
        "x needs pickle",
    ),
    "pickled labels": (
        {"x": ones(20, 2), "y": np.array([None] * 20)},
        "y needs pickle",
    ),
    "texts": ({"x": np.array([["a"]] * 20), "y": LABELS}, "numbers; x is <U1"),
    "one axis": (
        {"x": ones(20), "y": LABELS},
        r"samples with one to three axes each; x has the shape \(20,\)",
    ),
    "no sample": (
        {"x": ones(0, 2), "y": LABELS[:0]},
        r"at least one sample with at least one feature; x has the shape \(0, 2\)",
    ),
    "no feature": (
        {"x": ones(20, 0), "y": LABELS},
        r"at least one sample with at least one feature; x has the shape \(20, 0\)",
    ),
    "several labels": (
        {"x": ones(20, 2), "y": np.ones((20, 3))},
        r"one label per sample, .*; y has the shape \(20, 3\)",
    ),
    "one label": (
        {"x": ones(20, 2), "y": np.array(3)},
        "x has 20 but y has 1",
    ),
    "fewer labels": (
        {"x": ones(20, 2), "y": LABELS[1:]},
        "as many labels as samples; x has 20 but y has 19",
    ),
    "samples last": (
        {"x": ones(2, 3, 20), "y": LABELS},
        r"x has 2 but y has 20",
    ),
    "half a label": (
        {"x": ones(20, 2), "y": with_value(LABELS * 1.0, 4, 0.5)},
        r"text or whole numbers, not 0\.5",
    ),
    "a label that is not a number": (
        {"x": ones(20, 2), "y": with_value(LABELS * 1.0, 4, np.nan)},
        "text or whole numbers, not nan",
    ),
    "a measurement": (
        {"x": ones(90, 2), "y": np.arange(90) // 2},
        "look like measurements, not classes: there are 45 different values in 90 samples",
    ),
    "one class": (
        {"x": ones(20, 2), "y": LABELS * 0 + 2},
        "labels with at least two classes; all labels are '2'",
    ),
    "other classes": (PARTS | {"y_test": LABELS + 5}, "no label of y_test is in y_train"),
    "nan": (
        {"x": with_value(ones(20, 2), (7, 1), np.nan), "y": LABELS},
        r"finite in float32; x\[7, 1\] is nan",
    ),
    "too large": (
        {"x": with_value(np.ones((20, 2)), (7, 0), 1e60), "y": LABELS},
        r"finite in float32; x\[7, 0\] is 1e\+60",
    ),
    "another shape": (
        PARTS | {"x_test": ones(20, 3)},
        r"samples of equal shape; x_train has \(2,\) and x_test has \(3,\)",
    ),
    "fewer test labels": (
        PARTS | {"y_test": LABELS[1:]},
        "as many labels as samples; x_test has 20 but y_test has 19",
    ),
    "no test sample": (
        PARTS | {"x_test": ones(0, 2), "y_test": LABELS[:0]},
        r"at least one sample .*; x_test has the shape",
    ),
}


@pytest.mark.parametrize(("arrays", "text"), BAD_NPZ.values(), ids=BAD_NPZ)
def test_an_unusable_npz_file_is_rejected_with_the_reason(tmp_path, arrays, text):
    data = npz(tmp_path, **arrays)
    with pytest.raises(UsageError, match=rf"data\.file = '.*set\.npz' is not allowed: .*{text}"):
        data.load(1)


def test_other_files_than_npz_are_rejected(tmp_path):
    np.save(tmp_path / "one.npy", LABELS)
    (tmp_path / "one.npy").rename(tmp_path / "one.npz")
    (tmp_path / "text.npz").write_text("x, y")
    (tmp_path / "pointer.npz").write_text("version https://git-lfs.github.com/spec/v1\n")
    for name in ("one.npz", "text.npz", "pointer.npz"):
        with pytest.raises(UsageError, match=rf"data\.file = '.*{name}' .*an npz file from numpy"):
            load(Npz, 1, file=str(tmp_path / name))


def test_a_part_can_be_one_sample_with_several_targets(tmp_path):
    one_hot = np.eye(3)[LABELS % 3]
    x = np.random.default_rng(0).normal(size=(21, 2))
    data = npz(tmp_path, x_train=x[:20], y_train=one_hot, x_test=x[20:], y_test=[[0, 1, 0]]).load(1)
    assert data.test_y.tolist() == [1]


def test_labels_that_are_missing_in_one_file_are_not_made_up_by_another(tmp_path):
    np.savez(tmp_path / "Bonn.npz", x=ones(20, 2), y=LABELS[1:])
    np.savez(tmp_path / "Ulm.npz", x=ones(19, 2), y=LABELS)
    with pytest.raises(UsageError, match=r"x has 20 but y has 19 in Bonn\.npz"):
        load(Npz, 1, folder=str(tmp_path))


def test_a_damaged_npz_file_is_rejected(tmp_path):
    path = tmp_path / "set.npz"
    np.savez_compressed(path, x=np.random.default_rng(1).random((200, 9)), y=np.arange(200) % 2)
    content = path.read_bytes()
    path.write_bytes(content[:200] + b"\xff" * 50 + content[250:])
    with pytest.raises(UsageError, match=r"data\.file = .*a readable, complete file"):
        load(Npz, 1, file=str(path))
