"""Which messages from the network a node can handle. Nodes themselves rely on their senders.

This keeps a peer alive if another one is faulty. It is no defence against one that lies.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np

from healmpi.algorithms.heal_fast import notes
from healmpi.algorithms.heal_fast.notes import GLOBAL_SLICE, NOTE, SLICE, Receipt
from healmpi.algorithms.heal_fast.probes import ECHO, PIECE
from healmpi.messages import LOST, Kind
from healmpi.overlay.roster.leader import Roster
from healmpi.overlay.roster.node import CLAIM, INTRODUCTION, PULSE, ROSTER

COUNTS = range(2**31)
"""The numbers that a node can pass on as ids."""


def _has_ids(payload: Any, count: int) -> bool:
    return payload is not None and len(payload) == count and min(payload) >= 0


def _is_slice(payload: Any, number: int) -> bool:
    return payload is not None and len(payload) > 0 and number >= 0


def _is_note(payload: Any, number: int) -> bool:
    if payload is None or len(payload) < 3:
        return False
    start, stop, version = payload[:3]
    if not (0 <= start < stop and notes.LACKING <= version <= notes.LAST_VERSION):
        return False
    if number in (notes.REQUEST, notes.FETCH, notes.UNPACK):
        return len(payload) == 4 and notes.State(*payload[2:]).behind >= 0
    is_whole = len(payload) >= notes.HEAD and (len(payload) - notes.HEAD) % notes.ROW == 0
    return number in COUNTS and is_whole and min(payload) >= 0 and _is_receipt(Receipt.of(payload))


def _is_receipt(receipt: Receipt) -> bool:
    """Whether the rows of each client follow each other, and cover the slice."""
    if receipt.parts > receipt.clients or receipt.version < notes.FIRST_VERSION:
        return False
    rows = receipt.rows
    seen: set[int] = set()
    end = receipt.stop
    for offset in range(0, len(rows), notes.ROW):
        client, start, stop = rows[offset : offset + 3]
        begins = end == receipt.stop and start == receipt.start and client not in seen
        continues = offset > 0 and start == end and client == rows[offset - notes.ROW]
        if not ((begins or continues) and start < stop <= receipt.stop):
            return False
        seen.add(client)
        end = stop
    return end == receipt.stop


def _is_roster(payload: Any, number: int) -> bool:
    if payload is None or len(payload) < len(Roster().as_ids()) or min(payload) < 0:
        return False
    roster = Roster.of(payload)
    has_share_for_each_hub = len({*roster.hubs}) == len(roster.hubs) == len(roster.shares)
    return number in COUNTS and has_share_for_each_hub and all(roster.shares)


CHECKS: dict[str, Callable[[Any, int], bool]] = {
    SLICE.name: _is_slice,
    GLOBAL_SLICE.name: _is_slice,
    NOTE.name: _is_note,
    PIECE.name: lambda payload, number: _is_slice(payload, number) and number in COUNTS,
    ECHO.name: lambda payload, _: _has_ids(payload, 2) and payload[0] > 0,
    CLAIM.name: lambda payload, _: _has_ids(payload, 2),
    PULSE.name: lambda payload, _: _has_ids(payload, 4),
    INTRODUCTION.name: lambda payload, _: _has_ids(payload, 1),
    ROSTER.name: _is_roster,
}
"""By the name of a kind: whether a payload and a number are possible."""


def is_sound(kind: Kind, payload: Any, number: int) -> bool:
    """Whether a message of this kind can have this payload and number."""
    if payload is LOST:
        return False
    is_vector = type(payload) is np.ndarray
    if payload is not None and is_vector != kind.carries_model:
        return False
    return kind.name not in CHECKS or CHECKS[kind.name](payload, number)
