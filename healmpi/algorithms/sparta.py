"""SPARTA: each round averages a few random entries of the models, different ones each time.

Source: Beton et al. 2025, "Improving the efficiency of distributed training using sparse parameter
averaging". There each entry is averaged with probability p after each optimizer step, which is
`learner.local_steps = 1`. Here a cycle averages a share p of all entries, rounded, but at least
one.

All nodes compute the same choice from the seed, so only the values are sent.

Attacks alter these values themselves, not an update.
"""

import functools
from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from healmpi import streams
from healmpi.algorithms.peer_round import PeerRound
from healmpi.node import Setup
from healmpi.settings import Section, option


@dataclass(frozen=True, slots=True)
class SpartaSettings(Section):
    """Options of SPARTA."""

    title: ClassVar[str] = "rule"
    entries: float = option(
        0.005,
        "SPARTA's p: share of a model's entries that are sent and averaged in each cycle (at "
        "least one entry).",
        above=0.0,
        high=1.0,
    )


@functools.lru_cache(maxsize=4)
def chosen(seed: int, cycle: int, size: int, count: int) -> np.ndarray:
    """Return which entries of a model are averaged in a cycle, ascending: int64 [count]."""
    places = streams.generator(seed, "sparta", cycle).choice(size, count, replace=False)
    return np.sort(places)


class Sparta(PeerRound):
    """Average a few random entries with all neighbours."""

    name: ClassVar[str] = "sparta"
    peak_models: ClassVar[float] = 2
    Settings: ClassVar[type[Section]] = SpartaSettings
    sends_entries: ClassVar[bool] = True

    @classmethod
    def vector_size(cls, settings: SpartaSettings, model_size: int) -> int:
        return max(1, round(settings.entries * model_size))

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self._seed = setup.seed
        self._count = self.vector_size(setup.settings, len(setup.model))

    def _places(self) -> np.ndarray:
        return chosen(self._seed, self.cycle, len(self.model), self._count)

    def send(self) -> np.ndarray:
        return self.model[self._places()]

    def mix(self, received: dict[int, np.ndarray]) -> np.ndarray:
        if not received:
            return self.model
        model = self.model.copy()
        model[self._places()] = self.mean(received)
        model.flags.writeable = False
        return model
