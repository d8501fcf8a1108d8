"""One node with HEAL's rule, for tests that pass it events and look at its actions."""

import random

import numpy as np

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.heal.rule import Heal
from healmpi.algorithms.heal.settings import HealSettings
from healmpi.messages import MODEL, Kind, Message
from healmpi.node import (
    Overlay,
    Setup,
)

ME = 5


class FixedHubs(Overlay):
    """An overlay with these hubs."""

    def __init__(self, *hubs: int):
        self._hubs = hubs

    def hubs(self):
        return self._hubs

    def is_hub(self):
        return ME in self._hubs


def vector(*values: float) -> np.ndarray:
    return np.array(values, np.float32)


def rule(
    *hubs: int,
    fanout=1,
    weighting="hubs",
    delta=1,
    attempts=3,
    samples=1,
    joins=False,
    kind=Heal,
    **more,
) -> Heal:
    settings = HealSettings(fanout, weighting, delta_ticks=delta, group_attempts=attempts, **more)
    setup = Setup(
        ME, 100, settings, FixedHubs(*hubs), vector(1, 2), random.Random(1), Mean(), samples
    )
    return kind(setup._replace(joins=joins))


def message(kind: Kind, source: int, payload=None, number: int = 0, cycle: int = 1) -> Message:
    return Message(kind, source, ME, cycle, 0, payload, number)


def hub_with_models(
    *hubs: int, models=((20, (2, 4)), (21, (4, 8))), **settings
) -> tuple[Heal, list]:
    """Return a hub at the end of its collection (tick 1), and the actions that it then returns."""
    heal = rule(*hubs, **settings)
    assert heal.begin(0, 1) == []
    heal.receive(1, [message(MODEL, client, vector(*values)) for client, values in models])
    return heal, heal.alarm(1)
