"""Numbers, labels that can apply together, and tokens are read from csv and npz files."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset
from healmpi.runs.preparation import load
from healmpi.settings import UsageError

HOUSES = "rooms,price,near\n" + "".join(
    f"{n % 7 + 1},{(n % 7 + 1) * 31000.5},{'sea' if n % 3 else 'city'}\n" for n in range(40)
)
COMMENTS = "length,toxic,rude\n" + "".join(f"{n}.5,{n % 2},{n % 3 // 2}\n" for n in range(30))


def read(folder: Path, content: str | dict[str, np.ndarray], **options: object) -> Dataset:
    """Read this content as a run with these options would. `task_name` is `task.name`."""
    file = folder / ("set.csv" if isinstance(content, str) else "set.npz")
    if isinstance(content, str):
        file.write_text(content)
    else:
        np.savez(file, **content)
    table: dict[str, dict[str, object]] = {"data": {"file": str(file)}}
    for name, value in options.items():
        section, _, option = name.rpartition("_") if "_" in name else ("data", "", name)
        table.setdefault(section, {})[option] = value
    config = Config.from_table(table).resolve()
    return load(config.chosen, config.run.seed)


def rows(data: Dataset) -> list[tuple[float, ...]]:
    """First feature and targets of all samples, in ascending order."""
    pairs = ((data.train_x, data.train_y), (data.test_x, data.test_y))
    return sorted(
        (float(one[0]), *map(float, y)) for x, ys in pairs for one, y in zip(x, ys, strict=True)
    )


def test_a_column_of_numbers_is_predicted_by_regression(tmp_path):
    with pytest.raises(
        UsageError, match=r"not whole, .*; set task\.name = 'regression' to predict numbers"
    ):
        read(tmp_path, HOUSES, label="price")
    found = read(tmp_path, HOUSES, label="price", task_name="regression")
    assert found.labels == ("price",) and found.train_y.dtype == np.float32
    assert rows(found) == sorted((n % 7 + 1, (n % 7 + 1) * 31000.5) for n in range(40))
    assert (
        "40 samples of 3 features, 1 number to predict: price; label: column 2" in found.summary()
    )


def test_several_columns_are_predicted(tmp_path):
    found = read(tmp_path, HOUSES, label=["price", 1], task_name="regression")
    assert found.labels == ("price", "rooms") and found.train_y.shape == (36, 2)
    assert np.array_equal(found.train_y[:, 0], found.train_y[:, 1] * 31000.5)
    with pytest.raises(
        UsageError, match=r"one column or one-hot columns, .* task\.name = 'regression' or"
    ):
        read(tmp_path, HOUSES, label=["price", 1])
    with pytest.raises(UsageError, match="a list of different columns"):
        read(tmp_path, HOUSES, label=["price", 2], task_name="regression")


def test_regression_rejects_texts_and_names_them(tmp_path):
    with pytest.raises(UsageError, match=r"column 3 \(near\) .* but has texts; set data\.label"):
        read(tmp_path, HOUSES, label="near", task_name="regression")


def test_german_numbers_with_units_are_targets(tmp_path):
    lines = "".join(f"{n},5;{n * 100},25 €\n" for n in range(12))
    found = read(tmp_path, f"Fläche;Preis\n{lines}", label="Preis", task_name="regression")
    assert rows(found) == [(n + 0.5, np.float32(n * 100 + 0.25)) for n in range(12)]


@pytest.mark.parametrize("one", ["1", "True"])
def test_columns_of_0_and_1_are_labels_that_can_apply(tmp_path, one):
    text = COMMENTS.replace(",1", f",{one}").replace(",0", ",0" if one == "1" else ",False")
    found = read(tmp_path, text, label=["toxic", "rude"], task_name="multi-label")
    assert found.labels == ("toxic", "rude")
    assert rows(found) == [(n + 0.5, n % 2, n % 3 // 2) for n in range(30)]
    assert "30 samples of 1 feature, 2 binary labels to predict: toxic, rude" in found.summary()
    for label, reason in (
        ("length", r"with 0 and 1, or one column that lists .*\(length\) has other cells"),
        (["toxic", "length"], r"column 1 \(length\) has other numbers"),
    ):
        with pytest.raises(UsageError, match=reason):
            read(tmp_path, text, label=label, task_name="multi-label")


@pytest.mark.parametrize("form", ["{}|{}", "{}, {}", "{};{}", "{} {}", "['{}', '{}']"])
def test_a_column_can_list_the_labels_of_a_sample(tmp_path, form):
    pairs = [("rain", "wind"), ("wind", "fog"), ("sun", "wind"), ("fog", "sun")]
    cells = [form.format(*pairs[n % 4]) for n in range(20)]
    text = "hours,weather\n" + "".join(f'{n}.5,"{cell}"\n' for n, cell in enumerate(cells))
    found = read(tmp_path, text, task_name="multi-label")
    assert found.labels == ("fog", "rain", "sun", "wind")
    expected = [
        (n + 0.5, *(float(name in pairs[n % 4]) for name in found.labels)) for n in range(20)
    ]
    assert rows(found) == expected


def test_listed_labels_that_differ_only_in_case_or_a_full_stop_are_one(tmp_path):
    text = "hours,weather\n" + "".join(f"{n}.5,{('rain.|fog', 'Rain')[n % 2]}\n" for n in range(9))
    found = read(tmp_path, text, task_name="multi-label")
    assert found.labels == ("Rain", "fog")
    assert rows(found) == [(n + 0.5, 1, 1 - n % 2) for n in range(9)]


def test_names_with_spaces_are_not_lists_of_labels(tmp_path):
    text = "hours,finding\n" + "".join(
        f"{n}.5,{'No finding' if n % 3 else 'Mass'}\n" for n in range(9)
    )
    with pytest.raises(UsageError, match=r"some words always occur together; write \|"):
        read(tmp_path, text, task_name="multi-label")


X = np.random.default_rng(1).normal(size=(40, 3))


@pytest.mark.parametrize("shape", [(40,), (40, 1), (40, 2)])
def test_npz_files_have_numbers_to_predict(tmp_path, shape):
    y = np.linspace(-3, 5, np.prod(shape)).reshape(shape)
    with pytest.raises(UsageError, match=r"task\.name = .*'regression'"):
        read(tmp_path, {"x": X, "y": y})
    found = read(tmp_path, {"x": X, "y": y}, task_name="regression")
    y = y.reshape(40, -1).astype(np.float32)
    expected = sorted(
        (float(np.float32(x[0])), *map(float, one)) for x, one in zip(X, y, strict=True)
    )
    assert rows(found) == expected


def test_npz_files_have_labels_that_can_apply(tmp_path):
    found = read(tmp_path, {"x": X, "y": X > 0}, task_name="multi-label")
    assert np.array_equal(found.train_y, found.train_x > 0)
    with pytest.raises(UsageError, match=r"0 or 1 for each label .*; y contains"):
        read(tmp_path, {"x": X, "y": X}, task_name="multi-label")


TOKENS = np.random.default_rng(2).integers(0, 50, (30, 9))


def test_tokens_stay_whole_and_each_has_the_next_one_as_target(tmp_path):
    given = {"model_factory": f"{__file__}:looked_up"}
    shifted = {"x": TOKENS[:, :-1].astype(np.uint16), "y": TOKENS[:, 1:]}
    # Hugging Face shifts the labels in the model.
    for arrays in (shifted, {"input_ids": TOKENS, "labels": TOKENS}, {"tokens": TOKENS}):
        found = read(tmp_path, arrays, task_name="next-token", **given)
        assert found.train_x.dtype == found.train_y.dtype == np.int64 and found.classes == 50
        assert found.train_x.shape == (27, 8)
        assert np.array_equal(found.train_x[:, 1:], found.train_y[:, :-1])
        assert np.array_equal(found.scaled(found.train_x), found.train_x)
    for y, reason in (
        (TOKENS - 100, r"y is negative in places \(down to -100\)"),
        (TOKENS[:, 0], r"shape \(30,\)"),
    ):
        with pytest.raises(UsageError, match=reason):
            read(tmp_path, {"x": TOKENS, "y": y}, task_name="next-token", **given)


def looked_up(input_shape, classes):
    """A model whose inputs are tokens."""
    from torch import nn

    return nn.Sequential(nn.Embedding(50, 4), nn.Flatten(), nn.Linear(4 * input_shape[0], classes))


def test_without_scaling_values_stay_as_they_are(tmp_path):
    own = {"model_factory": f"{__file__}:looked_up"}
    arrays = {"x": TOKENS, "y": TOKENS.sum(1) % 3}
    for options, kind in (
        ({}, np.float32),
        ({"scaling": "none"}, np.float32),
        (own, np.float32),
        (own | {"scaling": "none"}, np.int64),
    ):
        found = read(tmp_path, arrays, **options)
        assert found.train_x.dtype == kind
        same = np.array_equal(found.scaled(found.train_x), found.train_x)
        assert same == ("scaling" in options)
    late = "seconds,kind\n" + "".join(f"{1766400000 + n}.5,{'ab'[n % 2]}\n" for n in range(60))
    assert read(tmp_path, late, scaling="none").train_x.min() > 1.7e9
    assert read(tmp_path, late).train_x.max() < 60
