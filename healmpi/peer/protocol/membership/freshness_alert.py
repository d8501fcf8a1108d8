"""Warns a peer's user, once, when averages are so rare or so late that the team can gain little."""

import logging
from typing import NamedTuple

from healmpi.learning.privacy.options import NONE
from healmpi.peer.options import Plan
from healmpi.peer.shared_state import Freshness, SharedState
from healmpi.transport.clock import TICKS_IN_S

LOG = logging.getLogger("healmpi.peer")

LONGEST_INTERVAL_STEPS = 16
OLDEST_AGE_STEPS = 4
"""Beyond either, averages are stale.

With a longer interval, a team keeps about half of DDP's gain (jobs/benchmarks/recipes.py). In a
model of the round, four workers get at most 21 % with an age of 8.
"""

LASTING_TICKS = 30 * TICKS_IN_S
LASTING_ROUNDS = 3
"""Averages must be stale for both. A team needs some rounds to adapt to its links."""

WIDE_CODECS = ("none", "bf16", "int8", "int4")

LONGER_STEPS = "make steps longer, with larger batches or gradient accumulation"
FEWER_VALUES = "train fewer values, as with LoRA"


class _Moment(NamedTuple):
    tick: int
    round: int
    step: int


class FreshnessAlert:
    """Follows `shared.freshness`. It is silent if options or privacy set the interval."""

    def __init__(self, plan: Plan, shared: SharedState):
        self._shared = shared
        self._given_codec = plan.table.get("rule", {}).get("codec")
        self._may_warn = plan.config.privacy.unit == NONE
        self._stale_since: _Moment | None = None

    def review(self, now: int, round: int, has_learnt: bool) -> None:
        """Warn if it is time. has_learnt: the loop has changed the model, so it is no watcher."""
        freshness = self._shared.freshness
        present = _Moment(now, round, self._shared.steps)
        if not (self._may_warn and has_learnt and _is_stale(freshness)):
            self._stale_since = None
        elif self._stale_since is None:
            self._stale_since = present
        elif _has_lasted(self._stale_since, present, freshness.interval):
            self._may_warn = False
            LOG.warning(
                "this peer can gain little from its team: averages come every %.1f steps, and are "
                "%.1f steps old. %s",
                freshness.interval,
                freshness.age,
                self._advice(freshness),
            )

    def _advice(self, freshness: Freshness) -> str:
        cures = [LONGER_STEPS]
        if freshness.limit == "link":
            cause = "The link limits them"
            cures += [FEWER_VALUES, "use a faster link"]
            if self._given_codec in WIDE_CODECS:
                cures.insert(0, "leave out rule.codec, so that the team can send fewer bits")
        elif freshness.limit == "processor":
            cause = "The processor limits them"
            cures += [FEWER_VALUES, "leave a core free, with fewer threads or loader workers"]
        elif freshness.limit == "peers":
            cause = "Rounds wait for slower peers"
            cures.append("give those smaller batches")
        else:
            cause = "Steps are short beside a round trip"
        if freshness.age > OLDEST_AGE_STEPS:
            cures.append("pass wait=True, which makes steps wait for their averages")
        return f"{cause}: {'; or '.join(cures)}"


def _is_stale(freshness: Freshness) -> bool:
    if freshness.limit == "options":
        return False
    return freshness.interval > LONGEST_INTERVAL_STEPS or freshness.age > OLDEST_AGE_STEPS


def _has_lasted(since: _Moment, present: _Moment, interval: float) -> bool:
    """Whether the loop has trained through enough time and rounds."""
    return (
        present.tick - since.tick >= LASTING_TICKS
        and present.round - since.round >= LASTING_ROUNDS
        and present.step - since.step >= LASTING_ROUNDS * interval
    )
