"""Finds out whether a peer's data differ from its team's, without sending anything.

A peer's *pull* is the part of its steps that the team does not follow. With equal data that is
noise, which the optimizer's momentum soon forgets. With its own data it keeps its direction.
Finding that out takes three periods, so at least 36 steps, also after a restart of all.
"""

import collections
from collections.abc import Sequence

import numpy as np

from healmpi.algorithms.codecs.changes import difference
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.shared_state import Update

SAMPLED_VALUES = 4096

LEAST_PERIOD_STEPS = 12
PERIOD_MEMORIES = 1.2
"""A pull is taken over so many times the steps for which the momentum lasts."""

LASTING_PULL = 0.15
"""With a larger mean product of a pull and the last but one, the data differ. It is at most 1."""

MEAN_PERIODS = 16


class OwnDataDetector:
    """Follows a sample of a peer's steps, and of the team's model."""

    def __init__(self, layout: Layout, common: Sequence[np.ndarray], step: int):
        stride = layout.size // SAMPLED_VALUES | 1
        self._places = [slice(0, layout.trained_in(index), stride) for index in range(len(common))]
        self._pulls = collections.deque[np.ndarray](maxlen=3)
        self._products = collections.deque([0.0], maxlen=MEAN_PERIODS)
        self._begin_period(common, step)

    @property
    def has_own_data(self) -> bool:
        return sum(self._products) > LASTING_PULL * len(self._products)

    def _sample(self, common: Sequence[np.ndarray]) -> list[np.ndarray]:
        return [
            values[places].astype(np.float64)
            for values, places in zip(common, self._places, strict=True)
        ]

    def _begin_period(self, common: Sequence[np.ndarray], step: int) -> None:
        self._first_step = step
        self._first_model = self._sample(common)
        self._own_changes = [*map(np.zeros_like, self._first_model)]

    def note(self, update: Update, common: Sequence[np.ndarray], momentum: float) -> None:
        places = self._places[update.fragment]
        self._own_changes[update.fragment] += difference(update.values[places], update.base[places])
        period = max(LEAST_PERIOD_STEPS, round(PERIOD_MEMORIES / (1 - momentum)))
        if update.fragment == 0 and update.step >= self._first_step + period:
            moved = np.concatenate(self._sample(common)) - np.concatenate(self._first_model)
            self._note_pull(np.concatenate(self._own_changes), moved)
            self._begin_period(common, update.step)

    def _note_pull(self, own: np.ndarray, moved: np.ndarray) -> None:
        if not (own.any() and moved.any()):
            return
        followed = max(0, own @ moved) / (moved @ moved) * moved
        self._pulls.append((own - followed) / np.linalg.norm(own))
        if len(self._pulls) == self._pulls.maxlen:
            self._products.append(float(self._pulls[0] @ self._pulls[-1]))
