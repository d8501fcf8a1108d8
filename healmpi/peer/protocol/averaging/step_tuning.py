"""Tells the team about a peer's optimizer, and the loop how to adjust that to the team.

Adam and Muon divide by the noise of a peer's batch. DDP's batch is S times as large, so its noise
is smaller by √S, and its step that much longer. A peer's step gets the same factor (the square-root
rule: Malladi et al. 2022, arXiv 2205.10287), and so meets the curvature in its own next gradient.
"""

import logging
import math
from collections.abc import Sequence

import numpy as np

from healmpi.peer.protocol.averaging.own_data import OwnDataDetector
from healmpi.peer.protocol.averaging.runner import RunnerContext, TeamPosition
from healmpi.peer.protocol.averaging.sync_schedule import SyncSchedule
from healmpi.peer.round.events import Corrected, GradientWanted
from healmpi.peer.round.node import RoundNode
from healmpi.peer.round.planning import SLOW_STEP_FACTOR
from healmpi.peer.round.views import UNIT, Profile, View
from healmpi.peer.shared_state import Tuning, Update

LOG = logging.getLogger("healmpi.peer")

GROWTH_STEPS = 50
GROWTH_ROUNDS = 20
"""The factor grows quadratically until the team has had so many of the fastest peer's steps, and of
rounds. Early in a training, a high rate makes the loss jump, and more so if averages are rare."""

LARGEST_FACTOR = 4
"""That of 16 peers. With 64, a larger one learns less at the best rate of one machine."""

LARGEST_MOMENTUM = 0.5
MOMENTUM_INTERVALS = 8, 24
"""From the first to the second of these steps between averages, the momentum grows from 0. A peer
with a factor adds that part of the team's last move to its next change (Nesterov's momentum)."""

LEAST_TRAINED_PART = 0.5
"""If most values change without an optimizer, their pull says nothing about gradients."""


class StepTuning:
    """One peer's, in one team. Times are ticks."""

    def __init__(self, context: RunnerContext, position: TeamPosition):
        assert context.plan.streamed is not None
        options = context.plan.streamed.step
        self._shared = context.shared
        self._values = context.layout.size - context.layout.buffers
        self._scales = options.scales(position.keeps_mean)
        self._shared.tuning = Tuning(is_scaled=self._scales)
        self._is_asked = options.control_variates is True
        self._is_automatic = options.control_variates is None and self._scales
        self._has_own_data = self._is_asked
        self._has_told = False
        self._detector = OwnDataDetector(context.layout, position.fragments, context.shared.steps)
        self._view = View()
        self._corrects = False
        self._wanted: set[int] = set()  # the fragments whose hubs have asked for gradients
        self._corrections: dict[int, np.ndarray] = {}

    @property
    def _can_correct(self) -> bool:
        has_room = self._is_automatic and self._shared.optimizer.has_room
        return self._shared.optimizer.has_gradients and (self._is_asked or has_room)

    def completed(self, profile: Profile) -> Profile:
        shared = self._shared
        length = shared.optimizer.warmth if shared.is_newcomer or shared.tuning.is_eased else 1
        if shared.optimizer.is_sgd:
            length *= self._built_up_part()
        return profile._replace(
            speed=profile.speed._replace(step_length=round(UNIT * length) if self._scales else 0),
            scales=self._scales,
            has_own_data=self._has_own_data,
            can_correct=self._can_correct,
            has_sgd=shared.optimizer.is_sgd,
        )

    def _built_up_part(self) -> float:
        """How far SGD's momentum has built up, beside that of the fastest peer.

        The leader cannot compare the two, since its reports are of different times. Equal peers
        would get a boost of 2 in their first steps.
        """
        shared = self._shared
        momentum = shared.optimizer.momentum
        most_steps = max(shared.steps, shared.progress.global_step)
        return (1 - momentum ** (shared.steps + 1)) / (1 - momentum ** (most_steps + 1))

    def note(self, update: Update, common: Sequence[np.ndarray]) -> None:
        optimizer = self._shared.optimizer
        if not optimizer.is_known or len(self._view.members) < 2:
            return
        if optimizer.trained_part < LEAST_TRAINED_PART:
            return
        equals_ddp = self._shared.waits and optimizer.step_factor == 1
        if self._is_automatic and not (self._has_own_data or equals_ddp):
            self._detector.note(update, common, optimizer.momentum)
            self._has_own_data = self._detector.has_own_data
        elif self._has_own_data and not self._has_told:
            self._has_told = True
            self._tell_user()

    def _tell_user(self) -> None:
        cause = "the peers' data differ, so their steps pull against each other"
        if self._can_correct:
            LOG.info("%s; this peer corrects that with control variates", cause)
        elif self._shared.optimizer.has_gradients:
            LOG.warning(
                "%s. Control variates would correct that, but too little memory is free for their "
                "%.0f MB. They begin once there is room; rule.control_variates = true forces them",
                cause,
                2 * np.float32().itemsize * self._values / 1e6,
            )
        else:
            LOG.warning(
                "%s. Control variates cannot reach the gradients of sharded or master weights, or "
                "those of a compiled optimizer; mix the data among the peers if you can",
                cause,
            )

    def note_hub(self, event: GradientWanted | Corrected) -> None:
        if isinstance(event, Corrected):
            self._corrections[event.fragment] = event.correction
        else:
            self._wanted.add(event.fragment)

    def follow(self, node: RoundNode, schedule: SyncSchedule, rounds: int) -> None:
        """Pass on to the loop what the view and the hubs ask of it."""
        shared = self._shared
        if (view := node.view) is not self._view:
            self._view = view
            self._corrects = view.corrects
            if self._is_automatic:  # the corrections hide what the detector looks for
                self._has_own_data |= any(member.has_own_data for member in view.members)
        # A correction holds only near the team's model. Without averages it drives the weights away.
        corrects = self._corrects and self._can_correct and not schedule.is_stalled(shared.steps)
        step_time = node.profile.speed.step_time
        # Only a straggler does not know its speed yet when the fastest's is known.
        is_straggler = (step_time or math.inf) > SLOW_STEP_FACTOR * view.scaling.step_time > 0
        factor, momentum = self._lengthening(rounds, schedule.interval)
        if momentum and node.is_rounded:  # the step to the exact values would seem a move
            momentum = 0
        damps = self._scales and not node.is_alone
        shared.tuning = Tuning(factor, momentum, is_straggler, self._scales, corrects, damps)
        if corrects:
            shared.gradient_requests.update(self._wanted)
            shared.corrections.update(self._corrections)
            self._wanted.clear()
        self._corrections.clear()

    def _lengthening(self, rounds: int, interval: float) -> tuple[float, float]:
        """The factor of the loop's steps, and its momentum."""
        shared = self._shared
        batches = max(1, self._view.scaling.batches / UNIT)
        shared.full_factor = min(math.sqrt(batches), LARGEST_FACTOR)
        steps = (shared.progress.steps + shared.steps) / batches
        growth = min(1, steps / GROWTH_STEPS, rounds / GROWTH_ROUNDS) ** 2
        factor = 1 + growth * (shared.full_factor - 1)
        rarity = float(np.interp(interval, MOMENTUM_INTERVALS, (0, 1)))
        return factor, round(rarity * min(1 - 1 / factor, LARGEST_MOMENTUM), 2)
