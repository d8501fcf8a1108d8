"""A network that the user's own loop trains, seen as one vector.

The vector has the trainable parameters, then the floating-point buffers of `state_dict`, as float32.
Unlike models/flat.py, this leaves the tensors where they are, on any device and with any precision.
"""

from __future__ import annotations

import copy
import hashlib
from collections.abc import Iterator
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.overrides import TorchFunctionMode

from healmpi.learning.models.constants import LARGEST
from healmpi.settings import UsageError

ROUNDING = 1e-6
"""A buffer ignores relative changes up to this size. An average of constants may cause them."""

SHARD_MARKS = ("device_mesh", "_fsdp_flattened", "ds_id")
"""Attributes of the parameters that DTensor, FSDP and DeepSpeed's ZeRO 3 spread over processes."""


class BorrowedModel:
    """Reads and changes the values of a module. Raises UsageError.

    - size: length of the vector
    - buffers: number of its last values that are buffers
    - places: for each name of a tensor in the vector: start, stop and shape
    """

    def __init__(self, module: Any):
        if not isinstance(module, nn.Module):
            raise UsageError("model", type(module).__name__, "expected a torch.nn.Module")
        self._module, parameters = module, dict(module.named_parameters())
        for name, one in parameters.items():
            if nn.parameter.is_lazy(one) or one.is_meta:
                raise self._refusal(f"{name} has no values yet; pass a batch through it first")
            if one.requires_grad and one.is_complex():
                raise self._refusal(f"{name} is complex; expected real tensors")
            if any(hasattr(one, mark) for mark in SHARD_MARKS):
                raise self._refusal(f"{name} is sharded; expected the whole model in this process")
        trained = {name: one for name, one in parameters.items() if one.requires_grad}
        if not trained:
            raise self._refusal("it has no parameter that is trained")
        saved = module.state_dict().keys()
        buffers = {
            name: one
            for name, one in module.named_buffers()
            if name in saved and one.is_floating_point() and (one.float().abs() <= LARGEST).all()
        }  # the others are counters, caches and masks
        self._frozen = [name for name in parameters if name not in trained]
        self.places: dict[str, tuple[int, int, tuple[int, ...]]] = {}
        self.size, self.buffers = 0, sum(one.numel() for one in buffers.values())
        for name, tensor in (*trained.items(), *buffers.items()):
            self.places[name] = self.size, self.size + tensor.numel(), tuple(tensor.shape)
            self.size += tensor.numel()

    def _refusal(self, why: str) -> UsageError:
        return UsageError("model", type(self._module).__name__, why)

    def description(self) -> dict[str, str]:
        """What must be the same in all models that are averaged, as texts by name."""
        found = {f"the shape of {name}": str([*shape]) for name, (*_, shape) in self.places.items()}
        for name in self._frozen:
            values = self._module.get_parameter(name).detach().cpu().contiguous()
            digest = hashlib.sha256(values.flatten().view(torch.uint8).numpy().data).hexdigest()
            found[f"the digest of the frozen {name}"] = digest[:12]
        return found

    def _tensors(self, module: nn.Module) -> Iterator[tuple[torch.Tensor, slice]]:
        """Found anew each time, since moving a module to a device replaces its buffers."""
        tensors = dict((*module.named_parameters(), *module.named_buffers()))
        for name, (start, stop, shape) in self.places.items():
            if name not in tensors or tensors[name].shape != shape:
                raise self._refusal(f"{name} has been removed or resized since the Peer was made")
            yield tensors[name].detach(), slice(start, stop)

    def read(self) -> np.ndarray:
        """A read-only copy of the values."""
        parameters = dict(self._module.named_parameters())
        for name in self._frozen:
            if name in parameters and parameters[name].requires_grad:
                why = "was frozen when the Peer was made, so it is not averaged; make a new Peer"
                raise self._refusal(f"{name} {why}")
        vector = np.empty(self.size, np.float32)
        for tensor, place in self._tensors(self._module):
            torch.from_numpy(vector[place]).view(tensor.shape).copy_(tensor)
        vector.flags.writeable = False
        return vector

    def load(self, vector: np.ndarray, module: nn.Module | None = None) -> None:
        """Set the values of the module, or of a copy of it."""
        for tensor, place in self._tensors(self._module if module is None else module):
            tensor.copy_(_like(tensor, vector[place].copy()))

    def move(self, old: np.ndarray, new: np.ndarray) -> None:
        """Add `new - old` to the parameters. Buffers take `new`, so variances stay positive."""
        for tensor, place in self._tensors(self._module):
            if place.start < self.size - self.buffers:
                tensor.add_(_like(tensor, new[place] - old[place]))
            elif not np.allclose(new[place], old[place], rtol=ROUNDING, atol=0):
                tensor.copy_(_like(tensor, new[place].copy()))

    def copy_with(self, vector: np.ndarray) -> nn.Module:
        """A copy of the module with these values. It shares the frozen parameters."""
        frozen = map(self._module.get_parameter, self._frozen)
        with _DetachedCopies():
            made = copy.deepcopy(self._module, {id(one): one for one in frozen})
        self.load(vector, made)
        return made


class _DetachedCopies(TorchFunctionMode):
    """Lets `deepcopy` pass the results of a forward pass that a module keeps. torch refuses them."""

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if func is torch.Tensor.__deepcopy__ and not args[0].is_leaf:
            return args[0].detach().clone()
        return func(*args, **kwargs or {})


def _like(tensor: torch.Tensor, values: np.ndarray) -> torch.Tensor:
    return torch.from_numpy(values).view(tensor.shape).to(tensor.device)
