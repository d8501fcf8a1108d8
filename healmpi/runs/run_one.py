"""Executes one run, from the configuration to the results file.

    run         all of it, as `healmpi run` does: ask the output path (output_path/), and then
    prepare     find all errors in the input before any rank starts to work (preparation.py)
    execute     run the cycles; each rank writes a part; the first rank merges the parts and
                evaluates the run

The code is the same for one process and for many: `Ranks` hides MPI.
"""

from __future__ import annotations

import contextlib
import itertools
import secrets
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from healmpi.clocks.choose import host_of, transport_of
from healmpi.clocks.lockstep.clock import Lockstep
from healmpi.clocks.realtime.clock import RealTimeClock
from healmpi.clocks.realtime.host import RealTimeHost
from healmpi.clocks.realtime.transport import RealTimeTransport
from healmpi.clocks.simulated.host import SimulatedHost
from healmpi.config.configuration import Config
from healmpi.config.effects import refusals
from healmpi.config.effects.idle_faults import Length
from healmpi.engine import budget, overlay_only, provenance
from healmpi.engine.checkpoints import checkpoint
from healmpi.engine.checkpoints.checkpoint import Index
from healmpi.engine.end_of_cycle import Progress, Watch
from healmpi.engine.guard import RunFailed
from healmpi.engine.host import Host
from healmpi.engine.joint_end_of_cycle import JointEndOfCycle
from healmpi.engine.recorder import Sink
from healmpi.job.process import note
from healmpi.job.ranks import Ranks
from healmpi.learning.learners.learner import Learner
from healmpi.ledger import optional_packages
from healmpi.machine import memory, signals
from healmpi.machine.cores import CoreWait
from healmpi.results.folder import PartsFolder
from healmpi.results.parts import Part
from healmpi.results.schema import MEMORY_FORMAT
from healmpi.results.steady_time import trimmed_mean
from healmpi.results.writer import PartWriter
from healmpi.runs import conversion, idle_tables, rank_part, trackers
from healmpi.runs.long_evaluation import noting_long_evaluation
from healmpi.runs.options import Options
from healmpi.runs.output_path import contents
from healmpi.runs.output_path.owner import OutputPath
from healmpi.runs.preparation import Prepared, prepare, say_data
from healmpi.runs.real_time_run import RealTimeRun
from healmpi.runs.state_saver import State, StateSaver
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.interface import Transport

if TYPE_CHECKING:
    from healmpi.runs.ledger_run import LedgerRun

AnyHost = Host | overlay_only.OverlayOnlyHost


class NotResumed(RunFailed):
    """The nodes could not restore their state from a checkpoint."""


class MustRepeat(NotResumed):
    """The checkpoint is that of a shorter run, and lacks something that this one needs."""


class Display(Protocol):
    """Shows how a run proceeds. `start` and `watch` are `started` and `watch` of `execute`."""

    def start(self, done: int) -> None: ...

    def watch(self, state: Progress) -> None: ...

    def close(self) -> None: ...


class Finished(NamedTuple):
    """The end of a run.

    - results: the results file on the first live rank, None on the others
    - is_new: False if the file was complete already, so that nothing was run
    """

    results: Path | None
    is_new: bool


def run(
    config: Config,
    ranks: Ranks,
    out: OutputPath,
    options: Options,
    display: Callable[[Prepared, Ranks, PartsFolder], Display] | None = None,
) -> Finished:
    """Take a resolved configuration to its results file, on all ranks together.

    - display: creates what shows the progress; None: nothing does

    Raises what `execute` raises.
    """
    out.check(config, ranks, options)
    if options.resume:
        config = out.continued(config, ranks)
        if not options.rejoins and ranks.of_first(lambda: out.look().is_done(config)):
            if options.trace is not None:
                note("no trace is written, since no cycle is left to run")
            return Finished(out.path if ranks.rank == 0 else None, False)
    elif options.force and ranks.rank == 0 and out.folder.index.exists():
        note(f"--force discards the checkpoint in {out.folder.path}; --resume would continue it")
    if (trace := options.trace) is not None:
        ranks.of_first(lambda: trace.check_place(out.path, options.force, options.resume))
    options = replace(options, limits=options.limits.with_files(out.stop_file))
    prepared = prepare(config, ranks, keeps_state=options.limits.keep)
    with ranks.refuse_together():
        if not (options.resume and out.folder.has_begun()):
            _check_faults_come(prepared)
    if trace is not None:
        with ranks.refuse_together():
            trace.check_cycles(1 - config.run.warmup_cycles, prepared.last_cycle)
    if display is None:
        return Finished(execute(prepared, ranks, out, lambda state: None, options), True)
    with contextlib.closing(display(prepared, ranks, out.folder)) as shown:
        return Finished(execute(prepared, ranks, out, shown.watch, options, shown.start), True)


def _check_faults_come(prepared: Prepared) -> None:
    """Raise UsageError if the run ends before a fault, which may show only with its period."""
    config, period = prepared.config, prepared.clock.period
    length = Length(prepared.last_cycle, period / TICKS_IN_S, budget.end_s(config, period))
    refusals.check_faults(config, length)
    idle_tables.check(config, period)
    idle_tables.check_seed(config, period)


def execute(
    prepared: Prepared,
    ranks: Ranks,
    out: Path | OutputPath,
    watch: Watch,
    options: Options | None = None,
    started: Callable[[int], None] = lambda done: None,
) -> Path | None:
    """Execute a prepared run. Returns the results file on the first live rank, None elsewhere.

    - watch: called on the first live rank after each cycle
    - started: called with the number of completed cycles once all checks have passed

    Raises Refused, RunFailed, Stopped, Rejoining and StepTimeout. RunFailed and Stopped are raised
    on all ranks, and another run can start afterwards.
    """
    options = options or Options()
    out = out if isinstance(out, OutputPath) else OutputPath(out)
    try:
        return _execute(prepared, ranks, out, watch, options, started)
    except NotResumed as error:
        if not (options.force or isinstance(error, MustRepeat)):
            raise
        note(f"{error}; the run starts again")
        if prepared.learner is not None:
            prepared.learner.restore({})
        anew = replace(options, resume=False, force=True)
        return _execute(prepared, ranks, out, watch, anew, started)


def _execute(
    prepared: Prepared,
    ranks: Ranks,
    out: OutputPath,
    watch: Watch,
    options: Options,
    started: Callable[[int], None],
) -> Path | None:
    config, folder = prepared.config, out.folder
    plan, saved = out.plan(prepared, ranks, options)
    if plan.index is not None and prepared.learner is not None:
        _keep_memory_format(prepared.learner, ranks, out)
    ledger = _ledger(prepared, ranks, folder, options) if config.chosen.has_ledger else None
    if _may_be_saved(config, options):
        signals.defer()
    with out.locked(prepared, ranks, options, plan), contextlib.ExitStack() as stack:
        if plan.only_merges:
            started(prepared.known_cycles or 0)
            return out.finish(ranks, options, plan)
        index = plan.index
        if isinstance(saved, conversion.Conversion):
            assert index is not None
            index, saved = _converted(prepared, ranks, folder, index, saved)
        capability = _capability(ranks, index)
        run_id = index.run_id if index else ranks.broadcast(secrets.token_hex(8))
        if ledger is not None:
            stack.callback(ledger.files.close)
            ledger.open(run_id, saved)
        elif ranks.rank == 0 and folder.ledger.exists():
            note(f"{folder.ledger} belongs to an earlier run; this run keeps no ledger")
        if ranks.rank == 0:
            say_data(prepared)
        started(index.step if index else 0)
        if ranks.rank == ranks.first:
            watch = stack.enter_context(trackers.following(config, folder, run_id, watch))
            watch = noting_long_evaluation(config, watch)
        part = _run(prepared, ranks, out, run_id, watch, options, saved, capability, stack, ledger)
        # From here on all parts are complete.
        return out.finish(ranks, options, plan, part)


def _may_be_saved(config: Config, options: Options) -> bool:
    """Whether a signal makes a run save. One whose ranks are killed on purpose cannot."""
    return options.limits.is_resumable and not config.faults.real


def _converted(
    prepared: Prepared,
    ranks: Ranks,
    folder: PartsFolder,
    index: Index,
    taken: conversion.Conversion,
) -> tuple[Index, State]:
    """Convert a checkpoint. Returns its new index and the state of this rank. Raises RunFailed."""
    # Until the nodes have accepted their state, the files stay as their version can resume them.
    trial = replace(prepared, clock=prepared.clock.resumed(taken.saved["host"]))
    transport = _transport(trial, ranks)
    host = _host(trial, ranks, transport, lambda *rows: None, lambda now: None, None, taken.saved)
    _restore(ranks, transport, host, taken.saved, folder)
    host.finish()
    index = conversion.write(trial, ranks, folder, index, taken)
    with ranks.refuse_together():
        return index, checkpoint.read_state(folder, index, ranks.rank)


def _ledger(prepared: Prepared, ranks: Ranks, folder: PartsFolder, options: Options) -> LedgerRun:
    with ranks.refuse_together():
        optional_packages.require("ledger", "ledger.kind", prepared.config.ledger.kind)
    from healmpi.runs.ledger_run import LedgerRun

    return LedgerRun(prepared, ranks, folder, options.force)


def _keep_memory_format(learner: Learner, ranks: Ranks, out: OutputPath) -> None:
    """With an edited network or another torch, the trial may choose otherwise than at the start."""
    stored = ranks.of_first(
        lambda: contents.provenance(out.look(verify=False), out.folder).get(MEMORY_FORMAT, "")
    )
    learner.keep_memory_format(stored)
    if stored not in ("", learner.memory_format) and ranks.rank == 0:
        before = f"the run began with {stored} images, with which its network fails now"
        note(f"{before}: the last bits may differ from those of an uninterrupted run")


def _capability(ranks: Ranks, index: Index | None) -> str:
    """Return the CPU capability that torch uses. Prints a note if the run began with another."""
    here = provenance.capability()
    if ranks.rank == 0 and index is not None and index.capability and index.capability != here:
        before = f"the run began with CPU capability {index.capability} and continues with {here}"
        note(f"{before}: the last bits may differ from those of an uninterrupted run")
    return here


def _run(
    prepared: Prepared,
    ranks: Ranks,
    out: OutputPath,
    run_id: str,
    watch: Watch,
    options: Options,
    saved: dict[str, Any] | None,
    capability: str,
    until_merged: contextlib.ExitStack,
    ledger: LedgerRun | None,
) -> Part | None:
    """Run all remaining cycles, and complete the part of this rank. Returns it if it is in memory."""
    config, folder = prepared.config, out.folder
    if saved is not None:
        prepared = replace(prepared, clock=prepared.clock.resumed(saved["host"]))
    with ranks.fail_together():
        writer = rank_part.opened(prepared, ranks, folder, run_id, saved)
    with _closing(writer):
        core_wait = CoreWait()
        baseline = _baseline(prepared, ranks) if config.results.headline else {}
        transport = _transport(prepared, ranks)
        real: RealTimeRun | None = None
        if isinstance(prepared.clock, RealTimeClock):
            assert isinstance(transport, RealTimeTransport)
            with ranks.fail_together():
                absent = out.facts_of_absent(ranks)
                more = transport.observed, saved is not None, absent, out.inherit_lock
                real = RealTimeRun(prepared, ranks, folder, run_id, writer, *more)
                if real.journal is not None:
                    until_merged.callback(real.journal.close)  # also if the run is stopped
        saver = StateSaver(ranks, out, writer, options.limits, prepared, run_id, saved, capability)
        if real is not None:
            saver.of_dead = real.states_of_dead
        host = _host(prepared, ranks, transport, real or writer.append, watch, saver, saved)
        if ledger is not None:
            assert isinstance(host, Host)
            host.keep_ledger(ledger.members(transport.facts))
        if saved is not None:
            _restore(ranks, transport, host, saved, folder)
            transport.facts.add("resumed")
        elif isinstance(host, Host) and _may_be_saved(config, options):
            host.check_state_early()
        if isinstance(host, SimulatedHost) and not options.limits.keep:
            host.drop_late_models()
        if options.trace is not None:
            from healmpi.runs.trace.session import Session

            session = Session(options.trace, prepared, ranks, out.path, run_id)
            taps = until_merged.enter_context(session.recording(saved["cycle"] if saved else None))
            taps.put_on(host, transport, prepared.learner, writer, saver)
        host.run()
        host.finish()
        facts: dict[str, Any] = transport.facts.counts | baseline
        if config.results.headline:
            facts["core_wait_share"] = core_wait.share()
        faults = list(
            itertools.chain(*filter(None, ranks.allgather(transport.facts.faults or None)))
        )
        if real is not None:
            assert isinstance(host, RealTimeHost)
            end = host.end_of_cycle
            with ranks.fail_together():
                facts = real.end(end) | facts
        facts |= saver.seconds()
        if isinstance(host, Host) and prepared.learner is not None:
            facts["models_scored"] = host.end_of_cycle.models_scored
            facts |= _bare_calls(prepared, ranks, host)
        with ranks.fail_together():
            facts |= {} if ledger is None else ledger.close()
            ending = host.result(config.results.save_models)
            rank_part.finish(prepared, writer, ending, facts, faults)
        if real is not None:
            with ranks.fail_together():
                if ranks.leads:
                    real.complete_dead(end, faults)
    return writer.as_written() if ranks.size == 1 else None


def _baseline(prepared: Prepared, ranks: Ranks) -> dict[str, float]:
    """The facts that results/headline.py needs. Called on all ranks together."""
    facts: dict[str, float] = {"model_bytes": 4 * prepared.model_size}
    if ranks.size > 1:
        from healmpi.transport.mpi.baseline import allreduce_seconds  # needs mpi4py

        facts["allreduce_s"] = trimmed_mean(allreduce_seconds(prepared.model_size))
    return facts


def _bare_calls(prepared: Prepared, ranks: Ranks, host: Host) -> dict[str, float]:
    """Like `_baseline`, for the facts that follow from the cycles."""
    end = host.end_of_cycle
    noted = end.hub_rounds if isinstance(end, JointEndOfCycle) else None
    if noted is None or not (rounds := noted.timed(ranks.allgather)):
        return {}
    from healmpi.transport.mpi.baseline import bare_seconds  # needs mpi4py

    peak = memory.peak_bytes()  # without the buffers of these calls
    seconds = bare_seconds(rounds, prepared.placement.rank_of, prepared.vector_size)
    return {"bare_s": trimmed_mean(seconds), "peak_memory_bytes": peak}


def _transport(prepared: Prepared, ranks: Ranks) -> Transport:
    config = prepared.config
    return transport_of(
        prepared.clock,
        ranks.job,
        prepared.placement,
        prepared.vector_size,
        config.chosen.average.among_hubs,
        config.limits.step_timeout_s,
        config.results.wire_checks,
        stays_awake=config.results.headline,
    )


def _restore(
    ranks: Ranks, transport: Transport, host: AnyHost, saved: dict[str, Any], folder: PartsFolder
) -> None:
    """Restore the state of the nodes.

    Any exception, as from a custom restore(), becomes NotResumed.
    """
    try:
        with ranks.fail_together((Exception,)):
            host.resume(saved["cycle"], saved["host"])
    except RunFailed as error:
        transport.finish()
        raise NotResumed(f"{folder.path} cannot be resumed: {error}") from None
    if isinstance(host, SimulatedHost) and ranks.anywhere(host.lacks_models()):
        transport.finish()
        why = "it lacks the models that were to arrive after its end (--keep-state keeps them)"
        raise MustRepeat(f"{folder.path} has a shorter run, and {why}")


def _host(
    prepared: Prepared,
    ranks: Ranks,
    transport: Transport,
    sink: Sink | RealTimeRun,
    watch: Watch,
    saver: StateSaver | None,
    saved: State | None,
) -> AnyHost:
    """Create the host and its nodes. Any exception, as from a custom class, becomes RunFailed."""
    config, nodes, learner = prepared.config, prepared.nodes, prepared.learner
    real_time = (sink.journal, sink.evaluate, sink.write) if isinstance(sink, RealTimeRun) else ()
    in_arrays = isinstance(prepared.clock, Lockstep) and overlay_only.fits(config, ranks.size)
    if saved is not None:  # the choice depends on the number of ranks, which may have changed
        in_arrays = "overlay" in saved["host"]
    try:
        with ranks.fail_together((Exception,)):
            if in_arrays:
                assert isinstance(nodes, range)
                return overlay_only.OverlayOnlyHost(config, transport, nodes, sink, watch, saver)
            host = host_of(transport.clock)
            return host(config, transport, nodes, learner, sink, watch, saver, *real_time)
    except RunFailed:
        transport.finish()
        raise


@contextlib.contextmanager
def _closing(writer: PartWriter) -> Iterator[None]:
    """Context manager: close the part even if the run fails.

    Errors are ignored: after a successful run, the part is already closed and any errors have been
    reported.
    """
    try:
        yield
    finally:
        with contextlib.suppress(OSError):
            writer.close()
