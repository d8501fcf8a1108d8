"""Keeps what a process records of its connections, until its access log takes that."""

import threading

from healmpi.transport.identity import Access, AccessEvent

MOST_OF_MEMBER = 1024
"""Further events of one kind and one member are dropped. So a flood hides nobody else's."""


class AccessEvents:
    """Any thread may use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._events: dict[tuple[Access, str], list[AccessEvent]] = {}

    def record(self, event: AccessEvent) -> None:
        with self._lock:
            alike = self._events.setdefault(event.subject, [])
            if len(alike) < MOST_OF_MEMBER:
                alike.append(event)

    def take(self) -> list[AccessEvent]:
        with self._lock:
            events = [event for alike in self._events.values() for event in alike]
            self._events.clear()
        return events
