"""How new the other members' copies of the common model are, for a member that is about to leave.

That its hubs have averaged its steps is not enough: it may be one of them itself, and the copy that
a member saves follows the hubs a little later. So it asks for their versions. Times are ticks.
"""

import contextlib
import operator
from collections.abc import Callable, Sequence

from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.transport.clock import TICKS_IN_S

REQUEST_INTERVAL_TICKS = TICKS_IN_S // 10
"""Time between two questions."""

MOST_ASKED = 8


class ReplicaVersions:
    """Collects the versions that others hold. ask: sends the question to these members, now."""

    def __init__(self, ask: Callable[[list[Contact], int], None]):
        self._ask = ask
        self._next_question = 0
        self._first: dict[int, list[int]] = {}  # versions, by the id of a member
        self._latest: dict[int, list[int]] = {}

    def ask(self, live: Sequence[Contact], now: int) -> None:
        if now >= self._next_question:
            self._next_question = now + REQUEST_INTERVAL_TICKS
            self._ask(_asked(live), now)

    def hear(self, sender: Contact, text: str) -> None:
        with contextlib.suppress(ValueError):  # the sender is faulty
            versions = [*map(int, text.split())]
            self._first.setdefault(sender.id, versions)
            self._latest[sender.id] = versions

    def have(self, versions: list[int], live: Sequence[Contact]) -> bool:
        """Whether any member has these versions, and each one without a loop does."""
        holders = {node for node, held in self._latest.items() if _covers(held, versions)}
        without_loop = {contact.id for contact in _asked(live) if contact.has_finished}
        return bool(holders) and holders >= without_loop

    def have_nothing_beyond(self, versions: list[int], live: Sequence[Contact]) -> bool:
        """Whether these versions have all that the others had when they first answered."""
        firsts = (self._first.get(contact.id) for contact in _asked(live))
        return all(first is not None and _covers(versions, first) for first in firsts)


def _asked(live: Sequence[Contact]) -> list[Contact]:
    return sorted(live, key=lambda contact: not contact.has_finished)[:MOST_ASKED]


def _covers(held: list[int], wanted: list[int]) -> bool:
    """Whether each fragment is new enough. A list of another length is from a faulty member."""
    return len(held) == len(wanted) and all(map(operator.ge, held, wanted, strict=True))
