"""A member's own changes of one fragment: unsent, then sealed, then contained in its head.

A sealed change is sent again as it is, until the head contains it. So a private member adds no
further noise, and a change that reaches two hubs is the same in both.

A merge takes the mean of two sides. That is right for steps that had the shares of one side. But
the last steps before a cut is noticed have the smaller shares of the whole team, and would shrink
twice. So a member keeps its recent changes, and sends again what a merge has taken from them.
If a later merge brings such a change back in full, the member takes that repayment back.

An example with four members: one makes a step of 8 just after a cut into two pairs. It still has the
share 1/4, so its side's head moves by 2. The merge halves that to 1, and notes this *dilution* in the
head. The member reads it there, and adds the missing 1 to its next change.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.codecs.changes import as_float32, difference
from healmpi.peer.round.fragment import Fragment
from healmpi.peer.round.heads import WHOLE, Dilution, Entry, Mark
from healmpi.peer.round.messages import Change
from healmpi.peer.round.views import Codec

MOST_RECENT = 128

MOST_UNSHARED = 2
"""A hub that is cut off may put so many of its changes into heads that reach nobody."""

SMALLER_SHARE = 0.99
"""A change with less than this part of the present share is from before a loss."""

LEAST_CORRECTION = 1e-6
"""A smaller part of a change is a rounding error."""


class Steps(NamedTuple):
    """The training that has led from `base` to `values`, in so many milliseconds and steps.

    - values, base: float32, or bfloat16 (codecs/changes.py) in a fragment without buffers
    - norm: at least the Euclidean norm of `values`
    - is_empty, is_needed: no trained value has changed; it has, or hubs wait for them all the same
    - begin_at_head: `base` is the present head, and not an earlier one
    """

    values: np.ndarray
    base: np.ndarray
    training_ms: int
    is_last: bool = False
    steps: int = 0
    norm: float = math.inf
    is_empty: bool = False
    is_needed: bool = True
    begin_at_head: bool = True


@dataclass(slots=True)
class _Record:
    """A recent change. copies: which part of it each change has, by serial, this one included."""

    change: Change
    share: float
    copies: dict[int, float]

    def shortfall(self, mark: Mark) -> float:
        """The part of the change that its author must add to the head; negative if it has too much.

        It shall have at least the author's share of the united team, and at most its own.
        """
        if self.change.serial <= mark.untracked:
            return 0.0
        present = sum(
            part * mark.dilution_of(serial).kept / WHOLE for serial, part in self.copies.items()
        )
        total_weight = max(mark.dilution_of(serial).total_weight for serial in self.copies)
        least = mark.weight / max(1, total_weight) / self.share
        shortfall = min(1.0, max(least, present)) - present
        return shortfall if abs(shortfall) >= LEAST_CORRECTION else 0.0


class Outbox:
    """See above. There is at most one sealed change; further steps add up in `unsent`.

    - is_screened: outliers.py has decided on all of `unsent`
    """

    def __init__(self, fragment: Fragment, author: int):
        self._fragment = fragment
        self._author = author
        self.unsent: Steps | None = None
        self.is_screened = False
        self.sealed: Change | None = None
        self._sealed_share = 1.0
        self._has_ended = False
        self._recent: list[_Record] = []
        self._balanced: tuple[Dilution, ...] = ()  # the dilutions that need no further correction

    @property
    def is_empty(self) -> bool:
        return self.unsent is None and self.sealed is None

    def add(self, steps: Steps) -> None:
        self._has_ended |= steps.is_last
        if (earlier := self.unsent) is not None:
            values = steps.values
            base = earlier.base
            if steps.base is not earlier.values or values.dtype != earlier.values.dtype:
                values, base = as_float32(steps.values, steps.base)
                base = base - difference(earlier.values, earlier.base)
            steps = steps._replace(
                values=values,
                base=base,
                training_ms=earlier.training_ms + steps.training_ms,
                steps=earlier.steps + steps.steps,
                norm=max(earlier.norm, steps.norm),
            )
        self.unsent = steps
        self.is_screened = False

    def drop_steps(self) -> None:
        """Empty the unsent steps. They keep their turn, so that no hub waits for them."""
        assert self.unsent is not None
        values = self._fragment.values
        self.unsent = Steps(values, values, min(1, self.unsent.training_ms), self.unsent.is_last)

    def drop_buffers(self) -> None:
        """Give the unsent steps the head's buffers."""
        assert self.unsent is not None
        trained = self._fragment.trained
        if len(buffers := self._fragment.values[trained:]):
            values = np.concatenate((self.unsent.values[:trained], buffers))
            self.unsent = self.unsent._replace(values=values)

    def seal_probe(self, codec: Codec, share: float, weight: int, turn: int) -> None:
        """Seal an empty change, and keep the unsent steps."""
        kept = self.unsent
        self.drop_steps()
        self.seal(codec, share, weight, turn)
        assert self.sealed is not None
        self.sealed = self.sealed._replace(is_last=False)
        self.unsent = kept

    def seal(self, codec: Codec, share: float, weight: int, turn: int) -> None:
        assert self.unsent is not None and self.sealed is None
        fragment = self._fragment
        mark = fragment.head.mark_of(self._author)
        if repays := mark.dilutions != self._balanced:
            self._correct(mark)
        self.sealed = Change(
            position=fragment.position,
            entry=Entry(self._author, weight, self.unsent.training_ms),
            serial=mark.serial + 1,
            turn=turn,
            is_last=self._has_ended,
            codec=codec,
            payload=fragment.pack(codec, self.unsent.values, self.unsent.base, share),
            share=math.ceil(share * WHOLE),
            repays=repays,
        )
        self._sealed_share = share
        self.unsent = None

    def repeatable(self, serial: int) -> Change | None:
        """A recent change, if it and all later ones can simply be sent to another hub."""
        count = self._fragment.head.serial_of(self._author) + 1 - serial
        last = [record.change for record in self._recent if record.change.serial >= serial]
        are_usual = all(change.share < WHOLE and not change.repays for change in last)
        return last[0] if 0 < len(last) == count <= MOST_UNSHARED and are_usual else None

    def follow_head(self, unshared: int = 0) -> None:
        """Drop the sealed change if the new head contains it, and make up for its merges.

        - unshared: the number of heads that no other member is known to have
        """
        mark = self._fragment.head.mark_of(self._author)
        if not mark.serial:  # the head may have forgotten the author
            self._recent = []
            self.sealed = self.sealed and self.sealed._replace(serial=1)
        elif self.sealed is not None and mark.serial >= self.sealed.serial:
            self._recent.append(_Record(self.sealed, self._sealed_share, {self.sealed.serial: 1.0}))
            self.sealed = None
        if mark.dilutions != self._balanced and self.sealed is None:
            self._plan_correction(mark)
        if mark.dilutions == self._balanced:
            self._trim(kept=min(unshared, MOST_UNSHARED))

    def _plan_correction(self, mark: Mark) -> None:
        if not any(record.shortfall(mark) for record in self._recent):
            self._balanced = mark.dilutions
        elif self.unsent is None:
            values = self._fragment.values
            self.add(Steps(values, values, 0, self._has_ended))

    def _correct(self, mark: Mark) -> None:
        """Put the shortfalls into the next change. The newest go first: they may hold older ones."""
        fragment = self._fragment
        serial = mark.serial + 1
        expected = mark._replace(serial=serial)
        for record in reversed(self._recent):
            if shortfall := record.shortfall(expected):
                change = record.change
                differences = fragment.unpacked(change.codec, change.payload)
                fragment.carry(np.float32(shortfall) * differences)
                for held in self._recent:
                    if part := held.copies.get(change.serial):
                        held.copies[serial] = held.copies.get(serial, 0.0) + shortfall * part
        self._balanced = mark.dilutions
        self._trim()

    def _trim(self, kept: int = 0) -> None:
        """Drop the oldest changes. Those from before a loss may keep half of the room."""
        recent = self._recent
        excess = sum(len(record.change.payload) for record in recent) - self._fragment.history_bytes
        while (excess > 0 and len(recent) > kept) or len(recent) > MOST_RECENT:
            least = SMALLER_SHARE * recent[-1].share
            place = next(place for place, record in enumerate(recent) if record.share >= least)
            is_spared = 2 * place <= len(recent) and place < len(recent) - kept
            dropped = recent.pop(place if is_spared else 0)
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
            trained += difference(unsent.values, unsent.base)[: fragment.trained]
        values.flags.writeable = False
        return values
