"""A trainer that has lost all others first takes that for an outage, and makes no heads of its own.

Its steps add up in its outboxes. If the others return in time, they are one late change, and there is
no fork to merge.

That change has the member's usual share, although the others have had larger ones meanwhile. So the
shares of that time add up to more than 1: with four equal trainers, to 3 * 1/3 + 1/4.
"""

from healmpi.node import NEVER
from healmpi.peer.failure_times import ABSENCE_TICKS, SUSPICION_TICKS
from healmpi.peer.round.views import Profile, View


class Absence:
    """Times are ticks. ends_at: when the member stops keeping its steps."""

    def __init__(self) -> None:
        self.ends_at = NEVER
        self._missed: set[int] = set()  # the authors of the lost trainers

    @property
    def keeps_steps(self) -> bool:
        return self.ends_at != NEVER

    def take_view(self, own: Profile, before: View, view: View, now: int) -> None:
        if len(view.members) == 1:
            others = [member for member in before.members if member.id != own.id]
            if own.weight and not all(member.is_leaving for member in others):
                self._missed |= {member.author for member in others if member.weight}
                self.ends_at = now + ABSENCE_TICKS
        elif self._missed <= {*view.authors.values()}:
            self.end()
        else:  # its share would be too large before the others are back too
            self.ends_at = min(self.ends_at, now + SUSPICION_TICKS)

    def review(self, own: Profile, now: int) -> None:
        if own.is_leaving or now >= self.ends_at:
            self.end()

    def end(self) -> None:
        self.ends_at = NEVER
        self._missed = set()
