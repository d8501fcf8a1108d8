"""Records what nodes spend of their privacy. results/privacy.py adds it up.

A training counts when it begins. Whether its result is computed, and leaves the node, can depend on
the number of ranks, and it may change the optimizer's state even if nobody receives it.

With the unit 'node', a global model hides an update behind the noise of all nodes in it. The rounds
of HEAL's rule in lockstep are followed through their records (algorithms/records.py).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from healmpi.algorithms.ask_for_model import HANDOVER
from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.codecs.codec import NONE as UNPACKED
from healmpi.algorithms.heal.rule import Heal
from healmpi.config.configuration import Config
from healmpi.engine.audit import Recomputed
from healmpi.engine.driver import Context
from healmpi.faults.kinds import Byzantine
from healmpi.learning.learners.learner import Learner
from healmpi.learning.privacy.accounting import Spending
from healmpi.learning.privacy.options import NODE, NONE

ROUNDING = 1e-12
"""Weights below this are errors of rounding."""


def of_training(config: Config, learner: Learner, node: int, samples: int) -> Spending:
    """What one training of a node with this many samples costs."""
    return learner.spending(node, config.chosen.learner.steps_of_job(samples))


def columns(context: Context) -> dict[str, np.ndarray]:
    """The columns `private_steps` and `sampling_rate` of this cycle; none without privacy."""
    config, learner = context.config, context.learner
    if learner is None or config.privacy.unit == NONE:
        return {}
    hosted = context.population.hosted
    each = [of_training(config, learner, node, learner.samples_of(node)) for node in hosted]
    return {
        "private_steps": context.recorder.begun * np.array([one.steps for one in each], np.int32),
        "sampling_rate": np.array([one.rate for one in each], np.float32),
    }


class Round(NamedTuple):
    """What a node did in a round: the weights of its CentralRecord, without the vectors.

    - counts: the weight of its model; 0: it has sent none
    - contributors: as a hub, the nodes whose models it has averaged
    - hubs: the hubs in the global model that it has computed, each with its weight
    - sources: the hubs whose global models it holds after the round
    - has_own_noise: whether only hubs have used the noise of this training, and nobody will again
    """

    counts: int
    contributors: tuple[int, ...]
    hubs: tuple[tuple[int, int], ...]
    sources: tuple[int, ...]
    has_own_noise: bool


class GlobalModels:
    """Measures how well the global models of each round hide the update of each node."""

    def __init__(self, context: Context):
        self._context = context

    @staticmethod
    def can_follow(context: Context) -> bool:
        """Whether all global models are known means of the nodes' models, and nothing else leaks."""
        config, chosen = context.config, context.config.chosen
        averages = chosen.average, chosen.average.among_hubs, chosen.average.at_clients
        return (
            config.privacy.unit == NODE
            and context.learner is not None
            and chosen.rule is Heal
            and not context.transport.clock.pace.asynchronous
            and all(type(Recomputed.inside(one)) is Mean for one in averages)
            and config.rule.codec == UNPACKED
            and not (chosen.rule_settings.control_variates or chosen.has_ledger)
            and not any(event.kind == Byzantine.name for event in config.fault_events())
        )

    def columns(self, allgather: Callable[[Any], list[Any]]) -> dict[str, np.ndarray]:
        """The columns `models_averaged` and `global_share`. Called on all ranks together."""
        config, hosted = self._context.config, self._context.population.hosted
        rounds = {node: one for part in allgather(self._rounds()) for node, one in part.items()}
        if config.chosen.server_draws:
            rounds |= _of_drawn_clients(rounds)
        nodes, averaged = config.run.nodes, np.zeros(len(hosted), np.int32)
        known: dict[tuple[tuple[int, int], ...], np.ndarray] = {}
        for hubs in sorted({one.hubs for one in rounds.values() if one.hubs}):
            known[hubs] = _weights(hubs, rounds, nodes)
        counted = {hubs: np.count_nonzero(weights) for hubs, weights in known.items()}
        for place, node in enumerate(hosted):
            sources = rounds[node].sources if node in rounds else ()
            averaged[place] = max((counted[rounds[hub].hubs] for hub in sources), default=0)
        published: Iterable[np.ndarray] = known.values()
        if config.chosen.rule_settings.outer != "none":
            # The step of a hub depends on its earlier averages, so these count as published.
            alone = sorted(hub for hub, one in rounds.items() if one.contributors)
            published = [_weights(((hub, 1),), rounds, nodes) for hub in alone]
        noisy = np.zeros(nodes, bool)
        noisy[[node for node, one in rounds.items() if one.has_own_noise]] = True
        shares = shares_of(published, noisy)[list(hosted)]
        return {"models_averaged": averaged, "global_share": shares.astype(np.float32)}

    def _rounds(self) -> dict[int, Round]:
        """The rounds of this rank's nodes in this cycle, also of those that crashed during it."""
        recorder, found = self._context.recorder, {}
        asks = self._context.config.chosen.restarts_ask
        places_of = self._context.population.ids.places_of
        for place, (node, one) in enumerate(self._context.population.nodes.items()):
            if not isinstance(one.rule, Heal) or one.rule._cycle != recorder.cycle:
                continue
            record = one.rule.record
            hubs: tuple[tuple[int, int], ...] = ()
            if record.result is not None:
                weights = zip(places_of(record.members), record.weights, strict=True)
                hubs = tuple(pair for pair in weights if pair[1]) or ((node, 1),)
            sources = (node,) if hubs else places_of(record.answered)
            # A node without a global model trains on from its noisy one.
            is_own = bool(sources and recorder.begun[place] > 0)
            is_own &= not (asks and recorder.traffic.sent_so_far()[0][place, HANDOVER])
            counts = 0 if record.sent is None else record.counts
            found[node] = Round(counts, places_of(record.contributors), hubs, sources, is_own)
        return found


def _of_drawn_clients(rounds: Mapping[int, Round]) -> dict[int, Round]:
    """The rounds of the clients in global models, where a server draws them.

    Such a client gets no answer, but it does not keep its noisy model either.
    """
    return {
        client: rounds[client]._replace(sources=(server,), has_own_noise=True)
        for server, of_server in rounds.items()
        for client in of_server.contributors
        if client != server and of_server.hubs
    }


def _weights(
    hubs: Sequence[tuple[int, int]], rounds: Mapping[int, Round], nodes: int
) -> np.ndarray:
    """The weight of each node's model in a mean of hubs' means: float64 [nodes]."""
    found, total = np.zeros(nodes), sum(weight for _, weight in hubs)
    for hub, weight in hubs:
        clients = list(rounds[hub].contributors)
        counts = np.array([rounds[client].counts for client in clients], np.float64)
        assert counts.all(), f"hub {hub} has averaged a model that was not sent in this round"
        found[clients] += weight / total * counts / counts.sum()
    return found


def shares_of(published: Iterable[np.ndarray], noisy: np.ndarray) -> np.ndarray:
    """What these weighted sums cost each node, as a share of what its own update would cost.

    The Rényi divergence of a Gaussian mechanism is proportional to (sensitivity / noise)^2, so one
    sum costs w_i^2 / sum(w_j^2). Several have noise in common, which their differences can cancel.
    They are made orthogonal first; then their noise is independent, and their costs add up.

    - published: weights of the nodes in each sum, float64 [nodes]
    - noisy: the nodes whose noise hides the others, bool [nodes]

    Returns float64 [nodes]; infinity if no such noise hides the node.
    """
    shares, basis = np.zeros(len(noisy)), list[np.ndarray]()
    for weights in published:
        rest = weights.copy()
        for one in 2 * basis:  # the second pass removes errors of rounding
            rest -= (rest * one)[noisy].sum() * one
        norm = np.sqrt(np.square(rest[noisy]).sum())
        if norm > ROUNDING:
            basis.append(rest / norm)
            shares += np.square(basis[-1])
        else:
            shares[np.abs(rest) > ROUNDING] = np.inf
    return shares
