"""Records what happens in a run, without changing it.

- `Watched` wraps a node and records its events and actions.
- `Tap` wraps the transport, below the fault boundary, and records the messages that are sent and that
  arrive.
- `Named` wraps the averaging rule and records averages.

Within a process vectors are passed by reference. A model is therefore recognized by its identity,
and named after its origin. Its numbers are never used.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from healmpi.algorithms.averaging import Average
from healmpi.messages import Message
from healmpi.node import NEVER, Action, CycleStarted, Event, Node, Step, Trained


class Names:
    """Names of vectors. It keeps the vectors, so that their identities are not reused."""

    def __init__(self) -> None:
        self._named: dict[int, tuple[np.ndarray, str]] = {}

    def give(self, vector: np.ndarray, name: str) -> None:
        self._named.setdefault(id(vector), (vector, self._as_half(vector) or name))

    def _as_half(self, vector: np.ndarray) -> str:
        """Return the name of a view of the first or second half of a named vector, otherwise ''."""
        for whole, name in self._named.values():
            if len(vector) == (len(whole) + 1) // 2 < len(whole):
                for number, half in ((1, whole[: len(vector)]), (2, whole[-len(vector) :])):
                    if half.ctypes.data == vector.ctypes.data:
                        return f"{name}[{number}]"
        return ""

    def knows(self, name: str) -> bool:
        """Return whether a vector has this name."""
        return any(name == given for _, given in self._named.values())

    def of(self, vector: np.ndarray | None) -> str:
        if id(vector) in self._named:
            return self._named[id(vector)][1]
        return (vector is not None and self._as_half(vector)) or "nothing"


class Named(Average):
    """An averaging rule that records its averages."""

    def __init__(self, rule: Average, record: Any):
        super().__init__(rule.settings)
        self._rule, self._record, self.elementwise = rule, record, rule.elementwise

    def average(self, vectors: Sequence[np.ndarray], weights: Sequence[int]) -> np.ndarray:
        result = self._rule.average(vectors, weights)
        self._record(result, vectors, weights)
        return result

    def combine(self, vectors: Sequence[np.ndarray], shares: Sequence[float]) -> np.ndarray:
        result = self._rule.combine(vectors, shares)
        self._record(result, vectors, shares, "sum")
        return result

    def serial(self, vectors: Sequence[np.ndarray], weights: Sequence[int]) -> np.ndarray | None:
        return self._rule.serial(vectors, weights)


class Watched:
    """A node whose events and actions are recorded."""

    def __init__(self, node: Node, notes: Notes):
        self._node, self._notes = node, notes

    def __getattr__(self, name: str) -> Any:
        return getattr(self._node, name)

    def handle(self, event: Event) -> list[Action]:
        return self._notes.handled(self._node, event)


class Tap:
    """A transport whose messages are recorded when they are sent and when they arrive."""

    def __init__(self, transport: Any, notes: Notes):
        self._transport, self._notes = transport, notes

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    def act(self, node: int, tick: int, actions: list[Action]) -> list[Action]:
        self._notes.left(node, actions)
        return self._transport.act(node, tick, actions)

    def advance(self, tick: int, wake: int, end: int = NEVER) -> Any:
        self._notes.between(tick)
        closed = self._transport.advance(tick, wake, end)
        self._notes.tick = closed.tick
        for node, messages in closed.inbox.items():
            self._notes.arrived(node, messages)
        return closed


@dataclass
class Moment:
    """The events of a node in a tick.

    - received: events that the node received.
    - made: averages, as (name, formula).
    - decided: actions that the node returned.
    - left: actions that passed the fault boundary.
    - arrived: messages that reached the fault boundary.
    - hub: whether the node considers itself a hub afterwards.
    """

    received: list[Event] = field(default_factory=list)
    made: list[tuple[str, str]] = field(default_factory=list)
    decided: list[Action] = field(default_factory=list)
    hub: bool = False
    left: list[Action] = field(default_factory=list)
    arrived: list[Message] = field(default_factory=list)

    @property
    def missing(self) -> list[Message]:
        """Messages that reached the fault boundary but not the node."""
        received = {
            id(message)
            for event in self.received
            if isinstance(event, Step)
            for message in event.messages
        }
        return [message for message in self.arrived if id(message) not in received]

    @property
    def stopped(self) -> list[Action]:
        """Actions that did not pass the fault boundary."""
        out = {id(action) for action in self.left}
        return [action for action in self.decided if id(action) not in out]


class Notes:
    """The events of the current cycle.

    - moments: (tick, node) -> events.
    - views: node -> view at the start of the cycle.
    - groups: tick -> averages of hub groups that were completed before it.
    """

    def __init__(self) -> None:
        self.names = Names()
        # Whether each node considered itself a hub when it last acted.
        self.hubs: dict[int, bool] = {}
        self.tick = self.start = self.cycle = 0
        self._acting: int | None = None  # the node that acts; None: a hub group averages
        self.clear()

    def clear(self) -> None:
        """Start a new cycle."""
        self._groups_made = 0
        self.moments: dict[tuple[int, int], Moment] = {}
        self.views: dict[int, tuple[int, ...]] = {}
        self.groups: dict[int, list[tuple[str, str]]] = {}

    def _moment(self, node: int) -> Moment:
        return self.moments.setdefault((self.tick, node), Moment(hub=self.hubs.get(node, False)))

    # Methods that the wrappers call.

    def handled(self, node: Node, event: Event) -> list[Action]:
        if isinstance(event, CycleStarted):
            self.start, self.cycle = event.tick, event.cycle
            self.views[node.id] = node.view
        if isinstance(event, Trained):
            self.names.give(event.model, f"m{node.id}.{self.cycle}")
        self.tick, self._acting = event.tick, node.id
        actions = node.handle(event)
        for action in actions:
            if isinstance(action, Message) and isinstance(action.payload, np.ndarray):
                self.names.give(action.payload, f"e{node.id}.{self.cycle}")
        if node.model is not None:
            self.names.give(node.model, f"m{node.id}.{self.cycle}'")
        moment = self._moment(node.id)
        moment.received.append(event)
        moment.decided += actions
        moment.hub = self.hubs[node.id] = node.is_hub
        return actions

    def averaged(
        self,
        result: np.ndarray,
        vectors: Sequence[np.ndarray],
        weights: Sequence[float],
        what: str = "avg",
    ) -> None:
        if self._acting is not None and what == "avg":
            for vector in vectors:  # a hub's own slice is in no message
                self.names.give(vector, f"e{self._acting}.{self.cycle}")
        parts = [
            self.names.of(vector) if weight == 1 else f"{weight:.3g} {self.names.of(vector)}"
            for vector, weight in zip(vectors, weights, strict=True)
        ]
        how = f"{what}({', '.join(parts)})"
        if self._acting is None:
            name = f"g{self.cycle}" + "'" * self._groups_made
            self._groups_made += 1
            self.groups.setdefault(self.tick, []).append((name, how))
        else:
            name = f"a{self._acting}.{self.cycle}"
            while self.names.knows(name):
                name += "'"
            self._moment(self._acting).made.append((name, how))
        self.names.give(result, name)

    def left(self, node: int, actions: list[Action]) -> None:
        self._moment(node).left += actions

    def arrived(self, node: int, messages: list[Message]) -> None:
        late = [message for message in messages if message.tick + 1 != self.tick]
        assert not late, (
            f"messages must arrive one tick after they were sent: {late} in tick {self.tick}"
        )
        self._moment(node).arrived += messages

    def between(self, tick: int) -> None:
        self.tick, self._acting = tick + 1, None
