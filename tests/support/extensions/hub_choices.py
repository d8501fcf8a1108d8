"""Elevators with their own scores, and variants of HEAL with their own roles."""

import math
from dataclasses import dataclass

from healmpi.algorithms.heal.client import Client
from healmpi.algorithms.heal.hub import Hub
from healmpi.algorithms.heal.rule import Heal
from healmpi.overlay.elevator import Elevator, ElevatorSettings
from healmpi.settings import option


class HighIds(Elevator):
    """Each id is twice as good as the one before. Elevator itself prefers low ids."""

    def hub_score(self, node):
        return 2.0**node.id


class WithLiar(Elevator):
    """One node claims an infinite score."""

    @dataclass(frozen=True, slots=True)
    class Settings(ElevatorSettings):
        """Elevator's options, and who lies."""

        liar: int = option(0, "The node that lies.", low=0)

    def hub_score(self, node):
        return math.inf if node.id == self.settings.liar else 1.0


class TellingClient(Client):
    """Counts its trainings."""

    trainings = 0

    def trained(self, event):
        self.trainings += 1
        return super().trained(event)


class TellingHub(Hub):
    """Counts its averages."""

    averages = 0

    def close(self, tick):
        self.averages += 1
        return super().close(tick)


class OwnRoles(Heal):
    """HEAL whose roles count what they do."""

    client_class = TellingClient
    hub_class = TellingHub
