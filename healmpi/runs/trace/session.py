"""Takes all ranks through a traced run: align the clocks, record, and join the pieces."""

import contextlib
import os
import shutil
import socket
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from healmpi.config.sections import REALTIME
from healmpi.engine.guard import RunFailed
from healmpi.engine.stop_conditions import Rejoining, Stopped
from healmpi.job.process import note, say
from healmpi.job.ranks import Ranks, refresh
from healmpi.messages import KIND_OF
from healmpi.runs.preparation import Prepared
from healmpi.runs.trace.alignment import Anchor, aligned
from healmpi.runs.trace.chrome import Head, Joiner, heads_in
from healmpi.runs.trace.request import Request, name_of_stopped, pieces_of
from healmpi.runs.trace.taps import Taps
from healmpi.runs.trace.timeline import Timeline, most_arrows
from healmpi.settings import plural


class Session:
    """The trace of a run. All ranks create it, and call its methods, together. Raises RunFailed.

    out: the results file
    """

    def __init__(self, request: Request, prepared: Prepared, ranks: Ranks, out: Path, run_id: str):
        self._request, self._prepared, self._ranks = request, prepared, ranks
        self._out, self._folder, self._run_id = out, pieces_of(out), run_id
        launch, offset = ranks.allgather((time.time_ns(), time.perf_counter_ns()))[0]
        start = aligned(ranks.allgather, ranks.rank, launch - offset)
        title = f"rank {ranks.rank} ({_named(prepared.nodes)}, on {socket.gethostname()})"
        kinds = {str(number): kind.name for number, kind in KIND_OF.items()}
        piece = f"{run_id}-{launch}-{ranks.rank}"
        self._head = Head(ranks.rank, title, launch, start, start, kinds, piece)
        with ranks.fail_together():
            self._folder.mkdir(exist_ok=True)
            (self._folder / piece).touch()
            self._head.write(self._folder)

    @contextlib.contextmanager
    def recording(self, done: int | None) -> Iterator[Taps]:
        """Context manager: record what the taps report, and write the trace at the end.

        done: the last cycle before the run was resumed; None if it was not
        """
        config, piece = self._prepared.config, self._folder / self._head.piece
        cycle = 1 - config.run.warmup_cycles if done is None else done + 1
        place = self._ranks.size, self._prepared.placement.rank_of
        timeline = Timeline(self._request, piece, cycle, *place, config.clock.kind == REALTIME)
        try:
            with Taps(timeline) as taps:
                yield taps
        except (RunFailed, Stopped, Rejoining) as end:  # these are raised on all ranks
            self._end(timeline, may_go_on=not isinstance(end, RunFailed))
            raise
        self._end(timeline, may_go_on=False)

    def _end(self, timeline: Timeline, may_go_on: bool) -> None:
        ranks, start = self._ranks, Anchor(*self._head.start)
        timeline.close()
        end, error = aligned(ranks.allgather, ranks.rank, start.offset_ns), timeline.error
        try:
            replace(self._head, end=end).write(self._folder)
        except OSError as found:
            error = error or str(found)
        report = error, timeline.full_in, max(start.error_ns, end.error_ns)
        errors, full_in, errors_ns = zip(*ranks.allgather(report), strict=True)
        if not ranks.leads:
            return
        remarks = [f"the trace is incomplete: {one}" for one in errors if one][:1]
        if full := [cycle for cycle in full_in if cycle is not None]:
            remarks.append(
                f"the trace lacks arrows from cycle {min(full)} on, since a rank records at most "
                f"{plural(most_arrows(ranks.size), 'message')}; --trace-cycles selects later ones"
            )
        try:
            self._join(remarks, max(errors_ns), may_go_on)
        except (OSError, ValueError) as found:  # the second for a damaged piece
            say(f"the trace {self._request.path} cannot be written: {found}")

    def _join(self, remarks: list[str], error_ns: int, may_go_on: bool) -> None:
        config, path = self._prepared.config, self._request.path
        refresh(self._folder)
        about = {
            "title": config.title,
            "results": str(self._out),
            "clock": config.clock.kind,
            "clock_error_us": error_ns / 1000,
            "notes": remarks,
        }
        heads = heads_in(self._folder, self._run_id)
        Joiner(self._folder, heads, config.clock.kind, self._ranks.dead).write(path, about)
        if may_go_on:
            name_of_stopped(self._out).write_bytes(os.fsencode(path.resolve()))
        else:
            shutil.rmtree(self._folder, ignore_errors=True)
        for remark in remarks:
            note(remark)
        say(f"wrote the trace {path}, which Perfetto opens")


def _named(nodes: Sequence[int]) -> str:
    if len(nodes) == 1:
        return f"node {nodes[0]}"
    if nodes and nodes[-1] - nodes[0] == len(nodes) - 1:
        return f"nodes {nodes[0]} to {nodes[-1]}"
    return plural(len(nodes), "node")
