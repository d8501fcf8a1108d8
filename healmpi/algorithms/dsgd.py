"""Decentralized SGD in rounds: train, wait for the peers, and average with the topology's weights.

This is the rule of Ying et al. 2021 and Takezawa et al. 2023 (arXiv 2305.11420). Their graphs give
the exact mean only if the models of one cycle are averaged, so a node waits for its peers, which it
does not in epidemic.py. The weight of a model that does not arrive stays with the node itself. If
the topology has no weights, all models that arrive count equally.
"""

from collections.abc import Sequence
from typing import ClassVar

import numpy as np

from healmpi.algorithms.peer_round import PeerRound
from healmpi.node import weights


class DecentralizedSGD(PeerRound):
    """Train, wait for the models of neighbours, and average with the weights of the topology."""

    name: ClassVar[str] = "dsgd"

    def mix(self, received: dict[int, np.ndarray]) -> np.ndarray:
        return self.mean(received)

    def _expected(self, peers: Sequence[int]) -> int:
        """If the last round had other peers, it does not tell how many will answer."""
        is_known = self.pace.self_timed and peers == self._peers
        return super()._expected(peers) if is_known else len(peers)

    def _whole_weights(self, nodes: Sequence[int]) -> dict[int, int]:
        if self._weights is None:
            return super()._whole_weights(nodes)
        return weights.with_rest_for(self.node, self._weights, nodes)
