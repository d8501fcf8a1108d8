"""The absences of nodes that come from the table in `compute.availability`.

Unlike a trace, the table is not stretched: it names node ids, and its times count from the
beginning of the run, warm-up included. They are seconds unless the table names another unit.
"""

from pathlib import Path

from healmpi.faults import guessed_columns, trace_columns, trace_files
from healmpi.faults.kinds import CHECKED
from healmpi.network.machines import ABSENCES, Absences
from healmpi.settings import UsageError

_LATEST_TICK = 2**62
"""Stands for the end of an absence that has none."""

AS_TRACE = "to stretch a recording over the run, use it as a fault of the kind 'trace'"


def from_table(path: Path, nodes: int, ticks_in_s: int, tables: str = CHECKED) -> Absences:
    """Return the absences in a file. Raises UsageError.

    - nodes: the number of nodes in the run
    - tables: `faults.tables`
    """
    if not path.exists():
        allowed = f"expected {', '.join(map(repr, ABSENCES))} or a table; there is no such file"
        raise refusal(path, allowed)
    find_columns = trace_columns.by_names if tables == CHECKED else guessed_columns.of_absences
    try:
        recording = trace_files.read(path, find_columns, most_rows=None)
        ticks_in_unit = ticks_in_s * _seconds_in(recording.unit)
        machines = dict.fromkeys(outage.machine for outage in recording.outages)
        node_of = {machine: _node(machine, nodes) for machine in machines}
    except ValueError as error:
        raise refusal(path, str(error)) from None

    # A table can spell one id in two ways, so its absences are joined again.
    of_nodes = (one._replace(machine=str(node_of[one.machine])) for one in recording.outages)
    changes: list[list[int]] = [[] for _ in range(nodes)]
    for start, end, node in trace_files.joined(of_nodes):
        for time in (start, end):
            changes[int(node)].append(round(min(max(0, time * ticks_in_unit), _LATEST_TICK)))
    return Absences(changes)


def refusal(path: Path, allowed: str) -> UsageError:
    """Return the error that refuses a table of absences."""
    return UsageError("compute.availability", str(path), allowed)


def _seconds_in(unit: str) -> float:
    """Return the seconds in the unit of a table. Raises ValueError."""
    if unit == trace_files.DATE:
        why = "dates do not say when the run begins"
        raise ValueError(f"expected seconds since the beginning of the run, as {why}; {AS_TRACE}")
    seconds = trace_columns.SECONDS.get(unit or "s")
    if seconds is None:
        raise ValueError(f"its times have the unit {unit!r}; expected ms, s, min, h or days")
    return seconds


def _node(machine: str, nodes: int) -> int:
    """Return the node that a table names. Raises ValueError."""
    node = trace_files.node_id(machine)
    if node is None or node >= nodes:
        allowed = f"expected ids from 0 to {nodes - 1}, since run.nodes = {nodes}"
        raise ValueError(f"it names the node {machine!r:.40}; {allowed}; {AS_TRACE}")
    return node
