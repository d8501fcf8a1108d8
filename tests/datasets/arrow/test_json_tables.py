"""The orients of pandas, and records that lack keys."""

import json
from pathlib import Path

import numpy as np
import pytest
from support.datasets.typed_tables import assert_same, patients, read, refusal, write

from healmpi.datasets.arrow import json_files
from healmpi.datasets.arrow.kinds import is_leaf

pd = pytest.importorskip("pandas")
pytest.importorskip("pyarrow")
pytestmark = pytest.mark.usefixtures("here")


@pytest.mark.parametrize("index", [range(60, 0, -1), [f"p{row}" for row in range(60)]])
@pytest.mark.parametrize("orient", ["columns", "index", "split", "table", "records"])
def test_each_orient_of_pandas_gives_the_same_table(orient, index):
    pd.DataFrame(patients(), index).to_json("t.json", orient=orient, indent=1)
    assert_same(read(file="t.json"), read(file=write("t.csv", patients())))


@pytest.mark.parametrize("orient", ["columns", "index"])
def test_in_a_wide_table_of_numbers_the_numbered_axis_has_the_rows(orient):
    pd.DataFrame(np.eye(2, 3), columns=["users", "b", "c"]).to_json("t.json.gz", orient=orient)
    assert not is_leaf(Path("t.json.gz"))
    assert json_files.read(Path("t.json.gz")).table.column_names == ["users", "b", "c"]


def test_lists_can_be_columns_or_rows():
    expected = read(file=write("t.csv", patients()))
    rows = [*zip(*patients().values(), strict=True)]
    for document in (patients(), rows, [[*patients()], *rows]):
        Path("t.json").write_text(json.dumps(document))
        np.testing.assert_array_equal(read(file="t.json", label=4).train_x, expected.train_x)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (pd.DataFrame(np.eye(5, 3)).to_json(orient="index"), "it can have 5 or 3"),
        ("[[1, 2], [3]]", "row 2 is [3]"),
        ('{"a":\n {"0": 1,\n "1"', "a mistake in line 3"),
    ],
)
def test_a_doubtful_or_damaged_document_is_refused(text, reason):
    Path("t.json").write_text(text)
    assert reason in refusal(file="t.json")


@pytest.mark.parametrize("text", ['{"user_data": {"a": {}}}', '{"sizes": [1, 2], "name": "a"}'])
def test_other_documents_are_refused(text):
    Path("t.json").write_text(text)
    assert "t.json" in refusal(file="t.json")


def with_keys(keys):
    """A record in which each value is its own key. `s.w` is the key w in the record s."""
    record = {}
    for key in keys.split():
        outer, _, inner = key.rpartition(".")
        (record.setdefault(outer, {}) if outer else record)[inner] = key
    return record


FORMS = {
    "lines": lambda records: "\n\n".join(map(json.dumps, records)),
    "indented": lambda records: "\n".join(json.dumps(record, indent=1) for record in records),
    "list": json.dumps,
}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    ("keys", "columns"),
    [
        (["b y", "a b y"], "a b y"),
        (["c y", "a y", "b c y", "a b y"], "a b c y"),
        (["a y"] * 1500 + ["b", "a b y"], "a b y"),
        (["s.h y", "s.w s.h y"], "s.w s.h y"),
        (["y", "s.h y", "s.w s.h y"], "s.w s.h y"),
        (["a y", "y b a"], "a y b"),
    ],
)
def test_a_key_that_a_record_lacks_is_an_empty_cell(keys, columns, form):
    Path("t.json").write_text(FORMS[form]([*map(with_keys, keys)]))
    table = json_files.read(Path("t.json")).tidied(()).table
    assert sorted(table.column_names) == sorted(columns.split())
    for name, cells in table.to_pydict().items():
        assert cells == [name if name in own.split() else None for own in keys]
