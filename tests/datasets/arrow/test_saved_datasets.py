"""Data sets that Hugging Face's `save_to_disk` wrote: classes, splits, images and tokens."""

from pathlib import Path

import numpy as np
import pytest
from support.datasets.typed_tables import assert_same, patients, read, refusal, write

datasets = pytest.importorskip("datasets")
Image = pytest.importorskip("PIL.Image")
pytestmark = pytest.mark.usefixtures("here")

NAMES = ["world", "a", "A", "7"]
RNG = np.random.default_rng(0)


def rows(columns, **features):
    found = datasets.Dataset.from_dict(columns)
    for name, feature in features.items():
        found = found.cast_column(name, feature)
    return found


def topics(labels):
    x = np.random.default_rng(len(labels)).normal(size=len(labels)).tolist()
    return rows({"topic": labels, "x": x}, topic=datasets.ClassLabel(names=NAMES))


def save(**splits):
    datasets.DatasetDict(splits).save_to_disk("saved")
    return "saved"


def test_a_saved_dataset_is_its_table_without_the_caches_beside_it():
    rows(patients()).save_to_disk("saved", num_shards=3)
    datasets.load_from_disk("saved").map(lambda row: {"dose": 0.0})
    assert any(Path("saved").glob("cache-*.arrow"))
    assert_same(read(folder="saved"), read(file=write("t.csv", patients())))
    Path("saved/data-00001-of-00003.arrow").unlink()
    assert "data-00001-of-00003.arrow is missing" in refusal(folder="saved")


def test_classes_keep_their_names_and_order():
    data = read(folder=save(train=topics([0, 1, 2, 3, -1] * 8), test=topics([3, 0, 2, 1])))
    assert (data.labels, data.test_y.tolist()) == (tuple(NAMES), [3, 0, 2, 1])
    assert len(data.train_y) == 32 and "8 samples without a label" in data.source


def test_splits_that_number_their_classes_differently_are_matched_by_name():
    columns = {"topic": [0, 1, 2, 3], "x": [0.1, 0.2, 0.3, 0.4]}
    test = rows(columns, topic=datasets.ClassLabel(names=NAMES[::-1]))
    folder = save(train=topics([0, 1, 2, 3] * 8), test=test)
    data = read(folder=folder)
    assert [data.labels[number] for number in data.test_y] == NAMES[::-1]
    assert [data.labels[number] for number in data.train_y[:4]] == NAMES


def test_other_class_columns_are_categories_and_must_not_be_taken_for_the_labels():
    table = topics([0, 1] * 20).add_column("size", [0, 0, 1, 1] * 10)
    save(train=table.cast_column("size", datasets.ClassLabel(names=["small", "big"])))
    assert "(topic), column 3 (size) could each be the label" in refusal(folder="saved")
    assert read(folder="saved", label="topic").features == ("x", "size=big", "size=small")


def test_a_test_split_without_labels_gives_way_to_the_validation_split():
    train, hidden = topics([0, 1] * 20), topics([-1] * 9)
    data = read(folder=save(train=train, validation=topics([1, 0, 0]), test=hidden))
    assert data.test_y.tolist() == [1, 0, 0] and "test is left out" in data.notes[-1]
    data = read(folder=save(train=train, test=hidden))
    assert (data.sizes, data.owner_names) == ((36, 4), ())


def test_options_name_the_splits():
    save(train=topics([0, 1] * 20), extra=topics([0, 1] * 15), test=topics([0, 1] * 2))
    assert read(folder="saved").sizes == (40, 4)
    assert read(folder="saved", train_split="extra", test_split="test").sizes == (30, 4)
    assert read(folder="saved", test_split="extra").sizes == (40, 30)
    assert "extra, test, train" in refusal(folder="saved", test_split="other")


def test_lists_of_classes_are_flags_with_their_names():
    columns = {"x": RNG.normal(size=30).tolist(), "labels": [[0, 1], [1], []] * 10}
    table = rows(columns, labels=datasets.List(datasets.ClassLabel(names=["wind", "rain"])))
    data = read("multi-label", folder=save(train=table, test=table.select(range(3))))
    assert (data.labels, data.test_y.tolist()) == (("rain", "wind"), [[1, 1], [1, 0], [0, 0]])


def test_a_column_of_images_is_read_like_their_pixels_in_an_npz_file():
    pixels, y = RNG.integers(0, 256, (40, 8, 6, 3), np.uint8), np.arange(40) % 2
    writers = np.repeat(["w1", "w2"], 20)
    columns = {"img": [*map(Image.fromarray, pixels)], "kind": y, "writer": writers, "note": y * 3}
    rows(columns, kind=datasets.ClassLabel(names=["0", "1"])).save_to_disk("saved")
    np.savez("t.npz", x=pixels, y=y, writer=writers)
    data = read(folder="saved", owner="writer")
    assert_same(data, read(file="t.npz", owner="writer"))
    assert "column 4 (note)" in data.source.partition("left out")[2]
    assert read(folder="saved", image_size=[4]).input_shape == (3, 4, 4)


def test_a_broken_image_is_named_with_its_row():
    good = datasets.Image().encode_example(Image.new("L", (4, 4)))
    images = [good, good, {"bytes": b"junk", "path": None}, good]
    file = write("t.parquet", {"image": images, "label": [0, 1, 0, 1]})
    assert "row 3 of t.parquet (not an image)" in refusal(file=file)


def test_arrays_with_several_axes_keep_their_shape():
    x, y = np.float32(RNG.normal(size=(30, 5, 4))), np.arange(30) % 3
    rows({"x": x, "label": y}, x=datasets.Array2D((5, 4), "float32")).save_to_disk("saved")
    np.savez("t.npz", x=x, y=y)
    assert_same(read(folder="saved"), read(file="t.npz"))


@pytest.mark.parametrize("task", ["classification", "next-token"])
def test_tokens_of_any_length_are_read_like_padded_ones_in_an_npz_file(task):
    mask = np.arange(9) < np.r_[9, RNG.integers(3, 10, 39)][:, None]
    tokens, y = RNG.integers(1, 30, mask.shape) * mask, {"label": np.arange(40) % 2}
    y = y if task == "classification" else {}
    lists = [row[row > 0].tolist() for row in tokens]
    rows({"text": [*map(str, lists)], "input_ids": lists, **y}).save_to_disk("saved")
    np.savez("t.npz", input_ids=tokens, attention_mask=mask, **y)
    found, wanted = read(task, folder="saved"), read(task, file="t.npz")
    assert_same(found, wanted)
    np.testing.assert_equal(dict(found.train_extras), dict(wanted.train_extras))
    assert not found.train_extras["attention_mask"].all()


def test_a_column_of_texts_is_read_as_from_a_csv_file():
    words = RNG.choice(["a", "fine", "slow", "plot", "with", "warm", "dull", "actors"], (60, 9))
    columns = {"text": [*map(" ".join, words)], "label": [0, 1] * 30}
    rows(columns).save_to_disk("saved")
    found, wanted = read(folder="saved"), read(file=write("t.csv", columns))
    np.testing.assert_array_equal(found.train_x[:], wanted.train_x[:])
    assert found.train_x.shape[1] > 1
