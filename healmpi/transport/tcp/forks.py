"""Keeps forked processes, such as the workers of a DataLoader, from holding their parent's address.

They inherit all sockets. As long as one of them lived, nobody could listen at that address again,
and other processes would notice the parent's death only by its silence.
"""

import contextlib
import os
import socket

from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.borrowed import borrow

NOT_INHERITED: set[Address] = set()
"""A forked process gives up the sockets that listen at these addresses, or were accepted there."""

EVERYWHERE = {socket.AF_INET: "0.0.0.0", socket.AF_INET6: "::"}


def _is_not_inherited(file: int) -> bool:
    with borrow(file) as borrowed:
        if borrowed.family not in EVERYWHERE:
            return False
        host, port = borrowed.getsockname()[:2]
        names = host, EVERYWHERE[borrowed.family]
        return any(Address(name, port) in NOT_INHERITED for name in names)


def _give_up_sockets() -> None:
    if not NOT_INHERITED:
        return
    with open(os.devnull, "rb") as nothing:
        for file in map(int, os.listdir("/proc/self/fd")):
            with contextlib.suppress(OSError):  # it is no socket
                if _is_not_inherited(file):
                    # The number stays taken, since ZeroMQ's memory still refers to it.
                    os.dup2(nothing.fileno(), file, inheritable=False)
    NOT_INHERITED.clear()


os.register_at_fork(after_in_child=_give_up_sockets)
