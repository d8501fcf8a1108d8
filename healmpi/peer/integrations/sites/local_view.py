"""A module with the names of a sharded one, whose parameters are this rank's local shards.

They share their memory with the DTensors, so a BorrowedModel of the view reads and changes those.
"""

from typing import Any

from torch import nn
from torch.distributed.fsdp import FSDPModule

from healmpi.peer.training.model.vector.local_shards import part_of


class LocalView:
    """The local view of a module whose parameters are DTensors.

    - module: the view; it has the tensors of the last `refresh`, and cannot be called
    """

    def __init__(self, original: nn.Module):
        self._original = original
        self._layers: dict[nn.Module, nn.Module] = {}
        self.refresh()
        self.module = self._layers[original]

    def refresh(self) -> None:
        """Point the view at the original's present shards. Call this before each use."""
        layers = [*self._original.modules()]
        for layer in layers:
            if isinstance(layer, FSDPModule):
                # After an evaluation FSDP keeps gathered copies, and would go on with those.
                layer.reshard()
            if layer not in self._layers:
                self._layers[layer] = type(
                    type(layer).__name__, (nn.Module,), _extra_state_of(layer)
                )()
        for layer in layers:
            twin = self._layers[layer]
            twin._modules = {
                key: self._layers[child]
                for key, child in layer._modules.items()
                if child is not None
            }
            twin._parameters = {key: part_of(value) for key, value in layer._parameters.items()}
            twin._buffers = layer._buffers
            twin._non_persistent_buffers_set = layer._non_persistent_buffers_set


def _extra_state_of(layer: nn.Module) -> dict[str, Any]:
    """The layer's own methods for an extra state, bound to it."""
    return {
        name: staticmethod(getattr(layer, name))
        for name in ("get_extra_state", "set_extra_state")
        if getattr(type(layer), name) is not getattr(nn.Module, name)
    }
