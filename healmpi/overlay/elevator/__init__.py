"""Elevator: random views in which hubs emerge. topology.py has an overview."""

from healmpi.overlay.elevator.node import ElevatorSettings as ElevatorSettings
from healmpi.overlay.elevator.topology import Elevator as Elevator
