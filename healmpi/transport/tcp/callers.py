"""The way back to processes that do not listen. It is the connection that they have opened.

Such a *caller* has a connection for each lane, which ZeroMQ knows by its *route*.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import zmq

from healmpi.transport.tcp.borrowed import has_fallen_silent, hearing


class Callers:
    """inbox: the ROUTER that they connect to, before it is bound."""

    def __init__(self, inbox: zmq.Socket):
        self._inbox = inbox
        inbox.router_mandatory = True
        inbox.router_handover = True  # a new connection replaces one whose end has gone unnoticed
        self._files: dict[str, int] = {}  # the descriptors over which they were last heard
        self._routes: dict[str, dict[int, bytes]] = {}  # by name and lane
        self._heard: set[str] = set()  # they have not been forgotten since
        self._watched: set[str] = set()  # they have been sent to, and not forgotten since
        self._news: dict[str, bool] = {}

    def hear(self, name: str, lane: int, route: bytes, file: int) -> None:
        """Note over which connection a message has come."""
        self._heard.add(name)
        self._files[name] = file
        self._routes.setdefault(name, {})[lane] = route

    def send(self, name: str, frames: Sequence[Any], lane: int) -> None:
        """The first lane stands in for one that is not connected yet."""
        if name not in self._heard:
            return
        routes = filter(None, map(self._routes[name].get, (lane, 0)))
        if not any(self.has_sent(route, frames) for route in routes):
            self._lose(name)
        elif name not in self._watched:
            self._watched.add(name)
            self._news[name] = True

    def has_sent(self, route: bytes, frames: Sequence[Any]) -> bool:
        """Queue frames on any connection. Returns whether that is open."""
        try:
            self._inbox.send_multipart([route, *frames], zmq.NOBLOCK, copy=False)
        except zmq.ZMQError as error:
            if error.errno not in (zmq.EHOSTUNREACH, zmq.EAGAIN):
                raise
            return False
        return True

    def drop_route(self, name: str, route: bytes) -> None:
        """Count a caller as lost if it is answered on this connection."""
        if route in self._routes.get(name, {}).values():
            self._lose(name)

    def _lose(self, name: str) -> None:
        self._heard.discard(name)
        self._files.pop(name, None)
        self._routes.pop(name, None)
        if name in self._watched:
            self._watched.remove(name)
            self._news[name] = False

    def forget(self, name: str) -> None:
        """Only the caller can close its connections. Nothing is sent until it is heard again."""
        self._heard.discard(name)
        self._watched.discard(name)
        self._news.pop(name, None)

    def drop_silent(self, patience_s: float) -> None:
        for name, file in [*self._files.items()]:
            if hearing(file) is None or has_fallen_silent(file, patience_s):
                self._lose(name)

    def changes(self) -> Iterator[tuple[str, bool]]:
        """Callers that have been sent to, and whether they are connected now."""
        while self._news:
            yield self._news.popitem()
