"""Benchmark `exchange`: send models with healmpi's transport, compared with plain Send and Recv.

Variants: one model per tick, there and back; a burst there and back; a burst in both directions;
and one model with checksums (results.wire_checks). Each received model gets its own array, as in a
run.
"""

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from mpi4py import MPI

from healmpi.bench import buffers
from healmpi.bench.benchmarks.messages import Latency
from healmpi.bench.buffers import HostMemory
from healmpi.bench.case import MODEL_BYTES, Bound, Case, Setting, Traffic
from healmpi.bench.shared import Copy, TransportNode

BURST, BURST_BYTES = 16, 2**24
"""Number of models in a burst. Bursts of large models are shorter, but have at least two."""


class ModelExchange(Case):
    """Models between two ranks.

    both: whether the two ranks send at the same time, instead of one after the other
    """

    benchmark, awaits = "exchange", "a model"

    def __init__(self, size: int, degree: int, both: bool):
        self.variant += ", both ways" * both
        calls = Latency(HostMemory(), buffers.WORD_BYTES, moves=False)
        super().__init__(size, 2, degree, [calls, Copy(size)])
        self._both, self.by_first, self.parts = both, not both, degree * (1 if both else 2)

    def begin(self) -> None:
        word = buffers.word(self.key.bytes)
        self._out = np.zeros((self.steps * self.key.degree, self.key.bytes // word.itemsize), word)
        self._models = list(self._out.view(np.float32))

    def fill(self, first: int) -> None:
        buffers.write(self._out, self.rank, first * self.key.degree)

    def _burst(self, place: int) -> list[np.ndarray]:
        """Return the models that this rank sends in a step, float32 [floats] each."""
        return self._models[place * self.key.degree : (place + 1) * self.key.degree]

    def end(self) -> None:
        del self._out, self._models

    def bound(self, least: Callable[[Case], float]) -> Bound:
        what = "one mpi4py call without data, plus one copy of the bytes"
        return Bound(sum(map(least, self.needs)), what)

    def traffic(self, hosts: Sequence[int]) -> Traffic:
        return Traffic(1 if self._both else 2, self.parts * self.key.bytes)


class HealmpiExchange(ModelExchange):
    """healmpi's transport: one tick for models in each direction."""

    variant, checks = "world", False

    def open(self, comm: Any, timeout_s: float) -> None:
        super().open(comm, timeout_s)
        self._node = TransportNode(comm, timeout_s, checks=self.checks)

    def begin(self) -> None:
        super().begin()
        self._sent = [
            [(1 - self.rank, model) for model in self._burst(place)] for place in range(self.steps)
        ]

    def fill(self, first: int) -> None:
        super().fill(first)
        self._got: list[list[Any]] = []

    def step(self, place: int) -> None:
        sent = self._sent[place]
        if self._both:
            self._got.append(self._node.exchange(sent))
        else:
            there = self._node.exchange(() if self.rank else sent)
            back = self._node.exchange(sent if self.rank else ())
            self._got.append(there or back)

    def check(self, first: int) -> str:
        degree, other = self.key.degree, 1 - self.rank
        for number, came in enumerate(self._got, first):
            if len(came) != degree:
                return f"{len(came)} of {degree} models came from rank {other} in exchange {number}"
            found = np.stack([one.payload for one in came]).view(self._out.dtype)
            if wrong := buffers.first_error(found, other, number * degree):
                return wrong
        return ""

    def end(self) -> None:
        super().end()
        self._got, self._sent = [], []

    def close(self) -> None:
        self._node.close()


class CheckedExchange(HealmpiExchange):
    """healmpi's transport with checksums (results.wire_checks)."""

    variant, checks = "world with sums", True


class PlainExchange(ModelExchange):
    """Plain MPI: Send and Recv, or Sendrecv on both ranks."""

    variant = "raw"

    def begin(self) -> None:
        super().begin()
        # Use separate arrays, as for received models. Rows of one large array would be in huge
        # pages.
        self._arrays = [np.ones_like(model) for model in self._out]

    def step(self, place: int) -> None:
        other, degree = 1 - self.rank, self.key.degree
        sent, got = self._burst(place), self._arrays[place * degree : (place + 1) * degree]
        if self._both:
            for model, array in zip(sent, got, strict=True):
                self.comm.Sendrecv([model, MPI.BYTE], other, 0, [array, MPI.BYTE], other, 0)
            return
        for turn in range(2):
            if turn == self.rank:
                for model in sent:
                    self.comm.Send([model, MPI.BYTE], other)
            else:
                for array in got:
                    self.comm.Recv([array, MPI.BYTE], other)

    def check(self, first: int) -> str:
        return buffers.first_error(np.stack(self._arrays), 1 - self.rank, first * self.key.degree)

    def end(self) -> None:
        super().end()
        del self._arrays


def cases(setting: Setting) -> Sequence[Case]:
    """Each variant with healmpi's transport and with plain MPI."""
    found: list[Case] = []
    for size in setting.sizes_or(MODEL_BYTES):
        burst = max(2, min(BURST, BURST_BYTES // size))
        for degree, both in ((1, False), (burst, False), (burst, True)):
            found += [kind(size, degree, both) for kind in (HealmpiExchange, PlainExchange)]
        found.append(CheckedExchange(size, 1, False))
    return found
