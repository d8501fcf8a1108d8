"""Keeps BatchNorm's statistics those of the whole team after some peers have stopped training.

Running statistics forget within tens of steps, so the last peer to finish would set them. They
cannot be frozen either, since the weights train on. So while the team is whole, a peer notes how
the team's statistics differ from its own. While others are missing, each step sets the model's
statistics to the peer's own plus that offset, and the loop submits them like any others.

Others are missing if the peer's share has risen, or if their count of steps stands still. Both show
late, so an offset counts only once the others have reported further steps.
"""

import logging
from typing import NamedTuple

import numpy as np

from healmpi.peer.shared_state import SharedState
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.own_statistics import MEAN, VARIANCE, OwnStatistics

LOG = logging.getLogger("healmpi.peer")

SHARE_RISE = 1.1
"""A share has risen if it exceeds the smallest one by this factor."""

SHORTEST_INTERVAL_STEPS = 8
"""The least number of steps between two offsets."""

SILENT_INTERVALS = 3
"""The others stand still if they report no steps for so many times the last interval."""

SMOOTHING = 0.1
"""The weight of a step in an offset. Single averages vary with the batches and the peers in them."""

LARGEST_RATIO = 4.0
"""The team's variance follows the peer's at most by this factor, and the rest of it is constant.
A channel that hardly varies at this peer says little about the others."""

EPSILON = 1e-8
"""Added to variances before a division."""

NOTABLE_DEVIATIONS = 0.1
"""A smaller offset is dropped without a warning. The unit is a channel's standard deviation."""

STALE = (
    "BatchNorm's running statistics now describe only the data of the peers that still train: "
    "this peer has made %d steps without some of the others, whose data differ. Let all peers "
    "finish at about the same time, or keep the statistics with each peer by model.local"
)


class _Offset(NamedTuple):
    """The peer's own statistics and the team's, over the same few steps."""

    own: np.ndarray
    team: np.ndarray

    def applied_to(self, own: np.ndarray) -> np.ndarray:
        """An estimate of the team's statistics, from later ones of the peer."""
        ratio = (self.team[VARIANCE] / (self.own[VARIANCE] + EPSILON)).clip(max=LARGEST_RATIO)
        variance = self.team[VARIANCE] + ratio * (own[VARIANCE] - self.own[VARIANCE])
        growth = _deviation(variance) / _deviation(self.team[VARIANCE])
        mean = own[MEAN] + growth * (self.team[MEAN] - self.own[MEAN])
        return np.stack([mean, variance.clip(min=0)])

    @property
    def deviations(self) -> float:
        """How far means and standard deviations are apart, as a root mean square of the channels."""
        team = _deviation(self.team[VARIANCE])
        own = _deviation(self.own[VARIANCE])
        distance = np.hypot(self.team[MEAN] - self.own[MEAN], team - own)
        relative = distance / np.maximum(team, own)
        return float(np.sqrt(np.mean(relative**2)))


class TeamStatistics:
    """Serves one loop in one team. It never changes the model of a peer that was always alone."""

    def __init__(self, model: BorrowedModel, shared: SharedState):
        self._shared = shared
        self._statistics = OwnStatistics(model)
        self._has_statistics = bool(self._statistics.positions.size)
        self._first_buffer = model.size - model.buffers
        self._recent: _Offset | None = None
        self._offset: _Offset | None = None
        self._unconfirmed: _Offset | None = None
        self._share = 1.0  # the last known one
        self._smallest_share = 1.0
        self._progress = shared.progress
        self._silent_steps = 0  # since the last offset
        self._interval_steps = 0  # between the last two
        self._steps_together = 0
        self._steps_apart = 0
        self._has_warned = False

    def note_submission(self, start: int, values: np.ndarray) -> None:
        """See OwnStatistics."""
        if self._has_statistics and start + len(values) > self._first_buffer:
            self._statistics.note_submission(start, values)

    def note_average(self, start: int, before: np.ndarray, after: np.ndarray) -> None:
        """See OwnStatistics."""
        if self._has_statistics and start + len(after) > self._first_buffer:
            self._statistics.note_average(start, before, after)

    def after_step(self) -> None:
        """Call this after each step, before the model is read."""
        if not (self._has_statistics and self._statistics.is_complete):
            return
        self._share = self._shared.share or self._share
        self._smallest_share = min(self._smallest_share, self._share)
        has_risen = self._offset is not None and self._share > SHARE_RISE * self._smallest_share
        self._silent_steps += 1
        self._smooth()
        if self._others_have_stepped() and self._share < 1 and not has_risen:
            self._renew_offset()
        is_silent = self._silent_steps > SILENT_INTERVALS * self._interval_steps
        if self._offset is None or not (has_risen or is_silent):
            self._steps_apart = 0
            if self._share < 1:
                self._steps_together += 1
        elif self._steps_apart < self._steps_together:
            self._steps_apart += 1
            self._statistics.load_estimate(self._offset.applied_to)
        else:
            self._drop(self._offset)

    def _smooth(self) -> None:
        latest = _Offset(self._statistics.own, self._statistics.loaded)
        recent = self._recent or latest
        own = recent.own + SMOOTHING * (latest.own - recent.own)
        team = recent.team + SMOOTHING * (latest.team - recent.team)
        self._recent = _Offset(own, team)

    def _others_have_stepped(self) -> bool:
        earlier = self._progress
        self._progress = self._shared.progress
        return self._progress != earlier

    def _renew_offset(self) -> None:
        if self._silent_steps < SHORTEST_INTERVAL_STEPS:
            return
        if self._offset is None:
            self._smallest_share = self._share
        self._offset = self._unconfirmed
        self._unconfirmed = self._recent
        self._interval_steps = self._silent_steps
        self._silent_steps = 0

    def _drop(self, offset: _Offset) -> None:
        """Take the present peers for the whole team. BatchNorm's momentum fades the offset out."""
        if offset.deviations > NOTABLE_DEVIATIONS and not self._has_warned:
            self._has_warned = True
            LOG.warning(STALE, self._steps_apart)
        self._offset = None
        self._unconfirmed = None


def _deviation(variance: np.ndarray) -> np.ndarray:
    return np.sqrt(variance.clip(min=0) + EPSILON)
