"""The part of a peer that runs in the user's training loop. Only `join` and `finish` wait.

The loop never stops for its node. It hands over a copy of its values and trains on. When the node
offers a model, the loop adds the difference between the offer and that copy, so the steps in between
are kept. The next training is counted from then, which keeps the peers of a team in step.
"""

from __future__ import annotations

import contextlib
import math
import queue
import time

import numpy as np

from healmpi.learning.borrowed import BorrowedModel
from healmpi.peer.guard import Guard
from healmpi.peer.member import Member
from healmpi.peer.runner import Offer


class Loop:
    """Keeps the user's model and the node in touch. Its methods raise the failure of the member.

    - local_steps, period_s: the least length of a training
    - guard: of a private peer
    """

    def __init__(
        self,
        model: BorrowedModel,
        member: Member,
        local_steps: int,
        period_s: float,
        guard: Guard | None,
    ):
        self._model, self._member, self._guard = model, member, guard
        self._local_steps, self._period_s = local_steps, period_s
        self._base: Offer | None = None  # the user's model without the progress that is not sent
        self._steps = 0  # since the last copy
        # The step and the time at which the training ends; infinite if there is none.
        self._last_step, self._ends_at = math.inf, math.inf

    def join(self, timeout_s: float) -> bool:
        """Wait for the model of a team. Returns whether it has come."""
        self._wait(timeout_s)
        return self._base is not None

    def step(self) -> None:
        if self._guard and self._base:
            self._guard.step(self._base.model)
        while not self._member.offers.empty():
            self._take(self._member.offers.get())
        self._steps += 1
        if self._steps >= self._last_step and time.monotonic() >= self._ends_at:
            self._give()

    def finish(self, linger_s: float) -> None:
        """Take part in rounds without training, until all have finished or the time is up."""
        member, deadline = self._member, time.monotonic() + linger_s
        member.has_finished = True
        while not member.is_over and (now := time.monotonic()) < deadline:
            if now >= self._ends_at:
                self._give()
            self._wait(min(deadline, self._ends_at) - now)
        while not member.offers.empty():
            self._take(member.offers.get())

    def _wait(self, seconds: float) -> None:
        with contextlib.suppress(queue.Empty):
            self._take(self._member.offers.get(timeout=max(0.0, seconds)))

    def _take(self, offer: Offer | None) -> None:
        if offer is None:
            if self._member.failure is not None:
                self._member.offers.put(None)  # for the next call
                raise self._member.failure
            return
        with self._guard.changing() if self._guard else contextlib.nullcontext():
            base, self._base = self._base, offer
            if base is None or base.team != offer.team or not np.isfinite(base.model).all():
                self._model.load(offer.model)
                self._steps = 0
            elif base.model is not offer.model:
                self._model.move(base.model, offer.model)
        self._last_step = self._steps + self._local_steps
        self._ends_at = time.monotonic() + self._period_s

    def release(self) -> np.ndarray:
        """The model's values as others may see them. No other ones leave the loop."""
        assert self._base is not None
        if self._guard:
            return self._guard.release(self._base.model, self._steps)
        return self._model.read()

    def _give(self) -> None:
        assert self._base is not None
        self._base = Offer(self._base.team, self.release())
        self._member.trained(*self._base, self._steps)
        self._steps, self._last_step, self._ends_at = 0, math.inf, math.inf
