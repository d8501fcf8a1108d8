"""Decides from its signature whether a custom model gets `(input_shape, classes)`, or nothing.

Optional parameters keep their defaults, unless they are named like `input_shape` and `num_classes`.
The command line first tries to pass these two to others as well.
"""

import inspect
from collections.abc import Callable
from typing import Any

BOTH, NONE, NEITHER = "both", "none", "neither"
"""The callable takes the input shape and the number of classes, takes nothing, or needs more."""

OPTIONAL = "optional"
"""It could take both, but its parameters are optional and have other names: `Net(hidden=64, ...)`."""

UNKNOWN = "unknown"
"""It takes `*args`, which do not show what it needs."""


def wanted_by(function: Callable[..., Any]) -> str:
    """Return BOTH, NONE, NEITHER, OPTIONAL or UNKNOWN."""
    try:
        signature = inspect.signature(function)
    except TypeError, ValueError:  # compiled code
        return UNKNOWN
    takes_none, takes_both = _binds(signature), _binds(signature, (), 0)
    if not (takes_none and takes_both):
        return BOTH if takes_both else NONE if takes_none else NEITHER
    if misread(function):
        return OPTIONAL
    return BOTH if _first_two(function) else UNKNOWN


def misread(function: Callable[..., Any]) -> list[str]:
    """The optional parameters that would get the two arguments, although their names say otherwise."""
    return [
        one.name
        for one, words in zip(_first_two(function), (["shape"], ["class", "out"]), strict=False)
        if one.default is not one.empty
        if not any(word in one.name.lower().replace("dropout", "") for word in words)
    ]


def is_ambiguous(function: Callable[..., Any]) -> bool:
    """Whether a callable that needs no arguments may well accept a shape by mistake.

    `Net(hidden=(64, 32), classes=10)` does. `Net(hidden=64, dropout=0.1)` expects a number.
    """
    is_optional = wanted_by(function) == OPTIONAL
    return is_optional and type(_first_two(function)[0].default) not in (int, float)


def _binds(signature: inspect.Signature, *arguments: Any) -> bool:
    try:
        signature.bind(*arguments)
    except TypeError:
        return False
    return True


def _first_two(function: Callable[..., Any]) -> list[inspect.Parameter]:
    try:
        found = inspect.signature(function).parameters.values()
    except TypeError, ValueError:
        return []
    return [one for one in found if one.kind <= one.POSITIONAL_OR_KEYWORD][:2]
