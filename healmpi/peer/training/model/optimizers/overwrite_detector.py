"""Notices a loop that keeps overwriting loaded averages, whatever it computes its weights from.

A trial follows a sample of one parameter over two steps. It counts against the loop if the first
step takes a whole load back, and the second one, after no load, does not go on in that direction. A
plain step against the pull of other peers may take a load back too, but then the next one does the
same.

So with `wait=True`, a loop that seems to undo averages gets a few of them one step late. The steps of
torch's own optimizers never cause this.
"""

import contextlib
import itertools
import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import numpy as np
import torch
from torch.optim import Optimizer
from torch.utils.hooks import RemovableHandle

from healmpi.peer.training.model.vector.local_shards import whole_of

SAMPLED_VALUES = 256
"""Limit of the values that a trial follows."""

TOLERANCE = 0.1
"""The share of a load that counts as nothing."""

SCORE_THRESHOLD = 8
"""The trials against a loop must outnumber the others by so many."""

BACKOFF_STEPS = 4
LONGEST_BACKOFF_STEPS = 256
"""The steps without a trial after one that found nothing. They double if it has paused loads."""

PERSISTENT_BACKOFF_STEPS = 64
"""Once they have grown to this, even a loop that waits for its averages goes without a load."""

IDLE_STEPS = 64
"""A trial ends after so many steps that leave the parameter alone."""


@dataclass(slots=True)
class _Trial:
    """One observation of what the next two steps do to a load.

    - load, written: samples of the change by loads, and of the values before the next step
    """

    tensor: torch.Tensor
    load: np.ndarray
    written: np.ndarray
    is_undone: bool = False
    idle_steps: int = 0

    def share_in(self, change: np.ndarray) -> float:
        """How much of the load a change has. NaN if the load is zero."""
        with np.errstate(all="ignore"):
            return float(change @ self.load / (self.load @ self.load))


class OverwriteDetector:
    """Runs trials on the named parameters one after another, and stays with a suspect one.

    - name: the parameter that is being observed
    """

    def __init__(self, names: Iterable[str]):
        self._names = itertools.cycle([*names])
        self.name = next(self._names, "")
        self._trial: _Trial | None = None
        self._score = 0
        self._backoff_steps = BACKOFF_STEPS  # weight_copies.py judges the first loads
        self._backoff_after_pause = BACKOFF_STEPS
        self._hooks: list[RemovableHandle] = []

    @property
    def is_proven(self) -> bool:
        return self._score >= SCORE_THRESHOLD

    @property
    def wants_pause(self) -> bool:
        """Whether a load before the next step would spoil the trial."""
        trial = self._trial
        return trial is not None and trial.is_undone and trial.idle_steps < BACKOFF_STEPS

    @property
    def is_persistent(self) -> bool:
        """Whether steps have taken loads back again and again."""
        return self._backoff_after_pause >= PERSISTENT_BACKOFF_STEPS

    def loading(self, name: str, tensor: torch.Tensor) -> contextlib.AbstractContextManager[None]:
        """Surrounds each load into a tensor."""
        if name == self.name and self._trial is not None and self._trial.is_undone:
            self._drop(self._backoff_after(self._trial))
        if name != self.name or self._backoff_steps or self.is_proven:
            return contextlib.nullcontext()
        return self._observing(tensor)

    @contextlib.contextmanager
    def _observing(self, tensor: torch.Tensor) -> Iterator[None]:
        earlier = _sample_of(tensor)
        yield
        written = _sample_of(tensor)
        load = written - earlier
        if self._trial is not None:
            load += self._trial.load
            self._trial.load = load
            self._trial.written = written
        else:
            self._trial = _Trial(tensor, load, written)

    def before_step(self, optimizer: Optimizer) -> None:
        """Clear the score if a torch optimizer undoes the load: it only leaps to the optimum.

        Any thread may call this.
        """
        trial = self._trial
        is_suspect = self._score or self.is_persistent
        if trial is None or not is_suspect or not _is_torchs_for(optimizer, trial.tensor):
            return
        earlier = _sample_of(trial.tensor)

        def acquit(*_: object) -> None:
            if abs(1 + trial.share_in(_sample_of(trial.tensor) - earlier)) < TOLERANCE:
                self._score = 0
                self._drop(LONGEST_BACKOFF_STEPS)

        self._hooks.append(optimizer.register_step_post_hook(acquit))

    def after_step(self) -> None:
        self.remove_hooks()
        self._backoff_steps = max(0, self._backoff_steps - 1)
        if (trial := self._trial) is None:
            return
        present = _sample_of(trial.tensor)
        if present.shape != trial.written.shape or not trial.load.any():
            self._drop(0)
        elif not np.array_equal(present, trial.written):
            self._judge(trial, present)
        else:  # gradients may accumulate
            trial.idle_steps += 1
            if trial.idle_steps > IDLE_STEPS:
                self._drop(self._backoff_after(trial))

    def _judge(self, trial: _Trial, present: np.ndarray) -> None:
        share = trial.share_in(present - trial.written)
        if not trial.is_undone and abs(1 + share) < TOLERANCE:
            trial.is_undone = True
            trial.written = present
            trial.idle_steps = 0
        elif trial.is_undone and abs(share) < TOLERANCE:
            self._score += 1
            self._trial = None
        else:
            self._drop(self._backoff_after(trial))

    def _backoff_after(self, trial: _Trial) -> int:
        if not trial.is_undone:
            return BACKOFF_STEPS
        self._backoff_after_pause = min(2 * self._backoff_after_pause, LONGEST_BACKOFF_STEPS)
        return self._backoff_after_pause

    def _drop(self, backoff_steps: int) -> None:
        self._trial = None
        self._score = max(0, self._score - 1)
        if not self._score:
            self._backoff_steps = backoff_steps
            self.name = next(self._names)

    def remove_hooks(self) -> None:
        while self._hooks:
            self._hooks.pop().remove()


def _is_torchs_for(optimizer: Optimizer, tensor: torch.Tensor) -> bool:
    if not type(optimizer).step.__module__.startswith("torch.optim."):
        return False
    whole = whole_of(tensor)
    return any(own is whole for group in optimizer.param_groups for own in group["params"])


def _sample_of(tensor: torch.Tensor) -> np.ndarray:
    """Some values of a tensor, made finite. As an array, no search for masters can find them."""
    # An even stride would meet few columns of a matrix.
    stride = math.ceil(tensor.numel() / SAMPLED_VALUES) | 1
    positions = torch.arange(0, tensor.numel(), stride, device=tensor.device)
    sample = tensor.detach().take(positions).float().nan_to_num()
    return sample.cpu().numpy().astype(np.float64)
