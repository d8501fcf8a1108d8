"""AD-PSGD: pairs of neighbours average their models while all nodes train.

Source: Lian, Zhang, Zhang, Liu, "Asynchronous decentralized parallel stochastic gradient descent",
2018 (arXiv 1710.06952), algorithm 1 and its appendix. Nodes with even ids are active: each cycle
they contact a random passive neighbour. Active nodes never contact each other, so no circular wait
can arise. Ticks after the start of the round:

    active      0  PAIR_MODEL to a random passive neighbour; train
                   when the answer x_j arrives:       x_i <- x_i + (x_j - x_i) / 2
    passive     0  train
                   when asked: answer with x_j, then  x_j <- x_j + (x_i - x_j) / 2
    both           after training from x to y:        x_i <- x_i + (y - x)

Averaging thus preserves the sum of the two models, whatever the nodes learn in the meantime.
Buffers get no differences added: a node averages them with its neighbour's, or takes those of y.
"""

from collections.abc import Sequence
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.averaging import mean_of_buffers, with_buffers
from healmpi.messages import Kind, Message, kind
from healmpi.node import NEVER, PEERS, Action, Rule, Setup, Train, Trained
from healmpi.node.pace import Pace

PAIR_MODEL = kind("pair_model", carries_model=True)
"""The model of an active node, which asks for an average."""

PAIR_ANSWER = kind("pair_answer", carries_model=True)
"""The model of the passive node, before it averages."""


class AdPsgd(Rule):
    """Pairs of nodes average their models while all train.

    - asked: the model that was sent to a neighbour, until the answer arrives
    - start: the model with which the training began
    """

    name: ClassVar[str] = "adpsgd"
    peak_models: ClassVar[float] = 2.6
    needs: ClassVar[str] = PEERS
    kinds: ClassVar[tuple[Kind, ...]] = (PAIR_MODEL, PAIR_ANSWER)
    most_receivers: ClassVar[int] = 1
    trains_without_sending: ClassVar[bool] = True
    ticks: ClassVar[int] = 2
    asynchronous: ClassVar[bool] = True
    keeps_record: ClassVar[bool] = False
    unsaved: ClassVar[frozenset[str]] = frozenset(("_tail",))
    not_owned: ClassVar[frozenset[str]] = unsaved

    @classmethod
    def most_averaged(cls, settings: Any, topology: Any, senders: int) -> dict[str, int]:
        return {}

    @classmethod
    def round_time(cls, settings: Any, pace: Pace, peers: int) -> int:
        """Return how long an active node waits for its answer."""
        return 2 * pace.model_hop

    def __init__(self, setup: Setup):
        super().__init__(setup)
        self.start = setup.model
        self._tail = slice(len(setup.model) - setup.buffers, None)  # the buffers of a model
        self.asked: np.ndarray | None = None

    def begin(self, tick: int, cycle: int) -> list[Action]:
        self._cycle, self.start = cycle, self.model
        passive = [peer for peer in self.overlay.peers() if peer % 2] if self.node % 2 == 0 else []
        if not passive:
            return [Train(self.model)]
        self.asked, self.wake = self.model, tick + 2 * self.pace.model_hop
        return [
            Message(PAIR_MODEL, self.node, self.rng.choice(passive), cycle, tick, self.model),
            Train(self.model),
        ]

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        answers: list[Action] = []
        for message in messages:
            if message.kind == PAIR_MODEL:
                answers.append(
                    Message(PAIR_ANSWER, self.node, message.source, message.cycle, tick, self.model)
                )
                self._move(tick, message, self.model)
            elif self.asked is not None and message.cycle == self._cycle:
                self._move(tick, message, self.asked)
                self.asked, self.wake = None, NEVER
        return answers

    def _move(self, tick: int, message: Message, mine: np.ndarray) -> None:
        """Move the model by half the difference between the two models that were exchanged."""
        theirs: Any = message.payload
        if self.average.takes(theirs):
            moved = self.average.combine((self.model, theirs, mine), (1.0, 0.5, -0.5))
            buffers = mean_of_buffers((self.model[self._tail], theirs[self._tail]), (1.0, 1.0))
            self.model = with_buffers(moved, buffers)
            self.record_update(tick, self._cycle, [message])

    def alarm(self, tick: int) -> list[Action]:
        """Stop waiting for the neighbour's answer."""
        self.asked, self.wake = None, NEVER
        return []

    def trained(self, event: Trained) -> list[Action]:
        if self.model is self.start:
            self.model = event.model
        else:
            moved = self.average.combine((self.model, event.model, self.start), (1.0, 1.0, -1.0))
            self.model = with_buffers(moved, event.model[self._tail])
        return []
