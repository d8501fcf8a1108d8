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
from support.datasets.data_files import AGES, ILL, csv, load, table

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
    "the label first, by its name": ("Class,a,b\n1,0.5,2\n0,1.5,-2\n2,-1,1e3\n", {}),
    "numbered columns": ("0,1,2,species\n0.5,2,,dog\n1.5,-2,,cat\n-1,1e3,,wolf\n", {}),
    "a column that is left out": (
        "a,b,x1,c\n0.5,2,9,1\n1.5,-2,8,0\n-1,1e3,9,2\n",
        {"drop": ("x1",)},
    ),
    "columns that are left out": ("9,0.5,2,9,1\n7,1.5,-2,8,0\n7,-1,1e3,9,2\n", {"drop": (1, 4)}),
    "semicolons and decimal commas": ("a;b;c\n0,5;2;1\n1,5;-2;0\n-1,0;1.000;2\n", {}),
    "Excel's own line": ("sep=;\n0,5;2;1\n1,5;-2;0\n-1;1000;2\n", {}),
    "tabs": ("a\tb\tc\n0.5\t2\t1\n1.5\t-2\t0\n-1\t1e3\t2\n", {}),
    "spaces": ("  0.5   2 1\n  1.5  -2 0\n -1   1e3\t2\n", {}),
    "thousands": ('a,b,c\n0.5,2,1\n1.5,-2,0\n-1,"1,000",2\n', {}),
    "a title, empty columns and rows": (
        "Results 2024,,,\n,,,\na,b,c,\n0.5,2,1,\n1.5,-2,0,\n-1,1e3,2,\n,,,\n",
        {},
    ),
    "one-hot labels": ("0.5,2,0,1,0\n1.5,-2,1,0,0\n-1,1e3,0,0,1\n", {}),
    "R's table": ('"a" "b" "c"\n"1" 0.5 2 1\n"2" 1.5 -2 0\n"3" -1 1e3 2\n', {"drop": (1,)}),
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
    "a byte order mark": ("\ufeffc,a,b\n1,0.5,2\n0,1.5,-2\n2,-1,1e3\n", {"label": "c"}),
}


@pytest.mark.parametrize("name", ["set.csv", "set.csv.gz"])
@pytest.mark.parametrize(("text", "options"), GOOD_CSV.values(), ids=GOOD_CSV)
def test_csv_is_read_compressed_or_plain(tmp_path, text, options, name):
    found = csv(tmp_path, text, name, **options).load(1)
    assert rows_of(found) == PLAIN
    assert (found.name, found.classes, found.input_shape, len(found.test_y)) == ("csv", 3, (2,), 1)
    assert (found.train_x.dtype, found.train_y.dtype) == (np.float32, np.int64)


def test_csv_is_split_like_the_embedded_data_set_with_the_same_samples(tmp_path):
    spam = load(Spambase, 5)
    content = gzip.decompress(
        (Path(healmpi.__file__).parent / "data" / "spambase.csv.gz").read_bytes()
    )
    again = csv(tmp_path, content).load(5)
    for name in ("train_x", "train_y", "test_x", "test_y", "mean", "std"):
        assert np.array_equal(getattr(spam, name), getattr(again, name)), name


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


BAD_CSV = {
    "empty": ("", {}, "the file is empty"),
    "a header alone": ("a,b\n", {}, "the file has 0 samples; at least 2 are needed"),
    "one sample": ("1,0\n", {}, "the file has 1 sample; at least 2 are needed"),
    "one column": (
        "1\n2\n",
        {},
        "line 1 has one column; at least two are needed, separated by commas, semicolons or tabs",
    ),
    "a short line": ("1,2,0\n3,1\n", {}, "line 2 has 2 columns, but the first line has 3"),
    "a text among features": (
        "a,b,c\n1,2,0\n\n3,x,1\n",
        {},
        r"line 4, column 2 \(b\): 'x' is not a number; set data\.drop = \[2\] to leave out the column",
    ),
    "a hole": (
        "1,,0\n3,4,1\n",
        {},
        "1 sample left; at least 2 are needed; left out: 1 sample with empty cells",
    ),
    "holes": (
        "a,b,c\n" + "1,,0\n" * 9 + "3,4,1\n" * 5,
        {},
        r"only 5 of 14 samples have no empty cell; column 2 \(b\) has the most empty cells; set data\.drop = \[2\] to leave it out",
    ),
    "too large": (
        "1,0,2\n0,1,1e60\n",
        {"label": 1},
        "line 2, column 3: '1e60' is not finite in float32",
    ),
    "half a label": (
        "1,2,0\n1,3,0.5\n",
        {},
        r"labels must be text or whole numbers, but one is 0.5; "
        r"set task.name = 'regression' to predict numbers \(the labels come from column 3",
    ),
    "a measurement": (
        "".join(f"{n % 3},{n}.5,{n * n}\n" for n in range(60)),
        {},
        r"column 3 is used as the label column, but has 60 different numbers in 60 samples; set task\.name = 'regression' to predict",
    ),
    "names": (
        "".join(f"person {n},1,{n % 2}\n" for n in range(200)),
        {},
        r"column 1 has more than 100 different texts: 'person 0', .*; set data\.drop = \[1\] to leave it out",
    ),
    "numbers that may be ids": (
        "".join(f"{84000 + 7 * n * n},{n % 5},{n % 2}\n" for n in range(60)),
        {},
        r"column 1 could be a sample id or a feature; set data\.drop = \[1\] to leave it out, "
        r"or data\.keep = \[1\] to use it as a feature",
    ),
    "a slip in the first sample": (
        "a,b,c\n~1,2,x\n2,1,y\n5,3,y\n7,4,x\n",
        {},
        r"line 2, column 1 \(a\): '~1' is not a number",
    ),
    "a slip without a header": (
        "~1,2,x\n2,1,y\n5,3,y\n7,4,x\n",
        {},
        "a sample or a header in line 1; '~1' is unlike everything below it",
    ),
    "a slip in a label": (
        "a,b,c\n" + "1,2,yes\n3,4,no\n" * 20 + "5,6,Yes.\n",
        {},
        r"line 42, column 3 \(c\): the labels 'Yes\.' and 'yes' differ only in their spelling",
    ),
    "numbers with units": (
        "size,b,kind\n"
        + "".join(f"{n} {'cm' if n else 'in'},{n % 3},{'xy'[n % 2]}\n" for n in range(30)),
        {},
        r"column 1 \(size\) has numbers in several units: it contains both '1 cm' and '0 in'; "
        r"set data\.drop = \[1\] to leave it out, or data\.keep",
    ),
    "a number without the unit of the others": (
        "size,kind\n" + "9 cm,x\n8 cm,y\n" * 200 + "7,x\n",
        {},
        r"line 402, column 1 \(size\): '7' is not a number in cm like the others",
    ),
    "codes": (
        "day,kind\n" + "".join(f"{n + 1}th,{'xy'[n % 2]}\n" for n in range(30)),
        {},
        r"column 1 \(day\) has numbers with units, signs or dates, such as '1th'; set data\.drop = \[1\] to leave it out",
    ),
    "a column of labels that is empty": (
        "a,b,label\n1,2,\n3,4,\n",
        {},
        r"column 3 \(label\) is named like a label, but is empty",
    ),
    "a workbook": (
        b"\xd0\xcf\x11\xe0" + bytes(99),
        {},
        r"it is an Excel workbook, which is read if .* its name ends in \.xls; copy it",
    ),
    "bytes": (bytes(99), {}, "a text file with one line per sample; this file is not text"),
    "a pointer": (
        "version https://git-lfs.github.com/spec/v1\nsize 9\n",
        {},
        "a Git LFS pointer; run 'git lfs pull' to download",
    ),
    "libsvm": ("+1 1:0.5 3:2\n-1 2:1\n", {}, "in libsvm format; convert it with"),
    "a column without content in a header": (
        "case,1,2,group,note\n" + "".join(f"p{n},1,2,{'xy'[n % 2]},\n" for n in range(20)),
        {},
        "a sample or a header in line 1; 'note' is unlike everything below it",
    ),
    "texts among numbers": (
        "1,2,0\n1,3,1\n1,3,x\n",
        {},
        "line 3, column 3: the label 'x' is text, but the first label, '0', is not",
    ),
    "one class": ("1,2,x\n1,3,x\n", {}, "labels with at least two classes; all labels are 'x'"),
    "an open quote": ('1,2,0\n1,"3,1\n', {}, r"columns separated by commas in line 2 \("),
    "another encoding": (
        b"1,2,caf\x81\n1,3,th\x81\n",
        {},
        r"text in UTF-8, UTF-16 or Windows-1252 \(",
    ),
}


@pytest.mark.parametrize("name", ["set.csv", "set.csv.gz"])
@pytest.mark.parametrize(("text", "options", "reason"), BAD_CSV.values(), ids=BAD_CSV)
def test_an_unusable_csv_file_is_rejected_with_the_reason(tmp_path, text, options, reason, name):
    data = csv(tmp_path, text, name, **options)
    with pytest.raises(UsageError, match=rf"{name}(: |' is not allowed: .*){reason}"):
        data.load(1)


@pytest.mark.parametrize(
    ("label", "reason"),
    [
        (
            "d",
            r"'d' is not allowed: expected a column name from the first line \(a, b, a\) or a column number; .* 1 to 3",
        ),
        ("a", "'a' is not allowed: expected a column"),
        (0, "0 is not allowed: expected a column number from 1 to 3"),
        (4, "4 is not allowed: expected a column number from 1 to 3"),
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
    found = csv(tmp_path, "Id,size,colour,rank,ill\n" + rows, drop=("rank",)).load(3)
    assert found.summary() == (
        "csv: 30 samples of 3 features, 2 classes: 0 = no (15), 1 = yes (15); "
        "label: column 5 (ill); no column is named like a label, so the last one was used "
        "(set data.label to choose another); features: size, colour (one-hot: blue, red); "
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
    found = csv(tmp_path, "".join(",".join(map(str, line)) + "\n" for line in numbered)).load(1)
    assert rows_of(found) == sorted(
        (*map(float, np.float32(line[:-1])), line[-1] - 5 * (features == 4)) for line in lines
    )


def test_comments_above_a_table_are_skipped(tmp_path):
    table = "".join(f"{n}.5,{n % 3},{n % 2}\n" for n in range(12))
    plain = rows_of(csv(tmp_path, table).load(1))
    for above in (
        "# device 7, in mm\n# by hand\n",
        "% made, measured, checked, and saved\n",
        "# device 7, in mm\na,b,c\n",
        "# a,b,c\n",
    ):
        assert rows_of(csv(tmp_path, above + table).load(1)) == plain
    # as written by numpy.savetxt(..., header="a y c")
    spaced = csv(tmp_path, "# a y c\n" + table.replace(",", " ")).load(1)
    assert "label: column 2 (y)" in spaced.source and spaced.classes == 3


@pytest.mark.parametrize("rows", [3, 60, 300])
def test_decimal_commas_between_commas_are_not_columns(tmp_path, rows):
    for names, more in (("Age,Temp,Diagnosis", ()), ("Age,Temp,BMI,Diagnosis", (["24,1"],))):
        text = table(names, AGES, ["36,7", "38,1"], *more, [0, 1], rows=rows)
        with pytest.raises(UsageError, match=r"line 2 has \d columns, .* decimal commas \(as in"):
            csv(tmp_path, text).load(1)


def test_empty_cells_after_the_last_column_do_not_shift_the_names(tmp_path):
    found = csv(tmp_path, table("Age,Temp,Diagnosis", AGES, [36.7, 38.1, 37.2], ["0,", "1,"])).load(
        1
    )
    assert found.source == "label: column 3 (Diagnosis); features: Age, Temp"


@pytest.mark.parametrize("cells", [["36,7"] * 9 + ["36.8"], ["36,7", "36.8"]])
def test_mixed_decimal_marks_are_named_with_their_line(tmp_path, cells):
    with pytest.raises(
        UsageError,
        match=r"line \d+, column 2 \(Temp\): decimal points and commas are mixed; '36,7'",
    ):
        csv(tmp_path, table("Age;Temp;label", AGES, cells, ILL, separator=";")).load(1)


def test_ambiguous_csv_files_are_rejected_with_the_option_that_decides(tmp_path):
    doubtful = "1.234;1;a\n5.678;2;b\n"
    with pytest.raises(
        UsageError,
        match=r"data\.decimal = '' is not allowed: the decimal mark is ambiguous: '(1\.234|5\.678)'.*; use '\.' or ','",
    ):
        csv(tmp_path, doubtful).load(1)
    assert [
        csv(tmp_path, doubtful, decimal=mark).load(1).train_x.max() > 1000 for mark in ".,"
    ] == [False, True]
    with pytest.raises(
        UsageError,
        match=r"data\.label = '' is not allowed: .*'class' and 'target' could each be the label column",
    ):
        csv(tmp_path, "class,a,target\n1,2,0\n0,4,1\n").load(1)
    with pytest.raises(
        UsageError,
        match=r"data\.label = '' is not allowed: .*the labels could be in column 1 or column 3",
    ):
        csv(tmp_path, "p,1,x\ne,2,y\n" * 6).load(1)
    with pytest.raises(
        UsageError,
        match=r"data\.label = 2 is not allowed: it is ambiguous: column 2 is called '1'.* name in quotes",
    ):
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
