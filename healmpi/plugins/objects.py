"""Lets options name Python objects: classes of a notebook, lambdas, `functools.partial`.

    with offered("model.factory", Net) as text:
        ...  # `finding.find("model.factory", text)` returns Net

An object that can be imported from a file is named "module:Name", as on the command line. Any other
is named "python:Name@1a2b3c4d", after its digest, so different code makes a different configuration.
"""

import ast
import contextlib
import functools
import inspect
import re
import sys
from collections import Counter
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import FunctionType
from typing import Any, NamedTuple

from healmpi.plugins import model_arguments
from healmpi.plugins.digests import codes_in, digest_of, is_installed, late_imports
from healmpi.settings import UsageError


class Offer(NamedTuple):
    """An object, and the text that names it.

    - sha256: its digest; '': that of its file applies
    - imports: the modules that an object with a digest imports when it is called
    """

    text: str
    value: Any
    sha256: str
    imports: tuple[str, ...]


_OFFERS: list[Offer] = []

_LITERALS = (bool, int, float, str, tuple, list, dict)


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
    # Under its name on the command line, an ambiguous model would get arguments.
    is_ambiguous = option == "model.factory" and model_arguments.is_ambiguous(value)
    text = "" if digest or is_ambiguous else _importable_name(value)
    imports = () if text or digest else late_imports(value)
    if not text:
        digest = digest or digest_of(value)
        text = f"python:{_name(value)}@{digest[:8]}"
    offer = Offer(text, value, digest, imports)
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


def why_missing(text: str) -> str:
    """Why nothing is offered under a text of a session, and what to do, for an error message."""
    name = text.partition("@")[0]
    if any(one.text.startswith(f"{name}@") for one in _OFFERS):
        return (
            f"the {name.partition(':')[2]} that you passed is not that of the run; its code or a "
            "value that it uses has changed, or the version of Python"
        )
    return (
        "this object lived in a Python session, and no file holds it; pass it again in Python "
        "(docs/python.md), or put it into a file and repeat the run with 'file.py:Name'"
    )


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
    return f"{home}:{name}" if is_imported and is_current(vars(module), file) else ""


def is_current(space: dict[str, Any], file: Path) -> bool:
    """Whether a module has the functions and constants of its file.

    The file may have been edited since it was imported, or the session may have set one of them.
    """
    try:
        tree = ast.parse(file.read_bytes())
        written = set(codes_in(compile(tree, str(file), "exec", dont_inherit=True)))
    except SyntaxError, ValueError:
        return False
    classes = [one for one in space.values() if isinstance(one, type)]
    members = [*space.values(), *(one for kind in classes for one in vars(kind).values())]
    functions = [inspect.unwrap(one) for one in members if isinstance(one, FunctionType)]
    return _has_constants(space, tree.body) and all(
        one.__code__ in written
        for one in functions
        if isinstance(one, FunctionType)
        if one.__code__.co_filename == str(file) or one.__module__ == "__main__"
    )


def _has_constants(space: Mapping[str, Any], body: list[ast.stmt]) -> bool:
    """Whether the names that a module or class sets once, to a literal, still have that value."""
    names = (one for part in body for one in ast.walk(part) if isinstance(one, ast.Name))
    stores = Counter(one.id for one in names if isinstance(one.ctx, ast.Store))
    for part in body:
        match part:
            case ast.ClassDef(name=name) if isinstance(space.get(name), type):
                if not _has_constants(vars(space[name]), part.body):
                    return False
            case (
                ast.Assign(targets=[ast.Name(id=name)], value=value)
                | ast.AnnAssign(target=ast.Name(id=name), value=ast.expr() as value)
            ) if stores[name] == 1 and type(space.get(name)) in _LITERALS:
                with contextlib.suppress(ValueError, TypeError):  # it is no literal
                    if ast.literal_eval(value) != space.get(name):
                        return False
    return True
