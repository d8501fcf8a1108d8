"""Classes derived from shipped ones without any change."""

from healmpi.algorithms.heal.rule import Central
from healmpi.overlay.elevator import Elevator


class SameElevator(Elevator):
    pass


class SameCentral(Central):
    pass
