"""A rate that is stable for one process is stable in a team whose averages come late.

On a parabola with the curvature c, SGD is stable up to the rate 2 (1 + momentum) / c (Polyak 1964).
"""

import numpy as np
import pytest
from support.peer.protocol.peer_network import Network

SIZE = 40
CURVATURES = np.linspace(0.05, 1, SIZE)
NOISE = 0.01
STEP_S = 0.1
STEPS = 150


class Descent:
    """Noisy SGD at 0.9 of its largest stable rate. losses: before each step."""

    def __init__(self, momentum, seed):
        self._momentum = momentum
        self._rate = 0.9 * 2 * (1 + momentum)
        self._velocity = np.zeros(SIZE)
        self._rng = np.random.default_rng(seed)
        self.losses = []

    def step(self, model):
        self.losses.append(CURVATURES @ model**2 / 2)
        gradient = CURVATURES * model + NOISE * self._rng.standard_normal(SIZE)
        self._velocity = self._momentum * self._velocity + gradient
        model -= self._rate * self._velocity

    @property
    def last_loss(self):
        return np.mean(self.losses[-50:])


def loss_alone(momentum):
    descent = Descent(momentum, seed=0)
    model = np.ones(SIZE)
    for _ in range(STEPS):
        descent.step(model)
    return descent.last_loss


def loss_in_team(momentum, slownesses, options=None, delay_s=0.001):
    """That of the first peer."""
    team = Network(options, size=SIZE, fragments=2)
    descents = [Descent(momentum, seed) for seed in range(len(slownesses))]
    team.learn = lambda number: descents[number].step(team.models[number])
    for number in range(len(slownesses)):
        team.add(number, [0][:number], step_s=None, start=1)
        team.transports[number].delay_s = delay_s
    team.run(3)
    team.step_s |= {number: slowness * STEP_S for number, slowness in enumerate(slownesses)}
    team.run(STEPS * STEP_S)
    return descents[0].last_loss


@pytest.mark.parametrize("momentum", [0, 0.9])
@pytest.mark.parametrize(
    ("slownesses", "options", "delay_s"),
    [
        ((1, 1, 1, 1), None, 0.001),
        ((1, 1, 1, 1), None, 0.05),
        ((1, 1, 1, 1), {"learner": {"local_steps": 2}}, 0.001),
        ((1, 1, 3, 3), None, 0.001),
    ],
    ids=["equal", "far apart", "every other step", "stragglers"],
)
def test_four_peers_near_the_largest_stable_rate_end_near_one_process(
    momentum, slownesses, options, delay_s
):
    assert loss_in_team(momentum, slownesses, options, delay_s) < 2 * loss_alone(momentum)


def test_the_plain_mean_diverges_there():
    assert loss_in_team(0, (1, 1, 1, 1), {"rule": {"step": "mean"}}) > 1000 * loss_alone(0)
