"""Each option of tables, on each format and each shape of samples: the same result, or a refusal.

Every sample carries the number of its row. So what a run gets can be compared with what the option
means, which each case states in plain Python.
"""

import dataclasses
import io
from collections.abc import Callable

import numpy as np
import pytest
from support.datasets.typed_tables import SQLITE, assert_same, read, refusal, write

from healmpi.datasets.formats.options import TableSettings
from healmpi.datasets.sentences.words import numbers_of

ROWS = range(48)
LATER_ROWS = range(48, 60)

FLAT = (".csv", ".parquet", ".arrow", ".jsonl", ".json", ".xlsx", ".sqlite")
NESTED = (".parquet", ".arrow", ".jsonl", ".json")


def word(row):
    return f"{'bcdfghkl'[row // 8]}a{'mnprstvw'[row % 8]}"


def png(row):
    file = io.BytesIO()
    pytest.importorskip("PIL.Image").new("L", (4, 4), row).save(file, "png")
    return {"bytes": file.getvalue(), "path": None}


def first_value(sample):
    return int(sample.flat[0])


def row_of_words(bag):
    (row,) = (row for row in range(60) if bag[numbers_of(word(row))].all())
    return row


@dataclasses.dataclass(frozen=True)
class Shape:
    column: str
    cell: Callable
    formats: tuple
    row_of: Callable = first_value
    options: dict = dataclasses.field(default_factory=dict)


SHAPES = {
    "numbers": Shape("dose", lambda row: row + 0.5, FLAT),
    "lists": Shape("doses", lambda row: [row + 0.5, row % 5 + 0.25], NESTED),
    "sentences": Shape(
        "text", lambda row: f"we saw {word(row)}", FLAT, row_of_words, {"text": "text"}
    ),
    "arrays": Shape("scan", lambda row: [[row + 0.5, 1.25], [2.25, 3.25]], NESTED),
    "tokens": Shape("input_ids", lambda row: [row, 70, 71], NESTED),
    "images": Shape("photo", png, (".parquet", ".arrow")),
}
WITH_FEATURES = {"numbers", "lists"}
WHOLE = {"arrays", "tokens", "images"}


@dataclasses.dataclass(frozen=True)
class Case:
    """Options, the further columns that they need, and what they mean.

    - used, label, owner, is_test: by row; None: there are no owners, or the test part is drawn
    - features: the further features, where samples are rows of a table
    - refused_for: the shapes for which the first option must be refused
    """

    options: dict
    columns: dict = dataclasses.field(default_factory=dict)
    used: Callable = lambda row: True
    label: Callable = lambda row: str(row % 2)
    owner: Callable | None = None
    is_test: Callable | None = None
    features: tuple = ()
    refused_for: set = frozenset()
    task: str = ""


def cycle(*cells):
    return lambda row: cells[row % len(cells)]


CASES = {
    "none": Case({}),
    "label": Case(
        {"label": "kind", "drop": ["label"]},
        {"kind": cycle("b", "a", "c")},
        label=cycle("b", "a", "c"),
    ),
    "label to regress": Case(
        {"label": "cost", "drop": ["label"]},
        {"cost": lambda row: row / 4},
        label=lambda row: [row / 4],
        task="regression",
    ),
    "labels": Case(
        {"label": ["label", "wet"]},
        {"wet": cycle(1, 0, 0)},
        label=lambda row: [row % 2, row % 3 == 0],
        task="multi-label",
    ),
    "listed labels": Case(
        {}, {"label": cycle("rain|wind", "wind")}, label=cycle([1, 1], [0, 1]), task="multi-label"
    ),
    "empty label": Case({}, {"label": cycle(0, 1, 0, None)}, used=lambda row: row % 4 < 3),
    "label NA": Case(
        {"missing": ["NA"]},
        {"label": cycle("a", "b", "NA")},
        used=lambda row: row % 3 < 2,
        label=cycle("a", "b", ""),
    ),
    "missing": Case(
        {"missing": [-999]}, {"label": cycle(0, 1, 0, -999)}, used=lambda row: row % 4 < 3
    ),
    "missing text": Case(
        {"missing": ["label=open"]},
        {"label": cycle("a", "b", "Open")},
        used=lambda row: row % 3 < 2,
        label=cycle("a", "b", ""),
    ),
    "owner": Case(
        {"owner": "town"},
        {"town": cycle("Ulm", "Bonn", None)},
        used=lambda row: row % 3 < 2,
        owner=cycle("Ulm", "Bonn", ""),
    ),
    "owner by number": Case(
        {"owner": "town"}, {"town": cycle(10, 9, 9)}, owner=cycle("10", "9", "9")
    ),
    "clear split": Case(
        {}, {"part": cycle("train", "train", "test")}, is_test=cycle(False, False, True)
    ),
    "split": Case(
        {"split": "part"},
        {"part": cycle("Train", "Test", "val")},
        used=lambda row: row % 3 < 2,
        is_test=cycle(False, True, None),
    ),
    "split by value": Case(
        {"split": "fold=3"}, {"fold": cycle(1, 2, 3)}, is_test=cycle(False, False, True)
    ),
    "split by flag": Case(
        {"split": "in test"},
        {"in test": cycle("no", "no", "yes")},
        is_test=cycle(False, False, True),
    ),
    "test_fraction": Case({"test_fraction": 0.25}),
    "test_file": Case({"test_file": "later"}, is_test=lambda row: row in LATER_ROWS),
    "drop": Case({"drop": ["remark"]}, {"remark": cycle("a", "b", None)}),
    "keep": Case({"keep": ["id"]}, {"id": lambda row: row}, features=("id",), refused_for=WHOLE),
    "categories": Case(
        {"categories": ["zip"]},
        {"zip": cycle(7, 8, 8)},
        features=("zip=7", "zip=8"),
        refused_for=WHOLE,
    ),
    "dates": Case(
        {"dates": ["day"], "date_order": "dmy"},
        {"day": cycle("01/02/2024", "08/02/2024", "08/02/2024")},
        features=("day",),
        refused_for=WHOLE,
    ),
    "gaps": Case({"gaps": "fill"}, {"age": cycle(30, None, 50)}, features=("age",)),
    "unknown label": Case({"label": "absent"}, refused_for=set(SHAPES)),
    **{
        f"unknown {option}": Case({option: value}, refused_for=set(SHAPES))
        for option, value in {
            "owner": "absent",
            "split": "absent",
            "text": "absent",
            "drop": ["absent"],
            "keep": ["absent"],
            "categories": ["absent"],
            "dates": ["absent"],
            "missing": ["absent=0"],
            "sheet": "absent",
            "train_split": "absent",
            "partitioner": "absent",
            "partitioner_options": {"alpha": 1},
        }.items()
    },
}

OF_SOME_SHAPES = {"image_size": [2], "channels": "last", "pad_token": 71, "context": 5}

TESTED_ELSEWHERE = {
    "file": "every case",
    "folder": "test_habits.py",
    "separator": "test_habits.py",
    "decimal": "test_habits.py",
    "tokenizer": "test_tokenized_columns.py",
    "test_split": "test_saved_datasets.py",
    "partitioner_shuffle": "test_flower_partitions.py",
}


def options_for(folder, ending, shape, case):
    """Write the table of a case. Returns the options that read it."""
    cells = {shape.column: shape.cell, "label": cycle(0, 1), **case.columns}

    def written(name, rows):
        return write(
            folder / f"{name}{ending}", {name: [*map(cells[name], rows)] for name in cells}
        )

    options = {"file": written("table", ROWS), **shape.options, **case.options}
    if "test_file" in options:
        options["test_file"] = written("later", LATER_ROWS)
    return options | ({"factory": SQLITE} if ending == ".sqlite" else {})


def test_there_is_a_case_for_every_option():
    covered = {option for case in CASES.values() for option in case.options}
    options = {item.name for item in dataclasses.fields(TableSettings)}
    assert covered | {*OF_SOME_SHAPES, *TESTED_ELSEWHERE} == options


def formats_for(shape, case):
    """The first format of a shape, and its share of the others.

    Shapes with the same formats take turns, so each case and each shape meets each format.
    """
    alike = [other for other in SHAPES.values() if other.formats == shape.formats]
    turn = (alike.index(shape) + [*CASES.values()].index(case)) % len(alike)
    first, *others = shape.formats
    return [first, *others[turn :: len(alike)]]


@pytest.mark.parametrize("shape_name", SHAPES)
@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_an_option_means_the_same_in_all_formats_and_shapes(tmp_path, case, shape_name):
    shape = SHAPES[shape_name]
    formats = formats_for(shape, case)
    each = [options_for(tmp_path, ending, shape, case) for ending in formats]
    if shape_name in case.refused_for:
        for options in each:
            assert refusal(case.task, **options).startswith(f"data.{next(iter(case.options))} = ")
        return

    data, *others = (read(case.task, **options) for options in each)
    for other, ending in zip(others, formats[1:], strict=True):
        assert_same(data, other, ending)
    train = [*map(shape.row_of, data.train_x)]
    test = [*map(shape.row_of, data.test_x)]
    rows = [*ROWS, *LATER_ROWS] if "test_file" in case.options else ROWS
    assert sorted(train + test) == [*filter(case.used, rows)]
    y = np.concatenate([data.train_y, data.test_y]).tolist()
    assert (y if case.task else [data.labels[number] for number in y]) == [
        *map(case.label, train + test)
    ]
    if case.owner:
        assert [data.owner_names[owner] for owner in data.owners] == [*map(case.owner, train)]
    elif case.is_test:
        assert test == [*filter(case.is_test, rows)]
    else:
        assert len(test) == round(case.options.get("test_fraction", 0.1) * len(y))
    if shape_name in WITH_FEATURES:
        assert tuple(name for name in data.features if not name.startswith("dose")) == case.features
    elif case.features:
        assert f"({next(iter(case.columns))})" in data.source.partition("left out")[2]


@pytest.mark.parametrize("mark", [7.5, "{}=7.5"])
@pytest.mark.parametrize("shape", ["numbers", "lists", "arrays"])
def test_a_mark_within_a_sample_is_a_gap(tmp_path, shape, mark):
    case = Case({"missing": [str(mark).format(SHAPES[shape].column)]})
    options = options_for(tmp_path, ".parquet", SHAPES[shape], case)
    data = read(**options)
    assert {*ROWS} - {*map(first_value, [*data.train_x, *data.test_x])} == {7}
    if shape == "arrays":
        assert refusal(**options, gaps="fill").startswith("data.gaps = 'fill' is not allowed")
    else:
        assert sum(read(**options, gaps="fill").sizes) == len(ROWS)


@pytest.mark.parametrize("shape", SHAPES.values(), ids=SHAPES)
@pytest.mark.parametrize("option", OF_SOME_SHAPES)
def test_an_option_for_another_shape_is_never_ignored_in_silence(tmp_path, option, shape):
    options = options_for(tmp_path, ".parquet", shape, Case({}))
    usual = read(**options)
    try:
        data = read(**options, **{option: OF_SOME_SHAPES[option]})
    except ValueError as error:
        assert str(error).startswith(f"data.{option} = ")
        return
    has_effect = (data.input_shape, [*data.train_extras]) != (
        usual.input_shape,
        [*usual.train_extras],
    )
    assert has_effect != any(f"data.{option} has no effect" in note for note in data.notes)


def test_one_column_of_flags_can_be_predicted_from_whole_samples(tmp_path):
    data = read("multi-label", **options_for(tmp_path, ".parquet", SHAPES["arrays"], Case({})))
    assert data.train_y.tolist() == [[first_value(x) % 2] for x in data.train_x]
    assert data.labels == ("label",)


def test_any_text_can_be_the_class_of_an_image(tmp_path):
    case = Case({}, {"label": cycle("NA", "?", "label")})
    assert read(**options_for(tmp_path, ".parquet", SHAPES["images"], case)).labels == (
        "?",
        "NA",
        "label",
    )


@pytest.mark.parametrize("option", ["owner", "split", "text"])
def test_the_column_of_arrays_has_no_other_role(tmp_path, option):
    options = options_for(tmp_path, ".parquet", SHAPES["arrays"], Case({option: "scan"}))
    assert refusal(**options).startswith(f"data.{option} = 'scan' is not allowed")


def test_a_mark_is_found_after_float32_has_rounded_it(tmp_path):
    case = Case({"missing": [-999.9]}, {"age": cycle(*np.float32([30, 40, -999.9]))})
    assert sum(read(**options_for(tmp_path, ".parquet", SHAPES["numbers"], case)).sizes) == 32
