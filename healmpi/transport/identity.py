"""Who is at the other end of a connection, if each member has its own key (docs/security.md).

Such a member's address is NAME@PLACE. This module stands alone, so that protocols need not import
ZeroMQ.
"""

import enum
import re
from typing import NamedTuple

MEMBER_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,31}")


class Role(enum.StrEnum):
    """What a member may do."""

    TRAIN = "train"
    WATCH = "watch"
    STATUS = "status"


class Identity(NamedTuple):
    """What the other end of a connection has proved."""

    address: str
    role: Role


class Access(enum.StrEnum):
    """The kinds of events that a member records."""

    DOWNLOAD = "download"
    REFUSED = "refused"
    REVOKED = "revoked"


class AccessEvent(NamedTuple):
    """who: an address or a name; '' for a caller without a key of the team. text: a sentence."""

    kind: Access
    who: str
    text: str

    @property
    def subject(self) -> tuple[Access, str]:
        """Its kind and its member. Events with the same subject share their limits."""
        return self.kind, name_in(self.who) or self.who


def name_in(address: str) -> str:
    """The member's name; '' if the address has none."""
    name, _, _ = address.rpartition("@")
    return name


def place_in(address: str) -> str:
    """The address without the member's name."""
    _, _, place = address.rpartition("@")
    return place


def is_reachable(address: str) -> bool:
    """Whether a member accepts connections. One that only dials out has a place with "~"."""
    return "~" not in address
