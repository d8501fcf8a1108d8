"""The bits and the refusals of a csv file do not depend on which parser reads it."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import fields

import numpy as np
import pytest
from support.datasets.data_files import csv

from healmpi.datasets.csv import blocks, libraries
from healmpi.datasets.tables.sources import text_table
from healmpi.datasets.tables.table import Request
from healmpi.settings import UsageError

ODD_CELLS = [
    *("", " ", "?", "NA", "nan", "-nan", "NAN", "nan(1)", "inf", "-Infinity", "1e39", "1e-400"),
    *("-", "1_0", "0x10", "1d2", "+1", "1.", ".5", "1e", "-0", "١٢", "−3", "True", "5 kg", " 7 "),
    *("1,5", "1.234", '"1,000"', "\xa01", "1\x0b", "1\x1c", "\0", "\ufeff1", "é", "# x", "\\N"),
    *('"2"', ' "2"', '"2" ', '"2"3', '2"', '""', '"', '"a""b"', '"a\nb"', '" a"', " a", "a\rb"),
    *("9007199254740993", "1.00000000000000011102230246251565404236316680908203126", "\t1"),
]
ODD_LINES = ["", " ", "\r", "% note", "{s}{s}{s}", "{line}{s}", "{line}{s}1", "1{s}2", " {line} "]


def odd_file(seed: int) -> tuple[str, dict]:
    """A table with up to three oddities, and the options to read it."""
    rng = random.Random(seed)
    separator = rng.choice([",", ",", ";", "\t", " ", "|", ", ", "  "])
    mark = rng.choice(".,") if "," not in separator else "."
    kinds = [*rng.choices(["number", "number", "gaps", "text", "quoted"], k=rng.randint(1, 4))]

    def cell(kind: str) -> str:
        if kind in ("text", "quoted"):
            return rng.choice(["red", "blue", f'"a{separator}b"' if kind == "quoted" else "grün"])
        if kind == "gaps" and rng.random() < 0.1:
            return rng.choice(["", "NA", "?"][" " in separator :])
        return repr(rng.gauss(0, 10.0 ** rng.randint(-9, 9))).replace(".", mark)

    rows = [[*map(cell, kinds), rng.choice("01")] for _ in range(rng.randint(30, 60))]
    for _ in range(rng.randint(0, 2)):
        rng.choice(rows)[rng.randint(0, len(kinds))] = rng.choice(ODD_CELLS)
    lines = [separator.join(row) for row in rows]
    if rng.random() < 0.4:
        at = rng.randrange(len(lines))
        lines[at] = rng.choice(ODD_LINES).format(s=separator, line=lines[at])
    if rng.random() < 0.7:
        lines.insert(0, separator.join([*"abcd"[: len(kinds)], "label"]))
    end = rng.choice(["\n", "\n", "\r\n", "\r"])
    return end.join(lines) + end * rng.randint(0, 2), {"drop": (1,)} if seed % 5 == 0 else {}


def outcome(data) -> object:
    """All of a data set and the raw cells of its first column, or the refusal."""
    try:
        found = data.load(1)
    except UsageError as error:
        return str(error)
    table = text_table(data.files()[0], data.settings, "")
    request = Request(len(table.head[-1].cells), False, [], [0])
    try:
        cells = [
            (line, block.texts[0].names[code])
            for block in table.blocks(request)
            for line, code in zip(block.lines, block.texts[0].codes, strict=True)
        ]
    except ValueError as error:
        cells = [str(error)]
    values = (getattr(found, item.name) for item in fields(found))
    return cells, [one.tobytes() if isinstance(one, np.ndarray) else repr(one) for one in values]


@pytest.fixture(params=["numpy", "arrow"])
def parsed(request, monkeypatch) -> Counter:
    """Makes blocks small, and gives them to one library. Counts those that it reads and declines."""
    if request.param == "arrow":
        pytest.importorskip("pyarrow")
    monkeypatch.setattr(libraries, "_ARROW_CHARACTERS", 0)
    monkeypatch.setattr(libraries, "_ARROW_ROWS", 0 if request.param == "arrow" else 10**9)
    monkeypatch.setattr(libraries, "_CACHED_BYTES", 150)
    monkeypatch.setattr(libraries, "_BYTES_PER_COLUMN", 0)
    monkeypatch.setattr(blocks, "_MOST_CHARACTERS", 300)
    monkeypatch.setattr(blocks, "_FEWEST_PARSED", 0)
    counts, original = Counter(), libraries.parsed

    def counted(*given):
        found = original(*given)
        counts["declined" if found is None else "read"] += 1
        return found

    monkeypatch.setattr(libraries, "parsed", counted)
    return counts


def test_odd_files_give_the_same_with_a_library_as_with_python(tmp_path, monkeypatch, parsed):
    refused = 0
    for seed in range(150):
        text, options = odd_file(seed)
        data = csv(tmp_path, text, **options)
        fast = outcome(data)
        with monkeypatch.context() as careful:
            careful.setattr(blocks, "_FEWEST_PARSED", 10**9)
            assert fast == outcome(data), f"seed {seed}"
        refused += isinstance(fast, str)
    assert 15 < refused < 100
    assert min(parsed["read"], parsed["declined"]) > 200


@pytest.mark.parametrize("separator", [",", ";", "\t"])
def test_libraries_read_gaps_quotes_and_decimal_commas_with_pythons_rounding(
    tmp_path, parsed, separator
):
    numbers = np.random.default_rng(0).normal(size=200).tolist()
    cells = ["" if n % 4 == 1 else repr(one) for n, one in enumerate(numbers)]
    mark = "," if separator == ";" else "."
    text = "".join(f'"a,;b"{separator}{cell.replace(".", mark)}\r\n' for cell in cells)
    (path := tmp_path / "set.csv").write_bytes(text.encode())
    found = list(blocks.table_of(path, mark, separator).blocks(Request(2, False, [1], [0])))
    wanted = [float(cell or "nan") for cell in cells]
    np.testing.assert_array_equal(np.concatenate([one.numbers[:, 0] for one in found]), wanted)
    assert [line for one in found for line in one.lines] == [*range(1, 201)]
    assert parsed["read"] > 10 and parsed["declined"] <= 1
