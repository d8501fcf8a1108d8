"""Files in the layout of LEAF have owners, and test samples of each."""

from __future__ import annotations

import json

import numpy as np
import pytest

from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset
from healmpi.runs.preparation import load, preview
from healmpi.settings import UsageError

LINE = " " * 5 + "to be or not to be\n"


def write(path, users: dict[str, tuple[list, list]]) -> None:
    """Write a file as LEAF's scripts do: samples and targets of each user."""
    path.parent.mkdir(parents=True, exist_ok=True)
    sizes = [len(y) for _, y in users.values()]
    data = {user: {"x": x, "y": y} for user, (x, y) in users.items()}
    path.write_text(json.dumps({"users": [*users], "num_samples": sizes, "user_data": data}))


def images(writer: int, count: int) -> tuple[list, list]:
    """Images whose pixels are all `writer / 255`, of the classes 0, 35 and 61."""
    return [[writer / 255] * 784] * count, [(0, 35, 61)[one % 3] for one in range(count)]


def read(path, **more: object) -> tuple[Dataset, tuple[np.ndarray, ...]]:
    """The data set and the samples of each node."""
    data = {"folder" if path.is_dir() else "file": str(path), "partition": "natural"}
    config = Config.from_table({"data": data, **more}).resolve()
    assert config.data.dataset == "leaf"
    found = load(config.chosen, 1)
    return found, config.chosen.partition.parts(found, config.run.nodes, 1)


def test_each_writer_of_femnist_is_a_node_with_test_samples(tmp_path):
    sizes = {"f0001_41": 9, "f0002_10": 6, "f0002_9": 12}
    for part, share in (("train", 1), ("test", 3)):
        for number, names in enumerate((["f0001_41", "f0002_9"], ["f0002_10"])):
            found = {one: images([*sizes].index(one), sizes[one] // share) for one in names}
            write(tmp_path / part / f"all_data_{number}_niid_0_keep_0_{part}_9.json", found)
    write(tmp_path / "all_data" / "all_data_0.json", {"f0001_41": images(9, 30)})
    found, parts = read(tmp_path, model={"name": "lenet5"})
    assert found.owner_names == ("f0001_41", "f0002_9", "f0002_10")
    assert found.input_shape == (1, 28, 28) and found.labels == ("0", "35", "61")
    assert [len(part) for part in parts] == [9, 12, 6]
    assert np.bincount(found.test_owners).tolist() == [3, 4, 2]
    pixels = [np.unique(found.train_x[part]) for part in parts]
    assert np.array_equal(np.ravel(pixels), np.float32([0, 2 / 255, 1 / 255]))
    assert "left out: all_data/all_data_0.json" in found.summary()


def test_characters_of_shakespeare_are_predicted_at_each_position_or_at_the_end(tmp_path):
    pairs = [(LINE[at : at + 5], LINE[at + 5]) for at in range(len(LINE) - 5)]
    x, y = ([pair[part] for pair in pairs] for part in (0, 1))
    write(tmp_path / "plays.json", {"HAMLET": (x, y), "OPHELIA": (x, y), "OSRIC": (x, y)})
    for task, model in (("next-token", "gpt"), ("classification", "gpt")):
        found, parts = read(tmp_path / "plays.json", task={"name": task}, model={"name": model})
        assert found.labels == tuple(sorted({*LINE})) and len(parts) == 3
        assert len(found.test_y) == 6  # a tenth of each role's
        for sample, target in zip(found.train_x, found.train_y, strict=True):
            text = "".join(found.labels[one] for one in (*sample, *np.atleast_1d(target)[-1:]))
            assert text in LINE
            assert task != "next-token" or np.array_equal(sample[1:], target[:-1])


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ("{", "JSONDecodeError"),
        ('{"users": []}', "KeyError: 'user_data'"),
        ('{"user_data": {}}', "at least one sample, and all samples of the same type and length"),
        ('{"user_data": {"ann": {"x": [[1, 2], [3, 4]], "y": [1]}}}', "user ann: ValueError"),
        ('{"user_data": {"ann": {"x": [[1, 2], [3]], "y": [1, 2]}}}', "user ann: ValueError"),
        ('{"user_data": {"ann": {"x": ["ab", "c"], "y": ["d", "e"]}}}', "different lengths"),
        ('{"user_data": {"ann": {"x": [["1", "a"]], "y": [0]}}}', "lists of texts"),
    ],
)
def test_other_json_files_are_rejected_with_the_reason(tmp_path, content, reason):
    (tmp_path / "a.json").write_text(content)
    config = Config.load(None, ["data.dataset=leaf", f"data.file={tmp_path / 'a.json'}"]).resolve()
    with pytest.raises(UsageError, match=rf"data\.file = .*{reason}"):
        preview(config)
