"""A member's own changes of one fragment: unsent, then sealed, then contained in its head.

A sealed change is sent again as it is, until the head contains it. So a private member adds no
further noise, and a change that reaches two hubs is the same in both.

A merge takes the mean of two sides. That is right for steps that had the shares of one side. But
the last steps before a cut is noticed have the smaller shares of the whole team, and would shrink
twice. So a member keeps its recent changes, and sends again what a merge has taken from them.
If a third side still has such a change in full, a later merge makes it count for more than its share.
"""

from __future__ import annotations

import collections
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.numbered_round.fragment import Fragment
from healmpi.algorithms.numbered_round.heads import WHOLE, Entry, Merge
from healmpi.algorithms.numbered_round.messages import Change
from healmpi.algorithms.numbered_round.views import Codec

MOST_RECENT = 128

SMALLER_SHARE = 0.99
"""A change with less than this part of the present share is from before a loss."""


class Steps(NamedTuple):
    """The training that has led from `base` to `values`, in so many milliseconds."""

    values: np.ndarray
    base: np.ndarray
    effort: int
    is_last: bool = False


@dataclass(slots=True)
class _Record:
    """kept: the part of a change that merges have left. repaid: the part that was sent again."""

    change: Change
    share: float
    kept: float = 1.0
    repaid: float = 0.0


class Outbox:
    """See above. There is at most one sealed change; further steps add up in `unsent`."""

    def __init__(self, fragment: Fragment, author: int):
        self._fragment = fragment
        self._author = author
        self.unsent: Steps | None = None
        self.sealed: Change | None = None
        self._sealed_share = 1.0
        self._has_ended = False
        self._recent: list[_Record] = []
        self._known_merges = collections.deque[int](maxlen=MOST_RECENT)

    @property
    def is_empty(self) -> bool:
        return self.unsent is None and self.sealed is None

    def add(self, steps: Steps) -> None:
        self._has_ended |= steps.is_last
        if (earlier := self.unsent) is not None:
            base = earlier.base
            if steps.base is not earlier.values:
                base = steps.base - (earlier.values - earlier.base)
            steps = steps._replace(base=base, effort=earlier.effort + steps.effort)
        self.unsent = steps

    def seal(self, codec: Codec, share: float, weight: int, turn: int) -> None:
        assert self.unsent is not None and self.sealed is None
        fragment = self._fragment
        self.sealed = Change(
            position=fragment.position,
            entry=Entry(self._author, weight, self.unsent.effort),
            serial=fragment.head.serial_of(self._author) + 1,
            turn=turn,
            is_last=self._has_ended,
            codec=codec,
            payload=fragment.pack(codec, self.unsent.values, self.unsent.base, share),
        )
        self._sealed_share = share
        self.unsent = None

    def follow_head(self) -> None:
        """Drop the sealed change if the new head contains it, and make up for its merges."""
        head = self._fragment.head
        serial = head.serial_of(self._author)
        if self.sealed is not None and serial >= self.sealed.serial:
            self._recent.append(_Record(self.sealed, self._sealed_share))
            self.sealed = None
        elif self.sealed is not None and not serial:  # the head may have forgotten the author
            self.sealed = self.sealed._replace(serial=1)
        for merge in head.merges:
            if merge.id not in self._known_merges:
                self._known_merges.append(merge.id)
                self._repay(merge)
        self._trim()

    def _repay(self, merge: Merge) -> None:
        if (dilution := merge.dilutions.get(self._author)) is None:
            return
        fragment = self._fragment
        for record in self._recent:
            change = record.change
            if not dilution.first <= change.serial <= dilution.last:
                continue
            record.kept *= dilution.kept / WHOLE
            share_of_all = change.entry.weight / max(1, merge.total_weight)
            owed = min(1.0, share_of_all / record.share) - record.kept - record.repaid
            if owed > 1 / WHOLE:
                record.repaid += owed
                fragment.carry(np.float32(owed) * fragment.unpacked(change.codec, change.payload))
                if self.unsent is None:
                    self.add(Steps(fragment.values, fragment.values, 0, self._has_ended))

    def _trim(self) -> None:
        """Drop the oldest changes. Those from before a loss may keep half of the room."""
        recent = self._recent
        excess = sum(len(record.change.payload) for record in recent) - self._fragment.history_bytes
        while excess > 0 or len(recent) > MOST_RECENT:
            least = SMALLER_SHARE * recent[-1].share
            place = next(place for place, record in enumerate(recent) if record.share >= least)
            dropped = recent.pop(place if 2 * place <= len(recent) else 0)
            excess -= len(dropped.change.payload)

    def expected(self) -> np.ndarray:
        """The head's values, plus the whole of the steps that it lacks."""
        fragment = self._fragment
        if self.is_empty:
            return fragment.values
        values = fragment.values.copy()
        trained = values[: fragment.trained]
        if (sealed := self.sealed) is not None:
            trained += fragment.unpacked(sealed.codec, sealed.payload) / self._sealed_share
        if (unsent := self.unsent) is not None:
            trained += (unsent.values - unsent.base)[: fragment.trained]
        values.flags.writeable = False
        return values
