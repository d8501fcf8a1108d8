"""Arrays that the ranks read with `data.local` equal those of a process that reads all files."""

from __future__ import annotations

import zipfile

import numpy as np
import pytest
from support.datasets.fake_ranks import Folder

from healmpi.config.configuration import Config
from healmpi.datasets.formats.arrays import FileReader, Npz
from healmpi.learning.tasks.regression import Regression
from healmpi.runs import preparation
from healmpi.settings import UsageError

NAMES = "Bonn", "Jena", "Ulm"


def written(path, **files):
    (folder := path / "all").mkdir()
    for name, arrays in files.items():
        np.savez(folder / f"{name.replace('_', '-')}.npz", **arrays)
    return folder


def arrays(rng, count, labels=(0, 1, 2), shape=(4,)):
    return {"x": rng.normal(3, 2, (count, *shape)), "y": rng.choice(labels, count)}


@pytest.mark.parametrize("seed", range(12))
def test_random_arrays_on_random_ranks_equal_the_shared_ones(tmp_path, seed):
    rng = np.random.default_rng(seed)
    kind, parts = seed % 4, ("own", "drawn", "public")[seed % 3]

    def some():
        count = int(rng.integers(8, 50))
        found = arrays(rng, count, ["a", "bb", "ccc", "dddd"][int(rng.integers(2)) :])
        if kind == 1:
            found["x"] = rng.integers(0, 256, (count, 5, 5), np.uint8)
        elif kind == 2:
            found["x"][:, 0] += 1.7e9
        elif kind == 3:
            found["y"] = rng.normal(50, 9, (count, 2))
        return found

    ends = ("_train", "_test") if parts == "own" else ("",)
    path = written(tmp_path, **{name + end: some() for name in NAMES for end in ends})
    np.savez(tmp_path / "public.npz", **some())
    options = {"test_file": str(tmp_path / "public.npz")} if parts == "public" else {}
    task = Regression(Regression.Settings()) if kind == 3 else None
    folder = Folder(Npz, path, task, validation=0.25 * (seed > 5), seed=seed, **options)
    whole = folder.assert_agrees(rng.integers(0, 3, 3).tolist(), ranks=3)
    assert np.any(whole.origin) == (kind == 2)


def test_an_owner_with_other_arrays_is_named(tmp_path):
    rng = np.random.default_rng(0)
    path = written(tmp_path, Bonn=arrays(rng, 20), Ulm=arrays(rng, 20, shape=(5,)))
    assert "those in Ulm.npz differ from those in Bonn.npz" in Folder(Npz, path).refusal([0, 1])


def test_owners_that_spell_their_labels_differently_are_named(tmp_path):
    rng = np.random.default_rng(0)
    path = written(tmp_path, Bonn=arrays(rng, 20, ["no", "yes"]), Ulm=arrays(rng, 20, ["n", "y"]))
    message = Folder(Npz, path).refusal([0, 1])
    assert "the samples of Ulm have 'n', 'y'" in message
    assert "the samples of Bonn have 'no', 'yes'" in message


def test_windows_of_a_series_are_not_split_at_random(tmp_path):
    rng = np.random.default_rng(0)
    series = np.lib.stride_tricks.sliding_window_view(rng.normal(size=300), 12)
    windows = {"x": series, "y": rng.integers(0, 2, len(series))}
    path = written(tmp_path, Bonn=arrays(rng, 50, shape=(12,)), Ulm=windows)
    assert "samples of Ulm are overlapping windows" in Folder(Npz, path).refusal([0, 1])


def test_a_test_file_makes_all_other_samples_training_samples(tmp_path):
    rng = np.random.default_rng(0)
    train, test = arrays(rng, 30), arrays(rng, 9)
    np.savez(tmp_path / "a.npz", **train, site=np.arange(30) % 2)
    np.savez(tmp_path / "b.npz", x_test=test["x"], y_test=test["y"])
    files = {"file": str(tmp_path / "a.npz"), "test_file": str(tmp_path / "b.npz")}
    for owner, names in (("site", ("0", "1")), ("", ())):
        reader = Npz(Npz.Settings(**files, owner=owner))
        data = reader.load(0)
        assert (data.train_y.tolist(), data.owner_names) == (train["y"].tolist(), names)
        assert np.array_equal(data.test_x, test["x"].astype(np.float32))
        assert [path.name for path in reader.files()] == ["a.npz", "b.npz"]


def test_a_test_file_is_refused_beside_a_test_part(tmp_path):
    rng = np.random.default_rng(0)
    path = written(tmp_path, train=arrays(rng, 20), test=arrays(rng, 20))
    np.savez(tmp_path / "b.npz", **arrays(rng, 9))
    with pytest.raises(UsageError, match=r"already has a test part, test\.npz"):
        Npz(Npz.Settings(folder=str(path), test_file=str(tmp_path / "b.npz"))).load(0)


class Lines(FileReader):
    endings = (".lines",)

    def arrays(self, path):
        table = np.loadtxt(path)
        return {"x": table[:, 1:], "y": table[:, 0]}


def test_a_custom_reader_of_files_can_be_local(tmp_path):
    rng = np.random.default_rng(0)
    (tmp_path / "all").mkdir()
    for name, labels in zip(NAMES, ([0, 1], [1], [1, 2]), strict=True):
        own = arrays(rng, 20, labels)
        np.savetxt(tmp_path / "all" / f"{name}.lines", np.column_stack([own["y"], own["x"]]))
    assert Folder(Lines, tmp_path / "all").assert_agrees([1, 0, 1]).labels == ("0", "1", "2")


def test_the_npy_files_of_an_owner_are_one_node_and_all_have_a_digest(tmp_path):
    rng = np.random.default_rng(0)
    for name in NAMES:
        for what, array in arrays(rng, 20).items():
            np.save(tmp_path / f"{name}_{what}.npy", array)
    config = Config.from_table({"data": {"local": True, "folder": str(tmp_path)}}).resolve()
    assert (config.run.nodes, len(config.chosen.local.digests)) == (3, 6)
    data = preparation.load(config.chosen, 0)
    assert (data.owner_names, data.sizes) == (NAMES, (54, 6))


@pytest.mark.parametrize("flaw", ["feature", "label", "no array"])
def test_no_refusal_quotes_a_cell(tmp_path, flaw):
    (tmp_path / "all").mkdir()
    x = np.random.default_rng(0).normal(size=(30, 2))
    y = np.arange(30) % 2.0
    np.savez(tmp_path / "all" / "Bonn.npz", x=x, y=y)
    x[3, 1] = 4711e50 if flaw == "feature" else 0
    y[3] = 0.4711 if flaw == "label" else 0
    np.savez(tmp_path / "all" / "Ulm.npz", x=x, y=y)
    if flaw == "no array":
        with zipfile.ZipFile(tmp_path / "all" / "Ulm.npz", "w") as archive:
            archive.writestr("x.npy", "4711,4711,4711")
            archive.writestr("y.npy", "4711,4711,4711")
    message = Folder(Npz, tmp_path / "all").refusal([0, 1])
    assert "711" not in message.replace(str(tmp_path), "")
