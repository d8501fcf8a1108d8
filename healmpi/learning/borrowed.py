"""A network that the user's own loop trains, seen as one vector.

The vector has the trainable parameters, then the floating-point buffers of `state_dict`, as float32.
Unlike models/flat.py, this leaves the tensors where they are, on any device and with any precision.
"""

from __future__ import annotations

import copy
import hashlib
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.overrides import TorchFunctionMode

from healmpi.learning.local_names import local_names
from healmpi.learning.models.constants import LARGEST
from healmpi.settings import UsageError

ROUNDING = 1e-6
"""A buffer ignores relative changes up to this size. An average of constants may cause them."""

SHARD_MARKS = ("device_mesh", "_fsdp_flattened", "ds_id")
"""Attributes of the parameters that DTensor, FSDP and DeepSpeed's ZeRO 3 spread over processes."""


class BorrowedModel:
    """Reads and changes the values of a module. Raises UsageError.

    - local: patterns for the names of tensors that are left out of the vector
    - size: length of the vector
    - buffers: number of its last values that are buffers
    - places: for each name of a tensor in the vector: start, stop and shape
    """

    def __init__(self, module: Any, local: Sequence[str] = ()):
        if not isinstance(module, nn.Module):
            raise UsageError("model", type(module).__name__, "expected a torch.nn.Module")
        self.module, parameters = module, dict(module.named_parameters())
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
        at_home = _at_home(module, local)
        parameters = {name: one for name, one in parameters.items() if id(one) not in at_home}
        trained = {name: one for name, one in trained.items() if name in parameters}
        if not trained:
            why = "expected patterns that leave a trained parameter to share"
            raise UsageError("model.local", [*local], why)
        saved = module.state_dict().keys()
        buffers = {
            name: one
            for name, one in module.named_buffers()
            if name in saved
            and id(one) not in at_home
            and one.is_floating_point()
            and (one.float().abs() <= LARGEST).all()
        }  # the others are counters, caches and masks
        self._frozen = [name for name in parameters if name not in trained]
        self.places: dict[str, tuple[int, int, tuple[int, ...]]] = {}
        self.size, self.buffers = 0, sum(one.numel() for one in buffers.values())
        for name, tensor in (*trained.items(), *buffers.items()):
            self.places[name] = self.size, self.size + tensor.numel(), tuple(tensor.shape)
            self.size += tensor.numel()

    def _refusal(self, why: str) -> UsageError:
        return UsageError("model", type(self.module).__name__, why)

    def description(self) -> dict[str, str]:
        """What must be the same in all models that are averaged, as texts by name."""
        found = {f"the shape of {name}": str([*shape]) for name, (*_, shape) in self.places.items()}
        for name in self._frozen:
            values = self.module.get_parameter(name).detach().cpu().contiguous()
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
        parameters = dict(self.module.named_parameters())
        for name in self._frozen:
            if name in parameters and parameters[name].requires_grad:
                why = "was frozen when the Peer was made, so it is not averaged; make a new Peer"
                raise self._refusal(f"{name} {why}")
        vector = np.empty(self.size, np.float32)
        for tensor, place in self._tensors(self.module):
            torch.from_numpy(vector[place]).view(tensor.shape).copy_(tensor)
        vector.flags.writeable = False
        return vector

    def load(self, vector: np.ndarray, module: nn.Module | None = None) -> None:
        """Set the values of the module, or of a copy of it."""
        for tensor, place in self._tensors(self.module if module is None else module):
            tensor.copy_(_like(tensor, vector[place].copy()))

    def move(self, old: np.ndarray, new: np.ndarray) -> None:
        """Add `new - old` to the parameters. Buffers take `new`, so variances stay positive."""
        for tensor, place in self._tensors(self.module):
            if place.start < self.size - self.buffers:
                tensor.add_(_like(tensor, new[place] - old[place]))
            elif not np.allclose(new[place], old[place], rtol=ROUNDING, atol=0):
                tensor.copy_(_like(tensor, new[place].copy()))

    def copy_with(self, vector: np.ndarray) -> nn.Module:
        """A copy of the module with these values. It shares the frozen parameters."""
        frozen = map(self.module.get_parameter, self._frozen)
        with _DetachedCopies():
            made = copy.deepcopy(self.module, {id(one): one for one in frozen})
        for handle in vars(made).pop("autograd_grad_sample_hooks", ()):  # those of Opacus
            handle.remove()
        for one in made.modules():
            vars(one).pop("ft_compute_sample_grad", None)
        self.load(vector, made)
        return made


def _at_home(module: nn.Module, patterns: Sequence[str]) -> set[int]:
    """The ids of the local tensors. A tied one is local if any of its names matches."""
    tensors = dict(module.named_buffers(remove_duplicate=False))
    tensors.update(module.named_parameters(remove_duplicate=False))
    return {id(tensors[name]) for name in local_names(patterns, [*tensors])} if patterns else set()


class Watch:
    """Notices changes of a private model that have no noise. Raises UsageError.

    - everything: watch all trained parameters and all buffers, not only the buffers of the vector
    """

    def __init__(self, model: BorrowedModel, everything: bool):
        self._model, self._everything = model, everything
        self._failure: UsageError | None = None
        for name, layer in model.module.named_modules():
            own = (key for key, _ in layer.named_buffers(name, recurse=False))
            keeps = getattr(layer, "track_running_stats", False)
            if everything and (keeps or isinstance(layer, nn.modules.batchnorm._BatchNorm)):
                raise self._refusal(f"{name} mixes samples; expected GroupNorm or LayerNorm")
            if keeps and any(key in model.places for key in own):
                why = f"{name} keeps statistics of your data; add '{name}.*' to model.local"
                raise self._refusal(f"{why}, or use GroupNorm")
        self.note()

    def _refusal(self, why: str) -> UsageError:
        return UsageError("model", type(self._model.module).__name__, why)

    def _tensors(self) -> dict[str, torch.Tensor]:
        module, places = self._model.module, self._model.places
        if not self._everything:
            return {name: one for name, one in module.named_buffers() if name in places}
        trained = {name: one for name, one in module.named_parameters() if one.requires_grad}
        return trained | dict(module.named_buffers())

    def note(self) -> None:
        """Accept the present values."""
        self._seen = {name: one.detach().clone() for name, one in self._tensors().items()}

    def check(self) -> None:
        """Raise if a value has changed since `note`, and ever after."""
        for name, one in self._tensors().items():
            if name not in self._seen or not _is_same(one.detach(), self._seen[name].to(one)):
                allowed = (
                    "only the optimizer that make_private returns may change the model"
                    if self._everything
                    else "a buffer that changes must be in model.local"
                )
                self._failure = self._refusal(f"{name} has changed without noise; {allowed}")
        if self._failure is not None:
            raise self._failure


def _is_same(one: torch.Tensor, other: torch.Tensor) -> bool:
    if torch.equal(one, other):
        return True
    return one.shape == other.shape and torch.allclose(one, other, 0, 0, equal_nan=True)


class _DetachedCopies(TorchFunctionMode):
    """Lets `deepcopy` pass the results of a forward pass that a module keeps. torch refuses them."""

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if func is torch.Tensor.__deepcopy__ and not args[0].is_leaf:
            return args[0].detach().clone()
        return func(*args, **kwargs or {})


def _like(tensor: torch.Tensor, values: np.ndarray) -> torch.Tensor:
    return torch.from_numpy(values).view(tensor.shape).to(tensor.device)
