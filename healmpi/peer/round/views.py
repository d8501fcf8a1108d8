"""A *view* says who is in a team, who averages which fragment, and at which pace. Times are ticks."""

from typing import Literal, NamedTuple

Codec = Literal["none", "bf16", "int8", "int4", "int2"]
Limit = Literal["", "link", "processor", "options"]

UNIT = 10**6
"""Stands for 1 in a factor that travels as a whole number."""


class Speed(NamedTuple):
    """What a member has measured; 0: unknown.

    - step_time: of its training loop
    - round_trip: of a small message on an idle link
    - lag: the round trip behind its queued fragments, to the nearest hub
    - rate: the bytes of changes that go to the hubs and return in a second
    - period: the time between two rounds that its processor can afford
    - step_length: in UNIT, the part of a usual step that its optimizer makes while it is fresh
    - link: like `rate`, but at best, so that a slow hub does not lower it
    """

    step_time: int = 0
    round_trip: int = 0
    lag: int = 0
    rate: int = 0
    period: int = 0
    step_length: int = 0
    link: int = 0


class Profile(NamedTuple):
    """What a member says of itself.

    - author: tells this life of the member from others with its id (heads.py)
    - joined: grows with the time at which it has joined
    - dials_out: it accepts no connections, so it is neither hub nor leader of others
    - is_dedicated, is_elected: the user, or Elevator, wants it to be a hub
    - is_current: it has had the team's head of each fragment
    - weight: its share is its part of all weights; 0: it does not train
    - is_stepping: its loop has not paused
    - waits: that loop waits for each average
    - is_leaving: its changes are urgent
    - scales: it wants the team's step to be as long as DDP's (scaling.py)
    - has_own_data, can_correct: the team needs control variates; its loop can take them
    - has_sgd: its steps grow with its gradients
    - is_behind: it is catching up, so it is no hub, and nobody waits for it
    - unreached: the members that it cannot reach
    - term: is raised by a member that takes over from a leader which not all can reach
    """

    id: int
    author: int
    joined: int = 0
    dials_out: bool = False
    is_dedicated: bool = False
    is_elected: bool = False
    is_current: bool = False
    weight: int = 0
    is_stepping: bool = False
    waits: bool = False
    is_leaving: bool = False
    scales: bool = False
    has_own_data: bool = False
    can_correct: bool = False
    has_sgd: bool = False
    is_behind: bool = False
    unreached: tuple[int, ...] = ()
    term: int = 0
    speed: Speed = Speed()

    @property
    def rank(self) -> tuple[bool, int, int, int]:
        """The member with the lowest rank leads."""
        return self.dials_out, -self.term, self.joined, self.id

    @property
    def role(self) -> tuple[object, ...]:
        """All but the speed. A change in it needs a new view."""
        return self[:-1]


class TeamPace(NamedTuple):
    """How much a team averages.

    - window: how many fragments a member may have under way
    - pause: from a fragment's average until it is due again
    - gathering: how long a hub waits for the other changes after the first one
    - limit: what keeps the team from averaging all fragments at each step
    """

    codec: Codec = "none"
    window: int = 1
    pause: int = 0
    gathering: int = 0
    limit: Limit = ""


class Scaling(NamedTuple):
    """What makes the team's step as long as DDP's. By default it is the plain mean.

    - boost: in UNIT, the highest speed of a trainer divided by their mean speed (scaling.py)
    - batches: in UNIT, how many the team has for each of the fastest's (averaging/step_tuning.py)
    - step_time: of the fastest, if there is a boost
    """

    boost: int = UNIT
    batches: int = UNIT
    step_time: int = 0


class View(NamedTuple):
    """A newcomer's view has the number 0, and is empty.

    - members: by rank, so the first one has made the view
    - hubs, placement: their ids, and that of each fragment's. By default they take turns
    - awaited: the trainers for which hubs wait. Slower ones join a later round
    - slow, weak, strong: the members whose links are far slower, slower and faster than usual
    """

    number: int = 0
    members: tuple[Profile, ...] = ()
    hubs: tuple[int, ...] = ()
    awaited: tuple[int, ...] = ()
    pace: TeamPace = TeamPace()
    scaling: Scaling = Scaling()
    placement: tuple[int, ...] = ()
    slow: tuple[int, ...] = ()
    weak: tuple[int, ...] = ()
    strong: tuple[int, ...] = ()

    @property
    def leader(self) -> int | None:
        return self.members[0].id if self.members else None

    @property
    def total_weight(self) -> int:
        return sum(member.weight for member in self.members)

    @property
    def authors(self) -> dict[int, int]:
        """Those of the members, by id."""
        return {member.id: member.author for member in self.members}

    @property
    def corrects(self) -> bool:
        """Whether the trainers use control variates."""
        if not any(member.has_own_data for member in self.members):
            return False
        trainers = [member for member in self.members if member.weight]
        return len(trainers) > 1 and all(member.can_correct for member in trainers)

    @property
    def is_training(self) -> bool:
        """Whether further heads will come."""
        return any(one.weight and (one.is_stepping or one.is_leaving) for one in self.members)

    def spares_link_of(self, member: int) -> bool:
        """Whether a member shall make do with rounded values, since its link has no room."""
        return member in self.slow and self.is_training

    def hub_of(self, fragment: int) -> int | None:
        hubs = self.placement or self.hubs
        return hubs[fragment % len(hubs)] if hubs else None

    def part_of(self, hub: int) -> float:
        """The part of the model that a hub serves."""
        hubs = self.placement or self.hubs
        return hubs.count(hub) / len(hubs)

    def is_behind(self, member: int) -> bool:
        return any(other.is_behind for other in self.members if other.id == member)
