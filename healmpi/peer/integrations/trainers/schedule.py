"""What both trainers need to follow the team.

A scheduler is stepped once for each step of the others, since many compute a rate from the one
before. It is never stepped past the end, where OneCycleLR raises, and never back.

A site learns of the others' steps only after they are submitted, so a team may make a few more steps
than planned.
"""

from typing import Any

from healmpi.settings import UsageError

PROGRESS, GLOBAL_STEP = "progress", "global_step"
"""The values of `count`."""


def count_of(follow_team: Any, count: Any) -> str:
    """What a callback counts. Raises UsageError."""
    if not isinstance(follow_team, bool):
        raise UsageError("follow_team", follow_team, "expected True or False")
    if count is None:
        return GLOBAL_STEP if follow_team else PROGRESS
    if count not in (PROGRESS, GLOBAL_STEP):
        raise UsageError("count", count, f"expected {GLOBAL_STEP!r} or {PROGRESS!r}")
    if count == GLOBAL_STEP and not follow_team:
        raise UsageError("count", count, "expected it only with follow_team=True")
    return count
