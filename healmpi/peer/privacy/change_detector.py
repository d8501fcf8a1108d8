"""Notices when a private model changes without noise."""

import numpy as np
import torch
from torch import nn

from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.vector.plain_names import distinct
from healmpi.settings import UsageError


class ChangeDetector:
    """Notices changes of a private model that have no noise. Raises UsageError.

    - everything: watch all trained parameters and all buffers, not only the buffers of the vector
    """

    def __init__(self, model: BorrowedModel, everything: bool):
        self._model = model
        self._everything = everything
        self._failure: UsageError | None = None
        names = model.names()
        shared_ids = {id(names.tensors[name]) for name in model.places}
        for name, layer in names.layers.items():
            keeps = getattr(layer, "track_running_stats", False)
            if everything and (keeps or isinstance(layer, nn.modules.batchnorm._BatchNorm)):
                raise self._refusal(f"{name} mixes samples; expected GroupNorm or LayerNorm")
            if keeps and any(id(own) in shared_ids for own in layer.buffers(recurse=False)):
                why = f"{name} keeps statistics of your data; add '{name}.*' to model.local"
                raise self._refusal(f"{why}, or use GroupNorm")
        self.note()

    def _refusal(self, why: str) -> UsageError:
        return UsageError("model", type(self._model.module).__name__, why)

    def _tensors(self) -> dict[str, torch.Tensor]:
        names = self._model.names()
        if not self._everything:
            return {
                name: buffer for name, buffer in names.buffers.items() if name in self._model.places
            }
        trained = {
            name: tensor for name, tensor in names.parameters.items() if tensor.requires_grad
        }
        return distinct(trained | names.buffers, but=set())

    def note(self) -> None:
        """Accept the present values. Their copy is in host memory."""
        self._seen = {
            name: tensor.detach().to("cpu", copy=True) for name, tensor in self._tensors().items()
        }

    def check(self) -> None:
        """Raise if a value has changed since `note`, and ever after."""
        for name, tensor in self._tensors().items():
            present = tensor.detach().cpu()
            if name not in self._seen or not _is_same(present, self._seen[name].to(present)):
                allowed = (
                    "only the optimizer that make_private returns may change the model"
                    if self._everything
                    else "a buffer that changes must be in model.local"
                )
                self._failure = self._refusal(f"{name} has changed without noise; {allowed}")
        self.raise_failure()

    def raise_failure(self) -> None:
        if self._failure is not None:
            raise self._failure

    def accepted(self, base: np.ndarray) -> np.ndarray:
        """A copy of this vector with the values of the last `note`. Any thread may call it."""
        vector = base.copy()
        for name, tensor in self._seen.items():
            if name in self._model.places:
                start, stop, _ = self._model.places[name]
                vector[start:stop] = tensor.float().flatten().numpy()
        vector.flags.writeable = False
        return vector


def _is_same(tensor: torch.Tensor, other: torch.Tensor) -> bool:
    if torch.equal(tensor, other):
        return True
    return tensor.shape == other.shape and torch.allclose(
        tensor, other, rtol=0, atol=0, equal_nan=True
    )
