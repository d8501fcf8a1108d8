"""Overlapping windows of a text never lie on both sides of a split; other data keep their split.

The texts are random, so a long piece occurs once. Where a sample lies in its text is found by a
search, without healmpi.
"""

from __future__ import annotations

import gzip
import importlib.resources
import json

import numpy as np
import pytest
from numpy.lib.stride_tricks import sliding_window_view
from support.runs.simulate import simulate

from healmpi import streams
from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset, split
from healmpi.runs.preparation import load, preview
from healmpi.settings import UsageError

WIDTH = 24
NEXT = "task.name=next-token", "model.name=gpt"


def text_of(length: int, letters: int = 30, seed: int = 0) -> np.ndarray:
    return np.random.default_rng(seed).integers(3, 3 + letters, length)


def windows(text: np.ndarray, stride: int = 1, shuffled: bool = False) -> np.ndarray:
    rows = sliding_window_view(text, WIDTH)[::stride].copy()
    return np.random.default_rng(1).permutation(rows) if shuffled else rows


def covered(text: np.ndarray, rows: np.ndarray) -> set[int]:
    """The positions of the text that these rows contain."""
    whole = text.astype(np.uint8).tobytes()
    starts = [whole.index(row.astype(np.uint8).tobytes()) for row in rows]
    return {start + at for start in starts for at in range(rows.shape[1])}


def assert_apart(text: np.ndarray, train: np.ndarray, test: np.ndarray, share: float = 0.8) -> None:
    trained, tested = covered(text, train), covered(text, test)
    assert not trained & tested
    assert len(trained) > share * len(text) and len(tested) > 0.05 * len(text)


def parts(x: np.ndarray, seed: int = 1, **more) -> Dataset:
    return split("mine", x, np.arange(len(x)) % 2, 2, 0.1, seed, **more)


def read(*overrides: str) -> Dataset:
    return load(Config.load(None, overrides).resolve().chosen, 1)


@pytest.mark.parametrize(
    ("stride", "shuffled"),
    [(1, False), (7, False), (WIDTH - 1, False), (1, True), (7, True), (WIDTH - 5, True)],
)
def test_windows_lie_on_one_side_of_the_test_and_the_validation_split(stride, shuffled):
    text = text_of(6000)
    found = parts(windows(text, stride, shuffled))
    assert_apart(text, found.train_x, found.test_x)
    assert "overlapping windows" in found.notes[0]
    held_out = found.with_validation(0.2, 1)
    assert_apart(text, held_out.train_x, held_out.test_x, 0.65)


def test_windows_at_random_places_are_kept_apart():
    text = text_of(3000)
    found = parts(windows(text)[np.random.default_rng(2).integers(0, 2977, 4000)])
    assert_apart(text, found.train_x, found.test_x)


def test_a_few_windows_among_many_rows_are_found_in_a_large_array():
    text = text_of(40_000)
    rows = np.concatenate([windows(text, 12), text_of(30_000 * WIDTH, seed=5).reshape(-1, WIDTH)])
    order = np.random.default_rng(3).permutation(len(rows))
    found = split("mine", rows[order], (order < 3332).astype(np.int64), 2, 0.1, 1)
    tested = covered(text, found.test_x[found.test_y == 1])
    assert tested and not tested & covered(text, found.train_x[found.train_y == 1])


def test_short_documents_between_marks_stay_whole_and_the_seed_chooses_them():
    """As a tokenizer cuts them: [CLS] window [SEP], and padding behind the last one."""
    rows, documents = [], []
    for number in range(100):
        text = text_of(30 + number % 20, seed=number).tolist()
        for start in range(0, len(text) - 10, 12):
            rows.append([1, *text[start : start + 22], 2, *[0] * 22][:WIDTH])
            documents.append(number)
    chosen = []
    for seed in (1, 2):
        found = split("mine", np.array(rows), np.array(documents), 100, 0.1, seed)
        chosen.append({*found.test_y})
        # One document is cut to get exactly a tenth.
        assert len({*found.test_y} & {*found.train_y}) <= 1
        assert len(found.test_y) == round(len(rows) / 10) and len(found.train_y) > 0.88 * len(rows)
    assert chosen[0] != chosen[1]


@pytest.mark.parametrize("channels_first", [False, True])
def test_each_recording_of_a_time_series_gives_its_end_to_the_test(channels_first):
    """The first channel counts the time, and each recording has its own class."""
    series = np.random.default_rng(0).normal(size=(3, 300, 2)).astype(np.float32)
    series[:, :, 0] = np.arange(900).reshape(3, 300)
    x = sliding_window_view(series, 10, axis=1)[:, ::2].reshape(-1, 2, 10)
    y = np.repeat(np.arange(3), 146)
    found = split("mine", x if channels_first else x.swapaxes(1, 2), y, 3, 0.1, 1)
    train, test = (
        {*(one[:, 0] if channels_first else one[:, :, 0]).ravel()}
        for one in (found.train_x, found.test_x)
    )
    assert not train & test and np.bincount(found.test_y).tolist() == [15, 15, 15]


def test_owners_with_short_texts_keep_them_and_a_single_short_text_is_rejected():
    texts = [text_of(length, seed=length) for length in (400, 300, 40)]
    owners = np.repeat(np.arange(3), [len(text) - WIDTH + 1 for text in texts])
    found = parts(np.concatenate([*map(windows, texts)]), owners=owners, owner_names="abc")
    assert found.owner_names == ("a", "b", "c")
    assert np.bincount(found.test_owners).tolist() == [38, 28] and sum(found.owners == 2) == 17
    with pytest.raises(UsageError, match="overlapping windows of a text that is too short"):
        parts(windows(texts[2]))


def padded(left: bool) -> np.ndarray:
    """Short texts behind a common prompt."""
    rows = text_of(2000 * WIDTH, 5).reshape(-1, WIDTH)
    rows[:, :8] = rows[0, :8]
    rows[np.arange(WIDTH) > np.random.default_rng(0).integers(8, WIDTH, (2000, 1))] = 0
    return rows[:, ::-1] if left else rows


def plays() -> np.ndarray:
    stored = importlib.resources.files("healmpi").joinpath("data", "shakespeare.txt.gz")
    return np.frombuffer(gzip.decompress(stored.read_bytes()), np.uint8).astype(np.int64)


WITHOUT_OVERLAP = {
    "padded right": lambda: padded(False),
    "padded left": lambda: padded(True),
    "pieces of plays": lambda: plays()[: 20_000 * 16].reshape(-1, 16),
    "copies": lambda: np.repeat(text_of(50 * WIDTH).reshape(-1, WIDTH), 8, axis=0),
    "sparse counts": lambda: np.random.default_rng(0).poisson(0.05, (20_000, 20)).astype("f4"),
    "one-hot": lambda: np.eye(80, dtype=np.float32),
    "all combinations": lambda: np.indices([3] * 6).reshape(6, -1).T.astype(np.float32),
}


@pytest.mark.parametrize("name", WITHOUT_OVERLAP)
def test_data_without_overlap_keep_their_random_split(name):
    """The keys say that no sample is a copy."""
    x = WITHOUT_OVERLAP[name]()
    order, found = (
        streams.generator(4, "split").permutation(len(x)),
        parts(x, 4, keys=np.arange(len(x), dtype=np.uint64)),
    )
    assert np.array_equal(np.concatenate([found.test_x, found.train_x]), x[order])
    assert not found.notes


def test_a_text_that_only_repeats_itself_gets_a_note():
    found = parts(windows(np.tile(text_of(40), 20), shuffled=True))
    assert len(found.train_x) + len(found.test_x) == 777 and "repeats itself" in found.notes[0]


# Formats.


@pytest.mark.parametrize("shuffled", [False, True])
def test_images_of_figures_at_different_places_are_not_windows(tmp_path, shuffled):
    rng, x = np.random.default_rng(0), np.zeros((8, 12, 12, 16, 16), np.uint8)
    figures = rng.integers(0, 2, (8, 5, 5))
    for figure, left, top in np.ndindex(8, 12, 12):
        x[figure, left, top, top : top + 5, left : left + 5] = figures[figure]
    x = x.reshape(-1, 16, 16)
    x = rng.permutation(x) if shuffled else x
    found, order = parts(x), streams.generator(1, "split").permutation(len(x))
    assert not found.notes and np.array_equal(found.train_x, x[order[115:]])
    train, test, y = x[order[200:]], x[order[:200]], np.arange(len(x)) % 2
    np.savez(tmp_path / "a.npz", x_train=train, y_train=y[200:], x_test=test, y_test=y[:200])
    assert np.array_equal(read(f"data.file={tmp_path / 'a.npz'}").train_x, train)


@pytest.mark.parametrize("shuffled", [False, True])
def test_windows_of_a_series_that_is_mostly_zero_are_kept_apart(shuffled):
    rng = np.random.default_rng(0)
    rain = (rng.random(3000) * (rng.random(3000) < 0.15)).astype(np.float32)
    found = parts(windows(rain, shuffled=shuffled))
    assert {*found.train_x.ravel()} & {*found.test_x.ravel()} == {0}


def test_a_wave_with_random_phases_keeps_its_training_samples():
    phases = np.random.default_rng(0).integers(0, 50, (800, 1))
    found = parts(np.sin((phases + np.arange(40)) * np.pi / 25).round(4).astype(np.float32))
    assert len(found.train_x) == 720 and "repeats itself" in found.notes[0]


def write_leaf(path, texts: dict[str, np.ndarray]) -> None:
    rows = {name: ["".join(map(chr, row)) for row in windows(text)] for name, text in texts.items()}
    users = {
        name: {"x": [row[:-1] for row in own], "y": [row[-1] for row in own]}
        for name, own in rows.items()
    }
    path.write_text(json.dumps({"user_data": users}))


@pytest.mark.parametrize("task", ["next-token", "classification"])
def test_each_user_of_leaf_is_tested_on_the_end_of_its_text(tmp_path, task):
    text = text_of(1200)
    write_leaf(tmp_path / "a.json", {"ann": text[:600], "bob": text[600:]})
    found = read(f"data.file={tmp_path / 'a.json'}", f"task.name={task}", "model.name=gpt")
    codes = np.array([*map(ord, found.labels)])
    assert_apart(text, codes[found.train_x], codes[found.test_x])
    assert covered(text, codes[found.test_x]) == {*range(519, 599), *range(1119, 1199)}


@pytest.mark.parametrize("as_words", [False, True])
def test_a_table_with_a_token_in_each_column_is_split_like_a_text(tmp_path, as_words):
    text = text_of(3000)
    text[[100, 901]] = 40, 41  # so the columns have different sets of words
    rows = windows(text, 3, shuffled=True)
    cell = "w{}".format if as_words else str
    lines = [",".join(f"t{at}" for at in range(WIDTH)) + ",label"]
    lines += [",".join([*map(cell, row), str(row[0] % 2)]) for row in rows]
    (tmp_path / "a.csv").write_text("\n".join(lines))
    whole = read(f"data.file={tmp_path / 'a.csv'}")
    for found in (whole, whole.with_validation(0.1, 1)):
        x = found.train_x, found.test_x
        if as_words:
            words = np.array([int(name.partition("=w")[2]) for name in found.features])
            x = tuple(np.array([words[row > 0] for row in part]) for part in x)
        assert_apart(text, *x, 0.75)


def test_a_folder_of_owners_keeps_masks_with_their_windows(tmp_path):
    text = text_of(2000)
    for name, own in (("a", text[:1000]), ("b", text[1000:])):
        rows = windows(own, 2)
        np.savez(tmp_path / f"{name}.npz", input_ids=rows, token_type_ids=rows % 2)
    found = read(f"data.folder={tmp_path}", *NEXT)
    assert_apart(text, found.train_x, found.test_x)
    assert np.array_equal(found.train_extras["token_type_ids"], found.train_x % 2)


# The user's own test part.


def given(folder, train: np.ndarray, test: np.ndarray) -> tuple[str, ...]:
    np.savez(folder / "train.npz", tokens=train)
    np.savez(folder / "test.npz", tokens=test)
    return f"data.folder={folder}", *NEXT


def test_a_random_split_of_windows_by_the_user_is_rejected(tmp_path):
    rows = windows(text_of(1000), shuffled=True)
    with pytest.raises(UsageError, match=r"data\.folder .* 100 of the 100 test samples overlap"):
        read(*given(tmp_path, rows[100:], rows[:100]))


def test_training_windows_that_reach_into_the_users_test_part_are_left_out(tmp_path, capsys):
    text = text_of(1000)
    rows = windows(text)
    options = given(tmp_path, rows[:-100], rows[-100:])
    found = read(*options)
    assert_apart(text, found.train_x, found.test_x)
    assert len(found.test_x) == 100 and len(found.train_x) == 877 - 22
    preview(Config.load(None, options).resolve())
    assert "note: 22 of the 100 test samples overlap" in capsys.readouterr().err


def test_a_sound_split_by_the_user_stays_as_it_is(tmp_path):
    text = text_of(1000)
    train = windows(text[:800])
    found = read(*given(tmp_path, train, windows(text[800:])))
    assert np.array_equal(found.train_x, train[:, :-1]) and not found.notes


@pytest.mark.parametrize("start", [2000, 2007])
def test_a_test_file_that_is_a_part_of_the_training_text_does_not_pass_in_silence(tmp_path, start):
    text = "".join(map(chr, text_of(6000) + 60))
    (tmp_path / "train.txt").write_text(text)
    (tmp_path / "test.txt").write_text(text[start : start + 1001])
    found = read("data.dataset=text", f"data.folder={tmp_path}", "data.context=20")
    if start % 20:
        assert "50 of the 50 test samples overlap" in found.notes[0]
        assert len(found.train_x) == 299 - 51
    else:
        assert "50 of the 50 test samples are training samples too" in found.notes[0]


CUSTOM = """
import numpy as np
from healmpi.datasets.data import Data, dataset

class Mine(Data):
    def load(self, seed):
        x, y = np.load(__file__.replace("mine.py", "rows.npy")), np.arange(977) % 2
        return dataset("mine", x[:800], y[:800], x[850:], y[850:], 2)
"""


def test_the_validation_part_of_a_custom_data_set_shares_no_text(tmp_path, capsys):
    text = text_of(1000)
    np.save(tmp_path / "rows.npy", windows(text).astype(np.float32))
    (tmp_path / "mine.py").write_text(CUSTOM)
    options = f"data.factory={tmp_path / 'mine.py'}:Mine", "data.validation_fraction=0.1"
    found = simulate(*options, "model.name=logistic", "run.cycles=1").learner.dataset
    assert_apart(text, found.train_x, found.test_x, 0.65)
