"""Hubs agree on a group, and average in it. hub_averaging.py compares this with the other way.

In a group, hubs use an MPI collective. They first agree on the group by point-to-point messages,
because a collective with a missing member would hang. The protocol is healmpi's own
(docs/algorithms.md, "How hubs average"). In each attempt, a hub takes as coordinator the hub with
the smallest id among those that it knows and does not suspect. A hub promises to join one
coordinator, and all that have promised form the group. Ticks after the start of an attempt, which
takes ATTEMPT_TICKS:

    0   coordinator: GROUP_PROPOSE to its hubs
    1   others: GROUP_PROMISE, to one coordinator
    2   coordinator: GROUP_COMMIT to all that have promised
    3   members: enter the reduction
    5   averaged: the end; abandoned: the next attempt

               proposal               commit
    ELECTING ----------> PROMISED ---------------+
        ^                    | none in time      |                averaged
        |<--- next attempt --+-- BROKEN <-- ENTERED ------------------------> ENDED
        v                       abandoned   ^
    PROPOSED ----------> COMMITTED ---------+
              promises    next tick

If a coordinator sends no proposal or no commit in time, a hub suspects it for the rest of the
cycle. After an abandoned reduction the coordinator stays the same: members that have crashed will
not promise again. If the views of hubs differ, there may be several groups with different averages.

A Byzantine coordinator could send different member lists, so that members wait for each other in a
collective for ever. With `checked`, the id of a group therefore contains a hash of its members, and
the reduction begins only when all members have entered a group with the same id. This takes one
more tick. If the check fails, the group is abandoned, and members send each other the lists that
they have received. A hub that sees a contradiction ignores that coordinator for the rest of the
cycle.

If messages take longer than a tick, each tick above is a *hop*, the time that `Pace` allows for a
message; the last two allow for a model. A hub also waits longer for a proposal, because other hubs
may be behind. A late message counts as lost. Nobody waits for a hub that the overlay has replaced.

A group is `reused` if the previous round of each member ended in a group of the same members and
coordinator. Each member says in its promise whether that is so. Unless rounds are self-timed, that
round must have been in the previous cycle. A codec can then pack the changes since its average.

A hub continues with its own average if it finds no other hub, or after `group_attempts` attempts.
"""

import hashlib
from collections.abc import Sequence
from enum import Enum, auto
from typing import Any

import numpy as np

from healmpi.algorithms.heal.hub_averaging import SPENT, HubAveraging, Used
from healmpi.algorithms.heal.settings import HEAVIEST
from healmpi.messages import Commitment, Message, kind, to_each
from healmpi.node import (
    NEVER,
    Action,
    EnterGroup,
    GroupAbandoned,
    GroupAveraged,
    GroupReport,
    Overlay,
)
from healmpi.node.pace import LOCKSTEP, Pace

ATTEMPT_TICKS = 5

NO_LAST_GROUP = (NEVER, 0, ())
"""Cycle, epoch and members if a hub has no group that could be reused."""

NOBODY = -1
"""The last coordinator of a hub whose last round did not end in a group."""


def attempt_time(pace: Pace) -> int:
    """Return the time of an attempt: three messages without a model and two with one.

    It includes extra time for hubs that are behind.
    """
    return 3 * pace.hop + 2 * pace.model_hop + pace.lag


DIGEST_BITS = 26
EPOCH_BITS = 36
"""Sizes of the parts of a checked group's id: a hash of the members, and above it the epoch."""


def name_of(epoch: int, members: tuple[int, ...]) -> int:
    """Return the id of a checked group. Within an epoch, each list of members has its own id."""
    digest = int.from_bytes(hashlib.sha256(repr(members).encode()).digest()[:8])
    return epoch % 2**EPOCH_BITS << DIGEST_BITS | digest % 2**DIGEST_BITS


def read_commit(message: Message) -> Commitment:
    """Read a GROUP_COMMIT.

    - payload: the members, then their weights
    - number: 2 * epoch, plus 1 if the group is reused; bitwise inverted for a checked group
    """
    payload = message.payload
    assert isinstance(payload, tuple)
    checked = message.number < 0
    epoch, reused = divmod(~message.number if checked else message.number, 2)
    half = len(payload) // 2
    members = payload[:half]
    return Commitment(
        epoch=name_of(epoch, members) if checked else epoch,
        members=members,
        weights=payload[half:],
        reused=bool(reused),
        checked=checked,
    )


GROUP_PROPOSE = kind("group_propose", promises=True)
"""Proposal to join a group. number: the attempt."""

GROUP_PROMISE = kind("group_promise", promises=True, weighs=True)
"""Promise to join. number: the weight of the sender's average. payload: CONTINUES or None.

If hubs can be ready at different times, waiting for an answer that never comes is costly. `number`
then has two more values: ASKED asks whether a proposal will come, and REFUSED answers no to that
question or declines a proposal.

With ids as its payload, it reports the member list of an abandoned group. number: WITNESS - epoch.
"""

REFUSED = -1
ASKED = -2
WITNESS = -3

CONTINUES = ()
"""The sender's previous round ended in a group of this coordinator. No ids take no bytes."""

GROUP_COMMIT = kind("group_commit", commitment=read_commit)
"""The group is agreed on, see `read_commit`."""

KINDS = (GROUP_PROPOSE, GROUP_PROMISE, GROUP_COMMIT)


class AttemptPhase(Enum):
    """State of a hub in an attempt."""

    ELECTING = auto()  # waits for a proposal
    PROPOSED = auto()  # coordinator: waits for promises
    PROMISED = auto()  # member: waits for the commit
    COMMITTED = auto()  # enters the reduction in the next tick, with all others
    ENTERED = auto()  # in the reduction
    BROKEN = auto()  # the reduction was abandoned; waits for the end of the attempt
    ENDED = auto()  # there is a result, or there will be none


class Agreement(HubAveraging):
    """One hub's side of the protocol for averaging in a group.

    - attempts: number of attempts in a cycle
    - checked: all members must confirm the same member list before the reduction begins
    """

    _awaited: frozenset[int] = frozenset()
    """The hubs that got a proposal, and have not declined it."""

    _continuing: frozenset[int] = frozenset()
    """The hubs that have promised with CONTINUES."""

    _last_coordinator: int | None = None
    """The coordinator of `_last_group`, or NOBODY. None: a checkpoint lacks it, and any may be."""

    def __init__(
        self,
        node: int,
        nodes: int,
        attempts: int,
        overlay: Overlay,
        pace: Pace = LOCKSTEP,
        most: int = HEAVIEST,
        checked: bool = False,
    ):
        super().__init__(node, nodes, overlay, pace, most)
        self._attempts = attempts
        self._checked = checked
        # For each epoch of this cycle: the members that the coordinator has reported.
        self._member_lists: dict[int, tuple[int, ...]] = {}
        # Coordinators that have sent different member lists.
        self._contradictory: set[int] = set()
        self.phase = AttemptPhase.ENDED
        self._group: EnterGroup | None = None  # the last group that the hub entered in this cycle
        # Cycle, epoch and members of the group in which this hub's last round ended.
        self._last_group: tuple[int, int, tuple[int, ...]] = NO_LAST_GROUP
        self._last_coordinator = NOBODY
        self._attempt = 0
        self._weight = 0
        self._size = 0
        self._end_of_attempt = 0
        self._average: np.ndarray | None = None
        self._suspects: set[int] = set()
        self._coordinator = -1
        self._epoch = 0  # epoch of the group, without the hash
        self._promises: dict[int, int] = {}
        self._asked = 0  # number of hubs that got a proposal
        # Proposals that arrived before this hub had an average to contribute.
        self._offers: dict[int, Message] = {}

    @property
    def _confirmation_time(self) -> int:
        """The additional time of an attempt if members confirm the member list."""
        return self._pace.hop if self._checked else 0

    def state(self) -> dict[str, Any]:
        """Return the state between cycles. In lockstep this is only the last successful group."""
        if not self._pace.asynchronous:
            return {"last_group": self._last_group, "last_coordinator": self._last_coordinator}
        group = self._group
        self._group = None  # a named tuple is not plain data
        state = super().state()
        self._group = group
        return state | {"group": None if group is None else tuple(group)}

    def restore(self, state: dict[str, Any]) -> None:
        if not self._pace.asynchronous:
            self._last_group = state["last_group"]
            self._last_coordinator = state.get("last_coordinator")
            return
        super().restore(state)
        self._group = None if state["group"] is None else EnterGroup(*state["group"])

    @property
    def ended(self) -> bool:
        return self.phase is AttemptPhase.ENDED

    @property
    def group(self) -> EnterGroup | None:
        return self._group

    def used(self) -> Sequence[Used] | None:
        return None if self._group else [(self._node, self._cycle, self._contribution(), 1)]

    def begin(
        self, tick: int, cycle: int, average: np.ndarray | None, weight: int, size: int
    ) -> list[Action]:
        """Start the first attempt of a cycle."""
        self._cycle = cycle
        self._average = average
        self._weight = weight
        self._size = size
        self._suspects = set()
        self._attempt = 0
        self._coordinator = -1
        self._promises = {}
        self._group = None
        self.result = None
        self._member_lists = {}
        self._contradictory = set()
        actions = self._next_attempt(tick)
        offers = [offer for offer in self._offers.values() if not self._has_expired(offer, tick)]
        self._offers = {}
        return [*actions, *self.receive(tick, offers)]

    def _has_expired(self, offer: Message, tick: int) -> bool:
        """Whether the sender of a proposal no longer waits for a promise.

        A hub that promised all the same would miss the next group. It would then propose its own too
        late, and so make others miss theirs.
        """
        is_old = offer.tick + 2 * self._pace.hop + self._behind(tick) < tick
        return self._pace.hubs_change and is_old

    def release(self) -> None:
        super().release()
        self._average = None
        self.unrounded = None
        if self._group is not None:
            self._group = self._group._replace(vector=SPENT)

    def forget_group(self) -> None:
        self._last_group = NO_LAST_GROUP
        self._last_coordinator = NOBODY

    def _has_averaged_under(self, coordinator: int) -> bool:
        """Whether this hub's last round ended in a group of this coordinator."""
        return self._last_coordinator in (coordinator, None)

    # Messages.

    def keep(self, tick: int, messages: Sequence[Message], is_hub: bool) -> list[Action]:
        """Store proposals and decline what this hub cannot take part in.

        The coordinator waits for hubs that are not ready yet.
        """
        if not is_hub:
            return self._refuse(tick, messages)
        for message in messages:
            if message.kind == GROUP_PROPOSE:
                self._offers[message.source] = message
        will_coordinate = min(self._overlay.hubs()) == self._node
        if will_coordinate:
            return []
        questions = [message for message in messages if message.kind == GROUP_PROMISE]
        return self._refuse(tick, questions)

    def _refuse(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Decline proposals, and answer no to hubs that ask for one."""
        asking = [
            message
            for message in messages
            if message.kind == GROUP_PROPOSE
            or (message.kind == GROUP_PROMISE and message.number == ASKED)
        ]
        return [
            Message(GROUP_PROMISE, self._node, message.source, message.cycle, tick, None, REFUSED)
            for message in asking
        ]

    def receive(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Handle messages of this cycle.

        Unexpected ones have no effect, except that they may be declined.
        """
        actions: list[Action] = []
        offers: list[Message] = []
        rest: list[Message] = []
        for message in messages:
            kind = message.kind
            if kind == GROUP_PROPOSE and self._may_promise(message.source):
                offers.append(message)
            elif message.number <= WITNESS and kind == GROUP_PROMISE:
                actions += self._compare(message)
            elif kind == GROUP_PROMISE and message.number >= 0:
                if self.phase is AttemptPhase.PROPOSED and message.cycle == self._cycle:
                    self._promises[message.source] = min(message.number, self._most)
                    if message.payload == CONTINUES:
                        self._continuing |= {message.source}
            elif (
                kind == GROUP_COMMIT
                and self.phase is AttemptPhase.PROMISED
                and message.source == self._coordinator
            ):
                actions += self._follow(tick, message)
            elif kind != GROUP_COMMIT:
                rest.append(message)
        if offers:
            actions.append(self._promise(tick, min(offers, key=lambda offer: offer.source)))
        return actions if self._pace.in_step else actions + self._answer(tick, rest)

    def _may_promise(self, coordinator: int) -> bool:
        """Whether the hub takes a proposal. A further one of its coordinator voids its promise."""
        is_again = self.phase is AttemptPhase.PROMISED and coordinator == self._coordinator
        is_free = self.phase is AttemptPhase.ELECTING or (is_again and self._pace.self_timed)
        return is_free and coordinator not in self._contradictory

    def _answer(self, tick: int, messages: Sequence[Message]) -> list[Action]:
        """Handle ASKED and REFUSED, which occur only if hubs can be ready at different times."""
        refused = [
            message.source
            for message in messages
            if message.kind == GROUP_PROMISE
            and message.number == REFUSED
            and message.cycle == self._cycle
        ]
        has_proposed = self._coordinator == self._node and self.phase is AttemptPhase.PROPOSED
        actions = [] if has_proposed else self._refuse(tick, messages)
        if self.phase is AttemptPhase.PROPOSED:
            self._asked -= len(refused)
            self._awaited -= set(refused)
            if len(self._promises) >= self._asked:
                actions += self._commit(tick)
        elif self.phase is AttemptPhase.ELECTING and self._coordinator in refused:
            actions += self.alarm(tick)
        return actions

    # Deadlines.

    def waits_in_vain(self) -> bool:
        is_replaced = self._are_replaced([self._node])
        if self.phase is AttemptPhase.PROPOSED:
            return is_replaced or self._are_replaced(self._awaited.difference(self._promises))
        if self.phase is AttemptPhase.ELECTING:
            return is_replaced or self._are_replaced([self._coordinator])
        if self.phase is AttemptPhase.PROMISED:
            is_left_out = is_replaced and self._pace.self_timed  # see `_commit`
            return is_left_out or self._are_replaced([self._coordinator])
        if self.phase is AttemptPhase.BROKEN and self._group is not None:
            return any(self._are_replaced([hub]) for hub in self._group.members)
        return False

    def alarm(self, tick: int) -> list[Action]:
        """Handle a deadline."""
        phase = self.phase
        if phase is AttemptPhase.PROPOSED:
            return self._commit(tick)
        if phase is AttemptPhase.COMMITTED:
            return self._enter(tick)
        if phase is AttemptPhase.ELECTING or phase is AttemptPhase.PROMISED:
            self._suspects.add(self._coordinator)
        if phase in (
            AttemptPhase.ELECTING,
            AttemptPhase.PROMISED,
            AttemptPhase.ENTERED,
            AttemptPhase.BROKEN,
        ):
            self._attempt += 1
            return self._next_attempt(tick)
        return []

    def _next_attempt(self, tick: int) -> list[Action]:
        if self._attempt >= self._attempts or self._are_replaced([self._node]):
            return self._without_others("alone")
        pace = self._pace._replace(lag=self._behind(tick))
        self._end_of_attempt = tick + attempt_time(pace) + self._confirmation_time
        hubs = [hub for hub in sorted(self._overlay.hubs()) if hub not in self._suspects]
        # If all hubs are suspected, there is nobody to wait for.
        self._coordinator = hubs[0] if hubs else self._node
        if self._coordinator != self._node:
            self.phase = AttemptPhase.ELECTING
            self.wake = self._end_of_attempt
            asked = Message(
                GROUP_PROMISE, self._node, self._coordinator, self._cycle, tick, None, ASKED
            )
            return [] if self._pace.in_step else [asked]
        others = [hub for hub in sorted(self._overlay.hubs()) if hub != self._node]
        if not others:
            return self._without_others("solo")
        self._promises = {}
        self._continuing = frozenset()
        self._asked = len(others)
        self._awaited = frozenset(others)
        self.phase = AttemptPhase.PROPOSED
        self.wake = tick + 2 * pace.hop + pace.lag
        return to_each(others, GROUP_PROPOSE, self._node, self._cycle, tick, number=self._attempt)

    def _promise(self, tick: int, offer: Message) -> Message:
        """Promise to join a proposed group. The promise holds for the rest of the attempt.

        The message carries the cycle of the proposal.
        """
        self._coordinator = offer.source
        remaining_hops = 2 * (self._pace.hop + self._pace.model_hop)
        self._end_of_attempt = tick + remaining_hops + self._behind(tick) + self._confirmation_time
        self.phase = AttemptPhase.PROMISED
        self.wake = self._end_of_attempt
        payload = CONTINUES if self._has_averaged_under(offer.source) else None
        return Message(
            GROUP_PROMISE, self._node, offer.source, offer.cycle, tick, payload, self._weight
        )

    def _commit(self, tick: int) -> list[Action]:
        """Coordinator: form the group of all hubs that have promised."""
        if self._pace.self_timed:
            # A promise can be many cycles old. If its hub has crashed since, all would wait for it.
            self._promises = {
                hub: weight
                for hub, weight in self._promises.items()
                if not self._are_replaced([hub])
            }
        if not self._promises:
            return self._without_others("solo")
        weight_of = {**self._promises, self._node: self._weight}
        members = tuple(sorted(weight_of))
        weights = self._weights_for([weight_of[member] for member in members])

        # The epoch stays the same while the same members succeed in consecutive cycles: the
        # transport then reuses their communicator.
        _, epoch, _ = self._last_group
        reused = self._continues(members)
        if not reused or self._pace.asynchronous:
            # Without common ticks each attempt has its own epoch, so that a late member of the
            # previous attempt is not mistaken for a member of this one.
            epoch = self._new_epoch()
        self._group = EnterGroup(
            epoch=self._group_id(epoch, members),
            members=members,
            weights=weights,
            vector=self._contribution(),
            reused=reused,
            checked=self._checked,
            may_round=True,
        )
        self.phase = AttemptPhase.COMMITTED
        self.wake = tick + self._pace.hop
        self._epoch = epoch
        self._member_lists[epoch] = members
        number = 2 * epoch + int(reused)  # see `read_commit`
        if self._checked:
            number = ~number
        others = [member for member in members if member != self._node]
        payload = members + weights
        return to_each(others, GROUP_COMMIT, self._node, self._cycle, tick, payload, number)

    def _continues(self, members: tuple[int, ...]) -> bool:
        """Coordinator: whether the previous round of all these hubs ended in the same group."""
        last_cycle, _, last_members = self._last_group
        if last_members != members or not self._has_averaged_under(self._node):
            return False
        # A self-timed round takes several cycles.
        is_recent = self._pace.self_timed or last_cycle == self._cycle - 1
        return is_recent and self._continuing == self._promises.keys()

    def _new_epoch(self) -> int:
        # Unique, because a coordinator commits at most one group in each attempt of a cycle.
        return (self._cycle * (self._attempts + 1) + self._attempt) * self._nodes + self._node

    def _contribution(self) -> np.ndarray:
        return self._average if self._average is not None else np.zeros(self._size, np.float32)

    def _follow(self, tick: int, message: Message) -> list[Action]:
        """Member: follow a commit.

        All members enter one hop after it was sent, even if it arrives earlier.
        """
        epoch, members, weights, reused, checked = read_commit(message)
        vector = self._contribution()
        self._group = EnterGroup(epoch, members, weights, vector, reused, checked, may_round=True)
        self._epoch = (~message.number if checked else message.number) // 2
        self._member_lists[self._epoch] = members
        self.phase = AttemptPhase.COMMITTED
        self.wake = message.tick + self._pace.hop
        return self._enter(tick) if self.wake <= tick else []

    def _enter(self, tick: int) -> list[Action]:
        assert self._group is not None
        self.forget_group()
        # An outcome always arrives, unless the node itself is absent then.
        self.phase = AttemptPhase.ENTERED
        self.wake = tick + 2 * self._pace.model_hop + 2 if self._pace.asynchronous else NEVER
        return [self._group]

    # Outcomes.

    def averaged(self, event: GroupAveraged) -> list[Action]:
        """Handle the average of the group."""
        group = self._group
        if self.phase is not AttemptPhase.ENTERED or group is None or event.epoch != group.epoch:
            return []
        self._last_group = (self._cycle, self._epoch, group.members)
        self._last_coordinator = self._coordinator
        self.unrounded = event.unrounded
        report = self._report("averaged" if event.vector is not None else "empty", group)
        self._end(event.vector)
        return [report]

    def abandoned(self, event: GroupAbandoned) -> list[Action]:
        """Handle an abandoned reduction, in which a member crashed. Retry when the attempt ends."""
        if (
            self.phase is not AttemptPhase.ENTERED
            or self._group is None
            or event.epoch != self._group.epoch
        ):
            return []
        self.phase = AttemptPhase.BROKEN
        self.wake = self._end_of_attempt
        actions: list[Action] = [self._report("abandoned", self._group)]
        if event.tick >= self.wake:
            return actions + self.alarm(event.tick)
        if self._checked:
            actions += self._send_member_list(event.tick, self._group)
        return actions

    # Contradictory member lists.

    def _group_id(self, epoch: int, members: tuple[int, ...]) -> int:
        return name_of(epoch, members) if self._checked else epoch

    def _send_member_list(self, tick: int, group: EnterGroup) -> list[Action]:
        """Send the member list to all other hubs, because not all members have arrived."""
        others = {*self._overlay.hubs(), *group.members} - {self._node}
        return to_each(
            sorted(others),
            GROUP_PROMISE,
            self._node,
            self._cycle,
            tick,
            payload=group.members,
            number=WITNESS - self._epoch,
        )

    def _compare(self, message: Message) -> list[Action]:
        """Compare the member list that another hub has received with this hub's list."""
        epoch = WITNESS - message.number
        coordinator = epoch % self._nodes
        own_list = self._member_lists.get(epoch)
        if (
            own_list is None
            or own_list == message.payload
            or coordinator in (self._node, *self._contradictory)
        ):
            return []
        self._contradictory.add(coordinator)
        self._suspects.add(coordinator)
        report = GroupReport(
            attempt=self._attempt,
            epoch=name_of(epoch, own_list),
            coordinator=coordinator,
            outcome="split",
            reused=False,
            weight=self._weight,
            members=own_list,
        )
        return [report]

    def _report(self, outcome: str, group: EnterGroup) -> GroupReport:
        return GroupReport(
            attempt=self._attempt,
            epoch=group.epoch,
            coordinator=self._coordinator,
            outcome=outcome,
            reused=group.reused,
            weight=self._weight,
            members=group.members,
        )

    def _without_others(self, outcome: str) -> list[Action]:
        """Continue with this hub's own average.

        outcome: 'solo' if no other hub has promised, 'alone' if no attempt is left or
        the node is no longer a hub.
        """
        self._group = None
        self.forget_group()
        alone = (self._node,)
        report = GroupReport(
            attempt=self._attempt,
            epoch=self._group_id(self._new_epoch(), alone),
            coordinator=self._node,
            outcome=outcome,
            reused=False,
            weight=self._weight,
            members=alone,
        )
        self._end(self._average)
        return [report]

    def _end(self, result: np.ndarray | None) -> None:
        self.phase = AttemptPhase.ENDED
        self.wake = NEVER
        self.result = result
