"""A hub: it adds the clients' changes to one slice of the global model, and takes the outer step.

It answers when all clients have sent, or a short while after half of them have. So neither a slow
link nor a lost message holds up a round. Changes come with their shares in them, so a late one
counts in the next version with the same weight.

A new hub first *settles*: clients tell it their versions, and it fetches a newer one than its own.
So does a hub that others have taken for dead.
"""

from typing import Any, ClassVar, NamedTuple

import numpy as np

from healmpi.algorithms.averaging import Average, is_finite
from healmpi.algorithms.heal_fast import notes
from healmpi.algorithms.heal_fast.client import GlobalCopy
from healmpi.algorithms.heal_fast.marks import Marks, ids_of
from healmpi.algorithms.heal_fast.momentum import coast_after, move_of
from healmpi.algorithms.heal_fast.moves import Moves
from healmpi.algorithms.heal_fast.notes import Label, Receipt, State
from healmpi.algorithms.heal_fast.piecewise import Span
from healmpi.algorithms.heal_fast.slice_codec import SliceCodec
from healmpi.node import NEVER
from healmpi.state import Stateful

FEWEST_REMEMBERED = 64
"""Under true churn a hub forgets the marks of former clients, but keeps at least so many."""

SETTLING_HOPS = 2
"""A new hub waits for its roster to reach the clients, and for their versions to come back."""


class Waits(NamedTuple):
    """In ticks.

    - hop: for a small message
    - grace: after half of the messages of a round, for the others
    - patience: for half of them
    """

    hop: int
    grace: int
    patience: int


class Answer(NamedTuple):
    """A version for a client. refused, is_average, is_move: see notes.py."""

    client: int
    receipt: tuple[int, ...]
    vector: np.ndarray
    refused: int
    is_average: bool
    is_move: bool = False


class Hub(Stateful):
    """The slice that a node serves, if any.

    - nodes: the number of nodes in the run
    - span: None if the node is no hub
    """

    unsaved: ClassVar[frozenset[str]] = frozenset(("_nodes", "_mark_ids"))
    not_owned: ClassVar[frozenset[str]] = unsaved

    # Without a codec, a checkpoint has nothing about codecs.
    _codec: SliceCodec | None = None
    _moves: Moves | None = None

    def __init__(
        self,
        node: int,
        nodes: int,
        settings: Any,
        average: Average,
        codec: SliceCodec | None = None,
    ):
        self._node = node
        self._nodes = nodes
        self._settings = settings
        self._average = average
        if codec is not None:
            self._codec = codec
            if settings.exact_copies:
                self._moves = Moves(codec)
        self.resign()

    def resign(self) -> None:
        """Serve no slice."""
        self.span: Span | None = None
        self._values = np.zeros(0, np.float32)
        self._trained = 0  # number of its values before the buffers
        self._coast: np.ndarray | None = None
        self._version = notes.FIRST_VERSION
        self._newest = notes.FIRST_VERSION  # the latest version that it knows of
        self._behind = 0  # see State
        self._wanted: dict[int, tuple[int, ...]] = {}  # client -> the State that it is asked for
        self._pass = 0, 0  # parts and clients of the receipt
        self._marks: dict[int, Marks] = {}  # by client; the one that has sent last is last
        self._mark_ids: tuple[int, ...] | None = None  # None: not made since they have changed
        self._represented = 0  # how many of the last of them the values stand for
        self._parts: dict[int, list[tuple[int, np.ndarray]]] = {}  # client -> numbers and vectors
        self._refused: dict[int, int] = {}
        self._owed: dict[int, int] = {}  # client -> how many answers it still gets
        self._supplied: dict[int, int] = {}  # client -> when it was sent this version
        self._requests: dict[int, int] = {}  # while it settles: client -> the rank of its copy
        self._answers_at = self._settles_at = NEVER
        if self._moves is not None:
            self._moves.begin((0, 0))

    @property
    def wake(self) -> int:
        """When `answers` must be called."""
        return self._answers_at if self._settles_at == NEVER else self._settles_at

    # A new slice.

    def serve(self, tick: int, span: Span, known: GlobalCopy, waits: Waits) -> None:
        """Take over a slice, with the node's copy of the global model."""
        self.resign()
        self.span = span
        start, stop = span
        self._trained = max(0, min(stop, known.trained) - start)
        if self._moves is not None:
            self._moves.begin(span)
        if known.coast is not None:
            self._coast = known.coast[start : start + self._trained].copy()
        self._begin_with(known.receipt(span), known.dealt[start:stop], known.state_of(span).behind)
        self._settles_at = tick + SETTLING_HOPS * waits.hop
        self._requests = {self._node: State(notes.LACKING).rank}

    def _begin_with(self, receipt: Receipt, vector: np.ndarray, behind: int) -> None:
        self._values = vector
        self._behind = behind
        self._version = receipt.version
        self._newest = max(self._newest, receipt.version)
        self._pass = 0, 0
        self._marks = receipt.all_marks()
        self._mark_ids = None
        self._represented = receipt.clients

    @property
    def _state(self) -> State:
        return State(self._version, self._behind)

    def fetches(self, tick: int, client: int, state: State, waits: Waits) -> tuple[int, ...] | None:
        """The ids of a FETCH for a client's copy; None if the hub does not need it."""
        best = max([self._state.rank, *(State(*wanted).rank for wanted in self._wanted.values())])
        if state.rank <= best:
            return None
        assert self.span is not None
        self._wanted[client] = tuple(state)
        self._newest = max(self._newest, state.version)
        self._requests[self._node] = State(notes.LACKING).rank
        self._settles_at = tick + waits.patience
        return *self.span, *self._state

    def fetched(
        self, tick: int, client: int, receipt: Receipt, vector: np.ndarray, waits: Waits
    ) -> None:
        if client not in self._wanted:
            return
        state = State(*self._wanted.pop(client))
        if state.rank > self._state.rank and is_finite(vector):
            self._begin_with(receipt, vector, state.behind)
        if not self._wanted:
            self._settles_at = tick + waits.hop

    # Clients.

    def owe(self, client: int, answers: int) -> None:
        """Send a client so many of the next versions; more, if it can follow their moves."""
        if self._moves is not None:
            answers = max(answers, self._moves.owed_to(client, self._version))
        self._owed[client] = answers

    def requested(self, tick: int, client: int, state: State, waits: Waits) -> list[Answer]:
        """Send a client this version unless it has it."""
        if self._moves is not None:
            held = notes.LACKING if state.behind else state.version
            self._moves.told(client, held, self._version)
        if self._settles_at != NEVER:
            self._requests.setdefault(client, state.rank)
            return []
        is_under_way = tick < self._supplied.get(client, -NEVER) + waits.patience
        if state == self._state or is_under_way:
            return []
        return self._supply(tick, [client], is_average=False)

    def unpack_for(self, tick: int, client: int, version: int) -> list[Answer]:
        """Send float32 to a client that cannot follow the move to a version. It awaits them."""
        if self._moves is None or self._moves.is_mended(client, version):
            return []
        self._moves.told(client, notes.LACKING, self._version)
        if self._settles_at != NEVER:
            self._requests[client] = State(notes.LACKING).rank
            return []
        return self._supply(tick, [client], is_average=True)

    def collect(self, client: int, number: int, vector: np.ndarray) -> bool:
        """Keep a SLICE. Returns false if it is meant for another roster."""
        label = Label.of(number)
        if self.span is None or label.place != notes.place_of(self.span):
            return False
        start, stop = self.span
        if self._trained < stop - start and not label.is_whole:
            stop += 1  # the share, which travels like a further buffer
        part: np.ndarray | None = vector
        if self._codec is not None and client != self._node and not label.is_whole:
            part = self._codec.unpacked(vector, (start, stop))
        if part is None or len(part) != stop - start:
            return False
        self._parts.setdefault(client, []).append((number, part))
        return True

    def expect(self, tick: int, clients: int, waits: Waits) -> None:
        """Answer `grace` after half of the clients, or `patience` after the first one."""
        senders = len(self._parts)
        if not senders:
            return
        if senders >= clients:
            wait = 0
        elif 2 * senders >= clients:
            wait = waits.grace
        else:
            wait = waits.patience
        self._answers_at = min(self._answers_at, tick + wait)

    def answers(self, tick: int, clients: int, first: int) -> list[Answer]:
        """What is due at `wake`. first: selects the client that is served first."""
        answers = []
        if self._settles_at <= tick:
            self._settles_at = NEVER
            if self._wanted or self._version < self._newest:  # clients take no older version
                self._count_version()
            self._wanted = {}
            behind = [node for node, rank in self._requests.items() if rank != self._state.rank]
            answers = self._supply(tick, behind, is_average=False)
            self._requests = {}
        if self._answers_at > tick:
            return answers
        self._answers_at = NEVER
        senders = sorted(self._parts)
        is_new = self._add_parts(clients)
        targets = sorted(self._owed) if is_new else senders
        if is_new:
            self._owed = {client: owed - 1 for client, owed in self._owed.items() if owed > 1}
            self._supplied = {}
        first %= len(targets)
        return answers + self._supply(tick, targets[first:] + targets[:first], is_average=True)

    def _supply(self, tick: int, targets: list[int], is_average: bool) -> list[Answer]:
        assert self.span is not None
        if not targets:
            return []
        if self._mark_ids is None:
            self._mark_ids = ids_of(self._marks)
        receipt = Receipt(*self.span, self._version, *self._pass, self._mark_ids).as_ids()
        rounded = self._rounded_values(self.span)
        answers = []
        for client in targets:
            refused = self._refused.get(client, 0)
            move = None if client == self._node else rounded
            if self._moves is not None and client != self._node:
                move = self._moves.payload_for(client, self._version)
            vector = self._values if move is None else move
            answers.append(Answer(client, receipt, vector, refused, is_average, move is not None))
            self._supplied[client] = tick
        return answers

    def _rounded_values(self, span: Span) -> np.ndarray | None:
        """What clients get in place of a move, without `exact_copies`."""
        if self._codec is None or self._moves is not None:
            return None
        packed = self._codec.pack_with_buffers(self._values, span)
        packed.flags.writeable = False
        return packed

    # The next version.

    def _add_parts(self, clients: int) -> bool:
        """Returns whether any part was new."""
        changes: list[np.ndarray] = []
        models: list[np.ndarray] = []
        represented = set([*reversed(self._marks)][: self._represented])
        merging: set[int] = set()
        for client, parts in sorted(self._parts.items()):
            is_whole, vector = self._accepted(client, parts)
            if vector is None:
                continue
            if is_whole:
                models.append(vector)
                merging.add(client)
            else:
                changes.append(vector)
                represented.add(client)
        self._parts = {}
        if not changes and not models:
            return False
        clients = max(clients, len(changes) + len(models))
        merged = self._with_models(models, len((represented or {self._node}) - merging))
        self._represented = min(clients, len(represented | merging))
        values, counted = self._with_changes(merged, changes, clients)
        if is_finite(values):
            values.flags.writeable = False
            self._values = values
        parts_in_pass = 0 if models else counted
        self._pass = parts_in_pass, clients
        self._count_version()
        if self._moves is not None:
            is_moved = values is self._values and not models
            self._moves.conclude(self._version, values, is_moved)
        self._forget_former_clients(clients)
        self._mark_ids = None
        return True

    def _count_version(self) -> None:
        self._version = self._newest = min(notes.LAST_VERSION, self._newest + 1)
        self._behind = 0

    def _accepted(
        self, client: int, parts: list[tuple[int, np.ndarray]]
    ) -> tuple[bool, np.ndarray | None]:
        """The sum of those parts that continue the client's marks, and whether it is a model."""
        assert self.span is not None
        total: np.ndarray | None = None
        is_whole = False
        for number, vector in sorted(parts, key=lambda part: part[0]):
            label = Label.of(number)
            marks = self._marks.get(client, ((*self.span, 0),))
            # A weighted change cannot be added to a model, so the client sends it again.
            if is_whole or notes.checksum(marks) != label.follows:
                self._refused[client] = label.change
                continue
            self._marks.pop(client, None)
            self._marks[client] = ((*self.span, label.change),)
            is_whole = label.is_whole
            if total is not None and not is_whole:
                vector = vector.copy()
                vector[: self._trained] += total[: self._trained]
            total = vector
        return is_whole, total

    def _with_models(self, models: list[np.ndarray], others: int) -> np.ndarray:
        """The mean of the values and the models of clients. others: for how many the values stand."""
        mean, places = self._average.sift(models)
        if mean is None:
            return self._values
        return _towards(self._values, mean, len(places) / (others + len(places)))

    def _with_changes(
        self, old: np.ndarray, changes: list[np.ndarray], clients: int
    ) -> tuple[np.ndarray, int]:
        """The values after these changes, and how many of them the average has accepted."""
        mean, places = self._average.sift(changes)
        if mean is None:
            return old, 0
        trained = self._trained
        passes = len(places) / clients
        values = np.empty_like(old)
        move = np.multiply(mean[:trained], np.float32(len(places)), out=values[:trained])
        if self._coast is not None:
            move = move_of(self._settings, move, self._coast, passes)
        if self._moves is not None:
            move = self._moves.rounded(move)
        if self._coast is not None:  # from the rounded move, as in all other nodes
            self._coast = coast_after(self._settings, move, self._coast, passes)
        np.add(old[:trained], move, out=values[:trained])
        if trained < len(old):
            values[trained:] = _buffers_after(old[trained:], mean[trained:], len(places))
        return values, len(places)

    def _forget_former_clients(self, clients: int) -> None:
        # A new leader may know only a few of the nodes that live.
        remembered = max(FEWEST_REMEMBERED, 2 * clients, self._nodes)
        for client in list(self._marks)[:-remembered]:
            del self._marks[client]
            self._refused.pop(client, None)
            if self._moves is not None:
                self._moves.forget(client)


def _buffers_after(old: np.ndarray, mean: np.ndarray, senders: int) -> np.ndarray:
    """Move buffers towards the senders' weighted mean, by the sum of their shares.

    A sum of differences could make a variance negative.

    mean: of the buffers times the share, and then of the share
    """
    share = float(mean[-1])
    if share <= 0:  # attackers have altered it
        return old
    return _towards(old, mean[:-1] / share, min(1.0, senders * share))


def _towards(values: np.ndarray, target: np.ndarray, fraction: float) -> np.ndarray:
    return target if fraction == 1 else values + np.float32(fraction) * (target - values)
