"""What both trainers need to follow the team.

A scheduler is stepped once for each step of the others, since many compute a rate from the one
before. It is never stepped past the end, where OneCycleLR raises, and never back.

A site learns of the others' steps only after they are submitted, so a team may make a few more steps
than planned.
"""

from __future__ import annotations

import logging
from typing import Any

from healmpi.peer.launch.settings import launched
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")


PROGRESS, GLOBAL_STEP = "progress", "global_step"
"""The values of `count`."""


def check_following(follow_team: Any, count: Any) -> None:
    if not isinstance(follow_team, bool):
        raise UsageError("follow_team", follow_team, "expected True or False")
    if count not in (PROGRESS, GLOBAL_STEP):
        raise UsageError("count", count, f"expected {GLOBAL_STEP!r} or {PROGRESS!r}")
    if count == GLOBAL_STEP and not follow_team:
        raise UsageError("count", count, "expected it only with follow_team=True")


def warn_of_finished_team(steps: int, end: int) -> None:
    _warn_of_end(f"the team has already made {steps} of {end} steps", "`max_steps` or the epochs")


def warn_of_finished_epochs() -> None:
    _warn_of_end("this site has already made its epochs", "the epochs")


def _warn_of_end(cause: str, limit: str) -> None:
    other_ways = (
        ", or give PeerCallback follow_team=False. For a new trial or fold, give it trial=NUMBER"
    )
    if launched():
        other_ways = ". For a new training, give `healmpi launch` another file with --team"
    LOG.warning(
        "%s, so this peer takes the team's model and does not train. To train on, raise %s%s",
        cause,
        limit,
        other_ways,
    )


def warn_of_own_schedule(reason: str) -> None:
    LOG.warning(
        "this trainer keeps its own schedule and end, and not the team's, since %s. If you want "
        "that, give PeerCallback follow_team=False",
        reason,
    )
