"""The state that the training loop and the background thread of a peer share.

There is no lock: an attribute is replaced as a whole or entry by entry, and most have one writer.
Both write these:

- plan, change_at: as `plan` and `changes_in` in protocol/messages.py, but the step counts from 0
- taken: the loop notes the offer that it has loaded; the thread replaces one that an update outdates
- reset: the thread sets it, and the loop clears it before it loads those values

Two counters tell stale entries from current ones:

- epoch: how many teams the peer has entered, so it is new if one is entered again
- serial: the number of an update in that team, from 1; elsewhere the last that the thread has seen
"""

import math
import queue
import threading
from typing import NamedTuple

import numpy as np

from healmpi.algorithms.codecs.changes import as_float32
from healmpi.peer.board import Board

FINGERPRINT_STEPS = 128
FINGERPRINT_BITS = 4
"""The steps in a complete fingerprint, and the bits of each."""

NO_POSITION = "null"

SAMPLE_STRIDE = 1024
"""Every so many values show at a glance that a change is not empty."""


class Update(NamedTuple):
    """What the loop has learnt in one fragment. Vectors are float32, or bfloat16 (codecs/changes.py).

    - values, base: with and without its own steps since the fragment's last update
    - step, steps: all steps of the loop, and those since that update
    - cost: the ticks that it has spent on the peer since it last submitted the first fragment
    - linger: None unless the loop has ended; then the ticks that it waits for others
    - is_last, is_awaited: no update of the fragment follows; the loop waits for its offer
    - norm: the Euclidean norm of `values`, if it is known
    - position: the loop's in its data after `step`, as JSON
    - global_step: the loop's `Peer.global_step` after `step`
    """

    epoch: int
    serial: int
    values: np.ndarray
    base: np.ndarray
    step: int
    steps: int
    cost: int = 0
    linger: int | None = None
    fragment: int = 0
    is_last: bool = False
    is_awaited: bool = False
    norm: float = math.inf
    position: str = NO_POSITION
    global_step: int = 0

    def widened(self) -> Update:
        values, base = as_float32(self.values, self.base)
        return self._replace(values=values, base=base)

    def is_empty(self, trained: int) -> bool:
        """Whether so many first values are unchanged."""
        return all(
            np.array_equal(*as_float32(self.values[:trained:stride], self.base[:trained:stride]))
            for stride in (SAMPLE_STRIDE, 1)
        )

    def change(self, trained: int) -> np.ndarray:
        """What the steps have changed. After so many values come buffers, which stay values."""
        change = self.values - self.base
        change[trained:] = self.values[trained:]
        change.flags.writeable = False
        return change


class Offer(NamedTuple):
    """A fragment of the team's model, plus what it lacks of its updates up to `serial`."""

    epoch: int
    serial: int
    model: np.ndarray


class Reset(NamedTuple):
    """The loop has diverged. It shall go on from these values, without its unsent steps."""

    epoch: int
    fragments: tuple[np.ndarray, ...]


class SyncRequest(NamedTuple):
    """The loop shall submit these fragments when its count of steps has reached `step`.

    - waits: the loop shall then wait until each of them has an offer with the serial of its update
    - step_time: if not 0, it may wait for them as far as its budget allows; the ticks of a step
    """

    epoch: int
    serial: int
    step: int
    fragments: tuple[int, ...] = (0,)
    waits: bool = False
    step_time: int = 0


class Freshness(NamedTuple):
    """How well averaging has lately kept up with a loop. All is empty until that is known.

    - interval: the loop's steps between two averages of a fragment
    - age: its steps from submitting a fragment until it can load the average; 0 if it waits
    - codec: the precision in which changes travel, as in `rule.codec`
    - limit: what keeps averages from being more frequent: 'link', 'processor', 'options', 'peers'
      that are slower, or ''
    """

    interval: float = 0.0
    age: float = 0.0
    codec: str = ""
    limit: str = ""


class OptimizerKind(NamedTuple):
    """What is known of the loop's optimizers.

    - has_gradients, is_sgd: the peer can read and correct their gradients; all are torch's SGD
    - has_room: the memory has room for control variates
    - trained_part: of the model's trained values that they have
    - step_factor, warmth: of their last step, the factor and the part that a warm-up would leave
    """

    is_known: bool = False
    momentum: float = 0.0
    has_gradients: bool = False
    is_sgd: bool = False
    trained_part: float = 1.0
    step_factor: float = 1.0
    warmth: float = 1.0
    has_room: bool = True


class Tuning(NamedTuple):
    """How the loop's optimizers shall step.

    - factor: of the steps that do not depend on the gradient's size, but not of their decay
    - momentum: a loop with such steps adds this part of the team's last move to its model
    - is_eased, is_scaled: fresh optimizers get a warm-up; not only torch's Adams do
    - corrects: their gradients get control variates
    - damps: where their steps oscillate, the loop loads only a part of an average
    """

    factor: float = 1.0
    momentum: float = 0.0
    is_eased: bool = False
    is_scaled: bool = False
    corrects: bool = False
    damps: bool = False


class OtherSteps(NamedTuple):
    """How far a team is.

    - steps: of all peers, without those that the loop has counted in `SharedState.steps`
    - global_step: the highest `Peer.global_step` that any loop has submitted
    """

    epoch: int
    steps: int
    global_step: int = 0


class Rate(NamedTuple):
    """The highest learning rate that a loop has set for one step. 0: it is not known."""

    global_step: int = 0
    value: float = 0.0


class Place(NamedTuple):
    """One among `size`, counted from 0."""

    rank: int = 0
    size: int = 1

    def divided(self, inner: Place) -> Place:
        """If this place has every n-th item: the place that has a part of those."""
        return Place(self.rank + self.size * inner.rank, self.size * inner.size)


class SharedState:
    """What the two threads write for each other. `board` has what concerns the other peers.

    From the loop:

    - steps, samples: how many it has made and seen
    - position: `Peer.position` as JSON; that of the checkpoint before the thread starts
    - updates: in their order
    - optimizer, gradients: its kind, and by fragment the requested means. The thread takes these
    - rate: of its last step
    - is_newcomer: it has joined a team that was far ahead of its optimizers
    - fingerprint: of its first steps (training/fingerprint.py)
    - flushed: an event for the thread to set once the updates so far are delivered and saved
    - waits: whether its steps wait for their averages. It is set before the thread starts
    - chooses_wait: the user has left that open, so they wait where that costs little
    - is_waiting: a step is waiting now
    - taken: by fragment, the last offer that it has continued from. Between an update and the next
      offer, the thread may replace it

    From the thread:

    - offers, sync_request: the latest ones; an offer for each fragment
    - has_offered: set after each new offer, for a loop that waits. The loop clears it
    - reset: set when steps are left out. The loop clears it
    - share: the loop's present share in the team's model; 1 if it trains alone, 0 if unknown
    - tuning, full_factor: for the loop's optimizers; the factor to which theirs grows
    - gradient_requests, corrections: by fragment. The loop takes these
    - freshness: for the status and the log
    - portion: how many offers a step may take
    - pieces: grows while a team's model arrives
    - awaits_step: whether each step must wake it, because the peer's share depends on that
    - carried: what came with the team's model, see BorrowedModel.carried
    - settled: the records that all peers end with (proposals.py)
    - progress: how far the team is
    - place: this peer's among those that train
    - failure: why the thread has ended
    - final_warning: None until a peer that has finished may leave; then what its model lacks, or ''
    - finishers, had_company, leaves_early: set with it. How many peers have ended together; whether
      any member was there; whether some train on
    - has_joined, has_ended: set when the loop may begin, and after `final_warning`; both after a failure
    """

    def __init__(self) -> None:
        self.steps = 0
        self.samples = 0
        self.position = NO_POSITION
        self.updates = queue.SimpleQueue[Update]()
        self.rate = Rate()
        self.is_newcomer = False
        self.fingerprint = ""
        self.flushed: threading.Event | None = None
        self.taken: list[Offer] = []
        self.offers: list[Offer] = []
        self.waits = False
        self.chooses_wait = False
        self.is_waiting = False
        self.board = Board()
        self.has_offered = threading.Event()
        self.reset: Reset | None = None
        self.share = 0.0
        self.optimizer = OptimizerKind()
        self.tuning = Tuning()
        self.full_factor = 1.0
        self.gradient_requests: set[int] = set()
        self.gradients: dict[int, np.ndarray] = {}
        self.corrections: dict[int, np.ndarray] = {}
        self.freshness = Freshness()
        self.portion = 1
        self.pieces = 0
        self.sync_request: SyncRequest | None = None
        self.awaits_step = False
        self.carried = b""
        self.settled = b""
        self.progress = OtherSteps(epoch=0, steps=0)
        self.place = Place()
        self.failure: Exception | None = None
        self.final_warning: str | None = None
        self.finishers = 1
        self.had_company = False
        self.leaves_early = False
        self.plan = 0
        self.change_at: int | None = None
        self.has_joined = threading.Event()
        self.has_ended = threading.Event()

    def note_change(self, step: int) -> None:
        self.change_at = step if self.change_at is None else min(self.change_at, step)
