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

- The answers of hubs that average together must give the same phi. They answer with the step of
  their group, see group_changes.py. After a change in the group all of them answer with the whole
  model, which is rounded in the same way everywhere, and l is 0.
- After such an answer the hubs may still disagree, so a client sends its whole model next. It also
  does so if it has no global model, and after PATIENCE messages without an answer.
- If a hub does not have a client's phi, the client's model is lost. The message counts as a request
  for the global model, like MODEL_REQUEST.
- A client that has missed answers gets their changes too. If the hub does not have them, it sends
  phi unpacked, as float32. Averages that hubs send each other in messages are whole models.

Do not leave out the whole models after a change of hubs: with 2 % of the messages lost, accuracy
with `topk` then falls from 0.86 to 0.51.

`topk` saves little when hubs change often or with `hub_exchange = 'p2p'`, and learns poorly below a
few thousand parameters. Most clients send no change for a given weight, which is why `median` and
`trimmed_mean` need `before = 'nnm'`, also among hubs. A rule with several `message_vectors` cannot
use `topk`.

Ids that are appended to a model travel unchanged. If the model is lost, they are lost with it.
"""

import zlib
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, ClassVar

import numpy as np

from healmpi.algorithms.averaging import is_finite
from healmpi.algorithms.codecs.codec import Codec, Unpacked, carries_model
from healmpi.algorithms.codecs.group_changes import (
    Membership,
    RoundedAverage,
    round_average,
    round_entry,
)
from healmpi.algorithms.codecs.steps import StepFormat, Steps
from healmpi.algorithms.participation import MODEL_REQUEST
from healmpi.algorithms.records import same
from healmpi.messages import CLIENTS, HUBS, Message, appended_ids, numbered, values_in, with_values
from healmpi.node import Action, EnterGroup, GroupAveraged, GroupReport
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
    - membership: what this hub has kept from the last average of its group
    - entered: the epoch of the group in which this hub is averaging, and its membership there
    - answered, computed: client -> checksum of the last version sent to it; the last global model
      that this hub has computed. See overlapping_rounds.py
    - unrounded: there, checksum of a version that this hub has rounded alone -> the model before that
    """

    rounded_from: int = -1
    membership: Membership = Membership()
    entered: tuple[int, Membership] | None = None
    answered: Mapping[int, int] = MappingProxyType({})
    computed: np.ndarray | None = None
    unrounded: Mapping[int, np.ndarray] = MappingProxyType({})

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

    def state(self) -> dict[str, Any]:
        state = super().state()
        # A named tuple is not plain data.
        state["own"]["membership"] = tuple(self.membership)
        if self.entered is not None:
            epoch, membership = self.entered
            state["own"]["entered"] = epoch, tuple(membership)
        return state

    def restore(self, state: dict[str, Any]) -> None:
        super().restore(state)
        self.membership = Membership(*self.membership)
        if self.entered is not None:
            epoch, membership = self.entered
            self.entered = epoch, Membership(*membership)

    def find(self, check: int) -> int:
        """Index of the version with this checksum; -1 if there is none."""
        places = [place for place, one in enumerate(self.versions) if one[0] == check]
        return places[-1] if places else -1

    def steps_since(self, check: int) -> list[np.ndarray] | None:
        """The packed changes from a version to the newest one; None if any of them is unknown."""
        place = self.find(check)
        steps = [step for _, _, step in self.versions[place + 1 :]]
        known = [step for step in steps if step is not None]
        return known if place >= 0 and len(known) == len(steps) else None

    def take(
        self,
        model: np.ndarray,
        step: np.ndarray | None = None,
        whole: np.ndarray | None = None,
        settled: bool = True,
        name: int | None = None,
    ) -> None:
        """Adopt a global model as the newest version.

        - step: packed changes since the previous version
        - whole, settled: new values of the attributes with these names
        - name: the checksum of the version that the model stands for, if that is not its own
        """
        check = checksum(model) if name is None else name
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
        self._steps = Steps(step_format, size, buffers)
        self._memories: dict[int, Memory] = {}
        # The last result of `averaged`, until `encode` gets the hub's report that it has taken it.
        self._average: RoundedAverage | None = None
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
        memory = self._memory(node)
        model = memory.computed
        packed: dict[tuple[str, int, int], np.ndarray] = {}
        found = []
        for action in actions:
            if type(action) is EnterGroup and action.may_round:
                action = self._enter(memory, action)
            elif type(action) is GroupReport:
                average = self._leave(memory, action)
                if self._has_averaged(action):
                    model = self._model_of(node)
                    assert model is not None
                    if average is None:
                        self._close(memory, action, model)
                    self._has_closed(memory, model)
            elif type(action) is Message and action.kind == MODEL_REQUEST:
                memory.group = ()
                known = tuple(check for check, _, _ in memory.versions[-1:])
                action = action._replace(payload=known or None)
            elif carries_model(action):
                assert type(action) is Message
                action = self._packed(memory, action, model, packed)
            found.append(action)
        return found

    def _packed(
        self,
        memory: Memory,
        message: Message,
        model: np.ndarray | None,
        known: dict[tuple[str, int, int], np.ndarray],
    ) -> Message:
        """Return a message with its model packed.

        - model: the global model that the node has just computed as a hub, or None
        - known: the vectors that were packed for other messages of the same event
        """
        serves = numbered(message.kind).serves
        vector = values_in(message)
        since = self._version_of(memory, message.target) if serves == CLIENTS else -1
        has_ids = appended_ids(message) > 0
        # With other ids, the same model is another array.
        key = serves, checksum(vector) if has_ids else id(vector), since
        if key not in known:
            if not serves:
                packed = self._changes(memory, vector)
            elif serves == HUBS:
                packed = self._smaller(joined(WHOLE, [self._pack_whole(vector)]), vector)
            elif vector is model or (has_ids and same(vector, model)):
                packed = self._answer(memory, since)
            else:
                packed = vector  # a Byzantine hub can send other models, which are not packed
            packed.flags.writeable = False
            known[key] = packed
        return with_values(message, known[key])

    def _version_of(self, memory: Memory, client: int) -> int:
        """Return the checksum of the version that a client has when this answer arrives, or -1."""
        return memory.asked.pop(client, -1)

    def _has_closed(self, memory: Memory, model: np.ndarray) -> None:
        """Called when a hub has computed this global model, and stored its new version."""

    @staticmethod
    def _has_averaged(report: GroupReport) -> bool:
        """Whether the hub has a new global model. A lone hub has none if it received no model."""
        return report.outcome == "averaged" or (
            report.outcome in ("solo", "alone") and report.weight > 0
        )

    def _changes(self, memory: Memory, model: np.ndarray) -> np.ndarray:
        """Return what a client sends: its packed changes, or its whole model."""
        memory.group, memory.rest = (), memory.error
        memory.unanswered += 1
        check, reference, _ = memory.versions[-1] if memory.versions else (0, model, None)
        if not memory.settled or memory.unanswered > PATIENCE or not is_finite(model):
            return self._smaller(joined(check + WHOLE, [self._pack_whole(model)]), model)
        error = self._steps.difference(reference, model)
        if memory.error is not None:
            error += self._format.decay * memory.error
        step = self._steps.pack(error, model, is_answer=False)
        if len(step) + 1 >= self._size:
            return model
        memory.rest = error
        return joined(check, [step])

    def _smaller(self, packed: np.ndarray, model: np.ndarray) -> np.ndarray:
        """Return the packed message if it is smaller than the model, otherwise the model."""
        return packed if len(packed) < self._size else model

    def _close(self, memory: Memory, report: GroupReport, model: np.ndarray) -> None:
        """Hub: store a global model that no group has rounded, as its clients will have it."""
        members = report.members
        continues = memory.group == members and (report.reused or len(members) == 1)
        step = whole = None
        if continues and is_finite(model):
            before = memory.versions[-1][1]
            left = self._steps.difference(before, model)
            if memory.left is not None:
                left += memory.left
            step = self._steps.pack(left, model, is_answer=True)
            model = self._steps.after(before, step)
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
        steps = memory.steps_since(since)
        return model if steps is None else self._smaller(joined(since, steps), model)

    # Groups of hubs.

    def _enter(self, memory: Memory, group: EnterGroup) -> EnterGroup:
        """Return a hub's entry into its group with the rounded vector."""
        group, membership = round_entry(self._steps, group, memory.membership)
        memory.entered = group.epoch, membership
        return group

    def averaged(self, node: int, event: GroupAveraged) -> GroupAveraged:
        epoch, membership = self._memory(node).entered or (None, Membership())
        self._average = None
        if epoch != event.epoch or event.vector is None:
            return event
        self._average = round_average(self._steps, event.vector, membership)
        return event._replace(vector=self._average.model, unrounded=event.vector)

    def _leave(self, memory: Memory, report: GroupReport) -> RoundedAverage | None:
        """Note how a hub's attempt has ended. Returns the rounded average, if it has taken one."""
        if report.outcome == "split":
            return None  # a remark on an earlier attempt
        epoch, membership = memory.entered or (None, Membership())
        average = self._average if (epoch, report.outcome) == (report.epoch, "averaged") else None
        self._average = None
        memory.entered = None
        if average is not None:
            self._take_average(memory, average, membership.model, report.members)
            memory.membership = average.membership
        else:
            memory.membership = membership if report.outcome == "empty" else Membership()
        return average

    def _take_average(
        self,
        memory: Memory,
        average: RoundedAverage,
        before: np.ndarray | None,
        members: tuple[int, ...],
    ) -> None:
        """Store a group's result for the hub's clients. before: the model to which its step refers."""
        if before is not None and average.step is not None:
            memory.take(before)  # a late answer of another hub may have become the newest version
        memory.take(average.model, average.step, average.whole, settled=average.step is not None)
        memory.left = None
        memory.group = members

    # Receiving.

    def decode(self, node: int, messages: Sequence[Message]) -> list[Message]:
        memory, found = self._memory(node), []
        for message in messages:
            if message.kind == MODEL_REQUEST and message.payload is not None:
                memory.asked[message.source] = message.payload[0]
                message = message._replace(payload=None)
            elif carries_model(message):
                vector = self._read(memory, message)
                self._note_received(memory, message, vector)
                message = _with_model(message, vector)
            found.append(message)
        return found

    def _note_received(self, memory: Memory, message: Message, vector: np.ndarray | None) -> None:
        """Keep a global model, or the version that a client has. vector: the unpacked model."""
        serves = numbered(message.kind).serves
        packed = values_in(message)
        if serves == CLIENTS and vector is not None:
            memory.take(vector, settled=self._is_settled(packed))
            memory.group = ()
        elif not serves and len(packed) == self._size:
            memory.asked.pop(message.source, None)
        elif not serves:
            memory.asked[message.source] = check_of(packed) % WHOLE

    def _is_settled(self, payload: np.ndarray) -> bool:
        """Whether all hubs have the global model of this message, see `Memory.settled`."""
        return not self._is_whole(payload)

    def _is_whole(self, payload: np.ndarray) -> bool:
        """Whether a message has a packed whole model."""
        return len(payload) != self._size and check_of(payload) >= WHOLE

    def _read(self, memory: Memory, message: Message) -> np.ndarray | None:
        """Return the model of a message; None if it refers to an unknown version."""
        payload = values_in(message)
        message = message._replace(payload=payload)
        if len(payload) == self._size:
            return payload
        if self._is_whole(payload):
            return self._unpacked(message, None, lambda packed: self._unpack_whole(packed[1:]))
        place = memory.find(check_of(payload))
        if place < 0:
            return None
        before = memory.versions[place][1]
        return self._unpacked(message, before, lambda packed: self._applied(before, packed))

    def _applied(self, model: np.ndarray, packed: np.ndarray) -> np.ndarray:
        """Return the model after all steps of a packed message."""
        for step in self._steps.split(packed[1:]):
            model = self._steps.after(model, step)
        return model

    def as_received(self, node: int, actions: Sequence[Action]) -> list[Action]:
        memory = self._memory(node)
        return [
            _with_model(one, self._read(memory, one))
            if type(one) is Message and carries_model(one)
            else one
            for one in actions
        ]


def joined(check: int, steps: Sequence[np.ndarray]) -> np.ndarray:
    """A packed message: the checksum of the version before the first step, then the steps."""
    return np.concatenate([np.array([check], np.uint32).view(np.float32), *steps])


def _with_model(message: Message, model: np.ndarray | None) -> Message:
    """The message with its unpacked model and its appended ids; without a model, with neither."""
    return message._replace(payload=None) if model is None else with_values(message, model)


def check_of(packed: np.ndarray) -> int:
    """The first word of a packed message."""
    return int(packed.view(np.uint32)[0])
