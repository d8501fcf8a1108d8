"""The codecs `topk`, `int4` and `int2`: nodes send their changes since the last global model.

For rules with hubs or servers, whose nodes continue from a common model. steps.py says how changes
are packed. phi is the last global model that a client has received, theta its model, e its error:

    client    e <- decay e + phi - theta
              s <- e, packed                                   send s
              e <- e - s, when an answer arrives
    hub       theta = phi - s                                  average as usual to phi'
              l <- l + phi - phi'
              s' <- l, packed                                  answer with s'
              l <- l - s'
    client    phi <- phi - s'

So e and l keep what a client or a hub has not sent yet.

**Who has phi?** Each message has a checksum of the model to which its changes refer, and nodes keep
the last VERSIONS global models. Whole models are rounded to 16 or 8 bits.

- The answers of hubs that average together must give the same phi. After a change in their group
  all of them therefore answer with the whole model, which is rounded in the same way everywhere, and
  l is 0.
- After such an answer the hubs may still disagree, so a client sends its whole model next. It also
  does so if it has no global model, and after PATIENCE messages without an answer.
- If a hub does not have a client's phi, the client's model is lost. The message counts as a request
  for the global model, like MODEL_REQUEST.
- A client that has missed answers gets their changes too. If the hub does not have them, it sends
  phi unpacked, as float32. Averages that hubs send each other are not packed.

Do not leave out the whole models after a change of hubs: with 2 % of the messages lost, accuracy
with `topk` then falls from 0.86 to 0.51.

`topk` saves little when hubs change often or with `hub_exchange = 'p2p'`, and learns poorly below a
few thousand parameters. Most clients send no change for a given weight, which is why `median` and
`trimmed_mean` need `before = 'nnm'`. Hub groups average in float32: with 12 nodes, `topk` cuts the
traffic of `diloco` to 1/35, but that of `heal-diloco` only to a quarter. A rule with several
`message_vectors` cannot use `topk`.
"""

import zlib
from collections.abc import Callable, Sequence
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.codecs.codec import Codec, Unpacked, carries_model
from healmpi.algorithms.codecs.steps import StepFormat
from healmpi.algorithms.participation import MODEL_REQUEST
from healmpi.messages import CLIENTS, HUBS, Message, numbered
from healmpi.node import Action, GroupReport
from healmpi.state import Stateful

VERSIONS = 4
"""Number of global models that a node keeps."""

PATIENCE = 2
"""Number of messages without an answer after which a client sends its whole model."""

WHOLE = 2**31
"""Added to the checksum in a message that has a whole model."""


def checksum(model: np.ndarray) -> int:
    """The CRC-32 of the model without its highest bit, which is WHOLE."""
    return zlib.crc32(model.data) & ~WHOLE


class Memory(Stateful):
    """The codec's state for one node.

    - versions: the last global models, newest last: checksum, model, and the packed changes since
      the previous version, if this node computed them as a hub
    - whole: the newest version as a packed whole model, if this hub sends it in that form
    - settled: the newest version did not arrive as a whole model, so all hubs have it
    - error: e, float32 [StepFormat.shape]; None: 0
    - rest: what e becomes when an answer arrives
    - unanswered: number of models sent since the last answer
    - left: l, the changes that the last answers have left out, if this node made the newest version
    - asked: client -> checksum of its phi
    - group: the hubs that have the newest version, if this node made it as a hub
    - rounded_from: checksum of the model that `whole` stands for, see drawn_clients.py
    """

    rounded_from: int = -1

    unsaved: ClassVar[frozenset[str]] = frozenset(("asked",))
    not_owned: ClassVar[frozenset[str]] = frozenset()

    def __init__(self) -> None:
        self.versions: list[tuple[int, np.ndarray, np.ndarray | None]] = []
        self.error: np.ndarray | None = None
        self.rest: np.ndarray | None = None
        self.whole: np.ndarray | None = None
        self.settled = False
        self.unanswered = 0
        self.left: np.ndarray | None = None
        self.asked: dict[int, int] = {}
        self.group: tuple[int, ...] = ()

    def find(self, check: int) -> int:
        """Index of the version with this checksum; -1 if there is none."""
        places = [place for place, one in enumerate(self.versions) if one[0] == check]
        return places[-1] if places else -1

    def take(
        self,
        model: np.ndarray,
        step: np.ndarray | None = None,
        whole: np.ndarray | None = None,
        settled: bool = True,
    ) -> None:
        """Adopt a global model as the newest version.

        - step: packed changes since the previous version
        - whole, settled: new values of the attributes with these names
        """
        check = checksum(model)
        if not self.versions or self.versions[-1][0] != check:
            self.versions = [*self.versions[1 - VERSIONS :], (check, model, step)]
        self.whole, self.settled = whole, settled
        self.error, self.unanswered = self.rest, 0


class CommonModel(Codec):
    """Sends the changes since a common model.

    - size: number of floats in a model
    - step_format: how changes are packed
    - model_of: returns the current model of a node
    - buffers: number of floats at the end of a model that are sent unpacked, after the changes
    """

    def __init__(
        self,
        size: int,
        step_format: StepFormat,
        model_of: Callable[[int], np.ndarray | None],
        buffers: int = 0,
    ):
        self._size, self._format, self._model_of = size, step_format, model_of
        self._weights = size - buffers
        self._memories: dict[int, Memory] = {}
        self._unpacked = Unpacked()

    def join(self, node: int, model: np.ndarray) -> None:
        memory = self._memories[node] = Memory()
        memory.take(model)
        memory.group = (node,)

    def forget(self, node: int) -> None:
        self._memories[node] = Memory()

    def state(self) -> Any:
        return {node: memory.state() for node, memory in self._memories.items()}

    def restore(self, state: Any) -> None:
        self._memories = {node: Memory() for node in state}
        for node, memory in self._memories.items():
            memory.restore(state[node])

    def _memory(self, node: int) -> Memory:
        return self._memories.get(node) or self._memories.setdefault(node, Memory())

    def _pack_whole(self, model: np.ndarray) -> np.ndarray:
        return self._format.pack_whole(model)

    def _unpack_whole(self, packed: np.ndarray) -> np.ndarray:
        return self._format.unpack_whole(packed)

    # Sending.

    def encode(self, node: int, actions: Sequence[Action]) -> list[Action]:
        memory, model = self._memory(node), None
        packed: dict[tuple[int, int], np.ndarray] = {}
        found = []
        for action in actions:
            if type(action) is GroupReport and self._has_averaged(action):
                model = self._model_of(node)
                assert model is not None
                self._close(memory, action, model)
            elif type(action) is Message and action.kind == MODEL_REQUEST:
                memory.group = ()
                known = tuple(check for check, _, _ in memory.versions[-1:])
                action = action._replace(payload=known or None)
            elif carries_model(action):
                assert type(action) is Message
                serves, vector, since = numbered(action.kind).serves, action.payload, -1
                if serves == CLIENTS:
                    since = memory.asked.pop(action.target, -1)
                key = id(vector), since
                if key not in packed:
                    if not serves:
                        packed[key] = self._changes(memory, vector)
                    else:
                        # A Byzantine hub can send other models, which are not packed.
                        packed[key] = self._answer(memory, since) if vector is model else vector
                    packed[key].flags.writeable = False
                action = action._replace(payload=packed[key])
            found.append(action)
        return found

    @staticmethod
    def _has_averaged(report: GroupReport) -> bool:
        """Whether the hub has a new global model. A lone hub has none if it received no model."""
        return report.outcome == "averaged" or (
            report.outcome in ("solo", "alone") and report.weight > 0
        )

    def _difference(self, before: np.ndarray, after: np.ndarray) -> np.ndarray:
        """Return before - after as blocks, with zeros for the buffers and the padding."""
        blocks = np.zeros(self._format.shape, np.float32)
        weights = slice(self._weights)
        np.subtract(before[weights], after[weights], out=blocks.reshape(-1)[weights])
        return blocks

    def _step(self, change: np.ndarray, model: np.ndarray, is_answer: bool) -> np.ndarray:
        """Return the packed change, then the model's buffers. `change` keeps what is not sent."""
        packed = self._format.pack(change, is_answer)
        self._format.subtract(packed, change.reshape(-1))
        return np.concatenate([packed, model[self._weights :]])

    def _after(self, model: np.ndarray, step: np.ndarray) -> np.ndarray:
        """Return the model after applying a step that `_step` has packed."""
        found = model.copy()
        self._format.subtract(step, found)
        found[self._weights :] = step[self._format.words(step) :]
        return found

    def _changes(self, memory: Memory, model: np.ndarray) -> np.ndarray:
        """Return what a client sends: its packed changes, or its whole model."""
        memory.group, memory.rest = (), memory.error
        memory.unanswered += 1
        check, reference, _ = memory.versions[-1] if memory.versions else (0, model, None)
        if not memory.settled or memory.unanswered > PATIENCE or not is_finite(model):
            return self._smaller(joined(check + WHOLE, [self._pack_whole(model)]), model)
        error = self._difference(reference, model)
        if memory.error is not None:
            error += self._format.decay * memory.error
        step = self._step(error, model, is_answer=False)
        if len(step) + 1 >= self._size:
            return model
        memory.rest = error
        return joined(check, [step])

    def _smaller(self, packed: np.ndarray, model: np.ndarray) -> np.ndarray:
        """Return the packed message if it is smaller than the model, otherwise the model."""
        return packed if len(packed) < self._size else model

    def _close(self, memory: Memory, report: GroupReport, model: np.ndarray) -> None:
        """Hub: store the new global model as its clients will have it."""
        members = report.members
        continues = memory.group == members and (report.reused or len(members) == 1)
        step = whole = None
        if continues and is_finite(model):
            before = memory.versions[-1][1]
            left = self._difference(before, model)
            if memory.left is not None:
                left += memory.left
            step = self._step(left, model, is_answer=True)
            model = self._after(before, step)
            memory.left = left
        else:
            memory.left, whole = None, self._pack_whole(model)
            model = self._unpack_whole(whole)
        model.flags.writeable = False
        memory.take(model, step, whole, settled=continues)
        memory.group = members

    def _answer(self, memory: Memory, since: int) -> np.ndarray:
        """Return the newest version for a client.

        since: checksum of the client's last version; -1: unknown
        """
        model = memory.versions[-1][1]
        if memory.whole is not None:
            return self._smaller(joined(WHOLE, [memory.whole]), model)
        place = memory.find(since)
        steps = [step for _, _, step in memory.versions[place + 1 :]]
        known = [step for step in steps if step is not None]
        if place < 0 or len(known) < len(steps):
            return model
        return self._smaller(joined(since, known), model)

    # Receiving.

    def decode(self, node: int, messages: Sequence[Message]) -> list[Message]:
        memory, found = self._memory(node), []
        for message in messages:
            source, payload = message.source, message.payload
            if message.kind == MODEL_REQUEST and payload is not None:
                memory.asked[source] = payload[0]
                message = message._replace(payload=None)
            elif carries_model(message) and numbered(message.kind).serves != HUBS:
                vector = self._read(memory, message)
                if numbered(message.kind).serves == CLIENTS:
                    if vector is not None:
                        memory.take(vector, settled=self._is_settled(payload))
                        memory.group = ()
                elif len(payload) == self._size:
                    memory.asked.pop(source, None)
                else:
                    memory.asked[source] = _check_of(payload) % WHOLE
                message = message._replace(payload=vector)
            found.append(message)
        return found

    def _is_settled(self, payload: np.ndarray) -> bool:
        """Whether all hubs have the global model of this message, see `Memory.settled`."""
        return not self._is_whole(payload)

    def _is_whole(self, payload: np.ndarray) -> bool:
        """Whether a message has a packed whole model."""
        return len(payload) != self._size and _check_of(payload) >= WHOLE

    def _steps(self, payload: np.ndarray) -> list[np.ndarray]:
        """Return the packed changes in a message, in order."""
        found, rest = [], payload[1:]
        while len(rest):
            words = self._format.words(rest) + self._size - self._weights
            found.append(rest[:words])
            rest = rest[words:]
        return found

    def _read(self, memory: Memory, message: Message) -> np.ndarray | None:
        """Return the model of a message; None if it refers to an unknown version."""
        payload: np.ndarray = message.payload
        if len(payload) == self._size:
            return payload
        if self._is_whole(payload):
            return self._unpacked(message, None, lambda packed: self._unpack_whole(packed[1:]))
        place = memory.find(_check_of(payload))
        if place < 0:
            return None
        before = memory.versions[place][1]
        return self._unpacked(message, before, lambda packed: self._applied(before, packed))

    def _applied(self, model: np.ndarray, packed: np.ndarray) -> np.ndarray:
        """Return the model after all steps of a packed message."""
        for step in self._steps(packed):
            model = self._after(model, step)
        return model

    def as_received(self, node: int, actions: Sequence[Action]) -> list[Action]:
        memory = self._memory(node)
        return [
            one._replace(payload=self._read(memory, one))
            if type(one) is Message and carries_model(one)
            else one
            for one in actions
        ]


def joined(check: int, steps: Sequence[np.ndarray]) -> np.ndarray:
    """A packed message: the checksum of the version before the first step, then the steps."""
    return np.concatenate([np.array([check], np.uint32).view(np.float32), *steps])


def _check_of(packed: np.ndarray) -> int:
    return int(packed.view(np.uint32)[0])
