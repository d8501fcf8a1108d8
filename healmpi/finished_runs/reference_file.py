"""Reads and writes files of reference results (docs/classes.md).

A file has one JSON value in each line: a head with the platforms, the runs, and the
SHA-256 of all lines before it.
"""

import hashlib
import json
import os
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from healmpi.files.nesting import parse_json
from healmpi.results.commit import PACKAGE
from healmpi.settings import UsageError
from healmpi.version import __version__

SHIPPED = PACKAGE / "suites" / "references.jsonl"

FORMAT = "healmpi-references 1"


class Reference(NamedTuple):
    """A reference result. The other fields are those of `reference_check.Run`.

    - name: FOLDER/EXPERIMENT, as its results file was called
    - figures: for each figure of merit its value, and the two ends of its interval
    """

    name: str
    configuration: str
    platform: dict[str, str]
    bits: dict[str, str]
    figures: dict[str, list[float]]


class Unusable(Exception):
    """A run is not valid, or a file is damaged. The text says why."""


def encoded(references: Sequence[Reference]) -> bytes:
    """The content of a file with these references."""
    platforms: list[dict[str, str]] = []
    for one in references:
        if one.platform not in platforms:
            platforms.append(one.platform)
    head = {"format": FORMAT, "healmpi": __version__, "platforms": platforms}
    runs = [one._asdict() | {"platform": platforms.index(one.platform)} for one in references]
    body = "".join(json.dumps(one, separators=(",", ":")) + "\n" for one in [head, *runs]).encode()
    return body + _last_line(body)


def _last_line(body: bytes) -> bytes:
    return f'{{"sha256":"{hashlib.sha256(body).hexdigest()}"}}\n'.encode()


def read(path: Path) -> list[Reference]:
    """Read a file of references. Raises UsageError and Unusable."""
    if not path.is_file() or not os.access(path, os.R_OK):
        raise UsageError("--reference", str(path), "expected a readable file that --write has made")
    content = path.read_bytes()
    body = content[: -len(_last_line(b""))]
    if content != body + _last_line(body):
        raise Unusable(f"{path} is damaged or has no references: its last line is not its SHA-256")
    try:
        head, *runs = map(parse_json, body.splitlines())
        if head["format"] == FORMAT:
            platforms = head["platforms"]
            return [Reference(**one | {"platform": platforms[one["platform"]]}) for one in runs]
    except ValueError, TypeError, LookupError:
        pass
    raise UsageError("--reference", str(path), f"expected the format {FORMAT!r}")
