"""Messages that are due at different times, as in simulated and real time."""

from collections.abc import Set
from heapq import heappop, heappush
from typing import Any

from healmpi.messages import LOST, Message
from healmpi.network.links import Links
from healmpi.node import NEVER
from healmpi.transport.interface import Arrival

Item = tuple[int, int, int, int, Message]
"""Tick of arrival, target, source, a serial number and the message.

The serial number keeps the messages of a source in order.
"""


class TimedQueue:
    """Messages on their way to the nodes of this rank, including those that wait for a downlink.

    Messages rarely arrive in the same tick, so they are kept in a heap.

    - links: None if there is no network
    - end: the tick in which the run ends at the latest; messages that are due later pass `_late`
    """

    def __init__(self, links: Links | None):
        self._links, self._has_downlinks = links, links is not None and links.has_downlinks
        # messages on their way to a downlink, or to the node if there are no downlinks
        self._arriving: list[Item] = []
        self._inside: list[Item] = []
        self._count = 0
        self.end = NEVER

    def put(self, due: int, message: Message) -> None:
        """Add a message.

        due: tick in which it reaches the receiver's downlink
        """
        self._count = count = self._count + 1
        if due > self.end:
            message = self._late(due, message)
        heappush(self._arriving, (due, message.target, message.source, count, message))

    def earliest(self) -> int:
        """The next tick in which a message reaches a downlink or a node."""
        return min(heap[0][0] if heap else NEVER for heap in (self._arriving, self._inside))

    def next(self, limit: int) -> Arrival | None:
        """Remove and return the next messages for a node, if they arrive before `limit`."""
        heap = self._arriving
        if self._has_downlinks:
            self._let_in(limit)
            heap = self._inside
        if not heap or heap[0][0] >= limit:
            return None
        due, target, _, _, message = heappop(heap)
        found = [message]
        while heap and heap[0][1] == target and heap[0][0] == due:
            found.append(heappop(heap)[4])
        return Arrival(due, target, found)

    def _let_in(self, limit: int) -> None:
        """Queue messages at their downlinks, up to `limit` or the next arrival at a node."""
        assert self._links is not None
        arriving, inside, receive = self._arriving, self._inside, self._links.receive
        while (
            arriving and arriving[0][0] < limit and (not inside or arriving[0][0] <= inside[0][0])
        ):
            now, target, source, count, message = heappop(arriving)
            due = receive(now, message)
            if due > self.end:
                message = self._late(due, message)
            heappush(inside, (due, target, source, count, message))

    def _late(self, due: int, message: Message) -> Message:
        return message

    def take(self, now: int) -> dict[int, list[Message]]:
        """Remove and return the messages that have arrived by now.

        Returns target -> messages, by ascending source.
        """
        found: dict[int, list[Message]] = {}
        while (mail := self.next(now + 1)) is not None:
            found.setdefault(mail[1], []).extend(mail[2])
        return found

    def lose_unsent(self, sources: Set[int], now: int) -> None:
        """Lose the messages that have not yet left these nodes, and free their uplinks."""
        if self._links is None:
            return
        self._links.clear_uplinks(sources)
        for place, (due, target, source, count, message) in enumerate(self._arriving):
            if source in sources and self._links.is_unsent(message, due, now):
                self._arriving[place] = due, target, source, count, message._replace(payload=LOST)

    def drain(self) -> dict[int, list[Message]]:
        """Remove and return all messages, by target."""
        found: dict[int, list[Message]] = {}
        for _, target, _, _, message in sorted(self._inside + self._arriving):
            found.setdefault(target, []).append(message)
        self._inside, self._arriving = [], []
        return found

    def state(self) -> Any:
        """All messages, for a checkpoint."""
        return [
            [(one[0], one[4]) for one in sorted(heap)] for heap in (self._arriving, self._inside)
        ]

    def restore(self, state: Any) -> None:
        """Restore what `state` returned."""
        for heap, mail in zip((self._arriving, self._inside), state, strict=True):
            for due, message in mail:
                self._count += 1
                heappush(heap, (due, message.target, message.source, self._count, message))
