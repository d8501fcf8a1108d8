"""Looks up the runs of a comparison, and turns their outcomes into the cells of a table.

A lookup notes the runs that it lacks. So the same code says which runs are missing, and makes the rows.
"""

import math
import statistics
from dataclasses import dataclass, replace
from typing import NamedTuple

from learners.runs import Outcome, Results, Run
from learners.workloads import WORKLOADS
from scipy.special import stdtrit

TEAM = 4
"""The number of processes in all comparisons."""

MOST_RATES = 7


class Series(NamedTuple):
    """A run with its learning rate, and its outcome for each seed."""

    run: Run
    outcomes: list[Outcome]
    rate_text: str

    @property
    def losses(self) -> list[float]:
        return [outcome.loss for outcome in self.outcomes]

    def mean(self, figure: str) -> float:
        return statistics.fmean(getattr(outcome, figure) for outcome in self.outcomes)


def half_width(values: list[float]) -> float:
    """Return half the width of Student's 95 % interval for the mean of two or more values."""
    return stdtrit(len(values) - 1, 0.975) * statistics.stdev(values) / math.sqrt(len(values))


def interval(values: list[float], sign: str = "") -> str:
    mean = statistics.fmean(values)
    if not math.isfinite(mean):
        return "diverges"
    form = f"{sign}.3f"
    return _with_interval(mean, half_width(values), form) if len(values) > 1 else format(mean, form)


def _with_interval(estimate: float, margin: float, form: str) -> str:
    return f"{estimate:{form}} [{estimate - margin:{form}}, {estimate + margin:{form}}]"


def _differences(losses: list[float], others: list[float]) -> list[float]:
    return [loss - other for loss, other in zip(losses, others, strict=True)]


def gain_percent(
    losses: list[float], alone: list[float], ddp: list[float]
) -> tuple[float, float] | None:
    """Return the mean gain over one process divided by DDP's, and half of its interval's width.

    The interval is the delta method's. There is no result if DDP gains nothing, or a run diverges.
    """
    gains = _differences(alone, losses)
    ddp_gains = _differences(alone, ddp)
    ddp_gain = statistics.fmean(ddp_gains)
    if not (ddp_gain > 0 and math.isfinite(sum(gains) + ddp_gain)):
        return None
    share = statistics.fmean(gains) / ddp_gain
    if len(gains) == 1:
        return 100 * share, 0.0
    residuals = _differences(gains, [share * gain for gain in ddp_gains])
    return 100 * share, 100 * half_width(residuals) / ddp_gain


def share_of_gain(losses: list[float], alone: list[float], ddp: list[float]) -> str:
    gain = gain_percent(losses, alone, ddp)
    if gain is None:
        return "none"
    share, margin = gain
    return _with_interval(share, margin, ".0f") if len(losses) > 1 else f"{share:.0f}"


def excess(series: Series | None, reference: Series | None) -> str:
    if series is None or reference is None or series is reference:
        return "-"
    return interval(_differences(series.losses, reference.losses), sign="+")


@dataclass(frozen=True, slots=True)
class Study:
    """Looks up runs for all seeds, and searches for their learning rates."""

    results: Results
    seeds: int
    searches_rate: bool = True

    def series(self, run: Run, note: str = "") -> Series | None:
        outcomes = self.results.of([replace(run, seed=seed) for seed in range(self.seeds)])
        return Series(run, outcomes, f"{run.rate:g}{note}") if outcomes else None

    def tuned(self, run: Run) -> Series | None:
        """Try three rates on the first seed, and further ones while the best is at an end."""
        usual = WORKLOADS[run.model].usual_rate
        if not self.searches_rate:
            return self.series(replace(run, rate=usual))
        return self.tuned_around(run, usual)

    def tuned_around(self, run: Run, usual: float) -> Series | None:
        """Begin the search at this rate. It uses the seed of `run`."""
        rates = [usual / 2, usual, usual * 2]
        while outcomes := self.results.of([replace(run, rate=rate) for rate in rates]):
            losses = [outcome.loss for outcome in outcomes]
            best = rates[losses.index(min(losses))]
            if rates[0] < best < rates[-1]:
                return self.series(replace(run, rate=best))
            if len(rates) == MOST_RATES:
                return self.series(replace(run, rate=best), note=" (the last one tried)")
            rates = [best / 2, *rates] if best == rates[0] else [*rates, best * 2]
        return None
