"""What a script needs to run as one process, as ideal DDP, or as one peer of a team."""

import time
from multiprocessing.synchronize import Barrier
from pathlib import Path
from typing import Any, NamedTuple

from learners.network import FIRST_PORT
from learners.runs import IDEAL, PEER, Run


class Worker(NamedTuple):
    """One process of a run. The peers of a team meet at the gate before each step.

    - step_times: when a peer has passed the gate
    """

    run: Run
    rank: int
    folder: Path
    gate: Barrier
    step_times: list[float]

    @property
    def is_peer(self) -> bool:
        return self.run.method == PEER

    def batch(self, usual: int) -> int:
        return usual * self.run.processes if self.run.method == IDEAL else usual

    @property
    def data_seed(self) -> int:
        return 100 * self.run.seed + self.rank

    @property
    def peer_arguments(self) -> dict[str, Any]:
        return {
            "listen": f"127.0.0.1:{FIRST_PORT + self.rank}",
            "join": f"127.0.0.1:{FIRST_PORT}" if self.rank else None,
            "key": self.folder / "team.key",
            "options": {"learner.local_steps": self.run.period} if self.run.period else {},
        }

    @property
    def steps_in_s(self) -> float:
        times = self.step_times
        return (len(times) - 1) / (times[-1] - times[0]) if len(times) > 1 else 0

    def begin_step(self) -> None:
        """Keep equal peers at one pace on shared cores, and wait as if for a GPU."""
        if self.is_peer:
            self.gate.wait()
            self.step_times.append(time.monotonic())
            time.sleep(self.run.step_s)


class Result(NamedTuple):
    """The held-out loss of the last model, and the team's rounds until the last step."""

    loss: float
    rounds: int = 0
