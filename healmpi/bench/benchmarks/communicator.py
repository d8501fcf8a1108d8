"""Benchmark `communicator`: create, reuse and free the communicator of a group.

It measures healmpi's hub groups (transport/mpi/hub_groups.py), which use MPI_Comm_create_group.
"""

from collections.abc import Callable, Sequence
from typing import Any

from healmpi.bench.case import Bound, Case, Setting, Traffic
from healmpi.bench.shared import Sum, free_communicators, hub_groups, reduction

MADE_AT_ONCE = 8
"""Communicators per block. An MPI library supports only a few thousand."""


class GroupCase(Case):
    """A group of all ranks of the case."""

    benchmark, awaits = "communicator", "all members to join their group"

    def __init__(self, ranks: int, needs: Sequence[Case] = (), steps: int = MADE_AT_ONCE):
        super().__init__(ranks=ranks, needs=needs, steps=steps)

    def open(self, comm: Any, timeout_s: float) -> None:
        super().open(comm, timeout_s)
        self._groups = hub_groups(comm, timeout_s)

    def fill(self, first: int) -> None:
        self._made = [reduction(self.comm, epoch) for epoch in range(first, first + self.steps)]

    def step(self, place: int) -> None:
        self._groups.prepare(self._made[place], self.key.ranks)

    def check(self, first: int) -> str:
        for one in self._made:
            comm, whole = one.handle.comm, list(range(self.key.ranks))
            if comm.Get_rank() != self.rank or comm.allgather(self.rank) != whole:
                what = "does not contain the right members in the right order"
                return f"the communicator of group {one.epoch} {what}"
        return ""

    def close(self) -> None:
        self._groups.close()


class Create(GroupCase):
    """Create a communicator with MPI_Comm_create_group."""

    variant = "create"

    def __init__(self, ranks: int):
        super().__init__(ranks, [Sum(ranks=ranks)])

    def check(self, first: int) -> str:
        found = super().check(first)
        free_communicators(self._groups)
        return found

    def bound(self, least: Callable[[Case], float]) -> Bound:
        return Bound(least(self.needs[0]), "an MPI_Allreduce of one number among its members")

    def traffic(self, hosts: Sequence[int]) -> Traffic:
        return Traffic(1)


class Reuse(GroupCase):
    """Use the communicator of the same members again. Nothing is sent."""

    variant = "reuse"

    def fill(self, first: int) -> None:
        self._made = [reduction(self.comm, 0) for _ in range(self.steps)]


class Free(GroupCase):
    """Free a communicator that was not used for a cycle."""

    variant = "free"

    def __init__(self, ranks: int):
        super().__init__(ranks, steps=1)

    def fill(self, first: int) -> None:
        super().fill(first)
        super().step(0)
        self._wrong = super().check(first)
        self._groups.end_cycle()

    def step(self, place: int) -> None:
        self._groups.end_cycle()

    def check(self, first: int) -> str:
        return self._wrong


def cases(setting: Setting) -> Sequence[Case]:
    """All variants for groups of 2, 4, 8, ... and of all ranks."""
    sizes = sorted(
        {min(2**power, setting.size) for power in range(1, setting.size.bit_length() + 1)}
    )
    return [kind(ranks) for kind in (Create, Reuse, Free) for ranks in sizes]
