"""The random numbers on which privacy rests: the noise, and the choice of batches."""

import zlib

import numpy as np

from healmpi import streams


def generator(seed: int | None, purpose: str, *numbers: int) -> np.random.Generator:
    """As `streams.generator`. Without a seed, the operating system gives it 128 secret bits."""
    if seed is None:
        return np.random.default_rng()
    return streams.generator(seed, purpose, *numbers)


def checksum(values: np.ndarray) -> int:
    """A number for `generator`, so that seeded noise on other values is other noise.

    The same noise on two different results would cancel in their difference.
    """
    return zlib.crc32(np.ascontiguousarray(values).data)
