"""The bits and the refusals of a csv file do not depend on whether Python tidies it first."""

from __future__ import annotations

import random
from dataclasses import fields

import numpy as np
import pytest
from support.datasets.csv_variants import rows_of
from support.datasets.data_files import csv

from healmpi.datasets.arrow import text as text_files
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
    options = {"label": len(kinds) + 1, "drop": (1,) if seed % 5 == 0 else ()}
    return end.join(lines) + end * rng.randint(0, 2), options


def outcome(data) -> object:
    """All of a data set, or the refusal."""
    try:
        found = data.load(1)
    except UsageError as error:
        return str(error)
    values = (getattr(found, item.name) for item in fields(found))
    return [one.tobytes() if isinstance(one, np.ndarray) else repr(one) for one in values]


def test_odd_files_give_the_same_with_pyarrow_alone_as_after_python(tmp_path, monkeypatch):
    refused = 0
    for seed in range(150):
        text, options = odd_file(seed)
        data = csv(tmp_path, text, **options)
        fast = outcome(data)
        with monkeypatch.context() as careful:
            careful.setattr(text_files, "_may_be_misread", lambda table: True)
            tidied = outcome(data)
        # Like a spreadsheet, pyarrow joins a quoted text and what follows it in its cell.
        assert fast == tidied or "quotes around whole cells" in tidied, f"seed {seed}"
        refused += isinstance(fast, str)
    assert 15 < refused < 100


@pytest.mark.parametrize("separator", [",", ";", "\t"])
def test_gaps_quotes_and_decimal_commas_are_read_with_pythons_rounding(tmp_path, separator):
    numbers = np.random.default_rng(0).normal(size=200).tolist()
    mark = "," if separator == ";" else "."
    lines = [f"x{separator}label"]
    for at, number in enumerate(numbers):
        cell = "" if at % 5 == 1 else repr(number).replace(".", mark)
        lines.append(f'{cell}{separator}"a,;{at % 2}"')
    found = csv(tmp_path, "\r\n".join(lines)).load(1)
    wanted = [(np.float32(number), at % 2) for at, number in enumerate(numbers) if at % 5 != 1]
    assert rows_of(found) == sorted(wanted) and found.labels == ("a,;0", "a,;1")
