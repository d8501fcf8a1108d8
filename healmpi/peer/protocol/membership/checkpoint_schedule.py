"""When a member saves: now and then, in a shutdown, and when it leaves. Times are ticks."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Hashable, Sequence
from typing import Any

from healmpi.peer.checkpoint.file_format import Snapshot
from healmpi.peer.checkpoint.writer import CheckpointWriter
from healmpi.peer.protocol.averaging.runner import Runner
from healmpi.peer.protocol.membership import progress_table
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.protocol.membership.replica_versions import ReplicaVersions
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

SAVE_AFTER_TICKS = TICKS_IN_S
"""How long a shutdown waits for the last average before it saves without it."""

ANSWER_TIMEOUT_TICKS = 3 * TICKS_IN_S
"""How long it waits for each next answer of the hubs."""

DELIVERY_TIMEOUT_TICKS = 10 * TICKS_IN_S
"""How long it waits for all of them."""


class CheckpointSchedule:
    """Without a checkpoint writer it does nothing.

    - state: returns the team's; if told that it is the last, with the steps that are under way
    - version: returns what changes with that state; None while there is nothing to keep
    - first_progress: the steps of the checkpoint from which the member has begun
    """

    def __init__(
        self,
        writer: CheckpointWriter | None,
        state: Callable[[bool], Snapshot],
        version: Callable[[], Hashable],
        first_progress: int,
    ):
        self._first_progress = first_progress
        self._reported_progress: int | None = None
        self._writer = writer
        self._state = state
        self._version = version

    @property
    def is_busy(self) -> bool:
        return self._writer is not None and self._writer.is_busy

    def begin(self, now: int, is_last: bool) -> None:
        if self._writer:
            version = self._version()
            named = None if version is None else (version, is_last)
            self._writer.save(now, named, lambda: self._state(is_last))

    def review(self, now: int) -> None:
        if self._writer and self._writer.is_due(now):
            self.begin(now, is_last=False)

    def finish(self, now: int, is_flushed: bool) -> None:
        """is_flushed: a shutdown has saved the member's last step, or has tried to."""
        if writer := self._writer:
            writer.wait()
            if writer.error or writer.has_given_up or not is_flushed:
                self.begin(now, is_last=True)
                writer.wait()

    def report_failure(self, progress: int) -> None:
        """Count what the folder lacks after a save that may be the last."""
        writer = self._writer
        if writer is None or not writer.error or progress == self._reported_progress:
            return
        self._reported_progress = progress
        saved = writer.saved.progress if writer.saved else self._first_progress
        LOG.error(
            "the last save has failed (%s): %s lacks the last %d steps of %d",
            writer.error,
            writer.folder.path,
            max(0, progress - saved),
            progress,
        )

    def figures(self, now: int) -> dict[str, Any]:
        """Its fields of the member's Row."""
        if self._writer is None:
            return {}
        figures: dict[str, Any] = {"error": progress_table.fitted(self._writer.error)}
        if saved := self._writer.saved:
            figures["saved_progress"] = saved.progress
            figures["since_save_ms"] = 1000 * (now - saved.tick) // TICKS_IN_S
        return figures


class Flush:
    """A member's part in one shutdown. On a slow link it saves while its last steps travel.

    - flushed: see SharedState
    - is_confirmed: other members have said that they have these steps
    """

    def __init__(
        self,
        saving: CheckpointSchedule,
        flushed: threading.Event,
        copies: ReplicaVersions,
        now: int,
    ):
        self._saving = saving
        self.flushed = flushed
        self.is_confirmed = False
        self._copies = copies
        self._versions: list[int] = []  # the first ones with its steps, in the present roster
        self._begun = now
        self._has_saved = False

    def is_done(self, runner: Runner, live: Sequence[Contact], now: int) -> bool:
        """Do what is due."""
        if live and runner.has_delivered and not self.is_confirmed:
            if len(runner.versions) != len(self._versions):
                self._versions = runner.versions
            self._copies.ask(live, now)
            self.is_confirmed = self._copies.have(self._versions, live)
        is_under_way = runner.has_company and not runner.has_delivered
        if self._saving.is_busy or (is_under_way and now < self._begun + SAVE_AFTER_TICKS):
            return False
        if not self._has_saved:
            self._has_saved = True
            self._saving.begin(now, is_last=True)
            return False
        deadline = min(
            max(self._begun, runner.heard_at) + ANSWER_TIMEOUT_TICKS,
            self._begun + DELIVERY_TIMEOUT_TICKS,
        )
        return self.is_confirmed or not (live or is_under_way) or now >= deadline
