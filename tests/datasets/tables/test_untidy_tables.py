"""Tables as they are published are read, or refused with options that work."""

from __future__ import annotations

import json
import shlex

import numpy as np
import pytest

from healmpi.config.configuration import Config
from healmpi.runs.preparation import load
from healmpi.settings import UsageError

ROWS = 120


def word(n: int) -> str:
    return "".join(chr(ord("a") + int(digit)) for digit in str(n))


def read(path, *options: str):
    return load(Config.load(None, (f"data.file={path}", *options)).resolve().chosen, 1)


def followed(path):
    """The refusal of a file, and the data with the options in its last line."""
    with pytest.raises(UsageError) as refusal:
        read(path)
    words = shlex.split(str(refusal.value).splitlines()[-1])
    assert {*words[::2]} == {"--set"}
    return str(refusal.value), read(path, *words[1::2])


def csv(folder, header: str, line):
    (folder / "set.csv").write_text("\n".join([header, *map(line, range(ROWS))]))
    return folder / "set.csv"


def json_lines(folder, record):
    pytest.importorskip("pyarrow")
    (folder / "set.jsonl").write_text("\n".join(json.dumps(record(n)) for n in range(ROWS)))
    return folder / "set.jsonl"


def workbook(folder, **sheets):
    for name in ("pyarrow", "python_calamine"):
        pytest.importorskip(name)
    book = pytest.importorskip("openpyxl").Workbook()
    for name, rows in sheets.items():
        sheet = book.create_sheet(name)
        for row in rows:
            sheet.append(row)
    book.save(folder / "set.xlsx")
    return folder / "set.xlsx"


def test_a_name_in_the_header_can_be_a_value_of_its_column(tmp_path):
    path = csv(tmp_path, "age,guest,paid", lambda n: f"{n % 9},{['guest', 'host'][n % 2]},{n % 3}")
    data = read(path, "data.label=3")
    assert data.features == ("age", "guest=guest", "guest=host") and sum(data.sizes) == ROWS


def test_the_fields_of_records_are_columns(tmp_path):
    def record(n):
        size = None if n == 5 else {"width": n / 4, "top": {"height": n % 7}}
        return {"size": size, "tags": {"old": n % 2, "red": int(n % 3 == 0)}}

    path = json_lines(tmp_path, record)
    data = read(path, "data.label=tags", "task.name=multi-label")
    assert data.features == ("size.width", "size.top.height")
    assert data.labels == ("tags.old", "tags.red") and sum(data.sizes) == ROWS - 1
    assert np.vstack([data.train_y, data.test_y]).sum(axis=0).tolist() == [59, 40]
    assert read(path, 'data.drop=["size"]', "data.label=tags.red").features == ("tags.old",)


def test_ids_are_not_taken_for_the_label(tmp_path):
    def record(n):
        return {"good": n % 2, "text": f"this is {word(n)}", "meta": {"id": 7 * n}}

    assert "label: column 1 (good)" in read(json_lines(tmp_path, record)).source


def test_classes_can_be_numbers_and_texts(tmp_path):
    _, data = followed(csv(tmp_path, "heat,class", lambda n: f"{n / 8},{'12U'[n % 3]}"))
    assert data.labels == ("1", "2", "U")


def test_one_refusal_chooses_the_sheet_and_decides_its_columns(tmp_path):
    rows = [["who", "heat", "label"], *([word(n), n / 8, n % 2] for n in range(ROWS))]
    said, data = followed(workbook(tmp_path, first=rows, second=[["a remark"]]))
    assert "'first', 'second'" in said and data.features == ("heat",)


def test_wide_titles_and_notes_around_a_table_are_left_out(tmp_path):
    above = [["made", "by", "us"], ["in May"], ["a", "b", "sort", "label"]]
    rows = [[n / 8, n % 7, "xy"[n % 2], n % 3] for n in range(ROWS)]
    data = read(workbook(tmp_path, only=[*above, *rows, ["Source"], [None, None, "ours"]]))
    assert data.features == ("a", "b", "sort=x", "sort=y") and sum(data.sizes) == ROWS
    assert "2 rows above the table, 2 rows below the table" in data.source


def test_a_last_row_with_gaps_is_no_note(tmp_path):
    rows = [["a", "b", "c", "label"], *([n / 8, n % 7, n % 5, "xy"[n % 2]] for n in range(ROWS))]
    path = workbook(tmp_path, only=[*rows, [None, None, None, "x"]])
    assert sum(read(path, "data.gaps=fill").sizes) == ROWS + 1


def test_a_refusal_names_the_file_once(tmp_path):
    said, _ = followed(csv(tmp_path, "a,b", lambda n: f"{n % 7}.5,{n % 4 / 8}"))
    assert said.count("set.csv") == 1
