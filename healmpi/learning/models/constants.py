"""Buffers that training never changes, such as masks and rotary frequencies.

They have places in the model vector like all floating-point buffers, but averages and codecs round
what is there. So the network keeps the true values, and ignores these places.

A buffer counts as constant if a trial step does not change it, and no method that `forward` calls
writes to it by name. If it changes later all the same, the run ends with an error.
"""

from __future__ import annotations

import ast
import dis
import functools
import inspect
import textwrap
from collections.abc import Callable, Iterator, Mapping
from types import CodeType
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from healmpi.plugins.digests import codes_in

if TYPE_CHECKING:
    import torch
    from torch import nn

LARGEST = 1e6
"""A constant above this magnitude, as in a mask, is 0 in the models of nodes.

Models with infinity are rejected, a sum of huge numbers overflows, and their rounding errors would
dominate the distances between models.
"""


class Constants:
    """The constant buffers of a network.

    - buffers: by name, each buffer with memory of its own, and its place in the model vector
    """

    def __init__(self, buffers: Mapping[str, tuple[torch.Tensor, slice]]):
        self._buffers = buffers
        self._remember()

    def __len__(self) -> int:
        return len(self._buffers)

    def __contains__(self, name: str) -> bool:
        return name in self._buffers

    def _remember(self) -> None:
        self._values = {name: one.detach().clone() for name, (one, _) in self._buffers.items()}

    def restore(self) -> None:
        """Undo changes that the network has made, as it may in an evaluation."""
        for name, (buffer, _) in self._buffers.items():
            buffer.detach().copy_(self._values[name])

    def changed(self) -> str:
        """The name of a buffer that the network has changed; '' if there is none."""
        now = self._buffers.items()
        return next((name for name, (one, _) in now if not _same(one, self._values[name])), "")

    def fill(self, models: torch.Tensor) -> None:
        """Set the places of the constants in models of nodes. models: float32 [..., size]."""
        for name, (_, place) in self._buffers.items():
            values = self._values[name].flatten()
            models[..., place] = values.where(values.abs() <= LARGEST, 0.0).to(models.device)

    def completed(self, model: np.ndarray) -> np.ndarray:
        """The model of a node with the true constants: float32 [size]."""
        found = model.copy() if self._buffers else model
        for name, (_, place) in self._buffers.items():
            found[place] = self._values[name].flatten().cpu().numpy()
        return found

    def adopt(self, model: np.ndarray) -> None:
        """Use the constants of a saved model, float32 [size], from now on."""
        for buffer, place in self._buffers.values():
            buffer.detach().copy_(buffer.new_tensor(model[place]).view(buffer.shape))
        self._remember()


def constant_names(module: nn.Module, step: Callable[[], object]) -> list[str]:
    """The names of the floating-point buffers that training does not change.

    A buffer that changes only in later steps is recognized by the code that writes to it.

    - step: computes the gradient of a batch; called only if the module has such buffers
    """
    buffers = {name: one for name, one in module.named_buffers() if one.is_floating_point()}
    if not buffers:
        return []
    before = {name: (one.detach().clone(), one._version) for name, one in buffers.items()}
    step()
    now, written = dict(module.named_buffers()), _written_names(module)
    return [
        name
        for name, (values, version) in before.items()
        if now.get(name) is buffers[name] and name.rpartition(".")[2] not in written
        if now[name]._version == version and _same(now[name], values)
    ]


def _same(one: torch.Tensor, other: torch.Tensor) -> bool:
    return one.allclose(other, rtol=0, atol=0, equal_nan=True)


def _written_names(module: nn.Module) -> set[str]:
    """The attributes that `forward`, or a method that it may call, changes in place."""
    kinds = {kind for part in module.modules() for kind in type(part).__mro__}
    kinds = {kind for kind in kinds if not kind.__module__.startswith("torch.nn.modules.")}
    written: set[str] = set()
    seen, waiting = {"forward"}, ["forward"]
    while waiting:
        name = waiting.pop()
        methods = [vars(kind).get(name) for kind in kinds]
        for method in filter(inspect.isfunction, methods):
            found = _uses(getattr(inspect.unwrap(method), "__code__", method.__code__))
            written |= found.written
            waiting += found.mentioned - seen
            seen |= found.mentioned
    return written


class _Uses(NamedTuple):
    """The attributes that a function mentions, and those of them that it changes in place."""

    mentioned: set[str]
    written: set[str]


@functools.lru_cache(maxsize=1024)
def _uses(code: CodeType) -> _Uses:
    try:
        nodes = list(ast.walk(ast.parse(textwrap.dedent(inspect.getsource(code)))))
    except OSError:  # there is no source, as with `python -c`
        mentioned = {name for one in codes_in(code) for name in one.co_names}
        return _Uses(mentioned, {name for one in codes_in(code) for name in _written_by(one)})
    except SyntaxError:
        nodes = []
    written = {name for node in nodes for one in _targets(node) for name in _attributes(one)}
    return _Uses({node.attr for node in nodes if isinstance(node, ast.Attribute)}, written)


def _written_by(code: CodeType) -> Iterator[str]:
    """What `_targets` and `_attributes` find in source, for compiled code.

    All attributes of `self.mean.data[0]` start at the same place in the source as the whole.
    """
    steps = [
        (step, (step.positions.lineno, step.positions.col_offset))
        for step in dis.get_instructions(code)
        if step.positions and step.opname != "EXTENDED_ARG"
    ]
    for number, (step, start) in enumerate(steps):
        constant = code.co_consts[step.arg or 0] if step.opcode in dis.hasconst else None
        if isinstance(constant, tuple) and constant[-1:] == ("out",):  # names of arguments
            start = steps[number - 1][1]
        elif not (
            step.opname in ("STORE_SUBSCR", "STORE_SLICE")
            or (step.opname == "BINARY_OP" and step.argrepr.endswith("="))
            or (step.opname == "LOAD_ATTR" and step.argval.endswith("_"))
        ):
            continue
        before = (one for one, place in steps[:number] if place == start)
        yield from (one.argval for one in before if one.opname == "LOAD_ATTR")


def _targets(node: ast.AST) -> list[ast.expr]:
    """What a node changes in place: the x of `x += 1`, `x[0] = 1`, `x.add_(1)` and `out=x`."""
    match node:
        case ast.AugAssign(target=target) | ast.keyword(arg="out", value=target):
            return [target]
        case ast.Subscript(value=target, ctx=ast.Store()):
            return [target]
        case ast.Call(func=ast.Attribute(value=target, attr=name)) if name.endswith("_"):
            return [target]
    return []


def _attributes(node: ast.expr) -> Iterator[str]:
    """The attribute names in an expression such as `self.mean.data[0]`."""
    while isinstance(node, ast.Attribute | ast.Subscript):
        if isinstance(node, ast.Attribute):
            yield node.attr
        node = node.value
