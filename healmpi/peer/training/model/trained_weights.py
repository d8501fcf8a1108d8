"""Tells whether a model still has the weights that its loop trains.

Between two steps a loop may put others into it, such as a moving average for a validation. A copy
at each step would cost too much, so a sample of the trained tensors is compared. The same holds for
frozen weights, into which an evaluation may merge an adapter.

A loop may also load a checkpoint, and train on from there. That shows as a leap between the peer's
step and the optimizer's next one. So a loop without a torch optimizer is not checked for that.
"""

import itertools
import math
from collections import deque
from typing import NamedTuple

import numpy as np
import torch

from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.vector.array_views import ArrayViews
from healmpi.peer.training.model.vector.tensor_kinds import is_ordinary

SAMPLED_VALUES = 2048
SAMPLED_TENSORS = 32
"""The size of a sample. Its tensors are evenly spaced; each costs a step some microseconds."""

SAMPLED_FROZEN_TENSORS = 128
"""An adapter may change only a few of them."""

RECENT_STEPS = 16
STEP_LENGTH_FACTOR = 2
"""Weights count as trained within STEP_LENGTH_FACTOR times the longest of the RECENT_STEPS.

A loop may end after its optimizer's step and before the peer's, or clamp its weights after both.
"""

Sample = list[torch.Tensor]
"""Some of a model's values. They stay on their devices, so no step waits for a GPU."""


class _Step(NamedTuple):
    before: Sample
    after: Sample


class TrainedWeights:
    """Follows a sample of the weights from step to step. Any thread may call `are_present`.

    - are_frozen: follow the frozen parameters in place of the trained ones
    """

    def __init__(self, model: BorrowedModel, are_frozen: bool = False):
        self._model = model
        parameters = model.names().parameters
        followed = model.frozen if are_frozen else model.places
        most = SAMPLED_FROZEN_TENSORS if are_frozen else SAMPLED_TENSORS
        names = [name for name in followed if is_ordinary(parameters.get(name))]
        places = np.linspace(0, len(names) - 1, min(len(names), most))
        self._names = [names[round(place)] for place in places]
        self._count = SAMPLED_VALUES // max(1, len(self._names))
        self._views = ArrayViews()
        self._steps = deque[_Step](maxlen=RECENT_STEPS)
        self._are_frozen = are_frozen
        self._versions: list[tuple[torch.Tensor, int]] = []  # empty once the optimizer has begun
        self._rewritten: Sample | None = None  # what the optimizer has found, if that may be new
        self.accept()

    def note_optimizer(self) -> None:
        """Call this before each step of an optimizer.

        A comparison would wait for a GPU. So after the first step it needs a sign that all tensors
        have been written, as by `load_state_dict`.
        """
        are_written = (_version_of(tensor) != version for tensor, version in self._versions)
        if self._versions and (not self._steps or all(are_written)):
            self._rewritten = self._sample()
        self._versions = []

    def note_step(self) -> bool:
        """Record how far the optimizer's step has moved the weights.

        Returns whether it has begun from other weights than the trained ones.
        """
        trained = self._last
        rewritten = self._rewritten
        self.accept()
        if rewritten is not None and self._has_leapt(trained, rewritten):
            self._steps.append(_Step(rewritten, self._last))
            return True
        self._steps.append(_Step(trained, self._last))
        return False

    def _has_leapt(self, trained: Sample, rewritten: Sample) -> bool:
        """Allows for loops that undo a part of their last steps, as Lookahead does, or clamp weights."""
        step = _distance(rewritten, self._last)
        if not step < _distance(trained, self._last):  # master weights have undone the load
            return False
        way = step + sum(_distance(*earlier) for earlier in self._steps)
        return _distance(trained, rewritten) > STEP_LENGTH_FACTOR * way

    def accept(self) -> None:
        """Take the present weights as the trained ones, as after loading an average."""
        tensors = self._tensors()
        self._last = self._sample_of(tensors)
        if not self._are_frozen:
            self._versions = [(tensor, _version_of(tensor)) for tensor in tensors.values()]
        self._rewritten = None

    def are_present(self) -> bool:
        lengths = [_distance(*step) for step in [*self._steps]]
        longest = max(filter(math.isfinite, lengths), default=0.0)
        # Values that are not finite pass, since the peer recovers from those by itself.
        distance = _distance(self._last, self._sample())
        return distance <= STEP_LENGTH_FACTOR * longest or not math.isfinite(distance)

    def _tensors(self) -> dict[str, torch.Tensor]:
        if not self._names:
            return {}
        parameters = self._model.names(self._names).parameters
        return {name: parameters[name] for name in self._names if name in parameters}

    def _sample(self) -> Sample:
        return self._sample_of(self._tensors())

    def _sample_of(self, tensors: dict[str, torch.Tensor]) -> Sample:
        if not tensors:
            return []
        views = [self._views.of(name, tensor) for name, tensor in tensors.items()]
        strided = [self._strided(view) for view in views if view is not None]
        if strided and len(strided) == len(views):
            # Each call of torch would hand the interpreter to the background thread.
            return [torch.from_numpy(np.concatenate(strided)[:, np.newaxis])]
        with torch.no_grad():
            columns = map(self._column, tensors.values())
            by_device = itertools.groupby(columns, key=lambda column: column.device)
            return [torch.cat([*group]) for _, group in by_device]

    def _stride(self, size: int) -> int:
        return (size // self._count) | 1  # an even one meets few columns of a matrix

    def _strided(self, values: np.ndarray) -> np.ndarray:
        stride = self._stride(len(values))
        return values[: len(values) // stride * stride : stride]

    def _column(self, tensor: torch.Tensor) -> torch.Tensor:
        """A strided view, as a column: master_weights.py could take a flat one for a master."""
        size = tensor.numel()
        stride = self._stride(size)
        return tensor.as_strided((size // stride, 1), (stride, 1))


def _version_of(tensor: torch.Tensor) -> int:
    """torch counts the operations that have changed a tensor in place."""
    return 0 if tensor.is_inference() else tensor._version


def _distance(before: Sample, after: Sample) -> float:
    if not (before and after):
        return 0.0
    earlier = torch.cat([part.cpu() for part in before])
    later = torch.cat([part.cpu() for part in after])
    if earlier.shape != later.shape:  # a tensor has been resized, which reading it reports
        return math.nan
    earlier = earlier.to(later.dtype)  # a cast of the model is no change
    return float((later.double() - earlier.double()).norm())
