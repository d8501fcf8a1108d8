"""Rules that send parts of models, or models in unusual ways, and declare no sizes."""

from dataclasses import dataclass

import numpy as np

from healmpi.messages import Message, kind
from healmpi.node import NEVER, Rule, Train
from healmpi.settings import Section, option

PART = kind("part", carries_model=True)
PLAIN = kind("plain")


class Tagged(np.ndarray):
    pass


@dataclass
class Parcel:
    model: np.ndarray


def as_tensor(part):
    import torch

    return torch.tensor(part)


FORMS = {
    "array": np.copy,
    "subclass": lambda part: part.copy().view(Tagged),
    "ids": lambda part: (1,) * len(part),
    "list": lambda part: [part],
    "tuple": lambda part: (part,),
    "dict": lambda part: {"model": part},
    "dataclass": Parcel,
    "tensor": as_tensor,
}


class Part(Rule):
    """Sends the beginning of its model to its peers, and waits `model_hop` for theirs.

    heard: for each round, how many messages of that round came before its deadline
    """

    kinds, ticks, asynchronous, keeps_record = (PART, PLAIN), 1, True, False

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        share: float = option(1.0, "Floats in a message, as a multiple of those in a model.")
        pieces: int = option(1, "Messages to each peer.")
        whole_in: int = option(0, "The cycle in which it sends a whole model.")
        marked: bool = option(True, "Whether the kind has carries_model.")
        form: str = option("array", "A key of FORMS.")

    def __init__(self, setup):
        super().__init__(setup)
        self.cycle = 0
        self.count = 0
        self.heard = []

    def begin(self, tick, cycle):
        self.cycle = cycle
        self.count = 0
        return [Train(self.model)]

    def offered(self, trained):
        share = 1.0 if self.cycle == self.settings.whole_in else self.settings.share
        return np.resize(trained, round(share * len(trained)))

    def trained(self, event):
        payload = FORMS[self.settings.form](self.offered(event.model))
        self.model = event.model
        self.wake = event.tick + self.pace.model_hop
        sent_as = PART if self.settings.marked else PLAIN
        peers = self.overlay.peers() * self.settings.pieces
        return [
            Message(sent_as, self.node, peer, self.cycle, event.tick, payload) for peer in peers
        ]

    def receive(self, tick, messages):
        self.count += sum(message.cycle == self.cycle for message in messages)
        return []

    def alarm(self, tick):
        self.wake = NEVER
        self.heard.append(self.count)
        return []


class Declared(Part):
    @classmethod
    def vector_size(cls, settings, model_size):
        return round(settings.share * model_size)


class LargeChanges(Part):
    """How much it sends depends on the training."""

    def offered(self, trained):
        return trained[np.abs(trained - self.model) > 0.05]


class Picky(Part):
    """Fails on changes that no training makes."""

    def offered(self, trained):
        print("offering")
        assert np.abs(trained - self.model).max() < 1
        return super().offered(trained)
