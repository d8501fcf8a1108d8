"""Brings a loop's last steps to its team and its checkpoint, however the loop ends.

In `peer.step()` the model is known to have the trained weights, so a signal first waits for that.
At any other moment the model is read only if it has not moved far since (model/trained_weights.py).

Only the loop's thread reads the tensors, except for the last save: another thread reads them if no
step follows a signal in time, or if another rank of the site has had an error.
"""

import contextlib
import logging
import threading
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

import numpy as np

from healmpi.learning.privacy.options import NONE, SAMPLE
from healmpi.peer.checkpoint.local_file import LocalCapture
from healmpi.peer.member_thread import MemberThread
from healmpi.peer.shutdown import NEEDED_STEP_TIMEOUT_S, NEXT_STEP_TIMEOUT_S, SAVE_TIMEOUT_S
from healmpi.peer.training.fingerprint import Fingerprint
from healmpi.peer.training.loop import Loop
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.trained_weights import TrainedWeights
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")

EVENT_POLL_S = 0.05

GPU_STEP_TIMEOUT_S = 5.0
"""Longest wait for a step before another thread reads a GPU. Docker kills 10 s after its signal."""

OTHER_WEIGHTS = "the model has other weights than in the last peer.step(), such as a moving average"
INTERRUPTED = "the peer was interrupted while it handed them over"


class ModelAccess(NamedTuple):
    """How a peer reads its model between two steps, when no collective can be used.

    - own: the tensors that this process has
    - read: returns the whole vector; None if ranks do not answer
    - is_site: the peer is a process group, whose other ranks take part in each step
    - has_lost_rank: whether a rank's death has interrupted a step, which leaves the model intact
    """

    own: BorrowedModel
    read: Callable[[], np.ndarray | None]
    is_site: bool = False
    has_lost_rank: Callable[[], bool] = bool


class LastSteps:
    """Wraps a Loop, so that the user's thread and the shutdown thread can both end it.

    - unit: the option `privacy.unit`
    - local: None unless the peer has local layers and a checkpoint
    - shutdowns: how many shutdowns have been carried out inside `step`
    """

    def __init__(
        self,
        loop: Loop,
        thread: MemberThread,
        access: ModelAccess,
        unit: str,
        local: LocalCapture | None = None,
    ):
        self._local = local
        self._loop = loop
        self._thread = thread
        self._shared = thread.shared
        self._access = access
        self._unit = unit
        self._trained = TrainedWeights(access.own)
        self._frozen = TrainedWeights(access.own, are_frozen=True)
        if unit == NONE:  # a guard limits or refuses such changes itself
            access.own.adjuster.on_begin = self._trained.note_optimizer
        self._captured = access.own.captured
        self._fingerprint = Fingerprint(access.own, self._shared, is_private=unit != NONE)
        self._is_on_gpu = not all(tensor.is_cpu for tensor in access.own.module.parameters())
        self._in_loop = threading.RLock()  # held by the thread that uses the Loop
        self._is_training = False
        self._shutdown: threading.Event | None = None  # set by the step that carries it out
        self._reported_step = 0
        self.shutdowns = 0

    # The user's thread.

    def join(self, timeout_s: float) -> bool:
        """Wait for the model of a team. Returns whether it has come."""
        with self._at_rest():
            self._is_training = self._loop.join(timeout_s)
        self._trained.accept()
        return self._is_training

    @contextlib.contextmanager
    def _at_rest(self) -> Iterator[None]:
        """Inside, the model has the frozen weights with which it trains."""
        epoch = self._loop.epoch
        self._captured.is_at_rest = lambda: True
        try:
            yield
        finally:
            self._captured.is_at_rest = self._frozen.are_present
        if self._loop.epoch == epoch:
            self._frozen.note_step()
        else:
            self._frozen.accept()

    def step(self, samples: int) -> None:
        with self._in_loop, self._at_rest(), self._fingerprint.averaging():
            loads = self._loop.loads
            self._loop.step(samples, self._trained.note_step)
            if self._loop.is_waiting:
                self._await_averages()
            if self._local:
                self._local.renew_if_due()
            if (shutdown := self._shutdown) is not None:
                self._shutdown = None
                self.shutdowns += 1
                if self._local:
                    self._local.renew()
                self._loop.flush()
            if self._loop.loads != loads or self._unit != NONE:  # a guard loads by itself
                self._trained.accept()
            if shutdown is not None:
                self._deliver_and_save()
                shutdown.set()

    def _await_averages(self) -> None:
        try:
            self._loop.await_averages(lambda: self._shutdown is not None or not self._is_training)
        except BaseException:
            self._trained.accept()  # or `break_off` would take loaded averages for other weights
            raise

    def accept(self) -> None:
        """The model is known to have the trained weights, however long its last step was."""
        self._trained.accept()

    def finish(self, linger_s: float, patience_s: float) -> bool:
        """End the loop normally, as Loop.submit_last does.

        Returns whether the model has the trained weights. Other weights are not submitted.
        """
        with self._in_loop:
            if self._loop.is_waiting:  # a signal's handler has interrupted the step
                self._trained.accept()
            # With this unit the guard refuses any other change.
            is_trained = self._unit == SAMPLE or self._trained.are_present()
            if is_trained:
                if self._local:
                    self._local.renew()
                self._loop.submit_last(linger_s, patience_s)
            else:
                self._loop.end_without_model(linger_s)
                self._report_loss(OTHER_WEIGHTS)
            self._is_training = False
            return is_trained

    def give_up(self) -> None:
        """The last steps are of no use any more."""
        self._is_training = False

    def break_off(self) -> None:
        """Submit and save the last steps after an exception, or when the program ends."""
        with self._in_loop:
            if self._is_training:
                self._is_training = False
                self._report_loss(self._submit())
                self._deliver_and_save()

    # The shutdown thread (shutdown.py).

    def shut_down(self) -> None:
        """Submit and save after a signal. The loop's next step does that, if it comes soon."""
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
        if not self._is_training or shutdown.wait(NEXT_STEP_TIMEOUT_S):
            return
        signalled_at = time.monotonic() - NEXT_STEP_TIMEOUT_S
        if not self._needs_step(signalled_at):
            return
        self._thread.save_soon()  # a kill may come before the step
        deadline = signalled_at + NEEDED_STEP_TIMEOUT_S
        while self._needs_step(signalled_at) and time.monotonic() < deadline:
            if shutdown.wait(EVENT_POLL_S):
                return

    def _needs_step(self, signalled_at: float) -> bool:
        if not self._is_training:
            return False
        if self._access.is_site:  # its ranks shall get the signal in the same step
            return True
        if self._is_on_gpu and time.monotonic() < signalled_at + GPU_STEP_TIMEOUT_S:
            return True
        return self._loop.unsent_steps > 0 and not self._trained.are_present()

    # Either thread.

    def _submit(self) -> str:
        """Submit the unsent steps outside `peer.step()`. Returns why that has failed, or ''."""
        with contextlib.suppress(RuntimeError, MemoryError):  # the earlier copy is saved
            if self._local and self._trained.are_present():
                self._local.renew_between_steps()
        if not self._loop.unsent_steps:
            with contextlib.suppress(RuntimeError, MemoryError):  # the earlier capture is saved
                self._loop.capture_skipped()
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
        self._thread.wake()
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
