"""Averaging in hub groups in lockstep.

A reduction takes two ticks. In the first the members exchange slices of their vectors, in the
second the averaged slices are gathered. If a member does not take part in a tick, its rank sends a
notice to the other ranks of the group. Then all abandon the reduction, and do not wait for
operations that have been started. A tick ends only when all its messages have arrived, so a rank
that has no notice knows that all took part.

        enter / absent          all took part?               all took part?
    ------------------> SCATTER ------- yes -------> GATHER ------- yes -------> averaged
                           \\------------- no -----------\\------------- no --------> abandoned

The outcome is the same on all ranks and does not depend on timing, so every transport gives the
same bits. If a member crashes, its rank still takes part in the operations that the member had
promised to join (creating the communicator, open collectives), so that no collective stays
incomplete.

If the members must first make sure that all have received the same group (`checked`), one more tick
precedes these. In that tick all its ranks exchange notices, and a rank abandons the group if the
notice of another rank is missing.

A `Backend` moves the data: see transport/hub_groups.py.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from healmpi.algorithms.averaging import is_finite
from healmpi.messages import Commitment
from healmpi.node import EnterGroup, GroupAbandoned, GroupAveraged
from healmpi.transport.hub_groups import Backend, Reduction, Stage


class Notice(NamedTuple):
    """What a rank reports to another rank of the group at the end of a tick.

    - rank: the receiver; after it has arrived, the sender
    - complete: whether all members of the sender took part
    - refused: members of the sender whose vectors contain NaN or infinity
    """

    rank: int
    epoch: int
    complete: bool
    refused: tuple[int, ...] = ()


class LockstepGroups:
    """The open reductions of one rank.

    Nodes `enter` them or are reported `absent`. `begin_close` and `end_close` are called before and
    after a tick is closed.

    - size: number of floats in a vector
    - rank_of: node -> rank
    """

    def __init__(self, rank: int, size: int, rank_of: Callable[[int], int], backend: Backend):
        self._rank, self._size, self._rank_of, self._backend = rank, size, rank_of, backend
        self._open: dict[int, Reduction] = {}
        # node -> seconds of work for groups since the host last cleared it
        self.seconds_of: dict[int, float] = {}

    def enter(self, node: int, action: EnterGroup, tick: int = 0) -> None:
        """A node of this rank enters its group.

        tick: not used in lockstep
        """
        group = Commitment(
            action.epoch, action.members, action.weights, action.reused, action.checked
        )
        reduction = self._reduction(group)
        reduction.vectors[node] = action.vector
        reduction.packed = action.packed
        if not is_finite(action.vector):
            reduction.refused.add(node)

    def absent(self, node: int, group: Commitment) -> None:
        """A node of this rank has crashed before it entered a group that it had promised to enter.

        Its rank still has to take part in the group's collective operations.
        """
        self._reduction(group).missing.add(node)

    def fail(self, node: int) -> None:
        """A node of this rank crashes during its reduction."""
        for reduction in self._open.values():
            if node in reduction.vectors:
                reduction.missing.add(node)

    def busy(self) -> bool:
        """Whether a reduction is open on this rank, so that the next tick must not be skipped."""
        return bool(self._open)

    def _reduction(self, group: Commitment) -> Reduction:
        epoch, members, weights, reused, checked = group
        if epoch not in self._open:
            self._open[epoch] = Reduction.of(
                epoch, members, weights, reused, self._rank_of, self._rank
            )
            if checked:
                self._open[epoch].stage = Stage.MEET
        found = self._open[epoch]
        # All ranks must have the same members for an epoch.
        assert found.members == members, (
            f"group {epoch} has two member lists: {found.members} and {members}"
        )
        return found

    def begin_close(self) -> list[Notice]:
        """Do this tick's part of every open reduction. Returns the notices for the other ranks."""
        notices: list[Notice] = []
        # All ranks process groups in the same order, since creating a communicator blocks until all
        # of its ranks do so.
        for epoch in sorted(self._open):
            reduction = self._open[epoch]
            started = time.perf_counter()
            self._advance(reduction)
            self._charge(reduction, started)
            refused = tuple(sorted(reduction.refused.intersection(reduction.hosted)))
            if reduction.complete and not refused and reduction.stage is not Stage.MEET:
                continue
            notices += [
                Notice(rank, epoch, reduction.complete, refused)
                for rank in reduction.ranks
                if rank != self._rank
            ]
        return notices

    def _advance(self, reduction: Reduction) -> None:
        reduction.complete = not reduction.missing and len(reduction.vectors) == len(
            reduction.hosted
        )
        if reduction.stage is Stage.SCATTER:
            self._backend.prepare(reduction, self._size)
            if reduction.complete:
                self._backend.scatter(reduction)
        elif reduction.stage is Stage.GATHER and (reduction.complete or self._backend.together):
            self._backend.gather(reduction)

    def end_close(
        self, tick: int, notices: Iterable[Notice]
    ) -> list[tuple[int, GroupAveraged | GroupAbandoned]]:
        """Process the notices of the other ranks.

        tick: the next tick

        Returns the outcomes that nodes of this rank receive in that tick, sorted by node.
        """
        if not self._open:
            return []
        notices = list(notices)
        broken = {
            epoch
            for epoch, reduction in self._open.items()
            if not reduction.complete or self._lacks_a_rank(reduction, notices)
        }
        for notice in notices:
            if not notice.complete:
                broken.add(notice.epoch)
            elif notice.refused and notice.epoch in self._open:
                self._open[notice.epoch].refused.update(notice.refused)
        outcomes: list[tuple[int, GroupAveraged | GroupAbandoned]] = []
        for epoch in sorted(self._open):
            reduction = self._open[epoch]
            started = time.perf_counter()
            if epoch in broken:
                if reduction.stage is not Stage.MEET:
                    self._backend.abandon(reduction)
                event: GroupAveraged | GroupAbandoned = GroupAbandoned(tick, epoch)
            elif reduction.stage is not Stage.GATHER:
                reduction.stage = (
                    Stage.GATHER if reduction.stage is Stage.SCATTER else Stage.SCATTER
                )
                continue
            else:
                event = GroupAveraged(
                    tick,
                    epoch,
                    self._backend.result(reduction),
                    len(reduction.members),
                    len(reduction.refused),
                    reduction.packed,
                )
            self._charge(reduction, started)
            del self._open[epoch]
            outcomes += [(node, event) for node in reduction.hosted]
        return sorted(outcomes, key=lambda pair: pair[0])

    def _lacks_a_rank(self, reduction: Reduction, notices: Sequence[Notice]) -> bool:
        """Whether the notice of a rank of this checked group is missing.

        If none is missing on any rank, all ranks know that all have the same group.
        """
        if reduction.stage is not Stage.MEET:
            return False
        return not {*reduction.ranks} <= {
            self._rank,
            *(notice.rank for notice in notices if notice.epoch == reduction.epoch),
        }

    def give_up(self) -> None:
        """Abandon all reductions, since the run ends in the middle of a cycle on all ranks."""
        for epoch in sorted(self._open):
            if self._open[epoch].stage is not Stage.MEET:
                self._backend.abandon(self._open[epoch])
        self._open.clear()

    def end_cycle(self, tick: int = 0) -> None:
        """End a cycle. No reduction may be open."""
        assert not self._open, f"reductions still open at the end of a cycle: {sorted(self._open)}"
        self._backend.end_cycle()

    def _charge(self, reduction: Reduction, started: float) -> None:
        share = (time.perf_counter() - started) / len(reduction.hosted)
        for node in reduction.hosted:
            self.seconds_of[node] = self.seconds_of.get(node, 0.0) + share
