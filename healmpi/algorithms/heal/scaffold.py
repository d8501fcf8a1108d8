"""SCAFFOLD (`rule.control_variates`): nodes correct their gradients, which helps on skewed data.

Source: Karimireddy et al. 2020 (arXiv 1910.06378).

If a client crashes or its message is lost, c is the mean of the others, whereas the publication
keeps that client's last c_i. Each group of hubs has its own c. c_i is computed from the model's
update, which needs plain SGD; weight decay is allowed. Buffers are never corrected.
"""

from typing import ClassVar

import numpy as np

from healmpi.algorithms.heal.roles import RuleWithHubs
from healmpi.algorithms.heal.variant import Variant
from healmpi.node import Setup, Train, Trained
from healmpi.state import Stateful


class Scaffold(Variant):
    """Each model travels with a control variate, in one vector, float32 [2 * size]."""

    sends_only_models: ClassVar[bool] = False
    unsaved: ClassVar[frozenset[str]] = frozenset(("_start",))

    def __init__(self, rule: RuleWithHubs, setup: Setup):
        super().__init__(rule)
        self.variates = ControlVariates(len(setup.model))
        self._rate = setup.rate
        self._draw = setup.draw
        self._start = setup.model  # the model with which the last training began

    def train(self, model: np.ndarray) -> Train:
        self._start = model
        return super().train(model)._replace(correction=self.variates.correction())

    def to_send(self, event: Trained) -> np.ndarray:
        draw = self._draw
        share = 1.0 if draw is None else draw.share(self._cycle, self._rule.known_hubs())
        return self.variates.close(self._start, event.model, event.steps, self._rate, share)

    def take(self, vector: np.ndarray) -> np.ndarray:
        return self.variates.take(vector)

    def unanswered(self) -> None:
        self.variates.miss()


class ControlVariates(Stateful):
    """The control variates of one node.

    This is algorithm 1 of the publication, option II, with a global step of 1:

        a local step      y <- y - rate * (g(y) - c_i + c)
        after K steps     c_i <- c_i - c + (x - y) / (K * rate), the mean of g over these steps
        server            x <- mean of y, c <- mean of c_i

    In the publication clients send differences, and the server adds them up. Here a client sends y
    and c_i in one vector, which hubs average like a model. If all clients take part, the result is
    the same (docs/algorithms.md). If only a share |S| / N takes part, a client sends c + |S| / N
    (c_i' - c_i) instead of c_i', so that the mean over S is the publication's new c.

    - size: number of floats in a model
    - own: c_i, float32 [size], 0 at first
    - common: c of the last answer, float32 [size], 0 at first
    - last: the last c received, while answers are missing; None: `common` holds it

    After a round without an answer the node trains without a correction. With an old c, c_i would
    cancel its gradients, and only c would remain.
    """

    last: np.ndarray | None = None

    def __init__(self, size: int):
        self.own = self.common = np.zeros(size, np.float32)

    def correction(self) -> np.ndarray | None:
        """Return what to add to each gradient of the next training, float32 [size], or None."""
        return None if self.common is self.own else self.common - self.own

    def close(
        self, start: np.ndarray, model: np.ndarray, steps: int, rate: float, share: float = 1.0
    ) -> np.ndarray:
        """Compute the new c_i after a training.

        share: fraction of the clients that take part in this round.

        Returns the vector to send, float32 [2 * size]: the model, then the node's contribution to
        the new c.
        """
        mean = (start - model) / np.float32(steps * rate)
        correction = self.correction()
        before = self.own
        self.own = mean if correction is None else mean - correction
        sent = self.own
        if share < 1.0:
            common = self.common if self.last is None else self.last
            sent = common + np.float32(share) * (self.own - before)
        vector = np.concatenate([model, sent])
        vector.flags.writeable = False
        return vector

    def miss(self) -> None:
        """Handle a round without an answer."""
        if self.last is None:
            self.last = self.common
        self.common = self.own

    def take(self, vector: np.ndarray) -> np.ndarray:
        """Store c from an average of the vectors of `close`; return its model, float32 [size]."""
        size = len(vector) // 2
        self.common = vector[size:]
        self.last = None
        return vector[:size]
