"""Benchmark `overlap`: are models transferred while a rank trains?

Two ranks send each other a model and multiply matrices in the meantime, as in the training of a
perceptron. Most MPI libraries transfer large messages only during MPI calls. The variants are:

- "left alone": no MPI calls until the training is over
- "looked after": MPI calls between training steps, as healmpi does in real time
- "sent in pieces": the same, and the model is sent in several messages

The amount of training depends only on the size of the model, so that two runs can be compared.
"""

from collections.abc import Callable, Sequence

import numpy as np
from mpi4py import MPI

from healmpi.bench import buffers
from healmpi.bench.case import MODEL_BYTES, Bound, Case, Setting, Traffic
from healmpi.bench.shared import Copy

SIZES = MODEL_BYTES[1:]

PIECE_WORDS = 2**13
"""64 KiB."""

SIDE = 64
"""Rows and columns of the matrices. They are so small that no library uses several cores."""

STEP_BYTES = 2**16
"""Bytes of the model per training step. With this value, training and transfer take about the
same time within a machine."""


class Training:
    """Training without messages. size: size of the model in bytes."""

    def __init__(self, size: int) -> None:
        self._weights = np.full((SIDE, SIDE), 0.01, np.float32)
        self._samples = np.ones((SIDE, SIDE), np.float32)
        self._out = np.empty((SIDE, SIDE), np.float32)
        self.steps = max(1, size // STEP_BYTES)

    def step(self) -> None:
        """Execute one training step, which takes a few microseconds."""
        np.matmul(self._samples, self._weights, out=self._out)


class Overlap(Case):
    """Messages, training, or both.

    - trains: whether the ranks train
    - sends: whether they send each other a model
    - calls_mpi: whether they call MPI between training steps
    - pieces: whether the model is sent in several messages
    """

    benchmark, awaits = "overlap", "a model"

    def __init__(self, variant: str, size: int, training: Training, *, trains: bool = True, sends: bool = True, calls_mpi: bool = False,
                 pieces: bool = False, needs: Sequence[Case] = ()):  # fmt: skip
        self.variant = variant
        super().__init__(size, needs=needs or [Copy(size)])
        self._training, self._trains = training, trains
        self._sends, self._calls_mpi = sends, calls_mpi
        self._words = PIECE_WORDS if pieces else size // buffers.word(size).itemsize

    def begin(self) -> None:
        shape = self.steps, self.key.bytes
        self._out, self._into = buffers.aligned(*shape), buffers.aligned(*shape)

    def fill(self, first: int) -> None:
        buffers.write(self._out, self.rank, first)

    def step(self, place: int) -> None:
        requests = self._started(place) if self._sends else []
        if self._trains:
            step, testall = self._training.step, MPI.Request.Testall
            for _ in range(self._training.steps):
                step()
                if self._calls_mpi and requests and testall(requests):
                    requests = []
        MPI.Request.Waitall(requests)

    def _started(self, place: int) -> list[MPI.Request]:
        """Start to send this rank's model and to receive the other one."""
        comm, other, words = self.comm, 1 - self.rank, self._words
        return [
            call([array[place, start : start + words], MPI.BYTE], other)
            for call, array in ((comm.Irecv, self._into), (comm.Isend, self._out))
            for start in range(0, array.shape[1], words)
        ]

    def check(self, first: int) -> str:
        return buffers.first_error(self._into, 1 - self.rank, first) if self._sends else ""

    def end(self) -> None:
        del self._out, self._into

    def bound(self, least: Callable[[Case], float]) -> Bound:
        if not self._sends:
            return super().bound(least)
        if not self._trains:
            return Bound(least(self.needs[0]), "the bytes copied once")
        what = "the training or the message alone, whichever takes longer"
        return Bound(max(map(least, self.needs)), what)

    def traffic(self, hosts: Sequence[int]) -> Traffic:
        return Traffic(1, self.key.bytes) if self._sends else Traffic()


def cases(setting: Setting) -> Sequence[Case]:
    """Training and message separately, and the three variants with both."""
    found: list[Case] = []
    for size in setting.sizes_or(SIZES):
        training = Training(size)
        alone = [
            Overlap("training alone", size, training, sends=False),
            Overlap("message alone", size, training, trains=False),
        ]
        found += [
            *alone,
            Overlap("left alone", size, training, needs=alone),
            Overlap("looked after", size, training, calls_mpi=True, needs=alone),
            Overlap("sent in pieces", size, training, calls_mpi=True, pieces=True, needs=alone),
        ]
    return found
