"""Times a round's passes over a model on one core, and says which interval they allow."""

import functools
import statistics
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.codecs import changes
from healmpi.peer.member_thread import BYTES_IN_TICK
from healmpi.peer.protocol.averaging.sync_schedule import CORE_SHARE, LOOP_TIME_SHARE
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.round.planning import USUAL_AGE_STEPS
from healmpi.transport.clock import TICKS_IN_S

TIMED_VALUES = 2**25
"""So many exceed the caches. A larger model takes longer in proportion."""

REPETITIONS = 3

LOOP_FRAGMENT_S = 0.8e-3
BACKGROUND_FRAGMENT_S = 1e-3
"""The time of Python for each fragment, beside the passes, as on a Xeon with 2 GHz."""


class RoundCosts(NamedTuple):
    """The seconds of a round in `peer.step()`, and in the background."""

    loop_s: float
    background_s: float

    def interval(self, step_s: float) -> float:
        """The steps between averages on an unlimited link."""
        period_s = max(self.loop_s / LOOP_TIME_SHARE, self.background_s / CORE_SHARE)
        if period_s <= USUAL_AGE_STEPS * step_s:
            return 1
        return period_s / step_s


class _Fragment:
    """The arrays that a peer has of one fragment, and its passes over them."""

    def __init__(self, head: np.ndarray, codec: str, is_bfloat16: bool):
        self._codec = codec
        self._head = head.copy()
        self._error = np.zeros_like(head)
        self._model = np.roll(head, 1)
        if is_bfloat16:
            self._model = (self._model.view(np.uint32) >> 16).astype(changes.BFLOAT16)

    def read(self) -> None:
        self._values = self._model.copy()
        if self._values.dtype == changes.BFLOAT16:
            changes.norm_of_bfloat16(self._values)
        else:
            np.vdot(self._values, self._values)

    def pack(self) -> None:
        self._packed = changes.pack(self._codec, self._error, self._values, self._head)

    def add(self) -> None:
        changes.add_unpacked(self._codec, self._packed, self._error, self._error)

    def pack_sum(self) -> None:
        changes.pack(self._codec, self._error)

    def apply(self) -> None:
        head = np.empty_like(self._head)
        changes.add_unpacked(self._codec, self._packed, self._head, head)
        self._head = head

    def load(self) -> None:
        changes.rebase(self._model, self._values, self._head)


def measured_costs(parameters: int, peers: int, codec: str, is_bfloat16: bool) -> RoundCosts:
    """is_bfloat16: the model is in bfloat16."""
    changes.load_kernel()
    layout = Layout.of(parameters, 0, {})
    count = len(layout.fragments)
    head = np.random.default_rng(0).standard_normal(layout.longest, np.float32)
    timed = min(count, TIMED_VALUES // layout.longest)
    fragments = [_Fragment(head, codec, is_bfloat16) for _ in range(timed)]
    time_of = functools.partial(_mean_time, fragments)

    loop_s = LOOP_FRAGMENT_S + time_of(_Fragment.read)
    background_s = BACKGROUND_FRAGMENT_S + time_of(_Fragment.pack)
    # A hub adds the changes of all peers, but only for its part of the fragments.
    background_s += time_of(_Fragment.add) + time_of(_Fragment.pack_sum) / peers
    background_s += time_of(_Fragment.apply)
    loop_s += time_of(_Fragment.load)
    moved_bytes = 4 * (peers - 1) / peers * changes.packed_bytes(codec, layout.longest)
    background_s += moved_bytes / BYTES_IN_TICK / TICKS_IN_S
    return RoundCosts(count * loop_s, count * background_s)


def _mean_time(fragments: Sequence[_Fragment], work: Callable[[_Fragment], None]) -> float:
    times = []
    for _ in range(REPETITIONS):
        began_at = time.thread_time()
        for fragment in fragments:
            work(fragment)
        times.append(time.thread_time() - began_at)
    return statistics.median(times) / len(fragments)
