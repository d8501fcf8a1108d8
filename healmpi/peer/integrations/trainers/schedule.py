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


class Phases:
    """Lets each further training with one callback have all its steps, as without a team.

    - start: the team's progress at step 0 of the present training
    """

    def __init__(self) -> None:
        self.start = 0
        self._next_start = 0

    def begin(self, progress: int, is_resumed: bool) -> None:
        if not is_resumed:
            self.start = self._next_start
        if progress < self.start:  # the team of the earlier trainings is gone
            self.start = 0
        self._next_start = self.start

    def end(self, steps: int) -> None:
        self._next_start = self.start + steps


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
    LOG.warning(
        "the team has already made %d of %d steps, so this peer takes its model and does not "
        "train. To train on, raise `max_steps` or the epochs, or give PeerCallback "
        "follow_team=False",
        steps,
        end,
    )


def warn_of_own_schedule(reason: str) -> None:
    LOG.warning(
        "this trainer keeps its own schedule and end, and not the team's, since %s. If you want "
        "that, give PeerCallback follow_team=False",
        reason,
    )
