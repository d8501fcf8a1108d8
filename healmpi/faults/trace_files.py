"""Reads a trace of failures and repairs: a table of faults or spot machines, or a list of events.

Source of the list's format: the fault trace of InfiniteHBD (Shou et al. 2025, arXiv 2502.03885).

In a table, a fault without a start lasts from the first time in the file, and one without an end
for good. A run does not resume if the file has changed.
"""

import functools
import itertools
import json
import math
import re
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.faults import spot_machines
from healmpi.files.nesting import TooDeep, parse_json
from healmpi.files.text_tables import dialect, limits, numbers, packed

SHIPPED = {"bamboo-p3": Path(__file__).parents[1] / "data" / "bamboo-p3-trace.csv"}
"""The included traces by name, see data/README.md."""

LARGEST_MB, MOST_ROWS = 64, 200_000
"""Limits of a file after decompression. Every rank reads it."""

LATEST = 1e18
"""Limit of times. A double cannot tell larger ones apart, and their differences could overflow."""

EVENT = ("node_id", "event_time", "event_type")
STARTS, ENDS = "fault_start", "fault_end"

_COLUMNS = (
    {"node", "machine", "host", "hostname", "server"},
    {"start", "begin", "from", "down"},
    {"end", "until", "to", "up"},
)
"""Words of which the name of the column of machines, of starts and of ends contains one."""

_NEVER = numbers.MISSING | numbers.NO_NUMBER | {"never", "inf", "none", "nat"}
_NO_START = numbers.MISSING | {"none", "nat"}
_NO_NAME = numbers.MISSING | {"total", "sum"}
_DATE = "date"


class Outage(NamedTuple):
    """A time in which a machine is down. end: inf if it is never repaired."""

    start: float
    end: float
    machine: str


def read(path: Path) -> tuple[Outage, ...]:
    """Return the outages in a file, by start. Those of one machine do not overlap.

    Times are the file's numbers; dates become days since the first fault. Raises ValueError with a
    sentence.
    """
    try:
        if not path.is_file():
            why = "it is a folder" if path.is_dir() else "there is no such file"
            raise ValueError(f"{why}; expected a file or an included trace: {', '.join(SHIPPED)}")
        found = path.stat()
        return _read(path, found.st_ino, found.st_size, found.st_mtime_ns)
    except dialect.DoubtfulNumbers as error:
        raise ValueError(f"{error}; write one number with more or fewer decimals") from None
    except (dialect.TableError, packed.ArchiveError) as error:
        raise ValueError(f"expected {error}") from None
    except OSError as error:
        raise ValueError(f"it cannot be read ({error})") from None


@functools.lru_cache(maxsize=4)
def _read(path: Path, *changes: int) -> tuple[Outage, ...]:
    """Cached, since each run of a suite needs the file. changes: they change with the file."""
    data = limits.read_within(path, LARGEST_MB)
    begin = data[:200].decode(json.detect_encoding(data), "ignore").lstrip()
    found = _joined(_of_json(data) if begin.startswith(("[", "{")) else _of_table(path))
    if not found:
        raise ValueError("it contains no fault")
    return found


def _joined(faults: Iterable[Outage]) -> tuple[Outage, ...]:
    """Join the faults of a machine that overlap."""
    found: list[Outage] = []
    for one in sorted(faults, key=lambda one: (one.machine, one.start)):
        if found and found[-1].machine == one.machine and one.start <= found[-1].end:
            found[-1] = found[-1]._replace(end=max(found[-1].end, one.end))
        else:
            found.append(one)
    return tuple(sorted(found))


def _rows(rows: Iterable[Any]) -> list[Any]:
    found = list(itertools.islice(rows, MOST_ROWS + 1))
    if len(found) > MOST_ROWS:
        raise ValueError(f"it has more than {MOST_ROWS} rows; keep only the part that you need")
    return found


# Lists of events.


def _of_json(data: bytes) -> list[Outage]:
    try:
        events = parse_json(data)
    except TooDeep:
        raise
    except ValueError as error:
        raise ValueError(f"it is not valid JSON ({error})") from None
    if not isinstance(events, list):
        raise ValueError(f"expected a list of events with {', '.join(EVENT)}")
    rows = []
    for number, event in enumerate(_rows(events), 1):
        cells = [event.get(name) if isinstance(event, dict) else None for name in EVENT]
        for name, cell in zip(EVENT, cells, strict=True):
            if type(cell) not in (str, int, float):
                raise ValueError(f"event {number} needs a text or number as its {name}")
        rows.append((f"event {number}", [*map(str, cells)]))
    return _of_events(rows, _Times(""))


def _of_events(rows: Iterable[tuple[str, Sequence[str]]], times: _Times) -> list[Outage]:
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
            found.append(Outage(starts.pop() if starts else events[0][0], moment, machine))
        else:
            starts.append(moment)
    found += [Outage(one, math.inf, machine) for machine, left in begun.items() for one in left]
    return times.finished(found)


# Tables.


def _of_table(path: Path) -> list[Outage]:
    with dialect.opened(path) as table:
        lines, times = _rows(table.lines), _Times(table.decimal)
    if not lines:
        return []
    names = [re.findall(r"[^\W\d_]+", cell.casefold()) for cell in lines[0].cells]
    if all(name.split("_") in names for name in EVENT):
        places = [names.index(name.split("_")) for name in EVENT]
        return _of_events(_cells(lines[1:], places, len(names)), times)
    if not _names_faults(names) and any(map(_has_action, lines[:2])):
        return _of_spot_machines(lines, times)
    places, has_names = _columns(lines[0], names)
    found = []
    for place, (machine, begins, ends) in _cells(lines[has_names:], places, len(names)):
        start = -math.inf if begins.strip().casefold() in _NO_START else times.of(begins, place)
        end = math.inf if ends.strip().casefold() in _NEVER else times.of(ends, place)
        if math.isinf(start) and math.isinf(end):
            raise ValueError(f"{place}: the fault has neither a start nor an end")
        if end < start:
            raise ValueError(f"{place}: the end {ends!r:.40} is before the start {begins!r:.40}")
        found.append(Outage(start, end, _machine(machine, place)))
    # Without a start, the fault has begun before the trace.
    known = [time for one in found for time in (one.start, one.end) if math.isfinite(time)]
    first = min(known, default=0.0)
    return times.finished([one._replace(start=max(one.start, first)) for one in found])


def _names_faults(names: Sequence[Sequence[str]]) -> bool:
    """Whether the words of a first line name the columns of a table of faults."""
    return all(any(map(words.intersection, names)) for words in _COLUMNS)


def _columns(first: dialect.Line, names: Sequence[Sequence[str]]) -> tuple[list[int], bool]:
    """Return the positions of machine, start and end, and whether the first line has names."""
    found = [[at for at, name in enumerate(names) if one.intersection(name)] for one in _COLUMNS]
    if all(len(one) == 1 for one in found) and len({one[0] for one in found}) == len(found):
        return [one[0] for one in found], True
    cells = first.cells
    # Other names are not taken in this order: the third column could be a duration.
    if len(cells) >= 3 and not "".join(cells[3:]).strip() and re.match(r"\s*[-+.,]?\d", cells[1]):
        return [0, 1, 2], False
    raise ValueError(
        f"it needs the columns node, start and end, once each, but line {first.number} is "
        f"{', '.join(cells)!r:.80}"
    )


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


def _of_spot_machines(lines: Sequence[dialect.Line], times: _Times) -> list[Outage]:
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
    return times.finished(outages) if outages else []


# Cells.


def _machine(cell: str, place: str) -> str:
    """Return the name of a machine. Spreadsheets write 7 as 7.0, too."""
    name = cell.strip()
    if name.casefold() in _NO_NAME or name.startswith("#"):
        raise ValueError(f"{place}: {cell!r} is not the name of a machine")
    whole = re.fullmatch(r"0*([0-9]{1,18})([.,]0+)?", name)
    return whole[1] if whole else name


class _Times:
    """Reads the times of a file, which must all have the same unit."""

    def __init__(self, decimal: str):
        self._decimal = decimal
        self._unit: str | None = None

    def of(self, cell: str, place: str) -> float:
        """Return a number, or a date in seconds. Raises ValueError."""
        text, unit = numbers.quantity(cell)
        try:
            if re.match(r"\s*\d{4}[-/]\d\d[-/]", cell):
                date = datetime.fromisoformat(cell.strip().replace("/", "-"))
                found = date.replace(tzinfo=date.tzinfo or UTC).timestamp()
                unit = f"{_DATE} with a time zone" if date.tzinfo else _DATE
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

    def finished(self, found: list[Outage]) -> list[Outage]:
        """Return the outages with dates as days since the first fault."""
        if not (self._unit or "").startswith(_DATE):
            return found
        first = min(one.start for one in found)
        return [
            Outage((start - first) / 86400, (end - first) / 86400, machine)
            for start, end, machine in found
        ]
