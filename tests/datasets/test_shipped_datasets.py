"""Embedded, synthetic and MNIST data are read and split correctly; invalid files are rejected."""

from __future__ import annotations

import gzip
import subprocess
import sys

import numpy as np
import pytest
from support.datasets.image_files import idx_arrays, idx_bytes

import healmpi.datasets
from healmpi.datasets.data import Data, Dataset, dataset
from healmpi.datasets.formats.mnist import FashionMnist, Mnist, Mnist10k
from healmpi.datasets.formats.spambase import Spambase
from healmpi.datasets.formats.synthetic import Synthetic
from healmpi.datasets.images.idx import IDX_NAMES
from healmpi.plugins.finding import discover
from healmpi.settings import UsageError


def load(kind: type[Data], seed: int, **options: object) -> Dataset:
    return kind(kind.Settings(**options)).load(seed)


def write_folder(folder, packed: bool, arrays: dict[str, np.ndarray] | None = None) -> Mnist:
    for name, array in (arrays or idx_arrays()).items():
        if packed:
            (folder / f"{name}.gz").write_bytes(gzip.compress(idx_bytes(array)))
        else:
            (folder / name).write_bytes(idx_bytes(array))
    return Mnist(Mnist.Settings(folder=str(folder)))


def test_spambase_has_4597_mails_of_57_features_standardised_by_the_training_part():
    spam = load(Spambase, 1)
    assert (spam.train_x.shape, spam.test_x.shape) == ((4137, 57), (460, 57))
    assert (spam.train_x.dtype, spam.train_y.dtype, spam.input_shape, spam.classes) == (
        np.float32,
        np.int64,
        (57,),
        2,
    )
    scaled = spam.scaled(spam.train_x).astype(np.float64)
    assert np.allclose(scaled.mean(axis=0), 0, atol=1e-3)
    assert np.allclose(scaled.std(axis=0), 1, atol=1e-3)
    assert 0.35 < np.mean(np.concatenate([spam.train_y, spam.test_y])) < 0.45


def test_mnist10k_keeps_bytes_and_scales_the_rows_it_is_given():
    digits = load(Mnist10k, 1)
    assert (digits.train_x.shape, digits.test_x.shape) == ((9000, 28, 28), (1000, 28, 28))
    assert (digits.train_x.dtype, digits.train_y.dtype, digits.input_shape, digits.classes) == (
        np.uint8,
        np.int64,
        (1, 28, 28),
        10,
    )
    assert set(digits.train_y) == set(range(10))
    scaled = digits.scaled(digits.train_x[:3000])
    assert (scaled.shape, scaled.dtype) == ((3000, 1, 28, 28), np.float32)
    assert abs(scaled.mean()) < 0.05 and abs(scaled.std() - 1) < 0.05
    assert digits.mean == pytest.approx(digits.train_x.mean(), rel=1e-5)
    assert digits.std == pytest.approx(digits.train_x.std(), rel=1e-5)


def test_the_split_depends_only_on_the_seed():
    one, same, other = (load(Spambase, seed) for seed in (1, 1, 2))
    assert np.array_equal(one.test_x, same.test_x)
    assert not np.array_equal(one.test_x, other.test_x)


@pytest.mark.parametrize(
    ("samples", "fraction", "held_back"), [(4, 0.9, 3), (4, 0.01, 1), (200, 0.25, 50)]
)
def test_neither_part_of_a_split_is_empty(samples, fraction, held_back):
    blobs = load(Synthetic, 1, samples=samples, test_fraction=fraction)
    assert (len(blobs.test_y), len(blobs.train_y)) == (held_back, samples - held_back)


def test_synthetic_blobs_lie_around_their_centres():
    blobs = load(Synthetic, 4, samples=3000, features=7, classes=3, noise=0.01)
    assert (blobs.input_shape, blobs.classes, blobs.train_x.dtype) == ((7,), 3, np.float32)
    for label in range(3):
        assert blobs.train_x[blobs.train_y == label].std(axis=0) == pytest.approx(
            np.full(7, 0.01), rel=0.2
        )
    assert sorted(np.bincount(np.concatenate([blobs.train_y, blobs.test_y]))) == [1000, 1000, 1000]


def test_a_constant_feature_is_scaled_to_zero_and_not_to_nan():
    blobs = load(Synthetic, 1, samples=50, features=2, classes=50, noise=0.0)
    constant = np.ones((9, 2), np.float32)
    made = dataset("made", constant, blobs.train_y[:9], constant, blobs.train_y[:9], 50)
    assert np.array_equal(made.scaled(constant), np.zeros((9, 2), np.float32))


@pytest.mark.parametrize("packed", [True, False])
def test_the_four_idx_files_are_read_packed_or_plain(tmp_path, packed):
    arrays = idx_arrays()
    digits = write_folder(tmp_path, packed, arrays).load(1)
    for name, found in zip(
        IDX_NAMES, (digits.train_x, digits.train_y, digits.test_x, digits.test_y), strict=True
    ):
        assert np.array_equal(found, arrays[name]), name
    assert (digits.name, digits.input_shape, digits.train_x.dtype, digits.test_y.dtype) == (
        "mnist",
        (1, 28, 28),
        np.uint8,
        np.int64,
    )


@pytest.mark.parametrize("place", ["", "raw", "MNIST/raw", "mnist"])
def test_the_four_idx_files_are_read_under_both_of_their_names_and_where_torchvision_puts_them(
    tmp_path, place
):
    arrays, folder = idx_arrays(), tmp_path / place
    folder.mkdir(parents=True, exist_ok=True)
    for number, (name, array) in enumerate(arrays.items()):
        spelling = name.replace("-idx", ".idx") if number % 2 == 0 else name
        packed = number in (1, 2)
        (folder / f"{spelling}{'.gz' if packed else ''}").write_bytes(
            gzip.compress(idx_bytes(array)) if packed else idx_bytes(array)
        )
    digits = load(Mnist, 1, folder=str(tmp_path))
    assert np.array_equal(digits.train_x, arrays[IDX_NAMES[0]]) and np.array_equal(
        digits.test_y, arrays[IDX_NAMES[3]]
    )


def test_a_part_of_the_training_samples_consists_of_the_first_ones(tmp_path):
    write_folder(tmp_path, True)
    whole, part = (load(Mnist, 1, folder=str(tmp_path), train_samples=count) for count in (0, 7))
    assert (
        len(part.train_y) == 7
        and np.array_equal(part.train_x, whole.train_x[:7])
        and np.array_equal(part.test_x, whole.test_x)
    )
    with pytest.raises(UsageError, match=r"data\.train_samples = 41 .*at most 40"):
        load(Mnist, 1, folder=str(tmp_path), train_samples=41)


def test_a_folder_of_fashion_mnist_is_not_mistaken_for_mnist(tmp_path):
    folder = tmp_path / "FashionMNIST" / "raw"
    folder.mkdir(parents=True)
    write_folder(folder, True)
    assert len(load(FashionMnist, 1, folder=str(tmp_path)).train_y) == 40
    with pytest.raises(UsageError, match=r"directly or in MNIST/raw"):
        load(Mnist, 1, folder=str(tmp_path))


@pytest.mark.parametrize(
    ("digits", "clothes"),
    [("MNIST/raw", "FashionMNIST/raw"), ("mnist", "fashion-mnist"), ("", "fashion-mnist")],
)
def test_one_folder_holds_mnist_and_fashion_mnist(tmp_path, digits, clothes):
    for place in (digits, clothes):
        (tmp_path / place).mkdir(parents=True, exist_ok=True)
        write_folder(tmp_path / place, True)
    for kind, place in ((Mnist, digits), (FashionMnist, clothes)):
        files = kind(kind.Settings(folder=str(tmp_path))).files()
        assert files == tuple(tmp_path / place / f"{name}.gz" for name in IDX_NAMES)


def test_a_folder_without_the_idx_files_is_rejected(tmp_path):
    with pytest.raises(UsageError, match="a folder that contains train-images-idx3-ubyte"):
        load(Mnist, 1, folder=str(tmp_path))


def test_an_empty_folder_option_means_the_folder_of_the_debian_package(tmp_path, monkeypatch):
    write_folder(tmp_path, True)
    monkeypatch.setattr(FashionMnist, "debian_folder", str(tmp_path))
    assert len(load(FashionMnist, 1).train_y) == 40


@pytest.mark.parametrize("kind", [Mnist, FashionMnist])
def test_a_missing_debian_folder_says_what_to_install(tmp_path, monkeypatch, kind):
    monkeypatch.setattr(kind, "debian_folder", str(tmp_path / "nothing"))
    with pytest.raises(UsageError, match=r"data\.folder.*dataset-fashion-mnist"):
        load(kind, 1)


def test_a_folder_that_does_not_exist_or_lacks_a_file_is_named(tmp_path):
    with pytest.raises(UsageError, match=r"data\.folder = .*nothing.*existing folder"):
        load(Mnist, 1, folder=str(tmp_path / "nothing"))
    digits = write_folder(tmp_path, True)
    (tmp_path / f"{IDX_NAMES[3]}.gz").unlink()
    with pytest.raises(UsageError, match=IDX_NAMES[3]):
        digits.load(1)


def test_files_with_different_counts_are_rejected(tmp_path):
    arrays = idx_arrays()
    arrays[IDX_NAMES[1]] = arrays[IDX_NAMES[1]][:-1]
    with pytest.raises(UsageError, match=rf"{IDX_NAMES[1]}.*expected 40 labels .*, not 39"):
        write_folder(tmp_path, False, arrays).load(1)


def test_test_images_of_another_size_are_rejected(tmp_path):
    arrays = idx_arrays()
    arrays[IDX_NAMES[2]] = arrays[IDX_NAMES[2]][:, :20]
    with pytest.raises(UsageError, match=rf"{IDX_NAMES[2]}.*\(28, 28\).*\(20, 28\)"):
        write_folder(tmp_path, False, arrays).load(1)


def test_a_label_above_nine_is_rejected(tmp_path):
    arrays = idx_arrays()
    arrays[IDX_NAMES[3]][4] = 10
    with pytest.raises(UsageError, match=rf"{IDX_NAMES[3]}.*not 10"):
        write_folder(tmp_path, False, arrays).load(1)


def test_an_empty_data_set_is_rejected(tmp_path):
    with pytest.raises(UsageError, match=rf"{IDX_NAMES[0]}.*at least one"):
        write_folder(tmp_path, False, idx_arrays(train=0)).load(1)


WHOLE = idx_bytes(idx_arrays()[IDX_NAMES[0]])
MALFORMED = {
    "empty": (b"", "not with nothing"),
    "wrong magic": (b"\x00\x00\x0d\x03" + WHOLE[4:], "not with 00000d03"),
    "labels in the place of images": (idx_bytes(np.zeros(5)), "not with 00000801"),
    "no sizes": (WHOLE[:9], "header of 16 bytes"),
    "truncated": (WHOLE[:-1], "bytes after the header"),
    "too long": (WHOLE + b"!", "bytes after the header"),
}


@pytest.mark.parametrize("packed", [True, False])
@pytest.mark.parametrize(("content", "text"), MALFORMED.values(), ids=MALFORMED)
def test_a_malformed_idx_file_is_rejected_by_name(tmp_path, content, text, packed):
    digits = write_folder(tmp_path, packed)
    name = IDX_NAMES[0] + (".gz" if packed else "")
    (tmp_path / name).write_bytes(gzip.compress(content) if packed else content)
    with pytest.raises(UsageError, match=rf"{name}.*{text}"):
        digits.load(1)


DAMAGE = {
    "cut short": lambda data: data[:-9],
    "not packed": lambda data: b"no gzip at all",
    "overwritten": lambda data: data[:200] + b"\xff" * 50 + data[250:],
}


@pytest.mark.parametrize("damage", DAMAGE.values(), ids=DAMAGE)
def test_a_damaged_gzip_file_is_rejected_by_name(tmp_path, damage):
    digits = write_folder(tmp_path, True)
    path = tmp_path / f"{IDX_NAMES[0]}.gz"
    path.write_bytes(damage(path.read_bytes()))
    with pytest.raises(
        UsageError, match=rf"{IDX_NAMES[0]}\.gz.*(a readable, complete|an idx) file"
    ):
        digits.load(1)


def test_a_tilde_means_the_home_folder(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    write_folder(tmp_path, True)
    assert len(load(Mnist, 1, folder="~").train_y) == 40


# The catalogue.


def test_the_shipped_data_sets_declare_their_size_and_default_model():
    found = discover(healmpi.datasets, Data)
    said = {
        name: (kind(kind.Settings()).samples(), kind.images, kind.model)
        for name, kind in found.items()
    }
    assert said == {
        "cifar": (50_000, True, "cnn"),
        "csv": (0, False, "mlp"),
        "fashion-mnist": (60_000, True, "lenet5"),
        "huggingface": (10_000, True, "mlp"),
        "images": (0, True, "cnn"),
        "leaf": (10_000, True, "mlp"),
        "mnist": (60_000, True, "lenet5"),
        "mnist10k": (9_000, True, "lenet5"),
        "npz": (0, True, "mlp"),
        "shakespeare": (27_031, False, "gpt"),
        "spambase": (4_100, False, "logistic"),
        "synthetic": (2_000, False, "mlp"),
        "table": (0, True, "mlp"),
        "text": (0, False, "gpt"),
        "tokens": (0, False, "gpt"),
    }


def test_data_and_partitions_can_be_used_without_torch():
    code = """if True:
        import sys, healmpi.datasets, healmpi.learning.models, healmpi.learning.learners.kinds, healmpi.datasets.partition
        from healmpi.plugins.finding import discover
        assert discover(healmpi.datasets, healmpi.datasets.data.Data)
        from healmpi.learning.model import Model
        assert discover(healmpi.learning.models, Model)
        sys.exit("torch" in sys.modules)"""
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
