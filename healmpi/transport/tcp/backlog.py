"""Counts the bytes that wait in ZeroMQ's queues of one connection, so that they can be limited.

ZeroMQ's own limits do not serve: they count only whole messages, and a full queue holds up the
heartbeats. So the bytes that this process has queued and read are compared with those that the
kernel has sent and received. All counts are of bytes on the wire.
"""

import math
import time
from dataclasses import dataclass

from healmpi.transport.tcp.borrowed import Descriptor, Traffic

HEARTBEAT_BYTES_PER_S = 256
"""So much may arrive without ever being read. A member's heartbeats take 110 bytes a second."""


@dataclass(slots=True)
class Limits:
    """The most bytes that may wait in each direction. Many connections share one of these."""

    unsent_bytes: float = math.inf
    unread_bytes: float = math.inf


class Backlog:
    """That of one connection.

    - descriptor: None before it is connected
    - unread_bytes: whoever reads a frame subtracts it
    - excess: why the connection must end; '' while it has kept its limits
    """

    def __init__(self, limits: Limits, descriptor: Descriptor | None = None):
        self.limits = limits
        self.descriptor = descriptor
        self.unsent_bytes = 0
        self.unread_bytes = 0.0
        self.excess = ""
        self._traffic = Traffic(0, 0)
        self._measured_at = time.monotonic()

    def add_unsent(self, length: int) -> bool:
        """Count a message. Returns whether `measure` must decide if it may be queued."""
        self.unsent_bytes += length
        return self.unsent_bytes > self.limits.unsent_bytes

    def measure(self) -> bool:
        """Bring the counts and `excess` up to date. Returns whether the kernel has told its own."""
        traffic = None
        if self.descriptor is not None:
            traffic = self.descriptor.traffic()
            self._count(traffic)
        if self.unsent_bytes > self.limits.unsent_bytes:
            self.excess = f"more than {self.limits.unsent_bytes:,} bytes wait to be sent to it"
        elif self.unread_bytes > self.limits.unread_bytes:
            self.excess = f"more than {self.limits.unread_bytes:,} bytes from it wait to be read"
        return traffic is not None

    def _count(self, traffic: Traffic | None) -> None:
        if traffic is None:  # nobody is blamed for what cannot be measured
            self.unsent_bytes = 0
            self.unread_bytes = 0
            return
        now = time.monotonic()
        heartbeats = HEARTBEAT_BYTES_PER_S * (now - self._measured_at)
        sent = traffic.bytes_sent - self._traffic.bytes_sent
        received = traffic.bytes_received - self._traffic.bytes_received
        # Neither falls below zero, so a quiet connection saves up no credit.
        self.unsent_bytes = max(0, self.unsent_bytes - sent)
        self.unread_bytes = max(0, self.unread_bytes + received - heartbeats)
        self._traffic = traffic
        self._measured_at = now
