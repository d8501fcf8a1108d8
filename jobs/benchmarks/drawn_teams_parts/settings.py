"""Draws a team from a seed. Times are steps of its fastest machine."""

import math
import random
from typing import NamedTuple

from drawn_teams_parts.tasks import TASKS

STEPS = 200


class Machine(NamedTuple):
    """One machine of a team.

    - slowness: the time of its steps
    - lives: from when to when it runs; all but the last are killed
    - link, outages: its bandwidth as a multiple of the usual one, and from when to when it has none
    """

    slowness: float = 1
    lives: tuple[tuple[float, float], ...] = ((0, STEPS),)
    link: float = 1
    outages: tuple[tuple[float, float], ...] = ()

    @property
    def step_times(self) -> list[float]:
        """When its steps would end if it lost no time to its team."""
        return [
            start + (step + 1) * self.slowness
            for start, end in self.lives
            for step in range(int((end - start) / self.slowness))
        ]


class Setting(NamedTuple):
    """One team.

    - rate: its learning rate, as a multiple of the best one of one process
    - divisor: a usual link has this fraction of the bandwidth that DDP needs
    """

    seed: int
    task: str
    optimizer: str
    rate: float
    machines: tuple[Machine, ...]
    has_own_data: bool = False
    divisor: float = 1
    round_trip_ms: float = 2


def drawn(seed: int) -> Setting:
    rng = random.Random(seed)

    def log_uniform(low: float, high: float) -> float:
        return math.exp(rng.uniform(math.log(low), math.log(high)))

    count = round(log_uniform(2, 16.49))
    slowest = rng.uniform(2, 8)
    equal = [1.0] * (count - 1)
    mixed = [log_uniform(1, slowest) for _ in equal]
    slownesses = [1.0, *rng.choice((equal, mixed, [slowest] * len(equal)))]
    rng.shuffle(slownesses)
    fault_share = rng.choice((0, 0.5))
    first, *others = slownesses  # the first one stays, so that the team lives
    machines = [Machine(first), *(Machine(one, _lives(rng, fault_share)) for one in others)]
    setting = Setting(
        seed=seed,
        task=rng.choice([*TASKS]),
        optimizer=rng.choice(("SGD", "AdamW", "AdamW")),
        rate=min(1, log_uniform(0.1, 1.5)),
        machines=tuple(machines),
        has_own_data=rng.random() < 1 / 3,
        divisor=log_uniform(1, 32),
        round_trip_ms=log_uniform(1, 40),
    )
    unequal_share = rng.choice((0, 0.3))
    outage_share = rng.choice((0, 0.3))
    for number in range(count):
        if rng.random() < unequal_share:
            machines[number] = machines[number]._replace(link=log_uniform(0.2, 2))
        if rng.random() < outage_share:
            start = rng.uniform(0.1, 0.6) * STEPS
            outage = start, start + rng.uniform(0.02, 0.2) * STEPS
            machines[number] = machines[number]._replace(outages=(outage,))
    return setting._replace(machines=tuple(machines))


def _lives(rng: random.Random, fault_share: float) -> tuple[tuple[float, float], ...]:
    if rng.random() >= fault_share:
        return ((0, STEPS),)
    moment = rng.uniform(0.1, 0.5) * STEPS
    back = moment + rng.uniform(0.05, 0.2) * STEPS
    return rng.choice((((moment, STEPS),), ((0, moment), (back, STEPS))))
