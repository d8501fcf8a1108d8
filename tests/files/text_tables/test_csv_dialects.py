"""The separator can be named, and compressed files, comments and ARFF are read."""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import random
import zipfile
from csv import field_size_limit

import pytest
from support.datasets.csv_variants import rows_of
from support.datasets.data_files import csv

from healmpi.datasets.formats.tables import Csv
from healmpi.files.text_tables import dialect
from healmpi.settings import UsageError

TEXT = "a,b,label\n0.5,2,1\n1.5,-2,0\n-1,1e3,2\n"
ROWS = [(-1.0, 1e3, 2), (0.5, 2.0, 1), (1.5, -2.0, 0)]


def zipped(files: dict[str, bytes], method: int = zipfile.ZIP_DEFLATED) -> bytes:
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w", method) as archive:
        for name, data in files.items():
            archive.writestr(name, data)
    return content.getvalue()


PACKERS = {
    "gz": gzip.compress,
    "bz2": bz2.compress,
    "xz": lambda data: lzma.compress(data, preset=0),
    "zip": lambda data: zipped({"README.txt": b"-", "t/t.csv": data, "__MACOSX/t/t.csv": b"-"}),
}


@pytest.mark.parametrize(
    ("name", "letter"), [("tab", "\t"), ("space", " "), (":", ":"), ("§", "§"), ("\x1f", "\x1f")]
)
def test_the_separator_can_be_named(tmp_path, name, letter):
    assert rows_of(csv(tmp_path, TEXT.replace(",", letter), separator=name).load(1)) == ROWS


def test_an_unknown_separator_is_asked_for(tmp_path):
    with pytest.raises(UsageError, match=r"at least two columns .* data\.separator"):
        csv(tmp_path, TEXT.replace(",", ":")).load(1)


@pytest.mark.parametrize("name", ["::", '"', "\n"])
def test_a_separator_is_one_character(name):
    with pytest.raises(UsageError, match=r"data\.separator = .* expected 'tab'"):
        Csv.Settings(separator=name)


@pytest.mark.parametrize(("separator", "quote"), [(",", '"'), (",", ""), ("\t", ""), (";", '"')])
def test_spaces_and_commas_in_sentences_do_not_separate_columns(tmp_path, separator, quote):
    rng = random.Random(0)
    words = [*({"go;", "now,", "a|b"} - {"go;" * (separator == ";"), "now," * (separator == ",")})]
    words = [*sorted(words), "we", "meet", "at", "5", "12"]
    rows = [["kind", "text"]]
    rows += [[rng.choice("xy"), " ".join(rng.choices(words, k=3 + n % 9))] for n in range(40)]
    path = tmp_path / "set.csv"
    path.write_text("".join(separator.join(quote + c + quote for c in r) + "\n" for r in rows))
    with dialect.opened(path) as table:
        assert [line.cells for line in table.lines] == rows


@pytest.mark.parametrize("dropped", ["code", 1])
def test_a_dropped_column_does_not_decide_the_decimal_mark(tmp_path, dropped):
    text = "code\ta\tb\tlabel\n7.0\t0,5\t2\t1\n8.0\t1,5\t-2\t0\n9.0\t-1,0\t1000\t2\n"
    assert rows_of(csv(tmp_path, text, drop=(dropped,)).load(1)) == ROWS


def test_comments_within_and_below_a_table_are_skipped_and_counted(tmp_path):
    text = TEXT.replace("1.5", "# again, later\n1.5") + "%\n% the end\n"
    found = csv(tmp_path, text).load(1)
    assert rows_of(found) == ROWS and found.source.endswith("left out: 3 comment lines")
    with pytest.raises(UsageError, match="line 5 has 2 columns"):
        csv(tmp_path, TEXT + "#7,1\n").load(1)


@pytest.mark.parametrize("column", ["", "word"])
def test_comments_can_follow_texts_and_units(tmp_path, column):
    table = "word,size,label\n" + "red,5 kg,0\nblue,7 kg,1\n" * 5 + "# the end\n" * 9
    (path := tmp_path / "set.csv").write_text(table)
    found = Csv(Csv.Settings(file=str(path), text=column)).load(1)
    assert sum(found.sizes) == 10 and "9 comment lines" in found.source


def test_a_cell_can_be_a_long_document_and_the_limit_of_the_process_stays(tmp_path):
    (path := tmp_path / "set.csv").write_text(f'a,b\n"{"word " * 50_000}",1\n')
    with dialect.opened(path) as table:
        assert [len(line.cells[0]) for line in table.lines] == [1, 250_000]
    assert field_size_limit() < 250_000


@pytest.mark.parametrize("ending", PACKERS)
def test_a_compressed_table_is_read_unless_it_is_damaged(tmp_path, ending):
    content = PACKERS[ending](TEXT.encode())
    assert rows_of(csv(tmp_path, content, "set.packed").load(1)) == ROWS
    at = content.index(b"t/t.csv") + 12 if ending == "zip" else len(content) // 2
    damaged = csv(tmp_path, content[:at] + b"\xff\xff" + content[at + 2 :], "set.packed")
    with pytest.raises(UsageError, match="expected a readable, complete file"):
        damaged.load(1)
    assert damaged.samples() == 0


@pytest.mark.parametrize("ending", PACKERS)
@pytest.mark.parametrize("lines", [0, 300])
def test_an_endless_line_is_not_unpacked_whole(tmp_path, monkeypatch, ending, lines):
    monkeypatch.setattr(dialect, "LONGEST_LINE", 1000)
    monkeypatch.setattr(dialect, "_HEAD_CHARACTERS", 1000)
    content = PACKERS[ending](b"1,2,0\n" * lines + b"1" * 50_000)
    with pytest.raises(UsageError, match="lines of less than 1000 characters"):
        csv(tmp_path, content, "set.packed").load(1)


def test_an_archive_needs_one_table_in_the_usual_compression(tmp_path):
    with pytest.raises(UsageError, match=r"one table, not 2 files \(a.csv, b.csv\); unpack it"):
        csv(tmp_path, zipped({"a.csv": b"1", "b.csv": b"2"}), "set.zip").load(1)
    with pytest.raises(UsageError, match=r"the usual compression .*; unpack it"):
        csv(tmp_path, zipped({"a.csv": b"1"}, zipfile.ZIP_BZIP2), "set.zip").load(1)


def test_the_owners_in_a_folder_can_have_compressed_files(tmp_path):
    for owner in "north", "south":
        (tmp_path / f"{owner}.csv.zip").write_bytes(PACKERS["zip"](TEXT.encode()))
    assert Csv(Csv.Settings(folder=str(tmp_path))).load(1).owner_names == ("north", "south")


ARFF = """% A comment, with 'quotes
@RELATION 'some flowers'
@attribute 'petal, long' numeric
@attribute wide {'not wide', wide}
@ATTRIBUTE class {a,'b\\'s'}

@DATA
0.5,wide,a
% another comment
1.5, 'not wide', 'b\\'s' % and one more
?,wide,a
{0 2.5, 2 "b's"}
{1 wide}
"""


def test_arff_is_read_with_its_names_quotes_gaps_and_sparse_lines(tmp_path):
    found = csv(tmp_path, ARFF, "set.arff.gz").load(1)
    assert found.features == ("petal, long", "wide=not wide", "wide=wide")
    assert found.labels == ("a", "b's")
    assert rows_of(found) == [(0, 0, 1, 0), (0.5, 0, 1, 0), (1.5, 1, 0, 1), (2.5, 1, 0, 1)]


def test_arff_can_declare_many_columns(tmp_path):
    names = "".join(f"@attribute {n} real\n" for n in range(301))
    lines = "".join(f"{f'{n}.5,' * 300}{n % 2}\n" for n in range(4))
    assert csv(tmp_path, f"@relation r\n{names}@data\n{lines}").load(1).input_shape == (300,)


@pytest.mark.parametrize(
    ("line", "reason"),
    [("1,wide", "line 14 has 2 columns"), ("{7 1}", "a column from 0 to 2 and a value in line 14")],
)
def test_a_mistake_in_arff_is_reported_with_its_line(tmp_path, line, reason):
    with pytest.raises(UsageError, match=reason):
        csv(tmp_path, f"{ARFF}{line}\n").load(1)


@pytest.mark.parametrize("encodings", [("utf-8", "cp1252"), ("cp1252", "utf-8")])
@pytest.mark.parametrize("block", [2**20, 100])
def test_a_file_with_two_encodings_is_refused(tmp_path, monkeypatch, encodings, block):
    monkeypatch.setattr(dialect, "_HEAD_CHARACTERS", block)
    halves = (("1.5,red\n2.5,grün\n" * 2000).encode(encoding) for encoding in encodings)
    with pytest.raises(UsageError, match="text in one of UTF-8, UTF-16 and Windows-1252"):
        csv(tmp_path, b"a,label\n" + b"".join(halves)).load(1)


def test_spaces_can_separate_numbers_with_decimal_commas(tmp_path):
    text = "a b label\n" + '1,5 "x y" 0\n-2,25 red 1\n' * 10
    assert rows_of(csv(tmp_path, text).load(1)) == [(-2.25, 1, 0, 1)] * 10 + [(1.5, 0, 1, 0)] * 10


@pytest.mark.parametrize("separator", [",", ", ", "\t", "  "])
@pytest.mark.parametrize("end", ["\n", "\r"])
def test_too_many_columns_are_refused_before_the_rest_is_read(
    tmp_path, monkeypatch, separator, end
):
    monkeypatch.setattr(dialect, "MOST_COLUMNS", 20)
    lines = [separator.join([cell] * 21) + end for cell in ('"a, b"', *["1.5"] * 9000)]
    without_its_end = gzip.compress("".join(lines).encode())[:-9]
    with pytest.raises(UsageError, match="at most 20 columns; the table has 21"):
        csv(tmp_path, without_its_end, "set.packed").load(1)


@pytest.mark.parametrize("line", ['"{}",1,2\n', "{}\t1\t2\n", "{};1;2\r"])
def test_the_commas_in_long_cells_are_no_columns(tmp_path, monkeypatch, line):
    monkeypatch.setattr(dialect, "MOST_COLUMNS", 20)
    (path := tmp_path / "set.csv").write_text(line.format("word, " * 30) * 5)
    with dialect.opened(path) as table:
        assert [len(line.cells) for line in table.lines] == [3] * 5
