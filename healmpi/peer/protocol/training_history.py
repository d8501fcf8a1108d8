"""Which training a state belongs to, and which earlier states it contains (docs/restarts.md).

A training begins when an untrained peer founds a team, and lasts over all restarts. But such a peer
may also be the first to return to an earlier training, with an empty disk. So a new training gives
way to a saved one while it is young, if that was interrupted lately and has the same key. Under
`healmpi launch` the id follows from the key and the command, so a peer that returns has it again,
and no training gives way.
"""

import contextlib
from typing import Any, NamedTuple

from healmpi.files.nesting import parse_json
from healmpi.peer.protocol.membership.precedence import is_older
from healmpi.peer.protocol.messages import Header, is_count
from healmpi.transport.clock import TICKS_IN_S

UNKNOWN = 0
"""The id of a model that its user has restored. It fits any training."""

NEW, SAVED, DORMANT, SAVED_WITH_OTHER_KEY, DECLARED = range(5)
"""Where a team has its state from. SAVED: a folder, or a hub that has outlived its peers.
DORMANT: a folder whose training has ended, or was last saved over DORMANT_AFTER_S ago.
DECLARED: a launched script."""

DORMANT_AFTER_S = 3600

YOUNG_TRAINING_TICKS = 600 * TICKS_IN_S

MOST_BRANCHES = 64
"""A history forgets earlier ones."""

History = tuple[tuple[int, int], ...]


class Training(NamedTuple):
    """The training to which one state belongs.

    - id: the number of its first team
    - source: NEW, SAVED, DORMANT, SAVED_WITH_OTHER_KEY or DECLARED
    - history: the branches that the state has passed, each with its progress there. A *branch* is
      a team, or one of its members while that is alone
    """

    id: int = UNKNOWN
    source: int = NEW
    history: History = ()

    @staticmethod
    def of_sender(header: Header, history_json: str) -> Training:
        """The training of the member from which a newcomer has its model."""
        history: History = ()
        with contextlib.suppress(ValueError):  # the sender is faulty
            history = history_in(parse_json(history_json))
        return Training(header.training, header.source, history)

    def contains(self, other: Training) -> bool:
        """Whether this state has grown from the other one."""
        reached = dict(self.history)
        return all(reached.get(branch, 0) >= progress for branch, progress in other.history[-1:])

    def advanced(self, branch: int, progress: int) -> Training:
        """The training after steps on a branch, if there were any."""
        if progress <= max(dict(self.history).values(), default=0):
            return self
        earlier = [(other, reached) for other, reached in self.history if other != branch]
        return self._replace(history=(*earlier, (branch, progress))[-MOST_BRANCHES:])

    def merged_with(self, number: int, source: int) -> Training:
        """This training with the id and the source that another member of its team knows."""
        return Training(self.id or number, max(self.source, source), self.history)


def history_in(pairs: Any) -> History:
    """Check a history from JSON. Raises ValueError."""
    if type(pairs) is not list or len(pairs) > MOST_BRANCHES or not all(map(_is_pair, pairs)):
        raise ValueError("the history of the training has a value that is not allowed")
    return tuple(map(tuple, pairs))


def _is_pair(pair: Any) -> bool:
    return type(pair) is list and len(pair) == 2 and all(map(is_count, pair))


def are_unrelated(theirs: Header, ours: Header) -> bool:
    """Whether the senders have trained models of which neither may replace the other."""
    both = theirs, ours
    if theirs.training == ours.training or theirs.team == ours.team:
        return False
    if not all((side.progress or side.source == DECLARED) and side.training for side in both):
        return False
    sources = {side.source for side in both}
    if not sources.isdisjoint((SAVED_WITH_OTHER_KEY, DECLARED)):
        return True
    may_have_returned = _may_have_returned(theirs, ours) or _may_have_returned(ours, theirs)
    return sources != {NEW} and not may_have_returned


def _may_have_returned(new: Header, saved: Header) -> bool:
    """Whether a team may consist of members of a saved training that have lost their disks."""
    is_forgotten = saved.source == DORMANT and is_older(new, saved)
    return new.source == NEW and new.age < YOUNG_TRAINING_TICKS and not is_forgotten
