"""By default a step waits for its average where that costs little. The network is simulated."""

import numpy as np
import pytest
from support.peer.protocol.peer_network import Network

STEP_S = 0.5
SIZE = 30
RATE = 0.01
TARGETS = np.random.default_rng(0).standard_normal((3, SIZE))


class Team(Network):
    """Each peer descends its own parabola. seen: by peer, the models at which its steps began."""

    def __init__(self, slownesses=(1, 1, 1), waits=None, jitter=0.02, delay_s=0.001):
        super().__init__({"rule": {"codec": "none"}}, size=SIZE, fragments=2)
        self._layout = self._layout._replace(window=2)
        self.jitter = jitter
        self.learn = self._descend
        self.seen = {}
        for number, slowness in enumerate(slownesses):
            self.add(number, [0][:number], slowness * STEP_S, waits=waits)
            self.transports[number].delay_s = delay_s

    def _descend(self, number):
        model = self.models[number]
        self.seen.setdefault(number, []).append(model.copy())
        model += RATE * (TARGETS[number] - model)

    def models_in(self, steps):
        """Those of the first peer, in the time that so many steps take without waits."""
        self.seen = {}
        self.run(steps * STEP_S)
        return np.array(self.seen[0])

    def is_synchronous(self, peers):
        """Whether each further step leads to the mean of these peers' steps from the same model."""
        models = self.models_in(20)
        expected = RATE * (TARGETS[peers].mean(axis=0) - models[:-1])
        return np.allclose(np.diff(models, axis=0), expected, atol=1e-6)


@pytest.mark.parametrize(("waits", "age"), [(None, 0), (False, 1)])
def test_equal_peers_on_a_fast_link_step_like_ddp_unless_waits_are_forbidden(waits, age):
    team = Team(waits=waits)
    team.run(20 * STEP_S)
    assert team.is_synchronous([0, 1, 2]) == (waits is None)
    assert len(team.models_in(100)) >= 95
    assert team.members[0].shared.freshness.age == pytest.approx(age, abs=0.1)


@pytest.mark.parametrize(
    "setting",
    [
        {"slownesses": (1, 1.2, 1.2)},
        {"slownesses": (1, 1.5, 1.5)},
        {"slownesses": (1, 1, 4)},
        {"delay_s": 0.02},
        {"delay_s": 0.2},
        {"jitter": 0.5},
    ],
    ids=str,
)
def test_a_fast_peer_keeps_nine_tenths_of_its_steps(setting):
    assert len(Team(**setting).models_in(200)) >= 180


def test_a_peer_that_pauses_again_and_again_costs_the_others_less_than_a_tenth():
    team = Team()
    steps = 0
    for _ in range(25):
        for step_s in STEP_S, None:
            team.step_s[1] = step_s
            steps += len(team.models_in(4))
    assert steps >= 180


@pytest.mark.parametrize("victim", [1, 2])
def test_a_death_costs_about_a_step_and_the_others_then_wait_again(victim):
    team = Team()
    team.run(40 * STEP_S)
    team.kill(victim)
    assert len(team.models_in(20)) >= 17
    assert team.is_synchronous([0, 3 - victim])


def test_a_team_of_one_never_waits_and_has_the_bits_of_the_loop_alone():
    models = Team(slownesses=[1], jitter=0).models_in(50)
    expected = np.zeros(SIZE, np.float32)
    for model in models:
        assert np.array_equal(model, expected)
        expected += RATE * (TARGETS[0] - expected)
    assert len(models) >= 49
