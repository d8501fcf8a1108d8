"""How a client catches up with `topk`, `int4` and `int2` where rounds overlap.

A client that is new, has restarted or has changed its hub may lack the version to which the next
changes refer. The version in float32 would occupy the hub's link for many rounds. So the hub sends it
rounded, and each answer names the version that it stands for:

    whole model     WHOLE + name, the rounded model
    changes         the name of the version before them, the packed changes, the name

The client then differs from that version by one rounding. That error does not grow, and it enters no
average, since the hub applies the client's changes to the version itself.
"""

import numpy as np

from healmpi.algorithms.codecs.common_model import WHOLE, Memory, check_of, joined
from healmpi.algorithms.codecs.overlapping_rounds import ForOverlappingRounds
from healmpi.messages import CLIENTS, Message, numbered, values_in


class WithNamedVersions(ForOverlappingRounds):
    """Answers name their version, so a rounded model can stand for it."""

    def _answer(self, memory: Memory, since: int) -> np.ndarray:
        name, model, _ = memory.versions[-1]
        steps = None if memory.whole is not None else memory.steps_since(since)
        if steps is not None:
            return self._smaller(joined(since, [*steps, joined(name, [])]), model)
        whole = self._pack_whole(model) if memory.whole is None else memory.whole
        return self._smaller(joined(WHOLE + name, [whole]), model)

    def _is_packed_answer(self, message: Message) -> bool:
        return numbered(message.kind).serves == CLIENTS and len(values_in(message)) != self._size

    def _read(self, memory: Memory, message: Message) -> np.ndarray | None:
        if self._is_packed_answer(message) and not self._is_whole(message.payload):
            message = message._replace(payload=message.payload[:-1])
        return super()._read(memory, message)

    def _note_received(self, memory: Memory, message: Message, vector: np.ndarray | None) -> None:
        if vector is None or not self._is_packed_answer(message):
            super()._note_received(memory, message, vector)
            return
        packed = message.payload
        name = check_of(packed) - WHOLE if self._is_whole(packed) else check_of(packed[-1:])
        memory.take(vector, name=name)
        memory.group = ()
