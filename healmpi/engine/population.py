"""The nodes of one rank: how they are created, replaced, restarted and saved, and their final models."""

import hashlib
from collections.abc import Sequence, Set
from typing import Any

import numpy as np

from healmpi import streams
from healmpi.algorithms.ask_for_model import Asker, AskingNode
from healmpi.algorithms.averaging import Counts
from healmpi.algorithms.codecs.codec import FEW_BITS, NONE, TOPK, Codec
from healmpi.algorithms.codecs.common_model import CommonModel
from healmpi.algorithms.codecs.drawn_clients import ForDrawnClients
from healmpi.algorithms.codecs.named_versions import WithNamedVersions
from healmpi.algorithms.codecs.steps import LargestChanges, RoundedChanges, StepFormat
from healmpi.algorithms.codecs.whole_models import rounding
from healmpi.algorithms.heal.settings import may_overlap
from healmpi.algorithms.participation import Draw
from healmpi.config.configuration import Config
from healmpi.config.sections import COMMON, REALTIME
from healmpi.engine.events.timing import Timing
from healmpi.engine.servers_models import ServersModels
from healmpi.faults.boundary import FaultBoundary
from healmpi.faults.kinds import ASK, RANDOM, TRAIN
from healmpi.faults.node_ids import KnownIds
from healmpi.learning.learners.learner import Learner
from healmpi.learning.rates import LearningRate
from healmpi.node import HUBS, NEVER, TICKS_IN_S, Event, GroupAveraged, Node, Setup, Step
from healmpi.node.capacities import UNLIMITED
from healmpi.node.hubs import Candidate
from healmpi.node.lineage import Lineage
from healmpi.overlay.static import Graph
from healmpi.overlay.topology import Start
from healmpi.settings import Misuse


class Population:
    """The nodes of one rank.

    hosted: their ids, ascending
    learner: None if only the overlay runs

    topology: the topology of the run
    ids: the ids by which the nodes know each other
    incarnation: how often each node of the run was replaced
    sends_updates: whether the rule sends updates, or parts of models, instead of models
    lineages: what becomes of the training of each node; empty without learning
    served: the servers' models as they were last gathered, if servers draw their clients
    """

    def __init__(
        self,
        config: Config,
        hosted: Sequence[int],
        learner: Learner | None,
        transport: FaultBoundary,
    ):
        self._config, self._learner, self._transport = config, learner, transport
        self.hosted, self.topology = hosted, config.chosen.topology
        rule = config.chosen.rule
        self.sends_updates = rule.sends_updates or rule.sends_entries
        self.ids = transport.ids
        self.incarnation = [0] * config.run.nodes
        self.counts = Counts()  # counters of averages in this cycle
        self._draw = self._drawn()  # None if all nodes take part in each round
        self._new: set[int] = set()  # nodes that were replaced in this cycle
        self.codec = self._codec()  # None if models are sent as they are
        counts_steps = config.clock.kind != REALTIME  # where ranks do not meet after a cycle
        self.lineages = {node: Lineage(counts_steps) for node in hosted if learner is not None}
        self.nodes = {node: self._first(node) for node in hosted}
        if learner is not None and self.codec is not None and config.model.initial == COMMON:
            for node in hosted:
                self.codec.join(node, learner.initial(node))
        self.served = ServersModels({})

    def _codec(self) -> Codec | None:
        settings = self._config.rule
        if self._learner is None or settings.codec == NONE or self._config.chosen.rule.packs_itself:
            return None
        size, buffers = self._learner.size, self._learner.buffers
        step_format: StepFormat
        if settings.codec == TOPK:
            step_format = LargestChanges(size, settings.codec_share)
        elif settings.codec in FEW_BITS and self._config.chosen.rule.common_model:
            step_format = RoundedChanges(settings.codec, size, buffers)
        else:
            vectors = len(self._config.chosen.rule.message_vectors)
            return rounding(settings.codec, size, buffers, vectors)
        chosen = self._config.chosen
        kind = ForDrawnClients if chosen.server_draws else CommonModel
        is_self_timed = self._transport.clock.pace.self_timed
        if is_self_timed and may_overlap(chosen.rule_settings, chosen.has_ledger):
            kind = WithNamedVersions
        return kind(size, step_format, lambda node: self.nodes[node].model, buffers)

    def unpacked(self, node: int, event: Event) -> Event:
        """Return the event with the models of its messages unpacked, or its average rounded."""
        if self.codec is not None and type(event) is GroupAveraged:
            return self.codec.averaged(node, event)
        if self.codec is None or type(event) is not Step or not event.messages:
            return event
        return Step(event.tick, self.codec.decode(node, event.messages))

    def _drawn(self) -> Draw | None:
        chosen, run = self._config.chosen, self._config.run
        servers = (
            self.topology.servers
            if isinstance(self.topology, Graph) and chosen.rule.needs == HUBS
            else ()
        )
        return (
            Draw(run.seed, run.nodes, chosen.participation, servers)
            if chosen.participation < 1.0
            else None
        )

    def begin_cycle(self, live: Set[int]) -> None:
        """Set the nodes that can be selected for rounds of this cycle. Called on all ranks.

        Newcomers cannot be selected, since they have no global model to start from.
        """
        if self._draw is not None:
            self._draw.among(live - self._new or live)
        self._new = set()

    def _first(self, node: int, asks: bool = False) -> Node:
        """A node as it is at the start of a run. asks: see `_make`."""
        model = self._learner.initial(node) if self._learner else None
        return self._first_with(node, model, asks)

    def twin_of(self, node: Node, saved: dict[str, Any]) -> Node:
        """A new node that could restore the state that this one has saved. It is not in the run."""
        return self._first_with(node.id, node.model, AskingNode.was_asking(saved))

    def _first_with(self, node: int, model: np.ndarray | None, asks: bool) -> Node:
        everybody = self.ids.ids_at(range(self._config.run.nodes))
        first_cycle = 1 - self._config.run.warmup_cycles
        return self._make(node, KnownIds(everybody, ()), model, first_cycle, asks)

    def _make(
        self,
        node: int,
        members: KnownIds,
        model: np.ndarray | None,
        cycle: int,
        asks: bool = False,
    ) -> Node:
        """A node in its initial state.

        members: ids from which its first view and its contacts are sampled
        model: its initial model; None without learning
        asks: whether it asks for a model before its first round
        """
        seed, incarnation = self._config.run.seed, self.incarnation[node]
        chosen = self._config.chosen
        links = self._transport.clock.links
        capacities = UNLIMITED if links is None else links.capacities
        node_id = self.ids.id_at(node)
        unreachable = self.ids.all_ids_at(capacities.unreachable)
        known = members.live
        if node in unreachable:  # it knows some addresses even if nobody is there now
            everybody = self.ids.ids_at(range(self._config.run.nodes))
            known = sorted(set(known) - unreachable or set(everybody) - unreachable)
        picker = streams.picker(seed, "overlay", node, incarnation)
        itself = self._candidate(node) if chosen.topology.has_scores else None
        start = Start(
            node_id, known, cycle, picker, unreachable, self.ids.renews, members.down, itself
        )
        overlay = chosen.topology.overlay(start)
        pace = self._transport.clock.pace
        if model is None:
            return Node(node, overlay, None, pace)
        assert self._learner is not None
        shared = incarnation == 0 and self._config.model.initial == COMMON
        rng = streams.picker(seed, "learning", node, incarnation)
        samples = self._learner.samples_of(node)
        steps = chosen.learner.steps_of_job(samples)
        rate = LearningRate(chosen.learner.settings, self._config.run.cycles, steps)
        may_fetch = asks or self._config.faults.newcomer_start != TRAIN
        setup = Setup(
            node_id,
            self._config.run.nodes,
            chosen.rule_settings,
            overlay,
            model,
            rng,
            chosen.average.at(node, self.counts),
            samples,
            chosen.learner.plain_rate(chosen.task) or 0.0,
            pace,
            self._draw,
            shared=shared,
            joins=incarnation > 0 and may_fetch,
            buffers=self._learner.buffers,
            seed=seed,
            learning_rate=None if chosen.task.has_optimizer else rate,
            parameters=self._learner.places,
            lineage=self.lineages[node],
            capacities=capacities,
            id_limit=self.ids.limit,
            first_cycle=max(1, cycle),
            steps=steps,
            server_draws=chosen.server_draws,
            has_ledger=chosen.has_ledger,
        )
        if not chosen.restarts_ask:
            return Node(node, overlay, chosen.rule(setup), pace)
        return AskingNode(node, overlay, chosen.rule(setup), pace, Asker(setup) if asks else None)

    def _candidate(self, node: int) -> Candidate:
        """What a node knows of itself, when it is scored as a hub."""
        clock = self._transport.clock
        samples = self._learner.samples_of(node) if self._learner else 0
        itself = Candidate(self.ids.id_at(node), samples=samples)
        if isinstance(clock, Timing) and samples:
            ticks = clock.work(node, self._config.chosen.learner.samples_of_job(samples))
            itself = itself._replace(training_s=ticks / TICKS_IN_S)
        if clock.links is None:
            return itself
        up_mbit, down_mbit = clock.links.mbit_of(node)
        return itself._replace(
            up_mbit=up_mbit,
            down_mbit=down_mbit,
            accepts_connections=node not in clock.links.unreachable,
            region=clock.links.region_name(node),
        )

    def base_of_updates(self, node: int) -> np.ndarray | None:
        """Return the `Rule.base_of_updates` of a node of this rank."""
        rule = self.nodes[node].rule
        return None if rule is None else rule.base_of_updates()

    def standing(self) -> list[Node]:
        """The nodes that have not crashed and are not away, by ascending id."""
        isolated = self._transport.isolated
        return [self.nodes[node] for node in self.hosted if node not in isolated]

    def replace(self, node: int, members: KnownIds, cycle: int, asks: bool = False) -> bool:
        """Replace a node by a newcomer.

        Called on all ranks; returns whether the node is on this one.

        members: ids from which its first view and its contacts are sampled
        asks: whether it asks for a model, even if other newcomers do not. Until it has one, it
            holds the node's initial model
        """
        asks = asks or self._config.chosen.churn_asks
        self.incarnation[node] += 1
        self._new.add(node)
        if node not in self.hosted:
            return False
        model = None
        if self.codec is not None:
            self.codec.forget(node)
        if self._learner:
            self._learner.forget(node)
            self.lineages[node].begin_again()
            fresh = self._config.faults.newcomer_model == RANDOM and not asks
            model = (
                self._learner.begin_at_random(node, self.incarnation[node])
                if fresh
                else self._learner.initial(node)
            )
        self.nodes[node] = self._make(node, members, model, cycle, asks)
        return True

    def restart(self, node: int, source: str, members: KnownIds, cycle: int) -> None:
        """Restart a crashed node. Called on all ranks.

        source: what it restarts from. A node that asks is a newcomer, see `replace`.
        """
        if source == ASK:
            self.replace(node, members, cycle, asks=True)
        elif node in self.hosted:
            # Outside `in_motion` a state lacks the round that was under way.
            saved = self.nodes[node].state()
            self.nodes[node] = self._first(node, AskingNode.was_asking(saved))
            self.nodes[node].restore(saved)
            self.nodes[node].restart()
            if self.codec is not None:
                self.codec.forget(node)

    def servers_models(self) -> dict[int, np.ndarray]:
        """The global models of this rank's servers, by node, also of those that have crashed."""
        return {
            node.id: self.lineages[node.id].averaged_model(node.model, node.updated_in)
            for node in self.nodes.values()
            if node.is_hub and node.model is not None
        }

    def gather_servers_models(self) -> None:
        """Renew `served`, if servers draw their clients. Called on all ranks together."""
        if self._config.chosen.server_draws:
            self.served = ServersModels.joined(self._transport.allgather(self.servers_models()))

    def is_anybody_asking(self) -> bool:
        """Whether a live node of this rank has restarted or joined, and has no model yet."""
        return any(isinstance(node.rule, Asker) for node in self.standing())

    def has_diverged(self) -> bool:
        """Whether the model of a node of this rank has NaN or infinity."""
        models = [node.model for node in self.nodes.values()]
        vectors = [
            model for model in models if type(model) is np.ndarray and model.dtype.kind == "f"
        ]
        return not all(np.isfinite(vector).all() for vector in vectors)

    def all_finished(self) -> bool:
        """Whether every live node of this rank has completed its last round.

        If time is not lockstep, a run may end while nodes are in a round, so this is always True.
        """
        return self._transport.clock.pace.asynchronous or all(
            node.rule is None or node.rule.wake == NEVER for node in self.standing()
        )

    # State and models.

    def state(self) -> dict[str, Any]:
        """The state that lasts from one cycle to the next, for a checkpoint."""
        return {
            "incarnation": self.incarnation,
            "newcomers": self.ids.newcomers,
            "nodes": {node: one.state() for node, one in self.nodes.items()},
            "codec": self.codec.state() if self.codec else None,
            "lineages": {node: one.saved() for node, one in self.lineages.items()},
        }

    def resume(self, state: dict[str, Any]) -> None:
        """Restore what `state` returned.

        Newcomers are created again, with their own random streams. The state lacks the nodes of
        ranks that had died. Raises Misuse if it does not fit.
        """
        self.incarnation = state["incarnation"]
        self.ids.newcomers = state["newcomers"]
        for node, saved in state["nodes"].items():
            if self.incarnation[node]:
                self.nodes[node] = self._first(node, AskingNode.was_asking(saved))
            self.nodes[node].restore(saved)
            model = self.nodes[node].model
            if self._learner and model is not None and len(model) != self._learner.size:
                size = self._learner.size
                raise Misuse(f"its models have {len(model)} values, but they now have {size}")
        for node, saved in state["lineages"].items():
            self.lineages[node].resume(saved)
        if self.codec is not None:
            self.codec.restore(state["codec"])

    def models(self) -> np.ndarray | None:
        """The whole models of these nodes, float32 [nodes, size]; None without learning."""
        if self._learner is None:
            return None
        return np.array(self._models(), np.float32).reshape(-1, self._learner.whole_size)

    def digests(self) -> list[str]:
        """SHA-256 of each node's model; empty without learning."""
        return [hashlib.sha256(model.data).hexdigest() for model in self._models()]

    def _models(self) -> list[np.ndarray]:
        """The models of these nodes; empty without learning."""
        learner = self._learner
        models = {node: self.nodes[node].model for node in self.hosted}
        models |= {node.id: self.served.model_of(node) for node in self.standing()}
        return [
            learner.completed(learner.whole(node, model))
            for node, model in models.items()
            if learner and model is not None
        ]
