"""All that the protocol needs of the world. peer/member_thread.py or the simulation passes it in."""

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from healmpi.peer.shared_state import SharedState
from healmpi.transport.connection_state import State
from healmpi.transport.identity import AccessEvent, Identity

if TYPE_CHECKING:
    from random import Random

    from healmpi.peer.checkpoint.writer import CheckpointWriter
    from healmpi.peer.event_log import EventLog
    from healmpi.peer.protocol.description import StageId

SMALL = 0
LARGE = 1
"""The lanes of a transport. Small messages must not wait behind models."""


class KeyTimes(NamedTuple):
    """When a member's own key was written and expires, in microseconds since 1970; 0: never."""

    issued_us: int = 0
    expires_us: int = 0


class MemberTransport(Protocol):
    """Carries bytes between members, in order within a lane. No method waits.

    - address: that of this member. Addresses are texts, whatever carries the bytes
    - seeds: the members to call first, without this one. `changes` and `rename` may change them
    - has_join: whether there are seeds, or may be once their names are resolved
    - is_rank: mpirun has started all members, so the others will come even if no seed answers
    """

    address: str
    seeds: list[str]
    has_join: bool
    is_rank: bool

    @property
    def may_found(self) -> bool:
        """Whether this member founds a team if no seed answers."""

    @property
    def unknown(self) -> Sequence[str]:
        """The seeds whose host names have not been resolved so far."""

    @property
    def sender(self) -> Identity | None:
        """Who has sent what `receive` has last returned; None unless each has its own key."""

    def id_of(self, address: str) -> int | None:
        """The id of the member at an address; None if the text is no address."""

    def send(self, address: str, data: Any, lane: int) -> None:
        """Queue bytes, or a tuple of buffers that arrive joined. They must not change."""

    def receive(self) -> Any | None:
        """The next bytes that have arrived, if any."""

    def changes(self) -> Iterable[tuple[str, State]]:
        """What has happened to connections since the last call, with their addresses."""

    def key_times(self, address: str) -> KeyTimes:
        """Those of this member, or of one that is connected."""

    def access_events(self) -> Iterable[AccessEvent]:
        """The refusals and revocations since the last call."""

    def forget(self, address: str) -> None:
        """Close a connection, and drop what waits for it. `send` opens a new one."""

    def rename(self, seed: str, address: str) -> None:
        """Note that the member that was called as a seed advertises another address."""

    def finish(self) -> bool:
        """Note that the loop has ended. Returns whether no peer is known to be still training."""


class NumberedTransport:
    """The base of transports whose members have numbers for addresses, and no keys of their own."""

    unknown: Sequence[str] = ()
    sender: Identity | None = None

    def key_times(self, address: str) -> KeyTimes:
        return KeyTimes()

    def access_events(self) -> Sequence[AccessEvent]:
        return ()

    def rename(self, seed: str, address: str) -> None:
        """Do nothing, since a member has only one number."""


class StoredResult(NamedTuple):
    """What an ended stage has left: the record of its end, and the bytes of its last checkpoint."""

    end: str
    checkpoint: Any


class Environment(NamedTuple):
    """The surroundings of one member. The present time is an argument of `Member.tick`.

    - shared: its link to the training loop
    - wall_ticks: returns the time of day, which becomes the id of a new team
    - cpu_ticks: returns the processor time of the member, given the bytes that it has moved
    - results: returns that of a stage, if the member has it
    - settles_for: whether it takes one that is not final, given the `end` and its own progress
    """

    transport: MemberTransport
    shared: SharedState
    rng: Random
    wall_ticks: Callable[[], int]
    cpu_ticks: Callable[[int], int]
    writer: CheckpointWriter | None = None
    event_log: EventLog | None = None
    results: Callable[[StageId], StoredResult | None] = lambda stage: None
    settles_for: Callable[[str, int], bool] = lambda end, progress: False
