"""Guesses the columns of a table of outages, for `faults.tables = "unchecked"`.

Stored runs have this value, and resume only if their tables keep their meaning. So these rules must
not change. They ignore units, and can take durations for ends and sessions for outages.
"""

import re

from healmpi.faults.trace_columns import Column, Columns
from healmpi.files.text_tables import dialect, numbers

_ROLES = (
    {"node", "machine", "host", "hostname", "server"},
    {"start", "begin", "from", "down"},
    {"end", "until", "to", "up"},
)
"""Words of which the name of the column of machines, of starts and of ends contains one."""

_OF_ABSENCES = ("node", "from", "to")


def of_trace(first: dialect.Line) -> Columns:
    """Return the columns of a trace: by one word of each name, or in order if it has no names."""
    cells = first.cells
    names = [re.findall(r"[^\W\d_]+", cell.casefold()) for cell in cells]
    found = [[at for at, name in enumerate(names) if role.intersection(name)] for role in _ROLES]
    positions = [candidates[0] for candidates in found if len(candidates) == 1]
    if len(set(positions)) == len(_ROLES):
        machine, start, end = positions
        return Columns(machine, Column(start), Column(end), len(cells), has_literal_names=True)
    if len(cells) >= 3 and not "".join(cells[3:]).strip() and re.match(r"\s*[-+.,]?\d", cells[1]):
        return Columns(
            0, Column(1), Column(2), len(cells), has_header=False, has_literal_names=True
        )
    raise _lacking("node, start and end", first)


def of_absences(first: dialect.Line) -> Columns:
    """Return the columns of a table of absences: `node`, `from` and `to`, or any three in order."""
    names = [cell.strip().casefold() for cell in first.cells]
    if all(names.count(name) == 1 for name in _OF_ABSENCES):
        node, start, end = map(names.index, _OF_ABSENCES)
        return Columns(node, Column(start), Column(end), dialect.MOST_COLUMNS)
    if len(names) != len(_OF_ABSENCES):
        raise _lacking("node, from and to", first)
    has_header = not numbers.is_number(names[0])
    return Columns(0, Column(1), Column(2), dialect.MOST_COLUMNS, has_header=has_header)


def _lacking(columns: str, first: dialect.Line) -> ValueError:
    line = f"line {first.number} is {', '.join(first.cells)!r:.80}"
    return ValueError(f"it needs the columns {columns}, once each, but {line}")
