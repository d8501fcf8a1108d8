"""The events that a host passes to a node, and the actions that the node returns."""

import math
from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np

from healmpi.messages import Message

# Events, which the host passes to a node.


class CycleStarted(NamedTuple):
    """A cycle begins at this tick.

    - learn: False in a warm-up cycle, in which only the overlay runs
    - stepped: the overlay has already made its step (Topology.advance_all), so the round begins
    """

    tick: int
    cycle: int
    learn: bool = True
    stepped: bool = False


class Step(NamedTuple):
    """A tick, with the messages that have arrived, by ascending source."""

    tick: int
    messages: Sequence[Message]


class Trained(NamedTuple):
    """Local training has ended.

    - model: the trained model, float32 [size]
    - steps: number of optimizer steps
    - loss: mean loss of the batches, each before its step. It can be NaN or infinite, and is NaN in
      a Peer. `privacy.unit` does not protect it
    """

    tick: int
    model: np.ndarray
    steps: int = 0
    loss: float = math.nan


class Uploading(NamedTuple):
    """What the node has just sent keeps its link busy for so many ticks. Only if self-timed."""

    tick: int
    ticks: int


class GroupAveraged(NamedTuple):
    """A hub group has averaged.

    - vector: the average, float32 [size]; None: no member had a model
    - members: number of members
    - refused: number of members whose models were rejected
    - packed: that of the members' `EnterGroup`
    - unrounded: the average before `rule.codec` has rounded it, only for the audit; None: `vector`
    """

    tick: int
    epoch: int
    vector: np.ndarray | None
    members: int = 0
    refused: int = 0
    packed: int = 0
    unrounded: np.ndarray | None = None


class GroupAbandoned(NamedTuple):
    """A hub group was abandoned, because a member did not take part.

    Members that failed to enter the group also get this event.
    """

    tick: int
    epoch: int


Event = CycleStarted | Step | Trained | Uploading | GroupAveraged | GroupAbandoned


# Actions, which a node returns. The host sends each `Message` among them.

GradientAt = Callable[[np.ndarray], np.ndarray]
"""Returns the gradient of a batch at a model, with zeros for buffers. Both are float32 [size]."""


class Train(NamedTuple):
    """Train a model on the node's own shard.

    - model: float32 [size]
    - correction: added to each gradient, float32 [size], or None; ignored for buffers
    - poison: how to alter the samples, see learning/poisoning.py; '': not at all
    - step_gradient: see `MixingRule.step_gradient`, or None; it needs `Rule.acts_in_steps`
    """

    model: np.ndarray
    correction: np.ndarray | None = None
    poison: str = ""
    step_gradient: Callable[[np.ndarray, GradientAt], np.ndarray] | None = None


class EnterGroup(NamedTuple):
    """Average with a hub group.

    - epoch: id of the group
    - members: ascending ids; vectors are added in this order
    - weights: one for each member
    - vector: float32 [size]
    - reused: the same members averaged successfully in the previous round. Unless rounds are
      self-timed, it must have been in the previous cycle
    - checked: begin only when all members have entered
    - packed: floats that a vector takes on links and in counters, if it is rounded and the average
      will be; otherwise 0. The same for all members
    - may_round: `rule.codec` rounds the vector and the average, and sets `packed`. A member without
      a model must enter with zeros
    """

    epoch: int
    members: tuple[int, ...]
    weights: tuple[int, ...]
    vector: np.ndarray
    reused: bool
    checked: bool = False
    packed: int = 0
    may_round: bool = False


class GroupReport(NamedTuple):
    """The outcome of an attempt to average among hubs, for /groups in the results."""

    attempt: int
    epoch: int
    coordinator: int
    outcome: str
    reused: bool
    weight: int
    members: tuple[int, ...]


Action = Message | Train | EnterGroup | GroupReport
