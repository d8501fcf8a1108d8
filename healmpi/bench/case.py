"""Base class of all benchmark cases.

A case has a timed step, and a check of every byte that it sent.

measuring.py calls the methods of a case on each of its ranks in this order:

    open -> [ begin -> ( fill -> barrier -> step, step, ... -> check )* -> end ]* -> close
                            a block; each step is timed

The first steps are warm-up. Each benchmark in benchmarks/ defines subclasses of Case.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar, NamedTuple

CACHED_BYTES = 2**18
"""Memory for the messages of a block. It is small, so that messages are still in the processor's
cache when they are sent, as after training."""

MOST_STEPS = 16

FLOAT_BYTES = 4
"""Size of the smallest model: one float32."""

MODEL_BYTES = (4096, 246_824, 4 * 2**20)
"""Default sizes of models in bytes. The second is that of a LeNet5."""


@dataclass(frozen=True, slots=True)
class Setting:
    """Parameters for all cases.

    - size: number of ranks of the job
    - sizes: message sizes in bytes from the command line; if empty, each benchmark uses its
      defaults
    - memory: where messages between two ranks are stored (buffers.py)
    """

    size: int
    sizes: tuple[int, ...]
    memory: Any

    def sizes_or(self, usual: Sequence[int], smallest: int = FLOAT_BYTES) -> list[int]:
        """Return the sizes from the command line, or these defaults, from `smallest` on."""
        return [size for size in self.sizes or usual if size >= smallest]


class Bound(NamedTuple):
    """Lower bound for the time of a sample; nan if unknown. what: how it is computed."""

    seconds: float
    what: str


UNKNOWN = Bound(float("nan"), "none is known")


class Traffic(NamedTuple):
    """The least that a step needs of the network between machines.

    - trips: messages that must cross it one after the other
    - bytes: bytes that must pass the busiest link in one direction
    """

    trips: int = 0
    bytes: float = 0


COUNTS = {"bytes": "bytes", "ranks": "ranks", "degree": "at once"}
"""The numbers in a Key, and what the output calls them."""


class Key(NamedTuple):
    """Identifies a case."""

    benchmark: str
    variant: str
    bytes: int
    ranks: int
    degree: int

    def counts(self) -> dict[str, int]:
        """Return those of `bytes`, `ranks` and `degree` that apply.

        0 means that one does not apply, except for the empty message of `latency`.
        """
        found = {"bytes": self.bytes, "ranks": self.ranks, "degree": self.degree}
        return {
            name: count
            for name, count in found.items()
            if count or (self.benchmark, name) == ("latency", "bytes")
        }

    def __str__(self) -> str:
        known = [f"{count} {COUNTS[name]}" for name, count in self.counts().items()]
        return ", ".join([f"{self.benchmark} ({self.variant})", *known])


class Case:
    """One measured quantity.

    - variant: distinguishes the cases of a benchmark
    - unit: 'us' or 'MB/s'
    - awaits: what the ranks wait for; named in the error message if it does not arrive
    - reported: False for measurements that are only used in bounds
    - by_first: whether a sample is the time of the first rank instead of that of the slowest rank
    - parts: number of equal operations in a step; a sample is the time of one of them
    - overhead: a case in `needs` whose time is deducted where a bound uses this case
    """

    benchmark: ClassVar[str]
    variant = ""
    unit: ClassVar[str] = "us"
    awaits: ClassVar[str] = "a message"
    reported = True
    by_first = False
    parts = 1
    overhead: Case | None = None

    def __init__(
        self,
        size: int = 0,
        ranks: int = 2,
        degree: int = 0,
        needs: Sequence[Case] = (),
        steps: int = 0,
    ):
        """Define the case.

        - size: size of a message in bytes
        - needs: cases from which the bound is computed
        - steps: number of steps in a block; 0 for as many as fit into CACHED_BYTES
        """
        self.key = Key(self.benchmark, self.variant, size, ranks, degree)
        self.needs = tuple(needs)
        self.steps = steps or max(1, min(MOST_STEPS, CACHED_BYTES // max(1, size * max(1, degree))))

    @property
    def moved(self) -> int:
        """Bytes that count for the bandwidth of a sample."""
        return self.key.bytes * max(1, self.key.degree)

    def figure(self, seconds: float) -> float:
        """Convert the time of a sample to `unit`."""
        return 1e6 * seconds if self.unit == "us" else self.moved / seconds / 1e6

    def bound(self, least: Callable[[Case], float]) -> Bound:
        """Return the lower bound of a sample on one machine.

        least: returns the shortest time of a case in `needs`, in seconds.
        """
        return UNKNOWN

    def traffic(self, hosts: Sequence[int]) -> Traffic:
        """Return what a step needs of the network, if the ranks are on several machines.

        hosts: for each rank of the case, the index of its machine
        """
        return Traffic()

    def members(self, hosts: Sequence[int]) -> tuple[int, ...]:
        """Return the ranks that take part, evenly spaced from the first to the last.

        hosts: for each rank of the job, the index of its machine
        """
        ranks = self.key.ranks
        return tuple(place * (len(hosts) - 1) // max(1, ranks - 1) for place in range(ranks))

    def crossing(self, hosts: Sequence[int]) -> Traffic | None:
        """Return the traffic of a step, or None if all its ranks are on one machine.

        hosts: as for `members`
        """
        own = [hosts[rank] for rank in self.members(hosts)]
        return self.traffic(own) if len(set(own)) > 1 else None

    # Called on all ranks of the case together.

    def open(self, comm: Any, timeout_s: float) -> None:
        """Called once at the beginning.

        - comm: communicator of the ranks of the case; it outlives the case
        - timeout_s: timeout for healmpi's transport. It is longer than the limit of the watchdog,
          so that the watchdog reports the error.
        """
        self.comm, self.rank = comm, comm.Get_rank()

    def begin(self) -> None:
        """Allocate memory for a block."""

    def fill(self, first: int) -> None:
        """Write the messages of the steps `first`, `first` + 1, ..."""

    def step(self, place: int) -> None:
        """Execute one step of the block. Only this is timed."""
        raise NotImplementedError

    def check(self, first: int) -> str:
        """Return a description of wrong data that this rank received, or ''."""
        return ""

    def end(self) -> None:
        """Free the memory of the block."""

    def close(self) -> None:
        """Called once at the end."""


def with_needs(cases: Sequence[Case], hosts: Sequence[int]) -> list[Case]:
    """Return these cases and those that their bounds need, in the same order on all ranks.

    hosts: for each rank, the index of its machine
    """
    found: dict[Key, Case] = {}
    left = [*cases]
    while left:
        case = left.pop(0)
        if found.setdefault(case.key, case) is case:
            # Between machines the bound is that of the network, which needs no other case.
            is_local = case.crossing(hosts) is None
            left = [*(one for one in case.needs if is_local or one.reported), *left]
    return list(found.values())
