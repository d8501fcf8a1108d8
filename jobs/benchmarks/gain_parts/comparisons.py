"""The comparisons. As in learners/tables.py, each yields the points whose runs are in the results."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple

from gain_parts.settings import on_link, values_of, variants
from learners.runs import DDP, DILOCO, IDEAL, PEER, POWERSGD, WAITING_PEER, Run
from learners.tables import TEAM, Row, Series, Study, interval, share_of_gain

NAMES = {
    PEER: "healmpi.Peer",
    WAITING_PEER: "Peer, wait=True",
    POWERSGD: "DDP with PowerSGD",
    DILOCO: "streaming DiLoCo (torchft)",
    DDP: "DDP",
}
TUNING_DIVISOR = 32
SLOW_DIVISORS = (32, 128)
RATE_FACTORS = (0.5, 1, 2, 4)

HALF_MILLION = Run("half-million", steps=300, step_s=0.15)
MILLION = Run("million", steps=1500, step_s=0.2, round_trip_ms=40)
LARGE_BALLAST = Run("transformer", steps=400, step_s=0.2, ballast=10_000_000)
SMALL_BALLAST = Run("transformer", steps=400, step_s=0.1, ballast=500_000)


class Bounds(NamedTuple):
    """What counts as 0 and as 100 % of the gain."""

    alone: Series
    ideal: Series


class Point(NamedTuple):
    """A method on DDP's bandwidth divided by `divisor`, or on loopback if that is 0."""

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
            "link": f"1/{self.divisor}" if self.divisor else "loopback",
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


@dataclass(frozen=True, slots=True)
class Comparisons:
    """What is compared. `changes` replace fields in the runs of all parts."""

    study: Study
    divisors: list[int]
    changes: dict[str, float]
    is_thorough: bool

    def _team(self, base: Run, method: str = PEER) -> Run:
        return replace(base, method=method, processes=TEAM, is_timed=True, **self.changes)

    def _bounds(self, team: Run) -> Bounds | None:
        alone = Run(team.model, team.steps, step_s=0.0)
        ideal = replace(alone, method=IDEAL, processes=TEAM)
        both = [self.study.tuned(alone), self.study.tuned(ideal)]
        return Bounds(*both) if all(both) else None

    def _tuned(self, team: Run, divisor: int) -> Series | None:
        """Choose the rate and then the settings, on the first seed."""
        # DDP's number of steps, and so its best rate, differs far more from link to link.
        is_tuned_here = self.is_thorough or team.method == DDP
        first, *_ = variants(on_link(team, divisor if is_tuned_here else TUNING_DIVISOR))
        searched = replace(self.study, seeds=1).tuned(first)
        if searched is None:
            return None
        trials = variants(replace(on_link(team, divisor), rate=searched.run.rate))
        outcomes = self.study.results.of(trials)
        if not outcomes:
            return None
        losses = [outcome.loss for outcome in outcomes]
        series = self.study.series(trials[losses.index(min(losses))])
        return series._replace(rate_text=searched.rate_text) if series else None

    def _peers(self, team: Run, divisor: int) -> Iterator[Point]:
        bounds = self._bounds(team)
        if bounds is None:
            return
        if self.is_thorough:
            series = self._tuned(team, divisor)
        else:
            rate = bounds.alone.run.rate
            series = self.study.series(replace(on_link(team, divisor), rate=rate))
        if series:
            yield Point(series, divisor, bounds)

    def bandwidth(self) -> Iterator[Point]:
        bounds = self._bounds(self._team(HALF_MILLION))
        for divisor in self.divisors:
            for method in NAMES:
                series = self._tuned(self._team(HALF_MILLION, method), divisor)
                if series and bounds:
                    yield Point(series, divisor, bounds)

    def steps(self) -> Iterator[Point]:
        team = self._team(HALF_MILLION, WAITING_PEER)
        yield from self._peers(replace(team, is_timed=False), divisor=0)

    def ballast(self) -> Iterator[Point]:
        yield from self._peers(self._team(LARGE_BALLAST), divisor=0)
        for divisor in SLOW_DIVISORS:
            yield from self._peers(self._team(SMALL_BALLAST), divisor)

    def million(self) -> Iterator[Point]:
        yield from self._peers(self._team(MILLION), divisor=32)

    def rates(self) -> Iterator[Point]:
        team = self._team(HALF_MILLION)
        bounds = self._bounds(team)
        if bounds is None:
            return
        study = self.study if self.is_thorough else replace(self.study, seeds=1)
        for divisor in SLOW_DIVISORS:
            for factor in RATE_FACTORS:
                run = replace(on_link(team, divisor), rate=factor * bounds.alone.run.rate)
                if series := study.series(run, note=f" (× {factor:g})"):
                    yield Point(series, divisor, bounds)
