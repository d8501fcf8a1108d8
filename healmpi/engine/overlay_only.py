"""The host for runs of an overlay without learning: it keeps all nodes in arrays.

It handles up to a million nodes, where one object for each node would take too long. No messages
are sent; the results are the same bits as those of Host, except for times. In one process it is
used whenever `fits` allows it. Over MPI such a run is meant to measure the exchange of messages, so
this host is used there only for at least MANY nodes. Each rank gathers the views of all nodes in
each cycle, so the ranks must also be few for their nodes.
"""

import platform
import time
from collections.abc import Sequence
from typing import Any

import numpy as np

from healmpi.algorithms.averaging import Counts
from healmpi.config.configuration import Config
from healmpi.engine.end_of_cycle import Progress, RankResult, Watch
from healmpi.engine.guard import Guard
from healmpi.engine.recorder import HARNESS, MESSAGING, Recorder, Sink
from healmpi.engine.stop_conditions import Checkpointing, Saver
from healmpi.faults import plan
from healmpi.machine import cores
from healmpi.messages import Kind
from healmpi.overlay.topology import Exchange, VectorizedOverlay
from healmpi.results.healing import hash_of_hubs
from healmpi.transport.interface import StepTimeout, Transport

MANY = 10_000
"""With at least this many nodes, a run over MPI also uses this host and sends no messages."""

FEW_RANKS = 100
"""MANY applies up to this number of ranks, and grows in proportion beyond it."""


Exchanges = list[tuple[Kind, Kind, Exchange]]


class _FailedElsewhere(Exception):
    """Another rank has failed."""


def fits(config: Config, ranks: int) -> bool:
    """Whether a run in lockstep needs neither messages nor an object for each node."""
    fewest = MANY * max(ranks, FEW_RANKS) // FEW_RANKS if ranks > 1 else 0
    if config.learns or config.run.megabytes or config.run.nodes < fewest:
        return False
    if any(config.chosen.choices[part].own for part in ("topology", "rule")):
        return False  # a custom subclass may behave differently
    if config.chosen.renews_ids:
        return False  # the arrays have a row for each id
    between = all(
        plan.FAULTS[event.kind].is_between_cycles(event) for event in config.fault_events()
    )
    return between and not config.results.wire_checks and config.chosen.topology.has_vectorized


class OverlayOnlyHost:
    """The host of one rank; the arguments are those of Host."""

    def __init__(
        self,
        config: Config,
        transport: Transport,
        hosted: range,
        sink: Sink,
        watch: Watch,
        saver: Saver | None = None,
    ):
        self._config, self._transport, self._hosted = config, transport, hosted
        self._sink, self._watch = sink, watch
        self._next_cycle, self._tick, self._tail_s = 1 - config.run.warmup_cycles, 0, 0.0
        here, topology = (platform.node(), cores.GIVEN), config.chosen.topology
        threads = max(1, len(cores.GIVEN) // transport.allgather(here).count(here))
        self._overlay: VectorizedOverlay = topology.vectorized(
            hosted, self._share, self._next_cycle, threads
        )
        self._recorder = Recorder(hosted, config.chosen.kinds, topology.view_size, 0, 0)
        self._guard = Guard(transport)
        self._checkpointing = Checkpointing(transport, self._guard, saver, self._next_cycle)
        events, rounding = config.fault_events(), config.faults.churn_rounding
        self._plan = plan.Plan(events, config.run.seed, topology.spared, rounding=rounding)
        self._incarnation = np.zeros(config.run.nodes, np.int32)

    def run(self) -> None:
        """Run all cycles. Raises RunFailed, Stopped or StepTimeout."""
        for cycle in range(self._next_cycle, self._config.run.cycles + 1):
            started = time.perf_counter()
            self._recorder.cycle = cycle
            self._guard(lambda: self._inject_faults(cycle))  # noqa: B023 - called immediately
            self._guard.fail_together()
            stepped = time.perf_counter()
            ticks = self._count(self._advance(cycle))
            self._tick += self._config.chosen.overlay_ticks + 1
            self._recorder.measures["link_bytes"] = self._recorder.link_bytes(1.0)
            ended = time.perf_counter()
            self._recorder.spread(MESSAGING, ended - stepped)
            self._recorder.spread(HARNESS, stepped - started + self._tail_s)
            self._guard(lambda: self._close(cycle, ticks))  # noqa: B023
            self._tail_s = time.perf_counter() - ended
            self._tail_s += self._checkpointing.end_cycle(cycle, self.state)
        self._guard.fail_together()

    def finish(self) -> None:
        """Complete all open communication and release its resources."""
        self._transport.finish()

    def result(self, with_models: bool) -> RankResult:
        """See Host.result."""
        return RankResult([], None, [], False, True, self._tail_s)

    def state(self) -> dict[str, Any]:
        """The state that lasts from one cycle to the next, as plain data for a checkpoint."""
        state = {"overlay": self._overlay.state(), "transport": self._transport.state()}
        return state | {"incarnation": self._incarnation, "tick": self._tick}

    def resume(self, cycle: int, state: dict[str, Any]) -> None:
        """Resume after this cycle, from the state that was saved at its end."""
        self._next_cycle, self._tick = cycle + 1, state["tick"]
        self._incarnation = state["incarnation"]
        self._overlay.restore(state["overlay"])
        self._transport.resume(state["transport"])

    # The overlay step, in which ranks wait for each other.

    def _advance(self, cycle: int) -> Exchanges:
        """Compute the step of all nodes.

        An error on one rank, such as lack of memory, ends the run on all. Raises RunFailed or
        StepTimeout.
        """
        found: Exchanges = []
        waited: list[StepTimeout] = []

        def step() -> None:
            try:
                found.extend(self._overlay.advance(cycle))
                self._meet()
            except _FailedElsewhere:
                pass
            except StepTimeout as error:
                waited.append(error)

        self._guard(step)
        if waited:
            # A rank hangs. Another collective operation would wait for it just as long.
            raise waited[0]
        if self._guard.failed:
            try:
                self._transport.allreduce(1)  # the others wait for this rank in `_meet`
            except StepTimeout as error:
                raise StepTimeout(f"{self._guard.reason}; then {error}") from None
        self._guard.fail_together()
        return found

    def _share(self, value: Any) -> list[Any]:
        """An allgather with a time limit. Raises _FailedElsewhere."""
        self._meet()
        return self._transport.allgather(value)

    def _meet(self) -> None:
        if self._transport.allreduce(0):
            raise _FailedElsewhere

    # The interface for kinds of faults, see faults/kinds.py:Injector.

    @property
    def nodes(self) -> int:
        return self._config.run.nodes

    @property
    def regions(self) -> Sequence[str]:
        return ()

    def _inject_faults(self, cycle: int) -> None:
        if not self._plan.has_faults(cycle):
            return
        overlay = self._overlay
        live = np.flatnonzero(overlay.alive[:-1]).tolist()
        hubs = np.flatnonzero(overlay.hubs()).tolist() if self._plan.needs_hubs(cycle) else []
        degrees = (
            dict(enumerate(overlay.degrees().tolist())) if self._plan.needs_degrees(cycle) else {}
        )
        due = self._plan.due(cycle, plan.Surroundings(live, hubs, degrees))
        if self._hosted.start == 0:
            for kind, text in plan.remarks(cycle, due):
                self._recorder.fault(self._tick, -1, kind, text)
        plan.carry_out(due, self)

    def crash(self, node: int, kind: str, detail: str) -> None:
        self._overlay.alive[node] = False
        self._record(node, kind, detail)

    def replace(self, nodes: Sequence[int], kind: str) -> None:
        self._overlay.introduce(np.array(nodes), self._recorder.cycle)
        for node in nodes:
            self._incarnation[node] += 1
            self._record(node, kind, f"incarnation {self._incarnation[node]}")

    def _record(self, node: int, kind: str, detail: str) -> None:
        if node in self._hosted:
            self._recorder.fault(self._tick, node, kind, detail)

    def lose_messages(self, share: float) -> None:
        raise NotImplementedError("no messages are sent, see `fits`")

    def partition(self, sides: Sequence[int | None]) -> None:
        raise NotImplementedError("no messages are sent, see `fits`")

    def make_byzantine(self, nodes: Sequence[int], event: Any) -> None:
        raise NotImplementedError("there are no Byzantine nodes, see `fits`")

    # Recording.

    def _count(self, exchanges: Exchanges) -> int:
        """Count the messages and bytes that the nodes would have sent in this overlay step.

        Returns the number of ticks that they would have taken.
        """
        tally = self._recorder.traffic.tally
        every = np.arange(self._hosted.start, self._hosted.stop)
        ticks = 3 if self._overlay.alive.any() else 1
        for request, answer, traffic in exchanges:
            if request not in self._config.chosen.topology.healing_kinds:  # they go with others
                ticks += bool(traffic.came.any() or traffic.lost.any())
            out, came, lost, answer_size, answers, ids, ids_out, ids_in = (
                one[self._hosted.start : self._hosted.stop] for one in traffic
            )
            tally(request, every, out=out, into=came, lost=lost, ids_out=ids_out, ids_in=ids_in)
            tally(answer, every, out=came, ids_out=came * answer_size, into=answers, ids_in=ids)
        return ticks

    def _close(self, cycle: int, ticks: int) -> None:
        overlay, mine = self._overlay, slice(self._hosted.start, self._hosted.stop)
        hubs, live = overlay.hubs(), int(overlay.alive.sum())
        every = self._config.results.views_every
        if self._transport.rank == 0:
            self._watch(Progress(cycle, live, int(hubs.sum()), float("nan")))
        named = overlay.views[mine, : self._config.hubs_wanted]
        is_named = (named >= 0) & overlay.alive[mine, None]
        self._recorder.measures["hubs_hash"] = hash_of_hubs(named, is_named)
        self._recorder.pass_on(
            self._sink,
            ticks,
            alive=overlay.alive[mine],
            is_hub=hubs[mine],
            incarnation=self._incarnation[mine],
            staleness=np.full(len(self._hosted), -1),
            views=overlay.views[mine] if every and cycle % every == 0 else None,
            counts=Counts(),
            common_hubs=int((overlay.degrees() == live).sum()) if live else 0,
        )
