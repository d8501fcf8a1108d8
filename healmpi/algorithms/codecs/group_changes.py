"""The codecs `topk`, `int4` and `int2` in a group of hubs: members average their packed changes.

phi is the last result of the group, theta a member's own average, e its error:

    member    e <- decay e + phi - theta
              s <- e, packed                                   enter with phi - s
              e <- e - s, when the group has averaged
    all       l <- l + phi - average
              s' <- l, packed
              l <- l - s'
              phi <- phi - s'                                  continue with phi

s' is also the step that clients get (common_model.py), so the average is rounded only once.

This needs the same phi and l in all members, which holds if the group is `reused`. Any other group
averages whole models that are rounded to 16 or 8 bits, rounds the average too, and begins with
e = l = 0.
"""

from typing import NamedTuple

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.codecs.steps import Steps
from healmpi.node import EnterGroup


class Membership(NamedTuple):
    """What a member keeps from one average of its group to the next.

    - model: phi, float32 [size]; None: the members have no common model
    - error, left: e and l, float32 [StepFormat.shape]; None: 0
    """

    model: np.ndarray | None = None
    error: np.ndarray | None = None
    left: np.ndarray | None = None


class RoundedAverage(NamedTuple):
    """The result of a group.

    - model: the rounded average, float32 [size]
    - step: that model as packed changes since phi, or None
    - whole: that model as a packed whole model, if there is no step
    - membership: what the member keeps
    """

    model: np.ndarray
    step: np.ndarray | None
    whole: np.ndarray | None
    membership: Membership


def round_entry(
    steps: Steps, group: EnterGroup, membership: Membership
) -> tuple[EnterGroup, Membership]:
    """Return a member's entry with the rounded vector, and the membership for `round_average`."""
    vector = group.vector
    if not group.reused or membership.model is None:
        whole = steps.format.pack_whole(vector)
        rounded = steps.format.unpack_whole(whole)
        rounded.flags.writeable = False
        return group._replace(vector=rounded, packed=len(whole)), Membership()
    group = group._replace(packed=steps.most_words)
    # A member without models enters with zeros. The group ignores these, and NaN or infinity.
    if not vector.any() or not is_finite(vector):
        return group, membership
    error = steps.difference(membership.model, vector)
    if membership.error is not None:
        error += steps.format.decay * membership.error
    rounded = steps.after(membership.model, steps.pack(error, vector, is_answer=True))
    rounded.flags.writeable = False
    return group._replace(vector=rounded), membership._replace(error=error)


def round_average(steps: Steps, average: np.ndarray, membership: Membership) -> RoundedAverage:
    """Round the average of a group. All members get the same model."""
    step = whole = left = None
    if membership.model is None or not is_finite(average):
        whole = steps.format.pack_whole(average)
        model = steps.format.unpack_whole(whole)
    else:
        left = steps.difference(membership.model, average)
        if membership.left is not None:
            left += membership.left
        step = steps.pack(left, average, is_answer=True)
        model = steps.after(membership.model, step)
    model.flags.writeable = False
    kept = Membership(model, membership.error, left) if is_finite(model) else Membership()
    return RoundedAverage(model, step, whole, kept)
