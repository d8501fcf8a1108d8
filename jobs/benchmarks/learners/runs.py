"""What defines a run, what it yields, and the file that keeps both."""

import json
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path

from costs.command_line import Parser

ALONE = "alone"
DDP = "ddp"
PEER = "peer"
WAITING_PEER = "peer-wait"
IDEAL = "ideal"
POWERSGD = "powersgd"
DILOCO = "diloco"
PEERS = (PEER, WAITING_PEER)
USUAL_BETA1 = 0.9


@dataclass(frozen=True, slots=True)
class Run:
    """One training of one team.

    - steps, step_s: the steps of each process, and the least time of one
    - link_mbit: the rate of each process's link in each direction, or 0 for loopback
    - is_timed: whether the run lasts for `steps * step_s`, however many steps fit into that time
    - period: steps between averages. With 0, peers choose
    - outer_momentum: that of DiLoCo's outer optimizer, or 0 for a plain average
    - beta1: the momentum of AdamW
    - rank: that of PowerSGD
    - delay: the steps that streaming DiLoCo makes while a fragment travels
    """

    model: str
    steps: int
    step_s: float
    method: str = ALONE
    processes: int = 1
    rate: float = 0.0
    seed: int = 0
    link_mbit: float = 0.0
    period: int = 0
    outer_momentum: float = 0.0
    beta1: float = USUAL_BETA1
    is_timed: bool = False
    rank: int = 0
    delay: int = 0

    @property
    def forks(self) -> int:
        """The number of processes that really run. One computes ideal DDP for all."""
        return 1 if self.method == IDEAL else self.processes

    @property
    def duration_s(self) -> float:
        return self.steps * self.step_s


@dataclass(frozen=True, slots=True)
class Outcome:
    """What a run has yielded. Figures are means over its processes.

    - loss: on the held-out samples
    - averages: until the last step
    - training_s, closing_s: the time until the last step, and from then to the final model
    - bytes_sent: counted by the network interfaces, with headers, until the final model
    - processor_s: of all threads, until the last step
    """

    loss: float
    steps: float
    averages: float
    training_s: float
    closing_s: float
    bytes_sent: float
    processor_s: float


class Results:
    """Finished runs, in a file with a line of JSON for each.

    Runs that are asked for and are not in the file are noted in `missing`.
    """

    def __init__(self, path: Path, outcome_type: type = Outcome) -> None:
        self._path = path
        self._outcomes: dict[Run, Outcome] = {}
        self.missing: list[Run] = []
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        for line in path.read_text().splitlines():
            record = json.loads(line)
            self._outcomes[Run(**record["run"])] = outcome_type(**record["outcome"])

    def add(self, run: Run, outcome: Outcome) -> None:
        self._outcomes[run] = outcome
        with self._path.open("a") as file:
            file.write(json.dumps({"run": asdict(run), "outcome": asdict(outcome)}) + "\n")

    def of(self, runs: list[Run]) -> list[Outcome]:
        """Return the outcomes of all these runs, or none if one of them is missing."""
        missing = [run for run in runs if run not in self._outcomes]
        self.missing += missing
        return [] if missing else [self._outcomes[run] for run in runs]

    def lacked_by(self, look_up: Callable[[], object]) -> list[Run]:
        """Return the runs that this function asks for in vain."""
        self.missing.clear()
        look_up()
        return [*self.missing]


def open_results(parser: Parser, path: Path, outcome_type: type = Outcome) -> Results:
    try:
        return Results(path, outcome_type)
    except (OSError, ValueError, KeyError, TypeError) as error:
        parser.error(f"--results = {path} is not usable as a file of results: {error}")
