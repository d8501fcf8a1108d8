"""Tells the team about a peer's optimizer, and the loop how to adjust that to the team."""

from __future__ import annotations

import logging
from collections.abc import Sequence

import numpy as np

from healmpi.peer.protocol.averaging.own_data import OwnDataDetector
from healmpi.peer.protocol.averaging.runner import RunnerContext, TeamPosition
from healmpi.peer.protocol.averaging.stall import StallDetector
from healmpi.peer.round.node import RoundNode
from healmpi.peer.round.planning import SLOW_STEP_FACTOR
from healmpi.peer.round.views import UNIT, Profile, View
from healmpi.peer.shared_state import Update

LOG = logging.getLogger("healmpi.peer")

MOST_CORRECTED_VALUES = 2**24
"""A larger model gets control variates only if the user asks, since they take two copies of it."""

LEAST_TRAINED_PART = 0.5
"""If most values change without an optimizer, their pull says nothing about gradients."""

RAMP_STEPS = 30
"""A straggler's first steps meet a model that is past its warm-up, so its share grows over so many."""

OWN_DATA_RAMP_STEPS = 10
"""The same if the team lacks the straggler's data meanwhile."""


class Guidance:
    """One peer's, in one team. Times are ticks."""

    def __init__(self, around: RunnerContext, standing: TeamPosition):
        assert around.plan.streamed is not None
        options = around.plan.streamed.step
        self._shared = around.shared
        self._values = around.layout.size - around.layout.buffers
        self._scales = options.scales(standing.keeps_mean)
        self._is_asked = options.control_variates is True
        self._is_automatic = options.control_variates is None and self._scales
        self._has_own_data = self._is_asked
        self._has_told = False
        self._detector = OwnDataDetector(around.layout, standing.fragments, around.shared.steps)
        self._stall = StallDetector(len(around.layout.fragments), around.shared.steps)
        self._view = View()
        self._corrects = False

    @property
    def _can_correct(self) -> bool:
        has_room = self._is_automatic and self._values <= MOST_CORRECTED_VALUES
        return self._shared.optimizer.has_gradients and (self._is_asked or has_room)

    def completed(self, profile: Profile) -> Profile:
        step_length = round(UNIT * self._step_length(profile.speed.step_time))
        return profile._replace(
            speed=profile.speed._replace(step_length=step_length if self._scales else 0),
            scales=self._scales,
            is_adaptive=self._scales and self._shared.optimizer.is_adaptive,
            has_own_data=self._has_own_data,
            can_correct=self._can_correct,
        )

    def ramp(self, step_time: int) -> float:
        """The factor of the peer's share. Only a straggler does not know its speed yet."""
        fastest = self._view.scaling.step_time
        is_slow = fastest and not 0 < step_time <= SLOW_STEP_FACTOR * fastest
        optimizer = self._shared.optimizer
        has_warmup = optimizer.is_adaptive and self._shared.warmup_steps > 1
        if is_slow and optimizer.is_known and not has_warmup:
            ramp_steps = OWN_DATA_RAMP_STEPS if self._has_own_data else RAMP_STEPS
            return min(1, max(1, self._shared.steps) / ramp_steps)
        return 1

    def _step_length(self, step_time: int) -> float:
        """The part of a usual step that the peer's next one has."""
        optimizer = self._shared.optimizer
        step = self._shared.steps + 1
        if optimizer.is_adaptive:
            return self.ramp(step_time) * min(1, step / self._shared.warmup_steps)
        return self.ramp(step_time) * (1 - optimizer.momentum**step)

    def note(self, update: Update, common: Sequence[np.ndarray]) -> None:
        optimizer = self._shared.optimizer
        if not optimizer.is_known or len(self._view.members) < 2:
            return
        if optimizer.trained_part < LEAST_TRAINED_PART:
            return
        equals_ddp = self._shared.waits and not optimizer.is_adaptive
        if self._is_automatic and not (self._has_own_data or equals_ddp):
            self._detector.note(update, common, optimizer.momentum)
            self._has_own_data = self._detector.has_own_data
        elif self._has_own_data and not self._has_told:
            self._has_told = True
            self._tell_user()

    def note_offer(self, index: int) -> None:
        self._stall.note_average(index, self._shared.steps)

    def _tell_user(self) -> None:
        cause = "the peers' data differ, so their steps pull against each other"
        if self._can_correct:
            LOG.info("%s; this peer corrects that with control variates", cause)
        elif self._shared.optimizer.has_gradients:
            cure = "rule.control_variates = true corrects that, with %.0f MB on each peer's device"
            LOG.warning(f"%s. {cure}", cause, 2 * np.float32().itemsize * self._values / 1e6)
        else:
            LOG.warning(
                "%s. Control variates cannot reach the gradients of sharded or master weights, or "
                "those of a compiled optimizer; mix the data among the peers if you can",
                cause,
            )

    def send_gradients(self, node: RoundNode) -> None:
        while self._shared.gradients:
            node.send_gradient(*self._shared.gradients.popitem())

    def follow(self, node: RoundNode) -> None:
        """Pass on to the loop what the view and the hubs ask of it."""
        shared = self._shared
        if (view := node.view) is not self._view:
            self._view = view
            self._corrects = view.corrects
            if self._is_automatic:  # the corrections hide what the detector looks for
                self._has_own_data |= any(member.has_own_data for member in view.members)
        is_wanted = self._corrects and self._can_correct
        # A correction holds only near the team's model. Without averages it drives the weights away.
        shared.corrects = is_wanted and not self._stall.is_stalled(shared.steps)
        if shared.corrects:
            shared.gradient_requests.update(node.gradient_requests)
            shared.corrections.update(node.corrections)
            node.gradient_requests.clear()
        node.corrections.clear()
