"""A simulated team (healmpi/peer/simulation) with a default training, and ways to wait for it."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from healmpi.peer.simulation.network import ticks
from healmpi.peer.simulation.team import SimulatedTeam

SIZE = 300


class Network(SimulatedTeam):
    """By default each peer trains by pulling its own value of the model towards `target`."""

    def __init__(
        self, options: dict | None = None, seed: int = 0, size: int = SIZE, fragments: int = 1
    ):
        super().__init__(options or {}, seed, size, fragments, learn=self._pull)
        self.target = 1

    def _pull(self, number: int) -> None:
        model = self.models[number]
        model[number] += 0.2 * (self.target - model[number])

    def until(self, holds: Callable[[], object], what: str, seconds: float = 120) -> None:
        deadline = self.now + ticks(seconds)
        while not holds():
            assert self.now < deadline, f"not within {seconds} s: {what}"
            self.run(0.2)

    def close_all(self, linger_s: float = 60) -> None:
        for number in self.loops.keys() - self.closing:
            self.close(number, linger_s)
        self.until(lambda: not self.loops, "all have left", linger_s + 600)

    def until_mixed(self, *groups: Sequence[int], seconds: int = 120) -> None:
        """Run until all in each group have taken in new steps of each other. Default: all."""

        def have_mixed() -> bool:
            return all(
                (self.target * self.models[number][[*group]] > 0.1).all()
                for group in groups or [self.loops]
                for number in group
            )

        for _ in range(2):  # a value may have the first sign by chance
            self.target = -self.target
            self.until(have_mixed, "the peers mix", seconds)
