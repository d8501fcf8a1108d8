"""Finds out whether a process listens on an address. Nothing is sent, and nothing waits.

ZeroMQ does not say why a connection fails. Only a closed port proves that a process has ended: the
port of a frozen one stays open, and a host that is cut off does not answer.
"""

import errno
import socket

from healmpi.transport.tcp.address import Address


def family_of(address: Address) -> socket.AddressFamily:
    """The family of an address in numbers."""
    return socket.AF_INET6 if address.ip.version == 6 else socket.AF_INET


class Probe:
    """Tries to connect again and again, whenever `poll` finds that the last attempt has ended.

    - error: the outcome of that attempt: 0 or an errno; None if none has ended
    """

    def __init__(self, address: Address):
        self._address = address
        self._attempt: socket.socket | None = None
        self.error: int | None = None

    @property
    def is_open(self) -> bool:
        return self.error == 0

    @property
    def is_closed(self) -> bool:
        return self.error == errno.ECONNREFUSED

    def poll(self) -> Probe:
        if self._attempt is None:
            self._attempt = socket.socket(family_of(self._address))
            self._attempt.setblocking(False)
            self._attempt.connect_ex(self._address)
        # A second call tells what has become of the first.
        error = self._attempt.connect_ex(self._address)
        if error not in (errno.EALREADY, errno.EINPROGRESS):
            self.error = 0 if error == errno.EISCONN else error
            self.close()
        return self

    def close(self) -> None:
        if self._attempt is not None:
            self._attempt.close()
            self._attempt = None
