"""The one-peer exponential graph: Chord's links over distances 1, 2, 4 ..., one in each cycle.

Source: Ying et al. 2021. Each node sends one model and receives one, from another peer. If the
number of nodes n is a power of two, any log2 n consecutive cycles give all nodes the exact mean.
"""

from typing import Any, ClassVar

from healmpi.overlay.periodic import Periodic


class OnePeer(Periodic):
    """Each node sends to one partner, at distance 1, 2, 4 and so on in turn."""

    name: ClassVar[str] = "one-peer"

    def __init__(self, settings: Any, nodes: int, seed: int):
        super().__init__(settings, nodes, seed)
        self.view_size = 1
        self.period = (nodes - 1).bit_length()

    def links(self, node: int, step: int) -> tuple[int, ...]:
        return ((node + 2**step) % self.nodes,)
