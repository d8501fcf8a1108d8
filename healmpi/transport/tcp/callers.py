"""The way back to processes that do not listen. It is the connection that they have opened.

Such a *caller* gives each of its connections a route: its name, and a byte for the lane.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import zmq

from healmpi.transport.tcp.borrowed import has_fallen_silent, hearing


def route_of(name: str, lane: int) -> bytes:
    return name.encode("latin-1") + bytes([lane])


class Callers:
    """inbox: the ROUTER that they connect to, before it is bound."""

    def __init__(self, inbox: zmq.Socket):
        self._inbox = inbox
        inbox.router_mandatory = True
        inbox.router_handover = True  # a new connection replaces one whose end has gone unnoticed
        self._files: dict[str, int] = {}  # the descriptors over which they were last heard
        self._watched: set[str] = set()  # they have been sent to, and not forgotten since
        self._news: dict[str, bool] = {}

    def hear(self, route: bytes, frame: zmq.Frame) -> None:
        """Note the first frame of a message."""
        if route[0]:  # the routes that ZeroMQ makes up begin with a zero
            self._files[route[:-1].decode("latin-1")] = int(frame.get(zmq.SRCFD))

    def send(self, name: str, frames: Sequence[Any], lane: int) -> None:
        """The first lane stands in for one that is not connected yet."""
        if name not in self._files:
            return
        if not any(self._has_sent(route_of(name, way), frames) for way in (lane, 0)):
            self._lose(name)
        elif name not in self._watched:
            self._watched.add(name)
            self._news[name] = True

    def _has_sent(self, route: bytes, frames: Sequence[Any]) -> bool:
        try:
            self._inbox.send_multipart([route, *frames], zmq.NOBLOCK, copy=False)
        except zmq.ZMQError as error:
            if error.errno not in (zmq.EHOSTUNREACH, zmq.EAGAIN):
                raise
            return False
        return True

    def _lose(self, name: str) -> None:
        del self._files[name]
        if name in self._watched:
            self._watched.remove(name)
            self._news[name] = False

    def forget(self, name: str) -> None:
        """Only the caller can close its connections. Nothing is sent until it is heard again."""
        self._files.pop(name, None)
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
