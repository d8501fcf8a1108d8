"""Stand-ins for the other side of a member: they send what a test says, and keep what arrives."""

from healmpi.peer.protocol.environment import SMALL
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.protocol.messages import Envelope, Header
from healmpi.peer.protocol.serializer import deserialize, serialize
from healmpi.peer.simulation.network import SimulatedLink

S = 1_000_000
"""A second in ticks."""


def contact(number, listens=True, **fields):
    return Contact(number, str(number) if listens else f"{number}~", seen_at=0, **fields)


class ScriptedPeer:
    """Talks to member 0 of a simulated network. By default it has that member's schema."""

    def __init__(self, network, number, listens=True, **header):
        self._network = network
        self._transport = SimulatedLink(network, number, listens=listens, wake=self._read)
        if "schema_hash" not in header:
            header["schema_hash"] = network.members[0].replica.schema_hash
        self.header = Header(self._transport.address, **header)
        self.inbox = []

    def _read(self):
        self.inbox.append(deserialize(self._transport.receive()))

    def send(self, body, **header):
        """Send a message, and leave time for the answer."""
        self._transport.send("0", serialize(Envelope(self.header._replace(**header), body)), SMALL)
        self._network.run(0.01)

    def take(self, message_class):
        """Remove and return the messages of a class that have arrived."""
        taken = [body for _, body in self.inbox if isinstance(body, message_class)]
        self.inbox = [kept for kept in self.inbox if not isinstance(kept.body, message_class)]
        return taken
