"""The codecs `topk`, `int4` and `int2` where rounds overlap (`rule.trains_ahead`).

A client then sends its next model while an answer is still on its way to it. So the version that it
names is one behind the one that it will have, and each answer would repeat the last one's changes.
The hub therefore assumes that its last answer arrives. If that is lost, the client cannot read the
next one either, and falls two versions behind. The hub then sends all changes that it has missed.

A server, or a hub without a group, keeps its global models as it has computed them, while its
clients get them rounded. It reads a client's changes as changes of the computed model. That model
thus has all updates, and its difference from the rounded one is what is left to send. Otherwise the
hub would take its own rounding errors for updates, two rounds after it has made them. With `topk`
these errors then build up.
"""

from collections.abc import Sequence

import numpy as np

from healmpi.algorithms.codecs.codec import carries_model
from healmpi.algorithms.codecs.common_model import CommonModel, Memory
from healmpi.messages import Message, numbered, values_in, with_values


class ForOverlappingRounds(CommonModel):
    """Sends a client the changes since the last answer to it."""

    # Sending.

    def _version_of(self, memory: Memory, client: int) -> int:
        named = memory.asked.get(client, -1)
        last = memory.answered.get(client, -1)
        is_on_its_way = memory.find(named) >= 0 and memory.find(last) == memory.find(named) + 1
        if memory.versions:
            memory.answered = {**memory.answered, client: memory.versions[-1][0]}
        return last if is_on_its_way else named

    def _has_closed(self, memory: Memory, model: np.ndarray) -> None:
        memory.computed = model
        memory.left = None  # the next computed model contains it
        known = {check for check, _, _ in memory.versions}
        memory.asked = {client: at for client, at in memory.asked.items() if at in known}
        memory.answered = {client: at for client, at in memory.answered.items() if at in known}
        unrounded = {check: kept for check, kept in memory.unrounded.items() if check in known}
        check, rounded, _ = memory.versions[-1]
        if model is not rounded:  # otherwise its group has rounded it already
            unrounded[check] = model
        memory.unrounded = unrounded

    # Receiving.

    def decode(self, node: int, messages: Sequence[Message]) -> list[Message]:
        decode = super().decode
        if not self._memory(node).unrounded:
            return decode(node, messages)
        # One by one, since two models of a client can refer to different versions.
        return [self._without_rounding(node, *decode(node, [message])) for message in messages]

    def _without_rounding(self, hub: int, message: Message) -> Message:
        """Return an unpacked message as if its client had got the global model without rounding."""
        if not carries_model(message) or numbered(message.kind).serves:
            return message
        memory = self._memory(hub)
        check = memory.asked.get(message.source, -1)
        place = memory.find(check)
        if place < 0 or check not in memory.unrounded:
            return message
        _, rounded, _ = memory.versions[place]
        weights = slice(self._weights)
        model = values_in(message).copy()
        model[weights] += memory.unrounded[check][weights] - rounded[weights]
        model.flags.writeable = False
        return with_values(message, model)
