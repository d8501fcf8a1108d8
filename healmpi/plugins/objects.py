"""Lets options name Python objects: classes of a notebook, lambdas, `functools.partial`.

    with offered("model.factory", Net) as text:
        ...  # `finding.find("model.factory", text)` returns Net

An object that can be imported from a file is named "module:Name", as on the command line. Any other
is named "python:Name@1a2b3c4d", after its digest, so different code makes a different configuration.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from types import FunctionType
from typing import Any, NamedTuple

from healmpi.plugins.digests import codes_in, digest_of, is_installed
from healmpi.settings import UsageError


class Offer(NamedTuple):
    """An object, the text that names it, and its SHA-256; '': that of its file applies."""

    text: str
    value: Any
    sha256: str


_OFFERS: list[Offer] = []


@contextlib.contextmanager
def offered(option: str, value: Any, digest: str = "") -> Iterator[str]:
    """Context manager: yield a text under which options find a class or other callable.

    - option: the option that will hold the text, for error messages
    - value: the object; a string is yielded as it is
    - digest: a SHA-256 in hexadecimal that identifies the object; '': it is computed

    Raises UsageError.
    """
    if isinstance(value, str):
        yield value
        return
    _check(option, value)
    text = "" if digest else _importable_name(value)
    if not text:
        digest = digest or digest_of(value)
        text = f"python:{_name(value)}@{digest[:8]}"
    offer = Offer(text, value, digest)
    _OFFERS.append(offer)
    try:
        yield text
    finally:
        _OFFERS[:] = [one for one in _OFFERS if one is not offer]


def offer_of(text: str) -> Offer | None:
    """The object that is offered under a text; None if there is none."""
    return next((one for one in reversed(_OFFERS) if one.text == text), None)


def is_of_session(text: object) -> bool:
    """Whether a text names an object that exists only in the Python session that offered it."""
    return isinstance(text, str) and re.fullmatch(r"python:\w+@[0-9a-f]{8}", text) is not None


def _check(option: str, value: Any) -> None:
    torch, name = sys.modules.get("torch"), type(value).__name__
    if torch and isinstance(value, torch.nn.Module) and option.startswith("model"):
        allowed = (
            "this is a module that is built already, but healmpi builds its own from the seed of "
            f"the run; pass its class, or a function such as `lambda: {name}(...)`"
        )
        raise UsageError(option, f"{name}(...)", allowed)
    if not callable(value):
        raise UsageError(option, f"{name}(...)", "expected a class or function, not an instance")


def _name(value: Any) -> str:
    while isinstance(value, functools.partial):
        value = value.func
    return re.sub(r"\W", "", str(getattr(value, "__name__", type(value).__name__))) or "object"


def _importable_name(value: Any) -> str:
    """The "module:Name" under which another process would find the same code; '' if none."""
    name, home = getattr(value, "__name__", ""), getattr(value, "__module__", None) or ""
    module = sys.modules.get(home)
    file = Path(getattr(module, "__file__", None) or "")
    if home == "__main__" or getattr(module, name, None) is not value or not file.is_file():
        return ""
    if is_installed(home):
        return f"{home}:{name}"
    is_imported = getattr(module, "__spec__", None) is not None and file.suffix == ".py"
    return f"{home}:{name}" if is_imported and _is_current(vars(module), file) else ""


def _is_current(space: dict[str, Any], file: Path) -> bool:
    """Whether the functions of a module are those in its file, which may have been edited since."""
    try:
        written = set(codes_in(compile(file.read_bytes(), str(file), "exec", dont_inherit=True)))
    except (SyntaxError, ValueError):
        return False
    classes = [one for one in space.values() if isinstance(one, type)]
    members = [*space.values(), *(one for kind in classes for one in vars(kind).values())]
    functions = [inspect.unwrap(one) for one in members if isinstance(one, FunctionType)]
    codes = [one.__code__ for one in functions if isinstance(one, FunctionType)]
    return all(code in written for code in codes if code.co_filename == str(file))
