"""Simulated teams in which each step raises a value of its own by 1, so a model shows its weight."""

from __future__ import annotations

import itertools
import random
from typing import NamedTuple

import numpy as np
from support.peer.protocol.peer_network import Network, ticks

PLACES, SIZE, STRIDE = 8, 4000, 611

NEAR_S = 8.0
"""A step may have the share of a moment so much earlier or later: a team needs time to notice."""

CALM_S = 4.0


class Step(NamedTuple):
    peer: int
    life: int
    tick: int


class MarkedTeam(Network):
    """steps: all that were made, in the order of their values. samples: of a step, by peer.

    Moves are plain means, unless the options have `rule.step`.
    """

    def __init__(self, options: dict | None = None, seed: int = 0, fragments: int = 1):
        options = options or {}
        options = options | {"rule": {"step": "mean"} | options.get("rule", {})}
        super().__init__(options, seed, SIZE, fragments)
        # Steps that follow each other lie in different fragments.
        self._places = np.arange(SIZE) * STRIDE % SIZE
        self.steps: list[Step] = []
        self.lives: dict[int, int] = {}
        self.samples: dict[int, int] = {}
        self.learn = self._mark

    def start(self, number: int, step_s: float | None = 0.1) -> None:
        self.lives[number] = self.lives.get(number, 0) + 1
        self.add(number, [other for other in self.members if other != number], step_s)

    def _mark(self, number: int) -> int | None:
        self.models[number][self._places[len(self.steps)]] += 1
        self.steps.append(Step(number, self.lives[number], self.now))
        return self.samples.get(number)

    def weights(self, after_s: float = 0, before_s: float = 1e9, peer: int | None = None):
        """The weights of some steps, in the model of a peer that has ended."""
        chosen = [
            place
            for place, step in enumerate(self.steps)
            if ticks(after_s) <= step.tick < ticks(before_s) and peer in (None, step.peer)
        ]
        assert chosen
        return self.models[min(self.ended)][self._places[chosen]]

    def assert_same_models(self) -> None:
        first, *others = (self.models[number] for number in self.ended)
        assert all(np.array_equal(first, other) for other in others)


def random_life(
    seed: int, options: dict | None = None, fragments: int = 1, least_loss: float = 0
) -> None:
    """Random speeds, delays, losses, pauses, joins and deaths. Fails unless each step counts once.

    Its weight must be 1 / k, where k peers were training about the time at which it was made. Only
    the last steps of a killed peer may be missing.
    """
    rng = random.Random(seed)
    team = MarkedTeam(options, seed, fragments)
    sizes: list[tuple[int, int]] = []  # tick, and the number of peers from then on
    deaths: dict[tuple[int, int], int] = {}  # peer and life -> tick

    # A step may send all fragments, so many of them make short steps costly.
    step_times = (0.1, 0.1, 0.15, 0.3, 1.0) if fragments == 1 else (0.3, 0.3, 0.45, 0.6, 1.0)

    def start(number: int) -> None:
        team.start(number, rng.choice(step_times))
        team.transports[number].delay_s = rng.choice((0.001, 0.001, 0.02, 0.06))
        team.transports[number].bytes_in_s = rng.choice((1e9, 1e9, 1e6, 2e5))
        team.until(lambda: team.members[number].shared.steps, "it has joined")
        sizes.append((team.now, len(team.members)))

    for number in range(rng.randint(4, 6)):
        start(number)
        team.run(rng.uniform(0, 1))
    del sizes[:-1]
    team.run(CALM_S)
    settled = team.now
    team.loss = max(least_loss, rng.choice((0, 0, 0.01, 0.03)))
    for _ in range(5):
        team.run(rng.uniform(0.5, 5))
        number = rng.choice([*team.members])
        event = rng.choice(("join", "death", "death", "pause"))
        if event == "pause":
            usual, team.step_s[number] = team.step_s[number], None
            team.run(rng.uniform(1, 4))
            team.step_s[number] = usual
        elif event == "death" and len(team.members) > 4:
            hubs = [peer for peer, member in team.members.items() if member.runner.is_hub]
            number = rng.choice([*hubs, number])
            deaths[number, team.lives[number]] = team.now
            team.kill(number)
            sizes.append((team.now, len(team.members)))
        elif free := [place for place in range(PLACES) if place not in team.members]:
            start(rng.choice(free))
    team.run(CALM_S)
    ending = team.now
    team.loss = 0
    team.run(CALM_S)
    team.close_all()

    team.assert_same_models()
    weights = team.weights()
    near_ticks = ticks(NEAR_S + 2 * (fragments - 1))  # the slowest peer needs 1 s for a fragment
    for step, weight in zip(team.steps, weights, strict=True):
        if not settled <= step.tick < ending:
            continue
        first, last = step.tick - near_ticks, step.tick + near_ticks
        before = [size for tick, size in sizes if tick <= first][-1:]
        near = [*before, *(size for tick, size in sizes if first < tick <= last)]
        may_be_lost = deaths.get(step[:2], np.inf) < step.tick + near_ticks
        joins = sum(later > earlier for earlier, later in itertools.pairwise(near))
        is_right = 1 / (near[0] + joins) - 1e-4 <= weight <= 1 / min(near) + 1e-4
        assert is_right or (may_be_lost and abs(weight) < 1e-4), (seed, step, weight, near)
