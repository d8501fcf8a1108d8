"""The interface through which the host of a rank communicates.

A node decides, the transport acts. The host passes the actions of a node to `act`, and ends a tick
on all ranks with `advance`, which returns what is due for each node. Ticks in which nothing happens
are skipped. The other methods serve the benchmark itself, such as gathering results. They also work
for crashed nodes, since a crash only affects the protocol.

Each clock has its transports in its folder of clocks/. The fault boundary (faults/boundary.py)
wraps any of them, so that nodes can crash.
"""

import operator
from collections.abc import Callable, Collection, Iterable, Sequence, Set
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

import numpy as np

from healmpi.algorithms.averaging import Average
from healmpi.messages import Commitment, Message
from healmpi.node import NEVER, Action, EnterGroup, GroupAbandoned, GroupAveraged
from healmpi.transport.clock import Clock
from healmpi.transport.hub_groups import GuardedAverage

LONGEST_WAIT_S = 3600.0
"""Maximum wait outside of a run, for example while a rank loads data or rank 0 merges results."""

FOLDER_S = 3.0
"""How long a file that another host has written into a shared folder may take to appear."""


class StepTimeout(RuntimeError):
    """The other ranks did not close a step within limits.step_timeout_s."""


class WireFault(RuntimeError):
    """A message has arrived damaged, without which the run cannot continue."""


def is_of_mpi(error: BaseException) -> bool:
    """Whether MPI has raised this error. The ranks cannot be expected to communicate after it."""
    return type(error).__module__ == "mpi4py.MPI"


FAILED = -1
"""A rank that has failed proposes this as the next tick.

It is smaller than any tick, so all ranks end the run in the same step.
"""


Outcome = tuple[int, GroupAveraged | GroupAbandoned]
"""A node, and what has become of its hub group."""


class TickEnd(NamedTuple):
    """The end of a tick.

    - tick: the next tick
    - outcomes: outcomes of reductions, as (node, event)
    - inbox: node of this rank -> messages that are due for it, by ascending source. Those of one
      source are in the order in which they were sent; the order of arrival has no effect
    """

    tick: int
    outcomes: list[Outcome]
    inbox: dict[int, list[Message]]


source_of = operator.itemgetter(1)
"""The source of a message, by which messages are sorted."""


class Arrival(NamedTuple):
    """Messages that arrive at a node in a tick, by ascending source."""

    tick: int
    node: int
    messages: list[Message]


@dataclass(slots=True)
class Seconds:
    """Wall time that a rank spent in its transport since the last `take`.

    - messaging: moving messages
    - wait: waiting for other ranks
    """

    messaging: float = 0.0
    wait: float = 0.0

    def take(self) -> Seconds:
        """Return the sums so far, and set them to 0."""
        taken = Seconds(self.messaging, self.wait)
        self.messaging = self.wait = 0.0
        return taken


@dataclass(slots=True)
class Facts:
    """Counters and errors of a rank's transport, over the whole run.

    - counts: counters and measurements by name
    - faults: descriptions of the first errors in the transport
    """

    counts: dict[str, int] = field(default_factory=dict)
    faults: list[str] = field(default_factory=list)

    def add(self, name: str, amount: int = 1) -> None:
        self.counts[name] = self.counts.get(name, 0) + amount


def nothing() -> bool:
    """The default for `idle_work`: there is nothing to do."""
    return False


IsBroken = Callable[[Collection[int]], bool]
"""Whether one of these members of a group has failed, or a partition divides them."""


class HubGroups(Protocol):
    """The hub groups of a rank's nodes.

    seconds_of: node -> seconds of work for groups since the host last cleared it
    """

    seconds_of: dict[int, float]

    def enter(self, node: int, action: EnterGroup, tick: int) -> None:
        """A node of this rank enters its group."""

    def absent(self, node: int, group: Commitment) -> None:
        """A node of this rank has crashed before it entered a group that it had to enter."""

    def fail(self, node: int) -> None:
        """A node of this rank crashes in the tick in which it entered its group."""

    def end_cycle(self, tick: int) -> None:
        """A cycle ends at this tick."""

    def give_up(self) -> None:
        """Abandon all groups, since the run ends in the middle of a cycle on all ranks."""


class Transport(Protocol):
    """Connects one rank with all others.

    - clock: defines ticks
    - idle_work: work that this rank can do while it waits; returns whether there was any
    - idle_ranks: for sharing work with waiting ranks, see clocks/simulated/idle_ranks.py; None if
      there are none
    - failure: an error inside a collective operation, deferred so that the operation could
      complete; None if there was none
    - direct: whether all nodes are in this process and every message to a live node arrives.
      Overlay steps can then be computed without messages (Topology.advance_all), and so can
      the rounds of some rules (clocks/lockstep/direct_rounds.py).
    """

    rank: int
    size: int
    idle_work: Callable[[], bool]
    idle_ranks: Any
    seconds: Seconds
    facts: Facts

    @property
    def clock(self) -> Clock: ...

    @property
    def hub_groups(self) -> HubGroups: ...

    @property
    def failure(self) -> Exception | None: ...

    @property
    def direct(self) -> bool: ...

    def act(self, node: int, tick: int, actions: list[Action]) -> list[Action]:
        """Send the node's messages and enter its groups. Returns the remaining actions."""

    def next_arrival(self, limit: int) -> Arrival | None:
        """Messages that arrive next, if the network is simulated.

        Returns None if none arrive before `limit`, or if `advance` must be called first.
        """

    def quiet_until(self) -> int:
        """The tick until which `next_arrival` returns all events, without a call of `advance`."""

    def advance(self, tick: int, wake: int, end: int = NEVER) -> TickEnd:
        """End the tick on this rank, and advance to the next one in which something happens.

        - wake: earliest tick in which a node of this rank must act, or FAILED
        - end: end of the cycle

        In lockstep all ranks advance to the same tick. Otherwise each advances to its own, and all
        reach `end` together; events of that tick are returned by the next call. Raises StepTimeout.
        """

    def interrupt(self, tick: int, failed: Set[int], is_broken: IsBroken) -> None:
        """Lose the queues of failed nodes, and abort broken groups. Called on all ranks."""

    def drain(self) -> dict[int, list[Message]]:
        """Remove and return all messages that are under way to nodes of this rank, after a run."""

    def end_cycle(self, tick: int = NEVER) -> None:
        """A cycle ends at this tick. In lockstep no message and no reduction may be open."""

    def allreduce(self, decision: int = 0) -> int:
        """Wait for all ranks without blocking a core. Returns the largest decision.

        Raises StepTimeout.
        """

    def totals(self, values: np.ndarray) -> np.ndarray:
        """Wait for all ranks like `allreduce`. Returns the sum of their short arrays."""

    def deliver(self, pairs: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
        """Send each pair (node, number) to the rank of its node, on all ranks together.

        Returns the pairs for the nodes of this rank, in any order. Raises StepTimeout.
        """

    def gather(self, value: Any) -> list[Any] | None:
        """The values of all ranks in rank order, on rank 0; None on the others."""

    def allgather(self, value: Any) -> list[Any]:
        """The values of all ranks in rank order, on every rank."""

    def add_up(self, values: np.ndarray) -> np.ndarray:
        """The sum of the int64 arrays of all ranks, on every rank."""

    def state(self) -> Any:
        """The state that lasts from one cycle to the next, for a checkpoint."""

    def resume(self, state: Any) -> None:
        """Restore what `state` returned."""

    def give_up(self) -> None:
        """Abandon everything, since the run ends in the middle of a cycle on all ranks."""

    def finish(self) -> None:
        """Complete all open communication and release its resources."""


class Channel(Protocol):
    """Carries bytes between ranks, in order. Only `flush` waits for another rank.

    - shared: whether ranks share cores, so that a waiting rank should sleep
    - dead: the ranks that have died. All channels of a job share this set.
    """

    rank: int
    size: int
    shared: bool
    dead: set[int]

    def send(self, rank: int, tag: int, data: bytes) -> None:
        """Start to send a message. If the rank is dead, nothing happens."""

    def pack(self, value: Any) -> bytes:
        """A value as a message. Over TCP it must be plain data, see plain.py."""

    def unpack(self, data: Any) -> Any:
        """The reverse of `pack`."""

    def flush(self) -> None:
        """Wait until the messages so far would arrive even if this process were killed."""

    def receive(self, tag: int) -> tuple[int, Any] | None:
        """The sender and the bytes of the next message with this tag; None if there is none."""

    def is_sending(self) -> bool:
        """Continue open sends. Returns whether any are left."""

    def rest(self, seconds: float) -> None:
        """Wait for at most this time. Returns earlier if a message may have arrived."""

    def close(self) -> None:
        """Free all resources, on all ranks together."""


class HubRound(NamedTuple):
    """The models that travel in a round in which all hubs average together.

    - sent: (client, hub) for each model in a hub's average, its own too
    - answered: (hub, client) for each global model
    """

    hubs: tuple[int, ...]
    sent: Sequence[tuple[int, int]]
    answered: Sequence[tuple[int, int]]


class Job(Protocol):
    """The ranks of a command, outside of a run: the module mpi/transport.py, or tcp/job.py:TcpJob.

    WORLD: 'mpi' or 'tcp'
    """

    WORLD: str

    def place(self) -> tuple[int, int]:
        """This process's rank and the number of ranks."""

    def mpi_version(self) -> str:
        """Name and version of the MPI library in one line; 'none' without MPI."""

    def tolerates_deaths(self) -> bool:
        """Whether a rank can die while the others continue."""

    def dead(self) -> set[int]:
        """The ranks that have died."""

    def are_back(self, needs_all: bool) -> bool:
        """Whether dead ranks were started again and wait to connect. needs_all: all dead ones."""

    def first(self) -> int:
        """The lowest live rank, which prints the output and writes the results."""

    def abort(self, code: int) -> None:
        """End this process immediately, and with MPI the whole job."""

    # All ranks call these methods together.

    def allgather(self, value: Any) -> list[Any]:
        """The values of all live ranks, in rank order. Raises StepTimeout."""

    def local_rank(self) -> int:
        """This process's rank among those on its host."""

    def ranks_and_cores(self) -> tuple[int, int]:
        """Number of ranks on this host, and of cores that they may use."""

    def channel(self) -> Channel:
        """Create a channel, for a run in real time."""

    def leave(self, code: int) -> None:
        """Leave the job before this process ends with this exit code."""


class TransportBase:
    """Base class of all transports. By default, messages arrive only through `advance`.

    average: how hubs average
    """

    facts: Facts
    hub_groups: Any

    def __init__(self, average: Average):
        self._average = GuardedAverage(average)

    @property
    def failure(self) -> Exception | None:
        return self._average.failure

    def next_arrival(self, limit: int) -> Arrival | None:
        return None

    def quiet_until(self) -> int:
        return 0

    def interrupt(self, tick: int, failed: Set[int], is_broken: IsBroken) -> None:
        """In lockstep nothing is under way between two cycles."""

    def drain(self) -> dict[int, list[Message]]:
        return {}

    def end_cycle(self, tick: int = NEVER) -> None:
        self.hub_groups.end_cycle(tick)

    def state(self) -> Any:
        return self.facts.counts

    def resume(self, state: Any) -> None:
        self.facts.counts.update(state)

    def give_up(self) -> None:
        self.hub_groups.give_up()


def blocks(nodes: int, ranks: int) -> list[range]:
    """The nodes of each rank: consecutive ids.

    The sizes of the blocks differ by at most one, and larger ones come first.
    """
    size, larger = divmod(nodes, ranks)
    starts = [rank * size + min(rank, larger) for rank in range(ranks + 1)]
    return [range(starts[rank], starts[rank + 1]) for rank in range(ranks)]
