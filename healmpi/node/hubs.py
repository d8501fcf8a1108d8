"""What nodes know when they choose hubs, and hubs when they weigh clients (docs/changing-heal.md)."""

import math
from typing import NamedTuple

import numpy as np

from healmpi.messages import APPENDED_MASK, kind

CONTRIBUTION = kind("contribution", carries_model=True, appends_ids=True)
"""Takes the place of a client's MODEL if the rule has its own `Heal.client_weight`.

- payload: the model, then ids that describe its training, see algorithms/heal/weights.py
- number: the client's samples, shifted by SAMPLES_SHIFT, plus the number of these ids
"""

SAMPLES_SHIFT = APPENDED_MASK.bit_length()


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


class Contribution(NamedTuple):
    """What a hub knows of a model that it is about to average, for `Heal.client_weight`.

    - id: the node that has trained it; with `rule.hubs_train` this can be the hub itself
    - samples: the number of that node's training samples
    - steps: the number of optimizer steps in the training
    - loss: the mean loss of the training's batches, each before its step; finite
    - age: the number of global models that were computed after the one from which the training
      began, as far as the hub knows; 0 in an undisturbed lockstep run
    - model: the model as it will be averaged, float32 [size]; finite and read-only
    """

    id: int
    samples: int
    steps: int
    loss: float
    age: int
    model: np.ndarray
