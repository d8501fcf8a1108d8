"""Gives a peer its own order of samples and its own noise, although all peers run one script.

The founder of a team keeps the script's numbers. For others, each epoch is seeded anew, so that a
restart can repeat its order. Sources of randomness that were equal get equal seeds, and others get
different ones. So the ranks of a site still agree wherever they did, as they must to split one
permutation. The old values themselves have no effect.
"""

import base64
import json
import random
import zlib
from collections.abc import Callable, Iterator, Sequence, ValuesView
from functools import partial
from typing import Any, NamedTuple

import numpy as np
import torch
from torch.utils.data import DataLoader, DistributedSampler, RandomSampler, Sampler

from healmpi.peer.stages import generators
from healmpi.peer.stages.generators import SEED_LIMIT
from healmpi.peer.training.sampler import TeamSampler

DATA_NAMES = ("dataset", "data_source")
"""The attributes under which loaders and samplers have their data. Its seeds must stay."""

SEED_NAMES = ("seed", "initial_seed")
"""As in torch's DistributedSampler and accelerate's SeedableRandomSampler."""


class _Source(NamedTuple):
    """A generator or a seed. state: equal in sources that give the same numbers."""

    state: str
    seed: Callable[[int], Any]


class Reseeding:
    """Remembers what it has replaced in the script's loaders and samplers."""

    def __init__(self) -> None:
        self._replaced: dict[tuple[int, str], tuple[Any, Any]] = {}

    def reseed(
        self,
        loaders: Sequence[Any],
        entropy: Sequence[int],
        all_gather: Callable[[Any], list[Any]],
        ranks: int,
    ) -> None:
        """Seed the global generators, and the loaders' samplers and future workers.

        An order that is not random stays. So does that of a sampler with more replicas than the
        site has ranks, since it divides the data among the sites.
        """
        sources = [
            _Source(f"python {random.random()}", random.seed),
            _Source(f"numpy {np.random.rand()}", np.random.seed),
            _Source(f"torch {_drawn(torch.default_generator)}", torch.manual_seed),
        ]
        for part in parts_of(loaders):
            if (vars(part).get("num_replicas") or 1) <= ranks:
                sources += self._sources_in(part)
        states = [one for own in all_gather([source.state for source in sources]) for one in own]
        for source in sources:
            rng = np.random.default_rng([*entropy, states.index(source.state)])
            source.seed(int(rng.integers(SEED_LIMIT)))

    def _sources_in(self, part: Any) -> Iterator[_Source]:
        attributes = vars(part)
        for name in SEED_NAMES:
            if type(attributes.get(name)) is int:
                yield _Source(f"seed {attributes[name]}", partial(self._replace, part, name))
        generator = attributes.get("generator")
        if isinstance(part, DataLoader) and "generator" in attributes:
            # It draws only when it starts workers, which must not shift its sampler's numbers.
            own = torch.Generator(torch.get_default_device())
            self._replace(part, "generator", own)
            yield _Source(
                f"workers {_drawn(generator or torch.default_generator)}", own.manual_seed
            )
        elif isinstance(generator, torch.Generator):
            yield _Source(f"sampler {_drawn(generator)}", generator.manual_seed)

    def _replace(self, part: Any, name: str, value: Any) -> None:
        self._replaced.setdefault((id(part), name), (part, getattr(part, name)))
        setattr(part, name, value)

    def undo(self) -> None:
        while self._replaced:
            (_, name), (part, value) = self._replaced.popitem()
            setattr(part, name, value)


def generators_of(loaders: Sequence[Any]) -> list[torch.Generator]:
    """Those of the loaders and their samplers, each once, unless a sampler seeds its own."""
    parts = [vars(part) for part in parts_of(loaders)]
    found = [part.get("generator") for part in parts if "initial_seed" not in part]
    return [*dict.fromkeys(one for one in found if isinstance(one, torch.Generator))]


def generator_states(loaders: Sequence[Any]) -> str:
    """All from which the loaders draw their next order. Nothing is drawn."""
    states = json.dumps(generators.states_of(generators_of(loaders)))
    return base64.b64encode(zlib.compress(states.encode())).decode()  # 12 kB, in each position


def set_generator_states(loaders: Sequence[Any], states: str) -> None:
    text = zlib.decompress(base64.b64decode(states))
    generators.restore(json.loads(text), generators_of(loaders))


def is_shuffled(loaders: Sequence[Any]) -> bool:
    """Whether all loaders are known to have a random order."""
    return all(any(map(_shuffles, parts_of([loader]))) for loader in loaders)


def _shuffles(part: Any) -> bool:
    attributes = vars(part)
    is_sampler = not isinstance(part, DataLoader)
    return is_sampler and ("generator" in attributes or attributes.get("shuffle") is True)


def is_reshuffled(loaders: Sequence[Any]) -> bool:
    """Whether new seeds are sure to give these loaders another order, or they have their own part."""
    return any(
        isinstance(part, RandomSampler | TeamSampler)
        or (isinstance(part, DistributedSampler) and part.shuffle)
        for part in parts_of(loaders)
    )


def parts_of(loaders: Sequence[Any]) -> Iterator[Any]:
    """The loaders and all loaders and samplers that they hold, each once."""
    seen = set()
    waiting = [*loaders]
    while waiting:
        part = waiting.pop()
        if hasattr(part, "__dict__") and id(part) not in seen:
            seen.add(id(part))
            for name, value in vars(part).items():
                waiting += [] if name in DATA_NAMES else _parts_in(value)
            yield part


def _parts_in(value: Any) -> list[Any]:
    """A list may also have millions of indices, so its first entry decides."""
    if isinstance(value, dict):
        value = value.values()
    if not isinstance(value, list | tuple | ValuesView):
        return [value] if _is_part(value) else []
    return [*filter(_is_part, value)] if _is_part(next(iter(value), None)) else []


def _is_part(value: Any) -> bool:
    kind = type(value)
    is_data = hasattr(kind, "__getitem__")
    is_iterator = hasattr(kind, "__next__") and not isinstance(value, Sampler)
    return hasattr(kind, "__iter__") and not (is_data or is_iterator)


def _drawn(generator: torch.Generator) -> int:
    return int(torch.randint(SEED_LIMIT, (), generator=generator, device=generator.device))
