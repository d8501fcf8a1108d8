"""What the rows of the progress table say about the other peers, for a loop's Board (board.py)."""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from healmpi.peer.board import Contribution, Cursor, Reader
from healmpi.peer.protocol.membership.progress_table import (
    HAS_FINISHED,
    IS_FOUNDER,
    STEP_PARTS,
    AgedRow,
    Row,
)
from healmpi.transport.identity import is_reachable


def rank_of(row: Row) -> tuple[bool, str]:
    """Orders peers alike on all members: first the founder, and then by name."""
    return not row.flags & IS_FOUNDER, row.name


def writer_among(names: Iterable[str], rows: Sequence[AgedRow]) -> str:
    """The first of these peers."""
    founders = {row.name for row, _ in rows if row.flags & IS_FOUNDER}
    return min(names, key=lambda name: (name not in founders, name))


def cursor_of(row: Row) -> Cursor:
    return Cursor(row.marks, row.passes, row.batches, row.twins, row.since)


def reader_of(heard: AgedRow, own: Row, asked_ms_ago: int) -> Reader:
    row = heard.row
    cursor = cursor_of(row)
    has_none = not row.marks and row.steps > 0
    has_answered = heard.age_ms <= asked_ms_ago and (cursor.has_marks or has_none)
    return Reader(row.name, cursor, rank_of(row) < rank_of(own), has_answered)


def contributions_in(rows: Sequence[AgedRow]) -> list[Contribution]:
    """rows: one for each life of a peer that has made steps."""
    by_machine = defaultdict[str, list[AgedRow]](list)
    for heard in sorted(rows, key=lambda heard: -heard.age_ms):
        by_machine[_machine_of(heard.row, rows)].append(heard)
    span_ms = max((row.lived_ms - row.began_ms + age_ms for row, age_ms in rows), default=0)
    contributions = []
    for name, lives in sorted(by_machine.items()):
        last, age_ms = lives[-1]
        present_ms = sum(row.lived_ms - row.began_ms for row, _ in lives)
        if last.flags & HAS_FINISHED:  # it has not been missed since its last row
            present_ms += age_ms
        steps = sum(row.steps for row, _ in lives)
        away_s = max(0, span_ms - present_ms) / 1000
        contributions.append(Contribution(name, steps, away_s, last.interval / STEP_PARTS))
    return contributions


def _machine_of(row: Row, rows: Sequence[AgedRow]) -> str:
    """A peer that only dials out has a new name in each life. Several may share a host, though."""
    if is_reachable(row.name):
        return row.name
    host, _, _ = row.name.partition("~")
    finished = [one for one, _ in rows if one.flags & HAS_FINISHED]
    shares_host = sum(one.name.startswith(f"{host}~") for one in finished) > 1
    return row.name if shares_host else host
