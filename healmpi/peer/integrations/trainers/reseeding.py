"""Gives a peer its own order of samples and its own noise, although all peers run one script.

Each new seed is a hash of the peer's seed and of the old state. So the ranks of a site still agree
wherever they did, as they must to split one permutation, and still differ wherever they did.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

import numpy as np
import torch

SEED_LIMIT = 2**31
"""Samplers add the epoch to their seed, and numpy takes only 32 bits."""

INNER_PARTS = ("base_dataloader", "batch_sampler", "sampler")
"""The attributes under which the loaders and samplers of torch and accelerate wrap each other."""

SEED_NAMES = ("seed", "initial_seed")
"""As in torch's DistributedSampler and accelerate's SeedableRandomSampler."""


def reseed_process(seed: int) -> None:
    """Reseed the global generators, which dropout and augmentations use."""
    random.seed(_mixed(seed, random.randrange(SEED_LIMIT)))
    np.random.seed(_mixed(seed, np.random.randint(SEED_LIMIT)))
    torch.manual_seed(_mixed(seed, _drawn(torch.default_generator)))


def reseed_loader(loader: Any, seed: int) -> None:
    """Reseed the samplers and future workers of a loader. An order that is not random stays."""
    for part in _parts_of(loader):
        attributes = vars(part)
        for name in SEED_NAMES:
            if type(attributes.get(name)) is int:
                setattr(part, name, _mixed(seed, attributes[name]))
        generator = attributes.get("generator")
        if isinstance(generator, torch.Generator):
            generator.manual_seed(_mixed(seed, _drawn(generator)))


def _parts_of(loader: Any) -> Iterator[Any]:
    """The loader and all that it wraps, each once."""
    seen = set()
    waiting = [loader]
    while waiting:
        part = waiting.pop()
        if hasattr(part, "__dict__") and id(part) not in seen:
            seen.add(id(part))
            waiting += [vars(part).get(name) for name in INNER_PARTS]
            yield part


def _drawn(generator: torch.Generator) -> int:
    return int(torch.randint(SEED_LIMIT, (), generator=generator, device=generator.device))


def _mixed(seed: int, old: int) -> int:
    return int(np.random.default_rng([seed, abs(old)]).integers(SEED_LIMIT))
