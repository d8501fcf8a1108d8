"""Finds the gradient of a penalty on the weights, and refuses one that depends on samples.

Opacus sees only what reaches a parameter through a call of its layer. The rest of the gradient may
join a step without clipping or noise, but only if no sample has a say in it. So the tensors of a
batch, the outputs of layers and all that is computed from them have the type `Samples`. A term that
holds a weight may meet them only as a summand of the loss.

What leaves torch and comes back, as through `item`, `len` or numpy, is not followed.
"""

import copy
import functools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import torch
from torch import nn
from torch.autograd.graph import Node
from torch.utils._pytree import tree_leaves, tree_map_only

from healmpi.learning.privacy.sample_gradients import SampleGradients
from healmpi.peer.privacy.dp_sgd.hooks import surround

SUMS = frozenset({"add", "radd", "iadd", "sub", "rsub", "isub", "stack", "cat"})
PRODUCTS = frozenset({"mul", "rmul", "imul"})
QUOTIENTS = frozenset({"div", "truediv", "itruediv", "idiv"})
LINEAR = frozenset(
    {
        "sum",
        "mean",
        "neg",
        "to",
        "float",
        "double",
        "clone",
        "view",
        "reshape",
        "squeeze",
        "unsqueeze",
    }
)

# Keys in the metadata of autograd's nodes.
CHECKED = "healmpi: no weight is behind this node, except in layers or reported"
PENALIZED = "healmpi: a term of samples plus a penalty"

Report = Callable[[Any], None]
"""A hook on a gradient, which reports that a certain weight has met samples."""

_REPORTS: dict[int, Report] = {}
"""The Report of each trained parameter of all private Peers in this process, by its id."""


class Samples(torch.Tensor):
    """A tensor whose values depend on private samples."""

    @classmethod
    def __torch_function__(
        cls, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None
    ) -> Any:
        name = getattr(func, "__name__", "").strip("_")
        if name in ("get", "set") or not torch.is_grad_enabled():  # 'get' reads an attribute
            return super().__torch_function__(func, types, args, kwargs)
        with torch._C.DisableTorchFunctionSubclass():
            operands = _tensors((args, kwargs))
            reports = _weights_among(operands)
        result = super().__torch_function__(func, types, args, kwargs)
        with torch._C.DisableTorchFunctionSubclass():
            results = _tensors(args[0] if name == "setitem" else result)
            if not (reports and _keeps_penalty_apart(name, operands, reports)):
                _close(results, reports.values())
            elif results and results[0].grad_fn is not None:
                _marks(results[0].grad_fn)[PENALIZED] = True
        return result

    # Printed, copied or stored, it is a plain tensor.

    def __repr__(self) -> str:  # type: ignore[override]
        return repr(_plain(self))

    def __format__(self, form: str) -> str:
        return format(_plain(self), form)

    def __reduce_ex__(self, protocol: Any) -> Any:
        return _plain(self).__reduce_ex__(protocol)

    def __deepcopy__(self, memo: Any) -> torch.Tensor:
        return _marked(copy.deepcopy(_plain(self), memo))


def as_samples(tree: Any) -> Any:
    """The same lists, tuples and dictionaries, with `Samples` for their tensors."""
    return tree_map_only(torch.Tensor, _marked, tree)


def as_plain(tree: Any) -> Any:
    return tree_map_only(Samples, _plain, tree)


def _marked(tensor: torch.Tensor) -> torch.Tensor:
    is_ordinary = type(tensor) is torch.Tensor and tensor.layout == torch.strided
    return tensor.as_subclass(Samples) if is_ordinary and not tensor.is_nested else tensor


def _plain(tensor: Samples) -> torch.Tensor:
    with torch._C.DisableTorchFunctionSubclass():
        return tensor.as_subclass(torch.Tensor)


def _tensors(tree: Any) -> list[torch.Tensor]:
    return [leaf for leaf in tree_leaves(tree) if isinstance(leaf, torch.Tensor)]


def _marks(node: Any) -> dict[str, bool]:
    """The metadata of a node of autograd, which torch's annotations take for a method."""
    return node.metadata


def _nodes_behind(starts: Iterable[Node | None], is_end: Callable[[Node], bool]) -> Iterator[Node]:
    """These nodes of autograd and those from which they were computed, without the ends."""
    waiting = [*starts]
    seen = set()
    while waiting:
        node = waiting.pop()
        if node is not None and node not in seen and not is_end(node):
            seen.add(node)
            yield node
            waiting.extend(earlier for earlier, _ in node.next_functions)


def _report_of(node: Node | None) -> Report | None:
    """The report of the trained parameter whose gradient this node adds up, if it is one."""
    return _REPORTS.get(id(getattr(node, "variable", None)))


def _weight_behind(tensor: torch.Tensor) -> Report | None:
    """The report of a parameter that has entered the tensor outside its layer, if there is one."""
    if tensor.grad_fn is None:
        return _REPORTS.get(id(tensor))
    nodes = _nodes_behind([tensor.grad_fn], lambda node: CHECKED in _marks(node))
    return next(filter(None, map(_report_of, nodes)), None)


def _weights_among(operands: Sequence[torch.Tensor]) -> dict[int, Report]:
    """The report for the place of each operand that has a weight behind it."""
    reports = {}
    for place, operand in enumerate(operands):
        if report := _weight_behind(operand):
            reports[place] = report
            node = operand.grad_fn
            if isinstance(operand, Samples) and node and PENALIZED not in _marks(node):
                operand.register_hook(report)  # they have met unseen, as in an autograd.Function
    return reports


def _keeps_penalty_apart(
    operation: str, operands: Sequence[torch.Tensor], with_weights: Mapping[int, Report]
) -> bool:
    """Whether the operation passes a gradient to the weights in which no sample has a say."""
    if operation in SUMS:  # with more values, the size of the batch would count
        return all(operand.numel() == 1 for operand in operands)
    if operation in LINEAR:
        return [*with_weights] == [0]
    with_samples = [place for place, operand in enumerate(operands) if isinstance(operand, Samples)]
    if operation in QUOTIENTS:
        return with_samples == [*with_weights] == [0]
    return operation in PRODUCTS and len(with_samples) == 1 and with_samples == [*with_weights]


def _close(results: Iterable[torch.Tensor], reports: Iterable[Report]) -> None:
    """Mark results as checked, and call the reports if a gradient ever reaches them.

    A result that is only logged gets no gradient, so it is allowed.
    """
    for result in results:
        if result.grad_fn is not None:
            _marks(result.grad_fn)[CHECKED] = True
            for report in reports:
                result.register_hook(report)


class Penalties:
    """Collects the gradients that reach the parameters outside their layers, until `close`.

    The parameters' `grad` stays what torch makes it.

    - gradients: since the last `clear`, for the names of the parameters that have any
    - offender: the name of a parameter whose penalty depends on samples; '' if none does
    """

    def __init__(self, sample_gradients: SampleGradients):
        self.gradients: dict[str, torch.Tensor] = {}
        self.offender = ""
        self._trained = sample_gradients.trained
        self._names = {id(parameter): name for name, parameter in self._trained.items()}
        self._through_layers: dict[str, torch.Tensor] = {}
        self._arriving: dict[str, torch.Tensor] = {}
        self._norms: dict[str, torch.Tensor] = {}
        self._handles = []
        for name, parameter in self._trained.items():
            _REPORTS[id(parameter)] = functools.partial(self._report, name)
            self._handles.append(parameter.register_hook(functools.partial(self._arrive, name)))
            self._handles.append(parameter.register_post_accumulate_grad_hook(self._keep))
        for layer in sample_gradients.layers:
            surround(sample_gradients.module, layer, self._before_layer, self._after_layer)

    def clear(self) -> None:
        self.gradients = {}
        self.offender = ""
        self._through_layers = {}
        self._arriving = {}
        self._norms = {}

    def close(self) -> None:
        for handle in self._handles:
            handle.remove()
        for key in self._names:
            del _REPORTS[key]

    def edited(self) -> str:
        """The name of a parameter whose `grad` the loop has changed after the backward pass."""
        for name, norm in self._norms.items():
            gradient = self._trained[name].grad
            if norm.isfinite() and (gradient is None or gradient.norm() != norm):
                return name
        return ""

    def _report(self, name: str, gradient: Any) -> None:
        self.offender = self.offender or name

    # The forward pass. Inside a layer, tensors are plain.

    def _before_layer(self, layer: nn.Module, args: Any, kwargs: Any) -> Any:
        return as_plain((args, kwargs))

    def _after_layer(self, layer: nn.Module, args: Any, kwargs: Any, output: Any) -> Any:
        inputs = _tensors((args, kwargs))
        outputs = _tensors(output)
        entrances = {tensor.grad_fn for tensor in inputs}
        for node in _nodes_behind((tensor.grad_fn for tensor in outputs), entrances.__contains__):
            leaves = [getattr(earlier, "variable", None) for earlier, _ in node.next_functions]
            names = [self._names.get(id(leaf)) for leaf in leaves]
            if any(names):
                node.register_hook(functools.partial(self._hold_back, names))
        _close(outputs, _weights_among(inputs).values())
        return as_samples(output)

    # The backward pass. What comes through layers is held back until the rest has been added up,
    # since a difference would keep rounding errors that depend on the samples.

    def _hold_back(self, names: Sequence[str | None], gradients: Sequence[Any], _: Any) -> Any:
        passed = [*gradients]
        for place, name in enumerate(names):
            gradient = gradients[place]
            if name and gradient is not None:
                held = self._through_layers.get(name)
                self._through_layers[name] = gradient if held is None else held + gradient
                passed[place] = torch.zeros_like(gradient)
        return tuple(passed)

    def _arrive(self, name: str, outside: torch.Tensor | None) -> torch.Tensor | None:
        if outside is None:
            return None
        if self._trained[name].grad is None:  # the module's zero_grad has been called
            self.gradients.pop(name, None)
        self._arriving[name] = outside
        held = self._through_layers.pop(name, None)
        return outside.clone() if held is None else outside + held

    def _keep(self, parameter: torch.Tensor) -> None:
        """Keep a penalty's gradient. Unlike `_arrive`, torch.autograd.grad does not call this."""
        name = self._names[id(parameter)]
        outside = self._arriving.pop(name, None)
        if outside is None or parameter.grad is None:
            return
        self._norms[name] = parameter.grad.norm()
        outside = outside.to_dense()
        if outside.any():
            self.gradients[name] = outside.float() + self.gradients.get(name, 0)
