"""Gaps in a table are named, left out or filled; columns can be declared categories or the split."""

from __future__ import annotations

import numpy as np
import pytest
from support.datasets.data_files import csv, load, table

from healmpi.datasets.formats.tables import Csv
from healmpi.settings import UsageError


def gappy(folder, values, **options):
    """A data set whose first feature tells the samples apart, and whose second has gaps."""
    cells = ["" if n % 3 == 0 else value for n, value in enumerate(values)]
    text = table("n,b,label", [n + 0.5 for n in range(60)], cells, "xy")
    return csv(folder, text, gaps="fill", test_fraction=0.3, **options).load(1)


@pytest.mark.parametrize("validation", [0, 0.3])
def test_numbers_are_filled_from_the_training_samples_alone(tmp_path, validation):
    def read(values):
        found = gappy(tmp_path, values)
        return found.with_validation(validation, 1) if validation else found

    values = np.random.default_rng(1).integers(0, 99, 60)
    found = read(values)
    train, test = (x[:, 0].astype(int) for x in (found.train_x, found.test_x))
    mean = np.float32(values[train[train % 3 > 0]].mean())
    for rows, x in ((train, found.train_x), (test, found.test_x)):
        assert (rows % 3 == 0).any()
        assert np.array_equal(x[:, 1], np.where(rows % 3, values[rows], mean))
    other = read(np.where(np.isin(np.arange(60), train), values, 5000))
    assert np.array_equal(other.train_x, found.train_x)


def test_gaps_in_categories_are_one_and_samples_need_a_label(tmp_path):
    text = table("town,note,label", ["Ulm", "", "Bonn"], ["", "", "", "late"], [*"xyxy", ""])
    found = csv(tmp_path, text, gaps="fill").load(1)
    assert found.features == ("town=(empty)", "town=Bonn", "town=Ulm", "note=(empty)", "note=late")
    assert found.source.endswith("52 gaps filled; left out: 9 samples without a label")
    assert (found.train_x.sum(axis=1) == 2).all()


def test_a_loss_of_many_samples_or_of_a_class_names_the_option(tmp_path):
    def notes(cells):
        return csv(tmp_path, table("a,b,label", [1.5, 2.5], cells, "xyz")).load(1).notes

    assert notes(["", *range(4)]) == (
        "empty cells remove 12 of 60 samples; set data.gaps = 'fill' to keep them",
    )
    assert not notes(["", *range(2, 30)])
    lost = r"(?s)20 of the 20 samples of the class 'x'; column 2.*--set data\.gaps=fill$"
    with pytest.raises(UsageError, match=lost):
        notes(["", 1, 2, "", 2, 1])


def test_further_marks_are_read_like_empty_cells(tmp_path):
    def read(a, b, c, **options):
        columns = [1.5, a, 0, 7, 2], [4, 5, 6, b, 8, 9, 3], ["p", "q", c]
        return csv(tmp_path, table("a,b,c,label", *columns, [0, 1]), gaps="fill", **options).load(1)

    empty = read("", "", "")
    for marks, missing in (
        (("-999.0", -999, "-999"), (-999,)),
        (("n.d.", 0, "None"), ("N.D.", "b=0", "3=none")),
    ):
        found = read(*marks, missing=missing)
        assert found.features == empty.features and np.array_equal(found.train_x, empty.train_x)
        assert "read as empty cells" in found.source
    with pytest.raises(UsageError, match=r"data\.missing = 'd' is not allowed: expected a column"):
        read(1, 2, "p", missing=("d=0",))


def test_a_mark_among_the_numbers_to_predict_is_no_target(tmp_path):
    data = csv(tmp_path, table("a,y", [1.5, 2.5], [0.5, 3.5, -200]), missing=(-200,))
    data.wanted = "numbers"
    found = data.load(1)
    assert found.train_y.min() == 0.5 and "20 samples without a label" in found.source


def test_declared_categories_may_be_numbers_and_rare_ones_are_pooled(tmp_path):
    zips = [*["89073", "89073.0", "01067"] * 19, 1, 2, 3]
    found = csv(tmp_path, table("zip,label", zips, "xy"), categories=("zip",)).load(1)
    assert found.features == ("zip=(other)", "zip=01067", "zip=89073")
    assert (found.train_x.sum(axis=0) + found.test_x.sum(axis=0)).tolist() == [3, 19, 38]
    towns = [f"t{n}" for n in range(150)] * 2 + [f"t{n}" for n in range(50, 150)]
    found = csv(tmp_path, table("town,label", towns, "xyy", rows=400), categories=(1,)).load(1)
    assert {*found.features} == {"town=(other)", *(f"town=t{n}" for n in range(50, 150))}
    with pytest.raises(UsageError, match="expected columns of features"):
        csv(tmp_path, table("zip,label", zips, "xy"), categories=("label",)).load(1)


@pytest.mark.parametrize(
    "form", ["{}-{}", "[{}-{})", '"({}.0, {}.0]"', "{} to {} years", "${}k–{}k"]
)
def test_ranges_are_categories(tmp_path, form):
    cells = [*(form.format(5 * n, 5 * n + 4) for n in range(12)), "60+"]
    assert csv(tmp_path, table("a,age,label", [1.5, 2, 4], cells, "xy")).load(1).input_shape == (
        14,
    )


def test_a_sign_is_no_spelling(tmp_path):
    text = table("a,label", [1.5, 2], ["'1'", *["'-1'"] * 19])
    assert csv(tmp_path, text).load(1).labels == ("'-1'", "'1'")


@pytest.mark.parametrize(
    ("name", "cells", "split"),
    [
        ("set", ["train", "train", "test"], "set"),
        ("set", ["train", "Training", "test", "train", "unused", "test"], 2),
        ("train", [1, 1, 0], "train"),
        ("used for testing", ["no", "no", "yes"], "used for testing"),
        ("fold", ["1.0", "2.0", "3.0"], "fold=3"),
        ("era", ["old", "mid", "new"], "2=new"),
    ],
)
def test_a_named_column_assigns_the_parts(tmp_path, name, cells, split):
    text = table(f"n,{name},label", [n + 0.5 for n in range(60)], cells, "xy")
    found = csv(tmp_path, text, split=split).load(1)
    assert found.features == ("n",) and found.test_x[:, 0].astype(int).tolist() == [
        *range(2, 60, 3)
    ]
    assert len(found.train_y) == (30 if "unused" in cells else 40)


@pytest.mark.parametrize(
    ("split", "reason"),
    [
        (
            "era",
            "has 'new', 'old'; name the value of the test part, as in era=old",
        ),
        ("era=now", "expected a column with both parts"),
        ("age", "expected a column name"),
        ("label", "cannot also be in data.label"),
    ],
)
def test_a_split_that_assigns_nothing_is_rejected(tmp_path, split, reason):
    text = table("a,era,label", [1.5, 2], ["old", "old", "new"], "xy")
    with pytest.raises(UsageError, match=rf"data\.split = .*{reason}"):
        csv(tmp_path, text, split=split, label="label").load(1)


def notes_on_clinics(folder, cell):
    """The notes on a column whose cell(clinic, rng) is given."""
    rng = np.random.default_rng(1)
    for clinic in ("east", "west", "north"):
        rows = [f"{rng.integers(30, 80)},{cell(clinic, rng)},{rng.integers(2)}" for _ in range(600)]
        (folder / f"{clinic}.csv").write_text("\n".join(["age,stays,label", *rows]))
    notes = load(Csv, 1, folder=str(folder), gaps="fill").notes
    return [note for note in notes if "stays differs" in note]


@pytest.mark.parametrize("values", [[0, 0, 0, 1, 1, 2, 4], ["low", "high"]])
@pytest.mark.parametrize("share", [0, 0.01, 0.04])
def test_values_that_were_filled_in_do_not_make_owners_differ(tmp_path, values, share):
    def cell(clinic, rng):
        return rng.choice(values) if clinic == "east" or rng.random() < share else ""

    assert notes_on_clinics(tmp_path, cell) == []


def test_another_unit_is_found_among_many_gaps_with_the_measured_values(tmp_path):
    def cell(clinic, rng):
        if clinic != "west":
            return rng.choice([60, 80])
        return 154 if rng.random() < 0.1 else ""

    (note,) = notes_on_clinics(tmp_path, cell)
    assert "it is 154 (s.d. 0) in west" in note


ROWS = [f"{n};{(7 * n) % 11}.5;{'xyz'[(n - 1) // 20]}" for n in range(1, 61)]


@pytest.mark.parametrize(
    "rows",
    [
        [*ROWS, ";5.5;"],
        [*ROWS, "30.5;5.5;"],
        [*ROWS[:20], ";4.5;", *ROWS[20:40], ";6.5;", *ROWS[40:]],
        [*ROWS[:10], *ROWS[12:]],
        [";0.5;", *ROWS[1:]],
        [*ROWS[:5], ROWS[5][1:], *ROWS[6:]],
    ],
    ids=["means", "mean number", "subtotals", "deleted", "first", "gap"],
)
@pytest.mark.parametrize("name", ["plant", "id", "Patient"])
def test_row_numbers_are_left_out_also_beside_other_rows(tmp_path, rows, name):
    text = "\n".join([f"{name};height;label", *rows])
    assert csv(tmp_path, text).load(1).features == ("height",)


def test_a_column_that_only_rises_can_be_kept(tmp_path):
    rows = [f"{n + n // 3};{n % 7}.5;{'xy'[n % 2]}" for n in range(60)]
    text = "\n".join(["days;height;label", *rows, ";5.5;"])
    assert csv(tmp_path, text).load(1).features == ("height",)
    assert csv(tmp_path, text, keep=("days",)).load(1).features == ("days", "height")
