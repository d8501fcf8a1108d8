"""When a member saves: now and then, in a farewell, and when it leaves. Times are ticks."""

from __future__ import annotations

import logging
from collections.abc import Callable, Hashable

from healmpi.peer.keeper import Keeper
from healmpi.peer.runner import Runner
from healmpi.peer.snapshot import Snapshot
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

BEFORE_SAVING = TICKS_IN_S
"""How long a farewell waits for the last average before it saves without it."""

NEXT_ANSWER = 3 * TICKS_IN_S
"""How long it waits for each next answer of the hubs."""

DELIVERING = 10 * TICKS_IN_S
"""How long it waits for all of them."""


class Saving:
    """Without a keeper it does nothing.

    - state: returns the team's; if told that it is the last, with the steps that are under way
    - version: returns what changes with that state; None while there is nothing to keep
    """

    def __init__(
        self,
        keeper: Keeper | None,
        state: Callable[[bool], Snapshot],
        version: Callable[[], Hashable],
    ):
        self._keeper = keeper
        self._state = state
        self._version = version

    @property
    def is_busy(self) -> bool:
        return self._keeper is not None and self._keeper.is_busy

    def begin(self, now: int, is_last: bool) -> None:
        if self._keeper and (version := self._version()) is not None:
            self._keeper.save(now, (version, is_last), lambda: self._state(is_last))

    def review(self, now: int) -> None:
        if self._keeper and self._keeper.is_due(now):
            self.begin(now, is_last=False)

    def finish(self, now: int, saves: bool) -> None:
        if self._keeper:
            self._keeper.wait()
            if saves:
                self.begin(now, is_last=True)
                self._keeper.wait()


class Flush:
    """A member's part in one farewell. On a slow link it saves while its last steps travel."""

    def __init__(self, saving: Saving, now: int):
        self._saving = saving
        self._begun = now
        self._has_saved = False

    def is_done(self, runner: Runner, now: int) -> bool:
        """Do what is due."""
        is_under_way = runner.has_company and not runner.has_delivered
        if self._saving.is_busy or (is_under_way and now < self._begun + BEFORE_SAVING):
            return False
        if not self._has_saved:
            self._has_saved = True
            self._saving.begin(now, is_last=True)
            return False
        if not is_under_way:
            return True
        if now < min(max(self._begun, runner.heard_at) + NEXT_ANSWER, self._begun + DELIVERING):
            return False
        LOG.warning("the last steps of this peer may not have reached the others")
        return True
