"""Checks the actions of custom topologies and rules before they are carried out.

In one process almost any object can be passed by reference, but between ranks it must go through
MPI. An action that would fail there, or would change results, is therefore rejected in any run,
with a clear message. Shipped classes are not checked, since that takes time.
"""

from collections.abc import Sequence
from types import NoneType
from typing import Any

import numpy as np

from healmpi.config.catalogue import Chosen
from healmpi.faults.node_ids import NodeIds
from healmpi.messages import Message, numbered
from healmpi.node import (
    NEVER,
    Action,
    CycleStarted,
    EnterGroup,
    Event,
    GroupAbandoned,
    GroupAveraged,
    GroupReport,
    Node,
    Train,
)
from healmpi.settings import Misuse

_SMALLEST_ID, _LARGEST_ID = -(2**31), 2**31 - 1
_SMALLEST_NUMBER, _LARGEST_NUMBER = -(2**63), 2**63 - 1
_LARGEST_TICK = 2**48 - 1  # see transport/wire.py


class ActionChecks:
    """Checks the actions of the nodes of one rank.

    - ids: the ids of the nodes of the run
    - model_size: number of floats in a model
    """

    def __init__(self, chosen: Chosen, ids: NodeIds, model_size: int):
        self._ids, self._model_size = ids, model_size
        self._vector_size = chosen.vector_size(model_size)
        self._acts_in_steps = chosen.rule.acts_in_steps
        self._kinds, self._of_overlay = (
            frozenset(chosen.kinds),
            frozenset(chosen.topology.sent_kinds),
        )
        self._has_trained: set[int] = set()  # nodes that have returned Train in their cycle

    def __call__(
        self, node: Node, event: Event, tick: int, end: int, actions: Sequence[Action]
    ) -> None:
        """Raise Misuse if an action cannot be carried out.

        Makes all vectors read-only, and those in messages plain arrays.

        - event: the event to which the node has responded
        - end: tick before which the node must complete its cycle; NEVER if its round may take
          longer
        """
        if not isinstance(actions, list):
            raise Misuse(
                f"node {node.id} returns {actions!r} for the event {type(event).__name__}; "
                "expected a list of actions"
            )
        if type(event) is CycleStarted:
            self._has_trained.discard(node.id)
        node_id = self._ids.id_at(node.id)
        for place, action in enumerate(actions):
            if type(action) is Message:
                self._check_message(node_id, tick, end, action)
                if type(action.payload) not in (NoneType, tuple, np.ndarray):
                    # Counters and codecs know no subclasses, and other ranks get none either.
                    actions[place] = action._replace(payload=np.asarray(action.payload))
            elif type(action) is Train:
                self._check_once(node)
                what = f"node {node.id} trains a model that is"
                self._check_vector(what, action.model, self._model_size)
                if action.correction is not None:
                    what = f"node {node.id} passes a gradient correction that is"
                    self._check_vector(what, action.correction, self._model_size)
                if action.step_gradient is not None and not self._acts_in_steps:
                    raise Misuse(
                        f"node {node.id} returns Train with a step_gradient; its rule must declare "
                        "`acts_in_steps = True`"
                    )
            elif type(action) is EnterGroup:
                self._check_group(node_id, action)
            elif type(action) is not GroupReport:
                raise Misuse(
                    f"node {node.id} returns {action!r}, "
                    "which is not an action such as Message or Train"
                )
        # A group's outcome precedes the Step event of the same tick, so `wake` may equal `tick`.
        if node.wake <= tick and not isinstance(event, GroupAveraged | GroupAbandoned):
            raise Misuse(
                f"node {node.id} has a `wake` that is not after the current tick: "
                "set it to a later one or to NEVER"
            )
        if node.rule is not None and end <= node.rule.wake != NEVER:
            raise Misuse(
                f"node {node.id} sets `wake` to a tick after the end of the cycle: "
                "increase `ticks` of its rule"
            )

    def _check_once(self, node: Node) -> None:
        """A second training would repeat the batches of the first, or take its place."""
        if node.id in self._has_trained:
            raise Misuse(
                f"node {node.id} returns Train for the second time in cycle {node.cycle}; a node "
                "trains at most once in a cycle. For more steps, raise learner.local_steps"
            )
        if node.training:
            raise Misuse(
                f"node {node.id} returns Train in cycle {node.cycle} while it is still training; "
                "wait until `trained` is called"
            )
        self._has_trained.add(node.id)

    def _check_message(self, node: int, tick: int, end: int, message: Message) -> None:
        kind = numbered(message.kind)
        what = f"node {node} sends a message of kind {kind}"
        if kind not in self._kinds:
            raise Misuse(
                f"{what}, which is not declared: add it to `kinds` of the topology or rule"
            )
        if not (_is_whole(message.target) and 0 <= message.target < self._ids.limit):
            raise Misuse(
                f"{what} to {message.target!r}, "
                f"which is not a node id from 0 to {self._ids.limit - 1}"
            )
        if message.source != node:
            raise Misuse(f"{what} with the source {message.source!r}: it must be the node's own id")
        if tick + 1 >= end:
            whose = "topology" if kind in self._of_overlay else "rule"
            raise Misuse(f"{what} in the last tick of a cycle: increase `ticks` of its {whose}")
        numbers = (
            (message.number, _SMALLEST_NUMBER, _LARGEST_NUMBER),
            (message.cycle, _SMALLEST_ID, _LARGEST_ID),
            (message.tick, 0, _LARGEST_TICK),
        )
        if not all(_is_whole(one) and low <= one <= high for one, low, high in numbers):
            raise Misuse(
                f"{what} whose cycle, tick and number are {(*message[3:5], message.number)}: "
                "they must be 32-bit, 48-bit and 64-bit integers respectively, and the tick must not be negative"
            )
        payload = message.payload
        if type(payload) is tuple:
            if not all(_is_whole(one) and _SMALLEST_ID <= one <= _LARGEST_ID for one in payload):
                raise Misuse(
                    f"{what} with the payload {payload!r}: a tuple must hold 32-bit integers"
                )
        elif payload is not None:
            self._check_vector(f"{what} with a payload that is", payload, None)

    def _check_group(self, node: int, group: EnterGroup) -> None:
        what = f"node {node} enters a group"
        members, weights = list(group.members), list(group.weights)
        if (
            members != sorted(set(members))
            or node not in members
            or not all(_is_whole(one) and 0 <= one < self._ids.limit for one in members)
        ):
            raise Misuse(
                f"{what} of {members}: members must be ascending node ids and include the node"
            )
        if len(weights) != len(members) or not all(_is_whole(one) and one >= 0 for one in weights):
            raise Misuse(
                f"{what} with the weights {weights}: "
                f"expected one non-negative integer for each of the {len(members)} members"
            )
        self._check_vector(f"{what} with a vector that is", group.vector, self._vector_size)

    def _check_vector(self, what: str, vector: Any, size: int | None) -> None:
        """Check the type and shape of a vector, and make it read-only.

        size: required length; None if any is allowed
        """
        needed = (
            "a contiguous float32 vector"
            if size is None
            else f"a contiguous float32 vector of length {size}"
        )
        if not isinstance(vector, np.ndarray):
            raise Misuse(
                f"{what} a {type(vector).__name__}; "
                f"expected {needed}{' or a tuple of ids' if size is None else ''}"
            )
        fits = (
            vector.ndim == 1
            and vector.dtype == np.float32
            and vector.flags.c_contiguous
            and size in (None, len(vector))
        )
        if not fits:
            raise Misuse(f"{what} {vector.dtype} {list(vector.shape)}; expected {needed}")
        vector.flags.writeable = False


def _is_whole(value: Any) -> bool:
    return isinstance(value, int | np.integer)
