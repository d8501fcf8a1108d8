"""The base class of overlays, shipped and custom (docs/extending.md)."""

from collections.abc import Collection, Mapping, Sequence, Set
from typing import ClassVar

from healmpi.messages import Kind, Message
from healmpi.node.hubs import KnownHub
from healmpi.state import Stateful


class Overlay(Stateful):
    """The overlay of one node: its view of other nodes, updated by messages.

    - view: ids that the node knows
    - offsets: ticks after the start of a cycle in which `advance` must be called
    - ticks: length of the step in a cycle
    - kinds: kinds of messages for the overlay
    - head_start: by how many messages' latencies a hub ends the step before its clients

    By default an overlay sends nothing and has no hubs.
    """

    __slots__ = ()

    offsets: ClassVar[Sequence[int]] = ()
    ticks: ClassVar[int] = 0
    kinds: ClassVar[frozenset[Kind]] = frozenset()
    head_start: ClassVar[int] = 0
    view: tuple[int, ...]

    def advance(self, offset: int, tick: int, cycle: int) -> list[Message]:
        """Act at one of `offsets`. Returns the messages to send."""
        return []

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Message]:
        """Handle the messages of a tick, by ascending source. Returns the messages to send."""
        return []

    def has_all(self) -> bool:
        """Whether all messages that the overlay needs for its next offset have arrived.

        If messages take longer than a tick, the node then moves on to the next offset immediately.
        """
        return False

    def set_view(self, view: Sequence[int]) -> None:
        """Take a view in which live nodes replace dead ones. Only `healmpi.Peer` calls this."""
        self.view = tuple(view)  # type: ignore[misc]  # subclasses have the slot

    def restart(self) -> None:
        """Called when the node restarts from its state after a crash."""

    def set_byzantine(self, byzantine: bool) -> None:
        """Called when a Byzantine behaviour starts (True) or stops (False) altering messages.

        The node continues to run the protocol, but without steps that only honest nodes take,
        such as Lift.
        """

    def hubs(self) -> tuple[int, ...]:
        """Return the ids that the node considers hubs or servers, its own included if it is one."""
        return ()

    def confirmed_hubs(self) -> tuple[int, ...]:
        """The hubs or servers that a client sends its model to; see `elevator.confirms_hubs`.

        A client can become a hub while it trains. Its own id should then not be among them.
        """
        return self.hubs()

    def known_hubs(self) -> list[KnownHub]:
        """Return the `confirmed_hubs`, with what they have reported to the node."""
        return [KnownHub(hub) for hub in self.confirmed_hubs()]

    def place(self) -> float:
        """Return the node's place among all clients, from 0 to below 1; 0 if nobody names one.

        The places of the clients are evenly spaced, in a random order that stays the same.
        """
        return 0.0

    def note_chosen(self, hubs: Sequence[int]) -> None:
        """Note that the node has sent its model to these hubs."""

    def clients(self) -> Set[int] | None:
        """Return the live nodes that have last sent their models to this hub; None: unknown."""
        return None

    def is_hub(self) -> bool:
        """Whether the node considers itself a hub or server."""
        return False

    def has_replaced(self, servers: Collection[int]) -> bool:
        """Whether another server has taken the place of these, so that no answer will come."""
        return False

    def followers(self) -> int:
        """Return the number of clients if this node is a fixed server, otherwise 0."""
        return 0

    def standby(self) -> int | None:
        """Return the client that is to keep a copy of this server's model, if it has standbys."""
        return None

    def peers(self) -> tuple[int, ...]:
        """Return the ids that the node can exchange models with, without itself."""
        return self.view

    def knows_senders(self) -> bool:
        """Whether about as many nodes have this one as a peer as it has peers, in every round."""
        return False

    def weights(self) -> Mapping[int, int] | None:
        """Return the weights in this cycle's average, by id, the node's own included.

        They are integers, for the rule `dsgd`. None: the links have no weights.
        """
        return None

    def trees(self) -> Sequence[Sequence[int]]:
        """Return the node's neighbours in two fixed spanning trees, if the topology has TREES."""
        return ()
