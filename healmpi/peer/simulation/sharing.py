"""A simulated uplink that its connections share, as with TCP.

In network.py a message waits for all earlier ones, so a newcomer's download stops the averaging.
"""

from __future__ import annotations

import collections
from typing import Any

from healmpi.peer.protocol.environment import LARGE
from healmpi.peer.simulation.network import Packet, SimulatedLink

SLICE_S = 0.01
"""How long a connection has the link before the next one's turn."""


class SharingTransport(SimulatedLink):
    """Sends large messages in slices. The last slice of a message has all its data."""

    def __init__(self, *arguments: Any):
        super().__init__(*arguments)
        self._queues: dict[int, collections.deque[Packet]] = {}  # by target, in the order of turns
        self._is_sending = False

    def _transmit(self, target: int, packet: Packet) -> None:
        if packet.lane != LARGE:
            super()._transmit(target, packet)
            return
        self._queues.setdefault(target, collections.deque()).append(packet)
        if not self._is_sending:
            self._send_slice()

    def _send_slice(self) -> None:
        self._is_sending = bool(self._queues)
        if not self._is_sending:
            return
        target = next(iter(self._queues))
        queue = self._queues.pop(target)
        packet = queue.popleft()
        slice_bytes = SLICE_S * self.bytes_in_s
        if not self._is_lost(packet):
            if packet.link_bytes > slice_bytes:
                queue.appendleft(packet._replace(link_bytes=packet.link_bytes - slice_bytes))
                packet = packet._replace(data=b"", link_bytes=slice_bytes)
            super()._transmit(target, packet)
        if queue:
            self._queues[target] = queue
        self._network.at(max(self._network.now, self._free_at), self._send_slice)

    def _deliver(self, packet: Packet) -> None:
        if packet.data:
            super()._deliver(packet)
