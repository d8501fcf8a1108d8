"""Tells a silence of another rank from a time in which this rank did not listen."""

from healmpi.clocks.realtime.incidents import Observations


class Silences:
    """Records when ranks were last heard, and their longest silences, in `observed`.

    - shortest: how long this rank must listen in vain, in ticks, before a rank counts as silent

    - now: the tick of the last poll
    """

    def __init__(self, observed: Observations, shortest: int):
        self._observed, self._shortest = observed, shortest
        self.now = 0
        self._listened = 0  # the time so far, without long gaps between polls
        self._listened_at: dict[int, int] = {}  # rank -> `_listened` when it was last heard
        self._back_at: dict[int, int] = {}  # rank -> when its last silence ended

    def begin(self, tick: int, ranks: set[int]) -> None:
        """The run's time starts or goes on, and these ranks have just been heard."""
        self.now = tick
        self._observed.heard |= dict.fromkeys(ranks, tick)
        self._listened_at = dict.fromkeys(ranks, self._listened)

    def polled(self, now: int) -> None:
        """Note that this rank looks for messages."""
        gap, self.now = now - self.now, now
        if gap <= self._shortest // 2:
            self._listened += gap

    def heard(self, rank: int) -> bool:
        """Note that something has arrived from a rank. Returns whether this ends a silence."""
        observed = self._observed
        in_vain = self._listened - self._listened_at.get(rank, self._listened)
        since = observed.heard.get(rank, self.now)
        observed.heard[rank], self._listened_at[rank] = self.now, self._listened
        if in_vain < self._shortest:
            return False
        self._back_at[rank] = self.now
        if not self._was_cut_off(rank, since):
            silence = self.now - since, since
            observed.silent[rank] = max(observed.silent.get(rank, (0, 0)), silence)
        return True

    def _was_cut_off(self, rank: int, since: int) -> bool:
        """Whether all further ranks were silent as well, so that the fault is this rank's own."""
        heard, middle = self._observed.heard, (since + self.now) // 2
        further = self._listened_at.keys() - self._observed.noticed.keys() - {rank}
        return bool(further) and all(
            heard[other] < middle or self._back_at.get(other, 0) > middle for other in further
        )

    def has_held(self, rank: int, sent: int) -> bool:
        """Whether a message that a rank sent in this tick had to wait for the end of a silence."""
        return sent < self._back_at.get(rank, 0)
