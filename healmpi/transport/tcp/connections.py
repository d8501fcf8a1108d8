"""The links of one rank of `--hosts` to all others, and which of those ranks are gone.

A rank is dropped for good when its connection is lost, so no message to a live rank is ever missing.
If its port is closed, its process has ended. Otherwise it is silent: frozen or cut off. A silent
rank may still be running, and must not write results too. So after a silence only the larger side
continues, and the ranks of the other side end themselves.

A rank that drops another tells all others, which drop it too and say so. Once all have, the dropped
rank counts for no side any more. So hosts can fall silent one after another.
"""

import contextlib
import struct
import threading
import time
from collections import defaultdict, deque
from collections.abc import Collection, Sequence
from typing import Any

from healmpi.transport.connection_state import State
from healmpi.transport.tcp.address import Address
from healmpi.transport.tcp.links import Links
from healmpi.transport.tcp.probe import Probe

HEADER = struct.Struct("<iii")
"""Precedes a message: its sender, the number of its channel, and its tag."""

LEFT, ENDED, SILENT = -1, -2, -3
"""Why a rank is gone. A message with one of these in place of the channel has that rank as its tag.

- LEFT: it has finished its command
- ENDED: its process has ended, as it does when it is killed
- SILENT: it may still be running
"""

HELLO, CONFIRM, CONFIRMED = -4, -5, -6
"""In place of the channel: the first message on a link, a request for an answer, and that answer."""

AT_A_TIME = 256
"""Maximum number of messages that one poll reads."""

WATCH_S = 0.005
"""Time between two looks at the state of the links."""

DOUBT_S = 0.5
"""How long the port of a lost rank has to turn out closed, before that rank counts as silent."""


class CutOff(ConnectionError):
    """This rank must end, because the others continue without it."""


class _Pulse:
    """Notices that this process was frozen, so that the others may have given up on it.

    Their ports may then be closed because they have finished the run, not because they have died.
    """

    def __init__(self, silent_s: float):
        self._silent_s, self._ended = silent_s, threading.Event()
        self._beat, self._doubt_until = self._now(), 0.0
        self._thread = threading.Thread(target=self._run, name="pulse", daemon=True)
        self._thread.start()

    @staticmethod
    def _now() -> float:
        return time.clock_gettime(time.CLOCK_BOOTTIME)  # it goes on while the host is suspended

    def _run(self) -> None:
        while not self._ended.wait(self._silent_s / 8):
            if (now := self._now()) - self._beat > self._silent_s:
                self._doubt_until = now + self._silent_s
            self._beat = now

    def has_paused(self) -> bool:
        """Whether a pause that is as long as the timeout has ended a short time ago."""
        now = self._now()
        return now - self._beat > self._silent_s or now < self._doubt_until

    def stop(self) -> None:
        self._ended.set()
        self._thread.join()


class Connections:
    """The connections of one rank to all others. Its methods raise CutOff.

    - places: the address of each rank
    - members: the ranks that take part; the others are dead from the start
    - silent_s: time of silence after which the links end a connection

    - greetings: rank -> what it has said first
    - arrived: (channel, tag) -> senders and messages
    """

    def __init__(
        self,
        links: Links,
        rank: int,
        places: Sequence[Address],
        members: Collection[int],
        silent_s: float,
    ):
        self.rank, self.size, self._silent_s = rank, len(places), silent_s
        self._links, self._places = links, places
        self._peers = {*members} - {rank}
        self.dead = {*range(self.size)} - {*members}
        self.greetings: dict[int, bytes] = {}
        self.arrived: defaultdict[tuple[int, int], deque[tuple[int, Any]]] = defaultdict(deque)
        self._up: set[int] = set()  # ranks whose connection has come up, and was not lost
        self._left: set[int] = set()
        self._silent: set[int] = set()  # those that count for the other side
        self._dropped_by: defaultdict[int, set[int]] = defaultdict(set)
        self._lost: dict[int, tuple[Probe, float]] = {}  # rank -> its port, and the end of doubt
        self._unconfirmed: set[int] = set()
        self._watched_at, self._why_cut_off = 0.0, ""
        self._is_running, self._pulse = False, _Pulse(silent_s)

    # The start.

    def greet(self, greeting: bytes) -> None:
        """Connect to all ranks. Call it again and again, until none is `missing`."""
        for rank in self._peers:
            self._post(rank, HELLO, 0, greeting)

    def missing(self) -> list[int]:
        """The ranks with which this one is not yet connected both ways."""
        return sorted(self._peers - (self._up & self.greetings.keys()))

    def begin(self) -> None:
        """From now on, a rank whose connection is lost is gone."""
        self._is_running = True

    # Messages.

    def send(self, rank: int, channel: int, tag: int, data: bytes = b"") -> None:
        """Queue a message. Dead ranks get nothing."""
        if rank in self._peers and rank not in self._lost:
            self._post(rank, channel, tag, data)

    def _post(self, rank: int, channel: int, tag: int, data: bytes = b"") -> None:
        self._links.send(self._places[rank], HEADER.pack(self.rank, channel, tag) + data)

    def wait(self, seconds: float) -> None:
        """Sleep for at most this time, or until something arrives."""
        # The links would round up to milliseconds.
        if seconds < 0.001:
            time.sleep(max(0.0, seconds))
        else:
            self._links.wait(seconds - 0.000999)

    def poll(self) -> None:
        """Read what has arrived, and drop the ranks that are gone."""
        if self._why_cut_off:
            raise CutOff(self._why_cut_off)  # again, in case that a caller has caught it
        for _ in range(AT_A_TIME):
            if (message := self._links.receive()) is None:
                return self._watch()  # only now, since a rank's last words count
            if len(message) >= HEADER.size:
                sender, channel, tag = HEADER.unpack_from(message)
                self._take(sender, channel, tag, message[HEADER.size :])

    def _take(self, sender: int, channel: int, tag: int, data: memoryview) -> None:
        if channel == HELLO and sender in self._peers:
            self.greetings[sender] = bytes(data)
        elif channel == CONFIRMED:
            self._unconfirmed.discard(sender)
        elif sender not in self._peers:
            return
        elif channel >= 0:
            self.arrived[channel, tag].append((sender, bytearray(data)))
        elif channel == CONFIRM:
            self.send(sender, CONFIRMED, 0)
        elif channel == LEFT:
            self.send(sender, CONFIRMED, 0)
            self._drop(sender, LEFT)
        elif channel in (ENDED, SILENT) and tag == self.rank:
            self._end("the other ranks have lost contact with this one and continue without it")
        elif channel in (ENDED, SILENT) and 0 <= tag < self.size:
            self._dropped_by[tag].add(sender)
            self._drop(tag, channel)

    def flush(self) -> None:
        """Wait until the others have all that was sent to them, at most as long as a silence."""
        self._ask(CONFIRM)

    def _ask(self, request: int) -> None:
        self._unconfirmed = self._peers - self._lost.keys()
        for rank in self._unconfirmed:
            self.send(rank, request, self.rank)
        deadline = time.monotonic() + self._silent_s
        while self._unconfirmed and time.monotonic() < deadline:
            self.wait(WATCH_S)
            self.poll()

    # Ranks that are gone.

    def _watch(self) -> None:
        if (now := time.monotonic()) < self._watched_at + WATCH_S:
            return
        self._watched_at = now
        for place, state in self._links.changes():
            assert not isinstance(place, str), "all ranks listen"
            rank = self._places.index(place)
            if state is State.UP:
                self._up.add(rank)
            elif state is State.REFUSED and not self._is_running:
                self._up.discard(rank)
                self._links.forget(place)  # it may have the key at the next greeting
            elif rank in self._up:
                self._up.remove(rank)
                self._unconfirmed.discard(rank)
                if self._is_running:
                    self._links.forget(place)  # a new connection would skip messages
                    if rank in self._peers:
                        self._lost[rank] = Probe(place), now + DOUBT_S
        for rank, (probe, deadline) in [*self._lost.items()]:
            if probe.poll().is_closed and not self._pulse.has_paused():
                self._drop(rank, ENDED)
            elif now > deadline:
                self._drop(rank, SILENT)

    def _drop(self, rank: int, why: int) -> None:
        """Give up a rank for good, and tell all ranks, including that one."""
        if rank in self._peers:
            self._peers.remove(rank)
            self.dead.add(rank)
            if rank in self._lost:
                self._lost.pop(rank)[0].close()
            if why == LEFT:
                self._left.add(rank)
                return
            self._unconfirmed.discard(rank)
            if why == SILENT:
                self._silent.add(rank)
                self._check_sides()
                self._post(rank, why, rank)
            for other in self._peers:
                self.send(other, why, rank)
        if self._peers:
            self._silent -= {one for one in self._silent if self._peers <= self._dropped_by[one]}

    def _check_sides(self) -> None:
        """The larger side continues. Of two equal sides, the one with the lowest rank does."""
        here, there = {self.rank, *self._peers, *self._left}, self._silent
        if (len(there), -min(there)) > (len(here), -min(here)):
            self._end(
                f"{len(there)} of the {len(here) + len(there)} ranks are silent, and this side has "
                f"only {len(here)}. The silent ones may be continuing the run, so this rank ends"
            )

    def _end(self, why: str) -> None:
        self._why_cut_off = why
        raise CutOff(why)

    def close(self) -> None:
        """Tell the others that this rank ends, and wait until they have read everything."""
        with contextlib.suppress(CutOff):
            if self._is_running and not self._why_cut_off:
                self._ask(LEFT)
        for probe, _ in self._lost.values():
            probe.close()
        for rank in range(self.size):
            if rank not in self._up:
                self._links.forget(self._places[rank])
        self._pulse.stop()
        self._links.close(DOUBT_S)
