"""The part of a peer that runs in the user's training loop. Only `join` and `finish` wait.

The loop never stops for its team. When it is its turn, it hands over what its steps have changed, and
trains on. When a model is offered, it continues from that, plus the steps that it has not handed over.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Callable

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.learning.borrowed import BorrowedModel
from healmpi.peer.desk import Desk, Handover, Offer
from healmpi.peer.guard import Guard
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")


class Loop:
    """Keeps the user's model and the team in touch. Its methods raise the failure of the thread.

    - wake: makes the thread look at the desk
    - guard: of a private peer
    """

    def __init__(
        self, model: BorrowedModel, desk: Desk, wake: Callable[[], None], guard: Guard | None
    ):
        self._model = model
        self._desk = desk
        self._wake = wake
        self._guard = guard
        self._trained = model.size - model.buffers
        self._team = 0
        self._serial = 0
        self._offer: Offer | None = None  # the last one that it has looked at
        self._base = np.zeros(0, np.float32)  # the model without the steps that are not handed over
        self._handed_step = 0
        self._cost_ns = 0
        self._handed_ns = time.thread_time_ns()
        self._has_diverged = False

    def join(self, timeout_s: float) -> bool:
        """Wait for the model of a team. Returns whether it has come."""
        self._desk.has_joined.wait(timeout_s)
        self._raise_failure()
        self._take()
        return bool(self._team)

    def step(self, samples: int) -> None:
        desk = self._desk
        self._raise_failure()
        self._model.after_step()
        if self._guard:
            self._guard.step(self._base)
        desk.samples += samples
        desk.steps += 1
        if desk.awaits_step:
            self._wake()
        turn = desk.turn
        if desk.offer is self._offer and (turn is None or desk.steps < turn.step):
            return
        begun_ns = time.thread_time_ns()
        values = self._take()
        if turn and turn[:2] == (self._team, self._serial) and desk.steps >= turn.step:
            self._hand_over(values, turn.kept)
        self._cost_ns += time.thread_time_ns() - begun_ns

    def hand_over_last(self, linger_s: float) -> None:
        """End the loop. linger_s: how long the thread shall wait for other loops."""
        self._raise_failure()
        self._model.after_step()
        self._hand_over(self._take(), linger=round(linger_s * TICKS_IN_S))

    def take_last(self) -> str:
        """Wait for the end, and load the last model. Returns what it lacks, or ''."""
        self._desk.has_ended.wait()  # the thread has a deadline for that, and sets it if it fails
        self._raise_failure()
        offer = self._desk.offer
        if offer is not None and offer is not self._offer:
            self._offer = offer
            if offer.team != self._team:
                self._enter(offer)
            elif offer.serial == self._serial:
                self._base = offer.model
                with self._changing():
                    self._model.load(offer.model, exactly=True)
        return self._desk.missing or ""

    def release(self) -> np.ndarray:
        """The model's values as others may see them. No other ones leave the loop."""
        if self._guard:
            return self._guard.release(self._base, self._desk.steps - self._handed_step)
        return self._model.read()

    def _raise_failure(self) -> None:
        if self._desk.failure is not None:
            raise self._desk.failure

    def _changing(self) -> contextlib.AbstractContextManager[None]:
        return self._guard.changing() if self._guard else contextlib.nullcontext()

    def _take(self) -> np.ndarray | None:
        """Continue from a new offer. Returns the model then, but with the buffers that it had."""
        offer = self._desk.offer
        if offer is None or offer is self._offer:
            return None
        self._offer = offer
        if offer.team != self._team:
            self._enter(offer)
            return None
        if offer.serial != self._serial:  # it has crossed a hand-over, and another one follows
            return None
        self._desk.taken = offer
        trained = self._trained
        with self._changing():
            own = self._model.read()
            steps = own[:trained] - self._base[:trained]
            wanted = offer.model.copy()
            wanted[:trained] += steps
            stored = self._model.load(wanted)
        self._base = offer.model
        if stored is not wanted and not self._guard:  # rounding is no progress
            self._base = offer.model + (stored - wanted)
        return stored if trained == len(own) else np.concatenate((stored[:trained], own[trained:]))

    def _enter(self, offer: Offer) -> None:
        self._desk.taken = offer
        self._team = offer.team
        self._serial = 0
        self._handed_step = self._desk.steps
        with self._changing():
            self._base = self._model.load(offer.model, exactly=True)
            with contextlib.suppress(ValueError):  # the sender is faulty
                self._model.load_carried(self._desk.carried)

    def _hand_over(
        self, values: np.ndarray | None, kept: float = 1.0, linger: int | None = None
    ) -> None:
        """values: of the model, if they have just been read."""
        if values is None or self._guard:
            values = self.release()
        if self._diverges(values):
            with self._changing():
                values = self._model.load(self._base, exactly=True)
        change = values.copy()
        change[: self._trained] -= self._base[: self._trained]
        step = self._desk.steps
        now_ns = time.thread_time_ns()
        self._serial += 1
        handover = Handover(
            team=self._team,
            serial=self._serial,
            values=values,
            change=change,
            step=step,
            steps=step - self._handed_step,
            cost=self._cost_ns // 1000,
            work=(now_ns - self._handed_ns) // 1000,
            linger=linger,
        )
        before, self._base = self._base, values
        self._handed_step = step
        self._handed_ns = now_ns
        self._cost_ns = 0
        self._desk.handovers.put(handover)
        self._wake()
        if kept < 1:
            damped = before.copy()  # with the team's buffers
            damped[: self._trained] += np.float32(kept) * change[: self._trained]
            with self._changing():
                self._base = self._model.load(damped)

    def _diverges(self, values: np.ndarray) -> bool:
        with np.errstate(over="ignore", invalid="ignore"):
            has_diverged = not is_finite(values) and is_finite(self._base)
        if has_diverged and not self._has_diverged:
            LOG.warning(
                "this peer's model is not finite, so it is reset to the last average; "
                "if the optimizer's state is not finite either, restart the peer"
            )
        self._has_diverged = has_diverged
        return has_diverged
