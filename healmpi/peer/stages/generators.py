"""Saves and sets a script's random numbers: those of Python, numpy and torch, and given generators."""

import hashlib
import json
import random
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import torch

from healmpi.settings import UsageError

SEED_LIMIT = 2**31
"""Samplers add the epoch to their seed, and numpy takes only 32 bits."""

Exchange = Callable[[Any], list[Any]]
"""Gathers a value from each rank of a site."""


def states_of(generators: Sequence[torch.Generator] = ()) -> list[str]:
    """The state of each source, as a text. Reading them draws nothing."""
    name, keys, *rest = np.random.get_state()
    of_torch = (one.get_state() for one in (torch.default_generator, *generators))
    return [
        json.dumps(random.getstate()),
        json.dumps([name, np.asarray(keys).tolist(), *rest]),
        *(state.numpy().tobytes().hex() for state in of_torch),
    ]


def restore(states: Sequence[str], generators: Sequence[torch.Generator] = ()) -> None:
    """Set what `states_of` has returned. Raises UsageError."""
    try:
        _restore(states, generators)
    except (ValueError, TypeError, LookupError, OverflowError, RuntimeError) as error:
        why = f"the random numbers that are stored with a stage's end are damaged ({error})"
        raise UsageError(f"{why}; restore a copy of its end.json, or remove that file") from None


def _restore(states: Sequence[str], generators: Sequence[torch.Generator]) -> None:
    of_python, of_numpy, *of_torch = states
    version, words, gauss = json.loads(of_python)
    random.setstate((version, tuple(words), gauss))
    name, keys, place, *rest = json.loads(of_numpy)
    if not 0 <= place <= len(keys):  # numpy would read beyond them
        raise ValueError("numpy's state has no such place")
    np.random.set_state((name, keys, place, *rest))
    for generator, state in zip((torch.default_generator, *generators), of_torch, strict=False):
        generator.set_state(torch.frombuffer(bytearray.fromhex(state), dtype=torch.uint8))


def reseed(
    entropy: Sequence[int], exchange: Exchange, generators: Sequence[torch.Generator] = ()
) -> None:
    """Seed all sources. The ranks of a site go on agreeing in those in which they have agreed."""
    digests = [hashlib.sha256(state.encode()).hexdigest() for state in states_of(generators)]
    of_ranks = exchange(digests)
    seeders: list[Callable[[int], Any]] = [random.seed, np.random.seed, torch.manual_seed]
    seeders += [generator.manual_seed for generator in generators]
    for index, seed in enumerate(seeders):
        first_rank = [theirs[index] for theirs in of_ranks].index(digests[index])
        seed(int(np.random.default_rng([*entropy, index, first_rank]).integers(SEED_LIMIT)))
