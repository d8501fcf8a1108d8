"""Elevator for all nodes of a run, as arrays. It computes the same bits as `ElevatorNode`.

It is used if no model is trained (engine/overlay_only.py). Every rank knows the views of all nodes
and computes the new views of its own block. Random choices depend only on the node and the cycle,
so it does not matter which rank makes them.

In arrays of ids, -1 means no node. Tables by node have one more row than there are nodes, so that
the index -1 selects a dummy row.
"""

from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import numpy as np

from healmpi import streams
from healmpi.messages import Kind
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
    key_of,
    keys_of,
    sample_numbers,
    shuffled_ids,
)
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
    """

    cycle: int
    views: np.ndarray
    alive: np.ndarray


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
        self.introduce(np.arange(nodes), first_cycle)

    def state(self) -> dict[str, Any]:
        return {
            **{name: getattr(self, name) for name in ARRAYS},
            "asked": [tuple(asked) for asked in self.asked],
            "dropped": list(self.dropped),
            "unanswered": tuple(self.unanswered),
        }

    def restore(self, state: dict[str, Any]) -> None:
        for name in ARRAYS:
            setattr(self, name, state[name])
        self.asked.extend(Asked(*fields) for fields in state["asked"])
        self.dropped.extend(state["dropped"])
        self.unanswered = Unanswered(*state["unanswered"])

    # Nodes that join.

    def introduce(self, newcomers: np.ndarray, cycle: int) -> None:
        """Give new nodes a view of random live nodes. newcomers: ids, ascending."""
        known = np.flatnonzero(self.alive)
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
        self.asked.append(Asked(cycle, live_views, self.alive.copy()))
        silent = self._silent_peers(cycle)
        self.dropped.append(silent)
        mine = self.mine
        most = max(1, min(NODES_PER_BLOCK, IDS_PER_BLOCK // self.settings.view_size**2))
        blocks = [
            np.arange(first, min(first + most, mine.stop))
            for first in range(mine.start, mine.stop, most)
        ]
        labels = self._labels()
        chosen = self._each(
            lambda block: self._select_hubs(block, _peers_of(silent, block), labels), blocks
        )
        wanted = np.zeros(self.nodes + 1, bool)
        for _, contacts in chosen:
            wanted[contacts] = True
        order = shuffled_ids(key_of(self._keys.rings, cycle), np.arange(self.nodes))
        askers = self._asker_lists(np.flatnonzero(wanted & self.alive), order.astype(np.int32))
        new = self._each(
            lambda block, hubs: self._renew(cycle, block, hubs, _peers_of(silent, block), askers),
            blocks,
            chosen,
        )
        backward_targets = [contacts for _, contacts in chosen]
        traffic = [
            (CACHE_REQUEST, CACHE_REPLY, self._count_views()),
            (BACKWARD_REQUEST, BACKWARD_REPLY, self._count_askers(backward_targets, askers)),
        ]
        views = np.concatenate(self._allgather(np.concatenate(new)))
        np.copyto(self.views[:-1], views, where=self.alive[:-1, None])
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
        answers = now.alive[peers] & _is_in_view(now.views, nodes, peers)
        still = now.alive[nodes] & ~answers & (cycle - last <= self.settings.backward_age)
        for asked in self.asked:
            still &= (asked.cycle <= last) | ~_is_in_view(asked.views, peers, nodes)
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
            & _is_in_view(before.views, nodes, peers)
            & (self.born[nodes] < cycle)
        )

    # The choice of hubs.

    def _labels(self) -> np.ndarray:
        """Return a hash of each node's hubs, in their order: uint64 [nodes + 1]."""
        labels = np.zeros(self.nodes + 1, np.uint64)
        for column in self.views[:, : self.settings.hub_count].T:
            labels = streams.words(labels, column)
        return labels

    def _select_hubs(self, block: np.ndarray, silent: np.ndarray, labels: np.ndarray) -> HubChoice:
        """Choose the hubs of some nodes. silent: peers that they ignore, int32 [block, any]."""
        settings = self.settings
        answers = self._answering(block, silent)
        most = settings.view_size if settings.backward_contacts == ASK_VIEW else settings.hub_count
        best = np.full((len(block), most), -1, np.int32)
        agreed, hubs = self._common_hubs(answers, labels)
        if most == settings.hub_count:
            agreed &= ~(silent >= 0).any(axis=1)
        else:  # more ids than the hubs are needed, so all nodes must count
            agreed[:] = False
        best[agreed, : settings.hub_count] = hubs[agreed]
        rest = np.flatnonzero(~agreed)
        best[rest] = most_frequent_ids(self._received_ids(answers[rest]), most, silent[rest])
        contacts = (
            answers[:, : settings.view_size]
            if settings.backward_contacts == ASK_NEIGHBOURS
            else best
        )
        return best[:, : settings.hub_count], np.sort(contacts, axis=1)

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

    def _asker_lists(self, nodes: np.ndarray, order: np.ndarray) -> AskerLists:
        """Return, for each of `nodes`, the nodes that have asked it.

        order: all node ids, in the order in which the lists are sorted.
        """
        count = len(nodes)
        place = np.full(self.nodes + 1, count, np.int32)
        rank = np.empty(self.nodes, np.int32)
        place[nodes] = np.arange(count)
        rank[order] = np.arange(self.nodes)
        ours = place < count
        small = count * self.nodes <= LARGEST_TABLE
        known: Any = np.zeros((count, self.nodes), bool) if small else np.empty(0, np.int64)
        for asked, dropped in zip(self.asked, self.dropped, strict=True):
            slots = np.flatnonzero(ours[asked.views])
            asking = slots // self.settings.view_size
            wanted = asked.views.ravel()[slots]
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
        preferred, contacts = chosen
        vacant = np.full((len(block), size - preferred.shape[1]), -1, np.int32)
        view = np.concatenate((preferred, vacant), axis=1)
        for source in (POOL, RECEIVED, ASKERS_OF_NODE):
            short = np.flatnonzero(((view >= 0).sum(axis=1) < size) & self.alive[block])
            if not short.size:
                break
            nodes = block[short]
            if source == POOL:
                totals, ids_at = self._pool(cycle, nodes, contacts[short], askers)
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
        self, cycle: int, nodes: np.ndarray, contacts: np.ndarray, askers: AskerLists
    ) -> tuple[np.ndarray, At]:
        """Return `totals` and `ids_at` of `sample_rows` for the ids that `nodes` get from hubs."""
        ring = askers.place[contacts]
        limit = self.settings.backward_limit
        sizes = askers.sizes[ring]
        keys = streams.words(np.uint64(key_of(self._keys.windows, cycle)), contacts)
        numbers = (streams.words(keys, nodes[:, None]) >> np.uint64(32)).astype(np.int64)
        starts = np.where(sizes > limit, numbers * sizes >> 32, 0)
        lengths = np.minimum(sizes, limit)
        ends = np.cumsum(lengths, axis=1)

        even = bool((lengths == limit).all())  # the usual case once hubs exist

        def ids_at(rows: np.ndarray, places: np.ndarray) -> np.ndarray:
            contact = places // limit if even else (places[:, None] >= ends[rows]).sum(axis=1)
            asker_list = ring[rows, contact]
            size = sizes[rows, contact]
            place = starts[rows, contact] + places - ends[rows, contact] + lengths[rows, contact]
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
        )

    def _count_askers(self, contacts: Sequence[np.ndarray], askers: AskerLists) -> Exchange:
        asked = np.concatenate(contacts)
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
        )

    def _sums_by_node(self, rows: np.ndarray) -> np.ndarray:
        """Sum up a row for each node of this rank: int64 [nodes], 0 for the nodes of others."""
        sums = np.zeros(self.nodes, np.int64)
        sums[self.mine.start : self.mine.stop] = rows.sum(axis=1)
        return sums


def _peers_of(keys: np.ndarray, block: np.ndarray) -> np.ndarray:
    """Return the peers of consecutive nodes: int32 [block, any], padded with -1.

    keys: as in `Unanswered`.
    """
    begin, end = np.searchsorted(keys, (block[0] << 32, block[-1] + 1 << 32))
    rows = (keys[begin:end] >> 32) - block[0]
    peers = (keys[begin:end] & 0xFFFFFFFF).astype(np.int32)
    return table(rows, peers, len(block), missing=-1)


def _is_in_view(views: np.ndarray, nodes: np.ndarray, peers: np.ndarray) -> np.ndarray:
    """Whether the view of each node contains its peer."""
    return (views[nodes] == peers[:, None]).any(axis=1)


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


# Rows of ids, one for each node. -1 means no id.


PADDING = np.iinfo(np.int64).max

At = Callable[[np.ndarray, np.ndarray], np.ndarray]
"""Maps rows and positions, both int64 [any], to the ids there in the rows' lists: int32 [any]."""


def sample_rows(
    keys: np.ndarray,
    tries: int,
    totals: np.ndarray,
    ids_at: At,
    excluded: np.ndarray,
    wanted: np.ndarray,
) -> np.ndarray:
    """Run `node.sample` for each row. Returns int32 [rows, max(wanted)], padded with -1.

    - keys: random keys, uint64 [rows]
    - tries: number of random places to try
    - totals: lengths of the lists
    - ids_at: returns ids of the lists
    - excluded: ids to exclude, int32 [rows, any]
    - wanted: number of ids for each row
    """
    sampled, rest = _in_one_step(keys, totals, ids_at, excluded, wanted)
    if rest.size:
        slow = _one_by_one(
            keys[rest],
            tries,
            totals[rest],
            lambda rows, places: ids_at(rest[rows], places),
            excluded[rest],
            wanted[rest],
        )
        sampled[rest, : slow.shape[1]] = slow
    return sampled


def _random_places(keys: np.ndarray, numbers: np.ndarray, totals: np.ndarray) -> np.ndarray:
    """Return random places in lists of these lengths: int64."""
    numbers = streams.words(keys, numbers) >> np.uint64(32)
    return (numbers * totals.astype(np.uint64) >> np.uint64(32)).astype(np.int64)


def _in_one_step(
    keys: np.ndarray, totals: np.ndarray, ids_at: At, excluded: np.ndarray, wanted: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """For all rows at once, pick the ids at the first random places of each row's list.

    Returns these ids and the rows that failed. A row fails if a picked id is repeated or excluded,
    or if its list is too short. With many nodes this is rare.
    """
    most = int(wanted.max(initial=0))
    rows = np.arange(len(keys))
    sampled = np.full((len(keys), most), -1, np.int32)
    good = wanted < totals
    able = rows[good]
    if able.size and most:
        places = _random_places(keys[able][:, None], np.arange(most), totals[able][:, None])
        ids = ids_at(np.repeat(able, most), places.ravel()).reshape(places.shape)
        ids[np.arange(most) >= wanted[able][:, None]] = -1
        ordered = np.sort(ids, axis=1)
        fresh = ~((ordered[:, 1:] == ordered[:, :-1]) & (ordered[:, 1:] >= 0)).any(axis=1)
        for column in excluded[able].T:
            fresh &= ~((ids == column[:, None]) & (ids >= 0)).any(axis=1)
        sampled[able[fresh]] = ids[fresh]
        good[able] = fresh
    return sampled, np.flatnonzero(~good & (wanted > 0) & (totals > 0))


def _one_by_one(
    keys: np.ndarray,
    tries: int,
    totals: np.ndarray,
    ids_at: At,
    excluded: np.ndarray,
    wanted: np.ndarray,
) -> np.ndarray:
    """Do what `sample_rows` does, place by place, for rows that want ids and have lists."""
    sampled = np.full((len(keys), int(wanted.max())), -1, np.int32)
    have = np.zeros(len(keys), np.int64)
    last = np.full(len(keys), -1)

    def take(rows: np.ndarray) -> np.ndarray:
        """Take the ids at the current places. Returns the rows that need more."""
        ids = ids_at(rows, last[rows])
        is_excluded = (excluded[rows] == ids[:, None]).any(axis=1)
        is_repeated = (sampled[rows] == ids[:, None]).any(axis=1)
        fresh = ~(is_excluded | is_repeated)
        successful = rows[fresh]
        sampled[successful, have[successful]] = ids[fresh]
        have[successful] += 1
        return rows[have[rows] < wanted[rows]]

    drawing = np.flatnonzero(wanted < totals)
    for number in range(tries):
        if not drawing.size:
            break
        last[drawing] = _random_places(keys[drawing], np.array([number]), totals[drawing])
        drawing = take(drawing)
    waiting = np.flatnonzero(have < wanted)
    step = 0
    while waiting.size:
        step += 1
        last[waiting] = (last[waiting] + 1) % totals[waiting]
        waiting = take(waiting)
        waiting = waiting[totals[waiting] > step]
    return sampled


def distinct_ids(ids: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return row, id and count of each distinct id in each row, ascending.

    ids: int32 [rows, width], each row ascending.
    """
    width = ids.shape[1]
    starts = np.ones(ids.shape, bool)
    np.not_equal(ids[:, 1:], ids[:, :-1], out=starts[:, 1:])
    places = np.flatnonzero(starts)
    counts = np.diff(places, append=ids.size)
    distinct = ids.ravel()[places]
    known = distinct >= 0
    return places[known] // width, distinct[known], counts[known]


def table(rows: np.ndarray, values: np.ndarray, count: int, missing: int) -> np.ndarray:
    """Return values as a table with `count` rows, padded with `missing`. rows: ascending."""
    counts = np.bincount(rows, minlength=count)
    padded = np.full((count, int(counts.max(initial=0))), missing, values.dtype)
    padded[rows, np.arange(len(rows)) - (np.cumsum(counts) - counts)[rows]] = values
    return padded


def most_frequent_ids(ids: np.ndarray, count: int, without: np.ndarray) -> np.ndarray:
    """Return the `count` most frequent ids of each row: int32 [rows, count].

    Ties go to the smaller id.

    - ids: ascending in each row
    - without: ids to ignore, int32 [rows, any]
    """
    most = count + without.shape[1]
    scores = _scores(ids, most)
    if most < scores.shape[1]:
        scores = np.partition(scores, most, axis=1)[:, :most]
    best = (scores & 0xFFFFFFFF).astype(np.int32)
    for column in without.T:
        scores[best == column[:, None]] = PADDING
    scores.sort(axis=1)
    frequent = np.full((len(ids), count), -1, np.int32)
    scores = scores[:, :count]
    frequent[:, : scores.shape[1]] = np.where(scores == PADDING, -1, scores & 0xFFFFFFFF)
    return frequent


def _scores(ids: np.ndarray, most: int) -> np.ndarray:
    """Return a score for each id in each row: the more frequent the id, the smaller its score.

    The result is int64 [rows, any], with the id in the lower 32 bits, padded with PADDING. Each row
    has at least its `most` most frequent ids. In the first cycles most ids occur once in a row, and
    only the smallest of these are needed.
    """
    width = ids.shape[1]
    same = np.zeros((len(ids), width + 1), bool)  # whether an id equals the one before
    np.equal(ids[:, 1:], ids[:, :-1], out=same[:, 1:-1])
    same[:, 1:-1] &= ids[:, 1:] >= 0
    begins = np.flatnonzero(~same[:, :-1] & same[:, 1:])
    ends = np.flatnonzero(same[:, :-1] & ~same[:, 1:])
    rows = begins // width
    repeated = ids.ravel()[begins]
    scores = table(rows, (width - (ends - begins + 1)) << 32 | repeated, len(ids), PADDING)
    short = np.flatnonzero(np.bincount(rows, minlength=len(ids)) < most)
    if not short.size:
        return scores
    # Add the smallest ids that occur once.
    for first in (min(4 * most, width), width):
        once = (ids[short, :first] >= 0) & ~same[short, :first] & ~same[short, 1 : first + 1]
        if first == width or (once.sum(axis=1) >= most).all():
            break
    single = np.full((len(ids), once.shape[1]), PADDING)
    single[short] = np.where(once, (width - 1) << 32 | ids[short, :first].astype(np.int64), PADDING)
    return np.concatenate((scores, single), axis=1)


def pushed_left(ids: np.ndarray, width: int) -> np.ndarray:
    """Close the gaps (-1) in each row by moving its ids left. Returns int32 [rows, width]."""
    gaps = ids < 0
    torn = np.flatnonzero((gaps[:, :-1] & ~gaps[:, 1:]).any(axis=1))
    if torn.size:
        ids[torn] = np.take_along_axis(
            ids[torn], np.argsort(gaps[torn], axis=1, kind="stable"), axis=1
        )
    if ids.shape[1] < width:
        ids = np.pad(ids, ((0, 0), (0, width - ids.shape[1])), constant_values=-1)
    return ids[:, :width]
