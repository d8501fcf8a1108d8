"""Measures the processor time of one rank of class C, at sizes for which there is no machine.

    python jobs/benchmarks/class_c_share.py [RANKS ...] [--set section.field=value ...]

This process is one rank of the job, with the code that it has there: host, node, transport, hub group
and the writer of its part. A stand-in for MPI delivers what the other ranks would send. The time is
that of the thread, without training, adding models, and the stand-in's copies of models.

A row has the median of the timed cycles, and the overlay's step in the last warm-up cycle.
"""

import contextlib
import statistics
import tempfile
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

from class_c_parts.communicator import StandIn, Stopwatch
from class_c_parts.other_ranks import OtherRanks
from costs.command_line import Parser
from costs.common import markdown

from healmpi.algorithms.averages.mean import Mean
from healmpi.clocks.lockstep.host import LockstepHost
from healmpi.clocks.lockstep.mpi import MpiTransport
from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks
from healmpi.machine import allocator
from healmpi.node import NEVER
from healmpi.results.rows import CycleRows, FaultRow, GroupRow
from healmpi.runs import preparation, rank_part
from healmpi.runs.preparation import Prepared
from healmpi.suites import suite_file
from healmpi.transport.interface import TickEnd
from healmpi.transport.mpi.steps import MOST_COUNTING
from healmpi.transport.placement import placed

CYCLES = 9
ONLY_TIMED = (
    f"run.cycles={CYCLES}",
    "faults.crash_hubs=none",
    "evaluation.every=0",
    "results.audit=off",
)
"""The timed cycles of class C have no fault and no evaluation. Its model is too large for an audit."""


class Cycle(NamedTuple):
    """A cycle of the measured rank."""

    seconds: float
    rows: CycleRows


class AmongStandIns(MpiTransport):
    """The transport of the measured rank. It tells the stand-in which tick ends."""

    def __init__(self, prepared: Prepared, stand_in: StandIn):
        average = prepared.config.chosen.average.among_hubs
        comm: Any = stand_in
        super().__init__(prepared.placement, prepared.vector_size, average, 60.0, comm=comm)
        self._stand_in = stand_in

    def advance(self, tick: int, wake: int, end: int = NEVER) -> TickEnd:
        self._stand_in.begin_step(tick)
        return super().advance(tick, wake, end)


def class_c(ranks: int, overrides: list[str]) -> Config:
    """Return the configuration of the cycles before the crash."""
    (experiment,) = suite_file.load("C", [*ONLY_TIMED, *overrides], ranks).experiments
    return experiment.config


def cycles_of(whole: Prepared, rank: int, part: Path) -> list[Cycle]:
    """Run one rank of a job with one node for each rank, and return its cycles."""
    config, ranks = whole.config, whole.config.run.nodes
    prepared = replace(whole, placement=placed(ranks, ranks), rank=rank)
    learner = prepared.learner
    assert learner is not None
    watch = Stopwatch()
    others = OtherRanks(config, rank, prepared.vector_size)
    stand_in = StandIn(rank, ranks, watch)
    writer = rank_part.created(prepared, Ranks(rank, ranks), part, "share", {})
    cycles: list[Cycle] = []

    def end_cycle(rows: CycleRows, groups: list[GroupRow], faults: list[FaultRow]) -> None:
        writer.append(rows, groups, faults)
        cycles.append(Cycle(watch.seconds(), rows))
        stand_in.expect(others.next_cycle())
        watch.restart()

    transport = AmongStandIns(prepared, stand_in)
    host = LockstepHost(config, transport, prepared.nodes, learner, end_cycle, lambda _: None)
    with (
        contextlib.closing(writer),
        mock.patch.object(learner, "train", untimed(learner.train, watch)),
        mock.patch.object(Mean, "_made", untimed(Mean._made, watch)),
    ):
        stand_in.expect(others.next_cycle())
        watch.restart()
        host.run()
    if any(cycle.rows.staleness.any() for cycle in cycles if cycle.rows.cycle >= 1):
        raise SystemExit(f"rank {rank} of {ranks} has got no average in some cycle")
    return cycles


def untimed(work: Callable[..., Any], watch: Stopwatch) -> Callable[..., Any]:
    """Return a function that does this work while the stopwatch stands still."""

    def call(*arguments: Any) -> Any:
        with watch.paused():
            return work(*arguments)

    return call


def rows_of(ranks: int, overrides: list[str], folder: Path) -> list[dict[str, str]]:
    """Return a row for each of the three kinds of ranks."""
    allocator.keep_freed_memory()
    allocator.collect_rarely(True)
    whole = preparation.without_clock(class_c(ranks, overrides))
    allocator.keep_large_blocks(4 * whole.vector_size)
    roles = {"coordinating hub": 0, "other hub": 1, "client": ranks - 1}
    rows = []
    for role, rank in roles.items():
        cycles = cycles_of(whole, rank, folder / f"{ranks}-{rank}.h5")
        timed = [cycle for cycle in cycles if cycle.rows.cycle >= 2]
        last_warm_up = next(cycle for cycle in cycles if cycle.rows.cycle == 0)
        models = timed[-1].rows.bytes_in.sum() / (4 * whole.vector_size)
        row = {
            "ranks": str(ranks),
            "rank": role,
            "timed cycle, ms": f"{1e3 * statistics.median(cycle.seconds for cycle in timed):.1f}",
            "step of the overlay, s": f"{last_warm_up.seconds:.3f}",
            "models received": f"{models:.1f}",
        }
        rows.append(row)
    return rows


def main() -> None:
    parser = Parser(__doc__)
    fewest = MOST_COUNTING + 1  # the stand-in closes steps as large jobs do
    parser.number("ranks", fewest, 20_000, nargs="*", default=[64, 1024, 8192])
    parser.add_argument("--set", action="append", default=[], metavar="section.field=value")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        rows = [row for ranks in options.ranks for row in rows_of(ranks, options.set, Path(folder))]
    print(markdown(rows))


if __name__ == "__main__":
    main()
