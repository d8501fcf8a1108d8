"""Classes derived from shipped ones without any change."""

from healmpi.algorithms.heal.rule import Heal
from healmpi.overlay.elevator import Elevator


class SameElevator(Elevator):
    pass


class SameCentral(Heal):
    pass
