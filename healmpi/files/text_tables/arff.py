"""Translates Weka's format ARFF to csv, line by line, so that the lines keep their numbers.

The line `@data` becomes the names of the columns. Other declarations and comments become empty.
"""

import re
from collections.abc import Iterable, Iterator

_VALUE = r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*\""""
_ATTRIBUTE = re.compile(rf"@attribute\s+({_VALUE}|[^\s{{]+)\s*(.*)", re.IGNORECASE)
_CELL = re.compile(rf"[ \t]*({_VALUE}|[^,\t%]*) *(,|\t[ \t]*,?|%.*|$)")
_ENTRY = re.compile(rf"\s*(\d+)\s+({_VALUE}|[^,]*?)\s*(?:,|$)")
_SPECIAL = re.compile(r"""['"%\t{]""")


class ArffError(ValueError):
    """An ARFF file is malformed. The message completes "expected ..."."""


def is_arff(start: Iterable[str]) -> bool:
    """Whether a file that begins with these lines is in ARFF."""
    first = next((line for line in map(str.strip, start) if line and line[0] != "%"), "")
    return first.lower().split()[:1] == ["@relation"]


def as_csv(lines: Iterable[str]) -> Iterator[str]:
    """The csv lines for the lines of an ARFF file. Raises ArffError."""
    numbered = enumerate(map(str.strip, lines), 1)
    names = list[str]()
    zeros = list[str]()
    for number, line in numbered:
        if line.lower().startswith("@data"):
            yield ",".join(names)
            break
        if attribute := _ATTRIBUTE.match(line):
            name, kind = attribute.groups()
            if kind.lower().startswith("relational"):
                raise ArffError(f"a table; line {number} declares a table within each sample")
            names.append(_quoted(name))
            # In a sparse line, a missing category is the first one.
            zeros.append(_cells(kind.strip("{}"), number)[0] if kind.startswith("{") else "0")
        yield "\n"
    else:
        raise ArffError("an ARFF file with a line '@data'")
    for number, line in numbered:
        if line.startswith("{"):
            yield ",".join(_sparse(line, zeros, number))
        else:
            yield ",".join(_cells(line, number)) if _SPECIAL.search(line) else line


def _cells(line: str, number: int) -> list[str]:
    """The cells of a line, in csv's quotes."""
    cells = []
    at = 0
    while cell := _CELL.match(line, at):
        value, behind = cell.groups()
        cells.append(_quoted(value.strip()))
        if not behind or behind.startswith("%"):
            return cells
        at = cell.end()
    raise ArffError(f"values separated by commas in line {number}")


def _sparse(line: str, zeros: list[str], number: int) -> list[str]:
    """The cells of a line that lists only those that are not 0, as in {1 2.5, 4 yes}."""
    cells = zeros.copy()
    inner = line[1 : line.rfind("}")].strip()
    at = 0
    while at < len(inner) and (entry := _ENTRY.match(inner, at)):
        column, value = entry.groups()
        if int(column) >= len(cells):
            break
        cells[int(column)] = _quoted(value)
        at = entry.end()
    if at < len(inner) or not line.endswith("}") or "}" in re.sub(_VALUE, "", inner):
        raise ArffError(
            f"pairs of a column from 0 to {len(cells) - 1} and a value in line {number}"
        )
    return cells


def _quoted(value: str) -> str:
    """A value of ARFF as a cell of csv."""
    if re.fullmatch(_VALUE, value):
        value = re.sub(
            r"\\(.)", lambda escape: " " if escape[1] in "nrt" else escape[1], value[1:-1]
        )
    return '"' + value.replace('"', '""') + '"'
