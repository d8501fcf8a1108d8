"""Which real runs are valid, and the tables of how far their simulations agree with them."""

from __future__ import annotations

import collections
import re
import statistics
from typing import NamedTuple

from learners.network import FIRST_PORT
from learners.runs import Outcome, Run
from learners.simulated import machines_of, parameters_of
from learners.tables import Row, interval
from learners.team import kill_of

from healmpi.peer.simulation.prediction import predict

STEP_TOLERANCE = 0.1
INTERVAL_GOAL = 0.2
LOSS_GOAL = 0.03

LOST_PORT = re.compile(r"the peer at \S+:(\d+) is lost")


class Pair(NamedTuple):
    run: Run
    real: Outcome
    simulated: Outcome

    @property
    def step_excess(self) -> float:
        """By which part the real steps, with `peer.step()`, were longer than nominal."""
        return self.real.training_s / self.run.steps / machines_of(self.run).step_s - 1

    @property
    def has_lost_others(self) -> bool:
        """Whether a peer was reported lost more often than its kill explains."""
        run = self.run
        reports = collections.Counter(map(int, LOST_PORT.findall(self.real.output)))
        victims = [kill_of(run, turn)[1] for turn in range(run.restarts)]
        explained = {FIRST_PORT + victim: run.processes - 1 for victim in victims}
        return bool(reports - collections.Counter(explained))

    @property
    def flaw(self) -> str:
        """Why the real run is not valid, or ''."""
        if abs(self.step_excess) > STEP_TOLERANCE:
            return "the time of its steps"
        return "it has lost a peer" if self.has_lost_others else ""

    @property
    def real_interval(self) -> float:
        return self.run.steps / max(1, self.real.averages)

    @property
    def simulated_interval(self) -> float:
        return self.run.steps / max(1, self.simulated.averages)

    @property
    def interval_error(self) -> float:
        return self.simulated_interval / self.real_interval - 1

    @property
    def loss_error(self) -> float:
        return self.simulated.loss - self.real.loss

    @property
    def meets_goal(self) -> bool:
        return abs(self.interval_error) <= INTERVAL_GOAL and abs(self.loss_error) <= LOSS_GOAL


def _setting(run: Run) -> Row:
    return {"Mbit/s": f"{run.link_mbit:g}", "kills": str(run.restarts)}


def rows_of_runs(pairs: list[Pair]) -> list[Row]:
    return [
        {
            **_setting(pair.run),
            "seed": str(pair.run.seed),
            "step time": f"{pair.step_excess:+.1%}",
            "valid": f"no: {pair.flaw}" if pair.flaw else "yes",
            "real interval": f"{pair.real_interval:.1f}",
            "simulated interval": f"{pair.simulated_interval:.1f}",
            "error": f"{pair.interval_error:+.0%}",
            "real loss": f"{pair.real.loss:.3f}",
            "simulated loss": f"{pair.simulated.loss:.3f}",
            "difference": f"{pair.loss_error:+.3f}",
        }
        for pair in pairs
    ]


def rows_of_means(pairs: list[Pair]) -> list[Row]:
    """A row for each setting that has valid runs."""
    settings = collections.defaultdict(list)
    for pair in pairs:
        if not pair.flaw:
            settings[pair.run.link_mbit, pair.run.kills].append(pair)
    return [*map(_row_of_means, settings.values())]


def _row_of_means(pairs: list[Pair]) -> Row:
    run = pairs[0].run
    real_steps = statistics.fmean(pair.real_interval for pair in pairs)
    simulated_steps = statistics.fmean(pair.simulated_interval for pair in pairs)

    def beside_real(steps: float) -> str:
        return f"{steps:.1f} ({steps / real_steps - 1:+.0%})"

    command = "-"  # it knows no kills
    if not run.kills:
        command = beside_real(predict(parameters_of(run), machines_of(run)).interval)
    return {
        **_setting(run),
        "real interval": f"{real_steps:.1f}",
        "simulated interval": beside_real(simulated_steps),
        "healmpi predict": command,
        "real loss": interval([pair.real.loss for pair in pairs]),
        "simulated minus real": interval([pair.loss_error for pair in pairs], sign="+"),
        "valid runs within the goal": f"{sum(pair.meets_goal for pair in pairs)} of {len(pairs)}",
    }
