"""The key of one running member, and the revocations that it knows of.

They only ever grow, so two members agree once each has sent the other its own.
"""

import hashlib
import logging
from collections.abc import Callable, Iterable

from healmpi.peer.keys.certificates import (
    MICROSECONDS_IN_DAY,
    NEVER,
    Certificate,
    Revocation,
    date_of,
    now_us,
)
from healmpi.peer.keys.key_file import MemberKey
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")

WARNING_DAYS = 7
"""For so many days before its key expires, a member warns once a day."""


class Keyring:
    """Decides whose certificates hold.

    - on_change: is called after it has learnt of revocations, so that they can be saved
    """

    def __init__(self, key: MemberKey):
        self.key = key
        self.on_change: Callable[[], None] = lambda: None
        self._revocations: dict[str, Revocation] = {}  # the latest of each name
        self._add(key.revocations)
        self._warns_at_us = key.certificate.expires_us - WARNING_DAYS * MICROSECONDS_IN_DAY

    @property
    def lines(self) -> list[str]:
        """Those of all revocations. Any thread may read this."""
        return sorted(revocation.line for revocation in [*self._revocations.values()])

    @property
    def digest(self) -> str:
        """It is equal in members that know of the same revocations."""
        return hashlib.sha256("".join(self.lines).encode()).hexdigest()

    def learn(self, lines: Iterable[str]) -> list[Revocation]:
        """Take revocations from anybody, and return the new ones. Raises ValueError."""
        unknown = sorted({*lines}.difference(self.lines))
        new = self._add([Revocation.parse(line, self.key.team) for line in unknown])
        if new:
            self.on_change()
        return new

    def _add(self, revocations: Iterable[Revocation]) -> list[Revocation]:
        new = []
        for revocation in revocations:
            known = self._revocations.get(revocation.name)
            if known is None or known.until_us < revocation.until_us:
                self._revocations[revocation.name] = revocation
                new.append(revocation)
        return new

    def revocation_of(self, certificate: Certificate) -> Revocation | None:
        revocation = self._revocations.get(certificate.name)
        return revocation if revocation and certificate.issued_us <= revocation.until_us else None

    def why_void(self, certificate: Certificate) -> str:
        """Why a certificate no longer holds; '' if it does."""
        if revocation := self.revocation_of(certificate):
            return str(revocation)
        if certificate.expires_us != NEVER and certificate.expires_us <= now_us():
            return f"the key of {certificate.name} expired on {date_of(certificate.expires_us)}"
        return ""

    def check_own(self) -> None:
        """Raise UsageError if this member's own certificate no longer holds. Warn if it ends soon."""
        own = self.key.certificate
        if why := self.why_void(own):
            raise UsageError(f"{why}, so this member is shut out; ask the owner for a new key")
        if own.expires_us != NEVER and now_us() >= self._warns_at_us:
            self._warns_at_us = now_us() + MICROSECONDS_IN_DAY
            text = "the key of %s expires on %s; ask the owner for a new one, and restart with it"
            LOG.warning(text, own.name, date_of(own.expires_us))
