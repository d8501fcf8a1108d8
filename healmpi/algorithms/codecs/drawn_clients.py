"""The codecs `topk`, `int4` and `int2` where a server draws its clients (`rule.server_draws`).

A drawn client has missed the global models since its last round, so their changes are of no use to
it. The server sends the whole model instead, rounded to 8 bits, and adds what the rounding has left
out to its next model. Clients send their changes to that rounded model, as in common_model.py.
Several servers average their packed changes, as in group_changes.py.
"""

from collections.abc import Sequence

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.codecs import packing
from healmpi.algorithms.codecs.codec import carries_model
from healmpi.algorithms.codecs.common_model import WHOLE, CommonModel, Memory, checksum, joined
from healmpi.algorithms.codecs.group_changes import RoundedAverage
from healmpi.messages import CLIENTS, Message, numbered
from healmpi.node import Action, GroupReport


class ForDrawnClients(CommonModel):
    """Sends whole global models, and the clients' changes to them."""

    def encode(self, node: int, actions: Sequence[Action]) -> list[Action]:
        memory = self._memory(node)
        packed: dict[int, np.ndarray] = {}  # by the id of the vector, which many clients get
        found: list[Action] = []
        for action in actions:
            if type(action) is GroupReport:
                self._leave(memory, action)
                found.append(action)
            elif type(action) is Message and _is_global_model(action):
                if id(action.payload) not in packed:
                    packed[id(action.payload)] = self._global_model(memory, action.payload)
                found.append(action._replace(payload=packed[id(action.payload)]))
            else:
                found += super().encode(node, [action])
        return found

    def _global_model(self, memory: Memory, model: np.ndarray) -> np.ndarray:
        """Return the packed model, and store it as the clients will have it."""
        check = checksum(model)
        if memory.whole is None or memory.rounded_from != check:
            target = model if memory.left is None else model + memory.left
            whole = self._pack_whole(target)
            if len(whole) + 1 >= self._size or not is_finite(target):
                memory.take(model)
                return model
            rounded = self._unpack_whole(whole)
            rounded.flags.writeable = False
            memory.take(rounded, whole=whole)
            memory.rounded_from = check
            memory.left = target - rounded
            memory.left[self._weights :] = 0  # a sum could make a variance negative
        assert memory.whole is not None
        message = joined(WHOLE, [memory.whole])
        message.flags.writeable = False
        return message

    def _take_average(
        self,
        memory: Memory,
        average: RoundedAverage,
        before: np.ndarray | None,
        members: tuple[int, ...],
    ) -> None:
        """Store nothing: a global model is packed for clients only once it is sent."""

    def _pack_whole(self, model: np.ndarray) -> np.ndarray:
        return packing.pack_int8(model, self._size - self._weights)

    def _unpack_whole(self, packed: np.ndarray) -> np.ndarray:
        return packing.unpack_int8(packed)

    def _is_settled(self, payload: np.ndarray) -> bool:
        return True  # a client answers the server from which it has the model


def _is_global_model(message: Message) -> bool:
    return carries_model(message) and numbered(message.kind).serves == CLIENTS
