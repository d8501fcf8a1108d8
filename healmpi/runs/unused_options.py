"""Refuses options that a custom rule never uses, since its results would carry their names.

What a rule uses is read from the compiled code of its methods, and of all that they refer to.
"""

from __future__ import annotations

import dis
import functools
import inspect
import sys
from collections.abc import Iterator
from dataclasses import fields
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any

from healmpi.algorithms.heal.roles import Part
from healmpi.algorithms.participation import OPTION as PARTICIPATION
from healmpi.config.catalogue import ALGORITHMS, RULES
from healmpi.config.configuration import Config
from healmpi.node import Rule
from healmpi.settings import UsageError, field_names

NEEDED = {
    "average": ("self.average", {"average", "EnterGroup"}),
    "hub_average": ("self.average.among_hubs or EnterGroup", {"among_hubs", "EnterGroup"}),
    "client_average": ("self.average.at_clients", {"at_clients"}),
    PARTICIPATION: ("self.takes_part", {"takes_part", "_participants", "draw", PARTICIPATION}),
}
"""For each option: what a rule must use, in words, and the names that show such a use."""

LIBRARIES = {"healmpi", "numpy", "torch", *sys.stdlib_module_names}
"""Packages whose functions do not use a rule's attributes for it."""

LOADS = ("LOAD_ATTR", "LOAD_METHOD", "LOAD_SUPER_ATTR", "LOAD_GLOBAL", "LOAD_CONST")

UNKNOWN = "any name"
"""Stands for the names of code that cannot be read before it runs."""


def check_all(config: Config) -> None:
    """Like `check_general`, and refuse the options of shipped rules too.

    A suite does not do this, since it may set them for all of its algorithms.
    """
    check_general(config)
    choice, section = config.chosen.choices["rule"], config.rule
    if not choice.own:
        return
    shipped = {name for rule in RULES.values() for name in field_names(rule.Settings)}
    # The user has not set the options of an algorithm.
    for algorithm in ALGORITHMS.values():
        options = algorithm.options.get("rule", {})
        if all(getattr(section, name) == value for name, value in options.items()):
            shipped -= options.keys()
    for item in fields(section):
        if item.name in shipped and getattr(section, item.name) != item.default:
            why = f"it has no effect on {choice.label}, whose options belong in rule.options"
            raise section.refusal(item.name, f"expected {item.default!r}, since {why}")


def check_general(config: Config) -> None:
    """Raise UsageError if an average or `participation` is set that the custom rule never uses."""
    chosen, section = config.chosen, config.rule
    choice = chosen.choices["rule"]
    if not choice.own:
        return
    used, defaults = _names_of(chosen.rule), type(section)()
    for name, (what, signs) in NEEDED.items():
        option, value = f"rule.{name}", getattr(section, name)
        if name == PARTICIPATION:
            option, value = f"rule.options.{name}", chosen.participation
        if value != getattr(defaults, name) and used.isdisjoint({*signs, UNKNOWN}):
            why = f"it has no effect, since {choice.label} never uses {what}"
            raise UsageError(option, value, f"{why}; expected {getattr(defaults, name)!r}")


def _names_of(rule: type[Rule]) -> set[str]:
    """The attributes, globals and strings in the code that a rule may run."""
    names: set[str] = set()
    # The members of the rule's classes are known, although methods refer to these for `super()`.
    seen: dict[int, Any] = {id(kind): kind for kind in rule.__mro__}
    waiting = list(_members(rule))
    while waiting:
        one = waiting.pop()
        if id(one) in seen:
            continue
        seen[id(one)] = one
        if isinstance(one, FunctionType):
            names.update(_names_in(one.__code__, one.__globals__))
        waiting += _referred_to(one)
    return names


def _members(rule: type) -> Iterator[Any]:
    """The methods and class attributes of a rule, without those that a subclass has replaced.

    Those of HEAL's client and hub are among them.
    """
    replaced = {"most_averaged", "Settings"}
    for kind in rule.__mro__:
        for name, member in vars(kind).items() if kind not in Rule.__mro__ else ():
            if name in replaced:
                continue
            if isinstance(member, type) and issubclass(member, Part):
                replaced.add(name)
                yield from _members(member)
            else:
                yield member
                code = getattr(inspect.unwrap(member), "__code__", None)
                if code is not None and {name, "super"}.isdisjoint(_mentioned(code)):
                    replaced.add(name)


def _referred_to(one: Any) -> list[Any]:
    """The objects through which code can reach other code."""
    if isinstance(one, FunctionType):
        found = [cell.cell_contents for cell in one.__closure__ or () if cell != CellType()]
        if _is_custom(one.__module__):
            found += _named(one.__globals__, _mentioned(one.__code__), set())
        return [*found, *(one.__defaults__ or ())]
    if isinstance(one, type):
        kinds = [kind for kind in one.__mro__ if _is_custom(kind.__module__)]
        return [member for kind in kinds for member in vars(kind).values()]
    if isinstance(one, dict | list | tuple):
        return list(one.values() if isinstance(one, dict) else one)
    if isinstance(one, classmethod | staticmethod):
        return [one.__func__]
    if isinstance(one, property):
        return [one.fget]
    if isinstance(one, functools.partial | functools.partialmethod | functools.cached_property):
        return [one.func]
    return [type(one)]


def _named(space: dict[str, Any], names: set[str], visited: set[str]) -> Iterator[Any]:
    """What these names refer to in a module, and in the custom modules among them."""
    for value in (space[name] for name in names & space.keys()):
        if not isinstance(value, ModuleType):
            yield value
        elif _is_custom(value.__name__) and value.__name__ not in visited:
            visited.add(value.__name__)
            yield from _named(vars(value), names, visited)


def _is_custom(module: str | None) -> bool:
    return (module or "").partition(".")[0] not in LIBRARIES


def _mentioned(code: CodeType) -> set[str]:
    inner = [one for one in code.co_consts if isinstance(one, CodeType)]
    return set(code.co_names).union(*map(_mentioned, inner))


def _names_in(code: CodeType, space: dict[str, Any]) -> Iterator[str]:
    """The names and strings that code loads, without `numpy.average` and `average.combine`."""
    steps = [one for one in dis.get_instructions(code) if one.opname != "EXTENDED_ARG"]
    for before, step, after in zip(steps, steps[1:], steps[2:], strict=False):
        owner = space.get(before.argval) if before.opname == "LOAD_GLOBAL" else None
        if step.opname == "IMPORT_NAME" and _is_custom(step.argval):
            yield UNKNOWN
        elif step.opname in LOADS and isinstance(step.argval, str):
            of_numpy = isinstance(owner, ModuleType) and owner.__name__ == "numpy"
            if not of_numpy and after.argval not in ("combine", "takes"):
                yield step.argval
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _names_in(inner, space)
