"""Samples that repeat by their nature are not refused, and ranks compare them without sending any."""

import numpy as np
import pytest
from support.datasets.fake_ranks import Folder
from support.datasets.image_files import loaded

from healmpi.datasets.formats.arrays import Npz
from healmpi.transport import plain

_rng = np.random.default_rng(0)
PARTIES = _rng.integers(2, size=2000)
VOTES = PARTIES[:, None] ^ (_rng.random((2000, 16)) < 0.05)
AGES = _rng.integers(18, 80, 2000)
PATIENTS = np.column_stack([AGES, AGES**2, np.log(AGES), _rng.integers(2, size=2000)])
X = _rng.normal(size=(600, 8)).astype(np.float32)
Y = _rng.integers(2, size=600)

DEPENDENT = {"votes": (VOTES, PARTIES), "derived columns": (PATIENTS, AGES > 50)}


def with_test_part(folder, x, y):
    np.savez(folder / "a.npz", x_train=x[400:], y_train=y[400:], x_test=x[:400], y_test=y[:400])
    return loaded(f"data.file={folder / 'a.npz'}")


def two_owners(folder, tested):
    """Bonn and Ulm have the samples from 100 on. tested: the rows of the public test file."""
    (folder / "all").mkdir()
    np.savez(folder / "all" / "Bonn.npz", x=X[100:350], y=Y[100:350])
    np.savez(folder / "all" / "Ulm.npz", x=X[350:], y=Y[350:])
    np.savez(folder / "public.npz", x=X[tested], y=Y[tested])
    return Folder(Npz, folder / "all", test_file=str(folder / "public.npz"))


@pytest.mark.parametrize("kind", DEPENDENT)
def test_features_that_depend_on_each_other_may_repeat(tmp_path, kind):
    x, y = DEPENDENT[kind]
    data = with_test_part(tmp_path, x, y)
    assert (data.sizes, data.notes) == ((1600, 400), ())
    np.savez(tmp_path / "b.npz", x=x, y=y)
    assert loaded(f"data.file={tmp_path / 'b.npz'}").sizes == (1800, 200)


@pytest.mark.parametrize(
    ("tested", "words"),
    [
        (slice(100, 350), "Bonn: the test samples are the training samples"),
        (slice(100, 200), "test samples overlap training samples of Bonn"),
    ],
)
def test_an_owners_samples_are_refused_as_the_test_file_and_stay_on_its_rank(
    tmp_path, tested, words
):
    folder = two_owners(tmp_path, tested)
    sent = []
    assert all(words in str(error) for error in folder.local([0, 1], sent=sent))
    packed = b"".join(map(plain.pack, sent))
    for value in X[100:].ravel():
        assert value.tobytes() not in packed
        assert np.float64(value).tobytes() not in packed
