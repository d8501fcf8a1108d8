"""Reads when machines are down: a table of outages or of spot machines, or a list of events.

This is the only reader of traces (outages.py) and of absences (absences.py). It refuses a file whose
meaning it would have to guess.

Source of the list's format: the fault trace of InfiniteHBD (Shou et al. 2025, arXiv 2502.03885).
"""

import functools
import itertools
import json
import math
import re
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from healmpi.faults import spot_machines, trace_columns
from healmpi.faults.trace_columns import SECONDS, Column, Columns, Finder
from healmpi.files.nesting import TooDeep, parse_json
from healmpi.files.text_tables import dialect, limits, numbers, packed

SHIPPED = {"bamboo-p3": Path(__file__).parents[1] / "data" / "bamboo-p3-trace.csv"}
"""The included traces by name, see data/README.md."""

LARGEST_MB, MOST_ROWS = 64, 200_000
"""Limits of a file after decompression, and of the rows of a trace. Every rank reads it."""

LATEST = 1e18
"""Limit of times. A double cannot tell larger ones apart, and their differences could overflow."""

EVENT = ("node_id", "event_time", "event_type")
STARTS, ENDS = "fault_start", "fault_end"

DATE = "date"
"""The unit of a file with dates."""

_NEVER = numbers.MISSING | numbers.NO_NUMBER | {"never", "inf", "none", "nat"}
_NO_START = numbers.MISSING | {"none", "nat"}
_NO_NAME = numbers.MISSING | {"total", "sum"}


class Outage(NamedTuple):
    """A time in which a machine is down.

    - start: -inf if the machine is down before the file begins
    - end: inf if it is never repaired
    """

    start: float
    end: float
    machine: str


class Recording(NamedTuple):
    """The contents of a file.

    - outages: by start; those of one machine do not overlap. Times are in the unit of the starts
    - first_time: the earliest time that the file gives for an outage
    - unit: that of the starts; '' if the file names none. With DATE, times are days since the first
    - names_nodes: whether a machine that is a number stands for the node with this id
    """

    outages: tuple[Outage, ...]
    first_time: float = 0.0
    unit: str = ""
    names_nodes: bool = True


def read(
    path: Path, find_columns: Finder = trace_columns.by_names, most_rows: int | None = MOST_ROWS
) -> Recording:
    """Return the outages in a file, of which there may be none. Raises ValueError with a sentence.

    - most_rows: None if only the size of the file is limited
    """
    try:
        if not path.is_file():
            raise ValueError("it is a folder" if path.is_dir() else "there is no such file")
        found = path.stat()
        return _read(path, find_columns, most_rows, found.st_ino, found.st_size, found.st_mtime_ns)
    except dialect.DoubtfulNumbers as error:
        raise ValueError(f"{error}; write one number with more or fewer decimals") from None
    except (dialect.TableError, packed.ArchiveError) as error:
        raise ValueError(f"expected {error}") from None
    except OSError as error:
        raise ValueError(f"it cannot be read ({error})") from None


def node_id(machine: str) -> int | None:
    """Return the whole number that the name of a machine is, as in 7 or 7.0e+00; else None."""
    number = numbers.number_or_nan(machine, "") if re.match(r"\+?\d", machine) else math.nan
    return int(number) if number.is_integer() else None


@functools.lru_cache(maxsize=4)
def _read(path: Path, find_columns: Finder, most_rows: int | None, *changes: int) -> Recording:
    """Cached, since each run of a suite needs the file. changes: they change with the file."""
    data = limits.read_within(path, LARGEST_MB)
    begin = data[:200].decode(json.detect_encoding(data), "ignore").lstrip()
    if begin.startswith(("[", "{")):
        return _of_json(data, most_rows)
    with dialect.opened(path) as table:
        return _of_table(_limited(table.lines, most_rows), table.decimal, find_columns)


def _recording(outages: list[Outage], unit: str, names_nodes: bool = True) -> Recording:
    """Return the outages of a file, joined and sorted. Dates must be given in seconds."""
    times = (time for outage in outages for time in (outage.start, outage.end))
    first = min(filter(math.isfinite, times), default=0.0)
    if unit == DATE:
        day = SECONDS["day"]
        outages = [
            Outage((start - first) / day, (end - first) / day, machine)
            for start, end, machine in outages
        ]
        first = 0.0
    return Recording(joined(outages), first, unit, names_nodes)


def joined(faults: Iterable[Outage]) -> tuple[Outage, ...]:
    """Return the faults by start, with those of a machine joined if they overlap."""
    found: list[Outage] = []
    for one in sorted(faults, key=lambda one: (one.machine, one.start)):
        if found and found[-1].machine == one.machine and one.start <= found[-1].end:
            found[-1] = found[-1]._replace(end=max(found[-1].end, one.end))
        else:
            found.append(one)
    return tuple(sorted(found))


def _limited[Row](rows: Iterable[Row], most_rows: int | None) -> Iterator[Row]:
    """Return the rows. If there are too many, raises ValueError before any is interpreted."""
    if most_rows is None:
        return iter(rows)
    found = list(itertools.islice(rows, most_rows + 1))
    if len(found) > most_rows:
        raise ValueError(f"it has more than {most_rows} rows; keep only the part that you need")
    return iter(found)


# Lists of events.


def _of_json(data: bytes, most_rows: int | None) -> Recording:
    try:
        events = parse_json(data)
    except TooDeep:
        raise
    except ValueError as error:
        raise ValueError(f"it is not valid JSON ({error})") from None
    if not isinstance(events, list):
        raise ValueError(f"expected a list of events with {', '.join(EVENT)}")
    rows = []
    for number, event in enumerate(_limited(events, most_rows), 1):
        cells = [event.get(name) if isinstance(event, dict) else None for name in EVENT]
        for name, cell in zip(EVENT, cells, strict=True):
            if type(cell) not in (str, int, float):
                raise ValueError(f"event {number} needs a text or number as its {name}")
        rows.append((f"event {number}", [*map(str, cells)]))
    return _of_events(rows, _Times(""))


def _of_events(rows: Iterable[tuple[str, Sequence[str]]], times: _Times) -> Recording:
    """Pair starts and ends. rows: the place in the file, and the cells of EVENT."""
    events = []
    for place, (machine, time, what) in rows:
        kind = what.strip().casefold()
        if kind not in (STARTS, ENDS):
            raise ValueError(f"{place}: event_type is {what!r:.40}, not {STARTS} or {ENDS}")
        events.append((times.of(time, place), kind == ENDS, _machine(machine, place)))
    events.sort()
    found, begun = [], dict[str, list[float]]()
    for moment, ends, machine in events:
        starts = begun.setdefault(machine, [])
        if ends:
            # Without a start, the fault has begun before the trace.
            found.append(Outage(starts.pop() if starts else -math.inf, moment, machine))
        else:
            starts.append(moment)
    found += [Outage(one, math.inf, machine) for machine, left in begun.items() for one in left]
    return _recording(found, times.unit)


# Tables.


def _of_table(lines: Iterator[dialect.Line], decimal: str, find_columns: Finder) -> Recording:
    """Return the contents of a table, whose first two lines show its format."""
    head = list(itertools.islice(lines, 2))
    if not head:
        return Recording(())
    first = head[0]
    rest = itertools.chain(head[1:], lines)
    names = [re.findall(r"[^\W\d_]+", cell.casefold()) for cell in first.cells]
    if all(name.split("_") in names for name in EVENT):
        places = [names.index(name.split("_")) for name in EVENT]
        return _of_events(_cells(rest, places, len(names)), _Times(decimal))
    try:
        columns = find_columns(first)
    except ValueError:
        if not any(map(_has_action, head)):
            raise
        return _of_spot_machines([first, *rest], _Times(decimal))
    rows = rest if columns.has_header else itertools.chain([first], rest)
    return _of_outages(rows, columns, decimal)


def _of_outages(lines: Iterable[dialect.Line], columns: Columns, decimal: str) -> Recording:
    """Return the contents of a table with one outage in each row."""
    times = _Times(decimal)
    durations = _Times(decimal)
    positions = columns.machine, columns.start.position, columns.end.position
    outages = []
    rows = _cells(trace_columns.without_sessions(lines, columns), positions, columns.width)
    for place, (machine, start_cell, end_cell) in rows:
        start = -math.inf
        if start_cell.strip().casefold() not in _NO_START:
            start = times.of(start_cell, place)

        if end_cell.strip().casefold() in _NEVER:
            if math.isinf(start):
                raise ValueError(f"{place}: the fault has neither a start nor an end")
            end = math.inf
        elif columns.has_durations:
            duration = durations.of(end_cell, place)
            if math.isinf(start) or duration < 0 or durations.unit == DATE:
                allowed = "expected a start, and a duration of at least 0"
                raise ValueError(f"{place}: {allowed}, not {start_cell!r:.40} and {end_cell!r:.40}")
            end = start + duration * _ratio(columns, times.unit, durations.unit)
        else:
            end = times.of(end_cell, place) * _ratio(columns, times.unit, times.unit)

        if end < start:
            why = f"the end {end_cell!r:.40} is before the start {start_cell!r:.40}"
            raise ValueError(f"{place}: {why}; if it is a duration, call its column duration")
        name = machine if columns.has_literal_names else _tidied(machine, decimal)
        outages.append(Outage(start, end, _machine(name, place)))
    return _recording(outages, _unit(columns.start, times.unit), columns.names_nodes)


def _unit(column: Column, in_cells: str) -> str:
    """Return the unit of a column, which its name or its cells give. Raises ValueError."""
    has_both = column.unit and in_cells not in ("", DATE)
    if has_both and SECONDS[column.unit] != SECONDS.get(in_cells):
        units = f"{column.unit!r} in its name, but {in_cells!r} in its cells"
        raise ValueError(f"column {column.position + 1} has the unit {units}")
    return in_cells or column.unit


def _ratio(columns: Columns, in_starts: str, in_ends: str) -> float:
    """Return the factor that gives ends or durations the unit of the starts. Raises ValueError.

    - in_starts, in_ends: the units in the cells of these columns
    """
    of_starts = _unit(columns.start, in_starts)
    of_ends = _unit(columns.end, in_ends)
    if of_starts == of_ends:
        return 1.0
    seconds_of_starts = 1.0 if of_starts == DATE else SECONDS.get(of_starts)
    if seconds_of_starts is None or of_ends not in SECONDS:
        name = "duration" if columns.has_durations else "end"
        units = f"that of the starts is {of_starts or 'not given'}, that of the {name}s"
        allowed = f"name a unit of time in both columns, as in start_s and {name}_s"
        raise ValueError(f"the units are unclear: {units} {of_ends or 'not given'}; {allowed}")
    return SECONDS[of_ends] / seconds_of_starts


def _cells(
    lines: Iterable[dialect.Line], places: Sequence[int], width: int
) -> Iterator[tuple[str, list[str]]]:
    """Yield the place of each line in the file, and its cells at these positions."""
    for number, cells in lines:
        if cells[0].startswith("# ") or (cells[0].startswith("#") and not any(cells[1:])):
            continue
        if len(cells) <= max(places) or "".join(cells[width:]).strip():
            raise ValueError(f"line {number} has {len(cells)} columns, not {width}")
        yield f"line {number}", [cells[at] for at in places]


# Spot machines.


def _has_action(line: dialect.Line) -> bool:
    return len(line.cells) > 1 and line.cells[1].strip().casefold() in spot_machines.ACTIONS


def _of_spot_machines(lines: Sequence[dialect.Line], times: _Times) -> Recording:
    """Return the times in which places have no machine. lines: time, action and name."""
    first = lines[0]
    has_names = not _has_action(first) and not re.match(r"\s*\d", first.cells[0])
    body = lines[1:] if has_names else lines
    stays = spot_machines.stays_of(
        spot_machines.Row(
            where, times.of(time, where), action.strip().casefold(), _machine(name, where)
        )
        for where, (time, action, name) in _cells(body, range(3), max(3, len(first.cells)))
    )
    outages = []
    empty_since: dict[str, float] = {}
    for stay in stays:
        # A bare number would be a node id, and the same nodes would fail with every seed.
        place = f"place {stay.place}"
        if place in empty_since or stay.arrival > stays[0].arrival:
            outages.append(Outage(empty_since.get(place, stays[0].arrival), stay.arrival, place))
        empty_since[place] = stay.loss
    for place, loss in empty_since.items():
        if loss < math.inf:
            outages.append(Outage(loss, math.inf, place))
    return _recording(outages, times.unit)


# Cells.


def _tidied(cell: str, decimal: str) -> str:
    """Return the name of a machine with plain spaces, and without a mark for thousands."""
    name = " ".join(cell.split())
    grouped = re.fullmatch(r"([1-9]\d{0,2})([ .,])(\d{3})", name)
    if grouped and (grouped[2] == " " or decimal not in ("", grouped[2])):
        return grouped[1] + grouped[3]
    return name


def _machine(cell: str, place: str) -> str:
    """Return the name of a machine. Spreadsheets write 7 as 7.0, too."""
    name = cell.strip()
    if name.casefold() in _NO_NAME or name.startswith("#"):
        raise ValueError(f"{place}: {cell!r} is not the name of a machine")
    whole = re.fullmatch(r"0*([0-9]{1,18})([.,]0+)?", name)
    return whole[1] if whole else name


class _Times:
    """Reads times whose cells must all have the same unit."""

    def __init__(self, decimal: str):
        self._decimal = decimal
        self._unit: str | None = None

    @property
    def unit(self) -> str:
        """The unit in the cells so far, in lower case: DATE for dates, '' for bare numbers."""
        unit = (self._unit or "").casefold()
        return DATE if unit.startswith(DATE) else unit

    def of(self, cell: str, place: str) -> float:
        """Return a number, or a date in seconds. Raises ValueError."""
        text, unit = numbers.quantity(cell)
        try:
            if re.match(r"\s*\d{4}[-/]\d\d[-/]", cell):
                date = datetime.fromisoformat(cell.strip().replace("/", "-"))
                found = date.replace(tzinfo=date.tzinfo or UTC).timestamp()
                unit = f"{DATE} with a time zone" if date.tzinfo else DATE
            else:
                found = numbers.number(text, self._decimal)
        except ValueError:
            found = math.nan
        if not abs(found) <= LATEST or not re.search(r"\d", cell):
            raise ValueError(
                f"{place}: {cell!r:.40} is not a time; expected a number, or a date such as "
                "2024-03-30 14:05"
            )
        self._unit = unit if self._unit is None else self._unit
        if unit != self._unit:
            raise ValueError(f"{place}: {cell!r:.40} has another unit than the times before it")
        return found
