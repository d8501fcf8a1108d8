"""The way back to processes that do not listen. It is the connection that they have opened.

Such a *caller* has a connection for each lane.
"""

from collections.abc import Iterator, Sequence
from typing import Any

from healmpi.transport.tcp.borrowed import has_fallen_silent
from healmpi.transport.tcp.incoming import Incoming


class Callers:
    """Those of one process, by their names."""

    def __init__(self) -> None:
        self._latest: dict[str, Incoming] = {}  # over which they were last heard
        self._lanes: dict[str, dict[int, Incoming]] = {}
        self._heard: set[str] = set()  # they have not been forgotten since
        self._watched: set[str] = set()  # they have been sent to, and not forgotten since
        self._news: dict[str, bool] = {}

    def hear(self, name: str, lane: int, connection: Incoming) -> None:
        """Note over which connection a message has come."""
        self._heard.add(name)
        self._latest[name] = connection
        self._lanes.setdefault(name, {})[lane] = connection

    def send(self, name: str, frames: Sequence[Any], lane: int) -> None:
        """The first lane stands in for one that is not connected yet."""
        if name not in self._heard:
            return
        connections = filter(None, map(self._lanes[name].get, (lane, 0)))
        if not any(connection.send(frames) for connection in connections):
            self._lose(name)
        elif name not in self._watched:
            self._watched.add(name)
            self._news[name] = True

    def drop(self, connection: Incoming) -> None:
        """Count a caller as lost if it is answered on this connection."""
        if connection in self._lanes.get(connection.who, {}).values():
            self._lose(connection.who)

    def _lose(self, name: str) -> None:
        self._heard.discard(name)
        self._latest.pop(name, None)
        self._lanes.pop(name, None)
        if name in self._watched:
            self._watched.remove(name)
            self._news[name] = False

    def forget(self, name: str) -> None:
        """Only the caller can close its connections. Nothing is sent until it is heard again."""
        self._heard.discard(name)
        self._watched.discard(name)
        self._news.pop(name, None)

    def drop_silent(self, patience_s: float) -> None:
        for name, connection in [*self._latest.items()]:
            descriptor = None if connection.has_ended else connection.backlog.descriptor
            if descriptor is None or has_fallen_silent(descriptor.file, patience_s):
                self._lose(name)

    def changes(self) -> Iterator[tuple[str, bool]]:
        """Callers that have been sent to, and whether they are connected now."""
        while self._news:
            yield self._news.popitem()
