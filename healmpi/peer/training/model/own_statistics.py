"""Works out the running statistics that BatchNorm would have from this peer's data alone.

They are a moving average, so what a load adds to them shrinks by a known factor with each batch.
The model's values minus the remains of all loads are the peer's own statistics.

An average replaces the batches since its submission, so the team's statistics lag. The peer's own
lose these batches too. Otherwise that lag would look like a difference in the data.
"""

from collections.abc import Callable
from typing import NamedTuple

import numpy as np
import torch
from torch.nn.modules.batchnorm import _BatchNorm

from healmpi.peer.training.model.borrowed import BorrowedModel

MEAN, VARIANCE = range(2)
"""The rows of an array of statistics. It has a column for each channel of each layer."""

KEYS = ("running_mean", "running_var", "num_batches_tracked")


class _Reading(NamedTuple):
    """The peer's own statistics at one moment, and the count of batches of each channel."""

    own: np.ndarray
    batches: np.ndarray


class OwnStatistics:
    """Follows the BatchNorm layers whose statistics are averaged.

    - positions: of the statistics in the model's vector
    - own, loaded: for each value, the peer's own at its last load, and what was loaded
    """

    def __init__(self, model: BorrowedModel):
        self._model = model
        self._counters: dict[str, str] = {}  # their names, by that of the layer
        columns = []
        for name, layer in model.names().layers.items():
            mean, variance, counter = (f"{name}.{key}".removeprefix(".") for key in KEYS)
            if isinstance(layer, _BatchNorm) and mean in model.places and variance in model.places:
                self._counters[name] = counter
                columns.append(np.stack([_positions(model, mean), _positions(model, variance)]))
        self._widths = [positions.shape[1] for positions in columns]
        self.positions = np.hstack(columns) if columns else np.empty((2, 0), np.int64)
        self.own = np.zeros(self.positions.shape)
        self.loaded = np.zeros(self.positions.shape)
        self._loaded_at = np.zeros(self.positions.shape)  # the layer's count of batches
        self._replaced = np.zeros(self.positions.shape)  # its own just before that load
        self._submitted = np.full(self.positions.shape, np.nan)  # its own at the last submission
        self._has_average = np.zeros(self.positions.shape, bool)

    @property
    def is_complete(self) -> bool:
        """Whether an average has been loaded for each value."""
        return bool(self._has_average.all())

    def note_submission(self, start: int, values: np.ndarray) -> None:
        """Note that the span from `start` is submitted, as it was before any load of this step."""
        present = self._within(start, values)
        own, batches = self._reading(present)
        np.copyto(own, self._replaced, where=self._has_average & (batches == self._loaded_at))
        np.copyto(self._submitted, own, where=np.isfinite(present) & np.isfinite(own))

    def note_average(self, start: int, before: np.ndarray, after: np.ndarray) -> None:
        """Note that the span from `start` has taken the answer to its last submission."""
        loaded = self._within(start, after)
        is_loaded = np.isfinite(loaded) & np.isfinite(self._submitted)
        replaced, batches = self._reading(self._within(start, before))
        np.copyto(self._replaced, replaced, where=is_loaded)
        np.copyto(self.own, self._submitted, where=is_loaded)
        np.copyto(self.loaded, loaded, where=is_loaded)
        np.copyto(self._loaded_at, batches, where=is_loaded)
        self._has_average |= is_loaded

    def load_estimate(self, estimate: Callable[[np.ndarray], np.ndarray]) -> None:
        """Set the model's statistics to a function of the peer's own."""
        start = int(self.positions.min())
        values = self._model.read((start, int(self.positions.max()) + 1)).copy()
        if not np.isfinite(values).all():  # the loop will reset the model
            return
        own, batches = self._reading(self._within(start, values))
        values[self.positions - start] = estimate(own)
        stored = self._model.load(values, start=start)
        self._replaced[:] = own
        self.own[:] = own
        self.loaded[:] = self._within(start, stored)
        self._loaded_at[:] = batches

    def _within(self, start: int, span: np.ndarray) -> np.ndarray:
        """The statistics in a span. Those outside it are NaN."""
        places = self.positions - start
        is_inside = (places >= 0) & (places < len(span))
        return np.where(is_inside, span.take(places, mode="clip"), np.nan)

    def _reading(self, present: np.ndarray) -> _Reading:
        """Take the remains of all loads out of the model's present statistics."""
        batches, momentum = self._batches_and_momentum()
        new_batches = batches - self._loaded_at
        exponential = (1 - momentum) ** new_batches.clip(min=0)
        cumulative = 1 - new_batches / batches.clip(min=1)
        remaining = np.where(np.isnan(momentum), cumulative, exponential)
        remaining[new_batches < 0] = 0  # the loop has reset the layer
        own = present - remaining * (self.loaded - self.own)
        own[VARIANCE] = own[VARIANCE].clip(min=0)  # against rounding
        return _Reading(own, batches)

    def _batches_and_momentum(self) -> tuple[np.ndarray, np.ndarray]:
        """Both by channel. The momentum is NaN for a cumulative average."""
        names = self._model.names(self._counters.values())
        absent = torch.tensor(0)
        counters = [names.buffers.get(name, absent) for name in self._counters.values()]
        device = counters[0].device  # so that a GPU is waited for only once
        batches = torch.stack([counter.to(device) for counter in counters]).tolist()
        momenta = [getattr(names.layers.get(name), "momentum", 0) for name in self._counters]
        return np.repeat(batches, self._widths), np.array(momenta, float).repeat(self._widths)


def _positions(model: BorrowedModel, name: str) -> np.ndarray:
    start, stop, _ = model.places[name]
    return np.arange(start, stop)
