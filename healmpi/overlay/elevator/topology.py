"""Elevator: random views in which hubs emerge by preferential attachment.

Source: arXiv 2406.07946, and M. A. Legheraba's PhD thesis, chapter 4. docs/algorithms.md explains
the algorithm, and healing.py, succession.py and guidance.py what healmpi adds to it. The step is
computed in three ways, which give the same bits:

- by messages: node.py in this folder
- for all nodes of one process, without messages: `Elevator.advance_all`. With 100 nodes and a
  logistic regression, a cycle of HEAL then takes half the time.
- as arrays, if no model is trained: arrays.py. With 1000 nodes it is more than ten
  times as fast, and a million nodes are possible.

A node forgets who has asked it after `backward_age` cycles, since checking who is alive would cost
each hub a message for every node in each cycle.

An earlier version of the publication asks the c most frequent ids who has contacted them, and not
only the hubs: `backward_contacts = 'view'`. If all nodes know each other, each counts its own id
most often, because a neighbour's id is missing from that neighbour's answer: see `counts_itself`.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from typing import Any, ClassVar

import numpy as np

from healmpi import streams
from healmpi.messages import ASKERS, VIEW, Kind
from healmpi.node import ALONE, HUBS, PEERS, Overlay
from healmpi.node.hubs import Candidate
from healmpi.overlay.contacts import contacts_key, draw_contacts
from healmpi.overlay.elevator.guidance import Guidance
from healmpi.overlay.elevator.healing import HEALING_KINDS, Healing
from healmpi.overlay.elevator.lift import successors
from healmpi.overlay.elevator.node import (
    BACKWARD_REPLY,
    BACKWARD_REQUEST,
    BY_LINK,
    CACHE_REPLY,
    CACHE_REQUEST,
    KINDS,
    LIVE,
    POOL,
    ElevatorNode,
    ElevatorSettings,
    RandomKeys,
)
from healmpi.overlay.elevator.succession import Succession
from healmpi.overlay.sampling import key_of, keys_of, random_numbers, sample, sample_numbers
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

ROUND_TRIP = 2
"""Ticks from a request to its answer, in lockstep."""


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
    can_heal: ClassVar[bool] = True
    healing_kinds: ClassVar[tuple[Kind, ...]] = HEALING_KINDS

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
        if not settings.view_size and view_size < nodes - 1:
            # An id that happens to be in most views looks like a hub. Full views have no such chance.
            view_size = min(view_size, hub_count + (nodes - hub_count) // 3)
        return replace(settings, view_size=view_size, hub_count=hub_count)

    def __init__(self, settings: ElevatorSettings, nodes: int, seed: int):
        super().__init__(settings, nodes, seed)
        self.view_size = settings.view_size
        self.hubs_wanted = settings.hub_count
        self._keys = RandomKeys.of(seed)
        self._contacts_key = contacts_key(seed)

    def hub_score(self, node: Candidate) -> float:
        """Return how good a hub the node would be: at least 0, and higher is better.

        Each node computes its own score in each cycle. By default it follows `elevator.hub_score`.
        """
        if self.settings.hub_score == BY_LINK and node.accepts_connections:
            return min(node.up_mbit, node.down_mbit)
        return 0.0

    @property
    def has_own_scores(self) -> bool:
        """Whether a subclass has replaced `hub_score`."""
        return type(self).hub_score is not Elevator.hub_score

    @property
    def has_scores(self) -> bool:
        # As published, a successor would lose its seat to a lower id in the next cycle.
        return self.heals and (self.settings.hub_score == BY_LINK or self.has_own_scores)

    def most_targets(self, needs: str) -> tuple[int, str] | None:
        if needs == HUBS:
            return self.hubs_wanted, f"expected at most elevator.hub_count ({self.hubs_wanted})"
        return self.view_size, f"expected at most topology.view_size ({self.view_size})"

    def overlay(self, start: Start) -> Overlay:
        key = key_of(self._keys.picks, start.cycle, start.node, LIVE)
        numbers = random_numbers(key, sample_numbers(self.view_size))
        view = sample(numbers, [start.sorted_known], (start.node,), self.view_size)
        healing = None
        if self.heals:
            contacts = draw_contacts(self._contacts_key, start)
            healing = Healing(start.node, contacts, self.settings.hub_count)
        succession = None
        if self.has_scores:
            itself = start.itself or Candidate(start.node)
            succession = Succession(itself, self.hub_score, self.settings.hub_margin)
        guidance = Guidance(start.node) if self.guides_clients else None
        return ElevatorNode(
            start.node, self.settings, view, self._keys, self.nodes, healing, succession, guidance
        )

    def vectorized(
        self, hosted: range, allgather: Callable[[Any], list[Any]], first_cycle: int, threads: int
    ) -> VectorizedOverlay:
        from healmpi.overlay.elevator.arrays import VectorizedElevator

        return VectorizedElevator(
            self.settings,
            self.nodes,
            self.seed,
            hosted,
            allgather,
            first_cycle,
            threads,
            self.heals,
        )

    def hubs_after_lift(self, hubs: Sequence[int]) -> Sequence[int]:
        if not self.settings.lift_cycle:
            return ()
        return successors(hubs, self.nodes, self.settings.lift_generator)

    def advance_all(
        self,
        overlays: Mapping[int, ElevatorNode],
        cycle: int,
        tally: Tally,
        altered_answers: Mapping[int, AlterIds],
    ) -> int:
        ticks = 2  # nodes ask, and later select hubs, even if nobody is there to answer
        if self._exchange_views(overlays, cycle, tally, altered_answers):
            ticks += 1
        if self._contact_hubs(overlays, cycle, tally, altered_answers):
            ticks += 1
        self._renew_views(overlays, cycle)
        return ticks

    def _exchange_views(
        self,
        overlays: Mapping[int, ElevatorNode],
        cycle: int,
        tally: Tally,
        altered_answers: Mapping[int, AlterIds],
    ) -> bool:
        """Each peer answers with its view of the previous cycle and remembers who has asked.

        Returns whether there was any request.
        """
        views = {node: overlay.view for node, overlay in overlays.items()}
        backward = {node: overlay.backward for node, overlay in overlays.items()}
        comparisons = _Comparisons(overlays, cycle, altered_answers) if self.heals else None
        requests = []
        sizes = []
        for node, overlay in overlays.items():
            asked = overlay.ask(cycle)
            requests.append(asked)
            alive = asked if len(views) == self.nodes else [peer for peer in asked if peer in views]
            for peer in alive:
                backward[peer][node] = cycle
            answers = dict(zip(alive, map(views.__getitem__, alive), strict=True))
            if altered_answers:
                for peer in altered_answers.keys() & answers.keys():
                    answers[peer] = altered_answers[peer](VIEW, views[peer])
            overlay.answers.update(answers)
            sizes += [len(answers[peer]) if peer in answers else -1 for peer in asked]
            if comparisons is not None:
                comparisons.answer(node)
        if comparisons is not None:
            comparisons.count(tally)
        if self.has_scores or self.guides_clients:
            _pass_scores(overlays)
        source, target = _pairs(_ids_of(overlays), requests)
        kinds = CACHE_REQUEST, CACHE_REPLY
        count_requests(tally, kinds, source, target, ids=0, answer_ids=np.array(sizes, np.int64))
        return any(requests)

    def _contact_hubs(
        self,
        overlays: Mapping[int, ElevatorNode],
        cycle: int,
        tally: Tally,
        altered_answers: Mapping[int, AlterIds],
    ) -> bool:
        """Nodes select their hubs, which answer with nodes that have contacted them.

        Returns whether there was any request.
        """
        contacts = [overlay.select_hubs() for overlay in overlays.values()]
        source, target = _pairs(_ids_of(overlays), contacts)
        keys = streams.words(np.uint64(key_of(self._keys.windows, cycle)), target)
        starts = (streams.words(keys, source) >> np.uint64(32)).tolist()
        sizes = []
        for node, hub, start in zip(source.tolist(), target.tolist(), starts, strict=True):
            if hub in overlays:
                askers = overlays[hub].some_askers(start)
                if hub in altered_answers:
                    askers = altered_answers[hub](ASKERS, askers)
                overlays[node].pool[hub] = askers
                sizes.append(len(askers))
            else:
                sizes.append(-1)
        kinds = BACKWARD_REQUEST, BACKWARD_REPLY
        count_requests(tally, kinds, source, target, ids=0, answer_ids=np.array(sizes, np.int64))
        if self.has_scores or self.guides_clients:
            _pass_reports(overlays, contacts)
        elif self.settings.confirms_hubs:
            hubs = {node for node, overlay in overlays.items() if overlay.considers_itself_hub()}
            for overlay, asked_hubs in zip(overlays.values(), contacts, strict=True):
                overlay.confirmed = hubs.intersection(asked_hubs)
        return any(contacts)

    def _renew_views(self, overlays: Mapping[int, ElevatorNode], cycle: int) -> None:
        """Compute the new views, with random numbers that are drawn for all nodes at once."""
        keys = keys_of(self._keys.picks, cycle, _ids_of(overlays), POOL)
        places = np.arange(sample_numbers(self.view_size))
        numbers_by_node = (streams.words(keys[:, None], places) >> np.uint64(32)).tolist()
        for overlay, numbers in zip(overlays.values(), numbers_by_node, strict=True):
            overlay.renew(numbers)


class _Comparisons:
    """The HUBS_REQUESTs of a cycle and their answers, without messages.

    Byzantine nodes draw random numbers for what they send. So the order is that of messages: first
    all requests, then the answers to one node after another.
    """

    def __init__(
        self,
        overlays: Mapping[int, ElevatorNode],
        cycle: int,
        altered_answers: Mapping[int, AlterIds],
    ):
        self._overlays = overlays
        self._cycle = cycle
        self._altered = altered_answers
        self._requests: dict[int, list[tuple[int, tuple[int, ...]]]] = {}
        for node, overlay in overlays.items():
            assert overlay.healing is not None
            targets = overlay.healing.ask(cycle, overlay.view)
            self._requests[node] = [(peer, self._sent(node, overlay.hubs())) for peer in targets]
        # For each request: sender, receiver, its ids, and those of the answer or -1.
        self._sizes: list[tuple[int, int, int, int]] = []

    def _sent(self, node: int, hubs: tuple[int, ...]) -> tuple[int, ...]:
        return self._altered[node](VIEW, hubs) if node in self._altered else hubs

    def answer(self, node: int) -> None:
        """Deliver the requests of a node, and their answers."""
        healing = self._overlays[node].healing
        assert healing is not None
        for peer, hubs in self._requests[node]:
            size = -1
            if peer in self._overlays:
                reply = self._sent(peer, self._overlays[peer].compare_hubs(node, self._cycle, hubs))
                healing.take_reply(peer, reply)
                size = len(reply)
            self._sizes.append((node, peer, len(hubs), size))

    def count(self, tally: Tally) -> None:
        """Count the messages that would have been sent."""
        source, target, ids, answer_ids = np.array(self._sizes, np.int64).reshape(-1, 4).T
        count_requests(tally, HEALING_KINDS, source, target, ids, answer_ids)


def _pass_scores(overlays: Mapping[int, ElevatorNode]) -> None:
    """Pass on the numbers of this cycle's CACHE_REQUESTs and their answers, without messages."""
    scores = {node: overlay.score for node, overlay in overlays.items()}
    askers: dict[int, dict[int, int]] = {node: {} for node in overlays}
    for node, overlay in overlays.items():
        answered = {peer: scores[peer] for peer in overlay.answers if peer != node}
        for peer in answered:
            askers[peer][node] = scores[node]
        if overlay.guidance is not None:
            overlay.guidance.scores = answered
    for node, overlay in overlays.items():
        overlay.note_askers(askers[node])


def _pass_reports(overlays: Mapping[int, ElevatorNode], contacts: Sequence[Sequence[int]]) -> None:
    """Pass on the numbers of this cycle's BACKWARD_REQUESTs and their answers, without messages.

    contacts: for each node, those that it has asked
    """
    requests = [
        (overlay, overlays[hub])
        for overlay, hubs in zip(overlays.values(), contacts, strict=True)
        for hub in hubs
        if hub in overlays
    ]
    for client, hub in requests:
        if hub.guidance is not None:
            hub.guidance.take_request(client.node, client.is_client_of(hub.node))
    for client, hub in requests:
        client.take_report(hub.node, hub.report_to(client.node), ROUND_TRIP)


def _ids_of(overlays: Mapping[int, ElevatorNode]) -> np.ndarray:
    return np.fromiter(overlays, np.int64, len(overlays))


def _pairs(nodes: np.ndarray, asked: Sequence[Sequence[int]]) -> tuple[np.ndarray, np.ndarray]:
    """Return sender and receiver of each request: int64. asked: the targets of each node."""
    senders = np.repeat(nodes, [len(targets) for targets in asked])
    receivers = np.fromiter(chain.from_iterable(asked), np.int64)
    return senders, receivers
