"""What the protocol may ask about the user's model, which it never touches itself."""

import math
from collections.abc import Callable, Mapping
from typing import NamedTuple

from healmpi.peer.protocol.description import differences
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.protocol.schema import Schema
from healmpi.transport.clock import TICKS_IN_S

FOUND_AFTER_TICKS = 2 * TICKS_IN_S
"""How long a member that may found a team waits for an answer of its seeds."""

FIRST_HAS_ENDED = "the script of the team's first peer has ended, so there is no team to join"

LABELS_NAME = "the digest of the numbered labels in the model's config"
"""It goes with the digests of the frozen parameters, which count only where both sides have them."""


class ModelInfo(NamedTuple):
    """Describes a member's own model.

    - has_momentum: whether an outer momentum goes with the model
    - is_counted: whether the user or a checkpoint has said how many steps the model has had
    - found_after: the ticks after which a trained model founds a team, although `join` forbids it
    - min_peers, gather_ticks: for how many peers its loop waits before it begins, and how long
    - most_peers, has_first_ended: what a launcher knows of the peers that will not come
    - is_new: it has yet to show that it has the team's key, so seeds that refuse it are an error
    - configs: as in Snapshot
    - room_bytes: the largest carried state (snapshot.py) that fits into memory
    - frozen_digests: returns the digests of the frozen parameters and of the labels, by name
    - carried, carried_digests: return the carried state, and the digests of its tensors
    """

    layout: Layout
    schema: Schema
    has_momentum: bool
    is_counted: bool = True
    found_after: int = FOUND_AFTER_TICKS
    min_peers: int = 1
    gather_ticks: int = 0
    most_peers: Callable[[], float] = lambda: math.inf
    has_first_ended: Callable[[], bool] = bool
    is_new: bool = False
    configs: Mapping[str, str] = {}
    room_bytes: float = math.inf
    frozen_digests: Callable[[], Mapping[str, str]] = dict
    carried: Callable[[], bytes] = bytes
    carried_digests: Callable[[], Mapping[str, str]] = dict


def frozen_differences(own: Mapping[str, str], other: Mapping[str, str]) -> str:
    """What differs between frozen values, or ''. Those that a loop changes have no digest."""
    names = [name for name in own if name in other]
    ours = {name: own[name] for name in names}
    theirs = {name: other[name] for name in names}
    cure = "frozen values that are meant to differ belong in model.local"
    if ours.get(LABELS_NAME) != theirs.get(LABELS_NAME):
        cure = (
            "all peers and restarts need the same label2id and id2label, so make them from a sorted "
            "list of all labels, or list the head in model.local"
        )
    return "" if ours == theirs else f"{differences(ours, theirs)}; {cure}"
