"""A simulated team on equal machines, with the layout of a real peer."""

import itertools
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import numpy as np

from healmpi.peer.protocol.layout import Layout
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.peer.simulation.network import ticks
from healmpi.peer.simulation.team import SimulatedTeam

TCP_PAYLOAD_PART = 1448 / 1514
"""The part of a full Ethernet frame that is left beside the headers of Ethernet, IP and TCP."""


class Machines(NamedTuple):
    """What a user knows of the machines without running a team.

    - step_s: the time of a training step
    - mbit: the rate of each machine's link in each direction, in Mbit/s
    - round_trip_ms: between two machines
    """

    peers: int
    step_s: float
    mbit: float
    round_trip_ms: float

    @property
    def bytes_in_s(self) -> float:
        """What TCP can carry over a link."""
        return TCP_PAYLOAD_PART * self.mbit * 1e6 / 8


class TeamOnMachines(SimulatedTeam):
    """See SimulatedTeam. Its peers are started with `start_peer`."""

    def __init__(
        self,
        machines: Machines,
        layout: Layout,
        seed: int,
        learn: Callable[[int], int | None],
        options: Mapping[str, Any] | None = None,
    ):
        super().__init__(options or {}, seed, layout.size, len(layout.fragments), learn)
        self._machines = machines
        self._layout = layout
        self.scale = layout.scale

    def start_peer(
        self, number: int, start: float | np.ndarray = 0, saved: Snapshot | None = None
    ) -> None:
        """Start a peer that joins the others. Its loop pauses, and its link has no limit yet."""
        self.add(number, through=[*self.members], step_s=None, start=start, saved=saved, waits=None)
        # A round trip passes the links of both ends twice.
        self.transports[number].delay_s = self._machines.round_trip_ms / 1000 / 4
        self.transports[number].bytes_in_s *= max(1, self.scale)

    def limit_link(self, number: int, factor: float = 1) -> None:
        self.transports[number].bytes_in_s = factor * self._machines.bytes_in_s
        self.transports[number].download_bytes_in_s = factor * self._machines.bytes_in_s

    def cut_off(self, number: int, seconds: float) -> None:
        """Take a machine's link down for this time. What is under way is lost."""
        for sender, receiver in itertools.permutations(self.transports, 2):
            if number in (sender, receiver):
                self.transports[sender].lose_packets(receiver)
        self.offline.add(number)
        self.at(self.now + ticks(seconds), self.offline.discard, number)

    def begin_steps(self, number: int) -> None:
        self.step_s[number] = self._machines.step_s

    def kill(self, number: int) -> None:
        """End a process whose machine lives on, and so closes its connections."""
        for other in self.transports.keys() - {number}:
            self.break_connection(number, other)
        super().kill(number)

    def have_all_joined(self) -> bool:
        return all(loop.is_in_team for loop in self.loops.values())

    def run_until(self, holds: Callable[[], bool], longest_s: float) -> None:
        """Look after each step's time. Raises TimeoutError."""
        poll_s = self._machines.step_s
        for _ in range(int(longest_s / poll_s) + 1):
            if holds():
                return
            self.run(poll_s)
        raise TimeoutError(f"the simulated team has waited in vain for {longest_s:.0f} s")
