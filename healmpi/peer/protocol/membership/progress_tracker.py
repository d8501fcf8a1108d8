"""Keeps a member's own row of the progress table, and tells its loop how far the team is.

Steps count when they are submitted. Those of a loop that has never changed its model do not, or
a peer that only watches could seem to have the furthest state.

The *global step* is a logical clock. Each step of a loop raises its own by one, or to
the highest that it has heard of. What it hears is a little old, so equally fast loops skip nothing.
"""

import collections
import contextlib
from collections.abc import Iterable
from typing import Any, NamedTuple

from healmpi.config.waits import TICKS_IN_MS
from healmpi.peer.protocol.environment import KeyTimes
from healmpi.peer.protocol.membership import progress_table, roster
from healmpi.peer.protocol.membership.progress_table import (
    GATHERS,
    HAS_FINISHED,
    HAS_NO_DATA,
    RATE_PARTS,
    SPEED_PERIOD_S,
    STEP_PARTS,
    WATCHES,
    AgedRow,
    ProgressTable,
    Row,
)
from healmpi.peer.protocol.messages import LARGEST
from healmpi.peer.shared_state import Freshness, OtherSteps, Place, SharedState, Update
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.identity import is_reachable

SPEED_WINDOW_REVIEWS = 10
"""A member's speed is taken over so many reviews in which it has made steps."""

WATCHING_AFTER_MS = 60_000
"""A member that has submitted no step in this time gets no part of the data, until it does."""


class _Reading(NamedTuple):
    tick: int
    steps: int


class ProgressTracker:
    """Counts the steps of one member and of its team. Times are ticks.

    - epoch: how many teams the member has entered
    - incarnation: the key of its row
    - total, rows: the progress table when it enters
    - global_step: the highest that any loop has submitted
    - present: the members at the last review. The user's thread may read it
    - speed: their steps in a second
    - has_learnt: whether the loop has changed the model in this team
    - counted_step: the loop's last step that is in the total
    """

    def __init__(
        self,
        name: str,
        shared: SharedState,
        epoch: int,
        incarnation: int,
        total: int,
        rows: list[AgedRow],
        now: int,
        global_step: int = 0,
    ):
        self._name = name
        self.global_step = global_step
        self._shared = shared
        self._epoch = epoch
        self._table = ProgressTable(name, incarnation, total, now // TICKS_IN_MS)
        self._table.adopt(rows, now // TICKS_IN_MS)
        self.counted_step = shared.steps
        self._readings = collections.deque(
            [_Reading(now, shared.steps)], maxlen=SPEED_WINDOW_REVIEWS
        )
        self._told_at = 0
        self._marked_at: int | None = None
        self._has_finished = False
        self._last_freshness = Freshness()
        self.present: list[AgedRow] = []
        self.speed = 0
        self.has_learnt = False
        self._publish()

    @property
    def total(self) -> int:
        return self._table.total

    def _publish(self) -> None:
        other_steps = self._table.total - self.counted_step
        self._shared.progress = OtherSteps(self._epoch, other_steps, self.global_step)

    def submitted(self, update: Update) -> None:
        self.has_learnt = self.has_learnt or not update.is_empty(len(update.values))
        if self.has_learnt and update.step > self.counted_step:
            self._table.count(update.step - self.counted_step)
            self.counted_step = update.step
            self.global_step = min(LARGEST, max(self.global_step, update.global_step))
            self._publish()

    def hear(self, text: str, now: int) -> None:
        with contextlib.suppress(ValueError):  # the sender is faulty
            total, rows = progress_table.parse(text)
            self._table.merge(total, rows, now // TICKS_IN_MS)
            self.global_step = max(self.global_step, progress_table.global_step_in(rows))
            self._publish()
            if self._marked_at is not None:  # the loop may be waiting for this
                self._list_readers(now)

    def write(self, now: int, averaged_at: int | None, **figures: Any) -> None:
        """Renew the member's row. figures: further fields of Row."""
        averaged_ms = None if averaged_at is None else averaged_at // TICKS_IN_MS
        freshness = self._shared.freshness
        rate = self._shared.rate
        board = self._shared.board
        self._has_finished = bool(figures.get("flags", 0) & HAS_FINISHED)
        if self._has_finished:  # the end tells how it was while the loop trained
            freshness = self._last_freshness
        elif freshness.interval:
            self._last_freshness = freshness
        self._table.write(
            now // TICKS_IN_MS,
            averaged_ms,
            speed=self._own_speed(now),
            global_step=self.global_step,
            rate=min(LARGEST, round(RATE_PARTS * rate.value)),
            rate_step=min(LARGEST, rate.global_step),
            interval=round(STEP_PARTS * freshness.interval),
            age=round(STEP_PARTS * freshness.age),
            step_factor=round(STEP_PARTS * self._shared.optimizer.step_factor),
            codec=freshness.codec,
            limit=freshness.limit,
            fingerprint=self._shared.fingerprint,
            loss=progress_table.loss_text(board.loss),
            **board.cursor._asdict(),
            **figures,
        )

    def list_watcher(self, address: str, key: KeyTimes, now: int) -> None:
        self._table.write_watcher(address, now // TICKS_IN_MS, **key._asdict())

    def _own_speed(self, now: int) -> int:
        first = self._readings[0]
        latest = self._readings[-1]
        has_paused = len(self._readings) > 1 and now - latest.tick > 2 * (latest.tick - first.tick)
        if has_paused:
            return 0
        steps = self._shared.steps - first.steps
        return SPEED_PERIOD_S * TICKS_IN_S * steps // max(1, now - first.tick)

    def as_json(self, now: int) -> str:
        return self._table.as_json(now // TICKS_IN_MS, has_history=self._has_finished)

    def notice_marks(self, now: int) -> bool:
        """Whether the loop has just shown the first marks of its loader, so that all must hear."""
        is_new = self._marked_at is None and self._shared.board.cursor.has_marks
        if is_new:
            self._marked_at = now
            self._list_readers(now)
        return is_new

    def _list_readers(self, now: int) -> None:
        assert self._marked_at is not None
        asked_ms_ago = (now - self._marked_at) // TICKS_IN_MS
        fresh = self._table.fresh(now // TICKS_IN_MS)
        cursors = {row.name: roster.cursor_of(row) for row, _ in reversed(fresh)}
        self._shared.board.last_cursors = cursors
        present = progress_table.present(fresh)
        others = (heard for heard in present if heard.row.name != self._name)
        self._shared.board.readers = [
            roster.reader_of(heard, self._table.own, asked_ms_ago)
            for heard in others
            if not _draws_no_samples(heard.row)
        ]

    def conclude(self, finishers: Iterable[str], now: int) -> None:
        """Tell the loop who has trained, and who writes. finishers: those that end the training."""
        board = self._shared.board
        fresh = self._table.fresh(now // TICKS_IN_MS)
        names = [*finishers]
        board.is_writer = bool(names) and roster.writer_among(names, fresh) == self._name
        board.contributions = roster.contributions_in(self._table.with_steps(now // TICKS_IN_MS))

    def review(self, now: int) -> bool:
        """Renew the speeds and the list of members. Returns whether it is time to gossip."""
        if self._shared.steps != self._readings[-1].steps:
            self._readings.append(_Reading(now, self._shared.steps))
        fresh = self._table.fresh(now // TICKS_IN_MS)
        self.present = progress_table.present(fresh)
        self.speed = sum(heard.row.speed for heard in self.present) // SPEED_PERIOD_S
        if self._marked_at is not None:
            self._list_readers(now)
        is_due = now >= self._told_at + TICKS_IN_MS * progress_table.gossip_interval_ms(fresh)
        if is_due:
            self._told_at = now
        return is_due

    def renew_place(self, connected: Iterable[str]) -> None:
        """Tell the loop its place. connected: members whose rows may not have come yet."""
        names = {*connected, *(row.name for row, _ in self.present)}
        idle = {row.name for row, _ in self.present if _draws_no_samples(row)}
        trainers = sorted((names - idle) | {self._name})
        self._shared.place = Place(trainers.index(self._name), len(trainers))
        self._shared.board.is_writer = roster.writer_among(trainers, self.present) == self._name

    @property
    def trainers(self) -> list[Row]:
        """The present members that draw samples."""
        return [row for row, _ in self.present if not _draws_no_samples(row)]

    @property
    def awaited_steps(self) -> dict[int, int]:
        """The steps of each peer whose loop is known to train, by incarnation."""
        rows = (row for row in self.trainers if row.steps or row.flags & GATHERS)
        return {row.incarnation: row.steps for row in rows if row.name != self._name}

    @property
    def finished_gatherers(self) -> int:
        """How many of the present members have had `min_peers`, and have finished."""
        return sum(
            bool(row.flags & GATHERS and row.flags & HAS_FINISHED) for row, _ in self.present
        )

    def unseen(self, have_finished: bool = False) -> list[str]:
        """The members that train, or else have finished, and that this one cannot connect to."""
        if is_reachable(self._name):
            return []
        wanted = HAS_FINISHED if have_finished else 0
        rows = (row for row, _ in self.present if row.flags & (HAS_FINISHED | WATCHES) == wanted)
        return [row.name for row in rows if row.name != self._name and not is_reachable(row.name)]


def _draws_no_samples(row: Row) -> bool:
    only_watches = not (row.steps or row.flags & GATHERS) and row.lived_ms > WATCHING_AFTER_MS
    return only_watches or bool(row.flags & (HAS_NO_DATA | HAS_FINISHED))
