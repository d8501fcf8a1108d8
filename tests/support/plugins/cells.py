"""Runs code as a notebook does: in a namespace called `__main__`, with no source to be read."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator, Mapping
from typing import Any

from healmpi.plugins.objects import offered

_NUMBERS = itertools.count(1)

IMPORTS = "import functools, torch\nimport numpy as np\nfrom torch import nn"


def session(*cells: str) -> dict[str, Any]:
    """Return the globals of a new session that has run these cells."""
    space = {"__name__": "__main__"}
    for code in (IMPORTS, *cells):
        run_cell(space, code)
    return space


def run_cell(space: dict[str, Any], code: str) -> None:
    exec(compile(code, f"<cell {next(_NUMBERS)}>", "exec", dont_inherit=True), space)


@contextlib.contextmanager
def naming(objects: Mapping[str, Any]) -> Iterator[list[str]]:
    """Context manager: yield the overrides that set these options to these objects."""
    with contextlib.ExitStack() as stack:
        yield [f"{name}={stack.enter_context(offered(name, one))}" for name, one in objects.items()]
