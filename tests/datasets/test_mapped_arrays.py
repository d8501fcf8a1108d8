"""Large arrays stay on disk, and give the bits that they give in memory."""

import tracemalloc

import numpy as np
import pytest
from support.learning import tiny_models
from support.results.compare import assert_same
from support.runs.simulate import bits, simulate

from healmpi.config.configuration import Config
from healmpi.datasets import lazy_rows, scaling
from healmpi.datasets.lazy_rows import FixedRows
from healmpi.learning.learners import learner
from healmpi.runs.preparation import load, without_clock
from healmpi.settings import UsageError

SHORT = ["run.algorithm=federated", "run.nodes=4", "run.cycles=2", "learner.batch_size=8"]
GPT = ["task.name=next-token", "model.name=gpt", "model.layers=1", "model.width=8", "model.heads=2"]

_rng = np.random.default_rng(0)
X = _rng.normal(size=(120, 6))
Y = (X[:, 0] > 0).astype(int)
IMAGES = _rng.integers(256, size=(120, 5, 5, 3), dtype=np.uint8)
TOKENS = _rng.integers(3, 30, (120, 9), dtype=np.uint16)
REAL = np.arange(9) < _rng.integers(1, 10, (120, 1))
PADDED = np.where(REAL, TOKENS, 0)
PROMPTED = np.where(np.arange(9) < 3, -100, TOKENS.astype(int))
SERIES = np.lib.stride_tricks.sliding_window_view(_rng.normal(size=127), 8)

CASES = {
    "batched": ({"x": X, "y": Y}, ["data.validation_fraction=0.2"]),
    "serial": ({"x": np.asfortranarray(X + 1e9, ">f8"), "y": Y}, ["learner.kind=serial"]),
    "vmap": ({"x": IMAGES, "y": Y}, ["learner.kind=vmap"]),
    "windows": ({"x": SERIES, "y": X[:, :1]}, ["task.name=regression"]),
    "tokens": ({"tokens_train": TOKENS[:90], "tokens_test": TOKENS[90:]}, GPT),
    "prompts": ({"input_ids": TOKENS, "labels": PROMPTED}, GPT),
    "mask": ({"input_ids": PADDED[:, ::-1], "attention_mask": REAL[:, ::-1]}, GPT),
    "pad token": (
        {"tokens": PADDED, "who": np.arange(120) % 4},
        [*GPT, "data.pad_token=0", "data.owner=who", "data.partition=natural"],
    ),
}


@pytest.fixture
def map_all(monkeypatch, tmp_path):
    """Returns a function after which small files count as large, and are never read at once."""
    monkeypatch.chdir(tmp_path)

    def begin():
        monkeypatch.setattr(lazy_rows, "LEAST_MAPPED_BYTES", 0)
        monkeypatch.setattr(lazy_rows, "_CACHED_VALUES", 64)
        monkeypatch.setattr(learner, "MOST_HELD_BYTES", 0)
        monkeypatch.delattr(FixedRows, "__getattr__")
        monkeypatch.delattr(FixedRows, "__array__")
        monkeypatch.setattr(FixedRows, "__array_ufunc__", None)

    return begin


def data_of(*options):
    return load(Config.load(None, options).resolve().chosen, 1)


def save(folder, **arrays):
    folder.mkdir(parents=True, exist_ok=True)
    for name, array in arrays.items():
        np.save(folder / name, array)


@pytest.mark.parametrize("case", CASES)
def test_mapped_arrays_give_the_bits_of_held_ones(case, map_all):
    arrays, options = CASES[case]
    np.savez("set.npz", **arrays)
    options = [*SHORT, "data.file=set.npz", *options]
    held = bits(options)
    assert not data_of(*options).is_lazy
    map_all()
    assert data_of(*options).is_lazy
    assert_same(held, bits(options), case)


@pytest.mark.parametrize("kind", [tiny_models.CAUSAL, tiny_models.CLASSIFIER])
def test_a_pretrained_model_finds_the_padding_of_mapped_tokens(kind, map_all, tmp_path):
    tiny_models.make("gpt2", kind, tmp_path / "model")
    options = tiny_models.options_for(tmp_path / "model", kind, padded=True)
    tokens, classes = tiny_models.texts(True)
    np.savez("texts.npz", tokens=tokens, **({} if kind == tiny_models.CAUSAL else {"y": classes}))
    held = bits(options)
    map_all()
    assert data_of(*options).is_lazy
    assert_same(held, bits(options), kind)


def test_moments_by_small_blocks_have_the_bits_of_large_ones(monkeypatch):
    x = np.random.default_rng(1).normal(size=(5000, 3)) * 1e6
    whole = sum(part.sum(axis=0) for part in (x[:4096], x[4096:])) / 5000
    monkeypatch.setattr(lazy_rows, "BLOCK_VALUES", 300)
    found = scaling._row_mean(lazy_rows.fixed(x), lambda block: block, per_feature=True)
    assert found.tobytes() == whole.tobytes()


def test_custom_code_can_treat_fixed_rows_as_an_array():
    rows, x = lazy_rows.selected(lazy_rows.fixed(X), slice(10, None, 2)), X[10::2]
    for use in (
        lambda a: a[:, 2],
        lambda a: a[-1, 1],
        lambda a: a[[3, -2]],
        lambda a: a[x[:, 0] > 0],
        lambda a: a[..., -2:],
        lambda a: a.reshape(len(a), -1),
        lambda a: a != x[0],
        lambda a: (a.min(), a.max()),
        lambda a: a.max(axis=0),
        np.median,
    ):
        assert np.array_equal(use(rows), use(x))
    with pytest.raises(IndexError):
        rows[len(x)]


def test_a_damaged_or_infinite_value_in_a_map_is_found(map_all, tmp_path):
    map_all()
    np.savez("set.npz", x=np.where(np.arange(120)[:, None] == 77, np.nan, X), y=Y)
    with pytest.raises(UsageError, match=r"finite in float32; x\[77, 0\] is nan"):
        data_of("data.file=set.npz")
    np.savez("set.npz", x=np.tile(X, (1, 20)), y=Y)
    content = bytearray((tmp_path / "set.npz").read_bytes())
    content[50_000] ^= 1
    (tmp_path / "set.npz").write_bytes(content)
    with pytest.raises(UsageError, match=r"readable, complete file \(Bad CRC"):
        data_of("data.file=set.npz")
    save(tmp_path, x=X, y=Y)
    (tmp_path / "x.npy").write_bytes((tmp_path / "x.npy").read_bytes()[:-8])
    with pytest.raises(UsageError, match="readable, complete file"):
        data_of("data.file=x.npy")


@pytest.mark.parametrize("is_mapped", [False, True])
def test_npy_files_are_read_like_the_arrays_of_an_npz_file(is_mapped, map_all, tmp_path):
    two = {"X_train": X[:90], "y_train": Y[:90], "X_test": X[90:], "y_test": Y[90:]}
    np.savez("one.npz", x=X, y=Y)
    np.savez("two.npz", **two)
    wanted = {name: data_of(f"data.file={name}.npz") for name in ("one", "two")}
    save(tmp_path / "a", x=X, y=Y)
    save(tmp_path / "b", **two)
    save(tmp_path / "c", iris_data=X, iris_labels=Y, other_labels=1 - Y)
    save(tmp_path / "d" / "train", x=X[:90], y=Y[:90])
    save(tmp_path / "d" / "test", x=X[90:], y=Y[90:])
    save(tmp_path / "e", measured=X, y=Y, x=-X)
    if is_mapped:
        map_all()
    for option, name in {
        "file=a/x.npy": "one",
        "folder=a": "one",
        "file=c/iris_data.npy": "one",
        "file=e/measured.npy": "one",
        "file=b/X_train.npy": "two",
        "folder=b": "two",
        "folder=d": "two",
    }.items():
        found = data_of(f"data.{option}")
        assert found.is_lazy == is_mapped
        for part in ("train_x", "train_y", "test_x", "test_y", "mean"):
            assert np.array_equal(getattr(found, part)[:], getattr(wanted[name], part)), option


def test_npy_files_can_have_owners_and_are_all_part_of_the_identity(map_all, tmp_path):
    save(tmp_path / "sites", Bonn_x=X[:50], Bonn_y=Y[:50])
    save(tmp_path / "sites" / "Ulm", x=X[50:], y=Y[50:])
    found = data_of("data.folder=sites")
    assert found.owner_names == ("Bonn", "Ulm") and np.bincount(found.owners).tolist() == [45, 63]
    files = Config.load(None, ["data.file=sites/Ulm/x.npy"]).resolve().chosen.data.files()
    assert [path.name for path in files] == ["x.npy", "y.npy"]


def test_an_npy_file_without_labels_is_refused_with_their_name(map_all, tmp_path):
    save(tmp_path, rows=TOKENS)
    with pytest.raises(UsageError, match=r"npy files named \(x, y\), .*; the file has x"):
        data_of("data.file=rows.npy")
    assert data_of("data.file=rows.npy", *GPT).train_y.shape == (108, 8)


MAPPED = """
import numpy as np
from healmpi.datasets.data import Data, dataset, split

class Parts(Data):
    def load(self, seed):
        x, y = np.load("x.npy", mmap_mode="r"), np.load("y.npy")
        return dataset("parts", x[500:], y[500:], x[:500], y[:500], 2)

class Whole(Data):
    def load(self, seed):
        return split("whole", np.load("x.npy", mmap_mode="r"), np.load("y.npy"), 2, 0.01, seed)
"""


@pytest.mark.parametrize(
    "option", ["file=x.npy", "factory=on_disk.py:Parts", "factory=on_disk.py:Whole"]
)
def test_a_large_map_is_not_copied(option, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    x = np.lib.format.open_memmap("x.npy", "w+", np.float32, (100_000, 16, 4, 8))
    x[:, 0, 0, 0] = np.arange(len(x)) % 2
    np.save("y.npy", np.arange(len(x)) % 2)
    (tmp_path / "on_disk.py").write_text(MAPPED)
    options = [*SHORT, f"data.{option}", "model.name=logistic", "learner.local_steps=5"]
    without_clock(Config.load(None, [*SHORT, "data.dataset=synthetic"]).resolve())  # imports torch
    tracemalloc.start()
    try:
        run = simulate(*options)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < x.nbytes / 2 and np.nanmin(run.column("accuracy")[-1]) == 1


def test_the_number_of_scored_samples_can_be_limited(map_all):
    np.savez("set.npz", x=X, y=Y)
    options = [*SHORT, "data.file=set.npz", "data.test_fraction=0.5"]
    every = simulate(*options).learner.dataset
    some = simulate(*options, "data.test_samples=7").learner.dataset
    assert np.array_equal(some.train_x, every.train_x) and len(some.test_y) == 7
    assert np.isin(some.test_x, every.test_x).all()
    assert "7 of the 60 test samples are scored" in some.notes[-1]
