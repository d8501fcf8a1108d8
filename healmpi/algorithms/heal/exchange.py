"""Hubs average without a group: each sends its average to all hubs that it knows.

hub_averaging.py compares this with averaging in a group.

Source: HEAL (arXiv 2605.27475), whose hubs exchange h (h - 1) models in a cycle. A hub averages
what has arrived by its deadline, so after a message loss hubs can have different averages. In ticks
after a hub has finished collecting models: 0 send, 1 average.
"""

from collections.abc import Sequence
from typing import ClassVar

import numpy as np

from healmpi.algorithms.averaging import Average
from healmpi.algorithms.heal.hub_averaging import HubAveraging, Used
from healmpi.algorithms.heal.settings import HEAVIEST
from healmpi.messages import HUBS, Commitment, Message, kind, to_each
from healmpi.node import NEVER, Action, GroupReport, Overlay
from healmpi.node.pace import Pace

HUB_AVERAGE = kind("hub_average", carries_model=True, serves=HUBS, weighs=True)
"""A hub's average, sent to another hub.

- payload: the average; None if the hub has no models
- number: its weight
"""

EXCHANGE_TICKS = 1


class HubExchange(HubAveraging):
    """One hub that sends its average to all others. average: how models are averaged."""

    unsaved: ClassVar[frozenset[str]] = frozenset(
        (
            "_average",
            "_cycle",
            "_members",
            "_others",
            "_overlay",
            "_own",
            "_pace",
            "_received",
            "_used",
            "_weights",
            "result",
            "wake",
        )
    )
    not_owned: ClassVar[frozenset[str]] = frozenset(("_average", "_used"))

    def __init__(
        self,
        node: int,
        nodes: int,
        overlay: Overlay,
        average: Average,
        pace: Pace,
        most: int = HEAVIEST,
    ):
        super().__init__(node, nodes, overlay, pace, most)
        self._average = average
        self._own: tuple[np.ndarray | None, int] = (None, 0)  # this hub's average and its weight
        self._others: frozenset[int] = frozenset()
        # For each hub: its average, the weight, and the cycle in which it was sent.
        self._received: dict[int, tuple[np.ndarray | None, int, int]] = {}
        self._members: tuple[int, ...] = ()
        self._weights: tuple[int, ...] = ()
        self._used: list[Used] = []

    @property
    def ended(self) -> bool:
        return self.wake == NEVER

    @property
    def group(self) -> Commitment | None:
        if len(self._members) < 2:
            return None
        return Commitment(self._epoch, self._members, self._weights, reused=False)

    def used(self) -> Sequence[Used]:
        return self._used

    @property
    def _epoch(self) -> int:
        return self._cycle * self._nodes + self._node

    def begin(
        self, tick: int, cycle: int, average: np.ndarray | None, weight: int, size: int
    ) -> list[Action]:
        """Send this hub's average to the others."""
        self._cycle = cycle
        self._own = (average, weight)
        self._members = ()
        self._weights = ()
        self.result = None
        self.wake = tick + self._pace.scatter + self._behind(tick)
        self._others = frozenset(hub for hub in self._overlay.hubs() if hub != self._node)
        sent: list[Action] = to_each(
            sorted(self._others), HUB_AVERAGE, self._node, cycle, tick, average, weight
        )
        return sent + self._end_if_complete(tick)

    def _end_if_complete(self, tick: int) -> list[Action]:
        """Finish if all other hubs have sent their averages of this cycle.

        A late average of the previous round also counts, unless there is a newer one, but does not
        end the wait.
        """
        return self.alarm(tick) if not self.ended and not self._awaited() else []

    def _awaited(self) -> frozenset[int]:
        heard = {hub for hub, (_, _, cycle) in self._received.items() if cycle >= self._cycle}
        return self._others - heard

    def waits_in_vain(self) -> bool:
        return self._are_replaced(self._awaited()) or self._are_replaced([self._node])

    def keep(self, tick: int, messages: Sequence[Message], is_hub: bool) -> list[Action]:
        """Store averages that arrive before this hub has finished collecting models."""
        if is_hub:
            self._received |= {
                message.source: (message.payload, min(message.number, self._most), message.cycle)
                for message in messages
                if message.kind == HUB_AVERAGE
            }
        return []

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Store averages, and finish when all have arrived."""
        self.keep(tick, messages, is_hub=True)
        return self._end_if_complete(tick)

    def alarm(self, tick: int) -> list[Action]:
        """Average what has arrived with this hub's average, in ascending order of ids."""
        own_average, own_weight = self._own
        by_hub = self._received | {self._node: (own_average, own_weight, self._cycle)}
        averages = dict(sorted(by_hub.items()))
        self._received = {}
        self.wake = NEVER
        self._members = tuple(averages)
        self._weights = self._weights_for([weight for _, weight, _ in averages.values()])
        alone = len(self._members) == 1
        self._used = [
            (hub, cycle, vector, 1 if alone else weight)
            for (hub, (vector, _, cycle)), weight in zip(
                averages.items(), self._weights, strict=True
            )
            if vector is not None
        ]
        if alone:
            self.result = own_average
            outcome = "solo"
        else:
            self.result = self._sift_used()
            outcome = "empty" if self.result is None else "averaged"
        report = GroupReport(
            attempt=0,
            epoch=self._epoch,
            coordinator=self._node,
            outcome=outcome,
            reused=False,
            weight=own_weight,
            members=self._members,
        )
        return [report]

    def _sift_used(self) -> np.ndarray | None:
        """Return the average of the inputs, and keep only those that it has accepted."""
        if not self._used:
            return None
        _, _, vectors, weights = zip(*self._used, strict=True)
        average, accepted = self._average.sift(vectors, weights)
        self._used = [self._used[place] for place in accepted]
        return average
