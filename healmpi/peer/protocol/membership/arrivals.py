"""Which other peers have arrived, left or been lost. Each of these events is a line in the log."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from healmpi.peer.protocol.membership.peer_table import Contact

LOG = logging.getLogger("healmpi.peer")


class ArrivalLog:
    """lost: address -> the tick in which a peer was lost that had not finished."""

    def __init__(self) -> None:
        self._present: set[str] = set()
        self.lost: dict[str, int] = {}

    def note_arrivals(self, live: Sequence[str]) -> None:
        """live: the addresses of all live peers."""
        for address in sorted({*live} - self._present):
            self._present.add(address)
            self.lost.pop(address, None)
            LOG.info("the peer at %s has arrived; this one knows %d", address, len(live))

    def note_departure(self, now: int, contact: Contact, has_left: bool) -> None:
        """has_left: whether it has said goodbye."""
        if has_left:  # its goodbye can come after the end of the connection
            self.lost.pop(contact.address, None)
        if contact.address not in self._present:
            return
        self._present.remove(contact.address)
        LOG.info("the peer at %s %s", contact.address, "has left" if has_left else "is lost")
        if not (has_left or contact.has_finished):
            self.lost[contact.address] = now
