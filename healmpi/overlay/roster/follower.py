"""A node that accepts no connections. Not all others could reach it, so it never leads or is a hub.

Where another node would claim the lead, it takes a claim that is worse than any other. It shows that
to its view in each cycle, and so is told whom they follow.
"""

from healmpi.messages import Message, to_each
from healmpi.overlay.roster.leader import UNREACHABLE
from healmpi.overlay.roster.node import CLAIM, GOSSIP, Claim, RosterNode, claimant

LEADERLESS: Claim = 2**31 - 1, 2**31 - 1


class Follower(RosterNode):
    """Its view has only nodes that accept connections."""

    duty = UNREACHABLE

    def pulse(self, tick: int, copies: int = 1) -> list[Message]:
        if self.claim == LEADERLESS:
            return to_each(self.view, CLAIM, self.node, self._cycle, tick, LEADERLESS, GOSSIP)
        return super().pulse(tick, copies)

    def _follow(self, tick: int, claim: Claim) -> list[Message]:
        return super()._follow(tick, LEADERLESS if claimant(claim) == self.node else claim)
