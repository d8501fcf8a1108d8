"""Scores models on the common test set, each only once.

Models are told apart by their SHA-256, and their results are remembered from cycle to cycle. Ranks
that hold the same model divide the pieces of the test set among themselves. The pieces are the same
on any number of ranks, and are added in the same order, so the bits are the same too.
"""

import hashlib
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import numpy as np

from healmpi.engine.guard import Guard
from healmpi.learning.learners.learner import Evaluation, Learner
from healmpi.transport.interface import Transport, blocks

LEAST_REMEMBERED = 1000
"""Number of results that a rank keeps, unless its last evaluation has used more."""

Holders = Mapping[str, Sequence[int]]
"""Digest of a model -> the ranks that need its result, ascending."""


class Scorer:
    """Scores the models of one rank. An evaluation is `share`, then `score`, then `finish`.

    - with_trigger: use test samples with the backdoor's trigger

    scored: how many models this rank has scored; one that it has shared counts in part
    """

    def __init__(self, learner: Learner, with_trigger: bool = False):
        self._learner, self._with_trigger = learner, with_trigger
        self._results: dict[str, Evaluation] = {}  # by digest, the last one used at the end
        # Id of an array of this evaluation -> the array, which keeps its id taken, and its digest.
        self._digests: dict[int, tuple[np.ndarray, str]] = {}
        self.scored = 0.0

    def share(self, models: Iterable[np.ndarray], transport: Transport, guard: Guard) -> None:
        """Find the results of those models that other ranks hold too, or have held last time.

        Called on all ranks together. What is missing after a failure or a death is left to `score`.
        """
        if transport.size == 1:
            return
        held = self._by_digest(models)
        wanted = [digest for digest in held if digest not in self._results]
        recent = [*self._results][-2 * len(held) :] if held else []
        transport.allreduce()  # this wait has a deadline, and leaves the core to others
        shared, tellers = _overlaps(transport.allgather((transport.rank, wanted, recent)))
        told = {one: tuple(self._results[one]) for one in tellers if tellers[one] == transport.rank}
        nothing: dict[str, dict[int, Any]] = {}
        parts = guard.value(lambda: self._own_parts(shared, held, transport.rank), nothing)
        if transport.allreduce(int(bool(told or parts))):
            answers = transport.allgather((told, parts))
            guard(lambda: self._take(answers, wanted))

    def _own_parts(
        self, shared: Holders, held: Mapping[str, np.ndarray], rank: int
    ) -> dict[str, dict[int, Any]]:
        """Evaluate this rank's pieces. Returns their parts, by digest and index of the piece."""
        if not held:  # with data.local, a rank without nodes has no test samples either
            return {}
        pieces, found = self._learner.test_pieces(), {}
        for digest, indices in _pieces_of(rank, shared, len(pieces)).items():
            some = pieces[indices.start : indices.stop]
            parts = self._learner.evaluate_pieces(held[digest], some, self._with_trigger)
            found[digest] = dict(zip(indices, parts, strict=True))
            self.scored += len(some) / len(pieces)
        return found

    def _take(self, answers: Sequence[Any], wanted: Sequence[str]) -> None:
        """Keep the results that other ranks have told, and those whose parts are all there."""
        parts: dict[str, dict[int, Any]] = {digest: {} for digest in wanted}
        for told, of_rank in answers:
            self._results |= {one: Evaluation(*told[one]) for one in told if one in parts}
            for digest in of_rank.keys() & parts.keys():
                parts[digest] |= of_rank[digest]
        count = len(self._learner.test_pieces())
        for digest, by_index in parts.items():
            if len(by_index) == count:
                in_order = [by_index[index] for index in range(count)]
                self._results[digest] = self._learner.joined(in_order, self._with_trigger)

    def score(self, models: Sequence[np.ndarray]) -> list[Evaluation]:
        """The result of each model. Those that are not known yet are evaluated on this rank."""
        models = [*models]  # the rows of an array are new objects each time
        held = self._by_digest(models)
        wanted = {digest: model for digest, model in held.items() if digest not in self._results}
        if wanted:
            found = self._learner.evaluate([*wanted.values()], self._with_trigger)
            self._results |= zip(wanted, found, strict=True)
            self.scored += len(wanted)
        for digest in held:
            self._results[digest] = self._results.pop(digest)
        return [self._results[self._digests[id(model)][1]] for model in models]

    def finish(self) -> None:
        """Let go of the models of this evaluation, and forget old results."""
        kept = max(LEAST_REMEMBERED, len(self._digests))
        self._digests = {}
        for digest in [*self._results][:-kept]:
            del self._results[digest]

    def _by_digest(self, models: Iterable[np.ndarray]) -> dict[str, np.ndarray]:
        found = {}
        for model in models:
            if id(model) not in self._digests:
                digest = hashlib.sha256(np.ascontiguousarray(model).data).hexdigest()[:32]
                self._digests[id(model)] = model, digest
            found[self._digests[id(model)][1]] = model
        return found


def _overlaps(of_ranks: Sequence[Any]) -> tuple[Holders, dict[str, int]]:
    """The new models that several ranks hold, and a rank that knows each other wanted model.

    - of_ranks: each rank, with the digests that it wants and those that it has scored recently
    """
    holders, knowers = defaultdict[str, list[int]](list), dict[str, int]()
    for rank, wanted, recent in of_ranks:
        knowers |= dict.fromkeys(recent, rank)
        for digest in wanted:
            holders[digest].append(rank)
    tellers = {digest: knowers[digest] for digest in holders if digest in knowers}
    new = {digest: ranks for digest, ranks in holders.items() if digest not in tellers}
    return {digest: ranks for digest, ranks in new.items() if len(ranks) > 1}, tellers


def _pieces_of(rank: int, shared: Holders, count: int) -> dict[str, range]:
    """Which of the `count` pieces of each model a rank evaluates. All ranks compute the same plan."""
    load, found = Counter[int](), {}
    for digest, holders in shared.items():
        # The larger blocks come first, and go to the ranks that have least to do.
        takers = sorted(holders, key=load.__getitem__)[:count]
        for taker, indices in zip(takers, blocks(count, len(takers)), strict=True):
            load[taker] += len(indices)
            if taker == rank:
                found[digest] = indices
    return found
