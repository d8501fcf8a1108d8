"""Addresses as users write them, and as sockets need them."""

import ipaddress
import re
import socket
from typing import NamedTuple

PORT = 7460
"""The port if the user names none."""

PORTS = range(1024, 2**16)

WRITTEN = re.compile(r"(?:([\w.-]{1,253})|\[([\w:.%]{1,64})\])(?::(\d{1,9}))?", re.ASCII)


class Address(NamedTuple):
    """Where a process listens. name: a host name, or an address in numbers."""

    name: str
    port: int

    @staticmethod
    def parse(text: str, port: int = PORT) -> Address | None:
        """Parse HOST or HOST:PORT. Returns None for anything else. The port is not checked."""
        parts = WRITTEN.fullmatch(text.strip())
        return parts and Address(parts[1] or parts[2], int(parts[3] or port))

    def __str__(self) -> str:
        return f"[{self.name}]:{self.port}" if ":" in self.name else f"{self.name}:{self.port}"

    def resolved(self) -> Address | None:
        """The address in numbers; None if the host is not known."""
        try:
            choices = socket.getaddrinfo(self.name, self.port, type=socket.SOCK_STREAM)
        except OSError, UnicodeError:
            return None
        # IPv4 first, so that all hosts choose the same address.
        *_, place = min(choices, key=lambda one: one[0] != socket.AF_INET)
        return Address(str(place[0]), self.port)

    @property
    def is_in_numbers(self) -> bool:
        try:
            ipaddress.ip_address(self.name)
        except ValueError:
            return False
        return True

    @property
    def ip(self) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
        """Raises ValueError unless the address is in numbers."""
        return ipaddress.ip_address(self.name)
