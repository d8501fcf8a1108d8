"""Steps keep their shares in all fragments over cuts and heavy losses. The network is simulated."""

import random

import numpy as np
import pytest
from support.peer.protocol.marked_teams import random_life
from support.peer.protocol.peer_network import Network, ticks

BANDS = 32
WIDTH = 800
MODEL_BYTES = 4 * BANDS * WIDTH


class BandedTeam(Network):
    """Each step raises a value of its own by 1 in each band, so all fragments show its weight."""

    def __init__(self, seed, fragments):
        super().__init__({"rule": {"step": "mean"}}, seed, BANDS * WIDTH, fragments)
        self.learn = self._mark
        self._step_ticks = []

    def _mark(self, number):
        assert len(self._step_ticks) < WIDTH
        self.models[number][len(self._step_ticks) :: WIDTH] += 1
        self._step_ticks.append(self.now)

    def weights(self, after, before):
        """Bands by steps."""
        first, end = np.searchsorted(self._step_ticks, [after, before])
        return self.models[0].reshape(BANDS, WIDTH)[:, first:end]

    def await_rounds(self, count, seconds):
        runners = [member.runner for member in self.members.values()]
        goal = max(runner.round for runner in runners) + count
        self.until(lambda: all(runner.round >= goal for runner in runners), "rounds", seconds)


def weights_around_a_cut(family, seed):
    """The weights in a random team of which one peer is cut off, and the number of trainers."""
    rng = random.Random(f"{family} {seed}")
    peers = range(rng.choice((3, 4, 4, 5)))
    team = BandedTeam(seed, fragments=rng.choice((1, 4, 8)))
    model_s = rng.choice((0.001, 0.3, 1.5))
    step_times = {}
    for peer in peers:
        step_times[peer] = rng.choice((0.4, 0.5, 0.7))
        team.add(peer, [*team.members], step_s=None)
        team.transports[peer].delay_s = rng.choice((0.001, 0.02, 0.06))
        team.transports[peer].bytes_in_s = MODEL_BYTES / model_s
        team.until(lambda: all(loop.is_in_team for loop in team.loops.values()), "it has joined")
    if family == "watcher":
        team.evaluators = {rng.choice(peers)}
    team.step_s.update(step_times)
    team.run(3)
    team.await_rounds(1, seconds=90)
    settled = team.now

    team.run(rng.uniform(2, 4))
    team.apart = {rng.choice([*(team.evaluators or peers)])}
    team.run(15 if team.evaluators else rng.choice((1, 2.5, 5, 12)))
    team.apart = set()
    team.run(1)
    team.await_rounds(1, seconds=40)
    team.run(5)
    ending = team.now - ticks(1)
    team.close_all(linger_s=10)
    assert len({model.tobytes() for model in team.models.values()}) == 1
    return team.weights(settled, ending), len(peers) - len(team.evaluators)


@pytest.mark.parametrize("seed", [2, 3, 4, 7, 12, 13, 14, 17, 18])
def test_steps_around_a_cut_have_about_their_share(seed):
    weights, trainers = weights_around_a_cut("cut", seed)
    assert 0.8 / trainers <= weights.min() <= weights.max() <= 1.2 / (trainers - 1)


@pytest.mark.parametrize("seed", range(6))
def test_an_evaluator_that_returns_takes_back_no_step(seed):
    weights, trainers = weights_around_a_cut("watcher", seed)
    np.testing.assert_allclose(weights, 1 / trainers, rtol=0.02)


@pytest.mark.parametrize("seed", [2002, 2005, 2007, 2009])
def test_each_step_counts_once_although_a_tenth_of_the_messages_is_lost(seed):
    random_life(seed, fragments=8, least_loss=0.1)
