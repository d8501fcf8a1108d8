"""The progress bar of a suite."""

import math
import sys
from collections.abc import Sequence
from typing import Any

from healmpi.config.configuration import Config
from healmpi.job import process
from healmpi.job.ranks import Ranks
from healmpi.runs.progress import Show, new_bar
from healmpi.suites.suite_file import Experiment, Suite

LAYOUT = "{percentage:3.0f}%|{bar}| {elapsed}<{remaining} {desc}{postfix}"
"""The bar of a suite. Its unit is arbitrary, so only percentage and times are shown."""

BEGUN, CYCLES, SAID, ENDED = "begun", "cycles", "said", "ended"
"""The kinds of reports on an experiment. A report has its kind, the experiment's name, and then:

- BEGUN: nothing
- CYCLES: the number of completed cycles, warm-up included, and the main score or NaN
- SAID: the lines of a message
- ENDED: why it has failed, or None
"""


class SuiteBar:
    """One progress bar for a whole suite, whose experiments may run at the same time.

    The first live rank shows it. That rank also prints the messages of the runs, each only once.
    """

    def __init__(
        self, suite: Suite, todo: Sequence[Experiment], ranks: Ranks, show: Show = Show.ALL
    ):
        self._suite, self._ranks, self._show = suite, ranks, show
        self._configs = {one.name: one.config for one in todo}
        self._costs = {name: cost(config) for name, config in self._configs.items()}
        self._done = dict.fromkeys(self._costs, 0.0)  # the part of each cost that the bar shows
        self._begun: set[str] = set()
        self._printed: set[object] = set()
        self._bar: Any = None

    def __enter__(self) -> SuiteBar:
        if self._show is Show.ALL and self._ranks.leads:
            count = len(self._suite.experiments)
            skipped = count - len(self._costs)
            done = f", {skipped} of them done already" if skipped else ""
            print(f"{self._suite.title}\n{count} experiments{done}", flush=True)
        self._open()
        return self

    def __exit__(self, *error: object) -> None:
        if self._bar is not None:
            self._bar.close()

    def _open(self) -> None:
        """Create the bar on the first rank, or on the next one once that has died."""
        if self._bar is None and self._show is not Show.NOTHING and self._ranks.leads:
            total, done = sum(self._costs.values()), sum(self._done.values())
            self._bar = new_bar(total=total, initial=done, bar_format=LAYOUT)

    def show(self, report: Sequence[Any]) -> None:
        """Show a report on an experiment."""
        kind, name, *details = report
        self._open()
        if kind == BEGUN:
            self._begun.add(name)
        elif kind == CYCLES:
            self._show_cycles(name, *details)
        elif kind == SAID:
            self._print_once(tuple(details[0]), details[0])
        else:
            self._begun.add(name)
            self._advance(name, 1.0)
            # Many experiments can fail for the same reason, such as a data file that cannot be used.
            if (failure := details[0]) is not None and self._show is Show.ALL:
                self._print_once(failure, [f"{name} has failed: {failure}"])

    def _show_cycles(self, name: str, done: int, score: float) -> None:
        config = self._configs[name]
        warmup = config.run.warmup_cycles
        if self._bar is not None:
            title = f"{len(self._begun)}/{len(self._costs)} {name}"
            leading = config.chosen.task.leading_score.name if not math.isnan(score) else ""
            scored = f", {leading} {score:.3f}" if leading else ""
            self._bar.set_description_str(title, refresh=False)
            self._bar.set_postfix_str(f"cycle {done - warmup}{scored}", refresh=False)
        # If seconds or bytes end a run, it can have more cycles than were estimated.
        self._advance(name, min(1.0, done / (config.run.cycles + warmup)))

    def _advance(self, name: str, share: float) -> None:
        gain = max(0.0, share * self._costs[name] - self._done[name])
        self._done[name] += gain
        if self._bar is not None:
            # The sum of floats can be slightly larger than the total.
            self._bar.update(min(gain, self._bar.total - self._bar.n))

    def _print_once(self, key: object, lines: Sequence[str]) -> None:
        if key in self._printed or not self._ranks.leads:
            return
        self._printed.add(key)
        if self._bar is None:
            print(process.shown(lines), file=sys.stderr, flush=True)
        else:
            self._bar.write(process.shown(lines), file=sys.stderr)


def cost(config: Config) -> float:
    """Estimate the work of a run in arbitrary units, for the remaining time."""
    chosen = config.chosen
    samples = chosen.data.samples()
    nodes = config.run.nodes
    steps = nodes * chosen.learner.samples_of_job(max(1, samples // nodes))
    evaluations = 1 / config.evaluation.every if config.evaluation.every else 0.0
    evaluated = (config.evaluation.nodes or nodes) * samples / 6 * evaluations
    work = (steps + 0.05 * evaluated) * chosen.model.cost if config.learns else 0.0
    return (config.run.cycles + config.run.warmup_cycles) * (work + 40 * nodes)
