"""What a RoundNode tells its owner. Each of its methods returns those that have happened in it."""

from typing import NamedTuple

import numpy as np

from healmpi.peer.round.messages import Message


class Outgoing(NamedTuple):
    """Send this message to the member with that id."""

    receiver: int
    message: Message


class Queued(NamedTuple):
    """Steps wait for the team's average. are_kept: in an absence, they are fit to be saved."""

    fragment: int
    are_kept: bool


class TrainedAlone(NamedTuple):
    """The values after the only member's steps are the head."""

    fragment: int


class Sealed(NamedTuple):
    """A change has been made. A probe is empty, and the steps stay queued (outliers.py)."""

    fragment: int
    is_probe: bool


class NewHead(NamedTuple):
    """is_average: it comes from a round of the team, and not from a member that is alone or new."""

    fragment: int
    is_average: bool


class Called(NamedTuple):
    """Another trainer has begun the fragment's next round."""

    fragment: int


class GradientWanted(NamedTuple):
    """A hub asks for `send_gradient`."""

    fragment: int


class Corrected(NamedTuple):
    """What the loop shall add to each gradient (control_variates.py)."""

    fragment: int
    correction: np.ndarray


class LeftOut(NamedTuple):
    """A member, maybe this one, has dropped steps, since its loop has diverged (outliers.py)."""

    member: int


class Cut(NamedTuple):
    """Two members cannot reach each other, and have no common leader."""

    pair: tuple[int, int]


class RoundingKept(NamedTuple):
    """As a hub, it has made rounded values the team's, since nobody has sent exact ones."""

    fragment: int


Event = (Outgoing | Queued | TrainedAlone | NewHead | Called) | (
    GradientWanted | Corrected | LeftOut | Cut | RoundingKept
)
