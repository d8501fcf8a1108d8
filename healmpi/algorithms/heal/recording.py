"""Notes on what a client or hub has averaged, for the audit and the ledger. No round reads them."""

import weakref
from collections.abc import Sequence
from typing import NamedTuple, Protocol

import numpy as np

from healmpi.algorithms.heal.hub_averaging import HubAveraging, Used
from healmpi.algorithms.records import CentralRecord
from healmpi.messages import CLIENTS, HUBS, Message
from healmpi.state import Configured


class Averaging(NamedTuple):
    """An average that a hub has computed, for the ledger.

    - among: CLIENTS or HUBS
    - used: its inputs; None for a hub group, whose members do not see each other's vectors
    - weight: the weight of the result among hubs
    """

    among: str
    cycle: int
    used: Sequence[Used] | None
    weight: int = 1


class Notes(Protocol):
    """Where the notes are read: `record` by the audit, `averagings` by the ledger."""

    record: CentralRecord
    averagings: list[Averaging] | None


class Recorder(Configured):
    """Writes the notes of one node.

    - counts: the weight of the node's own model
    - most: the largest weight of a hub's average
    - is_custom: whether the rule is a subclass, whose hubs may choose the weights of their clients
    - has_codes: see `CentralRecord`
    """

    def __init__(self, notes: Notes, counts: int, most: int, is_custom: bool, has_codes: bool):
        self._notes: Notes = weakref.proxy(notes)
        self._counts = counts
        self._is_custom = is_custom
        self._empty = CentralRecord(most=most, has_codes=has_codes)
        self.new_round()

    def new_round(self) -> None:
        """Begin an empty record."""
        self._notes.record = self._empty

    def sent(self, vector: np.ndarray) -> None:
        """The node has offered this vector for an average."""
        self._notes.record = self._notes.record._replace(sent=vector, counts=self._counts)

    def answered(self, hubs: tuple[int, ...], average: np.ndarray | None) -> None:
        """A client has averaged the answers of these hubs."""
        record = self._notes.record
        kept = record.sent if average is None else average
        self._notes.record = record._replace(answered=hubs, kept=kept)

    def collected(
        self,
        cycle: int,
        models: Sequence[Message],
        weights: Sequence[int],
        vector: np.ndarray | None,
        weight: int,
    ) -> None:
        """A hub has averaged these models, and brings `vector` with `weight` to the other hubs."""
        notes = self._notes
        clients = tuple(model.source for model in models)
        notes.record = notes.record._replace(contributors=clients, average=vector, weight=weight)
        if self._is_custom:
            notes.record = notes.record._replace(chosen_weights=tuple(weights))
        if notes.averagings is not None:
            used = [
                (model.source, model.cycle, model.payload, counts)
                for model, counts in zip(models, weights, strict=True)
            ]
            notes.averagings.append(Averaging(CLIENTS, cycle, used, weight))

    def agreed(self, cycle: int, hubs: HubAveraging) -> None:
        """A hub has finished averaging with the other hubs."""
        notes = self._notes
        group = hubs.group
        notes.record = notes.record._replace(result=hubs.result, unrounded=hubs.unrounded)
        if group is not None:
            notes.record = notes.record._replace(members=group.members, weights=group.weights)
        if notes.averagings is not None and hubs.result is not None:
            notes.averagings.append(Averaging(HUBS, cycle, hubs.used()))
