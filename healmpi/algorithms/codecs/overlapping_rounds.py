"""The codecs `topk`, `int4` and `int2` where rounds overlap (`rule.trains_ahead`).

A client then sends its next model while an answer is still on its way to it. So the version that it
names is one behind the one that it will have, and each answer would repeat the last one's changes.
The hub therefore assumes that its last answer arrives. If that is lost, the client cannot read the
next one either, and falls two versions behind. The hub then sends all changes that it has missed.
"""

import numpy as np

from healmpi.algorithms.codecs.common_model import CommonModel, Memory


class ForOverlappingRounds(CommonModel):
    """Sends a client the changes since the last answer to it."""

    def _version_of(self, memory: Memory, client: int) -> int:
        named = memory.asked.get(client, -1)
        last = memory.answered.get(client, -1)
        is_on_its_way = memory.find(named) >= 0 and memory.find(last) == memory.find(named) + 1
        if memory.versions:
            memory.answered = {**memory.answered, client: memory.versions[-1][0]}
        return last if is_on_its_way else named

    def _has_closed(self, memory: Memory, model: np.ndarray) -> None:
        memory.computed = model
        known = {check for check, _, _ in memory.versions}
        memory.asked = {client: at for client, at in memory.asked.items() if at in known}
        memory.answered = {client: at for client, at in memory.answered.items() if at in known}
