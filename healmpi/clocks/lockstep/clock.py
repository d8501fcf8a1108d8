"""The clock of lockstep: a tick is one superstep, which all ranks end together."""

from typing import Any

from healmpi.node.pace import LOCKSTEP


class Lockstep:
    """Every message takes one tick."""

    pace, period, links, away = LOCKSTEP, 0, None, None

    def resumed(self, state: dict[str, Any]) -> Lockstep:
        return self
