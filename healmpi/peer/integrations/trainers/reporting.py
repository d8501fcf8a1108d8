"""Passes a trainer's figures on to the peer's log."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from typing import Any

from healmpi.settings import UsageError


def record_figures(record: Callable[..., None], figures: Mapping[Any, Any]) -> None:
    """Give `Peer.record` those that it takes. Trainers also log texts, tables and long names."""
    for name, value in figures.items():
        with contextlib.suppress(UsageError):
            record(**{str(name): value})
