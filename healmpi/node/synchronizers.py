"""Which messages a `MixingRule` mixes in a round, and how long it waits, if rounds are self-timed.

Each node then begins its rounds by itself, so they are numbered apart from the cycles. There are
three ways to get from one round to the next:

    NoWaiting   mix the newest message of each neighbour, as soon as the own ones are sent
    Notices     neighbours tell each other what is coming, and a node waits just for that
    Slots       all rounds are equally long, since a node cannot know who will send to it

With the last two, a message has the number of its round in place of a cycle.
"""

from collections.abc import Iterable
from typing import NamedTuple

from healmpi.messages import Message, kind, to_each
from healmpi.node.events import Action
from healmpi.node.pace import Pace
from healmpi.state import Stateful

ROUND_NOTICE = kind("round_notice")
"""News of the sender's round. number: BEGUN, or NOTHING if the receiver gets no content in it."""

BEGUN, NOTHING = 0, 1


class Wait(NamedTuple):
    """The round in which a node waits.

    - begun: the tick in which it began
    - expected: the number of nodes that probably send to this one
    - latest: the tick by which the messages of nodes that began with this one have arrived
    """

    number: int
    begun: int
    expected: int
    latest: int


class Synchronizer(Stateful):
    """Numbers the rounds of a node, and ends its waits."""

    def next_round(self, last: int, tick: int, pace: Pace) -> int:
        """Return the number of the round that begins now, given that of the last one."""
        return last + 1

    def notices(self, news: int, peers: Iterable[int], number: int, tick: int) -> list[Action]:
        """Return the messages that tell these peers the news of a round: BEGUN or NOTHING."""
        return []

    def note(self, message: Message, latest: int) -> None:
        """Take note of a message. latest: until when to wait for what it announces."""

    def deadline(self, wait: Wait, pace: Pace) -> int:
        """Return the tick until which a node that has sent must wait. It can be in the past."""
        raise NotImplementedError


class NoWaiting(Synchronizer):
    """For rules whose messages are useful in any round."""

    def deadline(self, wait: Wait, pace: Pace) -> int:
        return 0


class Slots(Synchronizer):
    """For overlays with random senders. The time tells which round it is."""

    def next_round(self, last: int, tick: int, pace: Pace) -> int:
        return max(last, tick // pace.slot) + 1

    def deadline(self, wait: Wait, pace: Pace) -> int:
        return (wait.begun // pace.slot + 1) * pace.slot


NO_WAITING = NoWaiting()
SLOTS = Slots()


class Notices(Synchronizer):
    """For graphs on which a node has about as many senders as receivers.

    A neighbour that announces a round gets its full time from then on. So one that was held up
    itself is not taken for dead. A node that the others have left behind, because it is new or too
    slow, skips to the newest round that it has heard of.

    - nodes: number of nodes in the run
    - fixed_peers: those to which the node sends in every round
    """

    def __init__(self, node: int, nodes: int, fixed_peers: Iterable[int]):
        self._node = node
        self._fixed_peers = frozenset(fixed_peers)
        # A fixed peer waits for this node, so it is at most one round ahead. Any other sender is
        # held up only through others, after about as many rounds as news needs to spread.
        self._longest_lead = 1 + nodes.bit_length()
        self._newest = 0
        self._least = 0  # a node that is in an earlier round has been left behind
        # By round and sender: until when to wait for the sender; 0: it has nothing more to send.
        self._awaited: dict[int, dict[int, int]] = {}

    def senders(self) -> set[int]:
        """Return the nodes that have announced the present round or a later one."""
        return {sender for senders in self._awaited.values() for sender in senders}

    def next_round(self, last: int, tick: int, pace: Pace) -> int:
        number = self._newest if last < self._least else last + 1
        self._awaited = {one: senders for one, senders in self._awaited.items() if one >= number}
        return number

    def notices(self, news: int, peers: Iterable[int], number: int, tick: int) -> list[Action]:
        return to_each(peers, ROUND_NOTICE, self._node, number, tick, None, news)

    def note(self, message: Message, latest: int) -> None:
        number = message.cycle
        lead = 1 if message.source in self._fixed_peers else self._longest_lead
        self._newest = max(self._newest, number)
        self._least = max(self._least, number - lead)
        senders = self._awaited.setdefault(number, {})
        if message.kind == ROUND_NOTICE and message.number == BEGUN:
            senders.setdefault(message.source, latest)
        else:
            senders[message.source] = 0

    def deadline(self, wait: Wait, pace: Pace) -> int:
        if wait.number < self._least:
            return 0
        senders = self._awaited.get(wait.number, {})
        announced = max(senders.values(), default=0)
        if len(senders) >= wait.expected:
            return announced
        # A neighbour can be a whole round behind, and begins at most one round in a cycle.
        return max(announced, wait.latest, wait.begun + pace.lag + pace.slot + pace.hop)
