"""By which factor a hub scales the mean of the changes, so that slow trainers hold back nobody.

They would hold the model at their mean speed, and the *boost* makes up for that. The leader plans
it from the speeds, and a hub limits it by what it sees in the changes.
"""

import math
from collections.abc import Sequence

import numpy as np

from healmpi.peer.round.views import UNIT, Profile, Scaling

EQUAL_SPEED_FACTOR = 1.12
"""Steps that take up to so many times those of the fastest count as equally fast."""

TOLERANCE = 1.06
"""The planned figures stay until the measurements differ from them by this factor."""

LARGEST_WEIGHT = 2
"""Of a boosted step. Only a slow trainer with far larger batches has more than 1."""

OPPOSING_COSINES = -0.9, -0.4
RECOVERY = 0.02
"""Stragglers whose changes have the first cosine with the others' halve the boost. From the second
on they do no harm, and each of their moves brings back this part of it."""


def planned_scaling(members: Sequence[Profile], before: Scaling) -> Scaling:
    trainers = [member for member in members if member.weight]
    active = [member for member in trainers if member.is_stepping or member.is_leaving]
    if len(trainers) < 2 or not active or not all(member.scales for member in trainers):
        return Scaling()
    all_wait = all(member.waits for member in trainers)
    times = [0 if all_wait else member.speed.step_time for member in active]
    fastest = min(filter(None, times), default=0)
    speeds = np.array([fastest / time if time else 1.0 for time in times])
    speeds *= [member.speed.step_length or UNIT for member in active]
    speeds /= speeds.max()
    speeds[EQUAL_SPEED_FACTOR * speeds >= 1] = 1
    weights = np.array([member.weight for member in active], float)

    paced_weight = max(weights @ speeds, weights.max() / LARGEST_WEIGHT)
    # Corrections are many steps old. Adam's steps are bounded, but SGD's would swing ever wider.
    may_swing = any(member.has_own_data and member.has_sgd for member in trainers)
    boost = 1 if all_wait or may_swing else sum(one.weight for one in trainers) / paced_weight
    if any(member.has_own_data for member in members):  # longer stale pulls would make it swing
        speeds[speeds < 1] = 0
    batches = max(1, (weights @ speeds) ** 2 / (weights**2 @ speeds))
    scaling = Scaling(round(UNIT * boost), round(UNIT * batches), fastest if boost > 1 else 0)
    is_near = all(max(pair) <= TOLERANCE * min(pair) for pair in zip(scaling, before, strict=True))
    return before if is_near else scaling


class MoveScaler:
    """Scales the moves of one fragment."""

    def __init__(self) -> None:
        self._trust = 1.0  # the part of the boost that is used
        self._unused_length = 0.0
        self._last_move: np.ndarray | None = None

    def factor(
        self,
        planned: float,
        shares: Sequence[float],
        are_awaited: Sequence[bool],
        changes: np.ndarray,
    ) -> float:
        """The factor of the next move, at least 1.

        - planned: the leader's boost
        - changes: a sample of the values of each change, times its share [members, values]
        """
        lengths = np.linalg.norm(changes, axis=1)
        total_length = float(np.linalg.norm(changes.sum(axis=0)))
        # Without the fastest, nobody has covered the way that the boost stands for.
        if not (any(are_awaited) and math.isfinite(total_length)):
            return 1.0
        boost = self._boost(planned, np.array(are_awaited), changes)
        if not total_length:
            return boost

        # A move may be as long as the longest of its changes, without the share. Stragglers come in
        # bursts, so the limit grows by as much as earlier moves have stayed below theirs.
        longest = float((lengths / shares).max())
        allowed = longest + self._unused_length
        factor = max(1.0, min(boost, allowed / total_length))
        self._unused_length = min(max(0, allowed - factor * total_length), (boost - 1) * longest)
        return factor

    def _boost(self, planned: float, are_awaited: np.ndarray, changes: np.ndarray) -> float:
        """Less than planned if the model swings.

        Then stale changes point against fresh ones, or a move against the last one with such.
        """
        if not are_awaited.all():
            fresh = changes[are_awaited].sum(axis=0)
            stale = changes[~are_awaited].sum(axis=0)
            cosine = cosine_of(fresh, stale)
            if self._last_move is not None:
                cosine = min(cosine, cosine_of(fresh + stale, self._last_move))
            self._last_move = fresh + stale
            kept = float(np.interp(cosine, OPPOSING_COSINES, (0.5, 1)))
            self._trust = min(1, kept * self._trust + RECOVERY)
            if kept < 1:
                self._unused_length = 0.0
        return 1 + self._trust * max(0, planned - 1)


def cosine_of(first: np.ndarray, second: np.ndarray) -> float:
    product = np.linalg.norm(first) * np.linalg.norm(second)
    return float(first @ second / product) if product else 0.0
