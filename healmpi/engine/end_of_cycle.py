"""The end of a cycle: evaluates models, reports progress, accounts for time and passes on the rows.

All of this is work of the benchmark, not of the algorithm. It happens between cycles and is timed
separately. Ranks that meet there use joint_end_of_cycle.py; real time has
clocks/realtime/deferred_evaluation.py.
"""

import itertools
import time
import zlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np

from healmpi import streams
from healmpi.config.configuration import Config
from healmpi.config.sections import LOCKSTEP
from healmpi.engine import goal, spending
from healmpi.engine.audit import Recomputed
from healmpi.engine.cohesion import Cohesion
from healmpi.engine.consensus import mean_model
from healmpi.engine.driver import Context
from healmpi.engine.recorder import (
    EVALUATION,
    HARNESS,
    MESSAGING,
    WAIT,
    Evaluations,
    Sink,
)
from healmpi.engine.scoring import Scorer
from healmpi.faults import plan
from healmpi.learning.learners.learner import Evaluation
from healmpi.learning.poisoning import BACKDOOR, backdoor_success
from healmpi.learning.task import MEAN_MODEL
from healmpi.node import Node
from healmpi.transport.clock import TICKS_IN_S

AUDIT_BYTES = 8 * 2**20
"""With results.audit = 'auto', a run is audited if its models together have at most this size."""

AUDIT_RANKS = 8
"""With results.audit = 'auto' and more ranks, each average is audited where it is made."""

LARGEST_COMPLAINT_COUNT = 20


@dataclass(frozen=True, slots=True)
class Progress:
    """The state of the whole run after a cycle, for progress displays.

    - score: that of the run, see results/scores.py:leading_name; NaN without evaluation
    - held_score, averaged_score: of the held and the averaged models, with Byzantine nodes
    - evaluation_s, wall_s: this rank's time for evaluations and for all, in the cycles so far
    """

    cycle: int
    live: int
    hubs: int
    score: float
    held_score: float = float("nan")
    averaged_score: float = float("nan")
    evaluation_s: float = 0.0
    wall_s: float = 0.0


class RankResult(NamedTuple):
    """What a rank contributes to the results after the last cycle.

    - digests: SHA-256 of the models of its nodes; empty without learning
    - models: the models of its nodes, float32 [nodes, size], or None
    - complaints: differences that the audit found, on rank 0
    - audited: whether the run was audited
    - all_finished: whether every live node has completed its last round
    - tail_s: seconds since the last rows were made
    """

    digests: list[str]
    models: np.ndarray | None
    complaints: list[str]
    audited: bool
    all_finished: bool
    tail_s: float


Watch = Callable[[Progress], None]

Models = dict[int, tuple[np.ndarray, np.ndarray]]
"""Id of a node on this rank -> the model that it holds, and its last averaged one."""


def wants_audit(config: Config, vector_size: int) -> bool:
    """Whether the configuration asks for an audit.

    vector_size: number of floats that are sent as a model
    """
    small = config.run.nodes * vector_size * 4 <= AUDIT_BYTES
    return config.results.audit == "on" or (config.results.audit == "auto" and small)


def audits_in_place(config: Config, is_asynchronous: bool, ranks: int) -> bool:
    """Whether an audit recomputes each average where it is made, instead of on rank 0."""
    spares_first_rank = config.results.audit == "auto" and ranks > AUDIT_RANKS
    return is_asynchronous or not config.chosen.rule.keeps_record or spares_first_rank


class EndOfCycle(ABC):
    """Ends cycles on one rank.

    - sink: receives the rows of each cycle
    - watch: called on rank 0 after each cycle

    - complaints: differences that the audit found, on rank 0
    - audited: whether the run is audited
    - tail_s: seconds since the last rows were made; they are accounted for in the next cycle
    """

    def __init__(self, context: Context, sink: Sink, watch: Watch):
        self._context = context
        config = self._config = context.config
        self._transport, self._population = context.transport, context.population
        self._learner, self._recorder = context.learner, context.recorder
        self._sink, self._watch, self._guard = sink, watch, context.guard
        self.complaints: list[str] = []
        self.tail_s = 0.0
        self._evaluation_s = self._wall_s = 0.0  # of all cycles so far
        self._scorer, self._backdoor_scorer = self._scorers()
        self._scores_mean_model = config.chosen.task.score_prefix == MEAN_MODEL
        # Id of an array that a node held at the last evaluation -> its CRC-32.
        self._checksums: dict[int, int] = {}
        self._labels_of: dict[int, np.ndarray] = {}
        self._common_hubs = -1
        self._cohesion = Cohesion(context)
        average = config.chosen.average
        # If set, each average is audited where it is made.
        self._recomputed = average if isinstance(average, Recomputed) else None
        self.audited = self._recomputed is not None

    def _scorers(self) -> tuple[Scorer | None, Scorer | None]:
        """Those for the common test set, without and with a backdoor's trigger, if there is need."""
        learner = self._learner
        census = learner and learner.dataset.census
        if learner is None or (census and not census.public):
            return None, None
        has_backdoor = BACKDOOR in plan.poisonings(self._config.fault_events())
        return Scorer(learner), Scorer(learner, with_trigger=True) if has_backdoor else None

    @property
    def models_scored(self) -> float:
        """How many models this rank has scored on the common test set, see Scorer."""
        return self._scorer.scored if self._scorer else 0.0

    @abstractmethod
    def _measure(self, cycle: int, evaluates: bool) -> None:
        """Measure the models. evaluates: whether those of `_models` are evaluated in this cycle."""

    @abstractmethod
    def _report(self, cycle: int) -> None:
        """Collect the differences that the audit found, and call `watch` on rank 0."""

    def count_bytes(self, tick: int) -> int:
        """Record the bytes that have left the nodes of this rank in this cycle; return their sum.

        tick: first tick of the next cycle
        """
        simulated = 1e6 * self._config.network.model_mb
        size = self._learner and self._learner.whole_size
        scale = simulated / (4 * size) if simulated and size else 1.0
        found = self._recorder.measures["link_bytes"] = self._recorder.link_bytes(scale)
        if (links := self._transport.clock.links) is not None:
            for node, growth in links.take_queue_growth(tick).items():
                index = self._recorder.index(node)
                # Links round the size of each message, and the recorder rounds their sum.
                found[index] = max(0, found[index] - growth)
        return int(found.sum())

    def end_cycle(self, cycle: int, ticks: int, started: float, tick: int, is_last: bool) -> bool:
        """End a cycle whose last tick has been closed. Returns whether the run ends with it.

        - ticks: number of ticks in which something happened
        - started: time.perf_counter() at the start of the cycle
        - tick: first tick of the next cycle
        - is_last: whether the budget ends the run with this cycle
        """
        self._transport.end_cycle(tick)
        ended = time.perf_counter()
        evaluates = self._evaluates(cycle, is_last)
        self._measure(cycle, evaluates)
        if evaluates and not is_last and self._ends_early(cycle, tick):
            is_last = True
            self._transport.drain()  # the last rows account for the messages under way
        evaluated = time.perf_counter()
        self._evaluation_s += evaluated - ended
        self._wall_s += evaluated - started + self.tail_s
        self._report(cycle)
        self._account(evaluated - ended, time.perf_counter() - started + self.tail_s)

        # The time from here on is accounted for in the next cycle, since the rows are passed on
        # now.
        handing_over = time.perf_counter()
        self._guard(lambda: self._pass_on_rows(cycle, ticks, tick))
        self.tail_s = time.perf_counter() - handing_over
        return is_last

    def _ends_early(self, cycle: int, tick: int) -> bool:
        """Whether the evaluation of this cycle ends the run. Called on all ranks together."""
        if not self._config.run.until_goal:
            return False
        elapsed = cycle if self._config.clock.kind == LOCKSTEP else tick / TICKS_IN_S
        if 0 < self._config.run.give_up_after < elapsed:
            return True
        return goal.is_reached(self._config, self._recorder.evaluations, self._transport)

    # Evaluation.

    def _models(self, cycle: int) -> Models:
        """The whole models of live nodes that are evaluated in this cycle."""
        assert self._learner is not None
        lineages, whole, found = self._population.lineages, self._learner.whole, Models()
        for node in self._sample(cycle):
            if node.is_hub and self._learner.lacks_local_values(node.id):
                continue
            if (of_server := self._population.served.for_client(node)) is not None:
                held = whole(node.id, of_server)
                found[node.id] = held, held
            elif (model := node.model) is not None:
                average = lineages[node.id].averaged_model(model, node.updated_in)
                held = whole(node.id, model)
                found[node.id] = held, held if average is model else whole(node.id, average)
        return found

    def _honest_averaged_models(self) -> list[np.ndarray]:
        """The models that this rank adds to the mean model; none unless that is scored."""
        if not self._scores_mean_model:
            return []
        lineages, byzantine = self._population.lineages, set(self._transport.attackers.nodes)
        nodes = self._population.standing()
        if self._config.chosen.server_draws:  # the models of clients that sit out are outdated
            nodes = [node for node in nodes if node.is_hub]
        return [
            lineages[node.id].averaged_model(node.model, node.updated_in)
            for node in nodes
            if node.model is not None and node.id not in byzantine
        ]

    def _mean_model(self, models: Sequence[np.ndarray]) -> np.ndarray | None:
        """The mean of the `_honest_averaged_models` of all ranks; None unless it is scored.

        Called on all ranks together.
        """
        if self._learner is None or not self._scores_mean_model:
            return None
        return mean_model(models, self._learner.size, self._transport)

    def _share(self, of_cycles: Sequence[Models], means: Sequence[np.ndarray | None]) -> None:
        """Score the models that other ranks hold too. Called on all ranks together.

        means: the `_mean_model` of each cycle
        """
        pairs = [pair for both in of_cycles for pair in both.values()]
        if self._scorer is not None:
            of_cycle = zip(of_cycles, means, strict=True)
            needed = [mean for both, mean in of_cycle if both and mean is not None]
            self._scorer.share(itertools.chain(*pairs, needed), self._transport, self._guard)
        if self._backdoor_scorer is not None:
            self._backdoor_scorer.share((held for held, _ in pairs), self._transport, self._guard)

    def _evaluate_models(
        self, both: Models, mean: np.ndarray | None, evaluations: Evaluations
    ) -> None:
        """Evaluate these models and the `_mean_model`, after `_share`.

        evaluations: receives the results
        """
        assert self._learner is not None
        if not both:
            return
        if self._scorer is None:
            self._evaluate_at_home(both, mean, evaluations)
            return
        indices = [*map(self._recorder.index, both)]
        models = {node: held for node, (held, _) in both.items()}
        found = self._scorer.score([*itertools.chain(*both.values())])
        evaluations.add_averaged(indices, found[1::2])
        own = self._own_scores(models, found[::2])
        self._add_held(models, found[::2], own, evaluations)
        evaluations.averaged_own_score[indices] = self._averaged_own_scores(both, found[1::2], own)
        if mean is not None:
            evaluations.mean_model_score[indices] = self._scorer.score([mean])[0].main
        if self._backdoor_scorer is not None:
            evaluations.backdoor_success[indices] = [
                backdoor_success(one.hits, self._learner.tested)
                for one in self._backdoor_scorer.score([*models.values()])
            ]

    def _finish_evaluation(self) -> None:
        for scorer in filter(None, (self._scorer, self._backdoor_scorer)):
            scorer.finish()

    def _evaluate_at_home(
        self, both: Models, mean: np.ndarray | None, evaluations: Evaluations
    ) -> None:
        """Evaluate the models of each node on its own test samples, since there are no others."""
        learner = self._learner
        assert learner is not None
        for node, (held, average) in both.items():
            found = learner.on_own_tests(node, held)
            averaged = found if average is held else learner.on_own_tests(node, average)
            if found is None or averaged is None:  # samples of one class have no AUC
                continue
            index = [self._recorder.index(node)]
            evaluations.add_averaged(index, [averaged])
            evaluations.averaged_own_score[index] = averaged.main
            if mean is not None:
                evaluations.mean_model_score[index] = learner.evaluate_own(node, mean)
            found = found._replace(scores=(*found.scores, *found.scores[:1]))
            crc = zlib.crc32(learner.completed(held).data)
            evaluations.add(index, [found], np.array([found.accuracy]), [crc])

    def _own_scores(self, models: dict[int, np.ndarray], found: Sequence[Evaluation]) -> np.ndarray:
        """The main score of each node's model on its own data: float64 [models]; NaN: it has none.

        found: the results of the models on the common test set
        """
        learner = self._learner
        assert learner is not None
        if learner.own_tests is not None:
            return np.array([learner.evaluate_own(node, model) for node, model in models.items()])
        hits, labels = np.array([one.hits for one in found]), np.array([*map(self._labels, models)])
        return own_accuracy(hits, learner.tested, labels)

    def _averaged_own_scores(
        self, both: Models, found: Sequence[Evaluation], of_held: np.ndarray
    ) -> np.ndarray:
        """The `_own_scores` of the last averaged models. of_held: those of the held models."""
        others = {node: average for node, (held, average) in both.items() if average is not held}
        rows = [row for row, node in enumerate(both) if node in others]
        scores = of_held.copy()
        if rows:
            scores[rows] = self._own_scores(others, [found[row] for row in rows])
        return scores

    def _add_held(
        self,
        models: dict[int, np.ndarray],
        found: list[Evaluation],
        own: np.ndarray,
        evaluations: Evaluations,
    ) -> None:
        """Store the results of the models that nodes hold. own: their `_own_scores`."""
        learner = self._learner
        assert learner is not None
        if found[0].scores and learner.own_tests is not None:
            # Other tasks than classification have the own score as the last of their scores.
            pairs = zip(found, own.tolist(), strict=True)
            found = [one._replace(scores=(*one.scores, score)) for one, score in pairs]
            own = np.full(len(own), np.nan)
        # Clients of a hub often hold the same array.
        unique = {id(model): model for model in models.values()}
        crc = {}
        self._checksums = {}
        for key, model in unique.items():
            completed = learner.completed(model)
            crc[key] = zlib.crc32(completed.data)
            if completed is model:
                self._checksums[key] = crc[key]
        crcs = [crc[id(model)] for model in models.values()]
        evaluations.add([*map(self._recorder.index, models)], found, own, crcs)

    def _labels(self, node: int) -> np.ndarray:
        """Number of training samples of the node by label.

        A newcomer takes over the samples of the node that it replaces, so they never change.
        """
        if node not in self._labels_of and self._learner is not None:
            self._labels_of[node] = self._learner.label_counts(node)
        return self._labels_of[node]

    def _sample(self, cycle: int) -> list[Node]:
        """The nodes of this rank that are evaluated in this cycle.

        All ranks make the same random choice among the live nodes.
        """
        count, standing = self._config.evaluation.nodes, self._population.standing()
        if not count or count >= len(live := self._transport.survivors()):
            return standing
        chosen = set(streams.picker(self._config.run.seed, "evaluation", cycle).sample(live, count))
        return [node for node in standing if node.id in chosen]

    def _evaluates(self, cycle: int, is_last: bool) -> bool:
        if self._learner is None or cycle < 1:
            return False
        evaluation, clock = self._config.evaluation, self._transport.clock
        every = evaluation.every
        if evaluation.every_s and clock.period:
            # Evaluate at the first end of a cycle after each multiple of every_s.
            step, cycles = evaluation.every_s * TICKS_IN_S, self._config.run.warmup_cycles + cycle
            return is_last or cycles * clock.period // step > (cycles - 1) * clock.period // step
        return every > 0 and (is_last or cycle % every == 0)

    # Reporting.

    def _objections(self, cycle: int) -> list[str]:
        """Differences on this rank, if averages are audited where they are made."""
        if self._recomputed is None:
            return []
        found = list(self._recomputed.complaints)
        self._recomputed.complaints.clear()
        return [f"cycle {cycle}: {text}" for text in found[:LARGEST_COMPLAINT_COUNT]]

    def _account(self, evaluated_s: float, wall_s: float) -> None:
        """Divide the wall time of the cycle among the phases; the rest belongs to the harness."""
        recorder, inside = self._recorder, self._transport.seconds.take()
        recorder.group_seconds(self._transport.hub_groups.seconds_of)
        self._transport.hub_groups.seconds_of.clear()
        recorder.close_messaging()
        recorder.spread(MESSAGING, inside.messaging)
        recorder.spread(WAIT, inside.wait)
        recorder.spread(EVALUATION, evaluated_s)
        recorder.spread(HARNESS, max(0.0, wall_s - recorder.seconds.sum()))

    # The rows.

    def _pass_on_rows(self, cycle: int, ticks: int, tick: int) -> None:
        recorder, population, isolated = self._recorder, self._population, self._transport.isolated
        nodes = [population.nodes[node] for node in population.hosted]
        alive = [node.id not in isolated for node in nodes]
        present = population.ids.present
        recorder.measures |= spending.columns(self._context)
        if names := self._config.chosen.rule.recorded_numbers:
            recorder.measures["rule_numbers"] = _numbers_of(nodes, names)
        recorder.pass_on(
            self._sink,
            ticks,
            alive=alive,
            is_hub=[up and node.is_hub for up, node in zip(alive, nodes, strict=True)],
            incarnation=[population.incarnation[node.id] for node in nodes],
            counts=population.counts,
            common_hubs=self._common_hubs,
            is_disturbed=self._transport.is_disturbed,
            staleness=[
                -1 if node.updated_in is None else cycle - node.updated_in for node in nodes
            ],
            views=[present(node.view) for node in nodes] if self._shows_views(cycle) else None,
            **self._simulated(nodes, tick),
        )

    def _simulated(self, nodes: list[Node], tick: int) -> dict[str, Any]:
        """Columns that exist only if time is not lockstep."""
        clock = self._transport.clock
        if not clock.pace.asynchronous:
            return {}
        times = self._recorder.times.columns(clock.links, [node.take_ages() for node in nodes])
        ticks = [one.averaged_at for one in self._population.lineages.values()]
        if ticks:
            self._recorder.measures["averaged_s"] = np.array(ticks, np.float64) / TICKS_IN_S
        return {"simulated": times, "time_s": tick / TICKS_IN_S}

    def _shows_views(self, cycle: int) -> bool:
        every, first = self._config.results.views_every, 1 - self._config.run.warmup_cycles
        # The views of a static topology are written once.
        return every > 0 and (
            cycle == first if self._config.chosen.topology.static else cycle % every == 0
        )


def _numbers_of(nodes: Sequence[Node], names: Sequence[str]) -> np.ndarray:
    """Take what the rules of nodes have recorded in this cycle: float64 [nodes, names]."""
    table = np.full((len(nodes), len(names)), np.nan)
    for row, node in zip(table, nodes, strict=True):
        numbers = {} if node.rule is None else node.rule.take_numbers()
        row[:] = [numbers.get(name, np.nan) for name in names]
    return table


def own_accuracy(hits: np.ndarray, tested: np.ndarray, labels: np.ndarray) -> np.ndarray:
    """Accuracy on a test set whose labels are as frequent as in the node's own samples.

    This is the sum over all classes c of share(c) * hits(c) / tested(c), where share(c) is the
    fraction of the node's samples with label c. Classes without test samples are left out. The
    result is NaN if no class remains.

    - hits: int64 [..., classes], correctly classified test samples
    - tested: int64 [classes], test samples
    - labels: int64 [..., classes], training samples of the node

    Returns float64 [...].
    """
    known = tested > 0
    # Unlike a mask, `compress` keeps rows contiguous, so a sum does not depend on the other rows.
    shard, right = labels.compress(known, axis=-1), hits.compress(known, axis=-1)
    total, weighted = shard.sum(axis=-1), (shard * (right / tested[known])).sum(axis=-1)
    return np.divide(weighted, total, out=np.full(np.shape(total), np.nan), where=total > 0)
