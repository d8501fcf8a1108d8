"""Save the state of a run, and find out whether an earlier run can be continued.

The file formats are those of engine/checkpoints/checkpoint.py.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO, Any

from healmpi.config.configuration import Config
from healmpi.config.identity import MAY_CHANGE, Identity
from healmpi.config.sections import REALTIME
from healmpi.engine import budget
from healmpi.engine.checkpoints import checkpoint
from healmpi.engine.guard import RunFailed
from healmpi.engine.stop_conditions import Limits, Stopper
from healmpi.results import info, merge, preflight
from healmpi.results.folder import PartsFolder, refusing
from healmpi.results.schema import SCHEMA_VERSION, ResultsError
from healmpi.results.writer import PartWriter
from healmpi.runs import computation, conversion
from healmpi.runs.preparation import Prepared
from healmpi.runs.process import Ranks, Refused, note
from healmpi.settings import UsageError
from healmpi.transport.clock import RealTimeClock
from healmpi.version import __version__

State = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Options:
    """How a run is executed. None of this changes its results.

    - force: replace existing files
    - resume: continue from a checkpoint, if there is one
    - renew: start again if the checkpoint is too old to be read
    - limits: when to stop and when to save
    """

    force: bool = False
    resume: bool = False
    renew: bool = False
    limits: Limits = field(default_factory=Limits)


@dataclass(frozen=True, slots=True)
class Earlier:
    """What an earlier run has left behind. It is the same on all ranks.

    - index: the checkpoint to continue from
    - ended: all parts are complete and only need merging
    - discard: existing parts may be removed if the run does not continue from them
    - other: how the run that wrote these parts differs from this one; empty if it does not
    - replaces: the existing results file may be replaced
    - converts: the checkpoint is of another number of ranks or another version (conversion.py)
    """

    index: checkpoint.Index | None = None
    ended: bool = False
    discard: bool = False
    other: str = ""
    replaces: bool = False
    converts: bool = False


def earlier_run(
    prepared: Prepared, ranks: Ranks, out: Path, options: Options
) -> tuple[Earlier, State | conversion.Conversion | None]:
    """Find what the run can continue from, and read this rank's state. Raises Refused.

    Either all ranks continue, or none.
    """
    if not options.resume:
        return Earlier(discard=options.force, replaces=options.force), None
    left = ranks.of_first(lambda: _look(prepared, ranks, out, options))
    index = left.index
    if index is None or left.ended:
        return left, None
    try:
        with ranks.refuse_together():
            if left.converts:
                return left, conversion.read(prepared, out, index)
            saved = checkpoint.read_state(out, index, ranks.rank)
            checkpoint.part_of(out, index, ranks.rank, saved["rows"])
            return left, saved
    except Refused:
        if options.force:
            return replace(left, index=None), None
        raise


def nodes_to_resume(config: Config, ranks: int, out: Path) -> int:
    """The number of nodes that a checkpoint of this run has, if run.nodes = 0; else `ranks`.

    Such a run took the number from the ranks of its first job, and keeps it on any others.

    - config: not resolved
    """
    # What is wrong with the checkpoint or the configuration is reported later.
    with contextlib.suppress(UsageError):
        if not config.run.nodes and (index := checkpoint.find(out)) is not None:
            there = index.identity
            nodes = max(ranks, int(there.config["run"]["nodes"]))
            if not config.resolve(nodes).identity().difference(there, MAY_CHANGE):
                return nodes
    return ranks


def _look(prepared: Prepared, ranks: Ranks, out: Path, options: Options) -> Earlier:
    """Find out on rank 0 what an earlier run has left. Raises UsageError."""
    folder = PartsFolder(out)
    folder.refuse_running()
    with folder.alone(), refusing(out):
        folder.adopt_converted()
    mine, known = prepared.identity, merge.state_of_parts(out)
    results = None if options.force else _results(mine, out)
    other = "" if known is None else mine.difference(known.identity, MAY_CHANGE)
    if known is not None and not other and mine.cycles < known.identity.cycles:
        other = f"run.cycles was {known.identity.cycles} but is now {mine.cycles}"
    replaces = options.force or results is not None
    if known is not None and known.finished and not mine.difference(known.identity):
        return Earlier(ended=True, discard=True, replaces=replaces)
    index = _checkpoint(prepared, out, options)
    if results is not None and results[0] and index is None:
        _repeats(prepared, out, results[1])
    # Without a checkpoint, the same run starts again and writes the same rows, so the old parts can
    # be removed. They can also be removed if they are unreadable.
    schema = SCHEMA_VERSION if known is None else known.schema
    converts = index is not None and conversion.is_needed(index, schema, ranks.size)
    return Earlier(index, False, options.force or not other, other, replaces, converts)


def _results(mine: Identity, out: Path) -> tuple[bool, int] | None:
    """Inspect the results file that this run would replace.

    Returns whether the file is complete, and its number of cycles. Returns None if there is no
    readable file, or if it is complete and need not be replaced. Raises UsageError if it belongs to
    another run or has more cycles.
    """
    try:
        complete, there = info.identity(out) if out.exists() else (False, None)
    except ResultsError:
        return None
    if there is None:
        return None
    why = mine.difference(there, MAY_CHANGE)
    if not why and mine.cycles < there.cycles:
        has = "already has" if complete else "was configured for"
        allowed = (
            f"{out} {has} {there.cycles} cycles; use at least that many, or replace it with --force"
        )
        raise UsageError("run.cycles", mine.cycles, allowed)
    if not why and complete and mine.cycles == there.cycles and not _lacks_models(mine, there):
        why = mine.difference(there)
        if not why:
            return None
    if why:
        raise UsageError(
            "-o",
            str(out),
            f"it exists already and belongs to another run: {why}; --force replaces it",
        )
    return complete, there.cycles


def _lacks_models(mine: Identity, there: Identity) -> bool:
    """Whether the runs differ only in that `there` has not stored its final models.

    The models can then be added by repeating the run. In real time the result is always False,
    since a repeated run yields different models.
    """
    table, known = mine.config, there.config
    results = known.get("results", {})
    if results.get("save_models") or table["clock"]["kind"] == REALTIME:
        return False
    with_models = {**known, "results": {**results, "save_models": True}}
    return not mine.difference(Identity(with_models, there.sources))


def _repeats(prepared: Prepared, out: Path, cycles: int) -> None:
    """Announce that a complete run is repeated from the start, because its state was not kept.

    Raises UsageError in real time, where a repeated run yields different results.
    """
    if isinstance(prepared.clock, RealTimeClock):
        why = "a real-time run cannot be extended, since repeating it gives different results"
        allowed = f"{out} has {cycles} cycles, and {why}; use {cycles}, or replace it with --force"
        raise UsageError("run.cycles", prepared.config.run.cycles, allowed)
    note(
        f"{out} has {cycles} cycles, but its state was not kept (--keep-state), so the run is "
        "repeated from the start; the file stays until the run is complete"
    )


def lock_parts(
    prepared: Prepared, ranks: Ranks, out: Path, options: Options, left: Earlier
) -> IO[str]:
    """Lock the folder for the parts, and clear it if necessary. Raises UsageError."""
    parts, continues = PartsFolder(out), left.discard or left.index is not None
    size = _needed_bytes(prepared, ranks)
    with parts.alone():
        preflight.check_output(out, left.replaces, size, leftovers=continues, other=left.other)
        if left.index is None and not left.ended:
            parts.prepare(left.discard)
        elif left.index is not None and left.index != checkpoint.find(out):
            allowed = "another process has continued the run in the meantime"
            raise UsageError("-o", str(out), allowed)
        return parts.hold(options.force)


def _needed_bytes(prepared: Prepared, ranks: Ranks) -> int:
    config, chosen = prepared.config, prepared.config.chosen
    return preflight.estimate_bytes(
        nodes=config.run.nodes,
        cycles=budget.known_cycles(config, prepared.clock) or 1 + config.run.warmup_cycles,
        kinds=len(chosen.kinds),
        ranks=ranks.size,
        model_size=prepared.model_size,
        view_width=chosen.topology.view_size,
        static=chosen.topology.static,
        views_every=config.results.views_every,
        save_models=config.results.save_models,
        classes=len(prepared.learner.tested) if prepared.learner else 0,
    )


def _checkpoint(prepared: Prepared, out: Path, options: Options) -> checkpoint.Index | None:
    """Return the checkpoint to continue from, or None.

    Raises UsageError if it belongs to another run and must not be replaced.
    """
    try:
        index = checkpoint.find(out)
        if index is not None:
            checkpoint.check(index, out, prepared.identity)
        return index
    except checkpoint.TooOld as error:
        if options.renew and not options.force:
            note(f"{str(error).removesuffix(checkpoint.FORCE)}; the run starts again")
        if options.renew or options.force:
            return None
        raise
    except UsageError:
        if options.force:
            return None
        raise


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
        out: Path,
        writer: PartWriter,
        limits: Limits,
        prepared: Prepared,
        run_id: str,
        saved: dict[str, Any] | None,
        capability: str,
    ):
        self._ranks, self._out, self._writer = ranks, out, writer
        self._prepared, self._run_id = prepared, run_id
        self._begun = time.perf_counter()
        self._startup_s = self._begun - prepared.begun
        self._wall_s: float = saved["wall_s"] if saved else 0.0
        self._saving_s: float = saved["saving_s"] if saved else 0.0
        self._capability = capability
        self._kept: int | None = saved["cycle"] if saved else None
        self.stopper = Stopper(limits, budget.last_cycle(prepared.config, prepared.clock.period))
        if ranks.job is not None:
            self.stopper.are_back = ranks.job.are_back
        self.of_dead: Callable[[State, list[int]], dict[int, State]] = lambda state, dead: {}

    def seconds(self) -> dict[str, float]:
        """Return the wall times for the results file."""
        return {
            "startup_s": self._startup_s,
            "wall_s": self._wall_s + time.perf_counter() - self._begun,
            "checkpoint_s": self._saving_s,
        }

    def save(self, step: int, cycle: int, state: Callable[[], dict[str, Any]]) -> None:
        """Write the state of all ranks, then the index that makes it valid. Raises RunFailed."""
        started = time.perf_counter()
        ranks = self._ranks
        # A custom state() can raise any exception.
        with ranks.fail_together((Exception,)):
            whole = self._whole(cycle, state())
            digest = self._write(step, ranks.rank, whole)
        digests = dict(ranks.allgather((ranks.rank, digest)))
        with ranks.fail_together():
            dead = [rank for rank in range(ranks.size) if rank not in digests]
            for rank, one in self.of_dead(whole, dead).items():
                digests[rank] = self._write(step, rank, one)
            if commits := ranks.leads and len(digests) == ranks.size:
                self._commit(step, cycle, [digest for _, digest in sorted(digests.items())])
        if not any(ranks.allgather(commits or None)):
            raise RunFailed(f"a rank has died while the state after cycle {cycle} was being saved")
        self._kept = cycle
        took_s = time.perf_counter() - started
        self._saving_s += took_s
        self.stopper.saved(took_s)

    def _whole(self, cycle: int, host: State) -> State:
        """Add what this rank has written so far to the state of its host. Raises OSError."""
        # Flush the rows first: a state must not refer to rows that are not on disk.
        with self._telling(PartsFolder(self._out).part(self._ranks.rank)):
            rows = self._writer.progress()
        known = self.seconds()
        times = {"wall_s": known["wall_s"], "saving_s": known["checkpoint_s"]}
        return {"cycle": cycle, "host": host, "rows": rows} | times

    def _write(self, step: int, rank: int, whole: State) -> str:
        """Write the state of a rank and return its digest. Raises OSError, Misuse."""
        with self._telling(PartsFolder(self._out).state(step, rank)):
            return checkpoint.write_state(self._out, step, rank, whole)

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
        with self._telling(PartsFolder(self._out).index):
            checkpoint.commit(self._out, index)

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
