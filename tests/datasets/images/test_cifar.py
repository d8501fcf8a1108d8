"""The binary files of CIFAR-10 and CIFAR-100, laid out as their web page describes."""

from __future__ import annotations

import numpy as np
import pytest
from support.datasets.image_files import cifar, configured, loaded, stripes

from healmpi.datasets import lazy_rows
from healmpi.runs.preparation import preview
from healmpi.settings import UsageError

X, Y = stripes(12)


def ten(folder):
    for name, rows in (("data_batch_1", [0, 1, 2, 3]), ("data_batch_2", [4, 5, 6, 7])):
        cifar(folder / f"{name}.bin", X[rows], Y[rows])
    cifar(folder / "test_batch.bin", X[8:], Y[8:])


@pytest.mark.parametrize("is_mapped", [False, True])
def test_cifar_10_is_read_with_the_names_of_its_classes(tmp_path, monkeypatch, is_mapped):
    monkeypatch.setattr(lazy_rows, "LEAST_MAPPED_BYTES", 0 if is_mapped else 10**9)
    ten(folder := tmp_path / "cifar-10-batches-bin")
    (folder / "batches.meta.txt").write_text("\n".join("abcdefghij") + "\n\n")
    data = loaded(f"data.folder={tmp_path}")
    assert data.is_lazy == is_mapped and data.labels == tuple("abcdefghij")
    np.testing.assert_equal([data.train_x[:], data.train_y], [X[:8], Y[:8]])
    np.testing.assert_equal([data.test_x[:], data.test_y], [X[8:], Y[8:]])
    np.testing.assert_allclose([data.mean, data.std], [X[:8].mean(), X[:8].std()], rtol=1e-6)
    # After the label come 1024 red and 1024 green values, row by row.
    assert data.train_x[0][1, 2, 3] == (folder / "data_batch_1.bin").read_bytes()[1 + 1024 + 67]
    assert configured(f"data.folder={folder}").model.name == "cnn"


def test_cifar_100_has_fine_and_coarse_classes(tmp_path):
    for name in ("train.bin", "test.bin"):
        cifar(tmp_path / name, X, Y + 18, Y + 98)
    fine = loaded(f"data.folder={tmp_path}")
    assert fine.classes == 100 and np.array_equal(fine.train_y, Y + 98)
    (tmp_path / "coarse_label_names.txt").write_text("".join(f"c{n}\n" for n in range(20)))
    coarse = loaded(f"data.folder={tmp_path}", "data.cifar_labels=coarse")
    assert [coarse.labels[one] for one in coarse.test_y[:2]] == ["c18", "c19"]
    assert np.array_equal(coarse.train_x, X)


def test_files_of_tokens_with_the_same_names_are_not_cifar(tmp_path):
    for name in ("train.bin", "test.bin"):
        (tmp_path / name).write_bytes(bytes(6000))
    assert configured(f"data.folder={tmp_path}").data.dataset == "tokens"


@pytest.mark.parametrize(
    ("name", "content", "reason"),
    [
        ("data_batch_2.bin", bytes(3000), r"3073 bytes in data_batch_2\.bin .*size 3000"),
        ("test_batch.bin", b"\x0a" * 3073, r"classes below 10 in test_batch\.bin; record 1 has 10"),
        ("test_batch.bin", None, r"expected test_batch\.bin beside"),
        ("batches.meta.txt", b"a\nb\n", "the names of 10 classes .*; it has 2"),
    ],
    ids=["cut", "class", "missing", "names"],
)
def test_damaged_files_are_refused(tmp_path, name, content, reason):
    ten(tmp_path)
    (tmp_path / name).write_bytes(content) if content else (tmp_path / name).unlink()
    with pytest.raises(UsageError, match=reason):
        preview(configured(f"data.folder={tmp_path}"))


def test_cifar_10_has_no_coarse_classes(tmp_path):
    ten(tmp_path)
    with pytest.raises(UsageError, match=r"data\.cifar_labels = 'coarse' .* CIFAR-10 has no other"):
        loaded(f"data.folder={tmp_path}", "data.cifar_labels=coarse")


@pytest.mark.parametrize(("names", "size"), [("data_batch_1", 10), ("train test meta", 100)])
def test_pickles_are_not_loaded_and_the_binary_version_beside_them_is(tmp_path, names, size):
    for name in names.split():
        (tmp_path / name).write_text(f"cos\nmkdir\n(V{tmp_path / 'loaded'}\ntR.")
    with pytest.raises(UsageError, match=rf"Python version.*/cifar-{size}-binary\.tar\.gz and unp"):
        preview(configured(f"data.folder={tmp_path}"))
    ten(tmp_path / "cifar-10-batches-bin")
    assert len(loaded(f"data.folder={tmp_path}").train_y) == 8
    assert not (tmp_path / "loaded").exists()
