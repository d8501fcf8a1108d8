"""The averaging of a hub group: its members exchange slices, and then gather the averaged slices.

A `Backend` moves the data: see local.py and mpi/hub_groups.py. Each clock decides in its own
hub_groups.py when a group is complete, and when it is abandoned.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Protocol

import numpy as np

from healmpi.algorithms.averaging import Average, Gather


class Stage(Enum):
    """The state of a reduction on this rank."""

    MEET = auto()  # checked groups only: exchange of notices
    SCATTER = auto()
    GATHER = auto()


@dataclass(slots=True)
class Reduction:
    """The averaging of one group as one rank sees it.

    - ranks: ranks of the group, ascending
    - members_at: number of members on each of these ranks
    - hosted: members on this rank
    - by_rank: the members in the order of their ranks
    - vectors: member on this rank -> float32 [size]
    - missing: members on this rank that do not take part
    - refused: members whose vectors contain NaN or infinity. Other ranks see only slices, so the
      rank with the whole vector checks it and reports the result.
    - complete: whether all members on this rank take part
    - packed: see EnterGroup
    - handle: whatever the backend stores for this reduction
    """

    epoch: int
    members: tuple[int, ...]
    weights: tuple[int, ...]
    reused: bool
    ranks: tuple[int, ...]
    members_at: tuple[int, ...]
    hosted: tuple[int, ...]
    by_rank: tuple[int, ...]
    stage: Stage = Stage.SCATTER
    vectors: dict[int, np.ndarray] = field(default_factory=dict)
    missing: set[int] = field(default_factory=set)
    refused: set[int] = field(default_factory=set)
    complete: bool = False
    packed: int = 0
    handle: Any = None

    @classmethod
    def of(
        cls,
        epoch: int,
        members: tuple[int, ...],
        weights: tuple[int, ...],
        reused: bool,
        rank_of: Callable[[int], int],
        rank: int,
    ) -> Reduction:
        """Create this rank's part of the reduction of these members. rank_of: node -> rank."""
        at = Counter(map(rank_of, members))
        ranks = tuple(sorted(at))
        hosted = tuple(member for member in members if rank_of(member) == rank)
        counts = tuple(at[one] for one in ranks)
        by_rank = tuple(sorted(members, key=rank_of))
        return cls(epoch, members, weights, reused, ranks, counts, hosted, by_rank)

    @property
    def counted(self) -> tuple[int, ...]:
        """The weight of each member's vector; 0 if it has none or was rejected."""
        return tuple(
            0 if member in self.refused else weight
            for member, weight in zip(self.members, self.weights, strict=True)
        )


class GuardedAverage:
    """An averaging rule that defers errors.

    An error in the middle of a collective operation would make the other ranks wait for ever.
    Instead the operation continues with zeros, and the host raises the error after the step.

    failure: the first error
    """

    def __init__(self, average: Average):
        self._average = average
        self.elementwise, self.measures = average.elementwise, average.measures
        self.failure: Exception | None = None

    def __call__(
        self,
        vectors: Sequence[np.ndarray],
        weights: Sequence[int],
        gather: Gather | None = None,
        out: np.ndarray | None = None,
    ) -> np.ndarray | None:
        """Average as the rule does.

        gather: exchanges sums with other ranks. If the vectors are slices, rules that use distances
            or norms need it.
        out: an array in which the rule may return its result
        """
        try:
            average = self._average if gather is None else self._average.in_slices(gather)
            return (average if out is None else average.into(out))(vectors, weights)
        except Exception as error:
            self.failure = self.failure or error
            return np.zeros_like(vectors[0])


class Backend(Protocol):
    """Moves the vectors of a reduction between the ranks of its group.

    together: whether all ranks of the group must call `gather` in the same tick, even if a member
        is missing
    """

    @property
    def together(self) -> bool: ...

    def prepare(self, reduction: Reduction, size: int) -> None:
        """Provide a communicator for the group.

        Every rank of the group calls this in the same tick.

        size: number of floats in a vector
        """

    def scatter(self, reduction: Reduction) -> None:
        """Start the exchange of slices."""

    def gather(self, reduction: Reduction) -> None:
        """Complete the exchange, average this rank's slice and start gathering the averages.

        Every rank of the group has started the exchange.
        """

    def result(self, reduction: Reduction) -> np.ndarray | None:
        """Complete the gathering, which every rank of the group has started.

        Returns float32 [size], or None if all weights are 0.
        """

    def abandon(self, reduction: Reduction) -> None:
        """Abandon the reduction: start the operations that other ranks need, and wait for none."""

    def end_cycle(self) -> None:
        """Free communicators that were used neither in this cycle nor in the one before."""


def group_lifetime(patience: int) -> int:
    """How long a hub group is kept. No member can enter it after that."""
    return 4 * patience
