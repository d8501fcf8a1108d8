"""Makes one step of the micro-batches of accelerate's gradient accumulation.

A loop calls accelerate's optimizer after each micro-batch, and `sync_gradients` says whether that
was an update. The flag is the same on all ranks, even if a GradScaler skips the update on some.
"""

from typing import Any

from healmpi.peer.training.model.optimizers.optimizers import unwrapped


class Accumulation:
    """Follows the argument `optimizer` of Peer. Without accelerate, each batch is an update."""

    def __init__(self, optimizer: Any):
        states = (getattr(part, "gradient_state", None) for part in unwrapped(optimizer))
        self._state: Any = next(filter(None, states), None)
        self._batches = 0
        self._samples = 0

    @property
    def batches_per_update(self) -> int:
        return 1 if self._state is None else int(self._state.num_steps)

    def add(self, samples: int) -> int | None:
        """Count a batch. Returns the samples of the update that it completes, or None."""
        self._batches += 1
        self._samples += samples
        # A loop that calls its peer only now and then may never meet the flag.
        if self._batches < self.batches_per_update and not self._state.sync_gradients:
            return None
        total = self._samples
        self._batches = 0
        self._samples = 0
        return total
