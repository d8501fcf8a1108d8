"""Evaluate which algorithms survive which faults, as a matrix and in sentences.

    task -> matrix(task) -> one Cell per algorithm and scenario -> sentences(task, cells)

The *loss* of a run is the amount by which its final score is worse than that of the fault-free run
with the same seed and configuration. A loss is *seen* if it is statistically significant. The score
is accuracy or the main score of the task. All statements about losses (interval, p-value, star,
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
    survives     the score became worse by at most SWING since the fault, for the whole interval,
                 and a loss is seen
    level        the same, but no loss is seen
    fails        the score became worse by more than SWING since the fault, for the whole interval,
                 and a loss of more than a point is seen
    loses        a loss of more than a point is seen, but there is no score before the fault
    open         none of these; sentences call it undecided

Cost is compared with the cheapest algorithm that survives the same fault.

The thresholds are conventions that suit suite S. There HEAL's accuracy on skewed data moves by up to
6.7 points between cycles without any fault, and a SWING of 3 would leave its survival undecided.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import pandas as pd

from healmpi_analysis import metrics, statistics
from healmpi_analysis.formatting import capitalized, decimals, number, short, size
from healmpi_analysis.groups import Group, Task, is_central, of_full_length
from healmpi_analysis.records import Record
from healmpi_analysis.recovery import HIT_NOBODY, NEVER, episodes, fault_free_runs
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
MOST_NAMED = 8
_ROUNDING = 1e-7

UNHARMED, LEVEL, SURVIVES, FAILS, LOSES = "unharmed", "level", "survives", "fails", "loses"
HAD_LITTLE, OPEN, FEW, ALONE = "little", "open", "too few runs", "no run without faults"
NOT_HIT = "not hit"
SURVIVORS = (UNHARMED, LEVEL, SURVIVES)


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
            return SURVIVES if self.seen else LEVEL
        seen = self.seen and self.loss > POINT * self.scale
        if np.isnan(self.gain):
            return LOSES if seen else OPEN
        return FAILS if seen and self.gain_high < -SWING * self.scale else OPEN


@dataclass(frozen=True, slots=True)
class Sentence:
    """What is reported about one scenario of a task.

    - subject: description of the faults
    - verdict, text: about the first algorithm
    - others: about the other algorithms
    - deadly: whether all hubs died
    - parting: whether some algorithm does not survive
    """

    task: str
    scenario: str
    subject: str
    verdict: str
    text: str
    others: str
    deadly: bool = False
    parting: bool = False

    def __str__(self) -> str:
        return f"{self.subject}: {self.text}" + (f" {self.others}" if self.others else "")


# The matrix.


def matrix(task: Task) -> list[Cell]:
    """Return one cell for each group with a final score, in the order of the groups."""
    fault_free = fault_free_runs(task.records)
    groups = of_full_length(task.groups)
    measured = [group for group in groups if any(len(run.main) for run in group.runs)]
    cells = [_cell(group, fault_free) for group in measured]
    ends = [cell.final for cell in cells if cell.scenario == FAULT_FREE and not cell.central]
    best = task.score.best(np.array(ends)) if ends else np.nan
    for place, cell in enumerate(cells):
        if cell.pairs:
            cells[place] = dataclasses.replace(cell, learnt=_learnt(cell, best))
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
        not_hit=all(set(run.faults["kind"]) == {HIT_NOBODY} for run in runs),
        score=score,
        scale=score.scale(final),
    )
    pairs = [(run, fault_free[run.path]) for run in runs if run.path in fault_free]
    if group.scenario == FAULT_FREE:
        return dataclasses.replace(cell, withheld=hardly_averaged(group.side()))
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
        diverged=_losses(pairs).count(np.inf),
        died_out=sum(run.has_died_out for run, _ in pairs),
        frozen=all(_is_frozen(*pair, start) for pair, start in zip(pairs, starts, strict=True)),
        withheld=hardly_averaged(Side(group.variant, [other.conditions for _, other in pairs])),
    )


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


def scenarios(cells: Sequence[Cell]) -> list[str]:
    """Sort scenarios: fault-free, then those in which all hubs died, then others; each by name."""
    deadly = {cell.scenario for cell in cells if cell.hubs_died}
    return sorted(
        {cell.scenario for cell in cells},
        key=lambda name: (name != FAULT_FREE, name not in deadly, name),
    )


def of_scenario(cells: Sequence[Cell], scenario: str) -> list[Cell]:
    """Return the cells that are compared in a scenario. Sentences are mainly about the first."""
    return [cell for cell in cells if cell.scenario == scenario and not cell.central]


def final_column(score: StoredScore) -> str:
    """Return the name of the column with the final score."""
    return column_of(score, [field.name for field in dataclasses.fields(Cell)])


def as_frame(task: str, cells: Sequence[Cell]) -> pd.DataFrame:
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


# Sentences.


def sentences(task: Task, cells: Sequence[Cell]) -> list[Sentence]:
    """Return one sentence per scenario with faults, mainly about the first algorithm."""
    found = []
    for scenario in scenarios(cells):
        mine = of_scenario(cells, scenario)
        if scenario == FAULT_FREE or not mine:
            continue
        deadly = any(cell.hubs_died for cell in mine)
        subject = f"After the death of all hubs ({scenario})"
        about = (subject if deadly else capitalized(scenario), mine[0].verdict)
        texts = (_about_first(mine[0]), _about_others(mine[1:]))
        parting = any(cell.verdict == FAILS for cell in mine)
        found.append(Sentence(task.name, scenario, *about, *texts, deadly, parting))
    return found


def ending(cell: Cell) -> str:
    """Format the final score with its interval."""
    digits = decimals(cell.scale, 3)
    score, unit = number(cell.final, digits), _unit(cell)
    if np.isnan(cell.low):
        return score + unit
    if cell.low == cell.high:
        return f"{score}{unit} in all {cell.n} runs"
    return f"{score} [{number(cell.low, digits)}, {number(cell.high, digits)}]{unit}"


def _unit(cell: Cell) -> str:
    return "" if cell.score.unit == "1" else f" {cell.score.unit}"


def plain(cell: Cell, value: float) -> str:
    """Format a difference: of accuracy in points, otherwise in the unit of the score."""
    if cell.score == ACCURACY:
        return number(100 * value + 0.0, 1).replace("-0.0", "0.0")
    text = number(value, decimals(cell.scale, 3))
    return text if text.strip("-0.") or np.isnan(value) else text.lstrip("-")


def points(cell: Cell, value: float) -> str:
    """Format a difference with its unit: '3.1 points' of accuracy, '0.12' of a perplexity."""
    unit = " points" if cell.score == ACCURACY else _unit(cell)
    return plain(cell, value) + unit * (not np.isnan(value))


def signed(cell: Cell, better: float) -> str:
    """Format the change of a score, with a sign. better: the improvement; negative if worse."""
    text = plain(cell, better if cell.score.higher_is_better else -better)
    return text.replace("-", "−") if text.startswith("-") or not text.strip("0.") else f"+{text}"


def span_of(cell: Cell, low: float, high: float) -> tuple[str, str]:
    """Format the bounds of an improvement as `signed` does, the lower one first."""
    bounds = signed(cell, low), signed(cell, high)
    return bounds if cell.score.higher_is_better else (bounds[1], bounds[0])


def _side(cell: Cell, *, worse: bool = True) -> str:
    """Return where a worse score is: 'below' or 'above'."""
    return "below" if worse == cell.score.higher_is_better else "above"


_WORDS = {
    FAILS: ("{} does not survive", "Does not survive"),
    LOSES: ("{} loses {}", "Loses {}"),
    SURVIVES: ("{} survives with a loss", "Survives with a loss"),
    LEVEL: ("{} survives", "Survives, no difference found"),
    UNHARMED: ("{} survives unharmed", "Survives unharmed"),
    HAD_LITTLE: ("{} learns little even without the fault", "Learns little even without the fault"),
    OPEN: ("it is undecided whether {} survives", "Undecided, more seeds are needed for a verdict"),
    NOT_HIT: ("{} was not hit", "Not hit"),
    NO_VERDICT: ("{}", "No verdict, since they have hardly averaged"),
    FEW: ("{}", "Too few runs"),
    ALONE: ("{}", "No fault-free run to compare with"),
}
"""Verdict -> (start of the sentence about the first algorithm, heading for the other algorithms).
The worst verdict is first."""


def _about_first(cell: Cell) -> str:
    opening = _WORDS[cell.verdict][0].format(cell.variant, _what_is_lost(cell))
    if cell.died_out and cell.verdict == FAILS:
        return f"{opening}: no node is left in {cell.died_out} of {cell.pairs} runs."
    opening += f": final {cell.score.name} {ending(cell)}"
    if cell.verdict == NOT_HIT:
        return f"{opening} (n={cell.n}); the fault matched no node."
    if cell.verdict == ALONE:
        return (
            f"{opening} (n={cell.n}); the loss is unknown, because there is no fault-free run to "
            "compare with."
        )
    if cell.verdict == NO_VERDICT:
        return f"{opening}; no verdict, since it has hardly averaged even without the fault."
    if cell.verdict == FEW:
        return f"{opening}; only {cell.pairs} of the {FEWEST_SEEDS} pairs of runs needed for a verdict."
    if cell.diverged:
        return (
            f"{opening}; models diverged in {cell.diverged} of {cell.pairs} runs with the fault, "
            "but not in the same runs without it."
        )
    if cell.frozen and cell.verdict == FAILS:
        return f"{opening}, {_lost(cell)}; learning ended when the last server died."
    more = "; more seeds are needed for a verdict" if cell.verdict == OPEN else ""
    return f"{opening}, {_lost(cell)}{_kept(cell)}{_learning(cell)}{_back(cell)}{more}."


def _what_is_lost(cell: Cell) -> str:
    return "accuracy" if cell.score == ACCURACY else "quality"


def _lost(cell: Cell) -> str:
    """Describe the loss or, if it is not significant, the smallest loss that would be detected."""
    side, low, high = _side(cell), cell.loss_low, cell.loss_high
    if cell.loss < 0:
        side, low, high = _side(cell, worse=False), -high, -low
    loss = f"{points(cell, abs(cell.loss))} {side}"
    if cell.seen:
        interval = f"{plain(cell, low)} to {plain(cell, high)}" if low < high else "in all pairs"
        return f"{loss} the fault-free runs ({interval}, n={cell.pairs})"
    mean = f"{loss} on average, " if abs(cell.loss) > NOTHING * cell.scale else ""
    return (
        f"no difference from the fault-free runs found ({mean}{points(cell, cell.least_seen)} or "
        f"more would be detected, n={cell.pairs})"
    )


def _kept(cell: Cell) -> str:
    """Compare with the score before the fault, if the verdict depends on that."""
    if cell.verdict == UNHARMED or np.isnan(cell.gain):
        return ""
    unit = " points" if cell.score == ACCURACY else _unit(cell)
    low, high = span_of(cell, cell.gain_low, cell.gain_high)
    return f"; change since before the fault: {signed(cell, cell.gain)}{unit} ({low} to {high})"


def _learning(cell: Cell) -> str:
    """Explain a large loss of an algorithm that survives: the fault came before it had learnt."""
    if cell.verdict not in (SURVIVES, LEVEL) or cell.loss <= SWING * cell.scale:
        return ""
    moved = "rose" if cell.score.higher_is_better else "fell"
    return (
        f"; the fault came early: without it, {cell.score.name} {moved} by "
        f"{points(cell, cell.gain + cell.loss)} after that cycle"
    )


def _back(cell: Cell) -> str:
    """Describe when the score recovered; empty if that is unknown."""
    if np.isnan(cell.back):
        return ""
    partly = 0 < cell.came_back < cell.watched
    some = f" in {cell.came_back} of {cell.watched} runs" * partly
    point = "1 point" if cell.score == ACCURACY else points(cell, POINT * cell.scale)
    if cell.back == NEVER:
        return f"; not back within {point} by the end{' except' * partly}{some}"
    if cell.back == 0 and not partly:
        return f"; never more than {point} {_side(cell)}"
    when = f"after {cell.back:g} cycle{'s' * (cell.back != 1)}" if cell.back else "immediately"
    return f"; back within {point} {when}{some}"


def _about_others(cells: Sequence[Cell]) -> str:
    """Describe the other algorithms, grouped by verdict, the worst first."""
    found = []
    for verdict, (_, words) in _WORDS.items():
        if mine := [cell for cell in cells if cell.verdict == verdict]:
            more = f" and {len(mine) - MOST_NAMED} more" if len(mine) > MOST_NAMED else ""
            named = ", ".join(_in_short(cell) for cell in mine[:MOST_NAMED])
            found.append(f"{words.format(_what_is_lost(mine[0]))}: {named}{more}.")
    return " ".join(found)


def _in_short(cell: Cell) -> str:
    few = f", n={cell.n}" if cell.n < FEWEST_SEEDS else ""
    if not cell.pairs or cell.verdict in (UNHARMED, LEVEL, NOT_HIT, NO_VERDICT):
        return f"{cell.variant} ({ending(cell)}{few})"
    if cell.died_out:
        return f"{cell.variant} (no node is left)"
    lost = "models diverged" if cell.diverged else "no difference found"
    if cell.seen and not cell.diverged:
        words = ("lost", "gained") if cell.score == ACCURACY else ("worse", "better")
        lost = f"{points(cell, abs(cell.loss))} {words[cell.loss < 0]}"
    early = ", fault came early" if _learning(cell) else ""
    never = ", never back" if cell.back == NEVER and cell.verdict not in (OPEN, HAD_LITTLE) else ""
    return f"{cell.variant} ({ending(cell)}, {lost}{early}{never}{few})"


# What it costs.


def cost_sentences(task: Task, cells: Sequence[Cell]) -> list[str]:
    """Return one sentence per scenario with faults: what the first algorithm sent.

    It is compared with the cheapest algorithm that survives or, if no run had faults, with the one
    that sent the least.
    """
    return [
        f"{capitalized(name)}: {_costs(of_scenario(cells, name), name == FAULT_FREE)}"
        for name in cost_scenarios(cells)
    ]


def cost_scenarios(cells: Sequence[Cell]) -> list[str]:
    """Return the scenario of each of the `cost_sentences`."""
    names = [name for name in scenarios(cells) if name != FAULT_FREE] or scenarios(cells)
    return [name for name in names if of_scenario(cells, name)]


def cheapest_first(cells: Sequence[Cell], fault_free: bool) -> list[Cell]:
    """Return the algorithms of a scenario that are shown to survive it, sorted by their bytes."""
    return sorted(
        (
            cell
            for cell in cells
            if (not cell.withheld if fault_free else cell.verdict in SURVIVORS)
        ),
        key=lambda cell: (cell.bytes, cell.score.worsening(0.0, cell.final)),
    )


def _costs(cells: Sequence[Cell], fault_free: bool) -> str:
    first, known = cells[0], cheapest_first(cells, fault_free)
    costs = f"{first.variant} sends {_sent(first)}"
    if first.withheld:
        return f"{costs}. {first.withheld}"
    if not known:
        return f"{costs}. No algorithm is shown to survive."
    which = "" if fault_free else " that survives"
    if known == [first]:
        return f"{costs}{'' if fault_free else ', and is the only one shown to survive'}."
    if known[0] is first:
        return (
            f"{costs}. No other algorithm{which} sends less. The next is {known[1].variant} with "
            f"{_sent(known[1])}{_times(known[1], first, 'that is')}."
        )
    if first not in known:
        costs += ", and was not hit" if first.not_hit else ", but is not shown to survive"
    times = _times(first, known[0], f"{first.variant} sends")
    return (
        f"{costs}. The cheapest algorithm{which} is {known[0].variant} with "
        f"{_sent(known[0])}{times}."
    )


def _sent(cell: Cell) -> str:
    what = f"{size(cell.bytes)} and {cell.models:,.0f} models" if cell.bytes else "nothing"
    return f"{what} ({cell.score.name} {number(cell.final, decimals(cell.scale, 3))}{_unit(cell)})"


def _times(more: Cell, less: Cell, words: str) -> str:
    """Say how many times as many bytes `more` sent as `less`."""
    times = short(more.bytes / less.bytes, 2) if less.bytes else ""
    return f"; {words} {times} times as many bytes" if times else ""
