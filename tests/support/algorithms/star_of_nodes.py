"""A server with five clients, and messages between them, to drive a rule without a host."""

import numpy as np

from healmpi.messages import Message
from healmpi.node import Overlay

SPAMBASE = ["data.dataset=spambase", "learner.optimizer=sgd", "learner.learning_rate=0.1"]


class Star(Overlay):
    """An overlay in which node 0 is the server."""

    def __init__(self, node: int):
        self._node = node

    def hubs(self):
        return (0,)

    def is_hub(self):
        return self._node == 0

    def peers(self):
        return (1, 2, 3, 4, 5)

    def followers(self):
        return 5


def vector(*values: float) -> np.ndarray:
    return np.array(values, np.float32)


def message(kind, source: int, *values: float, number: int = 0, cycle: int = 1) -> Message:
    return Message(kind, source, 0, cycle, 0, vector(*values), number)
