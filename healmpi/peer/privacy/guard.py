"""Decides which values may leave the loop of a private peer (docs/privacy.md).

With the unit "node", each update is clipped and gets noise here. With "sample", DP-SGD has added
the noise, and any other change of the model is refused.

The background thread sees only the first model and what is released here. So all that it sends or
saves is computed from values that have their noise.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from healmpi.learning.privacy.options import NODE, PrivacySettings
from healmpi.learning.privacy.updates import private_update
from healmpi.peer.privacy.budget import Budget
from healmpi.peer.privacy.change_detector import ChangeDetector
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.settings import UsageError

if TYPE_CHECKING:
    from healmpi.peer.privacy.dp_sgd.data_loader import PoissonSampler
    from healmpi.peer.privacy.dp_sgd.optimizer import PrivateOptimizer

LOG = logging.getLogger("healmpi.peer")


class Guard:
    """Enforces the privacy of one peer. Its methods raise UsageError.

    - spent: the file that keeps the spent budget
    """

    def __init__(
        self, settings: PrivacySettings, model: BorrowedModel, local_steps: int, spent: Path | None
    ):
        if spent is None and settings.epsilon:
            why = "a restart would spend it again; give Peer a `checkpoint`, or a file as `spent`"
            raise settings.refusal("epsilon", why)
        self._settings = settings
        self._model = model
        self._is_node = settings.unit == NODE
        self._detector = ChangeDetector(model, everything=not self._is_node)
        self.budget = Budget(settings, 1 if self._is_node else local_steps, spent)
        self._noise = self.budget.plan(1.0) if self._is_node else 0.0
        self._random = np.random.default_rng()  # 128 bits from the operating system
        self._optimizer: PrivateOptimizer | None = None
        self._batches: PoissonSampler | None = None
        self._steps = 0  # of the optimizer, at the last call of `step`
        self._has_warned = False
        if spent is None:
            LOG.warning("without `checkpoint` or `spent`, a restart forgets the spent epsilon")

    def make_private(self, optimizer: Any, loader: Any, loss_reduction: Any) -> tuple[Any, Any]:
        """Wrap an optimizer and a loader for DP-SGD, like Opacus' `PrivacyEngine.make_private`."""
        from healmpi.peer.privacy.dp_sgd.data_loader import poisson_loader
        from healmpi.peer.privacy.dp_sgd.optimizer import Mechanism, PrivateOptimizer

        if self._optimizer is not None:
            raise UsageError("make_private has been called already; use what it has returned")
        self._detector.check()
        loader = poisson_loader(loader)
        batches = loader.batch_sampler
        if self._settings.delta * batches.samples >= 1:
            why = f"expected less than 1 / {batches.samples} with so many samples"
            raise self._settings.refusal("delta", f"{why}; it would allow to give one away whole")
        noise = self.budget.plan(batches.rate)
        mechanism = Mechanism(noise, self._settings.clip_norm, loss_reduction)
        self._optimizer = PrivateOptimizer(self._model.module, optimizer, batches, mechanism, self)
        self._batches = batches
        return self._optimizer, loader

    @contextlib.contextmanager
    def changing(self) -> Iterator[None]:
        """Allow a change of the model that depends on no private data, or has its noise."""
        self._detector.check()
        yield
        self._detector.note()

    def pay_for_step(self, skipped: int, step: Callable[[], None]) -> None:
        """Pay for the skipped batches and for the step, and make it if the budget allows that.

        It is no error if the skipped ones use up the budget, since `has_budget` was true.
        """
        with self.changing():
            self.budget.require()
            self._pay_for_skipped(skipped)
            if self.budget.left:
                self.budget.spend()
                step()

    def _pay_for_skipped(self, batches: int) -> None:
        for _ in range(int(min(batches, self.budget.left))):
            self.budget.spend()

    def step(self, base: np.ndarray) -> None:
        """Raise if the loop's last step is not allowed. base: the model without unsent steps."""
        if self._is_node:
            if not self.budget.left:
                with self.changing():
                    self._model.load(base)
            self.budget.require()
        elif self._optimizer is None:
            raise UsageError(
                "privacy.unit = 'sample' needs `optimizer, loader = "
                "peer.make_private(optimizer, loader)` before the first step"
            )
        else:
            self._detector.check()
            steps_before = self._steps
            self._steps = self._optimizer.steps
            if steps_before == self._steps:  # the last step that the budget allows is no error
                self.budget.require()

    def release(self, base: np.ndarray, steps: int) -> np.ndarray:
        """The values that may leave after these steps from `base`. The model gets them too."""
        self._detector.check()
        trained = self._model.read()
        if not self._is_node:
            return trained
        released = self._with_noise(base, trained, steps)
        with self.changing():
            self._model.load(released)  # or the next update would try to undo the noise
        return released

    def release_copy(self, base: np.ndarray, trained: np.ndarray, steps: int) -> np.ndarray:
        """Like `release`, but for a copy of the values, while the loop may be using the model.

        With the unit "node" it spends a training, and the model does not get the noise. If the loop
        goes on, its next change mostly undoes that noise, and so teaches the team little.
        """
        self._detector.raise_failure()
        if self._is_node:
            return self._with_noise(base, trained, steps)
        return self._detector.accepted(base)  # the copy may have changes without noise

    def _with_noise(self, base: np.ndarray, trained: np.ndarray, steps: int) -> np.ndarray:
        released = base.copy()
        if steps and self.budget.left:
            self.budget.spend()
            self._warn_of(trained)
            part = slice(len(base) - self._model.buffers)
            released[part] = private_update(
                base[part], trained[part], self._settings.clip_norm, self._noise, self._random
            )
        released.flags.writeable = False
        return released

    def _warn_of(self, trained: np.ndarray) -> None:
        if not self._has_warned and not np.isfinite(trained).all():
            self._has_warned = True
            LOG.warning(
                "this peer's model is not finite, so its update is only noise; "
                "if the optimizer's state is not finite either, restart the peer"
            )

    def close(self) -> None:
        if self._optimizer is not None:
            self._optimizer.close()
        try:
            if self._batches is not None:  # a loop that ends with `break` has one batch left
                self._pay_for_skipped(len(self._batches.unused) - 1)
                self._batches = None
            self.budget.close()
        except UsageError as error:  # it must not hide the exception that has ended the loop
            LOG.warning("%s", error)
