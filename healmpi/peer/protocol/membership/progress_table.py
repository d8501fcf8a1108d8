"""The members of a team with their latest figures, and the sum of their steps. Peers gossip it.

Each member writes only its own row, and those of the watchers that it serves. A row is passed on
while it is fresh, so the table does not grow with the number of restarts, and the sum travels beside
the rows. To merge two tables, each sum is raised by the steps that only the other side knows of, and
the larger one holds. So the sides of a partition add up, and a step that comes twice counts once.
"""

import json
import re
import zlib
from typing import Any, NamedTuple

from healmpi.config.waits import TICKS_IN_MS
from healmpi.files.nesting import parse_json
from healmpi.peer.board import LONGEST_MARKS
from healmpi.peer.failure_times import SUSPICION_TICKS
from healmpi.peer.protocol.messages import LARGEST, is_count
from healmpi.peer.shared_state import FINGERPRINT_STEPS
from healmpi.transport.identity import name_in

ROW_LIFETIME_MS = 10 * SUSPICION_TICKS // TICKS_IN_MS
"""Older rows are only remembered, in case their members return."""

PRESENT_MS = SUSPICION_TICKS // TICKS_IN_MS
PRESENT_ROUNDS = 6
"""A member counts as present for this time after its row was written, and so many rounds of gossip."""

MOST_ROWS = 1024
MOST_REMEMBERED = 4096
LONGEST_NAME = 300
LONGEST_ERROR = 120
LONGEST_WORD = 16
LONGEST_TEXT = 2**20

GOSSIP_INTERVAL_MS = 500
GOSSIP_INTERVAL_PER_ROW_MS = 40
"""A long table is gossiped less often, so that each member sends about 20 kB/s."""

SPEED_PERIOD_S = 1000
"""A speed counts the steps in this time, so that a whole number does for a slow member too."""

STEP_PARTS = 100
"""A row has the interval and the age of averages in hundredths of a step, and its factor too."""

RATE_PARTS = 10**12
"""A row has a learning rate in these parts of 1."""

IS_HUB, LEADS, HAS_NO_DATA, HAS_FINISHED, HAS_LEFT, HAS_FOLDER, WATCHES, LACKS_KERNEL, GATHERS = (
    1 << bit for bit in range(9)
)
IS_FOUNDER = 1 << 9

LOSS = re.compile(r"(-?[0-9]{1,6}(\.[0-9]{1,9})?(e[-+][0-9]{2})?)?")
"""The text of a finite loss, or none."""


class Row(NamedTuple):
    """One member since it has entered the team.

    - incarnation: a random number
    - lived_ms: when the row was written, counted from that entry
    - flags: IS_HUB and the like
    - steps: that it has submitted
    - began_ms: when it has submitted the first, counted like `lived_ms`
    - speed: its steps in SPEED_PERIOD_S
    - progress, global_step: the team's two counts of steps, as it knows them
    - rate, rate_step: its last learning rate in RATE_PARTS, and the global step that has had it
    - averaged_ms: when it has last had an average, counted like `lived_ms`; 0: never
    - saved_progress, since_save_ms: the steps of its last good checkpoint, or 0, and its age
    - interval, age, codec, limit: its Freshness (peer/shared_state.py), with steps in STEP_PARTS
    - step_factor: by which its steps are lengthened, in STEP_PARTS
    - downloads, refusals: how many its access log has recorded
    - issued_us, expires_us: its KeyTimes
    - marks, passes, batches, twins, since: its Cursor (peer/board.py)
    - loss: its recent training loss as a text, or ''
    - error: why it cannot save at present, or ''
    - fingerprint: of its loop's first steps (training/fingerprint.py)
    """

    name: str
    incarnation: int
    lived_ms: int = 0
    flags: int = 0
    steps: int = 0
    speed: int = 0
    progress: int = 0
    averaged_ms: int = 0
    bytes_sent: int = 0
    bytes_received: int = 0
    saved_progress: int = 0
    since_save_ms: int = 0
    interval: int = 0
    age: int = 0
    step_factor: int = STEP_PARTS
    downloads: int = 0
    refusals: int = 0
    issued_us: int = 0
    expires_us: int = 0
    global_step: int = 0
    rate: int = 0
    rate_step: int = 0
    began_ms: int = 0
    passes: int = 0
    batches: int = 0
    twins: int = 1
    since: int = 0
    marks: str = ""
    loss: str = ""
    codec: str = ""
    limit: str = ""
    error: str = ""
    fingerprint: str = ""


class AgedRow(NamedTuple):
    row: Row
    age_ms: int


class ProgressTable:
    """One member's table, by its own clock. total: the steps of all, earlier members included."""

    def __init__(self, name: str, incarnation: int, total: int, now_ms: int):
        self.total = total
        self._incarnation = incarnation
        self._entered_ms = now_ms
        self._rows = {incarnation: Row(name, incarnation, progress=total)}
        self._written_ms = {incarnation: now_ms}

    @property
    def own(self) -> Row:
        return self._rows[self._incarnation]

    def count(self, steps: int) -> None:
        """Add steps of this member."""
        own = self._rows[self._incarnation]
        began_ms = own.began_ms if own.steps else own.lived_ms
        self._rows[self._incarnation] = own._replace(steps=own.steps + steps, began_ms=began_ms)
        self.total = min(LARGEST, self.total + steps)

    def write(self, now_ms: int, averaged_at_ms: int | None, **figures: Any) -> None:
        """Renew this member's row."""
        own = self._rows[self._incarnation]
        self._written_ms[self._incarnation] = now_ms
        self._rows[self._incarnation] = own._replace(
            lived_ms=max(own.lived_ms + 1, now_ms - self._entered_ms),
            averaged_ms=0 if averaged_at_ms is None else max(1, averaged_at_ms - self._entered_ms),
            progress=self.total,
            **figures,
        )

    def write_watcher(self, address: str, now_ms: int, **figures: Any) -> None:
        """Renew a watcher's row. All with one key share it, so they cannot fill the table."""
        incarnation = self._incarnation ^ zlib.crc32(name_in(address).encode())
        row = Row(
            address, incarnation, now_ms - self._entered_ms, WATCHES | HAS_FINISHED, **figures
        )
        self.adopt([AgedRow(row, age_ms=0)], now_ms)

    def fresh(self, now_ms: int) -> list[AgedRow]:
        """The rows that are passed on, the latest first."""
        ages = (
            (now_ms - written, incarnation) for incarnation, written in self._written_ms.items()
        )
        latest = sorted((age, incarnation) for age, incarnation in ages if age < ROW_LIFETIME_MS)
        return [AgedRow(self._rows[incarnation], age) for age, incarnation in latest[:MOST_ROWS]]

    def with_steps(self, now_ms: int) -> list[AgedRow]:
        """All remembered rows that have steps, the latest first."""
        known = self._rows.items()
        rows = (AgedRow(row, now_ms - self._written_ms[key]) for key, row in known if row.steps)
        return sorted(rows, key=lambda heard: heard.age_ms)

    def as_json(self, now_ms: int, has_history: bool = False) -> str:
        """has_history: add the older rows that have steps, for peers that have come after them."""
        passed_on = self.fresh(now_ms)
        if has_history:
            passed_on += [old for old in self.with_steps(now_ms) if old.age_ms >= ROW_LIFETIME_MS]
        rows = [(*row, age) for row, age in passed_on[:MOST_ROWS]]
        return json.dumps([self.total, *rows], separators=(",", ":"))

    def adopt(self, rows: list[AgedRow], now_ms: int) -> None:
        """Take rows whose steps are in `total` already."""
        for row, age in rows:
            known = self._rows.get(row.incarnation)
            if row.incarnation != self._incarnation and (
                known is None or row.lived_ms > known.lived_ms
            ):
                self._rows[row.incarnation] = row
                self._written_ms[row.incarnation] = now_ms - age
        if len(self._rows) > MOST_REMEMBERED:
            others = sorted(
                self._rows.keys() - {self._incarnation}, key=self._written_ms.__getitem__
            )
            for incarnation in others[:MOST_ROWS]:
                del self._rows[incarnation], self._written_ms[incarnation]

    def merge(self, total: int, rows: list[AgedRow], now_ms: int) -> None:
        ours = self.total
        theirs = total
        for row, age in rows:
            if (known := self._rows.get(row.incarnation)) is not None:
                ours += max(0, row.steps - known.steps)
                theirs += max(0, known.steps - row.steps)
            elif now_ms - age - row.lived_ms > self._entered_ms - ROW_LIFETIME_MS:
                ours += row.steps  # those of an earlier member may be in the first total
        self.total = min(LARGEST, max(ours, theirs))
        self.adopt(rows, now_ms)


def gossip_interval_ms(rows: list[AgedRow]) -> int:
    return min(
        ROW_LIFETIME_MS // (2 * PRESENT_ROUNDS),
        max(GOSSIP_INTERVAL_MS, GOSSIP_INTERVAL_PER_ROW_MS * len(rows)),
    )


def present(rows: list[AgedRow]) -> list[AgedRow]:
    """The rows of the members that seem to live, by name. One that has restarted has its last row."""
    oldest = PRESENT_MS + PRESENT_ROUNDS * gossip_interval_ms(rows)
    by_entry = sorted(rows, key=lambda heard: -heard.age_ms - heard.row.lived_ms)
    latest = {heard.row.name: heard for heard in by_entry if heard.age_ms < oldest}
    return [heard for _, heard in sorted(latest.items()) if not heard.row.flags & HAS_LEFT]


def global_step_in(rows: list[AgedRow]) -> int:
    """The highest that these members know of."""
    return max((heard.row.global_step for heard in rows), default=0)


def parse(text: str) -> tuple[int, list[AgedRow]]:
    """The total and the rows in any text. Raises ValueError."""
    fields = parse_json(text) if len(text) <= LONGEST_TEXT else None
    if type(fields) is not list or not 0 < len(fields) <= 1 + MOST_ROWS:
        raise ValueError("a progress table is a list of limited length")
    total, *rows = fields
    if not (is_count(total) and all(map(_is_row, rows))):
        raise ValueError("a progress table has a value that is not allowed")
    return total, [AgedRow(Row(*row), age_ms) for *row, age_ms in rows]


def _is_row(fields: Any) -> bool:
    if type(fields) is not list or len(fields) != len(Row._fields) + 1:
        return False
    name, *counts, marks, loss, codec, limit, error, fingerprint, age_ms = fields
    if not (_is_text(marks, LONGEST_MARKS) and type(loss) is str and LOSS.fullmatch(loss)):
        return False
    if not _is_text(fingerprint, FINGERPRINT_STEPS) or re.search("[^0-9a-f]", fingerprint):
        return False
    has_texts = _is_text(name, LONGEST_NAME) and _is_text(error, LONGEST_ERROR)
    has_words = _is_text(codec, LONGEST_WORD) and _is_text(limit, LONGEST_WORD)
    return has_texts and has_words and all(map(is_count, (*counts, age_ms)))


def _is_text(text: Any, longest: int) -> bool:
    return type(text) is str and len(text) <= longest and text.isascii() and text.isprintable()


def loss_text(loss: float | None) -> str:
    """Any loss as that of a row."""
    text = "" if loss is None else f"{loss:.6g}"
    return text if LOSS.fullmatch(text) else ""


def fitted(error: str) -> str:
    """Any text as the error of a row."""
    return re.sub(r"[^ -~]", "?", error[:LONGEST_ERROR])
