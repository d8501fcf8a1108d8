"""The end of a cycle at which all ranks meet, as in lockstep and in simulated time.

Models are evaluated at once, the nodes of all ranks are compared, and rank 0 audits the averages.
Ranks add up a few numbers. Rank 0 gathers from all only what it audits, and complaints.
"""

from typing import Any

import numpy as np

from healmpi.engine.audit import recompute
from healmpi.engine.common_hubs import count_candidates
from healmpi.engine.consensus import squared_distances
from healmpi.engine.driver import Context
from healmpi.engine.end_of_cycle import (
    LARGEST_COMPLAINT_COUNT,
    EndOfCycle,
    Models,
    Progress,
    Watch,
    wants_audit,
)
from healmpi.engine.hub_rounds import HubRounds
from healmpi.engine.kept_steps import count_steps
from healmpi.engine.recorder import Sink
from healmpi.engine.spending import GlobalModels
from healmpi.node import Action, Node


class JointEndOfCycle(EndOfCycle):
    """Ends cycles on all ranks together. The arguments are those of EndOfCycle."""

    def __init__(self, context: Context, sink: Sink, watch: Watch):
        super().__init__(context, sink, watch)
        chosen, learner = context.config.chosen, context.learner
        self._global_models = GlobalModels(context) if GlobalModels.can_follow(context) else None
        self.hub_rounds = HubRounds(context) if HubRounds.are_needed(context) else None
        # Views and records can be compared only if all nodes end their cycles together.
        in_step = not context.transport.clock.pace.asynchronous
        self._counts_common = in_step and learner is None and chosen.topology.hubs_wanted > 0
        if (
            in_step
            and learner is not None
            and self._recomputed is None
            and wants_audit(context.config, chosen.vector_size(learner.size))
            # A custom rule may keep no records.
            and all(_record(node) is not None for node in context.population.nodes.values())
        ):
            self.audited, context.transport.byzantine_actions = True, {}

    def _measure(self, cycle: int, evaluates: bool) -> None:
        if evaluates:
            self._population.gather_servers_models()
            models = self._guard.value(lambda: self._models(cycle), Models())
            mean = self._mean_model(self._honest_averaged_models())
            self._share([models], [mean])
            self._guard(lambda: self._evaluate_models(models, mean, self._recorder.evaluations))
            self._finish_evaluation()
        self._compare_nodes(evaluates)
        self._guard(self._cohesion.note)
        self._cohesion.find_pieces()
        if self.hub_rounds is not None:
            self.hub_rounds.note(cycle)

    def _compare_nodes(self, evaluates: bool) -> None:
        """Count the steps that were kept, and measure the consensus. Called on all ranks together.

        evaluates: whether models are evaluated in this cycle
        """
        if self._learner is None:
            return
        transport, recorder = self._transport, self._recorder
        # This wait has a deadline, and leaves the core to others.
        recorder.measures |= count_steps(self._population.lineages, transport.ids, transport)
        if self._global_models is not None:
            recorder.measures |= self._global_models.columns(transport.allgather)
        if evaluates:
            models = {
                recorder.index(node.id): model
                for node in self._population.standing()
                if (model := self._population.served.model_of(node)) is not None
            }
            found = np.full(len(self._population.hosted), np.nan, np.float32)
            size = self._learner.size
            found[list(models)] = squared_distances(
                [*models.values()], size, transport, self._checksums
            )
            self._checksums = {}  # other arrays may get these ids
            recorder.measures["consensus_distance"] = found

    # Reporting.

    def _report(self, cycle: int) -> None:
        """Report the cycle to rank 0, for the progress display and the audit."""
        standing = self._population.standing()
        hubs = self._guard.value(lambda: sum(node.is_hub for node in standing), 0)
        evaluations = self._recorder.evaluations
        is_scored = ~np.isnan(evaluations.main)
        leading = evaluations.leading(self._config.chosen.task.score_prefix)
        scored = (
            leading[~np.isnan(leading) & ~self._is_byzantine()],
            evaluations.main[is_scored],
            evaluations.averaged_main[is_scored],
        )
        nothing: dict[int, Any] = {}
        records = self._guard.value(lambda: self._records(cycle), nothing)
        objections = self._objections(cycle)
        mine = [
            len(standing),
            hubs,
            bool(records or objections),
            *map(np.sum, scored),
            *map(len, scored),
        ]
        if self._counts_common:
            present = self._transport.ids.present
            views = self._guard.value(
                lambda: {node.id: present(node.view) for node in standing}, nothing
            )
            mine += count_candidates(views, self._config.run.nodes, self._transport)
        totals = self._transport.totals(np.array(mine, np.float64))
        (live, hubs, reporting), sums, counts, named = (
            part.tolist() for part in np.split(totals, (3, 6, 9))
        )
        self._common_hubs = named.count(live) if self._counts_common else -1
        if self._transport.rank == 0:
            pairs = zip(sums, counts, strict=True)
            score, held, averaged = (total / count if count else np.nan for total, count in pairs)
            times = self._evaluation_s, self._wall_s
            self._watch(Progress(cycle, int(live), int(hubs), score, held, averaged, *times))
        if reporting:
            self._gather(cycle, records, objections)

    def _is_byzantine(self) -> np.ndarray:
        """Whether each node of this rank is: bool [nodes]."""
        return np.isin(self._population.hosted, self._transport.attackers.nodes)

    def _gather(self, cycle: int, records: dict[int, Any], objections: list[str]) -> None:
        """Audit the records and keep the objections of all ranks, on rank 0.

        This cannot hang, since all ranks have just met.
        """
        transport = self._transport
        byzantine_actions = transport.byzantine_actions if records else {}
        packed_actions = transport.packed_actions if records else {}
        gathered = transport.gather((records, byzantine_actions or {}, packed_actions, objections))
        if gathered is None:
            return
        records, byzantine, packed = (
            {node: one for part in gathered for node, one in part[place].items()}
            for place in range(3)
        )
        self._guard(lambda: self._audit(cycle, records, byzantine, packed))
        self.complaints += [text for part in gathered for text in part[3]][
            : LARGEST_COMPLAINT_COUNT - len(self.complaints)
        ]

    def _records(self, cycle: int) -> dict[int, Any]:
        """What the nodes of this rank did in this cycle, including nodes that crashed during it."""
        if not self.audited or self._recomputed is not None or cycle < 1:
            return {}
        live = self._transport.live
        return {
            self._transport.ids.id_at(node): _record(self._population.nodes[node])
            for node in self._population.hosted
            if node in live
        }

    def _audit(
        self,
        cycle: int,
        records: dict[int, Any],
        byzantine_actions: dict[int, list[Action]],
        packed_actions: dict[int, list[Action]],
    ) -> None:
        """Recompute the averages of the cycle, on rank 0.

        A run whose rule does not keep a record in every cycle cannot be audited.
        """
        if any(record is None for record in records.values()):
            self.audited = False
        if records and self.audited and len(self.complaints) < LARGEST_COMPLAINT_COUNT:
            self.complaints += recompute(
                cycle, records, self._config.chosen.average, byzantine_actions, packed_actions
            )


def _record(node: Node) -> Any:
    """What the node's rule did in this cycle; None if there is nothing to audit."""
    return None if node.rule is None else node.rule.record
