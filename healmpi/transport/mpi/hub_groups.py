"""Averages in hub groups over MPI, and manages their communicators.

`MPI_Comm_create_group` involves only the ranks of the members and blocks until all of them call it.
They do, because the members have agreed on the group by point-to-point messages
(algorithms/heal/agreement.py), and a rank keeps the promises of its nodes even if they have
crashed.

The average moves as little data as a ring allreduce: 2 (r - 1) / r of a vector into and out of each
of r ranks. Each rank receives the same slice of every vector (Ialltoallv) and adds these slices in
node order. Then the averaged slices are gathered (Iallgatherv). So the bits do not depend on how
nodes are distributed over ranks.

- A rule that needs distances or norms computes sums over its slices, and the ranks exchange these
  sums.
- For a rule that needs whole vectors in other ways, every rank receives all vectors in the first
  step, and there is no second one.

A communicator with an unfinished collective must never be freed (Open MPI crashes). An abandoned
communicator is kept with its buffers and freed when its last request has completed.
"""

import functools
import itertools
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import numpy as np
from mpi4py import MPI

from healmpi.algorithms.averaging import BLOCK, MOST_AT_ONCE, is_finite, note_finite
from healmpi.machine import model_buffers
from healmpi.transport.backoff import Backoff
from healmpi.transport.hub_groups import GuardedAverage, Reduction, Stage
from healmpi.transport.interface import Facts
from healmpi.transport.wire_checks import WireChecks, holds, with_sum

SETTLE_S = 10.0
"""Maximum time that `close` waits for abandoned collectives. Incomplete ones are never freed."""


_NEVER_FREED: list = []
"""Collectives that did not complete. MPI may still write into their buffers."""


@dataclass(slots=True)
class _Collectives:
    """The collectives of one reduction and their buffers.

    - comm: None if one rank hosts all members
    - slices: the part of the vectors that each rank averages, (from, to)
    - own: for each member on this rank, the slice that stays here. MPI would copy it
    - all_finite: bool [1], whether the averaged slices of all ranks are; None: nobody has asked
    """

    comm: MPI.Intracomm | None
    size: int
    slices: list[tuple[int, int]]
    requests: list[MPI.Request] = field(default_factory=list)
    buffers: list[np.ndarray] = field(default_factory=list)
    own: list[np.ndarray] = field(default_factory=list)
    received: np.ndarray | None = None
    result: np.ndarray | None = None
    all_finite: np.ndarray | None = None


@dataclass(slots=True)
class _Communicator:
    comm: MPI.Intracomm
    used_in: int


class MpiGroupBackend:
    """Owns all communicators of hub groups on this rank.

    - comm: parent communicator, used only to create groups
    - average: how hubs average
    - patience: creates the Backoff with which this rank waits for the sums of other ranks
    - checks: if given, each slice is followed by a checksum
    """

    def __init__(
        self,
        comm: MPI.Intracomm,
        facts: Facts,
        average: GuardedAverage,
        patience: Callable[[], Backoff],
        checks: WireChecks | None = None,
    ):
        self._parent, self._facts, self._average = comm, facts, average
        self._checks, self._patience = checks, patience
        self.together = average.measures
        self._sliced = average.elementwise or average.measures
        self._extra = 0 if checks is None else 1  # additional floats for the checksum of each slice
        self._parent_group = comm.Get_group()
        self._rank = comm.Get_rank()
        self._communicators: dict[int, _Communicator] = {}
        self._abandoned: list[_Collectives] = []
        self._cycles = 0
        self.resumed = (
            False  # a resumed run has its groups, but must create their communicators again
        )

    # The interface of Backend.

    def prepare(self, reduction: Reduction, size: int) -> None:
        ranks = len(reduction.ranks)
        slices = (
            slices_of(size, ranks, self._average.measures) if self._sliced else [(0, size)] * ranks
        )
        comm = self._communicator(reduction) if ranks > 1 else None
        reduction.handle = _Collectives(comm, size, slices)

    def _communicator(self, reduction: Reduction) -> MPI.Intracomm:
        known = self._communicators.get(reduction.epoch)
        if known is not None:
            known.used_in = self._cycles
            self._facts.add("communicators_reused")
            return known.comm
        assert not reduction.reused or self.resumed, (
            f"the communicator of group {reduction.epoch} has been freed"
        )
        group = self._parent_group.Incl(reduction.ranks)
        # This cannot hang: all ranks of the group call it in this tick and in the same order, even
        # if their members have crashed.
        comm = self._parent.Create_group(group, tag=reduction.epoch % 32768)
        group.Free()
        self._communicators[reduction.epoch] = _Communicator(comm, self._cycles)
        self._facts.add("communicators_created")
        return comm

    def scatter(self, reduction: Reduction) -> None:
        if reduction.handle.comm is not None:
            self._start_scatter(
                reduction, [reduction.vectors[member] for member in reduction.hosted]
            )

    def gather(self, reduction: Reduction) -> None:
        collectives: _Collectives = reduction.handle
        if collectives.comm is None:
            if reduction.complete:
                collectives.result = self._average(
                    [reduction.vectors[member] for member in reduction.members], reduction.counted
                )
            return
        own = self._own_slice(reduction) if self._sliced else None
        averaged = self._average_received(reduction, own)
        collectives.received = None
        collectives.own = []
        collectives.buffers.clear()
        if own is not None:
            self._start_gather(reduction, own, averaged)
        else:
            collectives.result = averaged

    def _own_slice(self, reduction: Reduction) -> np.ndarray:
        """Create the vector that is gathered. Returns this rank's slice of it, without a checksum."""
        collectives: _Collectives = reduction.handle
        place = reduction.ranks.index(self._rank)
        low, high = (bound + place * self._extra for bound in collectives.slices[place])
        checksums = self._extra * len(reduction.ranks)
        collectives.result = model_buffers.empty(collectives.size + checksums)
        return collectives.result[low:high]

    def _average_received(self, reduction: Reduction, out: np.ndarray | None) -> np.ndarray | None:
        """Complete the scatter, and average what it has brought to this rank, if possible in `out`."""
        collectives: _Collectives = reduction.handle
        assert collectives.received is not None
        collectives.requests.pop().Wait()  # cannot hang: all ranks of the group have started it
        senders = [member for member in reduction.by_rank if member not in reduction.hosted]
        received = collectives.received.reshape(len(senders), -1)
        rows = self._checked(received, "the model of node", senders)
        row_of = dict(zip((*senders, *reduction.hosted), (*rows, *collectives.own), strict=True))
        sums = functools.partial(self._gather_sums, collectives) if self._average.measures else None
        vectors = [row_of[one] for one in reduction.members]
        return self._average(vectors, reduction.counted, sums, out)

    def _gather_sums(self, collectives: _Collectives, own: np.ndarray) -> np.ndarray:
        """Gather the block sums of all ranks, in order: float64 [rows, blocks]. Raises StepTimeout.

        own: the sums of this rank

        This cannot hang: all ranks of the group are averaging now, and they decide from the same
        numbers which sums they need.
        """
        assert collectives.comm is not None
        blocks = [-(-(high - low) // BLOCK) for low, high in collectives.slices]
        counts = [len(own) * count for count in blocks]
        found = np.empty(sum(counts))
        request = collectives.comm.Iallgatherv(
            [own, own.size, MPI.DOUBLE], [found, (counts, _offsets(counts)), MPI.DOUBLE]
        )
        collectives.requests.append(request)
        collectives.buffers += [own, found]
        patience = self._patience()
        while not request.Test():
            patience.rest()
        collectives.requests.pop()
        parts = np.split(found, _offsets(counts)[1:])
        return np.hstack(
            [part.reshape(len(own), count) for part, count in zip(parts, blocks, strict=True)]
        )

    def result(self, reduction: Reduction) -> np.ndarray | None:
        collectives: _Collectives = reduction.handle
        if collectives.requests:
            # This cannot hang: all ranks of the group have started them.
            MPI.Request.Waitall(collectives.requests)
            collectives.requests.clear()
            collectives.result = self._without_sums(collectives, reduction)
        if collectives.result is None or sum(reduction.counted) == 0:
            return None
        collectives.result.flags.writeable = False
        if collectives.all_finite is not None and collectives.all_finite[0]:
            note_finite(collectives.result)
        return collectives.result

    def abandon(self, reduction: Reduction) -> None:
        collectives: _Collectives = reduction.handle
        self._facts.add("reductions_abandoned")
        if collectives.comm is None:
            return
        # The other ranks have started this collective, so take part with zeros to let it complete.
        if not reduction.complete and reduction.stage is Stage.SCATTER:
            self._start_scatter(
                reduction, [np.zeros(collectives.size, np.float32)] * len(reduction.hosted)
            )
        elif not reduction.complete and self._average.elementwise:
            self._start_gather(reduction, self._own_slice(reduction), None)
        del self._communicators[reduction.epoch]
        self._abandoned.append(collectives)

    def end_cycle(self) -> None:
        """Free communicators that were used neither in this cycle nor in the one before.

        Also frees abandoned ones whose collectives have completed.
        """
        self._cycles += 1
        for epoch, known in list(self._communicators.items()):
            if known.used_in < self._cycles - 1:
                self._free(known.comm)
                del self._communicators[epoch]
        self._reap()

    def close(self) -> None:
        """Free everything. Waits at most SETTLE_S for abandoned collectives."""
        deadline = time.monotonic() + SETTLE_S
        self._reap()
        while self._abandoned and time.monotonic() < deadline:
            time.sleep(0.001)
            self._reap()
        self._facts.add("communicators_left", len(self._abandoned))
        _NEVER_FREED.extend(self._abandoned)
        for known in self._communicators.values():
            self._free(known.comm)
        self._communicators.clear()
        self._parent_group.Free()

    # The collectives.

    def _start_scatter(self, reduction: Reduction, vectors: list[np.ndarray]) -> None:
        collectives: _Collectives = reduction.handle
        assert collectives.comm is not None
        lengths = [high - low + self._extra for low, high in collectives.slices]
        hosted = len(reduction.hosted)
        send_counts = [hosted * length for length in lengths]
        # Without slices, all ranks receive the same whole vectors.
        bounds = collectives.slices if self._sliced else collectives.slices[:1]
        offsets = _offsets(send_counts) if self._sliced else [0] * len(lengths)
        parts = [vector[low:high] for low, high in bounds for vector in vectors]
        if self._checks is not None:
            send = np.concatenate([with_sum(part) for part in parts])
        else:
            send = vectors[0] if hosted == 1 else np.concatenate(parts)

        place = reduction.ranks.index(self._rank)
        collectives.own = [vector[slice(*collectives.slices[place])] for vector in vectors]
        receive_counts = [count * lengths[place] for count in reduction.members_at]
        send_counts[place] = receive_counts[place] = 0
        collectives.received = model_buffers.empty(sum(receive_counts))
        collectives.buffers += [send, collectives.received]
        collectives.requests.append(
            collectives.comm.Ialltoallv(
                [send, (send_counts, offsets), MPI.FLOAT],
                [collectives.received, (receive_counts, _offsets(receive_counts)), MPI.FLOAT],
            )
        )

    def _start_gather(self, reduction: Reduction, own: np.ndarray, part: np.ndarray | None) -> None:
        """Start to gather in place. own: see `_own_slice`; part: its values, or None for zeros."""
        collectives: _Collectives = reduction.handle
        assert collectives.comm is not None and collectives.result is not None
        if part is None or not np.may_share_memory(part, own):
            own[:] = 0 if part is None else part
        lengths = [high - low + self._extra for low, high in collectives.slices]
        offsets = _offsets(lengths)
        if self._checks is not None:
            start = offsets[reduction.ranks.index(self._rank)]
            collectives.result[start : start + len(own) + 1] = with_sum(own)
        collectives.buffers.append(collectives.result)
        collectives.requests.append(
            collectives.comm.Iallgatherv(
                MPI.IN_PLACE, [collectives.result, (lengths, offsets), MPI.FLOAT]
            )
        )
        if collectives.size > MOST_AT_ONCE and self._checks is None:
            # Each rank looks for NaN in its slice, so that no client need search the whole average.
            collectives.all_finite = np.array([part is None or is_finite(part)])
            collectives.requests.append(
                collectives.comm.Iallreduce(MPI.IN_PLACE, collectives.all_finite, MPI.LAND)
            )

    def _checked(self, rows: np.ndarray, what: str, numbers: Sequence[int]) -> np.ndarray:
        """Verify the checksums of the rows and return the rows without them.

        - rows: float32 [numbers, floats]
        - what: names a row in an error message, such as 'the model of node'
        - numbers: for each row, the node or rank that follows `what` in that message
        """
        if self._checks is None:
            return rows
        for row, number in zip(rows, numbers, strict=True):
            if not holds(row):
                self._checks.report(f"{what} {number} in a hub group")
        return rows[:, :-1]

    def _without_sums(self, collectives: _Collectives, reduction: Reduction) -> np.ndarray | None:
        """Verify the checksums of the gathered average and return it without them."""
        if self._checks is None or collectives.result is None:
            return collectives.result
        ends = list(itertools.accumulate(high - low + 1 for low, high in collectives.slices))
        parts = np.split(collectives.result, ends[:-1])
        return np.concatenate(
            [
                self._checked(part[None], "the part of rank", [rank])[0]
                for part, rank in zip(parts, reduction.ranks, strict=True)
            ]
        )

    # Abandoned communicators.

    def _reap(self) -> None:
        resting = [
            collectives
            for collectives in self._abandoned
            if MPI.Request.Testall(collectives.requests)
        ]
        for collectives in resting:
            assert collectives.comm is not None
            self._free(collectives.comm)
            self._abandoned.remove(collectives)

    def _free(self, comm: MPI.Intracomm) -> None:
        comm.Free()
        self._facts.add("communicators_freed")


def slices_of(size: int, ranks: int, in_blocks: bool = False) -> list[tuple[int, int]]:
    """The part of the vectors that each rank averages, (from, to).

    in_blocks: whether the rule adds up blocks, each of which must then be on one rank
    """
    unit = model_buffers.LINE_FLOATS if size > MOST_AT_ONCE else 1
    if in_blocks:
        unit = BLOCK
    units = -(-size // unit)
    bounds = [min(size, index * units // ranks * unit) for index in range(ranks + 1)]
    return list(itertools.pairwise(bounds))


def _offsets(counts: list[int]) -> list[int]:
    return [*itertools.accumulate(counts, initial=0)][:-1]
