"""Carries messages between processes that share a key.

All connections are encrypted with CURVE. Both ends use the pair of keys that follows from the shared
secret, and accept no other. The route of a caller is its name, and a byte for the lane.
"""

import hmac

import zmq
from zmq.utils import z85

from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.framing import read_message
from healmpi.transport.tcp.incoming import Incoming
from healmpi.transport.tcp.lane import Callee, Lane, place_of
from healmpi.transport.tcp.sockets import Sockets


class Links[Listener: Address | Callee](Sockets[Listener]):
    def _admits(self, public_key: bytes) -> bool:
        return hmac.compare_digest(public_key, z85.decode(self._public))

    def _dial(self, target: Listener, number: int) -> Lane[Listener]:
        lane = self._new_lane(target)
        if self._name is not None:
            lane.sender.routing_id = self._name.encode("latin-1") + bytes([number])
            self._start_reading(lane)
        lane.sender.connect(f"tcp://{place_of(target)}")
        return lane

    def _take(
        self, connection: Lane[Listener] | Incoming, source: zmq.Socket, first: zmq.Frame
    ) -> memoryview | None:
        # The routes that ZeroMQ makes up begin with a zero.
        if isinstance(connection, Incoming) and connection.route[0]:
            connection.who = connection.route[:-1].decode("latin-1")
            self._callers.hear(connection.who, connection.route[-1], connection)
        return read_message(source, first, self._largest, connection.backlog)
