"""A cable that delays Ethernet frames, between two tap devices. Not every kernel has netem."""

from __future__ import annotations

import collections
import fcntl
import os
import select
import struct
import time

TUNSETIFF = 0x400454CA
IFF_TAP = 0x0002
IFF_NO_PI = 0x1000
FRAME_BYTES = 2048


def open_tap(name: str) -> int:
    """Create a device in the present network, and return its file descriptor."""
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
    return tap


def forward(other_ends: dict[int, int], delay_s: float) -> None:
    """Pass the frames of each tap to its other end, in their order, until this process is killed."""
    under_way: collections.deque[tuple[float, int, bytes]] = collections.deque()
    while True:
        timeout_s = max(0.0, under_way[0][0] - time.monotonic()) if under_way else None
        readable, _, _ = select.select(other_ends, [], [], timeout_s)
        now = time.monotonic()
        for tap in readable:
            under_way.append((now + delay_s, other_ends[tap], os.read(tap, FRAME_BYTES)))
        while under_way and under_way[0][0] <= now:
            _, tap, frame = under_way.popleft()
            os.write(tap, frame)
