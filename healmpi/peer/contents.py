"""Which messages from the network a node can handle. Nodes themselves rely on their senders.

This keeps a peer alive if another one is faulty. It is no defence against one that lies.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np

from healmpi.algorithms.heal_fast.hub import GLOBAL_SLICE, SLICE
from healmpi.algorithms.heal_fast.probes import ECHO, PIECE
from healmpi.messages import LOST, Kind
from healmpi.overlay.roster.leader import Roster
from healmpi.overlay.roster.node import CLAIM, INTRODUCTION, PULSE, ROSTER

COUNTS = range(2**31)
"""The numbers that a node can pass on as ids."""


def _has_ids(payload: Any, count: int) -> bool:
    return payload is not None and len(payload) == count and min(payload) >= 0


def _is_slice(payload: Any, number: int) -> bool:
    return payload is not None and len(payload) > 0 and 0 <= number < 2**62


def _is_roster(payload: Any, number: int) -> bool:
    if payload is None or len(payload) < len(Roster().as_ids()) or min(payload) < 0:
        return False
    *_, hubs, shares = Roster.of(payload)
    return number in COUNTS and len({*hubs}) == len(hubs) == len(shares) and all(shares)


CHECKS: dict[str, Callable[[Any, int], bool]] = {
    SLICE.name: _is_slice,
    GLOBAL_SLICE.name: _is_slice,
    PIECE.name: lambda payload, number: _is_slice(payload, number) and number in COUNTS,
    ECHO.name: lambda payload, _: _has_ids(payload, 2) and payload[0] > 0,
    CLAIM.name: lambda payload, _: _has_ids(payload, 2),
    PULSE.name: lambda payload, _: _has_ids(payload, 3),
    INTRODUCTION.name: lambda payload, _: _has_ids(payload, 1),
    ROSTER.name: _is_roster,
}
"""By the name of a kind: whether a payload and a number are possible."""


def is_sound(kind: Kind, payload: Any, number: int) -> bool:
    """Whether a message of this kind can have this payload and number."""
    if payload is not None and (
        payload is LOST or (type(payload) is np.ndarray) != kind.carries_model
    ):
        return False
    return kind.name not in CHECKS or CHECKS[kind.name](payload, number)
