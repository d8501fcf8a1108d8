"""Finds the columns of a table of outages by their names.

The name of a column of times counts only if all its words are known. An unknown word could reverse
the meaning, as in `online_from`, or be a unit.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from healmpi.files.text_tables.dialect import Line

SECONDS = {
    **dict.fromkeys(("ns", "nanosecond", "nanoseconds"), 1e-9),
    **dict.fromkeys(("us", "µs".casefold(), "microsecond", "microseconds"), 1e-6),
    **dict.fromkeys(("ms", "msec", "millis", "millisecond", "milliseconds"), 1e-3),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1.0),
    **dict.fromkeys(("min", "mins", "minute", "minutes"), 60.0),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600.0),
    **dict.fromkeys(("d", "day", "days"), 86400.0),
    **dict.fromkeys(("week", "weeks"), 604800.0),
}
"""The length of each unit of time in seconds."""

_NODE = {"node"}
_MACHINE = _NODE | {"machine", "host", "hostname", "server", "client", "device", "peer", "worker"}

_START = {"start", "starts", "started", "begin", "begins", "began", "from", "since"}
_END = {"end", "ends", "ended", "until", "till", "to", "stop"}
_DURATION = {"duration", "length", "downtime"}

_DOWN = {
    *("down", "downtime", "offline", "off", "absent", "absence", "away", "unavailable"),
    *("fault", "failure", "failed", "crash", "crashed", "outage", "incident", "maintenance"),
}
_REPAIRED = {"up", "repair", "repaired", "recovery", "recovered"}
_NEUTRAL = {"time", "timestamp", "date", "datetime", "t", "at", "in", "of", "the", "utc", "unix"}

_ONLINE = {
    *("online", "session", "sessions", "login", "logon", "logout", "logoff", "uptime"),
    *("connect", "connected", "join", "joined", "available", "active", "present", "alive"),
}
_STATE = {"state", "status", "type", "kind", "event"}
_ONLINE_STATES = _ONLINE | {"up", "on", "running", "0", "1", "true", "false"}

_SESSIONS = (
    "the table may list the times in which machines are online; list those in which they are down, "
    "in the columns node, down_from and down_to"
)


class Column(NamedTuple):
    """A column of times. position: from 0. unit: the one in its name, a key of SECONDS, or ''."""

    position: int
    unit: str = ""


class Columns(NamedTuple):
    """Where the rows of a table have the parts of an outage.

    - machine: position of the machine's name
    - end: the column of ends, or of durations if `has_durations`
    - width: most cells that a row may have
    - has_header: whether the first line has names instead of an outage
    - names_nodes: whether a machine that is a number stands for the node with this id
    - has_literal_names: whether names of machines differ even by the kind of their spaces
    - states: positions of the cells that could say that a row is no outage
    """

    machine: int
    start: Column
    end: Column
    width: int
    has_durations: bool = False
    has_header: bool = True
    names_nodes: bool = True
    has_literal_names: bool = False
    states: tuple[int, ...] = ()


type Finder = Callable[[Line], Columns]
"""Returns the columns of a table from its first line. Raises ValueError with a sentence."""


def by_names(header: Line) -> Columns:
    """Return the columns that the first line of a table names. Raises ValueError with a sentence."""
    names = [_words(cell) for cell in header.cells]
    starts = _times_with(_START, names) or _times_with(_DOWN - _DURATION, names)
    ends = _times_with(_END, names) or _times_with(_REPAIRED, names)
    durations = [] if ends else _times_with(_DURATION, names)
    machines = _machines(names)

    is_complete = len(machines) == len(starts) == len(ends + durations) == 1
    says_down = is_complete and bool(names[starts[0]] & _DOWN)
    for cell, words in zip(header.cells, names, strict=True):
        if not says_down and (words & _ONLINE or ("up" in words and words & _START)):
            raise ValueError(f"line {header.number} has the column {cell!r:.40}, so {_SESSIONS}")
    if not is_complete:
        raise ValueError(
            "it needs a first line that names the columns node, start, and end or duration, once "
            f"each, but line {header.number} is {', '.join(header.cells)!r:.80}"
        )

    (machine,), (start,), (end,) = machines, starts, ends + durations
    return Columns(
        machine=machine,
        start=Column(start, _unit(names[start])),
        end=Column(end, _unit(names[end])),
        width=len(names),
        has_durations=bool(durations),
        names_nodes=bool(names[machine] & _NODE),
        states=() if says_down else tuple(at for at, words in enumerate(names) if words & _STATE),
    )


def without_sessions(rows: Iterable[Line], columns: Columns) -> Iterator[Line]:
    """Yield the rows. Raises ValueError at one whose state could mean that its machine is online."""
    for row in rows:
        states = [row.cells[at] for at in columns.states if at < len(row.cells)]
        for state in states:
            if state.strip().casefold() in _ONLINE_STATES:
                raise ValueError(f"line {row.number} has the state {state!r:.40}, so {_SESSIONS}")
        yield row


def _words(name: str) -> set[str]:
    """Return the words and numbers in the name of a column, such as `startTime (ms)`."""
    spaced = re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name)
    return set(re.findall(r"[^\W_]+", spaced.casefold()))


def _times_with(role: set[str], names: Sequence[set[str]]) -> list[int]:
    """Return the positions of the names with a word of `role`, and no word that could alter it."""
    known = role | _DOWN | _NEUTRAL
    return [
        position
        for position, words in enumerate(names)
        if words & role and words - {_unit(words)} <= known
    ]


def _unit(words: set[str]) -> str:
    """Return the unit of time among the words of a name; '' if there is none."""
    return min(words & SECONDS.keys(), default="")


def _machines(names: Sequence[set[str]]) -> list[int]:
    """Return the positions of the columns that name machines. `node` goes before all others."""
    nodes = [position for position, words in enumerate(names) if words - {"id"} == _NODE]
    return nodes or [position for position, words in enumerate(names) if words & _MACHINE]
