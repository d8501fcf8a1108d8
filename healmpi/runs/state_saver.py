"""Saves the state of a run as a checkpoint, on all ranks together.

The file formats are those of engine/checkpoints/checkpoint.py.
"""

import contextlib
import functools
import math
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from healmpi.config.sections import REALTIME
from healmpi.engine.checkpoints import checkpoint
from healmpi.engine.guard import RunFailed
from healmpi.engine.stop_conditions import Limits, Stopper
from healmpi.job.process import note
from healmpi.job.ranks import Ranks
from healmpi.machine import launchers
from healmpi.results.writer import PartWriter
from healmpi.runs import computation
from healmpi.runs.output_path.owner import OutputPath, needed_bytes
from healmpi.runs.preparation import Prepared
from healmpi.version import __version__

State = dict[str, Any]

SAVE_S, NODE_SAVE_S, DISK_BYTES_PER_S = 0.02, 0.001, 200e6
"""For the estimate of a first save: its fixed time, that of each node, and one slow disk for all."""


def _estimated_save_s(prepared: Prepared) -> float:
    """Estimate the time of a save, in which a node has a model and two vectors of its optimizer."""
    node_bytes = 3 * 4 * prepared.whole_size
    return SAVE_S + prepared.config.run.nodes * (NODE_SAVE_S + node_bytes / DISK_BYTES_PER_S)


class StateSaver:
    """Saves the state of one rank.

    - saved: the state from which the run continues, with its wall times; None for a new run
    - capability: see checkpoint.Index

    - of_dead: each rank calls it with its own state and the list of dead ranks. On the first live
      rank it returns a state for each dead rank.
    """

    def __init__(
        self,
        ranks: Ranks,
        out: OutputPath,
        writer: PartWriter,
        limits: Limits,
        prepared: Prepared,
        run_id: str,
        saved: dict[str, Any] | None,
        capability: str,
    ):
        self._ranks, self._folder, self._writer = ranks, out.folder, writer
        self._disks = out.disks
        self._prepared, self._run_id = prepared, run_id
        self._begun = time.perf_counter()
        self._startup_s = self._begun - prepared.begun
        self._wall_s: float = saved["wall_s"] if saved else 0.0
        self._saving_s: float = saved["saving_s"] if saved else 0.0
        self._capability = capability
        self._kept: int | None = saved["cycle"] if saved else None
        self._own_state: Path | None = None
        # Each rank removes its own last state. Only dead ranks and killed jobs leave others.
        self._is_mortal = ranks.job is not None and ranks.job.tolerates_deaths()
        self._clears = self._is_mortal or saved is not None
        self._has_failed = False
        config = prepared.config
        outlives_ranks = config.clock.kind == REALTIME and (self._is_mortal or config.faults.real)
        # A save pauses all ranks, and fails if one misses the pause. Such runs are to survive that.
        saves_at_intervals = limits.is_resumable and not outlives_ranks
        self.stopper = Stopper(limits, prepared.last_cycle, saves_at_intervals, outlives_ranks)
        # Frequent saves would change the results of a run that measures real time.
        if config.clock.kind != REALTIME and not config.results.headline:
            self.stopper.patience_s = launchers.patience_s()
            self.stopper.next_save_s = _estimated_save_s(prepared)
        if ranks.job is not None:
            # Only its own rank has a node's samples with data.local, and its key for the ledger.
            needs_all = config.data.local or config.chosen.has_ledger
            self.stopper.are_back = functools.partial(ranks.job.are_back, needs_all)
        self.of_dead: Callable[[State, list[int]], dict[int, State]] = lambda state, dead: {}

    def seconds(self) -> dict[str, float]:
        """Return the wall times for the results file."""
        return {
            "startup_s": self._startup_s,
            "wall_s": self._wall_s + time.perf_counter() - self._begun,
            "checkpoint_s": self._saving_s,
        }

    def save(
        self, step: int, cycle: int, state: Callable[[], dict[str, Any]], is_optional: bool
    ) -> None:
        """Write the state of all ranks, then the index that makes it valid. Raises RunFailed.

        - is_optional: the run goes on if the state cannot be saved, or would crowd out the results
        """
        started = time.perf_counter()
        # Flush the rows first: a state must not refer to rows that are not on disk.
        with self._ranks.fail_together(), self._telling(self._folder.part(self._ranks.rank)):
            rows = self._writer.progress()
            room_bytes = self._room_bytes() if is_optional else math.inf
        try:
            # A custom state() can raise any exception.
            with self._ranks.fail_together((Exception,)):
                whole = self._whole(cycle, state(), rows)
                digest = self._write(step, self._ranks.rank, whole, room_bytes)
        except RunFailed as error:
            if not is_optional:
                raise
            self._go_on_without(step, error)
        else:
            self._make_valid(step, cycle, whole, digest)
        took_s = time.perf_counter() - started
        self._saving_s += took_s
        self.stopper.saved(took_s)

    def _room_bytes(self) -> float:
        """This rank's share of the disk space that the results will not need. Raises OSError."""
        ranks = self._ranks
        written = self._folder.part(ranks.rank).stat().st_size
        to_come = max(0, needed_bytes(self._prepared, ranks) / ranks.size - written)
        return shutil.disk_usage(self._folder.path).free / ranks.size - to_come

    def _go_on_without(self, step: int, error: RunFailed) -> None:
        """Remove what a failed save has written, and say once that it has failed."""
        with contextlib.suppress(OSError):
            self._folder.state(step, self._ranks.rank).unlink()
        if not self._has_failed:
            note(f"the run goes on without a new checkpoint: {error}")
        self._has_failed = True

    def _make_valid(self, step: int, cycle: int, whole: State, digest: str) -> None:
        """Write the index of the states that the ranks have written. Raises RunFailed."""
        ranks = self._ranks
        collect = ranks.allgather if self._disks.apart else ranks.gather
        digests = dict(collect((ranks.rank, digest)))
        with ranks.fail_together():
            dead = [rank for rank in range(ranks.size) if rank not in digests] if digests else []
            for rank, one in self.of_dead(whole, dead).items():
                digests[rank] = self._write(step, rank, one)
            if commits := ranks.leads and len(digests) == ranks.size:
                self._commit(step, cycle, [digest for _, digest in sorted(digests.items())])
        if not ranks.anywhere(commits):
            raise RunFailed(f"a rank has died while the state after cycle {cycle} was being saved")
        if self._disks.apart:
            # Only now may the older states go, since rank 0's index decides which ones are needed.
            with ranks.fail_together():
                if self._disks.keeps_other(ranks.rank):
                    self._commit(step, cycle, [digest for _, digest in sorted(digests.items())])
        written = self._folder.state(step, ranks.rank)
        if self._own_state is not None and self._own_state != written:
            # The new checkpoint is complete, so a file that cannot be deleted does no harm.
            with contextlib.suppress(OSError):
                self._own_state.unlink()
        self._own_state, self._clears = written, self._is_mortal
        self._kept = cycle

    def _whole(self, cycle: int, host: State, rows: dict[str, int]) -> State:
        """Add what this rank has written so far to the state of its host."""
        known = self.seconds()
        times = {"wall_s": known["wall_s"], "saving_s": known["checkpoint_s"]}
        return {"cycle": cycle, "host": host, "rows": rows} | times

    def _write(self, step: int, rank: int, whole: State, room_bytes: float = math.inf) -> str:
        """Write the state of a rank and return its digest. Raises OSError, Misuse."""
        with self._telling(self._folder.state(step, rank)):
            return checkpoint.write_state(self._folder, step, rank, whole, room_bytes)

    def _commit(self, step: int, cycle: int, states: Sequence[str]) -> None:
        prepared = self._prepared
        index = checkpoint.Index(
            step,
            cycle,
            self._ranks.size,
            prepared.config.to_json(),
            self._run_id,
            __version__,
            computation.VERSION,
            sources=dict(prepared.sources),
            capability=self._capability,
            states=tuple(states),
        )
        with self._telling(self._folder.index):
            checkpoint.commit(self._folder, index, self._clears)

    @contextlib.contextmanager
    def _telling(self, path: Path) -> Iterator[None]:
        """Context manager: add the file's name and the last saved checkpoint to an OSError."""
        try:
            yield
        except OSError as error:
            again = "--resume (or rerunning the suite)"
            left = f"the checkpoint after cycle {self._kept} is kept, and {again} continues from it"
            if self._kept is None:
                left = f"no checkpoint was saved before, so {again} starts from the beginning"
            raise OSError(error.errno, f"{error.strerror or error}; {left}", str(path)) from None
