"""One node of the overlay: whom it follows, and how it finds another leader.

While nothing fails, a node sends a PULSE to its leader in each cycle and gets the ROSTER in return.
If repeated pulses get no answer, it claims the lead itself. A node passes each better CLAIM on to
its view: the older claim is better, then the smaller id. So all follow the same node after about
three hops, and newcomers do not depose a leader. Now and then a node tells a peer whom it follows,
which joins the parts of a network after a partition. A leader without followers tells all that it
knows, in each cycle. Under true churn, views keep no old ids, so with `topology.heals` a node also
tells one of its contacts in each cycle (overlay/contacts.py).

These steps are not bound to the beginning of a cycle, and no training waits for them. The rule
therefore calls them, with its own messages and deadlines (algorithms/heal_fast/exchange.py).
"""

import struct
import zlib
from typing import Any, ClassVar

from healmpi.messages import Message, kind, to_each
from healmpi.node import NEVER, Overlay
from healmpi.node.pace import LOCKSTEP
from healmpi.overlay.roster.leader import ORDINARY, SETTLED, STANDINGS, UNKNOWN, Leader, Roster
from healmpi.overlay.roster.recent_peers import RecentPeers
from healmpi.overlay.topology import Start, first_view

Claim = tuple[int, int]
"""The cycle in which a node has claimed the lead, and its id. Checkpoints need a plain tuple."""

CLAIM = kind("claim")
"""payload: the Claim of the sender's leader. number: GOSSIP if it is no part of an election."""

GOSSIP = 1

PULSE = kind("pulse")
"""payload: the cycle of the receiver's Claim, and the sender's report; see `Leader`.

number: the checksum of the roster that the sender has from this leader; 0: it has none.
"""

ROSTER = kind("roster")
"""payload: `Roster.as_ids`, or CONFIRMATION. number: the cycle of the Claim."""

CONFIRMATION = Roster().as_ids()
"""A roster without hubs answers each pulse. The true one comes too, if the node lacks it."""

INTRODUCTION = kind("introduction")
"""The answer to a CLAIM that names the same leader. payload: an id from the sender's view."""

KINDS = (CLAIM, PULSE, ROSTER, INTRODUCTION)

COPIES = 6
"""Copies of a repeated pulse. At 5 % loss all seven round trips fail once in ten million."""

GOSSIP_CYCLES = 4
"""A node contacts a random peer once in this many cycles."""

REMEMBERED = 8
"""Number of dead claims that a node remembers, so that it does not follow them again."""


def claimant(claim: Claim) -> int:
    """The node that has claimed the lead."""
    _, node = claim
    return node


def _checksum(roster: tuple[int, ...]) -> int:
    return 1 + zlib.crc32(struct.pack(f"<{len(roster)}i", *roster))


class RosterNode(Overlay):
    """A follower, or the leader.

    - claim: that of its leader; None before its first cycle and after a restart
    - roster: the last one with hubs, as ids
    - cost, standing, weight: what it tells the leader; the rule sets them
    - duty: it tells that too.
    - wake: when `alarm` must be called
    - contacts: nodes that it tells in turn whom it follows; the topology sets them
    """

    unsaved: ClassVar[frozenset[str]] = frozenset(("pace",))
    not_owned: ClassVar[frozenset[str]] = unsaved
    duty = ORDINARY
    contacts: tuple[int, ...] = ()
    _recent: RecentPeers | None = None  # renews the view if nodes leave for good

    def __init__(self, start: Start, settings: Any):
        self.node = start.node
        self._rng = start.rng
        self.pace = LOCKSTEP
        self.view = tuple(first_view(start, settings.view_size))
        if start.ids_change:
            self._recent = RecentPeers(settings.view_size, start.unreachable)
        self.cost = UNKNOWN
        self.standing = SETTLED
        self.weight = 1
        self._leader = Leader(settings)
        self._cycle = start.cycle
        self._dead: list[Claim] = []
        self.restart()

    def restart(self) -> None:
        """Forget leader and hubs, since the others have gone on without this node."""
        self.claim: Claim | None = None
        self.roster = Roster().as_ids()
        self._leader.resign()
        self._deadline = NEVER
        self._has_repeated = False
        self._is_confirmed = False
        self._doubted_in = 0  # the last cycle in which it asked a leader that it took for dead

    def hubs(self) -> tuple[int, ...]:
        """Return the hubs, and the leader that has named them."""
        hubs = Roster.of(self.roster).hubs
        if not hubs or self.claim is None:
            return ()
        return tuple(dict.fromkeys((*hubs, claimant(self.claim))))

    def is_hub(self) -> bool:
        return self.node in self.hubs()

    @property
    def wake(self) -> int:
        return min(self._deadline, self._leader.wake)

    @property
    def _leads(self) -> bool:
        return self.claim is not None and claimant(self.claim) == self.node

    @property
    def _report(self) -> tuple[int, int, int]:
        return self.cost, self.standing + STANDINGS * self.duty, self.weight

    # Events.

    def begin_cycle(self, tick: int, cycle: int) -> list[Message]:
        self._cycle = cycle
        sent = self._follow(tick, (cycle, self.node)) if self.claim is None else self.pulse(tick)
        if self._leads:
            self._leader.begin_cycle(tick, self.pace)
        if self._leads and self._leader.is_alone:
            peers = dict.fromkeys((*self.view, *Roster.of(self.roster).hubs))
            peers.pop(self.node, None)
            sent += to_each(peers, CLAIM, self.node, cycle, tick, self.claim, GOSSIP)
        elif (cycle + self.node) % GOSSIP_CYCLES == 0 and self._is_confirmed:
            peer = self._rng.choice(self.view)
            sent.append(Message(CLAIM, self.node, peer, cycle, tick, self.claim, GOSSIP))
        if self.contacts and self._is_confirmed:
            contact = self.contacts[cycle % len(self.contacts)]
            sent.append(Message(CLAIM, self.node, contact, cycle, tick, self.claim, GOSSIP))
        return sent

    def pulse(self, tick: int, copies: int = 1) -> list[Message]:
        """Report to the leader."""
        if self.claim is None:
            return []
        if self._leads:
            self._leader.hear(tick, self.node, self._report, self.pace)
            return []
        if self._deadline == NEVER:
            self._deadline = tick + 2 * self.pace.hop
            self._has_repeated = copies > 1
        return self._pulses(tick, self.claim, copies)

    def _pulses(self, tick: int, claim: Claim, copies: int) -> list[Message]:
        claimed_in, leader = claim
        payload = (claimed_in, *self._report)
        known = _checksum(self.roster) if self._is_confirmed and claim == self.claim else 0
        return to_each([leader] * copies, PULSE, self.node, self._cycle, tick, payload, known)

    def alarm(self, tick: int) -> list[Message]:
        sent = []
        if self._deadline <= tick:
            self._deadline = NEVER
            if self._has_repeated:
                self._bury()
                sent = self._follow(tick, (self._cycle, self.node))
            else:
                sent = self.pulse(tick, COPIES)
        if self._leader.wake <= tick and self._leader.review(tick, self.pace):
            self.roster = self._leader.roster
            self._is_confirmed = True
            # A hub that misses its roster would cost all nodes a slice.
            targets = [*self._leader.followers, *Roster.of(self.roster).hubs]
            others = [target for target in targets if target != self.node]
            sent += self._rosters(tick, others, self.roster)
        return sent

    def handle(self, tick: int, message: Message) -> list[Message]:
        """Handle a message of one of KINDS."""
        if self.claim is None:
            return []
        self.view = self.view or (message.source,)  # it has joined while no other node was alive
        if self._recent is not None:
            self.view = self._recent.after_hearing(self.view, message.source)
        if message.kind == ROSTER:
            return self._take_roster(tick, (message.number, message.source), message.payload)
        if message.kind == CLAIM:
            return self._take_claim(tick, message)
        if message.kind == INTRODUCTION:
            self._meet(peer=message.payload[0])
            return []
        return self._take_pulse(tick, message)

    def _take_pulse(self, tick: int, message: Message) -> list[Message]:
        claimed_in = message.payload[0]
        report = message.payload[1:]
        if self.claim != (claimed_in, self.node):
            return [Message(CLAIM, self.node, message.source, self._cycle, tick, self.claim)]
        self._leader.hear(tick, message.source, report, self.pace)
        roster = self._leader.roster
        confirmation = self._rosters(tick, [message.source], CONFIRMATION)
        if roster == CONFIRMATION or message.number == _checksum(roster):
            return confirmation
        return self._rosters(tick, [message.source], roster) + confirmation

    # Leaders.

    def _rosters(self, tick: int, targets: list[int], roster: tuple[int, ...]) -> list[Message]:
        assert self.claim is not None
        claimed_in, _ = self.claim
        return to_each(targets, ROSTER, self.node, self._cycle, tick, roster, claimed_in)

    def _take_roster(self, tick: int, claim: Claim, roster: tuple[int, ...]) -> list[Message]:
        assert self.claim is not None
        sent = []
        if claim < self.claim:  # it was taken for dead
            self._dead = [dead for dead in self._dead if dead != claim]
            sent = self._follow(tick, claim)
        if claim == self.claim:
            has_hubs = len(roster) > len(CONFIRMATION)
            # A roster can come unasked, so it shows that the leader lives, but not that it has heard.
            if self._has_repeated or not has_hubs:
                self._deadline = NEVER
            if has_hubs:
                self.roster = roster
                self._is_confirmed = True
        return sent

    def _take_claim(self, tick: int, message: Message) -> list[Message]:
        assert self.claim is not None
        claim = message.payload
        source = message.source
        is_gossip = message.number >= GOSSIP
        if claim == self.claim:
            peer = self._rng.choice(self.view)  # also if unused: stored runs depend on the draw
            if not is_gossip:
                return []
            return [Message(INTRODUCTION, self.node, source, self._cycle, tick, (peer,))]
        if source == claimant(self.claim):  # the leader follows another node, or is a new one
            self._bury()
            is_usable = claim not in self._dead and claimant(claim) != self.node
            return self._follow(tick, claim if is_usable else (self._cycle, self.node))
        if claim > self.claim:
            # A node that has noticed a death later than this leader has ignored its claim.
            has_missed = self._leads and bool(Roster.of(self.roster).hubs)
            if self._is_confirmed or is_gossip or has_missed:
                return [Message(CLAIM, self.node, source, self._cycle, tick, self.claim)]
            return []
        if claimant(claim) == self.node:  # of this node before its restart
            return []
        if claim not in self._dead:
            return self._follow(tick, claim)
        has_asked = self._doubted_in == self._cycle
        self._doubted_in = self._cycle
        return [] if has_asked else self._pulses(tick, claim, copies=1)

    def _follow(self, tick: int, claim: Claim) -> list[Message]:
        """Follow a leader, and tell the view."""
        self.claim = claim
        self._deadline = NEVER
        self._is_confirmed = False
        self._leader.resign()
        if self._leads:
            self._leader.take_office(tick, self.pace, self.roster)
        return self.pulse(tick) + to_each(self.view, CLAIM, self.node, self._cycle, tick, claim)

    def _bury(self) -> None:
        assert self.claim is not None
        self._dead = [*self._dead[1 - REMEMBERED :], self.claim]

    def _meet(self, peer: int) -> None:
        """Renew the view. With fixed ids its first quarter stays, and so outlasts any partition."""
        if peer == self.node or peer in self.view:
            return
        if self._recent is not None:
            self.view = self._recent.after_introduction(self.view, peer)
        else:
            place = self._rng.randrange(len(self.view) // 4, len(self.view))
            self.view = (*self.view[:place], peer, *self.view[place + 1 :])
