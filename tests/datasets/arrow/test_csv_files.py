"""csv files are read with any separator, quotes and encoding, or rejected with the reason."""

from __future__ import annotations

import gzip
import itertools
import random
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.datasets.csv_variants import CELLS, Written, arbitrary, complaint_about, rows_of
from support.datasets.data_files import AGES, csv, load, table

import healmpi
from healmpi.datasets.formats.spambase import Spambase
from healmpi.settings import UsageError

PLAIN = [(-1.0, 1e3, 2), (0.5, 2.0, 1), (1.5, -2.0, 0)]
GOOD_CSV = {
    "plain": ("0.5,2,1\n1.5,-2,0\n-1,1e3,2\n", {}),
    "with a header": ("a,b,c\n0.5,2,1\n1.5,-2,0\n-1,1e3,2\n", {}),
    "label by name": ("c,a,b\n1,0.5,2\n0,1.5,-2\n2,-1,1e3\n", {"label": "c"}),
    "label by number": ("0.5,1,2\n1.5,0,-2\n-1,2,1e3\n", {"label": 2}),
    "label by number with a header": ("a,c,b\n0.5,1,2\n1.5,0,-2\n-1,2,1e3\n", {"label": 2}),
    "a header of numbers": ("2019,2020,2021\n0.5,2,1\n1.5,-2,0\n-1,1e3,2\n", {"label": "2021"}),
    "labels as texts": ("0.5,2,dog\n1.5,-2,cat\n-1,1e3,wolf\n", {}),
    "labels written as floats": ("0.5,2,1.0\n1.5,-2,0.0\n-1,1e3,2.0\n", {}),
    "labels of any numbers": ("0.5,2,7\n1.5,-2,-1\n-1,1e3,9000\n", {}),
    "the label first, by its name": ("Class,a,b\n1,0.5,2\n0,1.5,-2\n2,-1,1e3\n", {"label": ""}),
    "numbered columns": ("0,1,2,species\n0.5,2,,dog\n1.5,-2,,cat\n-1,1e3,,wolf\n", {"label": ""}),
    "a column that is left out": (
        "a,b,x1,c\n0.5,2,9,1\n1.5,-2,8,0\n-1,1e3,9,2\n",
        {"drop": ("x1",), "label": "c"},
    ),
    "columns that are left out": (
        "9,0.5,2,9,1\n7,1.5,-2,8,0\n7,-1,1e3,9,2\n",
        {"drop": (1, 4), "label": 5},
    ),
    "semicolons and decimal commas": ("a;b;c\n0,5;2;1\n1,5;-2;0\n-1,0;1.000;2\n", {}),
    "Excel's own line": ("sep=;\n0,5;2;1\n1,5;-2;0\n-1;1000;2\n", {}),
    "tabs": ("a\tb\tc\n0.5\t2\t1\n1.5\t-2\t0\n-1\t1e3\t2\n", {}),
    "spaces": ("  0.5   2 1\n  1.5  -2 0\n -1   1e3\t2\n", {}),
    "thousands": ('a,b,c\n0.5,2,1\n1.5,-2,0\n-1,"1,000",2\n', {}),
    "a title, empty columns and rows": (
        "Results 2024,,,\n,,,\na,b,c,\n0.5,2,1,\n1.5,-2,0,\n-1,1e3,2,\n,,,\n",
        {},
    ),
    "one-hot labels": ("0.5,2,0,1,0\n1.5,-2,1,0,0\n-1,1e3,0,0,1\n", {"label": (3, 4, 5)}),
    "R's table": (
        '"a" "b" "c"\n"1" 0.5 2 1\n"2" 1.5 -2 0\n"3" -1 1e3 2\n',
        {"drop": (1,), "label": "c"},
    ),
    "UTF-16": ("a\tb\tgröße\n0.5\t2\t1\n1.5\t-2\t0\n-1\t1e3\t2\n".encode("utf-16"), {}),
    "Windows-1252": (
        "a,b,größe\n0.5,2,1\n1.5,-2,0\n-1,1e3,2\n".encode("cp1252"),
        {"label": "größe"},
    ),
    "a sample with an empty cell": ("a,b,c\n0.5,2,1\n,3,2\n1.5,-2,0\n-1,1e3,2\n1,?,1\n", {}),
    "quotes, spaces, empty lines": (
        '"a", b , c\r\n\r\n 0.5, "2", 1\r\n1.5, -2, 0\r\n \r\n-1,1e3,2',
        {"label": "c"},
    ),
    "a title with a comma": ("Bonn, May 2024\na,b,c\n0.5,2,1\n1.5,-2,0\n-1,1e3,2\n", {}),
    "a name in another case": ("a,b,Kind\n0.5,2,1\n1.5,-2,0\n-1,1e3,2\n", {"label": "kind"}),
    "negative numbers in brackets": ("a,b,c\n0.5,2,1\n1.5,(2),0\n(1.00),1e3,2\n", {}),
    "wide digits": ("a,b,c\n０．５,2,1\n1.5,－２,0\n-1,1e3,2\n", {}),
    "a byte order mark": ("\ufeffc,a,b\n1,0.5,2\n0,1.5,-2\n2,-1,1e3\n", {"label": "c"}),
}


@pytest.mark.parametrize("name", ["set.csv", "set.csv.gz"])
@pytest.mark.parametrize(("text", "options"), GOOD_CSV.values(), ids=GOOD_CSV)
def test_csv_is_read_compressed_or_plain(tmp_path, text, options, name):
    found = csv(tmp_path, text, name, **{"label": 3} | options).load(1)
    assert rows_of(found) == PLAIN
    assert (found.name, found.classes, found.input_shape, len(found.test_y)) == ("csv", 3, (2,), 1)
    assert (found.train_x.dtype, found.train_y.dtype) == (np.float32, np.int64)


def test_the_file_of_an_embedded_data_set_gives_its_samples(tmp_path):
    path = Path(healmpi.__file__).parent / "data" / "spambase.csv.gz"
    again = csv(tmp_path, gzip.decompress(path.read_bytes())).load(5)
    assert rows_of(again) == rows_of(load(Spambase, 5))


@pytest.mark.parametrize("name", ["set.csv", "set.csv.gz"])
def test_the_samples_of_a_csv_file_are_estimated_without_reading_it(tmp_path, name):
    rng = np.random.default_rng(2)
    text = "".join(
        f"{a:.6f},{b:.6f},{c}\n"
        for a, b, c in zip(
            rng.random(9000), rng.random(9000), rng.integers(2, size=9000), strict=True
        )
    )
    assert csv(tmp_path, text, name).samples() == pytest.approx(9000, rel=0.05)


LAST = {"label": 3}
BAD_CSV = {
    "empty": ("", {}, "a table; it is empty"),
    "a header alone": ("a,b\n", {}, "the file has 0 samples; at least 2 are needed"),
    "one sample": ("1,0\n", {}, "the file has 1 sample; at least 2 are needed"),
    "one column": ("1\n2\n", {}, "at least two columns are needed, separated by commas"),
    "a short line": ("1,2,0\n4,5,1\n3,1\n", {}, "3 columns; line 3 has 2 columns"),
    "a text among features": (
        "a,b,c\n1,2,0\n\n3,x,1\n",
        LAST,
        r"line 4, column 2 \(b\): 'x' is not a number",
    ),
    "holes": (
        "a,b,c\n" + "1,,0\n" * 9 + "3,4,1\n" * 5,
        LAST,
        r"empty cells would remove 9 of the 14 samples; column 2 \(b\) has most of them",
    ),
    "too large": (
        "1,0,2\n0,1,1e60\n",
        {"label": 1},
        r"line 2, column 3: '1e\+60' is not a number that float32 has",
    ),
    "infinite": ("1,0,2\n0,1,inf\n", {"label": 1}, "line 2, column 3: 'inf' is not a number"),
    "half a label": (
        "1,2,0\n1,3,0.5\n",
        LAST,
        "column 3 has numbers that are not whole, so they are no classes; set task.name",
    ),
    "a measurement": (
        "".join(f"{n % 3},{n}.5,{n * n}\n" for n in range(60)),
        LAST,
        "column 3 has 60 different values in 60 samples, so they are no classes; set task.name",
    ),
    "numbers that may be ids": (
        "".join(f"{84000 + 7 * n * n},{n % 5},{n % 2}\n" for n in range(60)),
        LAST,
        "column 1 could be a sample id or a feature; add it to data.drop .* or to data.keep",
    ),
    "a slip in the first sample": (
        "a,b,c\n~1,2,x\n2,1,y\n5,3,y\n7,4,x\n",
        LAST,
        r"line 2, column 1 \(a\): '~1' is not a number",
    ),
    "a slip without a header": (
        "~1,2,x\n2,1,y\n5,3,y\n7,4,x\n",
        LAST,
        "line 1, column 1: '~1' is not a number",
    ),
    "numbers with units": (
        "size,b,kind\n"
        + "".join(f"{n % 9} {'kg' if n else 'lb'},{n % 3},{'xy'[n % 2]}\n" for n in range(30)),
        LAST,
        r"column 1 \(size\) has numbers in several units: kg and lb; use one unit",
    ),
    "a number without the unit of the others": (
        "size,label\n" + "9 cm,x\n8 cm,y\n" * 200 + "7,x\n",
        {},
        r"column 1 \(size\) has numbers in several units: none and cm",
    ),
    "codes": (
        "day,kind\n" + "".join(f"{n + 1}th,{'xy'[n % 2]}\n" for n in range(30)),
        {},
        r"column 1 \(day\) has numbers with an unknown unit or sign; add it to data\.drop",
    ),
    "a column of labels that is empty": (
        "a,b,label\n1,2,\n3,4,\n",
        {},
        r"column 3 \(label\) has the labels, but is empty",
    ),
    "bytes": (bytes(99), {}, "a text file with one line per sample; it is in another format"),
    "a pointer": (
        "version https://git-lfs.github.com/spec/v1\nsize 9\n",
        {},
        "a Git LFS pointer; run 'git lfs pull' to download",
    ),
    "a column without content in a header": (
        "case,1,2,group,note\n" + "".join(f"p{n},1,2,{'xy'[n % 2]},\n" for n in range(20)),
        {},
        "a sample or a header in line 1; 'note' is unlike everything below it",
    ),
    "texts among numbers": (
        "1,2,0\n1,3,1\n1,3,x\n",
        LAST,
        "line 3, column 3: 'x' is not a number",
    ),
    "one class": ("1,2,x\n1,3,x\n", LAST, "at least two classes.* all labels are 'x'"),
    "an open quote": ('1,2,0\n4,5,1\n1,"3,1\n', {}, "quotes around whole cells in line 3"),
    "another encoding": (
        b"1,2,caf\x81\n1,3,th\x81\n",
        {},
        "text in one of UTF-8, UTF-16 and Windows-1252",
    ),
    "too many columns": (
        ("0," * 100_000 + "1\n") * 3,
        {},
        "at most 100,000 columns; the table has 100,001",
    ),
}


@pytest.mark.parametrize("name", ["set.csv", "set.csv.gz"])
@pytest.mark.parametrize(("text", "options", "reason"), BAD_CSV.values(), ids=BAD_CSV)
def test_an_unusable_csv_file_is_rejected_with_the_reason(tmp_path, text, options, reason, name):
    data = csv(tmp_path, text, name, **options)
    with pytest.raises(UsageError, match=rf"(?s){name}(: |' is not allowed: ).*{reason}"):
        data.load(1)


@pytest.mark.parametrize(
    ("label", "reason"),
    [
        ("d", r"'d' is not allowed: expected a column name \(a, b, a\) or a column number"),
        ("a", "'a' is not allowed: expected a column"),
        (0, "0 is not allowed: .* a column number from 1 to 3"),
        (4, "4 is not allowed: .* a column number from 1 to 3"),
    ],
)
def test_a_missing_or_ambiguous_label_column_is_rejected(tmp_path, label, reason):
    with pytest.raises(UsageError, match=rf"data\.label = {reason}"):
        csv(tmp_path, "a,b,a\n1,2,0\n3,4,1\n", label=label).load(1)


@pytest.mark.parametrize("place", [60, 200, -9])
def test_a_damaged_compressed_csv_file_is_rejected(tmp_path, place):
    rng = np.random.default_rng(2)
    data = csv(
        tmp_path,
        "".join(f"{a:.9f},{b:.9f},{a > b:d}\n" for a, b in rng.random((99, 2))),
        "set.csv.gz",
    )
    path = tmp_path / "set.csv.gz"
    content = path.read_bytes()
    path.write_bytes(content[:place] + (b"\xff" * 50 + content[place + 50 :] if place > 0 else b""))
    with pytest.raises(
        UsageError, match=r"data\.file = '.*set\.csv\.gz'.*a readable, complete file"
    ):
        data.load(1)


def test_the_line_about_a_csv_file_says_how_it_was_read(tmp_path):
    rows = "".join(
        f"{n},{n % 7}.5,{'red' if n % 3 else 'blue'},{n * 7 % 5 if n != 4 else ''},{'yes' if n % 2 else 'no'}\n"
        for n in range(30)
    )
    found = csv(tmp_path, "Id,size,colour,rank,ill\n" + rows, drop=("rank",), label="ill").load(3)
    assert found.summary() == (
        "csv: 30 samples of 3 features, 2 classes: 0 = no (15), 1 = yes (15); "
        "label: column 5 (ill); features: size, colour (one-hot: blue, red); "
        "left out: column 4 (rank), column 1 (Id) with sample ids"
    )
    assert set(map(tuple, found.train_x[:, 1:])) == {(0.0, 1.0), (1.0, 0.0)}, (
        "one-hot, in alphabetical order"
    )


@pytest.mark.parametrize(
    ("index", "features", "whole"),
    [*itertools.product((True, False), (1, 2, 4, 12), (False,)), (True, 2, True), (False, 4, True)],
)
def test_arrays_written_by_pandas_have_numbers_as_column_names(tmp_path, index, features, whole):
    rng = np.random.default_rng(7)
    x = (
        rng.integers(0, 6, (60, features))
        if whole
        else rng.random((60, features)).round(3) + 0.0001
    )
    lines = [[*row, n // 20 + 5 * (features == 4)] for n, row in enumerate(x.tolist())]
    numbered = [[*range(features + 1)], *lines]
    if index:
        numbered = [[at, *line] for at, line in zip(["", *range(60)], numbered, strict=True)]
    text = "".join(",".join(map(str, line)) + "\n" for line in numbered)
    found = csv(tmp_path, text, label=str(features) if whole else "").load(1)
    assert rows_of(found) == sorted(
        (*map(float, np.float32(line[:-1])), line[-1] - 5 * (features == 4)) for line in lines
    )


def test_comments_above_a_table_are_skipped(tmp_path):
    table = "".join(f"{n}.5,{n % 3},{n % 2}\n" for n in range(12))
    plain = rows_of(csv(tmp_path, table, label=3).load(1))
    for above in (
        "# device 7, in mm\n# by hand\n",
        "% made, measured, checked, and saved\n",
        "# device 7, in mm\na,b,c\n",
        "# a,b,c\n",
    ):
        assert rows_of(csv(tmp_path, above + table, label=3).load(1)) == plain
    # as written by numpy.savetxt(..., header="a y c")
    spaced = csv(tmp_path, "# a y c\n" + table.replace(",", " ")).load(1)
    assert "label: column 2 (y)" in spaced.source and spaced.classes == 3


@pytest.mark.parametrize("rows", [3, 60, 300])
def test_decimal_commas_between_commas_are_not_columns(tmp_path, rows):
    for names, more in (("Age,Temp,Diagnosis", ()), ("Age,Temp,BMI,Diagnosis", (["24,1"],))):
        text = table(names, AGES, ["36,7", "38,1"], *more, [0, 1], rows=rows)
        with pytest.raises(UsageError, match=r"line 2 has \d columns; decimal commas need"):
            csv(tmp_path, text).load(1)


def test_empty_cells_after_the_last_column_do_not_shift_the_names(tmp_path):
    found = csv(tmp_path, table("Age,Temp,Diagnosis", AGES, [36.7, 38.1, 37.2], ["0,", "1,"])).load(
        1
    )
    assert found.source == "label: column 3 (Diagnosis); features: Age, Temp"


@pytest.mark.parametrize("cells", [["36,7"] * 9 + ["36.8"], ["36,7", "36.8"]])
def test_decimal_marks_may_be_mixed_where_each_number_has_one_meaning(tmp_path, cells):
    found = csv(tmp_path, table("Age;Temp;label", AGES, cells, "xyy", separator=";")).load(1)
    assert set(found.train_x[:, 1]) == set(np.float32([36.7, 36.8]))
    text = table("Age;Temp;label", AGES, [*cells, "1.234"], "xyy", separator=";")
    with pytest.raises(UsageError, match=r"'1\.234' can mean 1234 or 1\.234"):
        csv(tmp_path, text).load(1)


def test_a_decimal_comma_may_first_occur_late(tmp_path):
    amounts = [n % 90 + (0.5 if n > 300 else 0) for n in range(600)]
    cells = [f"{amount:g}".replace(".", ",") for amount in amounts]
    found = csv(tmp_path, table("amount;label", cells, "xyy", rows=600, separator=";")).load(1)
    assert [row[0] for row in rows_of(found)] == sorted(amounts)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("rows", [6, 70_000])
@pytest.mark.parametrize("word", ["Größe", "½µ", "ǅ ʃ", "名前", "✅"])
def test_texts_keep_their_letters(tmp_path, word, rows, encoding):
    text = "\ufeff" * (encoding != "utf-8") + table("a,label", [1.5, 2], [word, "b"], rows=rows)
    assert set(csv(tmp_path, text.encode(encoding)).load(1).labels) == {word, "b"}


def test_ambiguous_csv_files_are_rejected_with_the_option_that_decides(tmp_path):
    doubtful = "1.234;1;a\n5.678;2;b\n"
    with pytest.raises(UsageError, match=r"is ambiguous: '1\.234' can mean .* set data\.decimal"):
        csv(tmp_path, doubtful, label=3).load(1)
    for mark, smallest in (".", np.float32(1.234)), (",", 1234):
        assert rows_of(csv(tmp_path, doubtful, decimal=mark, label=3).load(1))[0][0] == smallest
    with pytest.raises(
        UsageError, match=r"1 \(class\), column 3 \(target\) could each be the label"
    ):
        csv(tmp_path, "class,a,target\n1,2,0\n0,4,1\n").load(1)
    with pytest.raises(UsageError, match="column 1, column 3 could each be the label"):
        csv(tmp_path, "p,1.5,x\ne,2,y\n" * 6).load(1)
    with pytest.raises(UsageError, match=r"data\.label = 2 .* ambiguous.* name in quotes"):
        csv(tmp_path, "0,1,2,3\n1.5,2,0,1\n0,4.5,1,1\n", label=2, drop=("3",)).load(1)


@pytest.mark.parametrize("seed", range(60))
def test_a_table_is_read_with_any_separator_quotes_and_encoding(tmp_path, seed):
    assert Written(seed).complaint(tmp_path) == ""


@pytest.mark.parametrize("seed", range(60))
def test_a_table_is_read_with_units_titles_and_empty_columns(tmp_path, seed):
    assert Written(seed, plain=False).complaint(tmp_path) == ""


@given(
    st.lists(
        st.lists(st.sampled_from(CELLS) | st.text(max_size=5), min_size=1, max_size=5), max_size=12
    ),
    st.sampled_from(",;\t| "),
)
def test_any_table_gives_finite_samples_or_is_rejected(tmp_path_factory, lines, separator):
    content = "\n".join(separator.join(line) for line in lines).encode(errors="replace")
    assert complaint_about(tmp_path_factory.getbasetemp(), content) == ""


@pytest.mark.parametrize("seed", range(100))
def test_a_table_of_a_few_arbitrary_cells_gives_finite_samples_or_is_rejected(tmp_path, seed):
    assert complaint_about(tmp_path, arbitrary(random.Random(seed))) == ""
