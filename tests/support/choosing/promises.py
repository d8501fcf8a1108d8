"""Reads which tests tests/promises.md names."""

from __future__ import annotations

import re
from pathlib import Path

FILE = "tests/promises.md"


def promised_tests(root: Path) -> set[tuple[str, str]]:
    """The names of their files and functions."""
    named = re.findall(r"`(\w+)::(\w+)`", (root / FILE).read_text(encoding="utf-8"))
    return {(f"test_{file}.py", f"test_{function}") for file, function in named}
