"""Evaluate which algorithms survive which faults, as a cell for each algorithm and scenario.

The *loss* of a run is the amount by which its final score is worse than that of the fault-free run
with the same seed and configuration. A loss is *seen* if it is statistically significant. The score
is accuracy or the main score of the task. All statements about losses (interval, p-value,
words) come from one test, `losses_of`. A point is 0.01 of the accuracy. For other scores it is 0.01
times StoredScore.scale of the fault-free runs. The first verdict that applies counts
(verdict_rules.py has the same list for the page):

    not hit      the fault matched no node, for example the death of all hubs where there are none
    no verdict   the fault-free runs have hardly averaged
    too few runs fewer than FEWEST_SEEDS seeds were run with and without the fault
    fails        no node is left, or models diverged with the fault, but not without it
    little       the fault-free runs reach less than LITTLE of the best algorithm's score, or have
                 an error of more than the best algorithm's error divided by LITTLE
    unharmed     the 95 % interval of the mean loss ends below one point
    fails        the servers died for good, so that the averaged models stay as they are
    survives     the score became worse by at most SWING since the fault, for the whole interval
    fails        the score became worse by more than SWING since the fault, for the whole interval,
                 and a loss of more than a point is seen
    loses        a loss of more than a point is seen, but there is no score before the fault
    open         none of these; the page calls it undecided

The thresholds are conventions that suit suite S. There HEAL's accuracy on skewed data moves by up to
6.7 points between cycles without any fault, and a SWING of 3 would leave its survival undecided.
"""

import dataclasses
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import numpy as np
import pandas as pd

from healmpi_analysis import metrics, statistics
from healmpi_analysis.formatting import capitalized, difference, with_interval
from healmpi_analysis.groups import Group, Task, is_central, of_full_length
from healmpi_analysis.records import Record, by
from healmpi_analysis.recovery import NEVER, episodes, fault_free_runs, is_spared
from healmpi_analysis.results.caveats import NO_VERDICT, Side, hardly_averaged
from healmpi_analysis.results.scores import ACCURACY, StoredScore
from healmpi_analysis.scenario import FAULT_FREE
from healmpi_analysis.series import column_of
from healmpi_analysis.statistics import FEWEST_SEEDS

POINT = 0.01
SWING = 0.05
"""Largest drop below the accuracy before the fault that counts as surviving. For other scores, it
is multiplied by their scale, as are POINT and NOTHING.

The value was chosen on suite S. On its skewed digits and without any fault, HEAL's accuracy changes
by up to 0.067 from one cycle to the next, and that of other algorithms by at most 0.03. HEAL's
verdict there is `open` with a SWING of 0.03, and `survives` with 0.04 or more.
"""

NOTHING = 0.0005
"""Differences up to this size count as none: they are 0.0 when rounded to a tenth of a point."""

LITTLE = 0.5
_ROUNDING = 1e-7

UNHARMED, SURVIVES, FAILS, LOSES = "unharmed", "survives", "fails", "loses"
HAD_LITTLE, OPEN, FEW, ALONE = "little", "open", "too few runs", "no run without faults"
NOT_HIT = "not hit"
SURVIVORS = (UNHARMED, SURVIVES)

WORDS = {
    UNHARMED: "survives unharmed",
    SURVIVES: "survives",
    LOSES: "ends worse",
    FAILS: "does not survive",
    HAD_LITTLE: "learns little anyway",
    OPEN: "undecided",
    NOT_HIT: "not hit",
    FEW: "too few runs",
    NO_VERDICT: "no verdict",
    ALONE: "no run without faults",
}
"""The verdicts as the page has them."""


@dataclass(frozen=True, slots=True)
class Cell:
    """Results of one algorithm in one scenario. Unknown numbers are nan.

    variant, scenario: names of the algorithm and of the faults.
    n: number of seeds.
    final, low, high: mean final score over the seeds, and its interval.
    pairs: number of seeds that were run with and without the fault.
    loss, loss_low, loss_high: mean loss over the pairs, and its interval. Negative: the runs with
        the fault ended better.
    gain, gain_low, gain_high: improvement of the score from before the first fault to the end.
    p: p-value of the loss.
    least_seen: the smallest mean loss that would be detected.
    goodput: mean over the pairs, see metrics.goodput.
    back: median number of cycles until the score stays within a point of the fault-free run; NEVER
        if it does not.
    came_back: number of runs whose score came back.
    watched: number of runs in which that could be observed.
    hubs_died: whether crashes hit all hubs or servers at the same time.
    not_hit: whether the fault matched no node.
    learnt: score of the fault-free runs, relative to the best algorithm.
    central: whether this is one node with all data.
    bytes, models: sent by all nodes in the whole run, mean over seeds.
    score: the main score of the task.
    scale: StoredScore.scale of the fault-free runs.
    diverged: number of pairs in which models diverged only with the fault.
    died_out: number of pairs in which the fault left no node.
    frozen: whether the averaged models stopped changing in all runs, for lack of a server.
    withheld: why there is no verdict, in a sentence; '' if there is one.
    """

    variant: str
    scenario: str
    n: int
    final: float
    low: float
    high: float
    pairs: int = 0
    loss: float = np.nan
    loss_low: float = np.nan
    loss_high: float = np.nan
    gain: float = np.nan
    gain_low: float = np.nan
    gain_high: float = np.nan
    p: float = np.nan
    least_seen: float = np.nan
    goodput: float = np.nan
    back: float = np.nan
    came_back: int = 0
    watched: int = 0
    hubs_died: bool = False
    not_hit: bool = False
    learnt: float = 1.0
    central: bool = False
    bytes: float = np.nan
    models: float = np.nan
    score: StoredScore = ACCURACY
    scale: float = 1.0
    diverged: int = 0
    died_out: int = 0
    frozen: bool = False
    withheld: str = ""

    @property
    def seen(self) -> bool:
        """Whether the fault made a significant difference."""
        return self.p < 1 - statistics.CONFIDENCE

    @property
    def verdict(self) -> str:
        if self.not_hit:
            return NOT_HIT
        if not self.pairs:
            return ALONE
        if self.withheld:
            return NO_VERDICT
        if self.pairs < FEWEST_SEEDS:
            return FEW
        if self.diverged or self.died_out:
            return FAILS
        if self.learnt < LITTLE:
            return HAD_LITTLE
        if self.loss_high <= POINT * self.scale:
            return UNHARMED
        if self.frozen:
            return FAILS
        if self.gain_low >= -SWING * self.scale:
            return SURVIVES
        seen = self.seen and self.loss > POINT * self.scale
        if np.isnan(self.gain):
            return LOSES if seen else OPEN
        return FAILS if seen and self.gain_high < -SWING * self.scale else OPEN


def matrix(task: Task) -> dict[str, Cell]:
    """Return a cell for each group with a final score, by its label."""
    fault_free = fault_free_runs(task.records)
    groups = [group for group in of_full_length(task.groups) if group.is_scored]
    cells = {group.label: _cell(group, fault_free) for group in groups}
    quiet = [cell for cell in cells.values() if cell.scenario == FAULT_FREE and not cell.central]
    best = task.score.best(np.array([cell.final for cell in quiet])) if quiet else np.nan
    for label, cell in cells.items():
        if cell.pairs:
            cells[label] = dataclasses.replace(cell, learnt=_learnt(cell, best))
    return cells


def _learnt(cell: Cell, best: float) -> float:
    """Return the score of the fault-free runs relative to the best one.

    Returns 1 if the ratio is meaningless because the scores are negative.
    """
    if cell.score.higher_is_better:
        return (cell.final + cell.loss) / best if best > 0 or np.isnan(best) else float(best < 0)
    alone = cell.final - cell.loss
    return best / alone if alone > 0 else float(not np.isnan(alone))


def losses_of(pairs: Sequence[tuple[Record, Record]], scale: float = 1.0) -> statistics.Difference:
    """Test whether the final score of runs with faults is worse, and by how much.

    - pairs: (run with faults, fault-free run with the same seed)
    - scale: see StoredScore.scale
    """
    return statistics.difference(_losses(pairs), NOTHING * scale)


def _losses(pairs: Sequence[tuple[Record, Record]]) -> list[float]:
    return [
        run.score.worsening(metrics.final_score(other), metrics.final_score(run))
        for run, other in pairs
    ]


def _cell(group: Group, fault_free: dict) -> Cell:
    runs = [run for run in group.one_of_each_seed if len(run.main)]
    final, (low, high, _) = metrics.mean_final_score(runs)
    score = runs[0].score
    cell = Cell(
        group.variant,
        group.scenario,
        len(runs),
        final,
        low,
        high,
        central=is_central(group),
        bytes=statistics.mean([float(run.series["link_bytes"].sum()) for run in runs]),
        models=statistics.mean([float(run.series["model_messages"].sum()) for run in runs]),
        not_hit=all(map(is_spared, runs)),
        score=score,
        scale=score.scale(final),
    )
    pairs = [(run, fault_free[run.path]) for run in runs if run.path in fault_free]
    if group.scenario == FAULT_FREE:
        return dataclasses.replace(cell, withheld=_why_no_reference(group.variant, runs))
    if not pairs:
        return cell
    scale = score.scale(metrics.mean_final_score([other for _, other in pairs])[0])
    lost = losses_of(pairs, scale)
    starts = [min((one.first for one in episodes(run)), default=-np.inf) for run, _ in pairs]
    gains = [
        score.worsening(metrics.final_score(run), metrics.score_before(run, start))
        for (run, _), start in zip(pairs, starts, strict=True)
    ]
    gained = statistics.difference(gains, NOTHING * scale)
    back = [cycles_until_back(run, other) for run, other in pairs]
    known = [value for value in back if not np.isnan(value)]
    return dataclasses.replace(
        cell,
        pairs=len(pairs),
        loss=lost.mean,
        loss_low=lost.low,
        loss_high=lost.high,
        gain=gained.mean,
        gain_low=gained.low,
        gain_high=gained.high,
        p=lost.p,
        least_seen=lost.least_seen,
        goodput=statistics.mean([metrics.goodput(run, other) for run, other in pairs]),
        back=float(np.median(known)) if known else np.nan,
        came_back=int(np.isfinite(known).sum()),
        watched=len(known),
        hubs_died=all(all_hubs_died(run) for run, _ in pairs),
        scale=scale,
        diverged=sum(_diverges_by_fault(*pair) for pair in pairs),
        died_out=sum(run.has_died_out for run, _ in pairs),
        frozen=all(_is_frozen(*pair, start) for pair, start in zip(pairs, starts, strict=True)),
        withheld=_why_no_reference(group.variant, [other for _, other in pairs]),
    )


def _diverges_by_fault(run: Record, fault_free: Record) -> bool:
    has_infinite_loss = _losses([(run, fault_free)]) == [np.inf]
    return has_infinite_loss or (run.has_diverged and not fault_free.has_diverged)


def _why_no_reference(name: str, fault_free: Sequence[Record]) -> str:
    """Say why faults cannot be judged against these runs; '' if they can."""
    if any(run.has_diverged for run in fault_free):
        return f"There is no verdict on {name}, since it has diverged without any fault."
    return hardly_averaged(Side(name, [run.conditions for run in fault_free]))


def _is_frozen(run: Record, fault_free: Record, start: float) -> bool:
    """Whether no hub was left, and nobody averaged, in the second half of the cycles from `start`.

    Clients then keep their last global model. Its score does not fall, but learning has ended.
    """
    after = run.series[run.series.index >= start]
    late = after.iloc[len(after) // 2 :]
    if not run.is_averaged or late.empty or not fault_free.series["hubs"].iloc[-1]:
        return False
    return bool(((late["hubs"] == 0) & (late["stale"] == late["live"])).all())


def cycles_until_back(run: Record, fault_free: Record) -> float:
    """Count the cycles from the last fault until the score stays within a point of its reference.

    The reference is the fault-free run. Returns 0 if the score was never more than a point worse,
    NEVER if it still is at the end, and nan if there was no fault or no evaluated cycle after the
    last fault.
    """
    found = episodes(run)
    below = run.score.worsening(fault_free.main, run.main).dropna()
    last = max((one.last for one in found), default=np.inf)
    if below.empty or below.index[-1] <= last:
        return np.nan
    point = POINT * run.score.scale(metrics.final_score(fault_free))
    low = below.index[(below > point + _ROUNDING) & (below.index >= found[0].first)]
    if not len(low):
        return 0.0
    later = below.index[below.index > low[-1]]
    return max(0.0, float(later[0] - last)) if len(later) else NEVER


def all_hubs_died(run: Record) -> bool:
    """Whether the crashes of one cycle hit as many hubs as there were in the cycle before."""
    crashes = run.faults[(run.faults["kind"] == "crash") & run.faults["was_hub"]]
    there = run.series["hubs"]
    return any(
        there.get(cycle - 1, np.inf) <= nodes
        for cycle, nodes in crashes.groupby("cycle")["node"].nunique().items()
    )


def final_column(score: StoredScore) -> str:
    """Return the name of the column with the final score."""
    return column_of(score, [field.name for field in dataclasses.fields(Cell)])


def as_frame(task: str, cells: Iterable[Cell]) -> pd.DataFrame:
    """Return one row per cell: its fields, the verdict and the task.

    The column with the final score has the name of the score.
    """
    names = [field.name for field in dataclasses.fields(Cell)]
    shown = [
        name
        for name in names
        if name not in ("score", "scale", "diverged", "died_out", "frozen", "withheld")
    ]
    rows = [
        {"task": task}
        | {
            final_column(cell.score) if name == "final" else name: getattr(cell, name)
            for name in shown
        }
        | {"verdict": cell.verdict if cell.pairs else ""}
        for cell in cells
    ]
    return pd.DataFrame(rows)


# In words.


def sentences(cells: Iterable[Cell]) -> list[str]:
    """Return a sentence for each scenario with faults, with the verdict on each algorithm."""
    judged = [cell for cell in cells if cell.scenario != FAULT_FREE and not cell.central]
    return [
        f"{capitalized(scenario)}: {'; '.join(map(_clause, alike))}."
        for scenario, alike in by(judged, lambda cell: cell.scenario).items()
    ]


def _clause(cell: Cell) -> str:
    is_verb = cell.verdict in (*SURVIVORS, LOSES, FAILS, HAD_LITTLE)
    words = WORDS[cell.verdict]
    return f"{cell.variant} {words}" if is_verb else f"{cell.variant} ({words})"


def plain(cell: Cell, value: float) -> str:
    """Format a difference: of accuracy in points, otherwise in the unit of the score."""
    return difference(cell.score, cell.scale, value).removeprefix("+")


def effect(cell: Cell) -> str:
    """Format the change of the score that a fault makes: '-3.0 [-5.5, -0.5]'."""
    sign = -1 if cell.score.higher_is_better else 1
    low, high = sorted([sign * cell.loss_low, sign * cell.loss_high])
    return with_interval(cell.score, cell.scale, sign * cell.loss, low, high)
