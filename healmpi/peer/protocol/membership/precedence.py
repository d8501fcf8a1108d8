"""Which of two teams goes on when they meet: the one with more steps, or in a tie the older one."""

from healmpi.peer.protocol.messages import Header
from healmpi.transport.clock import TICKS_IN_S

TIE_S = 3
"""Teams are tied if they differ by the steps of so many seconds, which gossip may not have spread."""

TIE_SHARE = 0.1
TIE_STEPS = 100
"""That difference is at most this share of their steps, or else so many."""

AGE_TOLERANCE_TICKS = 5 * TICKS_IN_S
"""Between teams whose ages differ by no more, the wall clocks of the founders decide."""


def outranks(theirs: Header, ours: Header) -> bool:
    """Whether the sender of `ours` should join the team of the other one."""
    if theirs.team in (0, ours.team):
        return False
    most = max(TIE_STEPS, TIE_SHARE * max(theirs.progress, ours.progress))
    lead = theirs.progress - ours.progress
    if abs(lead) > min(most, TIE_S * (theirs.speed + ours.speed)):
        return lead > 0
    return is_older(theirs, ours)


def is_older(theirs: Header, ours: Header) -> bool:
    """Whether their team was there first. Any team is older than none."""
    if not (theirs.team and ours.team):
        return bool(theirs.team)
    older_by = theirs.age - ours.age
    return older_by > 0 if abs(older_by) > AGE_TOLERANCE_TICKS else theirs.team < ours.team
