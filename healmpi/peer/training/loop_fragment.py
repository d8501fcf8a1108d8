"""What a training loop knows of one fragment, with its states and all transitions between them.

    LOADED --submits--> OPEN --the step waits--> AWAITED
       ^----takes an offer--'------------------------'

A signal's handler may close the peer anywhere inside a step, so each event can meet each state.
"""

import enum
from dataclasses import dataclass

import numpy as np

from healmpi.algorithms.codecs.changes import widened
from healmpi.peer.shared_state import Offer


class State(enum.Enum):
    LOADED = "the model has the offer `loaded`, and the steps since"
    OPEN = "the model lacks the team's answer to its last update, and the loop trains on"
    AWAITED = "the model lacks that answer, and the next step must not begin without it"


class Event(enum.Enum):
    SUBMITTED = "the loop has made an update"
    TAKEN = "it has loaded an offer"
    WAIT_BEGAN = "the step that has submitted it waits for its average"
    WAIT_ENDED = "the step goes on without that"
    RESET = "the loop has diverged, and has loaded values that may be older than its last offer"


TRANSITIONS: dict[State, dict[Event, State]] = {
    State.LOADED: {
        Event.SUBMITTED: State.OPEN,
        Event.WAIT_BEGAN: State.AWAITED,
        Event.RESET: State.OPEN,
    },
    State.OPEN: {Event.TAKEN: State.LOADED, Event.WAIT_BEGAN: State.AWAITED},
    State.AWAITED: {
        Event.TAKEN: State.LOADED,
        Event.SUBMITTED: State.OPEN,
        Event.WAIT_ENDED: State.OPEN,
    },
}
"""Any other event leaves the state as it is."""


@dataclass(slots=True)
class LoopFragment:
    """The loop's one record of a fragment, in one team.

    - base: the model's values without the steps that are not submitted; None after the last update
    - loaded: the offer that it has taken last, if it has made no update since
    - serial, submitted_step: of its last update; and the loop's count of steps then
    - start: with momentum, the base of its first update that has had no answer
    - is_bfloat16: `base` is bfloat16, or counts as rounded to that
    """

    base: np.ndarray | None
    loaded: Offer | None
    submitted_step: int
    serial: int = 0
    start: np.ndarray | None = None
    is_bfloat16: bool = False
    state: State = State.LOADED

    @property
    def stored_base(self) -> np.ndarray:
        assert self.base is not None
        return self.base

    @property
    def float_base(self) -> np.ndarray:
        return widened(self.stored_base) if self.is_bfloat16 else self.stored_base

    @property
    def is_awaited(self) -> bool:
        return self.state is State.AWAITED

    def wants(self, offer: Offer) -> bool:
        """An offer that was made before the last update lacks its steps. Another one will follow."""
        return offer.serial == self.serial and offer is not self.loaded

    def advance(self, event: Event, taken: Offer | None = None) -> None:
        self.state = TRANSITIONS[self.state].get(event, self.state)
        if event is Event.TAKEN or self.state is not State.LOADED:
            self.loaded = taken
