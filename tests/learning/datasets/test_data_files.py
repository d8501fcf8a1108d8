"""csv and npz files are read correctly in many variants, or rejected with the reason."""

from __future__ import annotations

import gzip
import itertools
import json
import random
import tomllib
from collections.abc import Sequence
from pathlib import Path

import h5py
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from written import CELLS, Written, arbitrary, complaint_about, rows_of

import healmpi
from healmpi.cli import dispatch
from healmpi.learning.data import Data, Dataset
from healmpi.learning.datasets.csv.file import Csv
from healmpi.learning.datasets.mnist import Mnist10k
from healmpi.learning.datasets.npz_file import Npz
from healmpi.learning.datasets.spambase import Spambase
from healmpi.settings import UsageError


def load(kind: type[Data], seed: int, **options: object) -> Dataset:
    return kind(kind.Settings(**options)).load(seed)


# npz files.


def npz(folder, **arrays) -> Npz:
    np.savez(folder / "set.npz", **arrays)
    return Npz(Npz.Settings(file=str(folder / "set.npz"), test_fraction=0.25))


LABELS = np.arange(20) % 3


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


def ones(*shape: int) -> np.ndarray:
    return np.ones(shape, np.float32)


def with_value(array: np.ndarray, place, value) -> np.ndarray:
    array = array.copy()
    array[place] = value
    return array


PARTS = {"x_train": ones(20, 2), "y_train": LABELS, "x_test": ones(20, 2), "y_test": LABELS}
BAD_NPZ = {
    "no arrays": ({}, r"arrays named \(x, y\), \(images, labels\), .*; the file has none"),
    "other arrays": ({"a": LABELS, "b": LABELS}, r"\(images, labels\), .*; the file has a, b"),
    "half a pair": ({"x": ones(20, 2), "y_test": LABELS}, "the file has x, y_test"),
    "pickled samples": (
        {"x": np.array([[1], ["a", 2]] * 10, object), "y": LABELS},
        "x cannot be read without pickle",
    ),
    "pickled labels": (
        {"x": ones(20, 2), "y": np.array([None] * 20)},
        "y cannot be read without pickle",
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
        r"one label per sample, .*; y has the shape \(\)",
    ),
    "fewer labels": (
        {"x": ones(20, 2), "y": LABELS[1:]},
        "as many labels as samples; x has 20 but y has 19",
    ),
    "samples last": (
        {"x": ones(2, 3, 20), "y": LABELS},
        r"x has 2 but y has 20; .*numpy\.moveaxis\(x, -1, 0\)",
    ),
    "half a label": (
        {"x": ones(20, 2), "y": with_value(LABELS * 1.0, 4, 0.5)},
        r"text or whole numbers, but y\[4\] is 0\.5",
    ),
    "a label that is not a number": (
        {"x": ones(20, 2), "y": with_value(LABELS * 1.0, 4, np.nan)},
        r"y\[4\] is nan",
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
    (tmp_path / "text.npz").write_text("x, y")
    (tmp_path / "pointer.npz").write_text("version https://git-lfs.github.com/spec/v1\n")
    for name, what in (
        ("one.npy", "a single array"),
        ("text.npz", "in a different format"),
        ("pointer.npz", "a Git LFS pointer"),
    ):
        with pytest.raises(
            UsageError,
            match=rf"data\.file = '.*{name}' .*an npz file written by numpy\.savez; this is {what}",
        ):
            load(Npz, 1, file=str(tmp_path / name))


def test_a_damaged_npz_file_is_rejected(tmp_path):
    path = tmp_path / "set.npz"
    np.savez_compressed(path, x=np.random.default_rng(1).random((200, 9)), y=np.arange(200) % 2)
    content = path.read_bytes()
    path.write_bytes(content[:200] + b"\xff" * 50 + content[250:])
    with pytest.raises(UsageError, match=r"data\.file = .*a readable, complete file"):
        load(Npz, 1, file=str(path))


# Text files.


def csv(folder, text: str | bytes, name: str = "set.csv", **options: object) -> Csv:
    content = text.encode() if isinstance(text, str) else text
    (folder / name).write_bytes(gzip.compress(content) if name.endswith(".gz") else content)
    return Csv(Csv.Settings(file=str(folder / name), **options))


PLAIN = [(-1.0, 1e3, 2), (0.5, 2.0, 1), (1.5, -2.0, 0)]
GOOD_CSV = {
    "plain": ("0.5,2,1\n1.5,-2,0\n-1,1e3,2\n", {}),
    "with a header": ("a,b,c\n0.5,2,1\n1.5,-2,0\n-1,1e3,2\n", {}),
    "label by name": ("c,a,b\n1,0.5,2\n0,1.5,-2\n2,-1,1e3\n", {"label": "c"}),
    "label by number": ("0.5,1,2\n1.5,0,-2\n-1,2,1e3\n", {"label": 2}),
    "label by number with a header": ("a,c,b\n0.5,1,2\n1.5,0,-2\n-1,2,1e3\n", {"label": 2}),
    "a header of numbers": ("2019,2020,2021\n0.5,2,1\n1.5,-2,0\n-1,1e3,2\n", {"label": "2021"}),
    "labels as texts": ("0.5,2,dog\n1.5,-2,cat\n-1,1e3,wolf\n", {}),
    "labels written as floats": ("0.5,2,1.0\n1.5,-2,0.0\n-1,1e3,2.0\n", {}),
    "labels of any numbers": ("0.5,2,7\n1.5,-2,-1\n-1,1e3,9000\n", {}),
    "the label first, by its name": ("Class,a,b\n1,0.5,2\n0,1.5,-2\n2,-1,1e3\n", {}),
    "numbered columns": ("0,1,2,species\n0.5,2,,dog\n1.5,-2,,cat\n-1,1e3,,wolf\n", {}),
    "a column that is left out": (
        "a,b,x1,c\n0.5,2,9,1\n1.5,-2,8,0\n-1,1e3,9,2\n",
        {"drop": ("x1",)},
    ),
    "columns that are left out": ("9,0.5,2,9,1\n7,1.5,-2,8,0\n7,-1,1e3,9,2\n", {"drop": (1, 4)}),
    "semicolons and decimal commas": ("a;b;c\n0,5;2;1\n1,5;-2;0\n-1,0;1.000;2\n", {}),
    "Excel's own line": ("sep=;\n0,5;2;1\n1,5;-2;0\n-1;1000;2\n", {}),
    "tabs": ("a\tb\tc\n0.5\t2\t1\n1.5\t-2\t0\n-1\t1e3\t2\n", {}),
    "spaces": ("  0.5   2 1\n  1.5  -2 0\n -1   1e3\t2\n", {}),
    "thousands": ('a,b,c\n0.5,2,1\n1.5,-2,0\n-1,"1,000",2\n', {}),
    "a title, empty columns and rows": (
        "Results 2024,,,\n,,,\na,b,c,\n0.5,2,1,\n1.5,-2,0,\n-1,1e3,2,\n,,,\n",
        {},
    ),
    "one-hot labels": ("0.5,2,0,1,0\n1.5,-2,1,0,0\n-1,1e3,0,0,1\n", {}),
    "R's table": ('"a" "b" "c"\n"1" 0.5 2 1\n"2" 1.5 -2 0\n"3" -1 1e3 2\n', {"drop": (1,)}),
    "UTF-16": ("a\tb\tgröße\n0.5\t2\t1\n1.5\t-2\t0\n-1\t1e3\t2\n".encode("utf-16"), {}),
    "Windows-1252": (
        "a,b,größe\n0.5,2,1\n1.5,-2,0\n-1,1e3,2\n".encode("cp1252"),
        {"label": "größe"},
    ),
    "a sample with an empty cell": ("a,b,c\n0.5,2,1\n,3,2\n1.5,-2,0\n-1,1e3,2\n1,?,1\n", {}),
    "quotes, spaces, empty lines": (
        '"a", b , c\r\n\r\n 0.5, "2", 1\r\n1.5, -2, 0\r\n \r\n-1,1e3,2',
        {"label": "c"},
    ),
    "a byte order mark": ("\ufeffc,a,b\n1,0.5,2\n0,1.5,-2\n2,-1,1e3\n", {"label": "c"}),
}


@pytest.mark.parametrize("name", ["set.csv", "set.csv.gz"])
@pytest.mark.parametrize(("text", "options"), GOOD_CSV.values(), ids=GOOD_CSV)
def test_csv_is_read_compressed_or_plain(tmp_path, text, options, name):
    found = csv(tmp_path, text, name, **options).load(1)
    assert rows_of(found) == PLAIN
    assert (found.name, found.classes, found.input_shape, len(found.test_y)) == ("csv", 3, (2,), 1)
    assert (found.train_x.dtype, found.train_y.dtype) == (np.float32, np.int64)


def test_csv_is_split_like_the_embedded_data_set_with_the_same_samples(tmp_path):
    spam = load(Spambase, 5)
    content = gzip.decompress(
        (Path(healmpi.__file__).parent / "data" / "spambase.csv.gz").read_bytes()
    )
    again = csv(tmp_path, content).load(5)
    for name in ("train_x", "train_y", "test_x", "test_y", "mean", "std"):
        assert np.array_equal(getattr(spam, name), getattr(again, name)), name


@pytest.mark.parametrize("name", ["set.csv", "set.csv.gz"])
def test_the_samples_of_a_csv_file_are_estimated_without_reading_it(tmp_path, name):
    rng = np.random.default_rng(2)
    text = "".join(
        f"{a:.6f},{b:.6f},{c}\n"
        for a, b, c in zip(
            rng.random(9000), rng.random(9000), rng.integers(2, size=9000), strict=True
        )
    )
    assert csv(tmp_path, text, name).samples() == pytest.approx(9000, rel=0.05)


BAD_CSV = {
    "empty": ("", {}, "the file is empty"),
    "a header alone": ("a,b\n", {}, "the file has 0 samples; at least 2 are needed"),
    "one sample": ("1,0\n", {}, "the file has 1 sample; at least 2 are needed"),
    "one column": (
        "1\n2\n",
        {},
        "line 1 has one column; at least two are needed, separated by commas, semicolons or tabs",
    ),
    "a short line": ("1,2,0\n3,1\n", {}, "line 2 has 2 columns, but the first line has 3"),
    "a text among features": (
        "a,b,c\n1,2,0\n\n3,x,1\n",
        {},
        r"line 4, column 2 \(b\): 'x' is not a number; set data\.drop = \[2\] to leave out the column",
    ),
    "a hole": (
        "1,,0\n3,4,1\n",
        {},
        "1 sample left; at least 2 are needed; left out: 1 sample with empty cells",
    ),
    "holes": (
        "a,b,c\n" + "1,,0\n" * 9 + "3,4,1\n" * 5,
        {},
        r"only 5 of 14 samples have no empty cell; column 2 \(b\) has the most empty cells; set data\.drop = \[2\] to leave it out",
    ),
    "too large": (
        "1,0,2\n0,1,1e60\n",
        {"label": 1},
        "line 2, column 3: '1e60' is not finite in float32",
    ),
    "half a label": (
        "1,2,0\n1,3,0.5\n",
        {},
        r"text or whole numbers, but one is 0.5; set task.name = 'regression' to predict numbers \(the labels come from column 3",
    ),
    "a measurement": (
        "".join(f"{n % 3},{n}.5,{n * n}\n" for n in range(60)),
        {},
        r"column 3 is used as the label column, but has 60 different numbers in 60 samples; set task\.name = 'regression' to predict",
    ),
    "names": (
        "".join(f"person {n},1,{n % 2}\n" for n in range(200)),
        {},
        r"column 1 has more than 100 different texts: 'person 0', .*; set data\.drop = \[1\] to leave it out",
    ),
    "numbers that may be ids": (
        "".join(f"{84000 + 7 * n * n},{n % 5},{n % 2}\n" for n in range(60)),
        {},
        r"column 1 could be a sample id or a feature; set data\.drop = \[1\] to leave it out, "
        r"or data\.keep = \[1\] to use it as a feature",
    ),
    "a slip in the first sample": (
        "a,b,c\n~1,2,x\n2,1,y\n5,3,y\n7,4,x\n",
        {},
        r"line 2, column 1 \(a\): '~1' is not a number",
    ),
    "a slip without a header": (
        "~1,2,x\n2,1,y\n5,3,y\n7,4,x\n",
        {},
        "a sample or a header in line 1; '~1' is unlike everything below it",
    ),
    "a slip in a label": (
        "a,b,c\n" + "1,2,yes\n3,4,no\n" * 20 + "5,6,Yes.\n",
        {},
        r"line 42, column 3 \(c\): the labels 'Yes\.' and 'yes' differ only in their spelling",
    ),
    "numbers with units": (
        "size,b,kind\n"
        + "".join(f"{n} {'cm' if n else 'in'},{n % 3},{'xy'[n % 2]}\n" for n in range(30)),
        {},
        r"column 1 \(size\) has numbers in several units: it contains both '1 cm' and '0 in'; "
        r"set data\.drop = \[1\] to leave it out, or data\.keep",
    ),
    "a number without the unit of the others": (
        "size,kind\n" + "9 cm,x\n8 cm,y\n" * 200 + "7,x\n",
        {},
        r"line 402, column 1 \(size\): '7' is not a number in cm like the others",
    ),
    "dates": (
        "day,kind\n" + "".join(f"{n + 1}.5.2024,{'xy'[n % 2]}\n" for n in range(30)),
        {},
        r"column 1 \(day\) has numbers with units, signs or dates, such as '1\.5\.2024'; set data\.drop = \[1\] to leave it out",
    ),
    "a column of labels that is empty": (
        "a,b,label\n1,2,\n3,4,\n",
        {},
        r"column 3 \(label\) is named like a label, but is empty",
    ),
    "a workbook": (
        b"PK\x03\x04" + bytes(99),
        {},
        "it is an Excel or OpenDocument workbook, .*; open it and save the sheet as csv",
    ),
    "bytes": (bytes(99), {}, "a text file with one line per sample; this file is not text"),
    "a pointer": (
        "version https://git-lfs.github.com/spec/v1\nsize 9\n",
        {},
        "a Git LFS pointer; run 'git lfs pull' to download",
    ),
    "ARFF": (
        "% flowers\n@relation iris\n@attribute a numeric\n@data\n1,x\n2,y\n",
        {},
        "an ARFF file; .* remove all lines up to @data",
    ),
    "libsvm": ("+1 1:0.5 3:2\n-1 2:1\n", {}, "in libsvm format; save it as npz"),
    "a column without content in a header": (
        "case,1,2,group,note\n" + "".join(f"p{n},1,2,{'xy'[n % 2]},\n" for n in range(20)),
        {},
        "a sample or a header in line 1; 'note' is unlike everything below it",
    ),
    "texts among numbers": (
        "1,2,0\n1,3,1\n1,3,x\n",
        {},
        "line 3, column 3: the label 'x' is text, but the first label, '0', is not",
    ),
    "one class": ("1,2,x\n1,3,x\n", {}, "labels with at least two classes; all labels are 'x'"),
    "an open quote": ('1,2,0\n1,"3,1\n', {}, r"columns separated by commas in line 2 \("),
    "another encoding": (
        b"1,2,caf\x81\n1,3,th\x81\n",
        {},
        r"text in UTF-8, UTF-16 or Windows-1252 \(",
    ),
}


@pytest.mark.parametrize("name", ["set.csv", "set.csv.gz"])
@pytest.mark.parametrize(("text", "options", "reason"), BAD_CSV.values(), ids=BAD_CSV)
def test_an_unusable_csv_file_is_rejected_with_the_reason(tmp_path, text, options, reason, name):
    data = csv(tmp_path, text, name, **options)
    with pytest.raises(UsageError, match=rf"{name}(: |' is not allowed: .*){reason}"):
        data.load(1)


@pytest.mark.parametrize(
    ("label", "reason"),
    [
        (
            "d",
            r"'d' is not allowed: expected a column name from the first line \(a, b, a\) or a column number; .* 1 to 3",
        ),
        ("a", "'a' is not allowed: expected a column"),
        (0, "0 is not allowed: expected a column number from 1 to 3"),
        (4, "4 is not allowed: expected a column number from 1 to 3"),
    ],
)
def test_a_missing_or_ambiguous_label_column_is_rejected(tmp_path, label, reason):
    with pytest.raises(UsageError, match=rf"data\.label = {reason}"):
        csv(tmp_path, "a,b,a\n1,2,0\n3,4,1\n", label=label).load(1)


@pytest.mark.parametrize("place", [60, 200, -9])
def test_a_damaged_compressed_csv_file_is_rejected(tmp_path, place):
    rng = np.random.default_rng(2)
    data = csv(
        tmp_path,
        "".join(f"{a:.9f},{b:.9f},{a > b:d}\n" for a, b in rng.random((99, 2))),
        "set.csv.gz",
    )
    path = tmp_path / "set.csv.gz"
    content = path.read_bytes()
    path.write_bytes(content[:place] + (b"\xff" * 50 + content[place + 50 :] if place > 0 else b""))
    with pytest.raises(
        UsageError, match=r"data\.file = '.*set\.csv\.gz'.*a readable, complete file"
    ):
        data.load(1)


def test_the_line_about_a_csv_file_says_how_it_was_read(tmp_path):
    rows = "".join(
        f"{n},{n % 7}.5,{'red' if n % 3 else 'blue'},{n * 7 % 5 if n != 4 else ''},{'yes' if n % 2 else 'no'}\n"
        for n in range(30)
    )
    found = csv(tmp_path, "Id,size,colour,rank,ill\n" + rows, drop=("rank",)).load(3)
    assert found.summary() == (
        "csv: 30 samples of 3 features, 2 classes: 0 = no (15), 1 = yes (15); "
        "label: column 5 (ill); no column is named like a label, so the last one was used "
        "(set data.label to choose another); features: size, colour (one-hot: blue, red); "
        "left out: column 4 (rank), column 1 (Id) with sample ids"
    )
    assert set(map(tuple, found.train_x[:, 1:])) == {(0.0, 1.0), (1.0, 0.0)}, (
        "one-hot, in alphabetical order"
    )


@pytest.mark.parametrize("header", ["", ",a,b,c", "Unnamed: 0,a,b,c", "PassengerId,a,b,c"])
def test_row_numbers_are_not_features(tmp_path, header):
    rng, order = np.random.default_rng(4), np.random.default_rng(5).permutation(40)
    rows = [f"{n + 1},{a:.3f},{b:.3f},{n // 20}\n" for n, (a, b) in enumerate(rng.random((40, 2)))]
    for text in ("".join(rows), "".join(rows[at] for at in order)):
        assert csv(tmp_path, f"{header}\n{text}").load(1).input_shape == (2,)
        assert csv(tmp_path, f"{header}\n{text}", keep=(1,)).load(1).input_shape == (3,)


@pytest.mark.parametrize(
    ("index", "features", "whole"),
    [*itertools.product((True, False), (1, 2, 4, 12), (False,)), (True, 2, True), (False, 4, True)],
)
def test_arrays_written_by_pandas_have_numbers_as_column_names(tmp_path, index, features, whole):
    rng = np.random.default_rng(7)
    x = (
        rng.integers(0, 6, (60, features))
        if whole
        else rng.random((60, features)).round(3) + 0.0001
    )
    lines = [[*row, n // 20 + 5 * (features == 4)] for n, row in enumerate(x.tolist())]
    numbered = [[*range(features + 1)], *lines]
    if index:
        numbered = [[at, *line] for at, line in zip(["", *range(60)], numbered, strict=True)]
    found = csv(tmp_path, "".join(",".join(map(str, line)) + "\n" for line in numbered)).load(1)
    assert rows_of(found) == sorted(
        (*map(float, np.float32(line[:-1])), line[-1] - 5 * (features == 4)) for line in lines
    )


def test_comments_above_a_table_are_skipped(tmp_path):
    table = "".join(f"{n}.5,{n % 3},{n % 2}\n" for n in range(12))
    plain = rows_of(csv(tmp_path, table).load(1))
    for above in (
        "# device 7, in mm\n# by hand\n",
        "% made, measured, checked, and saved\n",
        "# device 7, in mm\na,b,c\n",
        "# a,b,c\n",
    ):
        assert rows_of(csv(tmp_path, above + table).load(1)) == plain
    # as written by numpy.savetxt(..., header="a y c")
    spaced = csv(tmp_path, "# a y c\n" + table.replace(",", " ")).load(1)
    assert "label: column 2 (y)" in spaced.source and spaced.classes == 3


def test_counts_in_the_last_column_are_not_mistaken_for_labels(tmp_path):
    lines = [f"{at % 3},{at % 7}.5,{at * 7 % 60 + 10}" for at in range(200)]
    with pytest.raises(
        UsageError,
        match=r"column 3 is used as the label column, but has 60 different numbers in 200 samples; set task\.name = 'regression'",
    ):
        csv(tmp_path, "\n".join(lines)).load(1)
    assert csv(tmp_path, "\n".join(lines), label=1).load(1).classes == 3
    assert csv(tmp_path, "\n".join(lines), label=3).load(1).classes == 60


def test_na_and_empty_cells_are_missing_labels_and_are_reported(tmp_path):
    rows = "".join(
        f"{n}.5,{'' if n == 3 else n % 3},{('EU', 'NA', 'AS')[n % 3]}\n" for n in range(12)
    )
    found = csv(tmp_path, f"a,b,continent\n{rows}").load(1)
    assert found.labels == ("AS", "EU") and found.source.endswith(
        "left out: 4 samples without a label, 1 sample with empty cells"
    )


def test_a_second_column_with_the_labels_is_not_a_feature(tmp_path):
    rows = "".join(f"{n % 7}.5,{n % 2},{n % 3},{('se', 've', 'vi')[n % 3]}\n" for n in range(60))
    found = csv(tmp_path, f"width,b,target,target_name\n{rows}").load(1)
    assert found.input_shape == (2,) and found.source.endswith(
        "left out: column 4 (target_name) with a copy of the labels"
    )
    named = csv(tmp_path, f"width,b,target,target_name\n{rows}", label="target_name").load(1)
    assert named.labels == ("se", "ve", "vi") and named.source.endswith(
        "left out: column 3 (target) with a copy of the labels"
    )
    assert csv(tmp_path, f"width,b,target,target_name\n{rows}", keep=("target_name",)).load(
        1
    ).input_shape == (5,)


def column(
    folder, cells: Sequence[str], name: str = "c", rows: int = 60, **options: object
) -> Dataset:
    """Read a table whose second column has this name and repeats these cells."""
    text = "".join(f'{n % 7}.5,"{cells[n % len(cells)]}",{"xy"[n % 5 % 2]}\n' for n in range(rows))
    return csv(folder, f"a,{name},kind\n{text}", **options).load(1)


@pytest.mark.parametrize(
    ("cells", "values", "unit"),
    [
        (["12%", "5.5 %", "-1%"], {12, 5.5, -1}, "%"),
        (["$12.50", "$3", "-$1,200"], {12.5, 3, -1200}, "$"),
        (["12 kg", "5kg", ""], {12, 5}, "kg"),
        (["1 year", "2 years"], {1, 2}, "year"),
        (["1,234", "2,500"], {1234, 2500}, ""),
    ],
)
def test_numbers_with_one_unit_are_numbers(tmp_path, cells, values, unit):
    found = column(tmp_path, cells)
    assert {*found.train_x[:, 1].tolist()} == values and found.input_shape == (2,)
    assert (f"; numbers with a unit: column 2 (c) in {unit}" in found.source) == bool(unit)


@pytest.mark.parametrize(
    ("cells", "reason"),
    [
        (["12 kg", "500 g"], "it contains both '12 kg' and '500 g'"),
        (["12%", "13%", "0.14"], r"it contains both '12%' and '0\.14'"),
        (["12%"] * 29 + ["tbd"], "it contains both '12%' and 'tbd'"),
        (["5.5", "7", "<5"], r"it contains both '5\.5' and '<5'"),
        (["1/2", "3/4"], "'1/2' can be a fraction, a date or two numbers"),
    ],
)
def test_numbers_with_mixed_units_are_rejected_or_kept_as_text(tmp_path, cells, reason):
    with pytest.raises(
        UsageError,
        match=rf"column 2 \(c\) has numbers in several units: {reason}; set data\.drop = \[2\] .*, or data\.keep = \[2\]",
    ):
        column(tmp_path, cells)
    assert column(tmp_path, cells, drop=("c",)).input_shape == (1,)
    assert column(tmp_path, cells, keep=("c",)).input_shape == (1 + len({*cells}),)


@pytest.mark.parametrize(
    "cells",
    [
        "10-19 20-29",
        "<5 5-10 >10",
        "<5 >=5",
        "0 1 2 3+",
        "2 3 4 5more",
        "1st 2nd 3rd",
        "A11 A12",
        "1A 1B 2A",
        "1B 2B 3B",
        "4WD 2WD",
    ],
)
def test_classes_that_begin_with_numbers_are_text(tmp_path, cells):
    assert column(tmp_path, cells.split()).input_shape == (1 + len(cells.split()),)


@pytest.mark.parametrize(
    ("name", "cells", "what"),
    [
        ("train", "T F", "the part of a sample, training or test"),
        ("fold", "1 2 3 4 5", "the cross-validation fold of a sample"),
        ("client", "0 1 2 3", "the client of a sample"),
        ("client", "c0 c1", "the client of a sample"),
        ("userId", "17 33 102", "the user of a sample"),
        ("subject#", "1 5 6", "the subject of a sample"),
        ("site", "A B C", "the site of a sample"),
        ("hospital", "Mayo Charité Barts", "the hospital of a sample"),
        ("ID", "3 4 5", "the group of a sample"),
    ],
)
def test_a_column_that_assigns_samples_to_clients_needs_a_decision(tmp_path, name, cells, what):
    ways = r"set data\.drop = \[2\] to leave it out, or data\.keep = \[2\] to use it as a feature"
    with pytest.raises(UsageError, match=rf"column 2 \({name}\) names {what}; {ways}"):
        column(tmp_path, cells.split(), name)
    assert column(tmp_path, cells.split(), name, drop=(name,)).source.endswith(
        f"left out: column 2 ({name})"
    )
    assert column(tmp_path, cells.split(), name, keep=(name,)).input_shape[0] > 1
    assert column(tmp_path, cells.split(), name, label=name).classes == len(cells.split())


def test_a_last_column_that_assigns_samples_is_not_the_label(tmp_path):
    rows = "".join(f"{n % 7}.5,{'xy'[n % 3 % 2]},c{n % 4}\n" for n in range(60))
    with pytest.raises(
        UsageError,
        match=r"column 3 \(client\) names .*; set data\.drop = \[3\] to leave it out, .*, or data\.label = 3 to use",
    ):
        csv(tmp_path, f"a,kind,client\n{rows}").load(1)
    assert csv(tmp_path, f"a,kind,client\n{rows}", drop=("client",)).load(1).labels == ("x", "y")


@pytest.mark.parametrize(
    ("name", "cells"),
    [
        ("mode", "train bus car"),
        ("set", "1 2 3"),
        ("nodes", "0 1 2 3"),
        ("node-caps", "yes no"),
        ("hospital", "0 1"),
        ("hospital", " ".join(["0"] * 40 + ["1"] * 15 + ["2"] * 4 + ["3"])),
        ("client", "web ios android"),
        ("site", "head torso leg"),
        ("subject", "1.5 2.5 3.5"),
    ],
)
def test_a_column_that_only_has_a_similar_name_is_a_feature(tmp_path, name, cells):
    assert f"({name})" not in column(tmp_path, cells.split(), name).source.partition("left out")[2]


def table(names: str, *columns: Sequence[object], rows: int = 60, separator: str = ",") -> str:
    """A table whose columns repeat these cells."""
    lines = (separator.join(str(cells[n % len(cells)]) for cells in columns) for n in range(rows))
    return "\n".join([names, *lines])


AGES, ILL, SEXES = [63, 55, 71, 38, 63, 49, 80], ["flu", "cold"], ["M", "F", "F"]


@pytest.mark.parametrize(
    "name",
    [
        "Final diagnosis",
        "Primary Diagnosis",
        "Outcome (0/1)",
        "outcome_30d",
        "Status",
        "Result",
        "Diagnose",
    ],
)
def test_the_label_column_is_known_by_a_word_in_its_name(tmp_path, name):
    found = csv(tmp_path, table(f"Age,{name},Sex", AGES, ILL, SEXES)).load(1)
    assert found.labels == ("cold", "flu")
    assert found.source == f"label: column 2 ({name}); features: Age, Sex (one-hot: F, M)"


@pytest.mark.parametrize(
    ("names", "listed"),
    [
        ("Final diagnosis,outcome_30d,Sex", r"column 1 .* and column 2 \(outcome_30d\)"),
        ("Final diagnosis,Sex,outcome_30d", r"column 1 .* and column 3 \(outcome_30d\)"),
        ("Sex,Primary diagnosis,Died", r"column 2 .* and column 3 \(Died\)"),
    ],
)
def test_several_possible_label_columns_are_named(tmp_path, names, listed):
    with pytest.raises(UsageError, match=f"{listed} may contain the labels; set data.label = "):
        csv(tmp_path, table(names, ILL, SEXES, ["yes", "no"])).load(1)


@pytest.mark.parametrize("name", ["marital-status", "passenger class", "target_year", "class size"])
def test_the_last_column_is_the_label_if_no_other_is_named_like_one(tmp_path, name):
    found = csv(tmp_path, table(f"Age,{name},income", AGES, [1, 2, 3], ["low", "high"])).load(1)
    assert found.source.startswith(
        "label: column 3 (income); no column is named like a label, so the last one was used "
        "(set data.label to choose another); features: "
    )


@pytest.mark.parametrize("labels", [[1, 2, 3], ["low", "high", "none"]])
def test_the_last_column_of_a_table_of_numbers_is_the_label(tmp_path, labels):
    found = csv(tmp_path, table("Age,Status,stage", AGES, [0, 1], labels)).load(1)
    assert found.classes == 3 and "the labels could also be in column 2 (Status)" in found.source


@pytest.mark.parametrize("labels", ["Yes yes No no", "Died died alive", "y Y n"])
def test_labels_that_differ_only_in_case_are_rejected_or_kept(tmp_path, labels):
    text = table("Age,ill", AGES, labels.split())
    with pytest.raises(UsageError, match=r"labels '\w+' and '\w+' differ only in their spelling"):
        csv(tmp_path, text).load(1)
    assert csv(tmp_path, text, keep=("ill",)).load(1).classes == len(labels.split())


@pytest.mark.parametrize("labels", [["a", "A"], [*"aAbB"], [*"aAbBcC"], [1] * 29 + [-1]])
def test_letters_and_signed_numbers_are_different_labels(tmp_path, labels):
    assert csv(tmp_path, table("Age,label", AGES, labels)).load(1).classes == len({*labels})


@pytest.mark.parametrize("rows", [3, 60, 300])
def test_decimal_commas_between_commas_are_not_columns(tmp_path, rows):
    for names, more in (("Age,Temp,Diagnosis", ()), ("Age,Temp,BMI,Diagnosis", (["24,1"],))):
        text = table(names, AGES, ["36,7", "38,1"], *more, [0, 1], rows=rows)
        with pytest.raises(UsageError, match=r"line 2 has \d columns, .* decimal commas \(as in"):
            csv(tmp_path, text).load(1)


def test_empty_cells_after_the_last_column_do_not_shift_the_names(tmp_path):
    found = csv(tmp_path, table("Age,Temp,Diagnosis", AGES, [36.7, 38.1, 37.2], ["0,", "1,"])).load(
        1
    )
    assert found.source == "label: column 3 (Diagnosis); features: Age, Temp"


@pytest.mark.parametrize(
    "name", ["Customer", "MRN", "Patient ID", "Customer ID", "PatID", "Account no", "Case number"]
)
@pytest.mark.parametrize("prefix", ["", "P"])
def test_ids_that_all_differ_are_left_out(tmp_path, name, prefix):
    ids = [f"{prefix}{n * 7919 % 100003 + 100000}" for n in range(60)]
    text = table(f"{name},Age,Diagnosis", ids, AGES, ILL)
    found = csv(tmp_path, text).load(1)
    assert found.source.endswith(
        f"left out: column 1 ({name}) with sample {'names' if prefix else 'ids'}"
    )
    if not prefix:
        assert csv(tmp_path, text, keep=(name,)).load(1).input_shape == (2,)


def test_measurements_that_all_differ_are_features(tmp_path):
    for name in ("Steps", "Hospital stay", "Income"):
        steps = [n * 7919 % 100003 + 100000 for n in range(60)]
        found = csv(tmp_path, table(f"{name},Age,Diagnosis", steps, AGES, ILL)).load(1)
        assert found.input_shape == (2,)


@pytest.mark.parametrize("mark", ["-", "n.a.", "k.A.", "unknown"])
def test_marks_for_missing_numbers_are_empty_cells(tmp_path, mark):
    for unit in ("", " kg"):
        ages = [f"{n + 20}{unit}" for n in range(19)] + [mark]
        found = csv(tmp_path, table("Weight,Diagnosis", ages, ILL)).load(1)
        assert found.source.endswith(
            f"read as empty cells: 3 with '{mark}'; left out: 3 samples with empty cells"
        )
    assert mark in csv(tmp_path, table("Age,label", AGES, [mark, "x"])).load(1).labels


def test_all_columns_that_assign_samples_are_in_one_message(tmp_path):
    text = table(
        "Hospital,Age,Note,fold,label", ["Mayo", "Barts", "Lund"], AGES, "xy", [1, 2, 3], ILL
    )
    with pytest.raises(UsageError) as caught:
        csv(tmp_path, text, drop=("Note",)).load(1)
    assert str(caught.value) == (
        f"{tmp_path / 'set.csv'}: column 1 (Hospital) names the hospital of a sample, column 4 "
        '(fold) names the cross-validation fold of a sample; set data.drop = ["Note", 1, 4] to leave '
        "them out, or data.keep = [1, 4] to use them as features, or data.owner = 1 with data.partition = "
        "'natural' to give each owner a node"
    )


@pytest.mark.parametrize("cells", [["36,7"] * 9 + ["36.8"], ["36,7", "36.8"]])
def test_mixed_decimal_marks_are_named_with_their_line(tmp_path, cells):
    with pytest.raises(
        UsageError,
        match=r"line \d+, column 2 \(Temp\): decimal points and commas are mixed; '36,7'",
    ):
        csv(tmp_path, table("Age;Temp;label", AGES, cells, ILL, separator=";")).load(1)


def test_the_names_of_many_features_are_shortened(tmp_path):
    names = [f"f{n}" for n in range(30)]
    found = csv(tmp_path, table(",".join([*names, "label"]), *[AGES] * 30, ILL)).load(1)
    assert found.source.endswith("f10, f11 and 18 more columns")


def test_large_numbers_such_as_timestamps_keep_their_precision(tmp_path):
    rows = [(n * 0.5, n % 3, n // 30) for n in range(60)]
    late, early = (
        csv(tmp_path, "".join(f"{start + a},{b},{c}\n" for a, b, c in rows)).load(1)
        for start in (1766400000, 0)
    )
    assert np.array_equal(late.train_x, early.train_x) and np.array_equal(late.mean, early.mean)
    x = np.array(rows)[:, :2] + [1766400000, 0]
    for stored, step in ((x, 0.5), (np.arange(60)[:, None].astype(np.int32) + 1766400000, 1)):
        packed = npz(tmp_path, x=stored, y=np.arange(60) // 30).load(1)
        assert sorted({*packed.train_x[:, 0], *packed.test_x[:, 0]}) == [
            n * step for n in range(60)
        ]


def test_ambiguous_csv_files_are_rejected_with_the_option_that_decides(tmp_path):
    doubtful = "1.234;1;a\n5.678;2;b\n"
    with pytest.raises(
        UsageError,
        match=r"data\.decimal = '' is not allowed: the decimal mark is ambiguous: '(1\.234|5\.678)'.*; use '\.' or ','",
    ):
        csv(tmp_path, doubtful).load(1)
    assert [
        csv(tmp_path, doubtful, decimal=mark).load(1).train_x.max() > 1000 for mark in ".,"
    ] == [False, True]
    with pytest.raises(
        UsageError,
        match=r"data\.label = '' is not allowed: .*'class' and 'target' could each be the label column",
    ):
        csv(tmp_path, "class,a,target\n1,2,0\n0,4,1\n").load(1)
    with pytest.raises(
        UsageError,
        match=r"data\.label = '' is not allowed: .*the labels could be in column 1 or column 3",
    ):
        csv(tmp_path, "p,1,x\ne,2,y\n" * 6).load(1)
    with pytest.raises(
        UsageError,
        match=r"data\.label = 2 is not allowed: it is ambiguous: column 2 is called '1'.* name in quotes",
    ):
        csv(tmp_path, "0,1,2,3\n1.5,2,0,1\n0,4.5,1,1\n", label=2, drop=("3",)).load(1)


@pytest.mark.parametrize("seed", range(60))
def test_a_table_is_read_with_any_separator_quotes_and_encoding(tmp_path, seed):
    assert Written(seed).complaint(tmp_path) == ""


@pytest.mark.parametrize("seed", range(60))
def test_a_table_is_read_with_units_titles_and_empty_columns(tmp_path, seed):
    assert Written(seed, plain=False).complaint(tmp_path) == ""


@pytest.mark.slow
@given(
    st.lists(
        st.lists(st.sampled_from(CELLS) | st.text(max_size=5), min_size=1, max_size=5), max_size=12
    ),
    st.sampled_from(",;\t| "),
)
def test_any_table_gives_finite_samples_or_is_rejected(tmp_path_factory, lines, separator):
    content = "\n".join(separator.join(line) for line in lines).encode(errors="replace")
    assert complaint_about(tmp_path_factory.getbasetemp(), content) == ""


@pytest.mark.parametrize("seed", range(100))
def test_a_table_of_a_few_arbitrary_cells_gives_finite_samples_or_is_rejected(tmp_path, seed):
    assert complaint_about(tmp_path, arbitrary(random.Random(seed))) == ""


def test_class_names_are_sorted(tmp_path):
    found = csv(tmp_path, "1,2,10\n3,4,9\n5,6,-1\n").load(1)
    assert found.labels == ("-1", "9", "10") and rows_of(found) == [
        (1.0, 2.0, 2),
        (3.0, 4.0, 1),
        (5.0, 6.0, 0),
    ]


def test_points_in_dates_do_not_affect_decimal_points(tmp_path):
    rows = "".join(f"{n + 1:02}.02.2024,{n + 1}.234,{'ab'[n % 2]}\n" for n in range(20))
    found = csv(tmp_path, f"day,x,kind\n{rows}", drop=("day",)).load(1)
    assert rows_of(found) == [(float(np.float32(n + 1.234)), n % 2) for n in range(20)]


def test_a_column_of_times_is_not_mistaken_for_the_libsvm_format(tmp_path):
    rows = "".join(f"{'ab'[n % 2]},{n}.5,2024-02-01 10:{n:02}\n" for n in range(20))
    assert rows_of(csv(tmp_path, f"label,x,when\n{rows}", drop=("when",)).load(1)) == [
        (n + 0.5, n % 2) for n in range(20)
    ]


def test_a_column_that_is_empty_at_first_is_a_feature(tmp_path):
    rows = "".join(f"{n}.5,{n % 7 if n >= 220 else ''},{'ab'[n % 2]}\n" for n in range(600))
    found = csv(tmp_path, f"a,late,kind\n{rows}").load(1)
    assert rows_of(found) == [(n + 0.5, n % 7, n % 2) for n in range(220, 600)]
    assert found.source.endswith("left out: 220 samples with empty cells")


def test_numbers_in_python_syntax_are_text(tmp_path):
    found = csv(tmp_path, "a,b,cell\n" + "1,2,1_10\n3,4,11_0\n" * 3).load(1)
    assert found.labels == ("11_0", "1_10")
    for slip in ("1_2", "10²"):
        with pytest.raises(UsageError, match=rf"line 32, column 1 \(a\): '{slip}' is not a number"):
            csv(
                tmp_path,
                "a,kind\n" + "".join(f"{n},{'xy'[n % 2]}\n" for n in range(30)) + f"{slip},x\n",
            ).load(1)


# Messages.


IRISES = "width,species\n" + "1.5,setosa\n4.5,virginica\n5.5,virginica\n" * 8
SAID = (
    "csv: 24 samples of 1 feature, 2 classes: 0 = setosa (8), 1 = virginica (16); label: column 2 "
    "(species); features: width"
)


def test_runs_dry_runs_and_info_say_what_was_read(tmp_path, capsys):
    csv(tmp_path, IRISES)
    given = [
        "--set",
        f"data.file={tmp_path / 'set.csv'}",
        "--set",
        "run.nodes=4",
        "--set",
        "run.cycles=1",
    ]
    assert dispatch.main(["run", *given, "--dry-run"]) == 0
    shown = capsys.readouterr().out
    assert (
        shown.splitlines()[-2] == f"# data: {SAID}"
        and tomllib.loads(shown)["data"]["dataset"] == "csv"
    )
    assert dispatch.main(["run", *given, "-o", str(tmp_path / "out.h5")]) == 0
    assert capsys.readouterr().err.count(f"healmpi: data: {SAID}\n") == 1
    assert dispatch.main(["info", str(tmp_path / "out.h5")]) == 0
    assert f"data: {SAID}" in " ".join(capsys.readouterr().out.split())
    with h5py.File(tmp_path / "out.h5") as file:
        assert json.loads(file["provenance"].attrs["class_names"]) == ["setosa", "virginica"]


def test_a_suite_says_once_what_all_its_experiments_read(tmp_path, capsys):
    csv(tmp_path, IRISES.replace("setosa", "sylvestris"))
    (tmp_path / "s.toml").write_text(
        '[base.data]\nfile = "set.csv"\n[base.run]\nnodes = 4\ncycles = 1\n[axes]\nseed = [1, 2]\n'
    )
    assert dispatch.main(["suite", str(tmp_path / "s.toml"), "-o", str(tmp_path / "out")]) == 0
    assert capsys.readouterr().err.count("data: csv: 24 samples") == 1


def test_a_dry_run_rejects_invalid_data_and_accepts_missing_files(tmp_path, capsys):
    assert dispatch.main(["run", "--dry-run", "--set", f"data.file={tmp_path / 'later.csv'}"]) == 0
    assert "# data: not read: data.file = " in capsys.readouterr().out
    csv(tmp_path, "1\n2\n")
    assert dispatch.main(["run", "--dry-run", "--set", f"data.file={tmp_path / 'set.csv'}"]) == 2
    assert "line 1 has one column" in capsys.readouterr().err


# All kinds of files.


@pytest.mark.parametrize("kind", [Npz, Csv])
def test_a_missing_file_is_named_and_has_no_samples(tmp_path, kind):
    for name in ("", str(tmp_path / "nothing"), str(tmp_path)):
        data = kind(kind.Settings(file=name))
        assert data.samples() == 0
        with pytest.raises(
            UsageError, match=rf"data\.file = '{name}' is not allowed: expected an existing file"
        ):
            data.load(1)


def test_a_tilde_means_the_home_folder(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    npz(tmp_path, x=ones(20, 2), y=LABELS)
    csv(tmp_path, "1,0\n2,1\n")
    assert len(load(Npz, 1, file="~/set.npz").train_y) == 18
    assert len(load(Csv, 1, file="~/set.csv").train_y) == 1
