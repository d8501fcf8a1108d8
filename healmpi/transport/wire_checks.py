"""The option `results.wire_checks`: detects messages that MPI delivers with wrong content.

Each message gets a CRC-32 and a sequence number, and each slice of a reduction a CRC-32. Networks
have checksums, yet some links still corrupt data. An error is reported and makes the run INVALID.
The message is not sent again, since that would hide how often this happens.
"""

import functools
import struct
import zlib
from collections import Counter
from collections.abc import Sequence
from typing import Any

import numpy as np

from healmpi.transport.interface import Facts

TRAILER = struct.Struct("<II")
"""CRC-32 of all preceding bytes, and the sequence number, from 0 for each pair of ranks."""

MOST_REPORTED = 20
"""Maximum number of errors that are described. All are counted."""

ERRORS = "wire_errors"
"""Name of the counter in Facts for damaged messages and slices."""

BYTES = TRAILER.size


class WireChecks:
    """The checks of one rank.

    facts: receives the number of errors and their descriptions
    """

    def __init__(self, rank: int, facts: Facts):
        self._rank, self._facts = rank, facts
        facts.add(ERRORS, 0)
        self._sent: Counter[int] = Counter()
        self._received: Counter[int] = Counter()

    def sealed(self, pieces: Sequence[Any], target: int) -> bytes:
        """A message with its trailer.

        - pieces: bytes-like parts of the message
        - target: the rank that receives it
        """
        number = self._sent[target]
        self._sent[target] = number + 1
        crc = functools.reduce(lambda found, piece: zlib.crc32(piece, found), pieces, 0)
        return b"".join((*pieces, TRAILER.pack(crc, number & 0xFFFFFFFF)))

    def opened(self, buffer: Any, source: int) -> Any:
        """A received message without its trailer; None if it is damaged, which counts as lost.

        - buffer: the message with its trailer, bytes-like
        - source: the rank that has sent it
        """
        number = self._received[source]
        self._received[source] = number + 1
        size = len(buffer) - BYTES
        if size >= 0 and TRAILER.unpack_from(buffer, size) == (
            zlib.crc32(memoryview(buffer)[:size]),
            number & 0xFFFFFFFF,
        ):
            return buffer[:size]
        self.report(f"message {number} from rank {source}")
        return None

    def report(self, what: str) -> None:
        """Record that the message or slice described by `what` has arrived damaged."""
        self._facts.add(ERRORS)
        if len(self._facts.faults) < MOST_REPORTED:
            self._facts.faults.append(
                f"rank {self._rank} received corrupted data: {what} (results.wire_checks)"
            )


def with_sum(values: np.ndarray) -> np.ndarray:
    """Append a CRC-32 as a float32 with the same bits: float32 [n] -> float32 [n + 1]."""
    return np.append(
        values,
        np.array([zlib.crc32(np.ascontiguousarray(values).data)], np.uint32).view(np.float32),
    )


def holds(values: np.ndarray) -> bool:
    """Whether a result of `with_sum` is intact.

    values: float32 [n + 1], contiguous
    """
    return zlib.crc32(values[:-1].data) == int(values[-1:].view(np.uint32)[0])
