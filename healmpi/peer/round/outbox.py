"""A member's own changes of one fragment: unsent, then sealed, then contained in its head.

A sealed change is sent again as it is, until the head contains it. So a private member adds no
further noise, and a change that reaches two hubs is the same in both.
"""

import collections
import math
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.codecs.changes import as_float32, difference
from healmpi.peer.round.fragment import Fragment
from healmpi.peer.round.heads import WHOLE, Entry
from healmpi.peer.round.messages import Change
from healmpi.peer.round.views import Codec

MOST_UNSHARED = 2
"""A hub that is cut off may put so many of its changes into heads that reach nobody."""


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
        self._recent = collections.deque[Change](maxlen=MOST_UNSHARED)  # that the head contains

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
        self.sealed = Change(
            position=fragment.position,
            entry=Entry(self._author, weight, self.unsent.training_ms),
            serial=fragment.head.serial_of(self._author) + 1,
            turn=turn,
            is_last=self._has_ended,
            codec=codec,
            payload=fragment.pack(codec, self.unsent.values, self.unsent.base, share),
            share=math.ceil(share * WHOLE),
        )
        self._sealed_share = share
        self.unsent = None

    def repeatable(self, serial: int) -> Change | None:
        """A recent change, if it and all later ones can simply be sent to another hub."""
        count = self._fragment.head.serial_of(self._author) + 1 - serial
        last = [change for change in self._recent if change.serial >= serial]
        are_usual = all(change.share < WHOLE for change in last)
        return last[0] if 0 < len(last) == count and are_usual else None

    def follow_head(self, unshared: int = 0) -> None:
        """Drop the sealed change if the new head contains it.

        - unshared: the number of heads that no other member is known to have
        """
        recent = self._recent
        serial = self._fragment.head.serial_of(self._author)
        if not serial:  # the head may have forgotten the author
            recent.clear()
            self.sealed = self.sealed and self.sealed._replace(serial=1)
        elif self.sealed is not None and serial >= self.sealed.serial:
            recent.append(self.sealed)
            self.sealed = None
        room = self._fragment.history_bytes
        while len(recent) > unshared and sum(len(change.payload) for change in recent) > room:
            recent.popleft()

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
