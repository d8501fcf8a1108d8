"""The fingerprint of a loop's first steps, by which peers notice that they have the same batches.

Each step adds a hexadecimal digit, with one bit for each of four tensors. The bit is the sign of a
random projection (SimHash: Charikar 2002) of the second difference of the steps' changes. That
difference removes the trend, which all peers share, and keeps the noise of the batches.
protocol/membership/same_batches.py compares fingerprints.

A second difference needs four readings, so the model is read in three more steps than there are
digits. On a GPU, each reading waits for the device.
"""

import collections
import contextlib
from collections.abc import Iterator

import numpy as np

from healmpi.peer.shared_state import FINGERPRINT_BITS, FINGERPRINT_STEPS, SharedState
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.carried.carried_state import SAMPLED_VALUES, sample_of
from healmpi.peer.training.model.vector.tensor_kinds import is_dense

MOST_CALLS = 32 * FINGERPRINT_STEPS
"""Calls of `peer.step()` without a change add no digit. After so many calls it gives up."""

ROUNDING = 0.01
"""A difference below this share of the change counts as none."""


class Fingerprint:
    """Writes `shared.fingerprint`. Once that is complete, it no longer reads the model.

    - is_private: it stays empty, since it would have no noise
    """

    def __init__(self, model: BorrowedModel, shared: SharedState, is_private: bool):
        self._shared = shared
        parameters = model.names().parameters
        trained = [parameters[name] for name in model.places if name in parameters]
        spread = np.linspace(0, len(trained) - 1, FINGERPRINT_BITS).round()
        self._tensors = [trained[int(index)] for index in spread]
        shape = FINGERPRINT_BITS, 2 * SAMPLED_VALUES
        self._directions = np.random.RandomState(0).choice([-1.0, 1.0], shape)
        self._before: np.ndarray | None = None
        self._changes = collections.deque[np.ndarray](maxlen=3)
        may_read = not is_private and all(map(is_dense, self._tensors))
        self._calls_left = MOST_CALLS if may_read else 0

    @contextlib.contextmanager
    def averaging(self) -> Iterator[None]:
        """Surrounds `peer.step()`. Only what changes outside is the loop's own."""
        if not self._calls_left or len(self._shared.fingerprint) == FINGERPRINT_STEPS:
            yield
            return
        self._calls_left -= 1
        if self._before is not None:
            self._add(self._projections() - self._before)
        yield
        self._before = self._projections()

    def _projections(self) -> np.ndarray:
        projections = []
        for tensor, direction in zip(self._tensors, self._directions, strict=True):
            values = sample_of(tensor).float().nan_to_num().numpy()
            projections.append(values @ direction[: len(values)])
        return np.array(projections)

    def _add(self, change: np.ndarray) -> None:
        if not change.any():
            return
        self._changes.append(change)
        if len(self._changes) == self._changes.maxlen:
            [noise] = np.diff(self._changes, n=2, axis=0)
            [digit] = np.packbits(noise > ROUNDING * abs(change), bitorder="little")
            self._shared.fingerprint += f"{digit:x}"
