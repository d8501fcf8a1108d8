"""Brings a loop's last steps to its team and its checkpoint, however the loop ends.

In `peer.step()` the model is known to have the trained weights, so a signal first waits for that.
At any other moment the model is read only if it has not moved far since (model/trained.py).
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from typing import NamedTuple

import numpy as np

from healmpi.learning.privacy.options import NONE, SAMPLE
from healmpi.peer.protocol.membership.member import Member
from healmpi.peer.shutdown import NEEDED_STEP_TIMEOUT_S, NEXT_STEP_TIMEOUT_S, SAVE_TIMEOUT_S
from healmpi.peer.training.loop import Loop
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.trained_weights import TrainedWeights
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")

EVENT_POLL_S = 0.05

OTHER_WEIGHTS = "the model has other weights than in the last peer.step(), such as a moving average"
INTERRUPTED = "the peer was interrupted while it handed them over"


class ModelAccess(NamedTuple):
    """What a peer can do with its model between two steps, when other ranks may be anywhere.

    - own: the tensors that this process has
    - read: returns the whole vector; None if ranks do not answer
    - is_site: further ranks take part in each step
    - has_lost_rank: whether that has interrupted a step, which leaves the model in order
    """

    own: BorrowedModel
    read: Callable[[], np.ndarray | None]
    is_site: bool = False
    has_lost_rank: Callable[[], bool] = bool


class LastSteps:
    """Stands between the user's calls and the Loop. unit: that of the privacy.

    - shutdowns: how many it has made in steps
    """

    def __init__(self, loop: Loop, member: Member, access: ModelAccess, unit: str):
        self._loop = loop
        self._member = member
        self._shared = member.shared
        self._access = access
        self._unit = unit
        self._trained = TrainedWeights(access.own)
        self._in_loop = threading.RLock()  # held by the thread that uses the Loop
        self._is_training = False
        self._shutdown: threading.Event | None = None  # is set once a step has made it
        self._reported_step = 0
        self.shutdowns = 0

    # The user's thread.

    def join(self, timeout_s: float) -> bool:
        """See Loop.join."""
        self._is_training = self._loop.join(timeout_s)
        self._trained.accept()
        return self._is_training

    def step(self, samples: int) -> None:
        with self._in_loop:
            loads = self._loop.loads
            self._loop.step(samples, self._trained.note_step)
            if (shutdown := self._shutdown) is not None:
                self._shutdown = None
                self.shutdowns += 1
                self._loop.flush()
            if self._loop.loads != loads or self._unit != NONE:  # a guard loads by itself
                self._trained.accept()
            if shutdown is not None:
                self._deliver_and_save()
                shutdown.set()

    def finish(self, linger_s: float, patience_s: float) -> bool:
        """See Loop.submit_last. Returns whether the model has the trained weights."""
        with self._in_loop:
            # With this unit the guard refuses any other change.
            is_trained = self._unit == SAMPLE or self._trained.are_present()
            if is_trained:
                self._loop.submit_last(linger_s, patience_s)
            else:
                self._loop.end_without_model(linger_s)
                self._report_loss(OTHER_WEIGHTS)
            self._is_training = False
            return is_trained

    def break_off(self) -> None:
        """An exception has ended the loop, or the program ends."""
        with self._in_loop:
            if self._is_training:
                self._is_training = False
                self._report_loss(self._submit())
                self._deliver_and_save()

    # The thread of a shutdown.

    def shut_down(self) -> None:
        """See shutdown.py. The loop's next step does the work, if it comes soon."""
        shutdown = threading.Event()
        self._shutdown = shutdown
        self._loop.is_hurried = True
        self._await_step(shutdown)
        if not self._in_loop.acquire(timeout=SAVE_TIMEOUT_S):
            self._report_loss("peer.step() has not returned")
            return
        try:
            self._shutdown = None
            if not shutdown.is_set():
                if self._is_training:
                    self._report_loss(self._submit())
                self._deliver_and_save()
        finally:
            self._in_loop.release()

    def _await_step(self, shutdown: threading.Event) -> None:
        if not self._is_training or shutdown.wait(NEXT_STEP_TIMEOUT_S) or not self._needs_step():
            return
        self._member.save_soon()  # a kill may come before the step
        deadline = time.monotonic() + NEEDED_STEP_TIMEOUT_S - NEXT_STEP_TIMEOUT_S
        while self._needs_step() and time.monotonic() < deadline:
            if shutdown.wait(EVENT_POLL_S):
                return

    def _needs_step(self) -> bool:
        if not self._is_training:
            return False
        if self._access.is_site:  # its ranks shall get the signal in the same step
            return True
        return self._loop.unsent_steps > 0 and not self._trained.are_present()

    # Both.

    def _submit(self) -> str:
        """Hand over between two steps. Returns why that has failed, or ''."""
        if not self._loop.unsent_steps:
            return ""
        if self._shared.failure is not None:
            return "the peer has failed"
        if self._loop.is_interrupted and not self._access.has_lost_rank():
            return INTERRUPTED
        try:
            return self._submit_copy()
        except (UsageError, RuntimeError, MemoryError) as error:  # such as that of a GPU
            return f"the model cannot be read ({error})"

    def _submit_copy(self) -> str:
        if not self._trained.are_present():
            return OTHER_WEIGHTS
        vector = self._access.read()
        if vector is None:
            return "another rank has not given its trained shard"
        if not self._trained.are_present():  # the loop has gone on meanwhile
            return OTHER_WEIGHTS
        if not self._loop.submit_copy(vector):
            return "the model is not finite"
        return ""

    def _report_loss(self, why: str) -> None:
        steps = self._loop.unsent_steps
        if steps and self._reported_step != self._shared.steps:
            self._reported_step = self._shared.steps
            LOG.warning(
                "the last %d steps have reached neither team nor checkpoint: %s", steps, why
            )

    def _deliver_and_save(self) -> None:
        flushed = threading.Event()
        self._shared.flushed = flushed
        self._member.wake()
        deadline = time.monotonic() + SAVE_TIMEOUT_S
        # A member that has ended saves when it stops.
        while not (self._shared.has_ended.is_set() or flushed.wait(EVENT_POLL_S)):
            if time.monotonic() >= deadline:
                LOG.warning(
                    "the state after %d steps is not saved yet, since the disk is slow",
                    self._loop.progress,
                )
                break
        flushed.set()
