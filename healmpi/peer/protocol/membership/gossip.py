"""Spreads the progress table, and asks other members how new their copies of the model are."""

from collections.abc import Callable, Sequence
from typing import Any

from healmpi.peer.protocol.membership.endpoint import Send
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.protocol.membership.replica import Replica
from healmpi.peer.protocol.membership.replica_versions import ReplicaVersions
from healmpi.peer.protocol.messages import (
    GossipMessage,
    ProgressReport,
    ProgressRequest,
    VersionsReply,
    VersionsRequest,
)


class Gossip:
    """The gossip of one member that is in a team. Times are ticks.

    - figures: returns the fields of its own row that are not about steps (progress_table.py:Row)
    """

    def __init__(self, replica: Replica, send: Send, figures: Callable[[], dict[str, Any]]):
        self._replica = replica
        self._send = send
        self._figures = figures
        self._versions: ReplicaVersions | None = None

    def write_row(self, now: int) -> None:
        runner = self._replica.runner
        assert runner is not None
        self._replica.progress.write(now, runner.averaged_at, **self._figures())

    def table(self, now: int) -> str:
        """The progress table as JSON, with a fresh row of this member."""
        self.write_row(now)
        return self._replica.progress.as_json(now)

    def tell(
        self,
        contacts: Sequence[Contact],
        now: int,
        message_class: Callable[[str], GossipMessage] = ProgressReport,
    ) -> None:
        """Send the progress table to these members."""
        if contacts:
            message = message_class(self.table(now))
            for contact in contacts:
                self._send(contact, message)

    def hear(self, message: GossipMessage, sender: Contact, now: int) -> None:
        self._replica.progress.hear(message.progress_table, now)
        if isinstance(message, ProgressRequest):
            self.tell([sender], now)
        elif isinstance(message, VersionsReply) and self._versions:
            self._versions.hear(sender, message.versions)

    def collect_versions(self) -> ReplicaVersions:
        """Begin to collect the versions of the others anew."""
        self._versions = ReplicaVersions(lambda asked, now: self.tell(asked, now, VersionsRequest))
        return self._versions

    def tell_versions(self, asker: Contact, versions: list[int], now: int) -> None:
        self._send(asker, VersionsReply(self.table(now), " ".join(map(str, versions))))
