"""Counts and times what happens on one rank in a cycle, and keeps the record until it is written.

Training and work for hub groups are timed for each node. Messaging is a node's own handling of
messages plus an equal share of the time that the rank's transport took. Waiting and the work of the
harness are shared equally by the nodes of a rank. Over all nodes of a rank the times add up to its
wall time.

The fault boundary counts the messages (faults/boundary.py:Traffic), including those to crashed
nodes.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import numpy as np

from healmpi.faults.boundary import Traffic
from healmpi.learning.learners.learner import Evaluation, TrainResult
from healmpi.learning.task import MEAN_MODEL, OWN
from healmpi.messages import GROUP_REDUCTION, HEADER_BYTES, Kind
from healmpi.node import GroupReport
from healmpi.results.rows import CycleRows, FaultRow, GroupRow
from healmpi.results.schema import GROUP_OUTCOMES, PHASES
from healmpi.settings import Misuse
from healmpi.transport.clock import TICKS_IN_S

if TYPE_CHECKING:
    from healmpi.network.links import Links

TRAIN, MESSAGING, WAIT, GROUP, HARNESS, EVALUATION = range(len(PHASES))


Sink = Callable[[CycleRows, list[GroupRow], list[FaultRow]], None]
"""Receives the rows of each cycle."""


class Times:
    """How the nodes of a rank spent simulated time in a cycle.

    at_work: nodes that have begun a cycle and not completed it
    """

    def __init__(self, nodes: Sequence[int]):
        self._nodes = nodes
        self.at_work: set[int] = set()
        self.clear()

    def clear(self) -> None:
        self._begin: dict[int, int] = {}
        self._end: dict[int, int] = {}
        self._work: dict[int, int] = {}

    def begins(self, node: int, tick: int) -> None:
        """A node begins a cycle."""
        self._begin[node] = tick
        self.at_work.add(node)

    def is_at_work(self, node: int, tick: int, still: bool) -> None:
        """Record the end of a node's cycle if it has nothing more to do. Called after each event.

        still: whether the node has more to do in its cycle
        """
        if not still and node in self.at_work:
            self.at_work.discard(node)
            self._end[node] = tick

    def works(self, node: int, ticks: int) -> None:
        """Count the duration of a training."""
        self._work[node] = self._work.get(node, 0) + ticks

    def columns(
        self, links: Links | None, taken: Sequence[Sequence[tuple[int, int]]]
    ) -> dict[str, np.ndarray]:
        """The columns of the results, by name.

        taken: for each node, the ages in ticks and in cycles of the models that it averaged
        """
        up, down = links.take_busy() if links is not None else ({}, {})
        tables = {
            "begin_s": (self._begin, np.nan),
            "end_s": (self._end, np.nan),
            "work_s": (self._work, 0),
            "uplink_s": (up, 0),
            "downlink_s": (down, 0),
        }
        ages = np.array(
            [
                tuple(sum(column) / len(one) for column in zip(*one, strict=True))
                if one
                else (np.nan, np.nan)
                for one in taken
            ]
        ).reshape(-1, 2)
        return {
            name: np.array([table.get(node, missing) for node in self._nodes]) / TICKS_IN_S
            for name, (table, missing) in tables.items()
        } | {"age_s": ages[:, 0] / TICKS_IN_S, "age_cycles": ages[:, 1]}


class Evaluations:
    """Results of the evaluation of a rank's nodes in a cycle, as in rows.CycleRows.

    - classes: number of classes of the data
    - scores: number of scores of the task; 0 for classification
    """

    def __init__(self, count: int, classes: int, scores: int):
        self.accuracy, self.loss, self.own_accuracy, self.backdoor_success = (
            np.full(count, np.nan, np.float32) for _ in range(4)
        )
        self.class_hits, self.crc = np.zeros(classes, np.int64), np.zeros(count, np.uint32)
        self.scores = np.full((count, scores), np.nan, np.float32)
        self.averaged_accuracy, self.averaged_loss = self.accuracy.copy(), self.loss.copy()
        self.averaged_scores = self.scores.copy()
        self.averaged_own_score, self.mean_model_score = self.loss.copy(), self.loss.copy()

    def add_averaged(self, indices: list[int], found: Sequence[Evaluation]) -> None:
        """Store the results on the common test set for the last averaged models of nodes."""
        self.averaged_accuracy[indices] = [one.accuracy for one in found]
        self.averaged_loss[indices] = [one.loss for one in found]
        if found and found[0].scores:
            self.averaged_scores[indices, : len(found[0].scores)] = [one.scores for one in found]

    def add(
        self, indices: list[int], found: Sequence[Evaluation], own: np.ndarray, crcs: list[int]
    ) -> None:
        """Store the results for the models that one or more nodes hold.

        - own: their `own_accuracy`, float64 [indices]
        - crcs: their CRC-32
        """
        self.accuracy[indices] = [one.accuracy for one in found]
        self.loss[indices] = [one.loss for one in found]
        self.own_accuracy[indices], self.crc[indices] = own, crcs
        if found[0].scores:
            self.scores[indices] = [one.scores for one in found]
        else:
            self.class_hits += np.sum([one.hits for one in found], axis=0)

    @property
    def main(self) -> np.ndarray:
        """The main score of each node: float32 [nodes]; NaN: not evaluated."""
        return self.scores[:, 0] if self.scores.shape[1] else self.accuracy

    @property
    def averaged_main(self) -> np.ndarray:
        """Like `main`, for the last averaged model of each node."""
        return self.averaged_scores[:, 0] if self.scores.shape[1] else self.averaged_accuracy

    def leading(self, prefix: str) -> np.ndarray:
        """Like `averaged_main`, in the form of `Task.score_prefix`."""
        others = {OWN: self.averaged_own_score, MEAN_MODEL: self.mean_model_score}
        return others.get(prefix, self.averaged_main)


class Recorder:
    """What happens on one rank in the current cycle.

    - nodes: ids of the nodes on this rank, ascending
    - kinds: kinds of messages of the run
    - model_size: number of floats that are sent as a model
    - classes: number of classes of the data; 0 without learning
    - scores: number of scores of the task; 0 for classification
    """

    def __init__(
        self,
        nodes: Sequence[int],
        kinds: Sequence[Kind],
        view_size: int,
        model_size: int,
        classes: int,
        scores: int = 0,
    ):
        self._nodes, self._view_size, self._classes = nodes, view_size, classes
        self._scores = scores
        self._models = [kind for kind in kinds if kind.carries_model]
        self._headers = [0 if kind == GROUP_REDUCTION else HEADER_BYTES for kind in self._models]
        self.cycle = 0
        self.traffic = Traffic(nodes, kinds, model_size)
        self.times = Times(nodes)
        self.faults: list[FaultRow] = []
        self.groups: list[GroupRow] = []
        self._clear()

    def _clear(self) -> None:
        count = len(self._nodes)
        self.traffic.clear()
        self.times.clear()
        self.faults, self.groups = [], []
        self.seconds = np.zeros((count, len(PHASES)))
        self._handled_s = [0.0] * count
        self.train_loss = np.full(count, np.nan, np.float32)
        self.trained = np.zeros(count, bool)
        self.begun = np.zeros(count, np.int32)  # trainings; counted only in private runs
        self.evaluations = Evaluations(count, self._classes, self._scores)
        self.measures: dict[str, np.ndarray] = {}  # further fields of CycleRows

    def link_bytes(self, scale: float) -> np.ndarray:
        """Bytes that each node has handed to its link in this cycle: whole numbers, float64 [nodes].

        scale: the factor by which models count as larger than they are, see `counts_as_model`
        """
        messages, sizes = self.traffic.sent_so_far()
        found: np.ndarray = sizes.sum(axis=1).astype(np.float64)
        if scale != 1.0:
            models = sizes[:, self._models] - messages[:, self._models] * self._headers
            model_bytes = models.sum(axis=1) + 4 * self.traffic.unmarked_floats
            model_bytes -= 4 * self.traffic.appended_ids
            found += np.round(model_bytes * (scale - 1.0))
        return found

    @functools.cached_property
    def _index(self) -> dict[int, int]:
        return {node: index for index, node in enumerate(self._nodes)}

    def index(self, node: int) -> int:
        return self._index[node]

    def handled(self, node: int, seconds: float) -> None:
        """Add the time that a node took to handle an event and send messages. Called very often."""
        self._handled_s[self._index[node]] += seconds

    def worked(self, results: Sequence[TrainResult]) -> None:
        """Add the wall time of trainings. In simulated time a node may get the result later."""
        places = [self._index[one.node] for one in results]
        self.seconds[places, TRAIN] += [one.seconds for one in results]

    def begins_training(self, node: int) -> None:
        """Count a training that the node has asked for."""
        self.begun[self._index[node]] += 1

    def trained_now(self, results: Sequence[TrainResult]) -> None:
        """Record that nodes received the results of their training."""
        index, trained, loss = self._index, self.trained, self.train_loss
        for one in results:
            trained[index[one.node]], loss[index[one.node]] = True, one.loss

    def fault(self, tick: int, node: int, kind: str, detail: str) -> None:
        self.faults.append(FaultRow(self.cycle, tick, node, kind, detail))

    def group(self, node: int, report: GroupReport) -> None:
        outcome = GROUP_OUTCOMES.index(report.outcome)
        attempt, epoch, coordinator, _, reused, weight, members = report
        self.groups.append(
            GroupRow(
                self.cycle, attempt, epoch, node, coordinator, outcome, reused, weight, 0.0, members
            )
        )

    def close_messaging(self) -> None:
        """Assign the time of handling events to messaging, after the last event of the cycle."""
        self.seconds[:, MESSAGING] += self._handled_s

    def spread(self, phase: int, seconds: float) -> None:
        """Divide time of the rank equally among its nodes."""
        self.seconds[:, phase] += seconds / max(1, len(self._nodes))

    def group_seconds(self, seconds_of: dict[int, float]) -> None:
        for node, seconds in seconds_of.items():
            self.seconds[self.index(node), GROUP] += seconds
        reports: dict[int, list[GroupRow]] = {}
        for row in self.groups:
            reports.setdefault(row.node, []).append(row)
        for node, rows in reports.items():
            # A node is in one group at a time, so its group time is divided among its attempts.
            for row in rows:
                row.seconds = seconds_of.get(node, 0.0) / len(rows)

    def pass_on(
        self,
        sink: Sink,
        ticks: int,
        *,
        alive,
        is_hub,
        incarnation,
        staleness,
        views,
        counts,
        common_hubs=-1,
        is_disturbed=False,
        simulated=None,
        time_s=np.nan,
    ) -> None:
        """Pass on the record of the cycle, and start that of the next one.

        `counts` is an averaging.Counts, from which the entries of this rank's nodes are removed.
        For `ticks` and the other keyword arguments, see rows.CycleRows.
        """
        refused, short = (
            [table.pop(node, 0) for node in self._nodes] if table else None
            for table in (counts.refused, counts.short)
        )
        rows = CycleRows(
            cycle=self.cycle,
            ticks=ticks,
            accuracy=self.evaluations.accuracy,
            loss=self.evaluations.loss,
            own_accuracy=self.evaluations.own_accuracy,
            backdoor_success=self.evaluations.backdoor_success,
            scores=self.evaluations.scores,
            averaged_accuracy=self.evaluations.averaged_accuracy,
            averaged_loss=self.evaluations.averaged_loss,
            averaged_scores=self.evaluations.averaged_scores,
            averaged_own_score=self.evaluations.averaged_own_score,
            mean_model_score=self.evaluations.mean_model_score,
            **self.measures,
            train_loss=self.train_loss,
            trained=self.trained,
            alive=np.array(alive, bool),
            is_hub=np.array(is_hub, bool),
            incarnation=np.array(incarnation, np.int32),
            staleness=np.array(staleness, np.int32),
            model_crc32=self.evaluations.crc,
            seconds=self.seconds,
            **self.traffic.tables(),
            class_hits=self.evaluations.class_hits,
            views=None if views is None else self._padded(views),
            simulated=simulated,
            time_s=time_s,
            models_refused=refused,
            averages_short=short,
            common_hubs=common_hubs,
            disturbed=int(is_disturbed),
        )
        groups, faults = self.groups, self.faults
        self._clear()
        sink(rows, groups, faults)

    def _padded(self, views: Sequence[Sequence[int]] | np.ndarray) -> np.ndarray:
        if isinstance(views, np.ndarray):
            return views.copy()
        table = np.full((len(self._nodes), self._view_size), -1, np.int32)
        for node, row, view in zip(self._nodes, table, views, strict=True):
            if len(view) > self._view_size:
                raise Misuse(
                    f"the view of node {node} has {len(view)} ids, "
                    f"but the `view_size` of its topology allows at most {self._view_size}"
                )
            row[: len(view)] = view
        return table
