"""Elevator: random views in which hubs emerge by preferential attachment.

Source: arXiv 2406.07946, and M. A. Legheraba's PhD thesis, chapter 4. docs/algorithms.md explains
the algorithm. Its step is computed in three ways, which give the same bits:

- by messages: node.py in this folder
- for all nodes of one process, without messages: `Elevator.advance_all`. With 100 nodes and a
  logistic regression, a cycle of HEAL then takes half the time.
- as arrays, if no model is trained: arrays.py. With 1000 nodes it is more than ten
  times as fast, and a million nodes are possible.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from typing import Any, ClassVar

import numpy as np

from healmpi import streams
from healmpi.messages import ASKERS, VIEW, Kind
from healmpi.node import ALONE, HUBS, PEERS, Overlay
from healmpi.overlay.elevator.lift import successors
from healmpi.overlay.elevator.node import (
    BACKWARD_REPLY,
    BACKWARD_REQUEST,
    CACHE_REPLY,
    CACHE_REQUEST,
    KINDS,
    LIVE,
    POOL,
    ElevatorNode,
    ElevatorSettings,
    RandomKeys,
    key_of,
    keys_of,
    random_numbers,
    sample,
    sample_numbers,
)
from healmpi.overlay.topology import (
    AlterIds,
    Start,
    Tally,
    Topology,
    VectorizedOverlay,
    count_requests,
    resolved_view_size,
)
from healmpi.settings import Section, UsageError

DEFAULT_HUB_COUNT = 5


class Elevator(Topology):
    """Random views in which hubs emerge.

    The first h ids of a view are the node's hubs.
    """

    name: ClassVar[str] = "elevator"
    Settings: ClassVar[type[Section]] = ElevatorSettings
    serves: ClassVar[frozenset[str]] = frozenset((HUBS, PEERS, ALONE))
    asynchronous: ClassVar[bool] = True
    open_membership: ClassVar[bool] = True
    has_vectorized: ClassVar[bool] = True
    abundant: ClassVar[bool] = True
    ticks: ClassVar[int] = ElevatorNode.ticks
    kinds: ClassVar[tuple[Kind, ...]] = KINDS

    @classmethod
    def resolve(cls, settings: ElevatorSettings, nodes: int) -> ElevatorSettings:
        view_size = resolved_view_size(settings, nodes)
        hub_count = settings.hub_count or min(DEFAULT_HUB_COUNT, max(1, nodes // 4), view_size)
        if nodes < 3:
            raise UsageError(
                "run.nodes",
                nodes,
                "Elevator needs at least 3 nodes; with two, both become hubs and there is no "
                "client",
            )
        if hub_count > nodes - 1:
            raise settings.refusal("hub_count", f"expected less than run.nodes ({nodes})")
        if hub_count > view_size:
            raise settings.refusal(
                "hub_count", f"expected at most topology.view_size ({view_size})"
            )
        return replace(settings, view_size=view_size, hub_count=hub_count)

    def __init__(self, settings: ElevatorSettings, nodes: int, seed: int):
        super().__init__(settings, nodes, seed)
        self.view_size, self.hubs_wanted = settings.view_size, settings.hub_count
        self._keys = RandomKeys.of(seed)

    def most_targets(self, needs: str) -> tuple[int, str] | None:
        if needs == HUBS:
            return self.hubs_wanted, f"expected at most elevator.hub_count ({self.hubs_wanted})"
        return self.view_size, f"expected at most topology.view_size ({self.view_size})"

    def overlay(self, start: Start) -> Overlay:
        key = key_of(self._keys.picks, start.cycle, start.node, LIVE)
        known = start.known if isinstance(start.known, Sequence) else sorted(start.known)
        numbers = random_numbers(key, sample_numbers(self.view_size))
        view = sample(numbers, [known], (start.node,), self.view_size)
        return ElevatorNode(start.node, self.settings, view, self._keys, self.nodes)

    def vectorized(
        self, hosted: range, allgather: Callable[[Any], list[Any]], first_cycle: int, threads: int
    ) -> VectorizedOverlay:
        from healmpi.overlay.elevator.arrays import VectorizedElevator

        return VectorizedElevator(
            self.settings, self.nodes, self.seed, hosted, allgather, first_cycle, threads
        )

    def hubs_after_lift(self, hubs: Sequence[int]) -> Sequence[int]:
        return (
            successors(hubs, self.nodes, self.settings.lift_generator)
            if self.settings.lift_cycle
            else ()
        )

    def advance_all(
        self,
        overlays: Mapping[int, ElevatorNode],
        cycle: int,
        tally: Tally,
        altered_answers: Mapping[int, AlterIds],
    ) -> int:
        nodes, views = list(overlays.values()), {node: one.view for node, one in overlays.items()}
        every = np.fromiter(overlays, np.int64, len(overlays))

        # Each peer answers with its view of the previous cycle and remembers who has asked.
        backward, requests, sizes = {node: one.backward for node, one in overlays.items()}, [], []
        for one in nodes:
            asked, node = one.ask(cycle), one.node
            requests.append(asked)
            alive = asked if len(views) == self.nodes else [peer for peer in asked if peer in views]
            for peer in alive:
                backward[peer][node] = cycle
            answers = dict(zip(alive, map(views.__getitem__, alive), strict=True))
            for peer in altered_answers.keys() & answers.keys() if altered_answers else ():
                answers[peer] = altered_answers[peer](VIEW, views[peer])
            one.answers.update(answers)
            sizes += [len(answers[peer]) if peer in answers else -1 for peer in asked]
        source, target = _pairs(every, requests)
        kinds = CACHE_REQUEST, CACHE_REPLY
        count_requests(tally, kinds, source, target, 0, np.array(sizes, np.int64))

        # The hubs answer with nodes that have contacted them.
        contacts, sizes = [one.select_hubs() for one in nodes], []
        source, target = _pairs(every, contacts)
        keys = streams.words(np.uint64(key_of(self._keys.windows, cycle)), target)
        starts = (streams.words(keys, source) >> np.uint64(32)).tolist()
        for node, hub, start in zip(source.tolist(), target.tolist(), starts, strict=True):
            if hub in views:
                some = overlays[hub].some_askers(start)
                overlays[node].pool[hub] = some = (
                    altered_answers[hub](ASKERS, some) if hub in altered_answers else some
                )
                sizes.append(len(some))
            else:
                sizes.append(-1)
        kinds = BACKWARD_REQUEST, BACKWARD_REPLY
        count_requests(tally, kinds, source, target, 0, np.array(sizes, np.int64))
        if self.settings.confirms_hubs:
            hubs = {node for node, one in overlays.items() if one.considers_itself_hub()}
            for one, asked_hubs in zip(nodes, contacts, strict=True):
                one.confirmed = hubs.intersection(asked_hubs)

        keys = keys_of(self._keys.picks, cycle, every, POOL)
        places = np.arange(sample_numbers(self.view_size))
        numbers = (streams.words(keys[:, None], places) >> np.uint64(32)).tolist()
        for one, some_numbers in zip(nodes, numbers, strict=True):
            one.renew(some_numbers)
        return 2 + any(requests) + any(contacts)


def _pairs(nodes: np.ndarray, asked: Sequence[Sequence[int]]) -> tuple[np.ndarray, np.ndarray]:
    """Return sender and receiver of each request: int64. asked: the targets of each node."""
    return (
        np.repeat(nodes, [len(some) for some in asked]),
        np.fromiter(chain.from_iterable(asked), np.int64),
    )
