"""Compares the methods on each link. A point is there once all its runs are in the results."""

from dataclasses import replace
from typing import NamedTuple

from costs.common import Row
from gain_parts.settings import on_link, values_of, variants
from learners.runs import DDP, DILOCO, IDEAL, PEER, POWERSGD, WAITING_PEER, Run
from learners.tables import TEAM, Series, Study, interval, share_of_gain

NAMES = {
    PEER: "healmpi.Peer",
    WAITING_PEER: "Peer, wait=True",
    POWERSGD: "DDP with PowerSGD",
    DILOCO: "streaming DiLoCo (torchft)",
    DDP: "DDP",
}
TUNING_DIVISOR = 32


class Bounds(NamedTuple):
    """What counts as 0 and as 100 % of the gain."""

    alone: Series
    ideal: Series


class Point(NamedTuple):
    """A method on DDP's bandwidth divided by `divisor`."""

    series: Series
    divisor: int
    bounds: Bounds

    @property
    def paired_losses(self) -> list[list[float]]:
        """Those of the method, of one process and of ideal DDP, for the seeds that all have."""
        seeds = len(self.series.outcomes)
        return [series.losses[:seeds] for series in (self.series, *self.bounds)]

    def row(self) -> Row:
        series = self.series
        averages = series.mean("averages")
        cores = TEAM * series.mean("processor_s") / series.mean("training_s")
        return {
            "values": f"{values_of(series.run):,}",
            "link": f"1/{self.divisor}",
            "method": _with_settings(series.run),
            "rate": series.rate_text,
            "gain, %": share_of_gain(*self.paired_losses),
            "loss": interval(series.losses),
            "steps": f"{series.mean('steps'):.0f}",
            "steps per average": f"{series.mean('steps') / averages:.1f}" if averages else "-",
            "MB sent": f"{series.mean('bytes_sent') / 1e6:.1f}",
            "busy cores": f"{cores:.2f}",
            "training, s": f"{series.mean('training_s'):.1f}",
            "closing, s": f"{series.mean('closing_s'):.1f}",
        }


def _with_settings(run: Run) -> str:
    name = NAMES[run.method]
    if run.method == POWERSGD:
        return f"{name}, rank {run.rank}"
    if run.method == DILOCO:
        return f"{name}, delay {run.delay}, momentum {run.outer_momentum:g}"
    return name


def _bounds(study: Study, team: Run) -> Bounds | None:
    alone = Run(team.model, team.steps, step_s=0.0)
    ideal = replace(alone, method=IDEAL, processes=TEAM)
    both = [study.tuned(alone), study.tuned(ideal)]
    return Bounds(*both) if all(both) else None


def _tuned(study: Study, team: Run, divisor: int) -> Series | None:
    """Choose the rate and then the settings, on the first seed."""
    # DDP's number of steps, and so its best rate, differs far more from link to link.
    first, *_ = variants(on_link(team, divisor if team.method == DDP else TUNING_DIVISOR))
    searched = replace(study, seeds=1).tuned(first)
    if searched is None:
        return None
    trials = variants(replace(on_link(team, divisor), rate=searched.run.rate))
    outcomes = study.results.of(trials)
    if not outcomes:
        return None
    losses = [outcome.loss for outcome in outcomes]
    series = study.series(trials[losses.index(min(losses))])
    return series._replace(rate_text=searched.rate_text) if series else None


def compare(study: Study, team: Run, divisors: list[int]) -> list[Point]:
    bounds = _bounds(study, team)
    points = []
    for divisor in divisors:
        for method in NAMES:
            series = _tuned(study, replace(team, method=method), divisor)
            if series and bounds:
                points.append(Point(series, divisor, bounds))
    return points
