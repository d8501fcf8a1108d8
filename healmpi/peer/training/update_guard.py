"""What the loop of a private peer needs of its guard (privacy/guard.py)."""

from contextlib import AbstractContextManager
from typing import Protocol

import numpy as np


class UpdateGuard(Protocol):
    """Decides which values may leave a loop. Its methods raise UsageError.

    - base: the model without the steps that have not been sent
    """

    def step(self, base: np.ndarray) -> None:
        """Raise if the loop's last step is not allowed."""

    def changing(self) -> AbstractContextManager[None]:
        """Allow a change of the model that depends on no private data."""

    def release(self, base: np.ndarray, steps: int) -> np.ndarray:
        """The values that may leave after these steps. The model gets them too."""

    def release_copy(self, base: np.ndarray, trained: np.ndarray, steps: int) -> np.ndarray:
        """Like `release`, but for a copy of the values, while the loop may be using the model."""
