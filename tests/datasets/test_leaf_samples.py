"""LEAF's tweets and image files are read, and a gap is reported with its user and sample."""

from __future__ import annotations

import json
import re
import zlib
from pathlib import Path

import numpy as np
import pytest

from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset
from healmpi.runs.preparation import load
from healmpi.settings import UsageError


def read(file: Path, users: dict[str, tuple[list, list]], *options: str) -> Dataset:
    file.parent.mkdir(exist_ok=True)
    file.write_text(json.dumps({"user_data": {u: {"x": x, "y": y} for u, (x, y) in users.items()}}))
    return load(Config.load(None, [f"data.file={file}", *options]).resolve().chosen, 1)


@pytest.mark.parametrize(
    ("x", "y", "reason"),
    [
        ([None, 1], 1, "x has None"),
        (None, 1, "x is null"),
        ([1, 2], None, "y is null"),
        ([1, float("nan")], 1, "x has nan"),
        ([1, 1e39], 1, "x has 1e\\+39"),
    ],
)
def test_a_gap_is_reported_with_its_user_and_sample(tmp_path, x, y, reason):
    good = [[1, 2], [3, 4]], [0, 1]
    with pytest.raises(
        UsageError, match=rf"^data\.file[^(]*\(a.json, user bo: .*sample 3 of {reason}"
    ):
        read(tmp_path / "a.json", {"ann": good, "bo": ([*good[0], x], [*good[1], y])})


def test_only_the_tweet_of_a_sample_of_sent140_is_learnt_from(tmp_path):
    tweets = [
        [str(at), "Mon Apr 06", "NO_QUERY", "ann", "Sad" if at % 2 else "glad"] for at in range(8)
    ]
    found = read(tmp_path / "a.json", dict.fromkeys(("ann", "bo"), (tweets, [0, 1] * 4)))
    numbers = np.array([1 + zlib.crc32(word) % 2047 for word in (b"glad", b"sad")])
    assert np.array_equal(np.nonzero(found.train_x)[1], numbers[found.train_y])
    assert found.owner_names == ("ann", "bo") and "tokenized" in found.summary()


def test_the_images_of_celeba_are_read_from_where_the_refusal_says(tmp_path):
    image = pytest.importorskip("PIL.Image")
    names = [f"{at}.png" for at in range(6)]
    file, users = tmp_path / "all_data" / "a.json", {"ann": (names, [0, 1] * 3)}
    with pytest.raises(UsageError, match=r"6 of 6 are missing, such as 0\.png") as refusal:
        read(file, users)
    folder = Path(re.findall(r"into the folder (.+)", str(refusal.value))[0])
    folder.mkdir()
    for at, name in enumerate(names):
        image.new("RGB", (10, 12), (at % 2 * 200, 0, 9)).save(folder / name)
    found = read(file, users)
    assert found.input_shape == (3, 12, 10)
    assert np.array_equal(found.train_x[:, 0, 0, 0], found.train_y * 200)
    (tmp_path / "raw").mkdir()
    folder.rename(tmp_path / "raw" / "img_align_celeba")  # where LEAF's scripts put them
    assert read(file, users, "data.image_size=[4]").input_shape == (3, 4, 4)


def test_a_pretrained_model_is_chosen_for_sentences(tmp_path):
    read(file := tmp_path / "a.json", {"ann": (["so glad"] * 4, [0, 1] * 2)})
    config = Config.load(None, [f"data.file={file}", "model.pretrained=a/b"])
    assert config.resolve().model.name == "huggingface"
