"""Decides when a member saves: at intervals, in a flush, and when it leaves."""

import logging
from typing import Any

from healmpi.peer.protocol.environment import Environment
from healmpi.peer.protocol.membership import progress_table
from healmpi.peer.protocol.membership.replica import Replica
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")


class CheckpointSchedule:
    """Gives snapshots of a replica to the checkpoint writer, if there is one. Times are ticks."""

    def __init__(self, replica: Replica, environment: Environment):
        self._replica = replica
        self._writer = environment.writer
        start = replica.start
        self._resumed_progress = start.progress if start and start.folder else 0
        self._reported_progress: int | None = None
        self._flushed_updates: int | None = None

    @property
    def is_busy(self) -> bool:
        return self._writer is not None and self._writer.is_busy

    def begin(self, now: int, is_last: bool) -> None:
        """Begin to save, unless the folder has this state."""
        if self._writer:
            version = self._replica.version()
            named = None if version is None else (version, is_last)
            self._writer.save(now, named, lambda: self._replica.snapshot(is_last))

    def review(self, now: int) -> None:
        if self._writer and self._writer.is_due(now):
            self.begin(now, is_last=False)

    def note_flush(self) -> None:
        """Note that a flush has saved the updates so far, or has tried to."""
        self._flushed_updates = self._replica.updates
        self._report_failure()

    def finish(self, now: int, has_last_model: bool) -> None:
        """Save a last time, unless a flush has, and wait for the writer."""
        if writer := self._writer:
            is_flushed = not has_last_model and self._flushed_updates == self._replica.updates
            writer.wait()
            if writer.error or writer.has_pending_backup or not is_flushed:
                self.begin(now, is_last=True)
                writer.wait()
            self._report_failure()

    def _report_failure(self) -> None:
        """Tell what the folder lacks after a save that may be the last."""
        writer = self._writer
        progress = self._replica.progress.total
        if writer is None or not writer.error or progress == self._reported_progress:
            return
        self._reported_progress = progress
        saved = writer.saved.progress if writer.saved else self._resumed_progress
        LOG.error(
            "the last save has failed (%s): %s lacks the last %d steps of %d",
            writer.error,
            writer.folder.path,
            max(0, progress - saved),
            progress,
        )

    def figures(self, now: int) -> dict[str, Any]:
        """The fields about saves in the member's row of the progress table."""
        if self._writer is None:
            return {}
        figures: dict[str, Any] = {"error": progress_table.fitted(self._writer.error)}
        if saved := self._writer.saved:
            figures["saved_progress"] = saved.progress
            figures["since_save_ms"] = 1000 * (now - saved.tick) // TICKS_IN_S
        return figures
