"""What both trainers need to follow the team.

A scheduler is stepped once for each step of the others, since many compute a rate from the one
before. It is never stepped past the end, where OneCycleLR raises, and never back.
"""

from __future__ import annotations

import contextlib
import logging
import warnings
from collections.abc import Iterator
from typing import Any

from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")


def check_follow_team(value: Any) -> None:
    if not isinstance(value, bool):
        raise UsageError("follow_team", value, "expected True or False")


@contextlib.contextmanager
def before_first_step() -> Iterator[None]:
    """Silence torch's warning that a scheduler steps before its optimizer has."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", r".*`lr_scheduler\.step\(\)`", UserWarning)
        yield


def warn_of_finished_team(steps: int, end: int) -> None:
    _warn_of_end(f"the team has already made {steps} of {end} steps", "`max_steps`")


def warn_of_finished_epochs() -> None:
    _warn_of_end("this site has already made its epochs", "the epochs")


def _warn_of_end(cause: str, limit: str) -> None:
    LOG.warning(
        "%s, so this peer takes the team's model and does not train. To train on, raise %s, or "
        "give PeerCallback follow_team=False. For a new trial or fold, give it trial=NUMBER",
        cause,
        limit,
    )


def warn_of_own_schedule(reason: str) -> None:
    LOG.warning(
        "this trainer keeps its own schedule and end, and not the team's, since %s. If you want "
        "that, give PeerCallback follow_team=False",
        reason,
    )
