"""The base class of topologies, and what the host exchanges with them.

The shipped topologies are in this package; a custom one is named by `topology.factory =
"module:Name"`. Every rank creates the topology of a run from the same settings and seed, so all
ranks get the same one without communication. The topology creates the overlays of the nodes on its
rank.
"""

import random
from bisect import bisect_left
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, ClassVar, NamedTuple, Protocol

import numpy as np

from healmpi.messages import Kind
from healmpi.node import PEERS, Overlay
from healmpi.node.hubs import Candidate
from healmpi.settings import NoSettings, Section, option
from healmpi.state import Configured


class Start(NamedTuple):
    """What a new overlay is created with.

    - node: id of the node
    - known: ids for the first view; a sequence must be ascending
    - cycle: first cycle of the node
    - rng: random stream of the node
    - unreachable: the nodes that accept no connections, which their addresses would show
    - ids_change: whether nodes leave for good, and others join under new ids
    - down: the ids of the nodes that have crashed or are absent, ascending
    - itself: what the node knows of itself; None: nothing but its id
    """

    node: int
    known: Collection[int]
    cycle: int
    rng: random.Random
    unreachable: frozenset[int] = frozenset()
    ids_change: bool = False
    down: Sequence[int] = ()
    itself: Candidate | None = None

    @property
    def sorted_known(self) -> Sequence[int]:
        """The ids for the first view, ascending."""
        return self.known if isinstance(self.known, Sequence) else sorted(self.known)


class Tally(Protocol):
    """Counts the traffic of an overlay step that was computed without messages."""

    def __call__(
        self,
        kind: Kind,
        node: Any,
        out: Any = 0,
        into: Any = 0,
        lost: Any = 0,
        ids_out: Any = 0,
        ids_in: Any = 0,
    ) -> None:
        """Add to the traffic of some nodes, for one kind of message.

        - node: int64 [any]; an id can occur several times
        - out, into, lost: messages sent, received, and dropped because the receiver is dead
        - ids_out, ids_in: number of ids in the payloads of sent and received messages

        Each count is either one number for all nodes or an array with a number for each node.
        """


AlterIds = Callable[[str, tuple[int, ...]], tuple[int, ...]]
"""Alters an answer of a Byzantine node. Arguments: messages.VIEW or ASKERS, and the ids in it."""


class Exchange(NamedTuple):
    """Counts of the messages that a vectorized overlay step replaces. Each is int64 [nodes].

    - out: requests of each node
    - came, lost: requests to each node; they count in `came` if it is alive, otherwise in `lost`
    - answer_size: number of ids in each answer of the node
    - answers, ids: number of answers that the node received, and of the ids in them
    - request_ids_out, request_ids_in: number of ids in the requests that it sent, and received

    `out`, `answers` and `ids` may be 0 for nodes of other ranks.
    """

    out: np.ndarray
    came: np.ndarray
    lost: np.ndarray
    answer_size: np.ndarray
    answers: np.ndarray
    ids: np.ndarray
    request_ids_out: np.ndarray
    request_ids_in: np.ndarray


class VectorizedOverlay(Protocol):
    """The overlays of all nodes of a run, as arrays.

    All ranks know all views, and each computes those of its own nodes.

    - alive: bool [nodes + 1], the last one False. The host changes it when a node crashes.
    - views: int32 [nodes + 1, view_size]; -1: no node
    """

    alive: np.ndarray
    views: np.ndarray

    def advance(self, cycle: int) -> list[tuple[Kind, Kind, Exchange]]:
        """Perform the overlay step of all nodes. All ranks call it together.

        Returns the messages that nodes would have exchanged, as (request kind, answer kind,
        counts).
        """

    def introduce(self, newcomers: np.ndarray, cycle: int) -> None:
        """Replace nodes by new ones with views of live nodes. newcomers: ids, ascending."""

    def hubs(self) -> np.ndarray:
        """Return for each node whether it is alive and considers itself a hub: bool [nodes]."""

    def degrees(self) -> np.ndarray:
        """Return the number of live nodes whose views contain each node: int64 [nodes]."""

    def state(self) -> dict[str, Any]:
        """Return plain data and arrays for `restore`."""

    def restore(self, state: dict[str, Any]) -> None:
        """Restore a state."""


class Topology(Configured):
    """A topology of a run.

    Class attributes:

    - name: name of a shipped topology
    - Settings: its options
    - serves: what it offers to rules (node.PEERS, HUBS); ALONE: it can run without learning
    - static: links never change; a newcomer takes over those of its predecessor
    - abundant: views hold more peers than a rule needs in a cycle
    - ticks: length of the overlay step
    - kinds: kinds of its messages
    - fixed_nodes: required number of nodes; 0: any number of at least 2
    - spared: the fault plan hits none of the nodes
    - asynchronous, open_membership: see node.Rule
    - has_vectorized: whether `vectorized` is implemented
    - can_heal: whether `topology.heals` applies to it
    - healing_kinds: kinds of the messages that it sends only with that option

    Attributes:

    - view_size: largest number of ids in a view
    - hubs_wanted: intended number of hubs or servers; 0: there are none, or their number varies
    - heals: whether its overlays find each other again after faults. The configuration sets it
    - guides_clients: whether the rule needs the reports of hubs, see `Rule.needs_guidance`. The
      configuration sets it
    """

    name: ClassVar[str] = ""
    Settings: ClassVar[type[Section]] = NoSettings
    serves: ClassVar[frozenset[str]] = frozenset((PEERS,))
    static: ClassVar[bool] = False
    abundant: ClassVar[bool] = False
    ticks: ClassVar[int] = 0
    kinds: ClassVar[tuple[Kind, ...]] = ()
    fixed_nodes: ClassVar[int] = 0
    spared: ClassVar[bool] = False
    asynchronous: ClassVar[bool] = False
    open_membership: ClassVar[bool] = False
    has_vectorized: ClassVar[bool] = False
    can_heal: ClassVar[bool] = False
    healing_kinds: ClassVar[tuple[Kind, ...]] = ()

    view_size: int = 0
    hubs_wanted: int = 0
    heals: bool = False
    guides_clients: bool = False

    def __init__(self, settings: Any, nodes: int, seed: int):
        self.settings = settings
        self.nodes = nodes
        self.seed = seed

    @classmethod
    def resolve(cls, settings: Any, nodes: int) -> Any:
        """Return the settings with automatic values replaced.

        Raises UsageError if they are impossible.
        """
        return settings

    @property
    def sent_kinds(self) -> tuple[Kind, ...]:
        """Kinds of the messages that its overlays send in this run."""
        return (*self.kinds, *self.healing_kinds) if self.heals else self.kinds

    @property
    def has_scores(self) -> bool:
        """Whether its overlays use `Start.itself` to choose their hubs."""
        return False

    def most_targets(self, needs: str) -> tuple[int, str] | None:
        """Return how many hubs or peers a node can send to at most, and a text for the error.

        None: no limit except the size of its view.
        """
        return None

    def most_senders(self) -> int:
        """Return how many nodes other than servers can send to the same node in a cycle."""
        return self.nodes - 1

    def overlay(self, start: Start) -> Overlay:
        """Create the overlay of a node."""
        raise NotImplementedError

    def open_overlay(self, start: Start) -> Overlay:
        """Create the overlay of a node among ids of up to 31 bits; see `open_membership`."""
        return self.overlay(start)

    def vectorized(
        self, hosted: range, allgather: Callable[[Any], list[Any]], first_cycle: int, threads: int
    ) -> VectorizedOverlay:
        """Create the overlays of all nodes as arrays.

        Called only if `has_vectorized` is set and the overlay runs without learning.

        - hosted: nodes of this rank
        - threads: number of threads that may be used
        """
        raise NotImplementedError

    def hubs_after_lift(self, hubs: Sequence[int]) -> Sequence[int]:
        """Return the hubs that Lift would choose to replace `hubs`; empty without Lift."""
        return ()

    def advance_all(
        self,
        overlays: Mapping[int, Any],
        cycle: int,
        tally: Tally,
        altered_answers: Mapping[int, AlterIds],
    ) -> int:
        """Perform the overlay step of all nodes in one call.

        It replaces their `advance` and `receive` if all nodes are in one process and every message
        to a live node arrives. The result must be the same as with messages, including the state of
        each random stream.

        - overlays: the overlays of the live nodes, by ascending id
        - tally: counts the messages that would have been sent
        - altered_answers: for Byzantine nodes, the function that alters their answers

        Returns the number of ticks in which something would have happened, except the last one.
        Returns 0, and changes nothing, if the step cannot be done this way. This method is never
        called for custom topologies, because they may be subclasses of shipped ones.
        """
        return 0


def count_requests(
    tally: Tally,
    kinds: tuple[Kind, Kind],
    source: np.ndarray,
    target: np.ndarray,
    ids: Any,
    answer_ids: np.ndarray,
) -> None:
    """Count the requests and answers that nodes would have sent without `advance_all`.

    - kinds: message kinds of the request and the answer
    - source, target: sender and receiver of each request, int64 [requests]
    - ids: number of ids in each request
    - answer_ids: number of ids in each answer, int64 [requests]; -1: the target is dead
    """
    request, answer = kinds
    tally(request, source, out=1, ids_out=ids)
    lost = answer_ids < 0
    if lost.any():
        tally(request, target[lost], lost=1)
        source = source[~lost]
        target = target[~lost]
        answer_ids = answer_ids[~lost]
        ids = ids[~lost] if isinstance(ids, np.ndarray) else ids
    tally(request, target, into=1, ids_in=ids)
    tally(answer, target, out=1, ids_out=answer_ids)
    tally(answer, source, into=1, ids_in=answer_ids)


DEFAULT_VIEW_SIZE = 20


def view_size_option() -> Any:
    """Return the option `topology.view_size`, for topologies with random views."""
    return option(
        0,
        "c: number of ids in a node's view. 0 selects 20 (10 for 'uniform'), but at most nodes - "
        "1. Beyond 21 nodes, 'elevator' takes at most its hubs and a third of the others.",
        low=0,
        high=1_000_000,
        section="topology",
    )


def resolved_view_size(settings: Any, nodes: int, usual: int = DEFAULT_VIEW_SIZE) -> int:
    """Return the view size, or its default if it is 0. Raises UsageError for too few nodes."""
    if settings.view_size >= nodes:
        raise settings.refusal("view_size", f"expected less than run.nodes ({nodes})")
    return settings.view_size or min(usual, nodes - 1)


def first_view(start: Start, size: int) -> list[int]:
    """Return distinct random ids of the known nodes, without the node itself."""
    others = _Others(start)
    return start.rng.sample(others, min(size, len(others)))


class _Others(Sequence[int]):
    """The known nodes without the node itself, ascending.

    A copy for each node would be too large.
    """

    def __init__(self, start: Start):
        self._known = start.sorted_known
        self._own = bisect_left(self._known, start.node)
        self._size = len(self._known)
        self._skips_own = self._own < self._size and self._known[self._own] == start.node
        if self._skips_own:
            self._size -= 1

    def __len__(self) -> int:
        return self._size

    def __getitem__(self, place: Any) -> Any:
        if not 0 <= place < self._size:
            raise IndexError(place)
        if self._skips_own and place >= self._own:
            return self._known[place + 1]
        return self._known[place]
