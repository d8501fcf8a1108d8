"""NoLoCo: random pairs of nodes take an outer step with momentum, without any global average.

Source: Kolehmainen et al. 2025, "NoLoCo: No-all-reduce low communication training method for large
models" (arXiv 2506.10911), with the signs of its authors' code. phi is the model with which a node's
training began, and theta the trained one. After a cycle, nodes i and j that have met compute

    m_i   <- alpha m_i - beta / 2 ((phi_i - theta_i) + (phi_j - theta_j)) - gamma / 2 (phi_i - phi_j)
    phi_i <- phi_i + m_i

With more peers, the means over two nodes become means over all of them. A node that has received
nothing continues with theta, and keeps m.

If beta = gamma, the models phi_j cancel out:

    m_i   <- alpha m_i - beta (phi_i - mean of theta)

Nodes then send only theta. Otherwise they also send phi - theta, and messages are twice as long.
"""

from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.peer_round import PeerRound
from healmpi.node import Setup
from healmpi.settings import Section, option


@dataclass(frozen=True, slots=True)
class NoLoCoSettings(Section):
    """Options of NoLoCo."""

    title: ClassVar[str] = "rule"
    alpha: float = option(
        0.5,
        "NoLoCo: share of the momentum that is kept from one cycle to the next.",
        low=0.0,
        high=1.0,
    )
    beta: float = option(
        0.7,
        "NoLoCo: outer learning rate, applied to the mean update of a pair.",
        low=0.0,
        high=10.0,
    )
    gamma: float = option(
        0.7,
        "NoLoCo: weight of the difference between the two models of a pair. If gamma = beta, "
        "messages are half as large.",
        low=0.0,
        high=10.0,
    )


class NoLoCo(PeerRound):
    """Pairs of nodes take an outer step with momentum."""

    name: ClassVar[str] = "noloco"
    peak_models: ClassVar[float] = 5
    Settings: ClassVar[type[Section]] = NoLoCoSettings

    @classmethod
    def vector_size(cls, settings: NoLoCoSettings, model_size: int) -> int:
        return model_size if settings.beta == settings.gamma else 2 * model_size

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self._momentum = np.zeros_like(setup.model)

    def send(self) -> np.ndarray:
        if self.settings.beta == self.settings.gamma:
            return self.model
        return np.concatenate((self.model, self.start - self.model))

    def mix(self, received: dict[int, np.ndarray]) -> np.ndarray:
        if not received:
            return self.model
        average = self.mean(received)
        alpha, beta, gamma = self.settings.alpha, self.settings.beta, self.settings.gamma
        # The mean of theta and, if it was sent, that of phi - theta.
        means = [average] if beta == gamma else np.split(average, 2)
        momentum = self.average.combine(
            (self._momentum, self.start, *means),
            (alpha, -gamma, gamma, gamma - beta)[: 2 + len(means)],
        )
        self._momentum = momentum if is_finite(momentum) else np.zeros_like(momentum)
        return self.beyond(self.average.combine((self.start, momentum), (1.0, 1.0)), means[0])
