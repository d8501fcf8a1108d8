"""Tracks which ranks are alive, and exchanges values among them without collective operations.

So no rank waits for a dead one. A `Channel` carries the messages, over MPI (mpi/channel.py) or over
TCP (tcp/job.py). Once it has reported a death, nothing is sent to that rank and nothing is expected
from it.

All ranks call `allgather` in the same order. After a failure the ranks stop what they are doing and
meet in `settle`. It restarts the numbering of the calls, so messages of earlier calls are ignored.
"""

from collections.abc import Callable
from typing import Any

from healmpi.transport.backoff import Backoff
from healmpi.transport.interface import Channel, nothing

MESSAGE, WORD, PING, FIRST, ROUNDS, SETTLES = 0, 1, 2, 3, 16_000, 8_000
"""The tags on a channel.

- MESSAGE: a message between nodes
- WORD: an announcement, which is the cycle after which all ranks pause, or FAILURE
- PING: measurement of a round trip
- FIRST: first of ROUNDS tags for `allgather`, which are followed by SETTLES tags for `settle`
"""

IN_A_ROW = 64
"""Maximum number of calls of `allgather` between two calls of `settle`; a few are usual."""

FAILURE = -(2**62)
"""Announced in place of a cycle number if the sender has failed."""


class Membership:
    """The communication of one rank with all others.

    timeout_s: maximum wait for other ranks

    - dead: ranks that have died
    - stopped: whether a rank has failed
    - pause: cycle at whose end all ranks meet; None if none is planned
    """

    def __init__(self, channel: Channel, timeout_s: float):
        self.channel, self._timeout_s = channel, timeout_s
        self.rank, self.size, self.dead = channel.rank, channel.size, channel.dead
        self._settled, self._round, self._stopped_in = 0, 0, -1
        self.pause: int | None = None

    @property
    def first(self) -> int:
        """The lowest live rank."""
        return next(rank for rank in range(self.size) if rank not in self.dead)

    def others(self) -> list[int]:
        """The other live ranks."""
        return [rank for rank in range(self.size) if rank != self.rank and rank not in self.dead]

    # Announcements, for which no rank waits.

    @property
    def stopped(self) -> bool:
        return self._stopped_in >= 0

    def stop(self) -> None:
        """Announce that this rank has failed."""
        if not self.stopped:
            self._announce(FAILURE)

    def announce_pause(self, cycle: int) -> None:
        """Announce that all ranks pause at the end of this cycle."""
        self._announce(cycle)

    def _announce(self, word: int) -> None:
        self._apply(word)
        for rank in self.others():
            self.channel.send(rank, WORD, word.to_bytes(8, "little", signed=True))

    def receive_announcements(self) -> None:
        """Receive the announcements that have arrived, and continue open sends."""
        while (found := self.channel.receive(WORD)) is not None:
            self._apply(int.from_bytes(found[1], "little", signed=True))
        self.channel.is_sending()

    def _apply(self, word: int) -> None:
        if word != FAILURE:
            # If several ranks ask for a pause, the earliest one counts.
            self.pause = word if self.pause is None else min(self.pause, word)
        elif not self.stopped:
            self._stopped_in = self._settled

    # Exchanges among all ranks. `meanwhile` is called repeatedly while this rank waits, and returns
    # whether it has done anything. They raise StepTimeout.

    def allgather(self, value: Any, meanwhile: Callable[[], Any] = nothing) -> list[Any]:
        """The values of all live ranks, in rank order."""
        return [one for _, one in sorted(self.exchange_values(value, meanwhile).items())]

    def exchange_values(self, value: Any, meanwhile: Callable[[], Any] = nothing) -> dict[int, Any]:
        """The values of all live ranks, by rank.

        After a failure, and until all ranks have met in `settle`, it returns only the values that
        have arrived so far.
        """
        self._round += 1
        tag = FIRST + (self._settled * IN_A_ROW + self._round) % ROUNDS
        return self._exchange(value, tag, meanwhile, lambda: self._stopped_in == self._settled)

    def settle(self, value: Any, meanwhile: Callable[[], Any]) -> dict[int, Any]:
        """Exchange values at a point that all live ranks reach, even after a failure."""
        found = self._exchange(
            value, FIRST + ROUNDS + self._settled % SETTLES, meanwhile, lambda: False
        )
        self.receive_announcements()  # earlier ones must not affect the calls after this meeting
        self._settled, self._round, self.pause = self._settled + 1, 0, None
        return found

    def _exchange(
        self, value: Any, tag: int, meanwhile: Callable[[], Any], is_over: Callable[[], bool]
    ) -> dict[int, Any]:
        text, found, patience = self.channel.pack(value), {self.rank: value}, self.patience()
        for rank in self.others():
            self.channel.send(rank, tag, text)
        while True:
            # Receive first: a rank may have sent its value just before it ended.
            while (one := self.channel.receive(tag)) is not None:
                found[one[0]] = self.channel.unpack(one[1])
                patience.renew()
            if all(rank in found for rank in self.others()) or is_over():
                return found
            self.receive_announcements()
            patience.renew() if meanwhile() else patience.rest()

    def patience(self) -> Backoff:
        """Create the Backoff for one wait."""
        return Backoff(self.channel.shared, self._timeout_s, self.rank)
