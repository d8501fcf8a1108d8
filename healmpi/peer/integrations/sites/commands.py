"""The first rank of a site changes the model of all, by orders that the other ranks carry out.

All ranks make the same calls of their Peer. In each call the first rank does the work,
with a SiteModel in the place of its BorrowedModel. The others carry out its orders, until
DONE or FAILED. An order is one broadcast of a few numbers, which data may follow.

Only the user's thread gives orders, except for WAIT. The member's thread never does.
"""

from __future__ import annotations

import contextlib
import enum
import json
import threading
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
from torch import nn

from healmpi.peer.integrations.sites.process_group import Ranks
from healmpi.peer.integrations.sites.replicas import Replicas
from healmpi.peer.protocol.schema import SchemaMismatch
from healmpi.peer.training.model.plain_names import PlainNames
from healmpi.settings import UsageError

if TYPE_CHECKING:
    from healmpi.peer.integrations.sites.shards import Shards

WAIT_PERIOD_S = 0.5
"""While the first rank waits for its team, it says so this often, or the group would time out."""

CALLS = ("Peer(...)", "step()", "global_model()", "close()")


class Kind(enum.IntEnum):
    DONE = 1
    FAILED = 2
    WAIT = 3
    READ = 4
    LOAD = 5
    LOAD_CARRIED = 6
    EASE_IN = 7


class Order(NamedTuple):
    """What the other ranks shall do.

    - call: where in CALLS the first rank is
    - has_stepped: it has called `after_step` since its last order
    - start, stop: the span of READ and LOAD
    - has_news: DONE is followed by a result, since that is not the last one again
    """

    kind: int
    call: int = 0
    has_stepped: int = False
    start: int = 0
    stop: int = 0
    exactly: int = False
    has_news: int = False


class Orders:
    """The orders among some ranks.

    - spread: the model, as soon as the ranks have agreed on it
    - has_stepped: see Order
    - has_lost_rank: an order has not reached all ranks, so the first has not begun its part
    """

    def __init__(self, ranks: Ranks):
        self.ranks = ranks
        self.spread: Replicas | Shards | None = None
        self.has_stepped = False
        self.has_lost_rank = False
        self._call = 0
        self._result = b"null"
        self._lock = threading.Lock()  # a WAIT must not come between an order and its data
        self._is_amid = False  # the others are not waiting for an order

    def together(self, call: str, work: Callable[[], Any], may_wait: bool = False) -> Any:
        """Only the first rank does the work. All get its result, as JSON has it, or its error."""
        self._call = CALLS.index(call)
        if self.ranks.is_first:
            self._give(work, may_wait)
        else:
            self._follow()
        return json.loads(self._result)

    # The first rank.

    def _give(self, work: Callable[[], Any], may_wait: bool) -> None:
        self._is_amid = False
        try:
            with self._saying_wait() if may_wait else contextlib.nullcontext():
                result = json.dumps(work()).encode()
        except Exception as error:
            # Within an order, a rank has died, or all have met the same error.
            if not self._is_amid:
                with self.order(Order(Kind.FAILED)):
                    self.ranks.broadcast_bytes(_report_of(error))
            raise
        has_news = result != self._result
        with self.order(Order(Kind.DONE, has_news=has_news)):
            if has_news:
                self._result = self.ranks.broadcast_bytes(result)

    @contextlib.contextmanager
    def order(self, order: Order) -> Iterator[None]:
        """Give an order. Inside, the first rank does its own part of it."""
        with self._lock:
            if self._is_amid:
                raise RuntimeError("a rank of process_group has ended, or does not answer")
            self._is_amid = True
            if order.kind != Kind.WAIT:
                order = order._replace(has_stepped=self.has_stepped)
                self.has_stepped = False
            try:
                self.ranks.broadcast(np.array(order._replace(call=self._call), np.int64))
            except RuntimeError:
                self.has_lost_rank = True
                raise
            yield
            self._is_amid = False

    @contextlib.contextmanager
    def _saying_wait(self) -> Iterator[None]:
        is_over = threading.Event()

        def repeat() -> None:
            with contextlib.suppress(RuntimeError):  # the next order of the user's thread raises
                while not is_over.wait(WAIT_PERIOD_S):
                    with self.order(Order(Kind.WAIT)):
                        pass

        thread = threading.Thread(target=repeat, name="healmpi.Peer site", daemon=True)
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()  # the group's timeout ends its broadcast

    # The other ranks.

    def _follow(self) -> None:
        while (order := self._next_order()).kind != Kind.DONE:
            if order.kind == Kind.FAILED:
                raise _error_of(self.ranks.broadcast_bytes(b""))
            if order.kind != Kind.WAIT:
                self._carry_out(order)
        if order.has_news:
            self._result = self.ranks.broadcast_bytes(b"")

    def _next_order(self) -> Order:
        numbers = np.zeros(len(Order._fields), np.int64)
        self.ranks.broadcast(numbers)
        order = Order(*numbers.tolist())
        if order.call != self._call:
            theirs = CALLS[order.call] if order.call in range(len(CALLS)) else "something else"
            raise UsageError(
                f"rank {self.ranks.rank} of process_group has called {CALLS[self._call]}, and "
                f"rank 0 {theirs}; all ranks must make the same calls of their Peer"
            )
        if order.has_stepped:
            assert self.spread is not None
            self.spread.after_step()
        return order

    def _carry_out(self, order: Order) -> None:
        spread = self.spread
        assert spread is not None
        span = order.start, order.stop
        if order.kind == Kind.READ:
            assert not isinstance(spread, Replicas)
            spread.read(span)
        elif order.kind == Kind.LOAD:
            spread.load(None, span, bool(order.exactly))
        elif order.kind == Kind.EASE_IN:
            spread.ease_in()
        else:
            _load_carried(spread, self.ranks.broadcast_bytes(b""))


class SiteModel:
    """On the first rank, what a BorrowedModel of the whole model would be. See there."""

    def __init__(self, spread: Replicas | Shards, orders: Orders):
        self._spread = spread
        self._orders = orders
        self.module: nn.Module = spread.module
        self.size = spread.size
        self.buffers = spread.buffers
        self.places = spread.places
        self.most_carried = spread.most_carried
        self.description = spread.description
        self.frozen_digests = spread.frozen_digests
        self.carried = spread.carried
        self.carried_digests = spread.carried_digests
        self.wants_pause = spread.wants_pause
        self.close = spread.close

    def names(self) -> PlainNames:
        spread = self._spread
        return spread.own.names() if isinstance(spread, Replicas) else PlainNames(self.module)

    def after_step(self) -> None:
        self._spread.after_step()
        self._orders.has_stepped = True

    def read(self, span: tuple[int, int] | None = None) -> np.ndarray:
        if isinstance(self._spread, Replicas):
            return self._spread.own.read(span)
        start, stop = span or (0, self.size)
        with self._orders.order(Order(Kind.READ, start=start, stop=stop)):
            vector = self._spread.read((start, stop))
        assert vector is not None
        return vector

    def load(self, vector: np.ndarray, exactly: bool = False, start: int = 0) -> np.ndarray:
        stop = start + len(vector)
        with self._orders.order(Order(Kind.LOAD, start=start, stop=stop, exactly=exactly)):
            stored = self._spread.load(vector, (start, stop), exactly)
        return self.read((start, stop)) if stored is None else stored

    def load_carried(self, data: bytes) -> None:
        with self._orders.order(Order(Kind.LOAD_CARRIED)):
            _load_carried(self._spread, self._orders.ranks.broadcast_bytes(data))

    def ease_in(self) -> None:
        with self._orders.order(Order(Kind.EASE_IN)):
            self._spread.ease_in()


def _load_carried(spread: Replicas | Shards, data: bytes) -> None:
    with contextlib.suppress(ValueError):  # the sender is faulty, and no rank has taken anything
        spread.load_carried(data)


def _report_of(error: Exception) -> bytes:
    report = {"is_usage": isinstance(error, UsageError), "kind": type(error).__name__}
    if isinstance(error, SchemaMismatch):
        report["descriptions"] = [error.ours, error.theirs]
    return json.dumps(report | {"text": str(error)}).encode()


def _error_of(data: bytes) -> Exception:
    report = json.loads(data)
    if "descriptions" in report:
        return SchemaMismatch(report["text"]).between(*report["descriptions"])
    if report["is_usage"]:
        return UsageError(report["text"])
    return RuntimeError(f"rank 0 of process_group has failed: {report['kind']}: {report['text']}")
