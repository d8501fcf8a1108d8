"""The messages of benchmarks: buffers in host or GPU memory, and content that can be verified.

Open MPI and MPICH report through MPIX_Query_cuda_support whether they can access a GPU's memory. If
the library cannot, or does not report it, messages are copied through host memory. The copy is
included in the measured time, since a program would have to make it too.

Every message has different bytes: a table of random numbers plus a key, which is computed from its
sender and number. So a lost, duplicated or reordered message differs in nearly all bytes, and a
damaged one only where it is damaged.

A message of at most 256 KiB is in the core's cache. Buffers start at a page boundary, since a
misaligned copy can take twelve times as long. The models of `average`, `healing` and `exchange` are
not aligned.
"""

import ctypes
import functools
from typing import Any

import numpy as np
from mpi4py import MPI

from healmpi.machine.model_buffers import PAGE_BYTES
from healmpi.settings import UsageError

# Memory.


def word(size: int) -> np.dtype:
    """Return the type of the words of a message of `size` bytes.

    It is uint64, except that a message of 1, 2 or 4 bytes is one shorter word.
    """
    return np.dtype(f"u{size % WORD_BYTES or WORD_BYTES}")


def aligned(messages: int, size: int) -> np.ndarray:
    """Return memory for messages of `size` bytes that starts at a page boundary: [messages, words].

    Some processors, such as AMD's Zen 3, copy ten times more slowly if the target lies a few bytes
    further into its page than the source. This often happens with two arrays that malloc creates
    one after the other.
    """
    room = np.ones(messages * size + PAGE_BYTES, np.uint8)  # touch all pages before the measurement
    start = -room.ctypes.data % PAGE_BYTES
    return room[start : start + messages * size].view(word(size)).reshape(messages, -1)


class Buffers:
    """Messages of a block in host memory.

    - words: [messages, words], see `word`
    - parts: buffers for MPI, one per message
    """

    def __init__(self, messages: int, size: int):
        self.words = aligned(messages, size)
        self.parts: list[Any] = [[row, MPI.BYTE] for row in self.words]

    def copy_in(self) -> None:
        """Copy `words`, after it was written, to the memory from which messages are sent."""

    def copy_back(self) -> None:
        """Copy the received messages to `words`."""

    def before_send(self, place: int) -> None:
        """Copy a message to memory that MPI can access. Called inside the timed step."""

    def after_receive(self, place: int) -> None:
        """Copy a received message out of the memory that MPI uses. Called inside the timed step."""


class HostMemory:
    """Host memory. staged: whether `before_send` and `after_receive` must be called."""

    name, staged = "host", False

    def allocate(self, messages: int, size: int) -> Buffers:
        """Allocate memory for messages of `size` bytes."""
        return Buffers(messages, size)


class _GpuBuffers(Buffers):
    """Messages of a block in GPU memory.

    staged: whether MPI uses host memory, so that each message is copied in the timed step
    """

    def __init__(self, messages: int, size: int, device: Any, staged: bool):
        import torch

        super().__init__(messages, size)
        self._cuda = torch.cuda
        if staged:  # copies between GPU and pinned memory are the fastest
            pinned = torch.empty(messages * size, dtype=torch.uint8, pin_memory=True)
            self.words = np.frombuffer(pinned.numpy(), word(size)).reshape(messages, -1)
            self.parts = [[row, MPI.BYTE] for row in self.words]
        self._host = torch.from_numpy(self.words.view(np.uint8))
        self._there = torch.zeros((messages, size), dtype=torch.uint8, device=device)
        if not staged:
            self.parts = [[row, MPI.BYTE] for row in self._there]  # by its __cuda_array_interface__

    def copy_in(self) -> None:
        self._there.copy_(self._host)
        self._cuda.synchronize()

    def copy_back(self) -> None:
        self._host.copy_(self._there)

    def before_send(self, place: int) -> None:
        self._host[place].copy_(self._there[place])

    def after_receive(self, place: int) -> None:
        self._there[place].copy_(self._host[place])
        self._cuda.synchronize()


class GpuMemory:
    """Memory of torch's current GPU."""

    def __init__(self, device: Any, staged: bool):
        self._device, self.staged = device, staged
        self.name = "cuda, through the host" if staged else "cuda"

    def allocate(self, messages: int, size: int) -> Buffers:
        """Allocate memory for messages of `size` bytes."""
        return _GpuBuffers(messages, size, self._device, self.staged)


def supports_gpus() -> bool:
    """Whether the MPI library reports that it can access GPU memory."""
    query = getattr(ctypes.CDLL(MPI.__file__), "MPIX_Query_cuda_support", None)
    return query is not None and bool(query())


def memory(name: str) -> HostMemory | GpuMemory:
    """Return the memory called 'host' or 'cuda'. Raises UsageError if there is no GPU."""
    if name == "host":
        return HostMemory()
    import torch

    if not torch.cuda.is_available():
        raise UsageError(
            "--memory", name, f"expected 'host': torch {torch.__version__} finds no GPU"
        )
    return GpuMemory(torch.device("cuda"), not supports_gpus())


# Content.


SEED = 20_261_218

WORD_BYTES = 8

_OF_NUMBER, _OF_SENDER = 0x9E3779B97F4A7C15, 0xC2B2AE3D27D4EB4F
"""Odd numbers, so that different messages, and different senders, have different keys."""


@functools.cache
def _table(words: int) -> np.ndarray:
    """Random numbers, uint64 [words]."""
    return np.random.default_rng(SEED).integers(0, 2**64 - 1, words, np.uint64, endpoint=True)


def _keys(sender: int | np.ndarray, first: int, count: int = 1) -> np.ndarray:
    """Return the keys of `count` messages from `first` on, or of one message per sender.

    The result is uint64 [count or senders].
    """
    numbers = np.arange(first, first + count, dtype=np.uint64)
    return (numbers + np.uint64(1)) * np.uint64(_OF_NUMBER) + np.atleast_1d(
        np.asarray(sender, np.uint64)
    ) * np.uint64(_OF_SENDER)


def write(out: np.ndarray, sender: int, first: int) -> None:
    """Write consecutive messages of a sender, starting with the number `first`.

    out: receives the messages, [messages, words]
    """
    # A short word gets the key's highest bits: the lowest 8 repeat after 256 messages, so that the
    # remains of an earlier block would pass for a new message.
    keys = _keys(sender, first, len(out)) >> np.uint64(8 * (WORD_BYTES - out.itemsize))
    np.add(_table(out.shape[1]), keys[:, None], out=out)


def first_error(found: np.ndarray, sender: int, first: int) -> str:
    """Check received messages, [messages, words].

    Returns a description of the first error, or ''.
    """
    expected = np.empty_like(found)
    write(expected, sender, first)
    if np.array_equal(found, expected):
        return ""
    row = int((found != expected).any(axis=1).argmax())
    message = f"message {first + row} from rank {sender}"
    keys = _keys(sender, first, len(found))
    others = np.flatnonzero(keys == found[row, :1] - _table(found.shape[1])[:1])
    if len(others) and others[0] != row:
        what = f"has the contents of message {first + int(others[0])}"
        return f"{message} {what}: messages were lost, duplicated or reordered"
    wrong = np.flatnonzero(found[row].view(np.uint8) != expected[row].view(np.uint8))
    where = f"{len(wrong)} of {expected[row].nbytes}, the first at {wrong[0]}"
    return f"{message} has wrong bytes: {where}"


WHOLE_NUMBERS, EXACT = 2**12, 2**24
"""Limits for the integers in the vectors that are averaged, and for their sums.

Below EXACT, float32 sums are exact in any order of addition.
"""


def _limit(ranks: int) -> int:
    """Return the exclusive upper limit of the values in a rank's vector, a power of 2."""
    return min(WHOLE_NUMBERS, 1 << (EXACT // ranks).bit_length() - 1)


def _halves(count: int) -> np.ndarray:
    """Random numbers, uint32 [count]."""
    return _table(-(-count // 2)).view(np.uint32)[:count]


def vector(sender: int, ranks: int, number: int, floats: int) -> np.ndarray:
    """Return the vector of one rank for the average with this number, float32 [floats]."""
    key = np.uint32(_keys(sender, number)[0] >> np.uint64(32))
    return ((_halves(floats) + key) % _limit(ranks)).astype(np.float32)


def total(ranks: int, number: int, floats: int) -> np.ndarray:
    """Return the sum of the vectors of all ranks, float32 [floats].

    An element depends only on its entry in the table modulo a power of 2, so there are few
    different sums.
    """
    below = _limit(ranks)
    keys = np.sort((_keys(np.arange(ranks), number) >> np.uint64(32)).astype(np.int64) % below)
    values = np.arange(below)
    too_large = ranks - np.searchsorted(
        keys, below - values
    )  # number of ranks for which value + key is not below the limit
    sums = ranks * values + keys.sum() - below * too_large
    return sums.astype(np.float32)[_halves(floats) % below]


def difference(found: np.ndarray | None, expected: np.ndarray, what: str) -> str:
    """Compare a result with the expected vector. Returns a description of the difference, or ''."""
    if found is None:
        return f"{what} is missing"
    if np.array_equal(found, expected):
        return ""
    wrong = np.flatnonzero(found != expected)
    return f"{what} has wrong elements: {len(wrong)} of {len(expected)}, the first at {wrong[0]}"
