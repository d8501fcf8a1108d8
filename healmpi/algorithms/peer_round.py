"""What the shipped rules add to `MixingRule`: `dsgd`, `gasloc`, `noloco`, `sparta` and others.

They send one vector as MODEL, count all vectors equally, and keep a record for the audit. What
their methods return is not checked, since that takes time. They look after buffers themselves.
"""

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.averaging import is_finite, with_buffers
from healmpi.algorithms.records import PeerRecord
from healmpi.messages import MODEL, Kind, Message, to_each
from healmpi.node import Action, MixingRule, Setup, Train


class PeerRound(MixingRule):
    """Train, exchange vectors with all peers, and use their average."""

    kinds: ClassVar[tuple[Kind, ...]] = (MODEL,)
    waits_for_neighbours: ClassVar[bool | None] = True
    open_membership: ClassVar[bool] = False
    keeps_record: ClassVar[bool] = True
    direct: ClassVar[bool] = True
    unsaved: ClassVar[frozenset[str]] = frozenset(("_received", "_steps"))

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self.record = PeerRecord()

    def beyond(self, model: np.ndarray, mean: np.ndarray) -> np.ndarray:
        """Return `model`, the result of a step beyond `mean`; or `mean` if the step overflowed.

        Buffers are copied from the mean. Otherwise BatchNorm's running variance, for example, could
        become negative.
        """
        if not is_finite(model):
            return mean
        return with_buffers(model, mean[len(model) - self._buffers :])

    def waits_in_vain(self) -> bool:
        return False

    def _expected(self, peers: Sequence[int]) -> int:
        """Wait for as many vectors as in the last round, even if the peers are others."""
        return min(len(self._heard) or len(peers), len(peers))

    def _whole_weights(self, nodes: Sequence[int]) -> dict[int, int]:
        return dict.fromkeys(nodes, 1)

    def _mean(self, by_node: Mapping[int, Any], whole_weights: Mapping[int, int]) -> Any:
        own = by_node[self.node]
        weights = tuple(whole_weights.values())
        mean = self.average([*by_node.values()], weights, own=own)
        self.record = PeerRecord(own, tuple(by_node), weights, mean)
        return mean

    def _training(self) -> Train:
        self.record = PeerRecord()
        return self.train()

    def _messages(self, tick: int) -> list[Action]:
        self._sent = self.send()
        if isinstance(self._sent, dict):
            return [
                Message(MODEL, self.node, peer, self.cycle, tick, vector)
                for peer, vector in self._sent.items()
            ]
        self.record = PeerRecord(self._sent)
        return to_each(self.neighbours, MODEL, self.node, self.cycle, tick, self._sent)

    def _accepts(self, message: Message) -> bool:
        """The average rejects NaN and infinity, without a further pass over each vector."""
        return True

    def _mixed(self, messages: Sequence[Message]) -> np.ndarray:
        return self.mix({message.source: message.payload for message in messages})
