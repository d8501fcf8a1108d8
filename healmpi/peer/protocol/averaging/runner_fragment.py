"""What the streamed runner knows of one fragment, with its states and all transitions between them.

OFFERED --an update is queued--> OPEN --a head contains it--> DUE --the offer--> OFFERED
   '------------a head without an update of this loop---------^
"""

import enum
from dataclasses import dataclass

import numpy as np


class State(enum.Enum):
    OFFERED = "the loop has the present head, or an offer of it"
    OPEN = "an update of the loop is in no head yet"
    DUE = "the head has all updates of the loop, which needs an offer of it"


class Event(enum.Enum):
    QUEUED = "an update waits for the team's average"
    ANSWERED = "a new head contains all updates"
    OUTDATED = "there is a new head, or an update has made the last offer useless"
    OFFERED = "the loop has been offered the head"


TRANSITIONS: dict[State, dict[Event, State]] = {
    State.OFFERED: {Event.QUEUED: State.OPEN, Event.OUTDATED: State.DUE},
    State.OPEN: {Event.QUEUED: State.OPEN, Event.OUTDATED: State.OPEN, Event.ANSWERED: State.DUE},
    State.DUE: {Event.QUEUED: State.OPEN, Event.OUTDATED: State.DUE, Event.OFFERED: State.OFFERED},
}


@dataclass(slots=True)
class RunnerFragment:
    """The runner's one record of a fragment. Times are ticks.

    - opened_at, open_steps: when it has last become OPEN, and the steps of that update
    - kept: the values of its open update, if the peer is cut off
    - has_new_head: the runner has not followed its head yet
    - is_called: another trainer has begun its next round
    - is_averaged: it has had its average in the present round
    """

    state: State = State.OFFERED
    opened_at: int = 0
    open_steps: int = 0
    kept: np.ndarray | None = None
    has_new_head: bool = False
    is_called: bool = False
    is_averaged: bool = False

    def advance(self, event: Event) -> None:
        """An event that the table lacks is a fault of healmpi."""
        self.state = TRANSITIONS[self.state][event]
