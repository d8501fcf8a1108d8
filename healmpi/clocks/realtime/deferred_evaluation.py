"""The end of a cycle in real time: no rank waits for another, and models are evaluated later.

Evaluation would delay the nodes, so models are kept and evaluated in a pause or after the run. A
model is replaced, never changed in place, so keeping it costs only memory.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np

from healmpi.clocks.realtime.journal import Code, Journal
from healmpi.engine.driver import Context
from healmpi.engine.end_of_cycle import LARGEST_COMPLAINT_COUNT, EndOfCycle, Models, Progress, Watch
from healmpi.engine.recorder import EVALUATION, Evaluations, Sink
from healmpi.engine.servers_models import ServersModels, server_of

MOST_KEPT_BYTES = 2**30
"""If the models that a rank keeps for evaluation exceed this size, the run pauses to evaluate."""


@dataclass(slots=True)
class _Kept:
    """The models of a cycle, and the arrays of its rows that their evaluation completes.

    - for_mean: what this rank adds to the mean model
    - mean: that model, once the ranks have met

    Where servers draw their clients, `share_kept` gives these the models of their servers:

    - servers: client -> its server
    - served: the models of this rank's servers
    """

    models: Models
    evaluations: Evaluations
    seconds: np.ndarray
    cycle: int
    servers: dict[int, int]
    served: dict[int, np.ndarray]
    for_mean: list[np.ndarray]
    mean: np.ndarray | None = None


class DeferredEvaluation(EndOfCycle):
    """Ends cycles on one rank alone, and later adds accuracies to the rows that it has passed on.

    The first arguments are those of EndOfCycle.

    - journal: records which models were kept; None if the run has no journal
    - lost_nodes: returns the nodes of the ranks that have died
    - leads: returns whether this is the first live rank
    """

    def __init__(
        self,
        context: Context,
        sink: Sink,
        watch: Watch,
        journal: Journal | None,
        lost_nodes: Callable[[], set[int]],
        leads: Callable[[], bool],
    ):
        super().__init__(context, sink, watch)
        self._journal, self._lost_nodes, self._leads = journal, lost_nodes, leads
        self._kept: list[_Kept] = []
        self._bytes, self._count = 0, 0  # size and number of the kept models
        self._has_new_pieces = False  # whether rows have got them since they were written
        self._model_s = self._seconds_per_model()

    def _seconds_per_model(self) -> float:
        """Seconds to evaluate one model, measured before the run's time begins."""
        if self._learner is None or not self._population.hosted:
            return 0.0
        started, node = time.perf_counter(), self._population.hosted[0]
        self._learner.evaluate([self._learner.whole(node, self._learner.initial(node))])
        return time.perf_counter() - started

    @property
    def owed_s(self) -> float:
        """Estimated seconds to evaluate all kept models."""
        return 2 * self._count * self._model_s

    @property
    def is_full(self) -> bool:
        """Whether so many models are kept that they must be evaluated soon."""
        return self._bytes > MOST_KEPT_BYTES

    def _measure(self, cycle: int, evaluates: bool) -> None:
        self._guard(self._cohesion.note)
        if evaluates:
            self._guard(lambda: self._keep(self._models(cycle)))

    def _keep(self, models: Models) -> None:
        before = self._kept[-1].models.values() if self._kept else ()
        counted = {id(model) for both in before for model in both}
        for_mean = self._honest_averaged_models()
        servers, served = {}, {}
        if self._config.chosen.server_draws:
            known = {node: server_of(self._population.nodes[node]) for node in models}
            servers = {node: server for node, server in known.items() if server is not None}
            served = self._population.servers_models()
        recorder = self._recorder
        rows = recorder.evaluations, recorder.seconds, recorder.cycle
        self._kept.append(_Kept(models, *rows, servers, served, for_mean))
        sizes = {id(model): model.nbytes for both in models.values() for model in both}
        sizes |= {id(model): model.nbytes for model in served.values()}
        self._count += len(sizes.keys() - counted)
        sizes |= {id(model): model.nbytes for model in for_mean}
        self._bytes += sum(sizes.values())
        if self._journal is not None:
            for node in models:
                self._journal.put(Code.EVALUATED, node, 0, (self._recorder.cycle,))

    def _report(self, cycle: int) -> None:
        """Collect audit differences. The first live rank reports progress from what it knows."""
        found = self._objections(cycle)
        self.complaints += found[: LARGEST_COMPLAINT_COUNT - len(self.complaints)]
        if self._leads():
            standing = self._population.standing()
            hubs = len(standing[0].overlay.hubs()) if standing else 0
            live = len(self._transport.live - self._lost_nodes())
            rule = self._config.chosen.rule
            sharers = self._transport.size if rule.common_model or rule.all_reduces else 1
            due_s = self._count * self._model_s / sharers
            times = {"evaluation_s": self._evaluation_s + due_s, "wall_s": self._wall_s + due_s}
            self._watch(Progress(cycle, live, hubs, float("nan"), **times))

    def end_run(self) -> None:
        """Give every rank all differences of the audit, since any may be the one that survives."""
        found = self._transport.allgather(self.complaints)
        self.complaints = [text for part in found for text in part][:LARGEST_COMPLAINT_COUNT]

    def share_kept(self) -> None:
        """Score the kept models that other ranks hold too, and find the pieces of the overlay.

        Called on all live ranks together.
        """
        started = time.perf_counter()
        self._has_new_pieces |= self._cohesion.find_pieces()
        if self._config.chosen.server_draws:
            self._take_servers_models()
        if self._scores_mean_model:
            # A rank that has failed may have fewer cycles.
            for kept in self._kept[: min(self._transport.allgather(len(self._kept)))]:
                kept.mean = self._mean_model(kept.for_mean)
        self._share([kept.models for kept in self._kept], [kept.mean for kept in self._kept])
        self._add_time(self._kept, time.perf_counter() - started)

    def _take_servers_models(self) -> None:
        """Replace the kept models of clients by those that their servers had in the same cycle.

        A client keeps its own model if that of its server has been lost with a rank.
        """
        assert self._learner is not None
        of_ranks = self._transport.allgather({kept.cycle: kept.served for kept in self._kept})
        for kept in self._kept:
            served = ServersModels.joined(of_rank.get(kept.cycle, {}) for of_rank in of_ranks)
            for client, server in kept.servers.items():
                if server in served.models:
                    own, _ = kept.models[client]
                    model = self._learner.with_shared(own, served.models[server])
                    kept.models[client] = model, model
                    if self._journal is not None:
                        self._journal.put(Code.SERVED, client, 0, (kept.cycle,))

    def evaluate_kept(self) -> bool:
        """Evaluate the kept models, on this rank alone. Returns whether any rows have changed."""
        started = time.perf_counter()
        of_cycles, self._kept, self._bytes, self._count = self._kept, [], 0, 0
        for kept in of_cycles:
            self._evaluate_models(kept.models, kept.mean, kept.evaluations)
        self._finish_evaluation()
        self._add_time(of_cycles, time.perf_counter() - started)
        has_changed = bool(of_cycles) or self._has_new_pieces
        self._has_new_pieces = False
        return has_changed

    def _add_time(self, of_cycles: Sequence[_Kept], seconds: float) -> None:
        """Divide the time of an evaluation among its cycles and the nodes of this rank."""
        self._evaluation_s += seconds
        self._wall_s += seconds
        for kept in of_cycles:
            kept.seconds[:, EVALUATION] += seconds / max(1, len(of_cycles) * len(kept.seconds))
