"""Gradient tracking: each node follows an estimate of the mean gradient of all nodes.

Node i adds a correction c_i to its gradients, so y_i = gradient + c_i is its estimate. Peers average
their models, and mix their estimates with the weights w_i = 1 / (number of peers + 1):

    c_i <- c_i + sum over peers j of (w_j y_j - w_i y_i)

Nodes agree on the optimum as long as the corrections add up to 0, which one lost message would end
for good. So c_i is kept as a sum of *flows* f_ij, one for each link. With its model, i sends j

    m_ij = f_ij - 2 w_i y_i,    and when m_ji arrives it sets    f_ij <- (m_ij - m_ji) / 2.

If f_ij = -f_ji, this is the step above. If not, it is true again after the next complete exchange.
Flows to silent peers are dropped, so the survivors of a crash find the optimum of their own data.

With plain SGD, y_i is the mean over a training's steps. Other optimizers do not reveal gradients:
then y_i is the whole change of the model, and c_i is subtracted after the training.

Robust averages protect the models from Byzantine nodes, but not the corrections.
"""

from collections.abc import Sequence
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.averaging import is_finite, sum_in_order
from healmpi.algorithms.peer_round import PeerRound
from healmpi.messages import Message
from healmpi.node import Action, Setup, Train
from healmpi.node.synchronizers import ROUND_NOTICE
from healmpi.settings import UsageError

SILENT_ROUNDS = 8
"""After this many rounds without a message from a peer, the flow to it is dropped."""


class GradientTracking(PeerRound):
    """Train with corrected gradients; average models and balance corrections with neighbours."""

    name: ClassVar[str] = "gradient-tracking"
    peak_models: ClassVar[float] = 11
    message_vectors: ClassVar[tuple[str, ...]] = ("model", "flow")
    keeps_record: ClassVar[bool] = False
    direct: ClassVar[bool] = False
    unsaved: ClassVar[frozenset[str]] = frozenset(("_offers", "_answers"))

    @classmethod
    def resolve(cls, settings: Any, topology: Any) -> Any:
        is_fixed = topology.static and hasattr(topology, "links")
        links = [set(topology.links(node)) for node in range(topology.nodes)] if is_fixed else []
        if not links or any(i not in links[j] for i, peers in enumerate(links) for j in peers):
            raise UsageError(
                "topology.name",
                topology.name or type(topology).__name__,
                "gradient tracking balances corrections between the two ends of each link, so it "
                "needs links that never change and go in both directions, as on a ring",
            )
        return settings

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self._rate = setup.rate
        self._flows: dict[int, np.ndarray] = {}
        self._silent: dict[int, int] = {}  # rounds since each peer's last message
        self._offers: dict[int, np.ndarray] = {}  # m_ij of this round, by peer
        self._answers: dict[tuple[int, int], np.ndarray] = {}  # m_ji, by round and peer

    def _correction(self) -> np.ndarray | None:
        flows = [self._flows[peer] for peer in sorted(self._flows)]
        return sum_in_order(flows, [1] * len(flows)) if flows else None

    def train(self) -> Train:
        return Train(self.model, self._correction() if self._rate else None)

    def send(self) -> dict[int, np.ndarray]:
        if not self._rate and (correction := self._correction()) is not None:
            corrected = self.average.combine((self.model, correction), (1.0, -1.0))
            self.model = self.beyond(corrected, self.model)
        scale = 2 / (len(self.neighbours) + 1) / (self._rate * self.steps or 1.0)
        given = (self.start - self.model) * np.float32(scale)
        given[len(given) - self._buffers :] = 0
        self._offers = {peer: self._flows.get(peer, 0) - given for peer in self.neighbours}
        return {peer: self.joined(model=self.model, flow=one) for peer, one in self._offers.items()}

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        models = []
        for one in messages:
            if one.kind == ROUND_NOTICE:
                models.append(one)
                continue
            vectors = self.vectors_of(one.payload)
            self._answers[one.cycle, one.source], self._silent[one.source] = vectors["flow"], 0
            models.append(one._replace(payload=vectors["model"]))
        return super().receive(tick, models)

    def mix(self, received: dict[int, np.ndarray]) -> np.ndarray:
        for peer, offer in self._offers.items():
            answer = self._answers.get((self.cycle, peer))
            if answer is not None and is_finite(flow := (offer - answer) * np.float32(0.5)):
                self._flows[peer] = flow
            self._silent[peer] = self._silent.get(peer, 0) + 1
            if self._silent[peer] > SILENT_ROUNDS:
                self._flows.pop(peer, None)
        self._offers = {}
        self._answers = {key: one for key, one in self._answers.items() if key[0] > self.cycle}
        return self.mean(received, own=self.model)
