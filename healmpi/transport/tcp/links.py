"""Carries messages between processes that share a key.

All connections are encrypted with CURVE. Both ends use the pair of keys that follows from the shared
secret, and accept no other. The route of a caller is its name, and a byte for the lane.
"""

from __future__ import annotations

import hmac
from typing import Any

import zmq
from zmq.utils import z85

from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.framing import frames_of, read_message
from healmpi.transport.tcp.sockets import Lane, Sockets


class Links(Sockets[Address]):
    """See Sockets."""

    def _admits(self, public_key: bytes) -> bool:
        return hmac.compare_digest(public_key, z85.decode(self._public))

    def send(self, target: Address | str, data: Any, lane: int = 0) -> None:
        frames = frames_of(data)
        if isinstance(target, str):
            self._callers.send(target, frames, lane)
            return
        lanes = self._outgoing.setdefault(target, {})
        if lane not in lanes:
            lanes[lane] = self._connect(target, lane)
        lanes[lane].send(frames)

    def _connect(self, place: Address, number: int) -> Lane:
        lane = self._new_lane(place)
        if self._name is not None:
            lane.sender.routing_id = self._name.encode("latin-1") + bytes([number])
            self._poller.register(lane.sender, zmq.POLLIN)
        lane.sender.connect(f"tcp://{place}")
        return lane

    def receive(self) -> memoryview | None:
        while (begun := self._first_frame()) is not None:
            message = read_message(*begun, self._largest)
            if message is not None:
                return message
        return None

    def _first_frame(self) -> tuple[zmq.Socket, bytes] | None:
        """That of the next message, after the socket that has the others."""
        if self._name is not None:
            for source, _ in self._poller.poll(0):
                if isinstance(source, zmq.Socket):
                    return source, source.recv()
            return None
        try:
            route = self._inbox.recv(zmq.NOBLOCK)
        except zmq.Again:
            return None
        frame = self._inbox.recv(copy=False)
        if route[0]:  # the routes that ZeroMQ makes up begin with a zero
            name = route[:-1].decode("latin-1")
            self._callers.hear(name, route[-1], route, int(frame.get(zmq.SRCFD)))
        return self._inbox, frame.bytes
