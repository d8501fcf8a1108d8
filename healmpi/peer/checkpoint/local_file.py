"""Keeps a peer's local layers in a file beside its checkpoints.

Checkpoints go to other members, and neighbours on a shared disk read them. Nobody else opens this
file. The loop copies the layers now and then, and the writer saves the latest copy with each checkpoint.
"""

import time
from pathlib import Path

from healmpi.peer.checkpoint.folder import LOCAL_NAME
from healmpi.peer.checkpoint.writer import CheckpointWriter
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.carried.captured_state import BYTES_PER_S
from healmpi.peer.training.model.local_layers import LocalState
from healmpi.settings import UsageError

CAPTURE_INTERVAL_S = 1.0
"""The least time between two copies, apart from the last one. Large layers are copied less often."""


def read_local(folder: Path, argument: str = "checkpoint") -> LocalState | None:
    """None if the folder has no such file. Raises UsageError."""
    try:
        return LocalState.from_bytes((folder / LOCAL_NAME).read_bytes())
    except FileNotFoundError:
        return None
    except (OSError, ValueError) as error:
        raise _refusal(argument, folder, f"cannot be read ({error})") from None


def restore_local(model: BorrowedModel, folder: Path) -> None:
    """Load the local layers from the peer's own folder, if that has any. Raises UsageError."""
    if (state := read_local(folder)) is not None:
        try:
            model.load_local(state)
        except ValueError as error:
            raise _refusal("checkpoint", folder, f"does not fit: {error}") from None


def _refusal(argument: str, folder: Path, why: str) -> UsageError:
    cure = "To go on without the saved layers of model.local, move that file away"
    return UsageError(argument, str(folder), f"{LOCAL_NAME} {why}. {cure}")


class LocalCapture:
    """Hands copies to a writer. Call it only while the model has its trained weights."""

    def __init__(self, model: BorrowedModel, writer: CheckpointWriter):
        self._model = model
        self._writer = writer
        self._due_at = 0.0

    def renew(self) -> None:
        """Layers that have diverged do not replace good ones."""
        state = self._model.local_state()
        parameters = self._model.names().parameters
        weights = (value for name, value in state.values.items() if name in parameters)
        if all(weight.detach().isfinite().all() for weight in weights):
            self._writer.local = state.as_bytes()
        pause_s = max(CAPTURE_INTERVAL_S, len(self._writer.local) / BYTES_PER_S)
        self._due_at = time.monotonic() + pause_s

    def renew_if_due(self) -> None:
        if time.monotonic() >= self._due_at:
            self.renew()

    def renew_between_steps(self) -> None:
        """Shards cannot be gathered then, so the last copy of those stays."""
        if not self._model.is_sharded:
            self.renew()
