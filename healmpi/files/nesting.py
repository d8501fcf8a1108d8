"""Reads TOML and JSON up to a stated depth, and TOML up to a stated size.

The parsers, and code that copies or prints what they return, call themselves for each level. On a
deep file Python would end with a traceback, and pyarrow would crash. This module imports nothing of
healmpi.
"""

from __future__ import annotations

import itertools
import json
import re
import tomllib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from importlib.resources.abc import Traversable
    from pathlib import Path

DEEPEST = 100
"""Largest number of lists and tables inside each other. The outermost one counts."""

LARGEST_TOML_BYTES = 4_000_000
"""The parser takes a few seconds for so much. A larger file has probably been named by mistake."""

_NAME = r"""[A-Za-z0-9_-]++|"(?:[^"\\\n]|\\.)*+"?|'[^'\n]*+'?"""
"""A part of a dotted name in TOML. Short strings look the same."""

_DOTTED = rf"(?:{_NAME})(?:[ \t]*+\.[ \t]*+(?:{_NAME}))*+"

_NO_NAME = r'''#.*+|"""(?:[^"\\]|\\[\s\S]|"(?!""))*+"*+|''' + r"'''(?:[^']|'(?!''))*+'*+"
"""A comment, or a string of several lines."""

_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
"""Turns a bracket into its change of the depth, as a signed byte."""

_NO_STRUCTURE = bytes(byte for byte in range(256) if byte not in b'[{]}"\n')


class TooDeep(ValueError):
    """Lists or tables are nested more than DEEPEST levels deep."""

    def __str__(self) -> str:
        return f"lists and tables are nested more than {DEEPEST} levels deep"


class TooLarge(ValueError):
    """A TOML file has more than LARGEST_TOML_BYTES."""

    def __str__(self) -> str:
        return f"expected a TOML file of at most {LARGEST_TOML_BYTES / 1e6:g} MB"


def toml_bytes(path: Path | Traversable) -> bytes:
    """The content of a TOML file, which may be a pipe. Raises OSError and TooLarge."""
    with path.open("rb") as file:
        content = file.read(LARGEST_TOML_BYTES + 1)
    if len(content) > LARGEST_TOML_BYTES:
        raise TooLarge
    return content


def parse_toml(text: str) -> dict[str, Any]:
    """Like `tomllib.loads`. Raises ValueError, which may be TooDeep."""
    _check_dotted_names(text)
    try:
        table = tomllib.loads(text)
    except RecursionError:
        raise TooDeep from None
    _check_depth(table)
    return table


def _check_dotted_names(text: str) -> None:
    """Raise TooDeep for a name of too many parts. The parser's cost grows with their square."""
    if all(line.count(".") < DEEPEST for line in text.split("\n")):
        return
    for name in re.findall(f"{_NO_NAME}|({_DOTTED})", text):
        if name.count(".") >= DEEPEST and len(re.findall(_NAME, name)) > DEEPEST:
            raise TooDeep


def _check_depth(table: dict[str, Any]) -> None:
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
