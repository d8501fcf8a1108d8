"""Files of tokens, as nanoGPT and llm.c write them."""

import pickle
import tracemalloc

import numpy as np
import pytest
import torch
from support.results.compare import assert_same
from support.runs.simulate import bits

from healmpi.config.configuration import Config
from healmpi.datasets import lazy_rows
from healmpi.learning.learners import learner
from healmpi.runs.preparation import load, without_clock
from healmpi.settings import UsageError

TEXT = np.random.default_rng(0).integers(300, size=803)
TEXT[5] = 299
SMALL = ["model.layers=1", "model.width=8", "model.heads=2", "run.nodes=4", "run.cycles=2"]
SMALL += ["run.algorithm=federated"]


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def data_of(*options):
    return load(Config.load(None, ["data.context=8", *options]).resolve().chosen, 1)


def assert_is_the_text(data, text=TEXT):
    x, y = (
        np.concatenate([one[:] for one in both]).ravel()
        for both in ((data.train_x, data.test_x), (data.train_y, data.test_y))
    )
    assert np.array_equal(x, text[:800]) and np.array_equal(y, text[1:801])
    assert data.classes == text.max() + 1 and len(data.test_y) == 10


@pytest.mark.parametrize(
    ("kind", "text"),
    [
        *(("uint16", TEXT * 200), ("uint16", TEXT % 4)),
        *(("uint32", TEXT * 500), ("uint32", TEXT % 4), ("int64", TEXT * 500)),
    ],
)
def test_the_type_of_a_bin_file_is_recognised(kind, text):
    text.astype(kind).tofile("text.bin")
    assert_is_the_text(data := data_of("data.file=text.bin"), text)
    assert data.source == kind


def test_an_option_a_header_or_an_npy_file_names_the_type(tmp_path):
    (TEXT % 256).astype("uint8").tofile("bytes.bin")
    assert_is_the_text(data_of("data.file=bytes.bin", "data.token_type=uint8"), TEXT % 256)
    header = np.array([20240520, 1, len(TEXT), *[0] * 253], "<i4")
    (tmp_path / "head.bin").write_bytes(header.tobytes() + TEXT.astype("<u2").tobytes())
    assert_is_the_text(data_of("data.file=head.bin"))
    np.save("text.npy", TEXT.astype(">i4"))
    assert_is_the_text(data_of("data.file=text.npy"))


class Trap:
    def __reduce__(self):
        return open, ("unpickled", "w")


@pytest.mark.parametrize("option", ["data.file=train.bin", "data.folder=."])
def test_nanogpts_folder_is_read_without_its_pickle(option, tmp_path):
    TEXT[:721].astype("uint16").tofile("train.bin")
    TEXT[720:].astype("uint16").tofile("val.bin")
    (tmp_path / "meta.pkl").write_bytes(pickle.dumps(Trap()))
    (tmp_path / "input.txt").write_text("To be")
    assert_is_the_text(data := data_of(option, "data.test_fraction=0.5"))
    assert "test part: val.bin" in data.summary() and not (tmp_path / "unpickled").exists()


def test_mapped_tokens_of_owners_give_the_bits_of_held_ones(monkeypatch):
    for owner, text in enumerate(np.array_split(TEXT, 4)):
        text.astype("uint16").tofile(f"writer-{owner}.bin")
    options = [*SMALL, "data.folder=.", "data.partition=natural", "data.context=8"]
    held = bits(options)
    monkeypatch.setattr(lazy_rows, "LEAST_MAPPED_BYTES", 0)
    monkeypatch.setattr(learner, "MOST_HELD_BYTES", 0)
    data = data_of("data.folder=.")
    assert isinstance(data.train_y, lazy_rows.FixedRows) and len(data.owner_names) == 4
    assert_same(held, bits(options), "mapped")


def test_a_long_test_part_is_scored_in_part_and_the_vocabulary_can_be_set():
    np.random.default_rng(1).integers(50, size=200_000, dtype=np.uint16).tofile("long.bin")
    options = [*SMALL, "data.file=long.bin", "data.test_fraction=0.5", "data.vocabulary=64"]
    data = without_clock(Config.load(None, options).resolve()).learner.dataset
    assert data.test_y.shape == (1024, 64) and data.classes == 64
    assert "1024 of the 1562 test samples are scored" in data.notes[-1]


def test_what_is_no_file_of_tokens_is_refused(tmp_path):
    torch.save({"weight": torch.ones(300)}, "model.bin")
    (tmp_path / "odd.bin").write_bytes(TEXT.astype("uint16").tobytes()[:-1])
    (tmp_path / "empty.bin").write_bytes(b"")
    (tmp_path / "words.bin").write_text("some words, " * 50)
    images = np.random.default_rng(0).integers(256, size=(6, 3073), dtype=np.uint8)
    images[:, 0] = range(6)
    images.tofile("batch.bin")
    header = np.array([20240520, 1, 900, *[0] * 253], "<i4")
    (tmp_path / "cut.bin").write_bytes(header.tobytes() + TEXT.astype("<u2").tobytes())
    np.save("minus.npy", TEXT - 1)
    TEXT[:12].astype("uint16").tofile("short.bin")
    for name, text in {
        "model.bin": "has another format",
        "odd.bin": "has 1605 bytes",
        "empty.bin": "has 0 bytes",
        "words.bin": "has another format",
        "batch.bin": "has another format",
        "cut.bin": "the 900 tokens that the header names; cut.bin has 803",
        "minus.npy": "contains -1",
        "short.bin": "too short",
    }.items():
        with pytest.raises(UsageError, match=text):
            data_of(f"data.file={name}")
    TEXT.astype("uint16").tofile("text.bin")
    with pytest.raises(UsageError, match=r"data.vocabulary = 299 .* at least 300"):
        data_of("data.file=text.bin", "data.vocabulary=299")


def test_counting_the_labels_of_a_node_does_not_read_its_tokens(monkeypatch):
    monkeypatch.setattr(lazy_rows, "LEAST_MAPPED_BYTES", 0)
    monkeypatch.setattr(learner, "MOST_HELD_BYTES", 0)
    np.random.default_rng(1).integers(50, size=100_000, dtype=np.uint16).tofile("long.bin")
    found = without_clock(Config.load(None, [*SMALL, "data.file=long.bin"]).resolve()).learner
    tracemalloc.start()
    try:
        assert not len(found.label_counts(0))
        assert tracemalloc.get_traced_memory()[1] < 8 * 64 * found.samples_of(0)
    finally:
        tracemalloc.stop()


def test_an_owner_whose_file_is_too_short_or_of_another_format_gets_a_note():
    TEXT[:400].astype("uint16").tofile("Bonn.bin")
    TEXT[400:].astype("uint16").tofile("Ulm.bin")
    TEXT[:8].astype("uint16").tofile("Kiel.bin")
    np.save("Jena.npy", TEXT)
    data = data_of("data.dataset=tokens", "data.folder=.")
    assert data.owner_names == ("Bonn", "Ulm")
    assert data.notes == (
        "Jena.npy is left out, since only files like Bonn.bin are read",
        "Kiel.bin is left out, since a sample needs more than data.context = 8 tokens",
        "owners without a training sample get no node: Kiel",
    )
