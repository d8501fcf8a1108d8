"""Wraps methods of the host, transport, hub groups and learner, so that they report to a timeline.

A wrapper is an attribute of the one object, which hides the method of its class. So the code of a
run knows nothing of traces, and a run without one executes nothing for them. Some of these methods
are private; tests/runs/test_trace.py fails if one is renamed or no longer called.
"""

import contextlib
from collections.abc import Callable, Sequence
from time import perf_counter_ns
from typing import Any

from healmpi.clocks.realtime.host import RealTimeHost
from healmpi.engine.host import Host
from healmpi.engine.overlay_only import OverlayOnlyHost
from healmpi.learning.learners.learner import Learner, TrainingSteps, TrainJob
from healmpi.node import NEVER, Action, EnterGroup
from healmpi.results.writer import PartWriter
from healmpi.runs.state_saver import StateSaver
from healmpi.runs.trace import timeline as does
from healmpi.runs.trace.timeline import Timeline, listed
from healmpi.transport.hub_groups import Reduction
from healmpi.transport.interface import Arrival, TickEnd, Transport

Method = Callable[..., Any]


class Taps(contextlib.ExitStack):
    """The wrappers of one run. `close` removes them."""

    def __init__(self, timeline: Timeline):
        super().__init__()
        self._timeline = timeline

    def put_on(
        self,
        host: Host | OverlayOnlyHost,
        transport: Transport,
        learner: Learner | None,
        writer: PartWriter,
        saver: StateSaver,
    ) -> None:
        """Wrap what a rank needs for its run, which begins now."""
        self._timeline.tick = host._tick
        self._cycles(host)
        self._during(saver, "save", does.CHECKPOINT)
        if isinstance(host, OverlayOnlyHost):
            self._during(host, "_advance", does.HANDLE)
            self._during(host, "_count", does.HANDLE)
            return
        is_real = isinstance(host, RealTimeHost)
        self._ticks(host, transport, does.WAIT if is_real or transport.size > 1 else does.CLOSE)
        self._messages(transport)
        self._groups(transport.hub_groups, is_real)
        self._during(host.end_of_cycle, "_measure", does.EVALUATION)
        if learner is not None:
            self._training(learner, is_real)
        if learner is not None and transport.idle_ranks is not None and learner.kind == "serial":
            self._during(learner, "train_packed", does.TRAIN, lambda _: {"for another rank": True})
            self._during(transport.idle_ranks, "result", does.HELPED)
        if is_real:
            self._during(host, "_pause", does.PAUSE)
            self._during(host.end_of_cycle, "share_kept", does.DEFERRED)
            self._during(host.end_of_cycle, "evaluate_kept", does.DEFERRED)
            self._during(writer, "append", does.WRITE)
            self._during(writer, "sync", does.WRITE)

    def _replace(self, owner: Any, name: str, wrapper: Method) -> None:
        if name in vars(owner):
            self.callback(setattr, owner, name, getattr(owner, name))
        else:
            self.callback(delattr, owner, name)
        setattr(owner, name, wrapper)

    def _during(self, owner: Any, name: str, activity: int, details: Method | None = None) -> None:
        """The rank does this during the method. details: called with the method's first argument."""
        method, marks, mark = getattr(owner, name), self._timeline.marks, self._timeline.mark

        def wrapper(*arguments: Any, **named: Any) -> Any:
            _, outer, _, its_details = marks[-1]
            mark(activity, details and details(arguments[0]))
            try:
                return method(*arguments, **named)
            finally:
                mark(outer, its_details)

        self._replace(owner, name, wrapper)

    def _cycles(self, host: Host | OverlayOnlyHost) -> None:
        timeline, recorder = self._timeline, host._recorder
        pass_on = recorder.pass_on

        def passes_on(*arguments: Any, **named: Any) -> None:
            timeline.tick = host._tick
            timeline.end_cycle(recorder.faults)
            timeline.mark(does.WRITE)
            pass_on(*arguments, **named)
            timeline.mark(does.HARNESS)

        self._replace(recorder, "pass_on", passes_on)

    def _ticks(self, host: Host, transport: Transport, closing: int) -> None:
        """Between the ticks of a cycle a rank handles messages. closing: what it does in between."""
        timeline, marks, seconds = self._timeline, self._timeline.marks, transport.seconds
        prepare, advance, moved_ns = host._prepare_cycle, transport.advance, 0

        def prepares() -> Any:
            driver = prepare()
            timeline.mark(does.HANDLE)
            return driver

        def advances(tick: int, wake: int, end: int = NEVER) -> TickEnd:
            nonlocal moved_ns
            if len(marks) >= does.BATCH:
                timeline.spill()
            before_s = seconds.messaging
            marks.append((perf_counter_ns(), closing, timeline.tick, None))
            closed = advance(tick, wake, end)
            now = perf_counter_ns()
            # Moving messages alternates with waiting. Its sum is drawn at the end of the wait.
            moved_ns += int(1e9 * (seconds.messaging - before_s))
            if moved_ns:
                begun = max(now - moved_ns, marks[-1][0])
                marks.append((begun, does.TRANSFER, timeline.tick, None))
                moved_ns -= now - begun
            following = timeline.tick = closed.tick
            marks.append((now, does.HANDLE if following < end else does.HARNESS, following, None))
            if closed.outcomes:
                timeline.leaves(closed.outcomes, now)
            if timeline.draws and closed.inbox:
                mail = (one for many in closed.inbox.values() for one in many)
                timeline.messages("arrived", mail, perf_counter_ns())
            return closed

        self._replace(host, "_prepare_cycle", prepares)
        self._replace(transport, "advance", advances)

    def _messages(self, transport: Transport) -> None:
        timeline, act, next_arrival = self._timeline, transport.act, transport.next_arrival

        def acts(node: int, tick: int, actions: list[Action]) -> list[Action]:
            timeline.tick = tick
            if timeline.draws:
                timeline.messages("sent", actions, perf_counter_ns())
            return act(node, tick, actions)

        def arrives(limit: int) -> Arrival | None:
            found = next_arrival(limit)
            if timeline.draws and found is not None:
                timeline.messages("arrived", found.messages, perf_counter_ns())
            return found

        self._replace(transport, "act", acts)
        self._replace(transport, "next_arrival", arrives)

    def _groups(self, groups: Any, is_real: bool) -> None:
        timeline, enter = self._timeline, groups.enter

        def enters(node: int, action: EnterGroup, tick: int) -> None:
            timeline.enters(action)
            enter(node, action, tick)

        self._replace(groups, "enter", enters)
        if is_real:  # there the members send their models as messages, and need no communicator
            self._during(groups, "_average", does.AVERAGE)
            return
        backend, prepare = groups._backend, groups._backend.prepare
        self._during(backend, "prepare", does.CREATE, _members)
        create = backend.prepare
        self._replace(
            backend, "prepare", lambda one, size: (prepare if one.reused else create)(one, size)
        )
        for name in ("scatter", "gather", "result"):
            self._during(backend, name, does.AVERAGE)
        self._during(backend, "abandon", does.ABANDON, _members)
        if hasattr(groups, "_charge"):
            self._stopwatch_of(groups)

    def _stopwatch_of(self, groups: Any) -> None:
        """Draw what the results count as group time, also before and between the backend's calls."""
        charge = groups._charge

        def charges(reduction: Reduction, started_s: float) -> None:
            before_s = sum(groups.seconds_of.values())
            charge(reduction, started_s)
            ended_s = started_s + sum(groups.seconds_of.values()) - before_s
            self._timeline.fill_with_group_work(round(1e9 * started_s), round(1e9 * ended_s))

        self._replace(groups, "_charge", charges)

    def _training(self, learner: Learner, is_real: bool) -> None:
        if not is_real:
            self._during(learner, "train", does.TRAIN, _trained)
            return
        in_steps, marks, mark = learner.in_steps, self._timeline.marks, self._timeline.mark

        def steps(jobs: Sequence[TrainJob]) -> TrainingSteps:
            with contextlib.closing(in_steps(jobs)) as inner:
                while True:
                    outer = marks[-1][1]
                    mark(does.TRAIN, _trained(jobs))
                    try:
                        next(inner)
                    except StopIteration as end:
                        return end.value
                    finally:
                        mark(outer)
                    yield

        self._replace(learner, "in_steps", steps)


def _members(reduction: Reduction) -> dict[str, Any]:
    return listed(reduction.members)


def _trained(jobs: Sequence[TrainJob]) -> dict[str, Any]:
    return listed([job.node for job in jobs])
