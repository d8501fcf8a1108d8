"""A hub's part in SCAFFOLD's control variates (Karimireddy et al. 2020, arXiv 1910.06378).

With its own data, each trainer's gradients pull away from the team's. Now and then the hub asks
for their recent means, and tells each trainer what to add so that its mean is the team's. These
corrections add up to zero. They are no part of a head: if one is lost, the last one stays in use.

A correction helps only if it still holds when it is used. With a high learning rate it does not, so
corrections shrink if they differ from the last ones.
"""

import statistics
from collections.abc import Iterable

import numpy as np

from healmpi.peer.round.fragment import SAMPLED_VALUES, Fragment
from healmpi.peer.round.messages import Correction, Gradient, GradientRequest, Send
from healmpi.peer.round.scaling import cosine_of
from healmpi.peer.round.views import Codec, View

INTERVAL_MOVES = 4
"""From one request to the next, if all have answered by then. If moves are rare, half as many."""

PATIENCE_MOVES = 32

OUTLIER_FACTOR = 100
"""A gradient that is so many times the median is that of a loop that has diverged."""

LASTING_COSINES = 0.2, 0.6
SMOOTHING = 0.3
"""Corrections are zero up to the first cosine with the last ones, and whole from the second on."""


def codec_for(view: View) -> Codec:
    """Finer than 2 bits, since no error is carried over."""
    return "int4" if view.pace.codec in ("int4", "int2") else "int8"


class GradientExchange:
    """Those of one fragment, at its hub."""

    def __init__(self, fragment: Fragment, send: Send):
        self._fragment = fragment
        self._send = send
        self._moves = INTERVAL_MOVES - fragment.index % INTERVAL_MOVES  # fragments take turns
        self._asked: set[int] = set()
        self._answers: dict[int, Gradient] = {}
        self._samples: dict[int, np.ndarray] = {}  # of each member's last correction
        self._cosine = max(LASTING_COSINES)

    def after_move(self, view: View) -> None:
        if not (view.corrects and self._fragment.trained):
            self._asked = set()
            self._answers = {}
            return
        self._moves += 2 if view.pace.limit == "link" else 1
        stepping = {member.id for member in view.members if member.weight and member.is_stepping}
        self._asked &= stepping
        if not self._asked or self._moves >= PATIENCE_MOVES:
            self._answer(view)
        if not self._asked and self._moves >= INTERVAL_MOVES:
            self._moves = 0
            self._asked = stepping
            for member in sorted(stepping):
                self._send(member, GradientRequest(self._fragment.index))

    def on_gradient(self, sender: int, gradient: Gradient, view: View) -> None:
        packer = self._fragment.packer
        if sender in self._asked and packer.is_sound(gradient.codec, gradient.payload):
            self._asked.remove(sender)
            self._answers[sender] = gradient
            if not self._asked:
                self._answer(view)

    def _answer(self, view: View) -> None:
        weights = self._weights(view)
        if weights:  # a single one gets zeros, which end its last correction
            total = sum(weights.values())
            mean = np.zeros(self._fragment.trained, np.float32)
            for member, weight in weights.items():
                mean += weight / total * self._gradient_of(member)
            codec = codec_for(view)
            part = self._lasting_part(mean, weights)
            for member in weights:
                correction = part * (mean - self._gradient_of(member))
                payload = self._fragment.packer.pack(codec, correction)
                self._send(member, Correction(self._fragment.index, codec, payload))
        self._asked = set()
        self._answers = {}

    def _lasting_part(self, mean: np.ndarray, members: Iterable[int]) -> float:
        stride = self._fragment.trained // SAMPLED_VALUES | 1
        before = self._samples
        self._samples = {one: mean[::stride] - self._gradient_of(one)[::stride] for one in members}
        if both := sorted(before.keys() & self._samples.keys()):
            earlier = np.concatenate([before[member] for member in both], dtype=float)
            present = np.concatenate([self._samples[member] for member in both], dtype=float)
            self._cosine += SMOOTHING * (cosine_of(earlier, present) - self._cosine)
        return float(np.interp(self._cosine, LASTING_COSINES, (0, 1)))

    def _weights(self, view: View) -> dict[int, float]:
        """How much the members that have answered move the model, without outliers."""
        norms = {
            member: float(np.linalg.norm(self._gradient_of(member))) for member in self._answers
        }
        limit = OUTLIER_FACTOR * statistics.median_low([*filter(None, norms.values())] or [0])
        return {
            member.id: member.weight / self._answers[member.id].step_time
            for member in view.members
            if member.weight and member.id in norms
            if norms[member.id] <= limit and self._answers[member.id].step_time
        }

    def _gradient_of(self, member: int) -> np.ndarray:
        answer = self._answers[member]
        return self._fragment.packer.unpacked(answer.codec, answer.payload)
