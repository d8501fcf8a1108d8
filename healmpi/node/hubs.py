"""What nodes know when they choose hubs: about themselves, and about the hubs (docs/changing-heal.md)."""

import math
from typing import NamedTuple


class Candidate(NamedTuple):
    """What a node knows of itself, for `Elevator.hub_score`.

    - id: its id
    - cycle: the present cycle
    - uptime: the number of cycles since it joined, restarted or came back; 0 in the first one
    - up_mbit, down_mbit: the rates of its link in Mbit/s; infinite if there is no limit
    - accepts_connections: False behind a firewall, see `network.unreachable`
    - region: the name of its region; '' without a network
    - samples: the number of its training samples
    - training_s: the simulated seconds that one of its trainings takes
    """

    id: int
    cycle: int = 0
    uptime: int = 0
    up_mbit: float = math.inf
    down_mbit: float = math.inf
    accepts_connections: bool = True
    region: str = ""
    samples: int = 0
    training_s: float = 0.0


class KnownHub(NamedTuple):
    """What a client knows of a hub from the last cycle, for `Heal.choose_hubs`.

    A fixed server reports nothing, and a new hub not yet. They have the defaults.

    - id: its id
    - score: its `Elevator.hub_score`
    - clients: the number of clients that have last sent to it
    - round_trip_s: the seconds that it took to answer a small message; equal for all in lockstep
    - is_mine: whether this client has last sent to it
    """

    id: int
    score: float = 0.0
    clients: int = 0
    round_trip_s: float = 0.0
    is_mine: bool = False
