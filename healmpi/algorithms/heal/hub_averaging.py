"""The interface for averaging among hubs. agreement.py and exchange.py implement it."""

from collections.abc import Collection, Sequence
from typing import ClassVar

import numpy as np

from healmpi.algorithms.real_weights import codes_as_integers
from healmpi.messages import Commitment, Message
from healmpi.node import NEVER, Action, EnterGroup, GroupAbandoned, GroupAveraged, Overlay
from healmpi.node.pace import Pace
from healmpi.state import Stateful

Used = tuple[int, int, np.ndarray, int]
"""An input of an average: the node, the cycle in which it sent the vector, the vector, its weight."""

SPENT = np.zeros(0, np.float32)
"""Takes the place of a vector that has been averaged, whose memory the next step can then use."""


class HubAveraging(Stateful):
    """How a hub averages with the other hubs of its view.

    There are two ways, which `rule.hub_exchange` selects:

    - 'group', the default: `agreement.Agreement`. The hubs agree on a group and average in an MPI
      collective. With more than two hubs this moves fewer bytes, and all members get the same
      average.
    - 'p2p', as published: `exchange.HubExchange`. Each hub sends its average to all others and
      averages what has arrived. This takes fewer ticks, but hubs can have different averages if
      messages are lost.

    Arguments:

    - nodes: all ids of the run are below this number
    - pace: how long messages may take
    - most: largest weight of a hub's average

    Attributes:

    - wake: the next tick in which `alarm` must be called
    - result: after the end, float32 [size], or None if no hub had a model
    - unrounded: for the audit, the result before a codec has rounded it; None: the same
    - latest: the tick by which all other hubs are ready to average; NEVER: unknown
    - has_codes: whether hubs report their weights as codes, see algorithms/real_weights.py
    """

    unrounded: np.ndarray | None = None
    latest: int = NEVER
    has_codes: bool = False

    not_owned: ClassVar[frozenset[str]] = frozenset(("_overlay", "_pace"))

    def __init__(self, node: int, nodes: int, overlay: Overlay, pace: Pace, most: int):
        self._node = node
        self._nodes = nodes
        self._overlay = overlay
        self._pace = pace
        self._most = most
        self._cycle = 0
        self.wake = NEVER
        self.result: np.ndarray | None = None

    def set_pace(self, pace: Pace) -> None:
        """Use other durations from now on."""
        self._pace = pace

    def _behind(self, tick: int) -> int:
        """Return how many more ticks other hubs may need until they are ready."""
        return min(self._pace.lag, max(0, self.latest - tick))

    def _are_replaced(self, hubs: Collection[int]) -> bool:
        """Whether the overlay has replaced all of these hubs."""
        return self._pace.hubs_change and set(hubs).isdisjoint(self._overlay.hubs())

    def _weights_for(self, reported: Sequence[int]) -> tuple[int, ...]:
        """Return the weights in the average of hubs that have reported these numbers."""
        return codes_as_integers(reported) if self.has_codes else tuple(reported)

    @property
    def largest_weight(self) -> int:
        """The largest weight of a hub's average."""
        return self._most

    @property
    def ended(self) -> bool:
        """Whether there is a result, or will be none."""
        raise NotImplementedError

    @property
    def group(self) -> EnterGroup | Commitment | None:
        """The hubs whose averages are in the result; None if there is only this one."""
        raise NotImplementedError

    def used(self) -> Sequence[Used] | None:
        """Return the inputs of the result that was just computed; None if a collective had them."""
        raise NotImplementedError

    def begin(
        self, tick: int, cycle: int, average: np.ndarray | None, weight: int, size: int
    ) -> list[Action]:
        """Begin to average in a cycle.

        average: this hub's average, float32 [size]; None if it has no models, with `weight` 0.
        """
        raise NotImplementedError

    def release(self) -> None:
        """Let go of the vectors of a round that has ended."""
        self.result = None

    def forget_group(self) -> None:
        """Do not continue the last group, because the node has restarted or is a client now."""

    def keep(self, tick: int, messages: Sequence[Message], is_hub: bool) -> list[Action]:
        """Handle messages that arrive while this hub is not averaging with others.

        Needed if hubs are not ready at the same time.
        """
        raise NotImplementedError

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Handle messages of this cycle."""
        raise NotImplementedError

    def alarm(self, tick: int) -> list[Action]:
        """Handle the deadline `wake`."""
        raise NotImplementedError

    def waits_in_vain(self) -> bool:
        """Whether to handle the deadline now, because the overlay has replaced the awaited hubs."""
        raise NotImplementedError

    def averaged(self, event: GroupAveraged) -> list[Action]:
        """Handle the average of a group that was entered."""
        return []

    def abandoned(self, event: GroupAbandoned) -> list[Action]:
        """Handle the end of an abandoned group."""
        return []
