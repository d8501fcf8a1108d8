"""Fits the steps of a loop's optimizers to its team, as protocol/averaging/step_tuning.py asks."""

import logging

from healmpi.peer.protocol.layout import Layout
from healmpi.peer.shared_state import SharedState, Tuning
from healmpi.peer.training.model.steps.step_adjuster import StepAdjuster

LOG = logging.getLogger("healmpi.peer")

LEAST_MISSED_FACTOR = 1.2
"""The user is told of an optimizer that lacks at least this factor."""


class TeamStep:
    """Passes tuning, gradients and corrections between the optimizers and the background thread."""

    def __init__(self, adjuster: StepAdjuster, layout: Layout, shared: SharedState):
        self._adjuster = adjuster
        self._layout = layout
        self._shared = shared
        self._tuning = Tuning()
        self._has_warned = False

    @property
    def momentum(self) -> float:
        return self._tuning.momentum if self._shared.optimizer.step_factor > 1 else 0

    @property
    def damps(self) -> bool:
        return self._tuning.damps

    def ease_in(self) -> None:
        """Warm up the optimizers if they are fresh, since the model is far ahead of them."""
        self._shared.is_newcomer = True
        self._tune(self._shared.tuning)

    def after_step(self) -> None:
        shared = self._shared
        shared.optimizer = self._adjuster.kind
        if self._tuning.factor >= LEAST_MISSED_FACTOR and not self._has_warned:
            self._warn_of_unreached()
        self._tune(shared.tuning)
        while shared.corrections:
            index, correction = shared.corrections.popitem()
            start, _ = self._layout.fragments[index]
            self._adjuster.set_correction(start, correction)
        for index in shared.gradient_requests.copy():
            start, _ = self._layout.fragments[index]
            gradient = self._adjuster.take_gradient((start, start + self._layout.trained_in(index)))
            if gradient is not None:
                shared.gradient_requests.discard(index)
                shared.gradients[index] = gradient

    def _tune(self, tuning: Tuning) -> None:
        tuning = tuning._replace(is_eased=tuning.is_eased or self._shared.is_newcomer)
        if tuning != self._tuning:
            self._tuning = tuning
            self._adjuster.tune(tuning)

    def _warn_of_unreached(self) -> None:
        self._has_warned = True
        if names := self._adjuster.unreached():
            LOG.warning(
                "this peer cannot lengthen the steps of %s to the size of its team. If they do not "
                "depend on the gradient's size, as with Adam or Muon, use %.1f times the learning "
                "rate of one machine, and divide a decoupled weight decay by that",
                " and ".join(names),
                self._shared.full_factor,
            )
