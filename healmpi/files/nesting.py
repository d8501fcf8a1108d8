"""Reads TOML and JSON up to a stated depth.

The parsers, and code that copies or prints what they return, call themselves for each level. On a
deep file Python would end with a traceback, and pyarrow would crash. This module imports nothing of
healmpi.
"""

from __future__ import annotations

import itertools
import json
import re
import tomllib
from typing import Any

DEEPEST = 100
"""Largest number of lists and tables inside each other. The outermost one counts."""

_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
"""Turns a bracket into its change of the depth, as a signed byte."""

_NO_STRUCTURE = bytes(byte for byte in range(256) if byte not in b'[{]}"\n')


class TooDeep(ValueError):
    """Lists or tables are nested more than DEEPEST levels deep."""

    def __str__(self) -> str:
        return f"lists and tables are nested more than {DEEPEST} levels deep"


def parse_toml(text: str) -> dict[str, Any]:
    """Like `tomllib.loads`. Raises ValueError, which may be TooDeep."""
    try:
        table = tomllib.loads(text)
    except RecursionError:
        raise TooDeep from None
    check_depth(table)
    return table


def check_depth(table: dict[str, Any]) -> None:
    """Raise TooDeep for a table that is nested too deeply. Dotted names nest without brackets."""
    level: list[Any] = [table]
    for _ in range(DEEPEST):
        contents = (outer.values() if isinstance(outer, dict) else outer for outer in level)
        level = [value for value in itertools.chain(*contents) if isinstance(value, dict | list)]
        if not level:
            return
    raise TooDeep


def parse_json(text: str | bytes) -> Any:
    """Like `json.loads`. Raises ValueError, which may be TooDeep."""
    if isinstance(text, bytes) and not (encoding := json.detect_encoding(text)).startswith("utf-8"):
        text = text.decode(encoding)
    if is_too_deep(text if isinstance(text, bytes) else text.encode(errors="replace")):
        raise TooDeep
    return json.loads(text)


def is_too_deep(content: bytes) -> bool:
    """Whether JSON or JSON Lines in UTF-8 are nested too deeply. They are not parsed."""
    if content.count(b"[") + content.count(b"{") <= DEEPEST:
        return False
    unescaped = content.replace(b"\\\\", b"").replace(b'\\"', b"")
    # Most strings have no brackets, and vanish much faster this way than by the pattern.
    structure = unescaped.translate(_STEPS, _NO_STRUCTURE).replace(b'""', b"")
    steps = re.sub(rb'"[^"\n]*"?', b"", structure).replace(b"\n", b"")
    return max(itertools.accumulate(memoryview(steps).cast("b")), default=0) > DEEPEST
