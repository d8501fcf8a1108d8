"""The carried state in host memory, so that the background thread never touches the model.

On a GPU, a copy by another thread waits for all queued kernels, and is an error while a CUDA graph
is recorded. So the loop captures the state when it submits its weights, and newcomers and
checkpoints get that, also while the loop pauses. A large state is captured less often.
"""

import time
from collections.abc import Callable
from typing import Protocol

from healmpi.peer.protocol import records
from healmpi.peer.training.model.carried.dynamic_state import DynamicState

SMALL_BYTES = 2**20
"""A state up to this size is captured in each round."""

BYTES_PER_S = 20 * 2**20
"""The average rate at which a larger one is captured."""

FROZEN_CHECK_BYTES = 2**17
"""Checking a frozen parameter's sample for changes counts as copying so many bytes."""


class Source(Protocol):
    """A model, whose methods read its tensors."""

    def frozen_digests(self) -> dict[str, str]: ...

    def carried(self) -> bytes: ...

    def carried_digests(self) -> dict[str, str]: ...


class CapturedState:
    """What a model's methods of the same names have last returned. Any thread may ask for that.

    - dynamic_state: the model's; it keeps its own copy
    - is_behind: a round has gone without a capture since the last one
    - is_at_rest: whether the frozen weights are those of the last step. If not, nothing is captured
    """

    def __init__(self, dynamic_state: DynamicState):
        self._dynamic_state = dynamic_state
        self._numbered = b""
        self._frozen_digests: dict[str, str] = {}
        self._carried_digests: dict[str, str] = {}
        self._due_at = 0.0
        self.is_behind = False
        self.is_at_rest: Callable[[], bool] = lambda: True

    def frozen_digests(self) -> dict[str, str]:
        return self._frozen_digests

    def carried(self) -> bytes:
        return self._dynamic_state.pack() + self._numbered

    def carried_digests(self) -> dict[str, str]:
        """Empty until `renew_last`."""
        return self._carried_digests

    def renew(self, model: Source) -> None:
        if not self.is_at_rest():
            return
        _, numbered = records.split(model.carried())
        frozen_digests = model.frozen_digests()
        if self.is_at_rest():  # after a signal, the loop goes on meanwhile
            self._numbered = numbered
            self._frozen_digests = frozen_digests
            self.is_behind = False

    def renew_if_due(self, model: Source) -> None:
        if time.monotonic() < self._due_at:
            self.is_behind = True
            return
        self.renew(model)
        cost_bytes = len(self._numbered) + FROZEN_CHECK_BYTES * len(self._frozen_digests)
        if cost_bytes > SMALL_BYTES:
            self._due_at = time.monotonic() + cost_bytes / BYTES_PER_S

    def renew_last(self, model: Source) -> None:
        """Capture the state with its digests, which peers compare only at their end."""
        self.renew(model)
        if self.is_at_rest():
            self._carried_digests = model.carried_digests()
