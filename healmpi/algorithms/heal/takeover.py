"""How a new server finds the global model, where only the clients of a round get it.

A standby that takes over, or a server that has restarted or been replaced, may hold an old global
model or none. So it searches before its first round. In ticks:

    0   SEARCH to all nodes in its view
    1   each answers with a SEARCH_RESULT, which says how recent its global model is
    2   MODEL_FETCH to the node with the most recent one, unless that is the server itself
    3   that node answers with a FETCHED_MODEL, which has the outer momentum too

Usually the standby has the most recent model (drawn_rounds.py). If it has failed as well, the clients
of the last round have the one before, and the momentum begins anew. If the search fails, the server
has no clients in this round, and searches again in the next. The protocol is healmpi's own.
"""

from collections.abc import Sequence
from typing import ClassVar

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.heal.roles import Part, RuleWithHubs
from healmpi.algorithms.heal.variant import Variant
from healmpi.messages import Message, kind, to_each
from healmpi.node import Action, Setup

SEARCH = kind("search")
"""A new server asks how recent the receiver's global model is."""

SEARCH_RESULT = kind("search_result")
"""payload: the sender's `LatestModel.recency`."""

MODEL_FETCH = kind("model_fetch")
"""Asks for the receiver's global model."""

FETCHED_MODEL = kind("fetched_model")
"""payload: the global vector, then the outer momentum if there is one. number: its version.

Like the model for a node that has restarted, it is neither packed nor altered by an attack.
"""

KINDS = (SEARCH, SEARCH_RESULT, MODEL_FETCH, FETCHED_MODEL)

SEARCH_TICKS = 4

Recency = tuple[int, int, int]
"""Sorts global models from the oldest to the most recent, see `LatestModel.recency`."""


class LatestModel(Part):
    """The last global model that a node has computed or received.

    - vector: see `Variant`; None: there is none yet
    - version: the number of averages that have led to it
    - is_own: whether this node has computed it
    """

    def __init__(self, rule: RuleWithHubs, variant: Variant):
        super().__init__(rule)
        self._variant = variant
        self.vector: np.ndarray | None = None
        self.version = 0
        self.is_own = False
        self._used_in = 0  # the last cycle in which a server is known to have had it
        self._steps_seen = 0  # consecutive versions before it that the node has seen

    @property
    def recency(self) -> Recency:
        """Among copies of one version, the best is that with the longest history of momentum."""
        return self._used_in, self.version, self._steps_seen

    def take_average(self, vector: np.ndarray) -> None:
        """Server: continue from the result of a round."""
        self._take(vector, self.version + 1)
        self.is_own = True
        self._used_in = self._cycle

    def resume(self) -> None:
        """Server: begin a round from the global model, also if the last round had no result."""
        if self.vector is not None:
            self._rule.model = self.vector[: len(self._rule.model)]
            self._used_in = self._cycle

    def receive(self, tick: int, message: Message) -> bool:
        """Client: continue from the model of its server. Returns False if it is refused."""
        rule = self._rule
        vector = message.payload
        if vector is None or not rule.average.at_clients.takes(vector):
            return False
        known = self.vector if message.number == self.version else None
        if known is None or not np.array_equal(vector, known):
            self._take(vector, message.number)
            self._variant.answered()
            self.is_own = False
        self._used_in = message.cycle
        rule.model = vector[: len(rule.model)]
        rule.record_update(tick, self._cycle, [message])
        return True

    def with_momentum(self) -> np.ndarray | None:
        """Return the payload of a FETCHED_MODEL."""
        momentum = self._variant.momentum()
        if self.vector is None or momentum is None or not self._steps_seen:
            return self.vector
        payload = np.concatenate([self.vector, momentum])
        payload.flags.writeable = False
        return payload

    def adopt(self, tick: int, fetched: Message) -> None:
        """New server: continue from a FETCHED_MODEL."""
        rule = self._rule
        size = rule.vector_size(rule.settings, len(rule.model))
        self._take(fetched.payload[:size], fetched.number)
        self.is_own = False
        if len(fetched.payload) > size:
            self._variant.recall(fetched.payload[size:])
        rule.record_update(tick, self._cycle, ())

    def _take(self, vector: np.ndarray, version: int) -> None:
        self._rule.model = self._variant.take(vector)
        if version == self.version + 1:
            self._steps_seen += 1
        else:
            # The difference to the node's last global model is not one step of the server.
            self._steps_seen = 0
            self._variant.forget()
        self.vector = vector
        self.version = version


class Takeover(Part):
    """One node's side of searches: it answers those of others, and makes its own.

    - is_complete: whether the node, as a server, has the most recent global model
    - is_searching: whether it waits for answers. The deadline is the rule's `wake`
    """

    unsaved: ClassVar[frozenset[str]] = frozenset(
        ("_latest", "is_searching", "_asked", "_results", "_is_fetching")
    )
    not_owned: ClassVar[frozenset[str]] = frozenset(("_latest",))

    def __init__(self, rule: RuleWithHubs, setup: Setup, latest: LatestModel):
        super().__init__(rule)
        self._latest = latest
        self.is_complete = setup.first_cycle == 1  # there is no global model yet
        self.is_searching = False
        self._asked = 0
        self._results: dict[int, Recency] = {}
        self._is_fetching = False

    def begin(self, tick: int) -> list[Action]:
        """Ask all known nodes how recent their global models are."""
        rule = self._rule
        self.is_complete = False
        self.is_searching = True
        self._is_fetching = False
        self._asked = len(rule.overlay.view)
        self._results = {}
        rule.wake = tick + 2 * rule.pace.hop
        return to_each(sorted(rule.overlay.view), SEARCH, rule.node, self._cycle, tick)

    def stop(self) -> None:
        """Wait for no more answers."""
        self.is_searching = False

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Handle messages of the kinds in KINDS."""
        latest = self._latest
        actions: list[Action] = []
        for message in messages:
            head = self._rule.node, message.source, message.cycle, tick
            if message.kind == SEARCH:
                actions.append(Message(SEARCH_RESULT, *head, latest.recency))
            elif message.kind == MODEL_FETCH:
                actions.append(
                    Message(FETCHED_MODEL, *head, latest.with_momentum(), latest.version)
                )
            elif message.kind == SEARCH_RESULT:
                self._results[message.source] = message.payload
            elif self._is_wanted(message):
                latest.adopt(tick, message)
                self.is_complete = True
                self.stop()
        if self.is_searching and not self._is_fetching and len(self._results) >= self._asked:
            actions += self._fetch(tick)
        return actions

    def _is_wanted(self, fetched: Message) -> bool:
        """Whether to adopt a FETCHED_MODEL. One that comes after its deadline still counts."""
        lacks_model = self._rule.overlay.is_hub() and not self.is_complete
        return lacks_model and fetched.payload is not None and is_finite(fetched.payload)

    def alarm(self, tick: int) -> list[Action]:
        """Handle the deadline for the results of the search, or for the model."""
        if not self._is_fetching:
            return self._fetch(tick)
        self.stop()
        return []

    def _fetch(self, tick: int) -> list[Action]:
        """Ask for the most recent model that was found, or end the search."""
        rule = self._rule
        pace = rule.pace
        newer = [node for node in self._results if self._results[node] > self._latest.recency]
        if not newer:
            # A newcomer that is cut off must not replace the global model with its initial one.
            self.is_complete = bool(self._results) or self._latest.vector is not None
            self.stop()
            return []
        donor = max(sorted(newer), key=self._results.__getitem__)
        self._is_fetching = True
        # The model is not packed, and its momentum is as large again.
        transfer = (
            pace.hop if pace.in_step else 2 * max(pace.handover, pace.model_hop, pace.scatter)
        )
        rule.wake = tick + pace.hop + transfer
        return [Message(MODEL_FETCH, rule.node, donor, self._cycle, tick)]
