"""Gathers a sharded model when no further step comes, as after an exception.

The ranks may then be anywhere, also in a collective that never ends. So their shards travel through
the store of the process group. A rank puts its shard there when it ends, or when the first one
asks. The keys have the count of steps, so shards of different steps are never mixed.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

import numpy as np

from healmpi.peer.integrations.sites.process_group import Ranks
from healmpi.peer.training.model.trained_weights import TrainedWeights
from healmpi.settings import UsageError

if TYPE_CHECKING:
    from healmpi.peer.integrations.sites.shards import Shards

PIECE_VALUES = 2**20
"""The values under one key. torch's store takes at most 8 MB at a time."""

REQUEST_POLL_S = 1.0
"""Time between two checks whether the first rank has requested the shards."""

PIECE_TIMEOUT_S = 8.0
"""Longest wait for each next piece."""

PIECE_POLL_S = 0.01


class ShardPublisher:
    """Puts the shard of a rank other than the first into the store, under keys with `prefix`."""

    def __init__(self, shards: Shards, ranks: Ranks, prefix: str):
        self._shards = shards
        self._ranks = ranks
        self._prefix = prefix
        self._trained = TrainedWeights(shards.own)
        self._steps = 0  # those that this rank has finished
        self._published_steps = 0
        self._publishing = threading.Lock()
        self._is_closed = threading.Event()
        self._thread = threading.Thread(target=self._listen, name="healmpi.Peer shard", daemon=True)
        self._thread.start()

    @contextlib.contextmanager
    def stepping(self) -> Iterator[None]:
        """Surrounds this rank's part in `peer.step()`."""
        self._trained.note_step()
        try:
            yield
        except BaseException:
            self._is_closed.set()  # it may have loaded half of an average
            raise
        self._trained.accept()
        self._steps += 1

    def _listen(self) -> None:
        with contextlib.suppress(RuntimeError):  # the store has ended
            while not self._is_closed.wait(REQUEST_POLL_S):
                if self._ranks.store.check([_request_key(self._prefix, self._steps)]):
                    self.publish()

    def publish(self) -> None:
        """Put the shard into the store. If that fails, the first rank reports the lost steps."""
        with self._publishing, contextlib.suppress(RuntimeError, UsageError):
            steps = self._steps
            if steps == self._published_steps or self._is_closed.is_set():
                return
            own = self._shards.own
            for start in range(0, own.size, PIECE_VALUES):
                was_trained = self._trained.are_present()
                piece = own.read((start, min(own.size, start + PIECE_VALUES)))
                if not (was_trained and self._trained.are_present()):
                    return
                key = _piece_key(self._prefix, steps, self._ranks.rank, start)
                self._ranks.store.set(key, piece.tobytes())
            self._published_steps = steps

    def close(self) -> None:
        self._is_closed.set()
        self._thread.join(PIECE_TIMEOUT_S)


def gather(shards: Shards, ranks: Ranks, prefix: str, steps: int) -> np.ndarray | None:
    """On the first rank, the whole model after so many steps; None if a shard is missing."""
    whole = 0, shards.size
    vector = np.empty(shards.size, np.float32)
    own_part = shards.own.read()
    try:
        ranks.store.set(_request_key(prefix, steps), b"")
        for sender in shards.senders():
            _, size = shards.layouts[sender].own_span(whole)
            part = np.empty(size, np.float32)
            for start in range(0, size, PIECE_VALUES):
                key = _piece_key(prefix, steps, sender, start)
                part[start : start + PIECE_VALUES] = _take(ranks, key)
            shards.layouts[sender].put(part, vector, 0)
    except RuntimeError, TimeoutError:
        return None
    shards.layouts[0].put(own_part, vector, 0)  # last, since its buffers count
    vector.flags.writeable = False
    return vector


def _take(ranks: Ranks, key: str) -> np.ndarray:
    """Pop a piece from the store.

    It polls, since the store's own wait would block all its other users in this process.
    """
    deadline = time.monotonic() + PIECE_TIMEOUT_S
    while not ranks.store.check([key]):
        if time.monotonic() >= deadline:
            raise TimeoutError
        time.sleep(PIECE_POLL_S)
    piece = np.frombuffer(ranks.store.get(key), np.float32)
    ranks.store.delete_key(key)
    return piece


def _request_key(prefix: str, steps: int) -> str:
    return f"{prefix}/{steps}/wanted"


def _piece_key(prefix: str, steps: int, rank: int, start: int) -> str:
    return f"{prefix}/{steps}/{rank}/{start}"
