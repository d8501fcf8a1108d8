"""Host names that may be unknown at first, or move. A thread looks them up, so nobody waits."""

import threading
import time
from collections.abc import Iterable

from healmpi.transport.tcp.address import Address

PAUSE_S = 1.0
"""Least time between two searches."""

MOST_NAMES = 4096


class Names:
    """first: addresses that are looked up at once."""

    def __init__(self, first: Iterable[Address]):
        self._places: dict[Address, Address] = {}
        self._doubted: set[Address] = set()
        self._thread: threading.Thread | None = None
        self._look_up(first)

    def place_of(self, written: Address) -> Address | None:
        """The address in numbers, as last found."""
        return self._places.get(written, written if written.is_in_numbers else None)

    def doubt(self, written: Address) -> None:
        """Have `renew` look it up again."""
        if not written.is_in_numbers and len(self._doubted) < MOST_NAMES:
            self._doubted.add(written)

    def renew(self) -> None:
        is_busy = self._thread is not None and self._thread.is_alive()
        if not self._doubted or is_busy or time.monotonic() < self._next_search:
            return
        self._thread = threading.Thread(
            target=self._look_up, args=(self._doubted,), name="names", daemon=True
        )
        self._doubted = set()
        self._thread.start()

    def _look_up(self, addresses: Iterable[Address]) -> None:
        for written in addresses:
            has_room = written in self._places or len(self._places) < MOST_NAMES
            if has_room and (place := written.resolved()):
                self._places[written] = place
        self._next_search = time.monotonic() + PAUSE_S
