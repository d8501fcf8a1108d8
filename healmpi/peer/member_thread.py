"""The background thread of a peer or hub: it drives a member with the real clocks and transport."""

import random
import threading
import time

import numpy as np

from healmpi.algorithms.codecs.changes import allow_threads
from healmpi.peer.checkpoint.writer import CheckpointWriter
from healmpi.peer.event_log import EventLog
from healmpi.peer.idle_cores import IdleCores
from healmpi.peer.protocol.environment import Environment, MemberTransport
from healmpi.peer.protocol.membership.member import Member
from healmpi.peer.shared_state import SharedState
from healmpi.peer.transport.interface import BlockingTransport
from healmpi.transport.clock import TICKS_IN_S

NS_IN_TICK = 10**9 // TICKS_IN_S

BYTES_IN_TICK = 300
"""How much the transport copies and encrypts in a tick. Its own thread cannot be timed."""


def real_environment(
    transport: MemberTransport,
    writer: CheckpointWriter | None = None,
    event_log: EventLog | None = None,
) -> Environment:
    """The clocks and the randomness of the operating system."""
    return Environment(
        transport=transport,
        shared=SharedState(),
        rng=random.SystemRandom(),
        wall_ticks=lambda: time.time_ns() // NS_IN_TICK,
        cpu_ticks=lambda moved: time.thread_time_ns() // NS_IN_TICK + moved // BYTES_IN_TICK,
        writer=writer,
        event_log=event_log,
    )


class MemberThread:
    """Runs a member until it is stopped, and then closes its transport.

    Any thread may call the public methods. An error of the member is left in `shared.failure`.
    """

    def __init__(self, member: Member, transport: BlockingTransport):
        self._member = member
        self._transport = transport
        self.shared = member.shared
        self._begun_ns = time.monotonic_ns()
        self._idle_cores = IdleCores()
        self._must_stop = False
        self._has_stopped = threading.Event()  # an exception in Thread.join can spoil later ones
        self._lock = threading.Lock()  # nobody wakes a transport that is closed
        self._thread = threading.Thread(target=self._run, name="healmpi.Peer", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Leave the team. The thread waits only for the transport and the disk, with deadlines."""
        self.wake(stops=True)
        self._has_stopped.wait()
        self._thread.join()

    def save_soon(self) -> None:
        if writer := self._member.environment.writer:
            writer.hurry()

    def wake(self, stops: bool = False) -> None:
        """Make the member look at the shared state."""
        with self._lock:
            if not self._must_stop:
                self._must_stop = stops
                self._transport.wake()

    def _run(self) -> None:
        try:
            with np.errstate(over="ignore", invalid="ignore"):  # averages reject such models
                self._drive()
        except Exception as error:  # the user's thread raises it
            self.shared.failure = error
        finally:
            allow_threads(1)
            self.wake(stops=True)
            self.shared.has_joined.set()
            self.shared.has_ended.set()
            try:
                self._transport.close()
            finally:
                self._has_stopped.set()

    def _drive(self) -> None:
        member = self._member
        try:
            while not self._must_stop:
                self._tick_and_wait()
            member.request_stop()
            while not member.may_leave():
                self._tick_and_wait()
            member.leave()
        finally:
            member.close()

    def _tick_and_wait(self) -> None:
        allow_threads(1 + int(self._idle_cores.count()))
        wake = self._member.tick(self._now())
        self._transport.wait((wake - self._now()) / TICKS_IN_S)

    def _now(self) -> int:
        return (time.monotonic_ns() - self._begun_ns) // NS_IN_TICK
