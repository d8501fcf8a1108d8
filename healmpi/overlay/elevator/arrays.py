"""Elevator for all nodes of a run, as arrays. It computes the same bits as `ElevatorNode`.

It is used if no model is trained (engine/overlay_only.py). Every rank knows the views of all nodes
and computes the new views of its own block. Random choices depend only on the node and the cycle,
so it does not matter which rank makes them.

In arrays of ids, -1 means no node. Tables by node have one more row than there are nodes, so that
the index -1 selects a dummy row.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import numpy as np

from healmpi import streams
from healmpi.messages import Kind
from healmpi.overlay.elevator.healing import HUBS_REPLY, HUBS_REQUEST
from healmpi.overlay.elevator.healing_arrays import VectorizedHealing
from healmpi.overlay.elevator.lift import successors
from healmpi.overlay.elevator.node import (
    ASK_NEIGHBOURS,
    ASK_VIEW,
    ASKERS_OF_NODE,
    BACKWARD_REPLY,
    BACKWARD_REQUEST,
    CACHE_REPLY,
    CACHE_REQUEST,
    LIVE,
    POOL,
    RECEIVED,
    UNKNOWN_PEER,
    ElevatorSettings,
    RandomKeys,
    shuffled_ids,
)
from healmpi.overlay.elevator.rows import (
    At,
    distinct_ids,
    is_among,
    is_in_view,
    most_frequent_ids,
    peers_of,
    preceded_by,
    pushed_left,
    sample_rows,
    table,
)
from healmpi.overlay.sampling import key_of, keys_of, sample_numbers
from healmpi.overlay.topology import Exchange

NODES_PER_BLOCK = 2**12
"""Number of nodes whose views are computed in one step. More would not fit into the CPU cache."""

IDS_PER_BLOCK = 2**22
"""Largest number of ids that the nodes of a block receive, also to fit into the CPU cache."""

LARGEST_TABLE = 2**25
"""Largest size in bytes of a dense table that records which node has asked which."""

ARRAYS = ("alive", "born", "views")
"""Attributes that a checkpoint stores unchanged."""

Allgather = Callable[[Any], list[Any]]
"""Gathers a value of every rank, in the order of ranks."""


class Asked(NamedTuple):
    """The requests of a cycle.

    - views: whom each node has asked, int32 [nodes + 1, view_size]; -1 for dead nodes
    - alive: which nodes could answer, bool [nodes + 1]
    - comparisons: the HUBS_REQUESTs as sender << 32 | receiver, ascending
    """

    cycle: int
    views: np.ndarray
    alive: np.ndarray
    comparisons: np.ndarray


HubChoice = tuple[np.ndarray, np.ndarray]
"""For some nodes: their hubs, and the targets of their backward requests, ascending.

Both are int32 [nodes, any].
"""


class AskerLists(NamedTuple):
    """For some nodes: the nodes that have asked them, as one concatenated array `ids`.

    place: index of each node in `begins` and `sizes`. The last index is an empty list, for all
    other nodes.
    """

    place: np.ndarray
    begins: np.ndarray
    sizes: np.ndarray
    ids: np.ndarray


class Unanswered(NamedTuple):
    """Unanswered requests.

    - keys: node << 32 | peer, ascending
    - times: number of consecutive unanswered requests
    - last: cycle of the last one
    """

    keys: np.ndarray
    times: np.ndarray
    last: np.ndarray

    @property
    def nodes(self) -> np.ndarray:
        return self.keys >> 32

    @property
    def peers(self) -> np.ndarray:
        return self.keys & 0xFFFFFFFF

    def only(self, which: np.ndarray) -> Unanswered:
        return Unanswered(*(column[which] for column in self))


class VectorizedElevator:
    """The overlay of all nodes.

    Arguments:

    - mine: nodes whose views are computed on this rank
    - allgather: gathers values of all ranks
    - first_cycle: first cycle of the run
    - threads: number of threads
    - heals: whether nodes also take the steps of healing.py

    Attributes:

    - views: int32 [nodes + 1, view_size], hubs first
    - alive: bool [nodes + 1]
    - born: first cycle of the node that has this id now, int64 [nodes + 1]
    """

    def __init__(
        self,
        settings: ElevatorSettings,
        nodes: int,
        seed: int,
        mine: range,
        allgather: Allgather,
        first_cycle: int,
        threads: int = 1,
        heals: bool = False,
    ):
        self.settings = settings
        self.nodes = nodes
        self.mine = mine
        self._allgather = allgather
        self._threads = threads
        self._keys = RandomKeys.of(seed)
        self._numbers = sample_numbers(settings.view_size)
        self.alive = np.append(np.ones(nodes, bool), False)
        self.born = np.full(nodes + 1, first_cycle)
        self.views = np.full((nodes + 1, settings.view_size), -1, np.int32)
        self.asked: deque[Asked] = deque(maxlen=settings.backward_age + 1)
        # Keys of ignored peers, as in `Unanswered`, for the same cycles as `asked`.
        self.dropped: deque[np.ndarray] = deque(maxlen=settings.backward_age + 1)
        self.unanswered = Unanswered(*(np.empty(0, np.int64) for _ in Unanswered._fields))
        self._healing = VectorizedHealing(nodes, settings.hub_count, seed) if heals else None
        self.introduce(np.arange(nodes), first_cycle)

    def state(self) -> dict[str, Any]:
        return {
            **{name: getattr(self, name) for name in ARRAYS},
            "asked": [tuple(asked) for asked in self.asked],
            "dropped": list(self.dropped),
            "unanswered": tuple(self.unanswered),
            "healing": None if self._healing is None else self._healing.state(),
        }

    def restore(self, state: dict[str, Any]) -> None:
        for name in ARRAYS:
            setattr(self, name, state[name])
        self.asked.extend(Asked(*fields) for fields in state["asked"])
        self.dropped.extend(state["dropped"])
        self.unanswered = Unanswered(*state["unanswered"])
        if self._healing is not None:
            self._healing.restore(state["healing"])

    # Nodes that join.

    def introduce(self, newcomers: np.ndarray, cycle: int) -> None:
        """Give new nodes a view of random live nodes. newcomers: ids, ascending."""
        known = np.flatnonzero(self.alive)
        members = np.concatenate((known, np.flatnonzero(~self.alive[:-1]))).astype(np.int32)
        size = self.settings.view_size
        self.born[newcomers] = cycle
        self.unanswered = self.unanswered.only(~np.isin(self.unanswered.nodes, newcomers))
        for first in range(0, len(newcomers), NODES_PER_BLOCK):
            block = newcomers[first : first + NODES_PER_BLOCK]
            totals = np.full(len(block), len(known))
            wanted = np.full(len(block), size)
            keys = keys_of(self._keys.picks, cycle, block, LIVE)
            self.views[block] = sample_rows(
                keys,
                self._numbers,
                totals,
                lambda _, places: known[places].astype(np.int32),
                block[:, None],
                wanted,
            )
            if self._healing is not None:
                self._healing.introduce(block, cycle, members)

    def hubs(self) -> np.ndarray:
        """Return for each node whether it is alive and considers itself a hub: bool [nodes]."""
        preferred = self.views[:-1, : self.settings.hub_count]
        own_ids = np.arange(self.nodes, dtype=np.int32)[:, None]
        return (preferred == own_ids).any(axis=1) & self.alive[:-1]

    def degrees(self) -> np.ndarray:
        """Return the number of live nodes whose views contain each node: int64 [nodes]."""
        named = self.views[self.alive]
        return np.bincount(named[named >= 0], minlength=self.nodes)

    # A cycle.

    def advance(self, cycle: int) -> list[tuple[Kind, Kind, Exchange]]:
        live_views = np.where(self.alive[:, None], self.views, np.int32(-1))
        healing = self._healing
        comparisons = np.empty(0, np.int64)
        if healing is not None:
            comparisons = healing.ask(cycle, live_views, self.alive)
        self.asked.append(Asked(cycle, live_views, self.alive.copy(), comparisons))
        silent = self._silent_peers(cycle)
        self.dropped.append(silent)
        mine = self.mine
        most = max(1, min(NODES_PER_BLOCK, IDS_PER_BLOCK // self.settings.view_size**2))
        blocks = [
            np.arange(first, min(first + most, mine.stop))
            for first in range(mine.start, mine.stop, most)
        ]
        labels = self._labels()
        deposed = self._deposed_hubs(silent)
        chosen = self._each(
            lambda block: self._select_hubs(block, peers_of(silent, block), labels, deposed), blocks
        )
        wanted = np.zeros(self.nodes + 1, bool)
        for _, targets in chosen:
            wanted[targets] = True
        order = shuffled_ids(key_of(self._keys.rings, cycle), np.arange(self.nodes))
        askers = self._asker_lists(np.flatnonzero(wanted & self.alive), order.astype(np.int32))
        new = self._each(
            lambda block, hubs: self._renew(cycle, block, hubs, peers_of(silent, block), askers),
            blocks,
            chosen,
        )
        backward_targets = [targets for _, targets in chosen]
        traffic = [
            (CACHE_REQUEST, CACHE_REPLY, self._count_views()),
            (BACKWARD_REQUEST, BACKWARD_REPLY, self._count_askers(backward_targets, askers)),
        ]
        views = np.concatenate(self._allgather(np.concatenate(new)))
        np.copyto(self.views[:-1], views, where=self.alive[:-1, None])
        if healing is not None:
            healing.find_rivals(live_views, self.views, self.alive, silent)
            compared = healing.traffic(comparisons, live_views, self.alive)
            traffic.append((HUBS_REQUEST, HUBS_REPLY, compared))
        return traffic

    def _each(self, work: Callable[..., Any], *parts: Sequence[Any]) -> list[Any]:
        """Apply `work` to each part. Several threads are faster, because numpy releases the GIL."""
        if len(parts[0]) == 1 or self._threads == 1:
            return list(map(work, *parts, strict=True))
        with ThreadPoolExecutor(self._threads) as pool:
            return list(pool.map(work, *parts))

    # Peers that do not answer.

    def _silent_peers(self, cycle: int) -> np.ndarray:
        """Return the peers to ignore, as keys of `Unanswered`. See ElevatorNode._silent_peers."""
        now = self.asked[-1]
        nodes, slots = np.nonzero((now.views >= 0) & ~now.alive[now.views])
        if not nodes.size and not self.unanswered.keys.size:
            return self.unanswered.keys
        unanswered = np.sort(nodes << 32 | now.views[nodes, slots])
        missed = self.unanswered.only(self._still_unanswered(cycle))
        place = np.searchsorted(missed.keys, unanswered)
        again = np.append(missed.keys, -1)[place] == unanswered
        times_so_far = np.append(missed.times, 0)[place]
        times_at_first = np.where(self._answered_before(cycle, unanswered), 0, UNKNOWN_PEER)
        times = np.where(again, times_so_far, times_at_first) + 1
        others = missed.only(~np.isin(missed.keys, unanswered))
        joined = zip(others, (unanswered, times, np.full(len(times), cycle)), strict=True)
        merged = Unanswered(*(np.concatenate(pair) for pair in joined))
        merged = merged.only(np.argsort(merged.keys))
        self.unanswered = merged
        misses = self.settings.misses
        further_cycles = np.maximum(0, merged.times - misses - 1)
        silent = (merged.times >= misses) & (cycle - merged.last <= further_cycles)
        return merged.keys[silent]

    def _still_unanswered(self, cycle: int) -> np.ndarray:
        """Return which entries of `unanswered` still count: bool.

        An entry expires when the peer answers or asks, or after `backward_age` cycles.
        """
        now = self.asked[-1]
        nodes = self.unanswered.nodes
        peers = self.unanswered.peers
        last = self.unanswered.last
        answers = now.alive[peers] & is_in_view(now.views, nodes, peers)
        still = now.alive[nodes] & ~answers & (cycle - last <= self.settings.backward_age)
        for asked in self.asked:
            has_asked = is_in_view(asked.views, peers, nodes)
            has_asked |= is_among(asked.comparisons, peers << 32 | nodes)
            still &= (asked.cycle <= last) | ~has_asked
        return still

    def _answered_before(self, cycle: int, keys: np.ndarray) -> np.ndarray:
        """Whether each node had an answer from its peer in the previous cycle."""
        nodes = keys >> 32
        peers = keys & 0xFFFFFFFF
        if len(self.asked) < 2:
            return np.zeros(len(keys), bool)
        before = self.asked[-2]
        return (
            before.alive[peers]
            & is_in_view(before.views, nodes, peers)
            & (self.born[nodes] < cycle)
        )

    # The choice of hubs.

    def _labels(self) -> np.ndarray:
        """Return a hash of each node's hubs, in their order: uint64 [nodes + 1]."""
        labels = np.zeros(self.nodes + 1, np.uint64)
        for column in self.views[:, : self.settings.hub_count].T:
            labels = streams.words(labels, column)
        return labels

    def _deposed_hubs(self, silent: np.ndarray) -> dict[int, list[int]]:
        """Return the hubs that yield in this cycle, each with its new hubs."""
        if self._healing is None:
            return {}

        def recent_askers(nodes: np.ndarray) -> list[np.ndarray]:
            lists = self._asker_lists(nodes, np.arange(self.nodes, dtype=np.int32), cycles=2)
            return np.split(lists.ids, lists.begins[1:-1])

        def silent_of(node: int) -> list[int]:
            return list(peers_of(silent, np.array([node]))[0])

        now = self.asked[-1]
        return self._healing.deposed_hubs(now.comparisons, now.views, recent_askers, silent_of)

    def _select_hubs(
        self,
        block: np.ndarray,
        silent: np.ndarray,
        labels: np.ndarray,
        deposed: Mapping[int, list[int]],
    ) -> HubChoice:
        """Choose the hubs of some nodes.

        - silent: peers that they ignore, int32 [block, any]
        - deposed: see `_deposed_hubs`
        """
        settings = self.settings
        answers = self._answering(block, silent)
        most = settings.view_size if settings.backward_contacts == ASK_VIEW else settings.hub_count
        best = np.full((len(block), most), -1, np.int32)
        agreed, hubs = self._common_hubs(answers, labels)
        if most == settings.hub_count:
            agreed &= ~(silent >= 0).any(axis=1)
        else:  # more ids than the hubs are needed, so all nodes must count
            agreed[:] = False
        agreed &= ~np.isin(block, [*deposed])
        best[agreed, : settings.hub_count] = hubs[agreed]
        rest = np.flatnonzero(~agreed)
        best[rest] = most_frequent_ids(self._received_ids(answers[rest]), most, silent[rest])
        if self._healing is not None:
            nodes = block[rest]
            views = self.asked[-1].views
            leading = self._healing.backed_hubs(nodes, answers[rest], views, silent[rest])
            for row in np.flatnonzero(np.isin(nodes, [*deposed])):
                new_hubs = deposed[nodes[row]]
                leading[row] = new_hubs + [-1] * (settings.hub_count - len(new_hubs))
            best[rest] = preceded_by(leading, best[rest])
        targets = (
            answers[:, : settings.view_size]
            if settings.backward_contacts == ASK_NEIGHBOURS
            else best
        )
        return best[:, : settings.hub_count], np.sort(targets, axis=1)

    def _answering(self, nodes: np.ndarray, silent: np.ndarray) -> np.ndarray:
        """Return whose views each node counts: int32 [nodes, any].

        silent: peers that they ignore, int32 [nodes, any].
        """
        now = self.asked[-1]
        peers = now.views[nodes]
        peers[~now.alive[peers]] = -1
        if not self.settings.counts_itself:
            return peers
        counts = (self.born[nodes] == now.cycle) | (silent >= 0).any(axis=1)
        counts &= ~(peers == nodes[:, None]).any(axis=1)
        return np.column_stack((peers, np.where(counts, nodes, -1).astype(np.int32)))

    def _received_ids(self, answers: np.ndarray) -> np.ndarray:
        """Return all ids in the views that some nodes have received: int32 [nodes, any], ascending.

        answers: whose views these are, int32 [nodes, any].
        """
        views = self.asked[-1].views[answers]
        ids = views.reshape(len(answers), answers.shape[1] * self.settings.view_size)
        ids.sort(axis=1)
        return ids

    def _common_hubs(
        self, answers: np.ndarray, labels: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Return for which nodes all received views have the same hubs, and these hubs, ascending.

        Two of the views must have no other id in common. This is the usual case once hubs exist,
        and saves counting. Returns bool [nodes] and int32 [nodes, hub_count].
        """
        views = self.asked[-1].views
        hub_count = self.settings.hub_count
        answered = answers >= 0
        rows = np.arange(len(answers))
        first = answered.argmax(axis=1)
        last = answers.shape[1] - 1 - answered[:, ::-1].argmax(axis=1)
        first_view = views[answers[rows, first]]
        last_view = views[answers[rows, last]]
        theirs = labels[answers]
        same = (
            ((theirs == theirs[rows, first][:, None]) | ~answered).all(axis=1)
            & (first < last)
            & (first_view[:, hub_count - 1] >= 0)
        )
        if same.any():
            for column in first_view[:, hub_count:].T:
                same &= ~(last_view[:, hub_count:] == column[:, None]).any(axis=1)
        return same, np.sort(first_view[:, :hub_count], axis=1)

    # New views.

    def _asker_lists(self, nodes: np.ndarray, order: np.ndarray, cycles: int = 0) -> AskerLists:
        """Return, for each of `nodes`, the nodes that have asked it.

        - order: all node ids, in the order in which the lists are sorted
        - cycles: only so many of the last cycles count; 0: all that nodes remember
        """
        count = len(nodes)
        place = np.full(self.nodes + 1, count, np.int32)
        rank = np.empty(self.nodes, np.int32)
        place[nodes] = np.arange(count)
        rank[order] = np.arange(self.nodes)
        ours = place < count
        small = count * self.nodes <= LARGEST_TABLE
        known: Any = np.zeros((count, self.nodes), bool) if small else np.empty(0, np.int64)
        for asked, dropped in [*zip(self.asked, self.dropped, strict=True)][-cycles:]:
            slots = np.flatnonzero(ours[asked.views])
            comparisons = asked.comparisons[ours[asked.comparisons & 0xFFFFFFFF]]
            asking = np.concatenate((slots // self.settings.view_size, comparisons >> 32))
            wanted = np.concatenate((asked.views.ravel()[slots], comparisons & 0xFFFFFFFF))
            remembered = (wanted != asking) & (self.born[wanted] <= asked.cycle)
            if not remembered.all():
                asking = asking[remembered]
                wanted = wanted[remembered]
            known = _join(known, place[wanted], rank[asking], small)
            if dropped.size:
                gone = dropped[ours[dropped >> 32]]
                known = _leave(known, place[gone >> 32], rank[gone & 0xFFFFFFFF], small)
        if small:
            sizes = known.sum(axis=1)
            columns = np.nonzero(known)[1]
        else:
            sizes = np.bincount(known >> 32, minlength=count)
            columns = known & 0xFFFFFFFF
        sizes = np.append(sizes, 0)
        return AskerLists(place, np.cumsum(sizes) - sizes, sizes, order[columns])

    def _renew(
        self,
        cycle: int,
        block: np.ndarray,
        chosen: HubChoice,
        silent: np.ndarray,
        askers: AskerLists,
    ) -> np.ndarray:
        """Compute the new views of some nodes: int32 [block, view_size]. See ElevatorNode.renew."""
        size = self.settings.view_size
        preferred, targets = chosen
        vacant = np.full((len(block), size - preferred.shape[1]), -1, np.int32)
        view = np.concatenate((preferred, vacant), axis=1)
        for source in (POOL, RECEIVED, ASKERS_OF_NODE):
            short = np.flatnonzero(((view >= 0).sum(axis=1) < size) & self.alive[block])
            if not short.size:
                break
            nodes = block[short]
            if source == POOL:
                totals, ids_at = self._pool(cycle, nodes, targets[short], askers)
            elif source == RECEIVED:
                totals, ids_at = self._frequent(nodes, silent[short])
            else:
                totals, ids_at = self._own_askers(nodes)
            excluded = np.concatenate((view[short], nodes[:, None], silent[short]), axis=1)
            keys = keys_of(self._keys.picks, cycle, nodes, source)
            missing = size - (view[short] >= 0).sum(axis=1)
            sampled = sample_rows(keys, self._numbers, totals, ids_at, excluded, missing)
            view[short] = pushed_left(np.concatenate((view[short], sampled), axis=1), size)
        view = self._lifted(cycle, view)
        has_peers = ((view >= 0) & (view != block[:, None])).any(axis=1)
        return np.where(has_peers[:, None], view, self.views[block])

    def _own_askers(self, nodes: np.ndarray) -> tuple[np.ndarray, At]:
        """Return `totals` and `ids_at` of `sample_rows` for the nodes that have asked `nodes`."""
        own = self._asker_lists(nodes, np.arange(self.nodes, dtype=np.int32))
        return own.sizes[:-1], lambda rows, places: own.ids[own.begins[rows] + places]

    def _pool(
        self, cycle: int, nodes: np.ndarray, targets: np.ndarray, askers: AskerLists
    ) -> tuple[np.ndarray, At]:
        """Return `totals` and `ids_at` of `sample_rows` for the ids that `nodes` get from hubs."""
        ring = askers.place[targets]
        limit = self.settings.backward_limit
        sizes = askers.sizes[ring]
        keys = streams.words(np.uint64(key_of(self._keys.windows, cycle)), targets)
        numbers = (streams.words(keys, nodes[:, None]) >> np.uint64(32)).astype(np.int64)
        starts = np.where(sizes > limit, numbers * sizes >> 32, 0)
        lengths = np.minimum(sizes, limit)
        ends = np.cumsum(lengths, axis=1)

        even = bool((lengths == limit).all())  # the usual case once hubs exist

        def ids_at(rows: np.ndarray, places: np.ndarray) -> np.ndarray:
            target = places // limit if even else (places[:, None] >= ends[rows]).sum(axis=1)
            asker_list = ring[rows, target]
            size = sizes[rows, target]
            place = starts[rows, target] + places - ends[rows, target] + lengths[rows, target]
            place -= np.where(place >= size, size, 0)
            return askers.ids[askers.begins[asker_list] + place]

        return ends[:, -1], ids_at

    def _frequent(self, nodes: np.ndarray, silent: np.ndarray) -> tuple[np.ndarray, At]:
        """Return `totals` and `ids_at` of `sample_rows` for the ids in the views sent to `nodes`."""
        rows, ids, _ = distinct_ids(self._received_ids(self._answering(nodes, silent)))
        known = ~(silent[rows] == ids[:, None]).any(axis=1)
        lists = table(rows[known], ids[known], len(nodes), -1)
        totals = np.bincount(rows[known], minlength=len(nodes))
        return totals, lambda rows, places: lists[rows, places]

    def _lifted(self, cycle: int, views: np.ndarray) -> np.ndarray:
        """Replace hubs in a cycle with Lift. Nodes with the same hubs share the computation."""
        settings = self.settings
        if not settings.lifts(cycle):
            return views
        known: dict[bytes, list[int]] = {}
        for row in views:
            before = [peer for peer in row[: settings.hub_count].tolist() if peer >= 0]
            key = row[: settings.hub_count].tobytes()
            hubs = known.get(key)
            if hubs is None:
                hubs = known[key] = successors(before, self.nodes, settings.lift_generator)
            others = [peer for peer in row[len(hubs) :].tolist() if peer not in hubs and peer >= 0]
            vacant = [-1] * (len(row) - len(hubs) - len(others))
            row[:] = hubs + others + vacant
        return views

    # The messages that nodes would have exchanged.

    def _count_views(self) -> Exchange:
        now = self.asked[-1]
        views = now.views[:-1]
        answer_size = (now.views >= 0).sum(axis=1)
        asked = (views >= 0) & (views != np.arange(self.nodes, dtype=np.int32)[:, None])
        came = np.bincount(views[asked], minlength=self.nodes)
        answered = asked & now.alive[views]
        alive = now.alive[:-1]
        ids = np.where(answered, answer_size[views], 0).sum(axis=1)
        return Exchange(
            out=asked.sum(axis=1),
            came=np.where(alive, came, 0),
            lost=np.where(alive, 0, came),
            answer_size=answer_size[:-1],
            answers=answered.sum(axis=1),
            ids=ids,
            request_ids_out=np.zeros(self.nodes, np.int64),
            request_ids_in=np.zeros(self.nodes, np.int64),
        )

    def _count_askers(self, targets: Sequence[np.ndarray], askers: AskerLists) -> Exchange:
        asked = np.concatenate(targets)
        own_ids = np.arange(self.mine.start, self.mine.stop, dtype=np.int32)[:, None]
        asked = np.where(asked == own_ids, -1, asked)
        answer_size = np.minimum(askers.sizes[askers.place], self.settings.backward_limit)
        alive = self.alive[:-1]
        came = np.zeros(self.nodes, np.int64)
        all_answer_sizes = np.zeros(self.nodes, np.int64)
        # A rank knows the answers only of nodes that its own nodes have asked.
        nodes, counts = np.unique(asked[asked >= 0], return_counts=True)
        for targets, times, ids in self._allgather((nodes, counts, answer_size[nodes])):
            came[targets] += times
            all_answer_sizes[targets] = ids
        answered = self.alive[asked]
        return Exchange(
            out=self._sums_by_node(asked >= 0),
            came=np.where(alive, came, 0),
            lost=np.where(alive, 0, came),
            answer_size=all_answer_sizes,
            answers=self._sums_by_node(answered),
            ids=self._sums_by_node(np.where(answered, answer_size[asked], 0)),
            request_ids_out=np.zeros(self.nodes, np.int64),
            request_ids_in=np.zeros(self.nodes, np.int64),
        )

    def _sums_by_node(self, rows: np.ndarray) -> np.ndarray:
        """Sum up a row for each node of this rank: int64 [nodes], 0 for the nodes of others."""
        sums = np.zeros(self.nodes, np.int64)
        sums[self.mine.start : self.mine.stop] = rows.sum(axis=1)
        return sums


def _join(known: np.ndarray, rows: np.ndarray, columns: np.ndarray, small: bool) -> np.ndarray:
    """Add pairs to a set: a table if it is small, otherwise row << 32 | column, ascending."""
    if small:
        known[rows, columns] = True
        return known
    joined = np.concatenate((known, rows.astype(np.int64) << 32 | columns))
    joined.sort()
    return joined[np.append(True, joined[1:] != joined[:-1])] if joined.size else joined


def _leave(known: np.ndarray, rows: np.ndarray, columns: np.ndarray, small: bool) -> np.ndarray:
    """Remove pairs from a set in the format of `_join`."""
    if small:
        known[rows, columns] = False
        return known
    return np.setdiff1d(known, rows.astype(np.int64) << 32 | columns, assume_unique=True)
