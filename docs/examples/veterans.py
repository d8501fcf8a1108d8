"""Elevator whose hubs are the nodes that have been running longest, among those with a good link.

Where some machines fail often and others rarely, the hubs then fail rarely.
"""

from dataclasses import dataclass

from healmpi.overlay.elevator import Elevator
from healmpi.settings import option


class Veterans(Elevator):
    """A node that has just joined or restarted has the lowest score."""

    @dataclass(frozen=True, slots=True)
    class Settings(Elevator.Settings):
        """Elevator's options, and one more."""

        least_mbit: float = option(10.0, "A node with a slower uplink is no candidate.", low=0.0)

    def hub_score(self, node):
        if node.up_mbit < self.settings.least_mbit or not node.accepts_connections:
            return 0
        return 1 + node.uptime
