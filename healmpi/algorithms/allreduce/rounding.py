"""`rule.codec` in an all-reduce: both of its halves carry rounded changes since the common model.

    a member                rounds its change, and sends each slice to the member that averages it
    that member             rounds the change of the average, and sends it to all
    each member             adds that to the common model

Each error is added to the next change (Tang et al. 2019, DoubleSqueeze). That of an average is
known only to the owner of its slice, so it is dropped when the members, and so the slices, change.
Slices consist of whole blocks of the codec, so the values do not depend on how they are cut.

A group computes with unpacked models, and links and counters get the packed size
(`EnterGroup.packed`). So each member repeats what the owners of the slices do.

A group whose members have different models averages in float32, so a codec saves little with churn
or slow nodes.
"""

import functools
import zlib
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.allreduce.quorum import GROUPS_KEPT
from healmpi.algorithms.averaging import Average
from healmpi.algorithms.heal_fast.slice_codec import SliceCodec, no_error, widened
from healmpi.algorithms.records import GroupRecord, Records, same
from healmpi.node import Action, EnterGroup
from healmpi.state import Stateful


@functools.lru_cache(GROUPS_KEPT)
def _as_array(members: tuple[int, ...]) -> np.ndarray:
    return np.array(members, np.int64)


class Rounding(Stateful):
    """What one node knows of the common model, and its errors. Models are float32 [size].

    - model: the node's initial model. buffers: number of its last values that are not rounded
    - mark: a checksum of 31 bits. Nodes with the same one round an average to the same bits
    - packed: floats that a packed model takes
    """

    def __init__(self, codec: str, model: np.ndarray, buffers: int):
        self._trained = len(model) - buffers
        self._codec = SliceCodec(codec, self._trained)
        self.packed = self._codec.words((0, len(model)))
        self._own_error = no_error(self._trained)
        self._sent_error = self._own_error  # it holds if the last model that was sent is averaged
        self._adopt(model, members=(), error=no_error(self._trained))

    def _adopt(self, model: np.ndarray, members: tuple[int, ...], error: np.ndarray) -> None:
        self._common = model
        self._members = members
        self._average_error = error
        checksum = 0
        for part in (model, _as_array(members), error):
            checksum = zlib.crc32(part.data, checksum)
        self.mark = checksum >> 1

    def to_send(self, model: np.ndarray, is_packed: bool) -> np.ndarray:
        """The model with the error so far, as the other members will have it."""
        if is_packed:
            sent, self._sent_error = self._rounded(model, self._own_error)
            return sent
        self._sent_error = no_error(self._trained)
        sent = model.copy()
        sent[: self._trained] += widened(self._own_error)
        sent.flags.writeable = False
        return sent

    def arrived(self, group: EnterGroup, average: np.ndarray, has_own: bool) -> np.ndarray:
        """The new common model. has_own: whether the average contains the node's model."""
        self._own_error = self._sent_error if has_own else no_error(self._trained)
        error = no_error(self._trained)
        if group.packed:
            earlier = self._average_error if group.members == self._members else error
            average, error = self._rounded(average, earlier)
        self._adopt(average, group.members, error)
        return average

    def _rounded(self, model: np.ndarray, error: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """The common model plus the rounded change, with the model's buffers; and the new error."""
        common = self._common[: self._trained]
        error = error.copy()
        with np.errstate(over="ignore", invalid="ignore"):  # a group refuses what is not finite
            _, change = self._codec.rounded(model[: self._trained] - common, error)
            rounded = np.concatenate([common + change, model[self._trained :]])
        rounded.flags.writeable = False
        return rounded, error


class RoundedRecord(NamedTuple):
    """A GroupRecord, and `adopted`: the model that the node has made of the average."""

    sent: np.ndarray | None
    members: tuple[int, ...]
    weights: tuple[int, ...]
    result: np.ndarray | None
    adopted: np.ndarray

    def objections(self, node: int, records: Records, average: Average) -> list[str]:
        """Return a sentence for each error."""
        first = next(
            member
            for member in self.members
            if type(record := records.get(member)) is RoundedRecord
            and record.members == self.members
        )
        # One member checks the average for all that have the same.
        if first == node or not same(records[first].result, self.result):
            group = GroupRecord(self.sent, self.members, self.weights, self.result)
            if objections := group.objections(node, records, average):
                return objections
        if same(records[first].adopted, self.adopted):
            return []
        return [f"rounded the average of group {list(self.members)} unlike node {first}"]

    def as_sent(self, node: int, actions: list[Action]) -> RoundedRecord:
        """Return the record with the model that really left the node."""
        return self._replace(sent=GroupRecord(self.sent).as_sent(node, actions).sent)
