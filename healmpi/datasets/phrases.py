"""Pieces of the sentences that describe data."""

from __future__ import annotations

from collections.abc import Sequence


def first_of(names: Sequence[str], most: int = 5) -> str:
    """The first few names, as in 'a, b and 3 more'."""
    shown = ", ".join(names[:most])
    return f"{shown} and {len(names) - most} more" if len(names) > most else shown


def left_out(names: Sequence[str]) -> str:
    """The phrase that lists what is not used; '' if everything is."""
    return f"left out: {', '.join(names)}" if names else ""
