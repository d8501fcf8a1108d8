"""Times plain MPI, with which results/headline.py compares the cycles of a run.

An MPI_Allreduce shows what another protocol would take. The bare calls of a round show what this
protocol takes without healmpi: they move and add the same bytes between the same ranks. They have
their buffers already, agree on nothing, look for no NaN, and do not divide their sums.

The all-reduce is timed before the cycles, and the bare calls after them. A run that was resumed, or
has one rank, has no bare figures.
"""

import itertools
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np
from mpi4py import MPI

from healmpi.machine import model_buffers
from healmpi.transport.interface import HubRound
from healmpi.transport.mpi.hub_groups import slices_of

REPEATS = 20


def allreduce_seconds(floats: int) -> np.ndarray:
    """Times of the slowest rank to sum float32 [floats] over all ranks: float64 [REPEATS].

    Called on all ranks together. The calls end because the ranks have just met.
    """
    world = MPI.COMM_WORLD
    vector, total = _ones(floats), _ones(floats)
    world.Allreduce(vector, total)  # opens the connections
    return np.array([_timed(world, world.Allreduce, vector, total) for _ in range(REPEATS)])


def bare_seconds(rounds: Sequence[HubRound], rank_of: Sequence[int], floats: int) -> np.ndarray:
    """Times of the slowest rank for the bare calls of these rounds: float64 [rounds].

    Called on all ranks together. The calls end because the ranks have just met, and each has a
    receive for every send.
    """
    comm = MPI.COMM_WORLD.Dup()
    calls = _BareCalls(comm, rank_of, floats)
    seconds = np.zeros(len(rounds))
    for index, whole in enumerate(rounds):
        round_ = calls.own_part(whole)
        buffers = calls.buffer_count
        seconds[index] = _timed(comm, calls.play, round_)
        if comm.allreduce(calls.buffer_count > buffers, MPI.LOR):
            seconds[index] = _timed(comm, calls.play, round_)  # without creating buffers
    comm.Free()
    return seconds


def _timed(comm: MPI.Intracomm, work: Callable[..., None], *arguments: Any) -> float:
    """Time of the slowest rank for work that all begin together."""
    comm.Barrier()
    started = time.perf_counter()
    work(*arguments)
    return comm.allreduce(time.perf_counter() - started, MPI.MAX)


def _ones(floats: int) -> np.ndarray:
    """A vector in the same kind of memory as the models of the run."""
    vector = model_buffers.empty(floats)
    vector.fill(1)
    return vector


class _BareCalls:
    """The part of one rank in a round. Within a rank, nothing is copied."""

    def __init__(self, comm: MPI.Intracomm, rank_of: Sequence[int], floats: int):
        self._comm, self._rank, self._rank_of = comm, comm.Get_rank(), rank_of
        self._floats = floats
        self._trained = defaultdict[int, np.ndarray](lambda: _ones(floats))  # by node
        self._buffers: list[np.ndarray] = []
        self._open: list[MPI.Request] = []

    @property
    def buffer_count(self) -> int:
        return len(self._trained) + len(self._buffers)

    def own_part(self, round_: HubRound) -> HubRound:
        """Return the round without the models that neither leave nor reach this rank."""

        def own(pairs: Sequence[tuple[int, int]]) -> list[tuple[int, int]]:
            rank_of = self._rank_of
            return [pair for pair in pairs if self._rank in (rank_of[pair[0]], rank_of[pair[1]])]

        return round_._replace(sent=own(round_.sent), answered=own(round_.answered))

    def play(self, round_: HubRound) -> None:
        """Make the calls of a round. They follow each other as in the run."""
        unused = self._unused_buffers()
        sums = self._collect(round_, unused)
        total = self._add_among_hubs(round_.hubs, sums, unused) if sums else None
        for hub, client in round_.answered:
            source, target = self._rank_of[hub], self._rank_of[client]
            if source == self._rank != target:
                self._send(total, target)
            elif target == self._rank != source:
                self._receive(next(unused), source)
        self._wait()

    def _collect(self, round_: HubRound, unused: Iterator[np.ndarray]) -> dict[int, np.ndarray]:
        """Bring the models to the hubs. Returns the sum of each hub of this rank."""
        models: dict[int, list[np.ndarray]] = {
            hub: [] for hub in round_.hubs if self._rank_of[hub] == self._rank
        }
        for client, hub in round_.sent:
            source, target = self._rank_of[client], self._rank_of[hub]
            if source == target == self._rank:
                models[hub].append(self._trained[client])
            elif source == self._rank:
                self._send(self._trained[client], target)
            elif target == self._rank:
                models[hub].append(self._receive(next(unused), source))
        self._wait()
        return {
            hub: _added(its, next(unused)) if len(its) > 1 else (its or [self._trained[hub]])[0]
            for hub, its in models.items()
        }

    def _add_among_hubs(
        self, hubs: Sequence[int], sums: dict[int, np.ndarray], unused: Iterator[np.ndarray]
    ) -> np.ndarray:
        """Each rank with hubs adds one slice of all their sums, and sends it to the others."""
        if len(hubs) == 1:
            return sums[hubs[0]]
        ranks = sorted({self._rank_of[hub] for hub in hubs})
        bounds = slices_of(self._floats, len(ranks))
        slices = dict(zip(ranks, itertools.starmap(slice, bounds), strict=True))
        mine = slices.pop(self._rank)
        length = mine.stop - mine.start
        spaces = (
            buffer[start : start + length]
            for buffer in unused
            for start in range(0, self._floats - length + 1, max(1, length))
        )
        parts = []
        for hub in hubs:
            if hub in sums:
                parts.append(sums[hub][mine])
                for rank, theirs in slices.items():
                    self._send(sums[hub][theirs], rank)
            else:
                parts.append(self._receive(next(spaces), self._rank_of[hub]))
        self._wait()
        total = next(unused)
        _added(parts, total[mine])
        for rank, theirs in slices.items():
            self._send(total[mine], rank)
            self._receive(total[theirs], rank)
        self._wait()
        return total

    def _unused_buffers(self) -> Iterator[np.ndarray]:
        for index in itertools.count():
            if index == len(self._buffers):
                self._buffers.append(_ones(self._floats))
            yield self._buffers[index]

    def _send(self, vector: np.ndarray | None, rank: int) -> None:
        self._open.append(self._comm.Isend([vector, MPI.FLOAT], rank))

    def _receive(self, buffer: np.ndarray, rank: int) -> np.ndarray:
        self._open.append(self._comm.Irecv([buffer, MPI.FLOAT], rank))
        return buffer

    def _wait(self) -> None:
        MPI.Request.Waitall(self._open)
        self._open.clear()


def _added(vectors: Sequence[np.ndarray], total: np.ndarray) -> np.ndarray:
    """Write the sum of two or more vectors into `total`, and return that."""
    np.add(vectors[0], vectors[1], out=total)
    for vector in vectors[2:]:
        total += vector
    return total
