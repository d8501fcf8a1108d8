"""The tensors of a module by names that do not depend on its wrappers.

torch.compile, DistributedDataParallel, DataParallel and activation checkpointing each put a word
into the names of what they wrap. A plain name has none of these words.
"""

import operator
from collections.abc import Iterable, Iterator, Sequence
from fnmatch import fnmatchcase
from typing import Any

import torch
from torch import nn

from healmpi.learning.local_names import local_names

WRAPPER_ATTRIBUTES = ("_orig_mod", "_checkpoint_wrapped_module")
"""The attributes in which torch.compile and activation checkpointing keep a module."""

PARALLEL_WRAPPERS = (nn.DataParallel, nn.parallel.DistributedDataParallel)
"""The wrappers that keep a model in `module`. Any other module may have a layer of that name."""

EXTRA_STATE = "_extra_state"
"""The last word of the name under which `state_dict` has the result of `get_extra_state`."""

MOST_NAMED = 8
"""Largest number of names in a warning."""


Path = tuple[str, ...]
"""The keys that lead from a module to one of its layers."""


class PlainNames:
    """The layers and tensors that a module has now. A tied tensor is there under each name.

    - layers, parameters, buffers: by plain name, in torch's order
    - tensors: the buffers and the parameters
    - extra_states: the layers with a `get_extra_state`, by the name of that state
    """

    def __init__(self, module: nn.Module):
        self._module = module
        self.layers: dict[str, nn.Module] = {}
        self.parameters: dict[str, torch.Tensor] = {}
        self.buffers: dict[str, torch.Tensor] = {}
        self.extra_states: dict[str, nn.Module] = {}
        self._full_names: dict[str, str] = {}
        self._paths: dict[str, tuple[Path, str]] = {}  # of each tensor's layer, and its key there
        walked = [*_walk(module, plain="", path=(), parents=())]
        self._all_layers = [layer for layer, _, _ in walked]
        self._members = self._present_members()
        for layer, plain, path in walked:
            self.layers[plain.removesuffix(".")] = layer
            self._add(self.parameters, layer._parameters, plain, path)
            self._add(self.buffers, layer._buffers, plain, path)
            if type(layer).get_extra_state is not nn.Module.get_extra_state:
                self.extra_states[plain + EXTRA_STATE] = layer
                self._full_names[plain + EXTRA_STATE] = ".".join((*path, EXTRA_STATE))
        self.tensors = self.buffers | self.parameters

    def _add(self, tensors: dict[str, torch.Tensor], own: Any, plain: str, path: Path) -> None:
        for key, tensor in [*own.items()]:
            if tensor is not None:
                is_taken = plain + key in self._full_names  # by the wrapper's own tensor
                full_name = ".".join((*path, key))
                name = full_name if is_taken else plain + key
                tensors[name] = tensor
                self._full_names[name] = full_name
                self._paths[name] = path, key

    def _present_members(self) -> list[object]:
        return [
            member
            for layer in self._all_layers
            for table in (layer._modules, layer._parameters, layer._buffers)
            for _, member in [*table.items()]  # a copy, since another thread may add to it
        ]

    def is_current(self) -> bool:
        """Whether no layer or tensor has been added, removed or replaced since."""
        members = self._present_members()
        return len(members) == len(self._members) and all(
            map(operator.is_, members, self._members, strict=True)
        )

    def is_current_for(self, names: Iterable[str]) -> bool:
        """Whether the module still has these tensors. It looks at no others, which is cheaper."""
        try:
            for name in names:
                if name not in self._paths:  # an extra state, or a tensor that was missing
                    return self.is_current()
                path, key = self._paths[name]
                layer: Any = self._module
                for child in path:
                    layer = layer._modules[child]
                table = layer._parameters if name in self.parameters else layer._buffers
                if table[key] is not self.tensors[name]:
                    return False
        except KeyError, AttributeError:  # a tensor or layer has been removed, or set to None
            return False
        return True

    def saved_buffers(self) -> dict[str, torch.Tensor]:
        """The buffers that `state_dict` has."""
        state = self._module.state_dict(keep_vars=True)
        saved_ids = {id(value) for value in state.values()}
        return {
            name: buffer
            for name, buffer in self.buffers.items()
            if id(buffer) in saved_ids or self._full_names[name] in state
        }

    def check_patterns(self, patterns: Sequence[str]) -> list[str]:
        """The patterns of `model.local`, as they apply to this module. Raises UsageError.

        All peers have the same patterns, so they may name a wrapper that only other peers have.
        """
        names = [*dict.fromkeys([*self.tensors, *self.extra_states, *self._full_names.values()])]
        applied = []
        for pattern in patterns:
            spellings = (pattern, _without_wrappers(pattern))
            matching = (
                text for text in spellings if any(fnmatchcase(name, text) for name in names)
            )
            applied.append(next(matching, pattern))
        local_names(applied, names)
        return applied

    def matching_ids(self, patterns: Sequence[str]) -> set[int]:
        """The ids of the tensors of which any name, plain or full, matches a pattern."""
        return {id(tensor) for name, tensor in self.tensors.items() if self.matches(name, patterns)}

    def matches(self, name: str, patterns: Sequence[str]) -> bool:
        spellings = name, self._full_names[name]
        return any(fnmatchcase(text, pattern) for text in spellings for pattern in patterns)


def listed(names: Sequence[str]) -> str:
    more = f" and {len(names) - MOST_NAMED} more" if len(names) > MOST_NAMED else ""
    return ", ".join(names[:MOST_NAMED]) + more


def distinct(tensors: dict[str, torch.Tensor], but: set[int]) -> dict[str, torch.Tensor]:
    """Each tensor under its first name, except those whose ids are in `but`."""
    first_names: dict[int, str] = {}
    for name, tensor in tensors.items():
        if id(tensor) not in but:
            first_names.setdefault(id(tensor), name)
    return {name: tensors[name] for name in first_names.values()}


def _walk(
    layer: nn.Module, plain: str, path: Path, parents: tuple[nn.Module, ...]
) -> Iterator[tuple[nn.Module, str, Path]]:
    """Each layer with the prefix of the plain names in it, and its path."""
    yield layer, plain, path
    parents = (*parents, layer)
    for key, child in [*layer._modules.items()]:
        if child is None or any(child is parent for parent in parents):
            continue
        is_wrapped = key in WRAPPER_ATTRIBUTES or (
            key == "module" and isinstance(layer, PARALLEL_WRAPPERS)
        )
        yield from _walk(child, plain if is_wrapped else f"{plain}{key}.", (*path, key), parents)


def _without_wrappers(pattern: str) -> str:
    words = [word for word in pattern.split(".") if word not in WRAPPER_ATTRIBUTES]
    return ".".join(words).removeprefix("module.")
