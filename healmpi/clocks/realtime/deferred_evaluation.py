"""The end of a cycle in real time: no rank waits for another, and models are evaluated later.

Evaluation would delay the nodes, so models are kept and evaluated in a pause or after the run. A
model is replaced, never changed in place, so keeping it costs only memory.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from healmpi.clocks.realtime.journal import Code, Journal
from healmpi.engine.end_of_cycle import LARGEST_COMPLAINT_COUNT, EndOfCycle, Models, Progress
from healmpi.engine.recorder import Evaluations

MOST_KEPT_BYTES = 2**30
"""If the models that a rank keeps for evaluation exceed this size, the run pauses to evaluate."""


class DeferredEvaluation(EndOfCycle):
    """Like EndOfCycle, but adds accuracies later to the rows that were already passed on.

    - journal: records which models were kept; None if the run has no journal
    - lost_nodes: returns the nodes of the ranks that have died
    """

    def __init__(self, *arguments: Any):
        super().__init__(*arguments)
        self._kept: list[tuple[Models, Evaluations]] = []
        self._bytes, self._count = 0, 0  # size and number of the kept models
        self._evaluation_s = self._measured()
        self.journal: Journal | None = None
        self.lost_nodes: Callable[[], set[int]] = set

    def _measured(self) -> float:
        """Seconds to evaluate one model, measured before the run's time begins."""
        if self._learner is None:
            return 0.0
        started = time.perf_counter()
        self._learner.evaluate([self._learner.initial(self._population.hosted[0])])
        return time.perf_counter() - started

    @property
    def owed_s(self) -> float:
        """Estimated seconds to evaluate all kept models."""
        return 2 * self._count * self._evaluation_s

    @property
    def is_full(self) -> bool:
        """Whether so many models are kept that they must be evaluated soon."""
        return self._bytes > MOST_KEPT_BYTES

    def _evaluate_models(self, models: Models, evaluations: Evaluations) -> None:
        self._kept.append((models, evaluations))
        self._count += sum(1 if held is average else 2 for held, average in models.values())
        sizes = {id(model): model.nbytes for both in models.values() for model in both}
        self._bytes += sum(sizes.values())
        if self.journal is not None:
            for node in models:
                self.journal.put(Code.EVALUATED, node, 0, (self._recorder.cycle,))

    def _compare_nodes(self, evaluates: bool) -> None:
        """Measure nothing, since that would need all ranks."""

    def _report(self, cycle: int) -> None:
        """Collect audit differences. Rank 0 reports progress from what it knows locally."""
        found = self._objections(cycle)
        self.complaints += found[: LARGEST_COMPLAINT_COUNT - len(self.complaints)]
        if self._transport.rank == 0:
            standing = self._population.standing()
            hubs = len(standing[0].overlay.hubs()) if standing else 0
            live = len(self._transport.live - self.lost_nodes())
            self._watch(Progress(cycle, live, hubs, float("nan")))

    def end_run(self) -> None:
        # Every rank keeps them, since any may be the one that survives.
        found = self._transport.allgather(self.complaints)
        self.complaints = [text for part in found for text in part][:LARGEST_COMPLAINT_COUNT]

    def evaluate_kept(self) -> bool:
        kept, self._kept, self._bytes, self._count = self._kept, [], 0, 0
        for models, evaluations in kept:
            super()._evaluate_models(models, evaluations)
        return bool(kept)
