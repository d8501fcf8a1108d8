"""What both ways of averaging have in common: cycles, rounds, and a peer that is alone.

Cycles are counted by each peer for itself, from the count of the peer through which it has joined.
A peer that is alone makes no rounds: its own model is the common one, until it meets another peer.
"""

import logging
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from healmpi import streams
from healmpi.config import waits
from healmpi.messages import Message
from healmpi.overlay.topology import Start
from healmpi.peer.failure_times import HEARTBEAT_TICKS
from healmpi.peer.options import Plan
from healmpi.peer.protocol.layout import Layout
from healmpi.peer.protocol.membership.peer_table import Contact
from healmpi.peer.round import messages as round_messages
from healmpi.peer.round.fragment import Fragment
from healmpi.peer.shared_state import Offer, SharedState, Update
from healmpi.transport.clock import TICKS_IN_S

if TYPE_CHECKING:
    from healmpi.peer.event_log import EventLog

LOG = logging.getLogger("healmpi.peer")

FROZEN_AFTER_TICKS = 4 * HEARTBEAT_TICKS
"""A peer that is this late for a cycle was frozen. Its node is told of the cycles that it missed."""

WARN_AFTER_TICKS = 60 * TICKS_IN_S
"""After this time without an average, a peer that trains warns. The time then doubles."""

WARNING_INTERVAL_TICKS = 60 * TICKS_IN_S
"""The least time between two warnings of one member's outliers."""

LEFT_OUT = (
    "steps of member %s are left out, since their change is vastly larger than the weights and the "
    "others' changes. It goes on from the team's model; check its learning rate and its data"
)

SEED_BITS = 31
"""Peers share no seed, so each draws its own."""


class RunnerContext(NamedTuple):
    """What a runner needs of its peer.

    - node: its id
    - send: takes the message of a rule or an overlay for another peer
    - send_batch: takes the id of another peer, and messages of the streamed round
    - cpu_ticks: returns the ticks of processor time that the thread and the transport have used so far
    - dials_out, is_dedicated: it accepts no connections; it is a `healmpi hub`
    - name_of: returns what users call the member with an id
    """

    plan: Plan
    layout: Layout
    node: int
    shared: SharedState
    send: Callable[[Message], None]
    send_batch: Callable[[int, Sequence[round_messages.Message]], None]
    cpu_ticks: Callable[[], int]
    random_bits: Callable[[int], int]
    event_log: EventLog | None
    dials_out: bool
    is_dedicated: bool
    name_of: Callable[[int], str] = str


class TeamPosition(NamedTuple):
    """Where a team stands when a peer enters it. A founder begins in cycle 0.

    - epoch: how many teams the peer has entered
    - pulled: the same fragments with their heads, if they come from the hubs
    - keeps_mean: as in its Snapshot
    """

    epoch: int
    fragments: Sequence[np.ndarray]
    momentum: Sequence[np.ndarray]
    cycle: int
    round: int
    pulled: Sequence[Fragment] = ()
    keeps_mean: bool = False


class Delivery(NamedTuple):
    """Messages of the streamed round, with the id of their sender."""

    sender: int
    messages: Sequence[round_messages.Message]


Arrival = Message | Delivery


class Runner:
    """One peer's averaging in one team. Times are ticks.

    - common: the fragments of the last common model
    - momentum: those of the outer momentum of a streamed round, if any
    - round: the number of averages that the team has made
    - averaged_at: when it has last had one
    - callers: the ids of the live peers that only dial out
    - heard_round, heard_cycle: the largest ones of other peers
    - heard_at: when the common model last changed, if that shows that the end draws near
    - has_finished: whether the loop has made its last update
    """

    def __init__(self, context: RunnerContext, position: TeamPosition, period: int, now: int):
        self._context = context
        self._epoch = position.epoch
        self.common = [*position.fragments]
        self.momentum = [*position.momentum]
        self.averaged_at: int | None = None
        self.callers: Sequence[int] = ()
        self.cycle = position.cycle
        self.round = position.round
        self.heard_round = 0
        self.heard_cycle = 0
        self.heard_at = 0
        self.has_finished = False
        self._joins = self.cycle > 0
        self._period = period
        self._next_cycle = now
        self._serial = 0
        self._serials = [0] * len(self.common)  # by fragment
        self._waiting_since: int | None = None  # of the first update after the last average
        self._long = WARN_AFTER_TICKS
        self._quiet_until: dict[int, int] = {}  # by the id of a member with outliers
        context.shared.offers = [Offer(self._epoch, 0, values) for values in self.common]

    # For the member. The user's thread may read `model`, `is_hub` and `round`.

    @property
    def has_company(self) -> bool:
        """Whether it has met other peers, and not parted since."""
        raise NotImplementedError

    @property
    def is_ready(self) -> bool:
        """Whether steps that the loop makes now would be averaged without delay."""
        return True

    @property
    def is_hub(self) -> bool:
        raise NotImplementedError

    @property
    def leads(self) -> bool:
        return False

    @property
    def view(self) -> Sequence[int]:
        """The ids that its node knows."""
        raise NotImplementedError

    @property
    def model(self) -> list[np.ndarray]:
        """`common`, with the steps that the peer has kept while it was cut off."""
        return [*self.common]

    def expect_newcomer(self, now: int) -> None:
        """A trainer fetches `common`."""

    def serve(self, newcomer: int, messages: Sequence[round_messages.Message]) -> None:
        """Answer a peer that is not in the team, and pulls its model."""

    def has_member(self, member: int) -> bool:
        """Whether the team is known to have this member, even if this one cannot reach it."""
        return False

    @property
    def head_ids(self) -> list[int]:
        """Those of the fragments of `common`, if the round has heads."""
        return []

    def set_view(self, view: Sequence[int]) -> None:
        raise NotImplementedError

    @property
    def wake(self) -> int:
        """When `run` must be called even if nothing arrives."""
        raise NotImplementedError

    @property
    def patience(self) -> int:
        """How long a message and its answer may take."""
        raise NotImplementedError

    def work(self, now: int) -> int:
        """How long others must wait for this peer's part in a round; 0: it has none."""
        raise NotImplementedError

    def set_live(self, live: Sequence[Contact], now: int) -> None:
        """Note which other members are connected."""
        self.callers = [contact.id for contact in live if not contact.is_reachable]

    def adapt(self, now: int, live: Sequence[Contact]) -> None:
        """Wait as long as the live peers need."""
        raise NotImplementedError

    def meet(self, known: Sequence[int], now: int) -> None:
        """Begin to average, since there are other peers."""
        raise NotImplementedError

    def part(self, now: int) -> None:
        """Train alone, since no other peer is left."""
        raise NotImplementedError

    def run(self, now: int, arrivals: Sequence[Arrival]) -> None:
        """Begin a cycle if it is time, and handle messages and deadlines."""
        raise NotImplementedError

    @property
    def takes_bfloat16(self) -> bool:
        """Whether an update need not be float32."""
        return False

    def trained(self, update: Update, now: int) -> None:
        """Take the loop's steps. Subclasses call this first."""
        index = update.fragment
        self._serial = update.serial
        self._serials[index] = update.serial
        self.has_finished = update.linger is not None
        if self._waiting_since is None:
            self._waiting_since = now
        if event_log := self._context.event_log:
            steps = update.steps if index == 0 else 0  # they count once for all fragments
            event_log.trained(update.values, steps, index)

    def warn_of_silence(self, now: int, others: int) -> None:
        """Warn if the loop's steps have not been averaged for long. others: the live ones."""
        since = self._waiting_since
        if since is not None and now - since >= self._long + self.patience:
            self._long = 2 * (now - since)
            cause = (
                f"although this peer is connected to {others} others; check the links and firewalls"
                if others
                else "since this peer has no other; it trains alone"
            )
            LOG.warning("no average for %.0f s, %s", (now - since) / TICKS_IN_S, cause)

    # For final_agreement.py.

    @property
    def hubs(self) -> Sequence[int]:
        """The peers without which it cannot know that its model is the last one."""
        return ()

    @property
    def clients(self) -> Sequence[int]:
        """If it is one of the `hubs` of others: the members that are none."""
        return ()

    @property
    def has_delivered(self) -> bool:
        """Whether the common model is known to contain all updates."""
        raise NotImplementedError

    @property
    def is_catching_up(self) -> bool:
        """Whether a member is still fetching the common model."""
        return False

    @property
    def is_rounded(self) -> bool:
        """Whether it has only rounded values of a part of the common model."""
        return False

    @property
    def versions(self) -> list[int]:
        """Those of the fragments of `common`, if it has any."""
        return []

    def conclude(self, now: int) -> str:
        """All known peers have finished. Returns a text that is equal in all once they may leave.

        It is '' until there is one.
        """
        raise NotImplementedError

    def last_values(self) -> list[np.ndarray]:
        """The common model, with the updates that it is known to lack."""
        return [*self.common]

    def offer_last(self) -> None:
        """Leave the model with which the loop ends on the shared state."""

    # For subclasses.

    def _hop(self, round_trips: Sequence[int]) -> int:
        slack = waits.given_slack(self._context.plan.config.clock)
        return slack + waits.way_of(max(round_trips, default=0))

    def _begins_cycle(self, now: int) -> bool:
        """Count the next cycle if it is time."""
        late = now - self._next_cycle
        if late < 0:
            return False
        missed = max(1, late // self._period) if late > FROZEN_AFTER_TICKS else 0
        self.cycle += 1 + missed
        made_up = late if late < self._period / 2 else 0
        self._next_cycle = now + self._period - made_up
        return True

    def _start(self, known: Sequence[int]) -> Start:
        rng = streams.picker(self._context.random_bits(SEED_BITS), "overlay")
        return Start(self._context.node, sorted(known), self.cycle + 1, rng)

    def _offer(self, values: np.ndarray, index: int = 0) -> None:
        self._context.shared.offers[index] = Offer(self._epoch, self._serials[index], values)

    def _count_average(self, now: int) -> None:
        self.averaged_at = now
        self.round = max(self.round + 1, self.heard_round)
        self._waiting_since = None
        self._long = WARN_AFTER_TICKS

    def _warn_of_outliers(self, left_out: set[int], now: int) -> None:
        self._quiet_until = {
            member: until for member, until in self._quiet_until.items() if now < until
        }
        for member in sorted(left_out - self._quiet_until.keys()):
            self._quiet_until[member] = now + WARNING_INTERVAL_TICKS
            name = self._context.name_of(member)
            LOG.warning(LEFT_OUT, f"{name} (this peer)" if member == self._context.node else name)

    def _compare(self, values: np.ndarray, index: int = 0) -> None:
        """Note for the log with which values a fragment goes on after its round."""
        if event_log := self._context.event_log:
            event_log.offered(values, index)

    def _record(self, is_average: bool) -> None:
        """End a round in the log."""
        if event_log := self._context.event_log:
            event_log.ended(self.round, is_average, self.is_hub)
