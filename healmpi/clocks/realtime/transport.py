"""The transport in real time: ranks never wait for each other, deadlines refer to the wall clock.

A rank repeatedly receives messages and processes what is due. If nothing is due, it does one
optimizer step of a training, and if there is nothing to train, it sleeps. So messages are answered
between two steps. A `Carrier` exchanges messages with other ranks (carrier.py). If a network is
emulated, the sender computes when a message is due, and the receiving rank keeps it until then.
"""

import time
from collections.abc import Callable, Iterable, Set
from typing import Any

import numpy as np

from healmpi.algorithms.averaging import Average
from healmpi.clocks import timeouts
from healmpi.clocks.realtime.carrier import Carrier
from healmpi.clocks.realtime.clock import RealTimeClock
from healmpi.messages import Message
from healmpi.node import NEVER, Action, EnterGroup, GroupReport
from healmpi.node.pace import Pace
from healmpi.transport.clock import TICKS_IN_S
from healmpi.transport.interface import FAILED, IsBroken, Seconds, TickEnd, TransportBase, nothing
from healmpi.transport.placement import Placement
from healmpi.transport.realtime_groups import RealTimeGroups
from healmpi.transport.timed_queue import TimedQueue
from healmpi.transport.wire import NOTICE

AT_ONCE = 64
"""Number of nodes that receive messages before the rank looks for new ones."""

LONG_TICKS = 100
"""A gap between two polls for messages is recorded if it is longer than this."""

LONGEST_REST_S = 0.01
"""Maximum time that an idle rank sleeps before it looks for messages again."""


class RealTimeTransport(TransportBase):
    """The transport of one rank in real time, see transport.interface.Transport.

    - model_size: number of floats in a model
    - average: how hubs average
    """

    direct, idle_ranks = False, None

    def __init__(
        self,
        clock: RealTimeClock,
        placement: Placement,
        model_size: int,
        average: Average,
        carrier: Carrier,
    ):
        super().__init__(average)
        self.clock, self.placement = clock, placement
        rank_of = placement.rank_of.__getitem__
        self.seconds, self.facts, self._precision = Seconds(), carrier.facts, clock.precision
        self.rank, self.size = carrier.rank, carrier.size
        self.idle_work: Callable[[], bool] = nothing
        self._carrier, self.ranks, self._rank_of = carrier, carrier.all, rank_of
        self._watch, self.observed, self.flush = clock.watch, carrier.observed, carrier.flush
        self._post = TimedQueue(clock.links)
        links = clock.links
        self.hub_groups = RealTimeGroups(
            self.rank,
            rank_of,
            self._average,
            cost=lambda group: (
                0 if links is None else links.exchange(group.members, group.packed or model_size)
            ),
            patience=timeouts.group_patience(clock.pace),
            send=carrier.send,
        )
        self._begun = False
        self._looked_at = 0  # tick of the last poll for messages
        # Sum and maximum of the gaps between polls that exceed LONG_TICKS, in ticks.
        self._blind, self._blind_most = (0, 0)

    # Messages.

    def act(self, node: int, tick: int, actions: list[Action]) -> list[Action]:
        links, rest = self.clock.links, []
        for action in actions:
            if type(action) is Message:
                due, message = (tick, action) if links is None else links.send(tick, action)
                rank = self._rank_of(message.target)
                if rank == self.rank:
                    self._post.put(due, message)
                else:
                    self._carrier.send(rank, due, message)
            elif type(action) is EnterGroup:
                self.hub_groups.enter(node, action, tick)
            else:
                rest.append(action)
        return rest

    def _put(self, due: int, message: Message) -> None:
        """Take a message from another rank."""
        if message.kind == NOTICE:
            self.hub_groups.receive(message)
        else:
            self._post.put(due, message)

    # The clock.

    def begin(self, tick: int) -> None:
        """Start the run's time at this tick, on all ranks together.

        After a pause `advance` does this.
        """
        self._begun, self._looked_at = True, tick
        self._carrier.begin(tick)

    def adapt(self) -> Pace:
        """Return how long nodes should wait from now on, given the latest round trips."""
        pace = self._carrier.adapt()
        self.hub_groups.patience = timeouts.group_patience(pace)
        return pace

    def note_average(self, tick: int, report: GroupReport) -> None:
        """Note that a hub of this rank has averaged, to compute the time of recovery later."""
        self.observed.averages.append((tick, frozenset(map(self._rank_of, report.members))))

    def advance(self, tick: int, wake: int, end: int = NEVER) -> TickEnd:
        if not self._begun:
            self.begin(tick)
        begun, worked_s, moved_s = time.perf_counter(), 0.0, self.seconds.messaging
        while True:
            self._look()
            now = max(self._watch.now(), tick + 1)
            following = min(wake, self._post.earliest(), self.hub_groups.earliest())
            if wake == FAILED or self.ranks.stopped:
                self.ranks.stop()
                self.drain()
                now = FAILED
            if now == FAILED or now >= end or following <= now:
                break
            started = time.perf_counter()
            worked = self.idle_work()
            worked_s += time.perf_counter() - started
            if worked:
                break
            self._carrier.rest(min(LONGEST_REST_S, (min(following, end) - now) / TICKS_IN_S))
            self._looked_at = self._watch.now()  # no gap: a message ends the wait
        self.seconds.wait += (
            time.perf_counter() - begun - worked_s - (self.seconds.messaging - moved_s)
        )
        if now == FAILED or now >= end:
            return TickEnd(min(now, end), [], {})
        return TickEnd(now, self.hub_groups.outcomes(now), self._due(now))

    def _look(self) -> None:
        """Receive messages from other ranks."""
        now = self._watch.now()
        blind = now - self._looked_at
        if blind > LONG_TICKS:
            self._blind += blind
            self._blind_most = max(self._blind_most, blind)
        started = time.perf_counter()
        if self._carrier.receive(self._put):
            self.seconds.messaging += time.perf_counter() - started
        self._looked_at = self._watch.now()

    def _due(self, now: int) -> dict[int, list[Message]]:
        """Remove and return the messages that are due, for a limited number of nodes.

        Processing all of them could keep the rank from looking for new messages for too long.
        """
        inbox: dict[int, list[Message]] = {}
        while len(inbox) < AT_ONCE and (mail := self._post.next(now + 1)) is not None:
            inbox.setdefault(mail.node, []).extend(mail.messages)
        return inbox

    def halt(self) -> None:
        """Stop the run's time until the next call of `advance`, on all ranks together.

        Afterwards no message is under way.
        """
        self._carrier.settle(self._put)
        self._begun = False

    def interrupt(self, tick: int, failed: Set[int], is_broken: IsBroken) -> None:
        self._post.lose_unsent(failed, tick)
        self.hub_groups.interrupt(tick, is_broken)

    def drain(self) -> dict[int, list[Message]]:
        self._carrier.settle(self._put)
        return self._post.drain()

    # Communication outside of the protocol.

    def allreduce(self, decision: int = 0) -> int:
        return max(self.allgather(decision))

    def totals(self, values: np.ndarray) -> np.ndarray:
        return np.sum(self.allgather(values.tolist()), axis=0)

    def deliver(self, pairs: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
        found = (pair for part in self.allgather([*pairs]) for pair in part)
        return [(node, number) for node, number in found if self._rank_of(node) == self.rank]

    def gather(self, value: Any) -> list[Any] | None:
        found = self.ranks.exchange_values(value)
        return [one for _, one in sorted(found.items())] if self.rank == min(found) else None

    def allgather(self, value: Any) -> list[Any]:
        return [one for _, one in sorted(self.ranks.exchange_values(value).items())]

    def add_up(self, values: np.ndarray) -> np.ndarray:
        return np.sum(self.allgather(values), axis=0)

    def state(self) -> Any:
        links = self.clock.links
        seen = self._watch.late.state(), self._blind, self._blind_most, self.observed.silent
        return (
            self.facts.counts,
            self._post.state(),
            self.hub_groups.state(),
            None if links is None else links.state(),
            seen,
        )

    def resume(self, state: Any) -> None:
        counts, mail, groups, links, (late, self._blind, self._blind_most, *silent) = state
        self.observed.silent.update(*silent)
        self._watch.late.restore(late)
        self.facts.counts.update(counts)
        self._post.restore(mail)
        self.hub_groups.restore(groups)
        if self.clock.links is not None:
            self.clock.links.restore(links)

    def finish(self) -> None:
        """Record how punctual this rank was, and close the carrier.

        The record has the lateness of deadlines and the long gaps between polls for messages.
        """
        late, counts = self._watch.late, self.facts.counts
        counts.update(late_p50_us=late.percentile(0.5), late_p99_us=late.percentile(0.99))
        counts.update(late_most_us=late.most, timeout_us=self._precision)
        counts.update(blind_us=self._blind, blind_most_us=self._blind_most)
        self._carrier.close()
