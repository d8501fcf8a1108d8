"""GASLoC: epidemic learning with an outer step, on any topology and without any global average.

Source: Cagnasso, Belilovsky, Oyallon 2026, "Unifying local communications and local updates for LLM
pretraining" (arXiv 2606.11081). phi is the model with which a node's training began, and theta the
trained one. eta is the learning rate and mu the momentum of the outer step. Each node computes

    y   <- phi + eta (theta - phi)
    phi <- mean of y over the node and its peers + mu (y - the previous y)

Averaged over all nodes, these are the steps of DiLoCo (outer_optimizers.py, `nesterov`), except
that the first one has no momentum. The momentum also drives models apart: with new random peers in
each cycle they diverge for mu >= 0.71 if each node has one peer, and for mu >= 0.80 with two. On a
fixed graph with links in both directions they do not.
"""

from dataclasses import dataclass, replace
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.averaging import with_buffers
from healmpi.algorithms.outer_optimizers import NESTEROV, RATES, momentum_option, rate_option
from healmpi.algorithms.peer_round import PeerRound
from healmpi.node import Setup
from healmpi.settings import Section


@dataclass(frozen=True, slots=True)
class GASLoCSettings(Section):
    """Options of GASLoC."""

    title: ClassVar[str] = "rule"
    outer_rate: float = rate_option()
    outer_momentum: float = momentum_option()


class GASLoC(PeerRound):
    """Average with neighbours, and take an outer step with Nesterov's momentum."""

    name: ClassVar[str] = "gasloc"
    peak_models: ClassVar[float] = 5
    Settings: ClassVar[type[Section]] = GASLoCSettings
    unsaved: ClassVar[frozenset[str]] = frozenset(("_before",))

    @classmethod
    def resolve(cls, settings: GASLoCSettings, topology: Any) -> GASLoCSettings:
        return replace(settings, outer_rate=settings.outer_rate or RATES[NESTEROV])

    def __init__(self, setup: Setup):
        super().__init__(setup)
        # y of this round and of the last one.
        self._ahead: np.ndarray | None = None
        self._before: np.ndarray | None = None

    def send(self) -> np.ndarray:
        rate = self.settings.outer_rate
        self._before = self._ahead
        self._ahead = self.average.combine((self.start, self.model), (1.0 - rate, rate))
        if rate > 1.0 and self._buffers:
            self._ahead = with_buffers(self._ahead, self.model[-self._buffers :])
        return self._ahead

    def mix(self, received: dict[int, np.ndarray]) -> np.ndarray:
        assert self._ahead is not None
        mixed: np.ndarray = self.mean(received)
        momentum = self.settings.outer_momentum
        if self._before is None:
            return mixed
        return self.beyond(
            self.average.combine((mixed, self._ahead, self._before), (1.0, momentum, -momentum)),
            mixed,
        )
