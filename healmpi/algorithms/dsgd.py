"""Decentralized SGD in rounds: train, wait for the peers, and average with the topology's weights.

This is the rule of Ying et al. 2021 and Takezawa et al. 2023 (arXiv 2305.11420). Their graphs give
the exact mean only if the models of one cycle are averaged, so a node waits for its peers, which it
does not in epidemic.py. The weight of a model that does not arrive stays with the node itself. If
the topology has no weights, all models that arrive count equally.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import ClassVar

import numpy as np

from healmpi.algorithms.peer_round import PeerRound
from healmpi.node import Action


class DecentralizedSGD(PeerRound):
    """Train, wait for the models of neighbours, and average with the weights of the topology."""

    name: ClassVar[str] = "dsgd"
    unsaved: ClassVar[frozenset[str]] = frozenset(("_weights",))

    _weights: Mapping[int, int] | None = None

    def begin(self, tick: int, cycle: int) -> list[Action]:
        actions = super().begin(tick, cycle)
        # The overlay may reach the next cycle while this round lasts.
        self._weights = self.overlay.weights()
        # The last round had other peers, so it does not tell how many will answer.
        self._enough = len(self._peers)
        return actions

    def weights(self, sources: Sequence[int]) -> tuple[int, ...]:
        if self._weights is None:
            return super().weights(sources)
        found = {source: self._weights.get(source, 0) for source in sources}
        found[self.node] += sum(self._weights.values()) - sum(found.values())
        return tuple(found.values())

    def merged(self, average: np.ndarray | None) -> np.ndarray:
        return self.model if average is None else average
