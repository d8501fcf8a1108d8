"""Checks what the methods of a custom `MixingRule` return, and explains usual mistakes.

All functions raise Misuse, with a sentence that names the method.
"""

import contextlib
import traceback
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import numpy as np

from healmpi.node import contents
from healmpi.node.contents import Content, Part
from healmpi.node.events import Train
from healmpi.node.rule import Rule
from healmpi.settings import Misuse

CAN_BE_SENT = (
    "a numpy vector of float32, integers or booleans, a tuple of such vectors and numbers, or a "
    "dict with one of these for each receiver"
)


@contextlib.contextmanager
def explained(rule: Rule, method: str) -> Iterator[None]:
    """Context manager: explain numpy's error if a method changes a read-only array."""
    try:
        yield
    except ValueError as error:
        if isinstance(error, Misuse) or "read-only" not in str(error):
            raise
        line = traceback.extract_tb(error.__traceback__)[-1]
        raise Misuse(
            f"{type(rule).__name__}.{method} changes an array in place that other nodes may hold "
            f"too ({Path(line.filename).name}, line {line.lineno}); write x = x + y instead of "
            "x += y, or change x.copy()"
        ) from error


def check_model(rule: Rule, what: str, vector: Any) -> None:
    """Check that a vector has the type and the shape of a model.

    what: the method and what it does with the vector, such as 'mix returns'
    """
    if not (contents.holds_values(vector) and vector.shape == rule.model.shape):
        raise Misuse(
            f"{type(rule).__name__}.{what} {_described(vector)}; expected a numpy vector like the "
            f"model, float32 [{len(rule.model)}]{_advice(vector)}"
        )


def training(rule: Rule, returned: Any) -> Train:
    """Return the result of `train`, with vectors that cannot change."""
    if type(returned) is not Train:
        raise Misuse(
            f"{type(rule).__name__}.train returns {_described(returned)}; expected "
            "Train(self.model) or Train(self.model, correction)"
        )
    check_model(rule, "train returns a Train whose model is", returned.model)
    if returned.correction is None:
        return Train(contents.read_only(returned.model))
    check_model(rule, "train returns a Train whose correction is", returned.correction)
    return Train(contents.read_only(returned.model), contents.read_only(returned.correction))


def sent(rule: Any, returned: Any) -> Content | dict[int, Content]:
    """Return the result of `send`, with vectors that cannot change."""
    if not isinstance(returned, Mapping):
        return _content(rule, returned)
    if strangers := [key for key in returned if key not in rule.neighbours]:
        raise Misuse(
            f"{type(rule).__name__}.send returns a dict with the key {strangers[0]!r}; expected "
            f"ids from self.neighbours, which are {list(rule.neighbours)}"
        )
    return {int(neighbour): _content(rule, returned[neighbour]) for neighbour in sorted(returned)}


def _content(rule: Rule, content: Any) -> Content:
    parts = tuple(_part(rule, part) for part in contents.parts_of(content))
    floats = sum(np.size(part) for part in parts if contents.holds_values(part))
    size = len(rule.model)
    allowed = rule.vector_size(rule.settings, size)
    if floats > max(allowed, size):
        further = [f"vector_{place}" for place in range(2, -(-floats // size) + 1)]
        raise Misuse(
            f"{type(rule).__name__}.send returns {floats} floats, but timeouts allow for {allowed}; "
            f"name its vectors in the class, as in message_vectors = {('model', *further)}"
        )
    return parts if isinstance(content, tuple) else parts[0]


def _part(rule: Rule, part: Any) -> Part:
    if isinstance(part, float | np.floating):
        return float(part)
    if isinstance(part, int | np.integer | np.bool_) and -(2**63) <= int(part) < 2**63:
        return int(part)
    if isinstance(part, np.ndarray) and part.ndim == 1 and part.dtype in contents.VECTOR_TYPES:
        return contents.read_only(part)
    raise Misuse(
        f"{type(rule).__name__}.send returns {_described(part)}; expected {CAN_BE_SENT}"
        f"{_advice(part)}"
    )


def own_content(rule: Rule, own: Any) -> Any:
    """Return what the node itself contributes to a mean."""
    if own is None or isinstance(own, Mapping):
        raise Misuse(
            f"{type(rule).__name__} calls self.mean without having sent the same to all "
            "neighbours; pass what the node itself contributes, as in "
            "self.mean(received, own=self.model)"
        )
    return own


def check_alike(rule: Rule, by_node: Mapping[int, Any]) -> None:
    """Check that the arguments of `mean` can be averaged. Those in tuples are not looked at."""
    own = own_content(rule, by_node[rule.node])
    form = _form(own)
    for node, content in by_node.items():
        if form is None or _form(content) != form:
            raise Misuse(
                f"{type(rule).__name__} calls self.mean with {_described(content)} for node {node} "
                f"and {_described(own)} for itself; expected float32 vectors of one length, "
                "numbers, or tuples of these"
            )


def _form(content: Any) -> tuple[type, int] | None:
    """The type and the length of something that has a mean; otherwise None."""
    if isinstance(content, tuple):
        return tuple, len(content)
    if contents.holds_values(content) and content.ndim == 1:
        return np.ndarray, len(content)
    return (float, 1) if isinstance(content, int | float | np.number) else None


def _described(value: Any) -> str:
    if isinstance(value, np.ndarray):
        return f"{value.dtype} {list(value.shape)}"
    return "None" if value is None else f"a value of type {type(value).__name__}"


def _advice(value: Any) -> str:
    if value is None:
        return ". Is a `return` missing?"
    if isinstance(value, np.ndarray) and value.dtype == np.float64:
        return ". Convert it with .astype(np.float32)"
    return ""
