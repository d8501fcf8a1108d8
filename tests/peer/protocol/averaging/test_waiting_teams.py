"""Peers whose steps wait for their averages train like one process. The network is simulated."""

import numpy as np
import pytest
from support.peer.protocol.peer_network import SIZE, Network

STEP_TIMES_S = (0.1, 0.15, 0.4)
RATES = np.array([0.01, 0.02, 0.05])
TARGETS = np.random.default_rng(0).standard_normal((3, SIZE))


class WaitingTeam(Network):
    """Each peer descends its own parabola. seen: by peer, the models at which its steps began."""

    def __init__(self, fragments=1):
        super().__init__({"rule": {"codec": "none"}}, fragments=fragments)
        self.learn = self._descend
        self.seen = {}
        for number, step_s in enumerate(STEP_TIMES_S):
            self.add(number, [0][:number], step_s, waits=True)
        self.run(3)

    def _descend(self, number):
        model = self.models[number]
        self.seen.setdefault(number, []).append(model.copy())
        model += RATES[number] * (TARGETS[number] - model)

    def assert_synchronous(self, peers, seconds=3):
        """Each further step leads to the mean of the steps of these peers from the same model."""
        self.seen = {}
        self.run(seconds)
        for number in peers:
            models = np.array(self.seen[number])
            assert len(models) >= 5
            steps = [RATES[peer] * (TARGETS[peer] - models[:-1]) for peer in peers]
            np.testing.assert_allclose(np.diff(models, axis=0), np.mean(steps, axis=0), atol=1e-6)


@pytest.mark.parametrize("fragments", [1, 4])
def test_each_step_begins_at_the_mean_of_the_last_steps_of_all(fragments):
    team = WaitingTeam(fragments)
    team.assert_synchronous(range(3))
    team.close_all()
    assert team.ended == {0: "", 1: "", 2: ""}
    assert len({model.tobytes() for model in team.models.values()}) == 1


@pytest.mark.parametrize("pause_s", [0, 12])
def test_peers_that_change_different_fragments_do_not_wait_for_each_other_in_vain(pause_s):
    """As with sparse embeddings. At first and after a pause, nobody counts as a trainer yet."""
    team = Network(fragments=4)

    def raise_own_row(number):
        team.models[number][number * SIZE // 3] += 0.01

    team.learn = raise_own_row
    for number in range(3):
        team.add(number, [0][:number], step_s=None, waits=True)
    team.run(2)
    for _ in range(2):
        goal = team.members[0].shared.steps + 8
        team.step_s = dict.fromkeys(range(3), 0.1)
        team.run(3)
        assert min(member.shared.steps for member in team.members.values()) >= goal
        team.step_s = dict.fromkeys(range(3))
        team.run(pause_s)


@pytest.mark.parametrize("fragments", [1, 4])
def test_a_waiting_peer_that_only_watches_holds_up_nobody_and_gets_no_share(fragments):
    team = WaitingTeam(fragments)
    team.evaluators.add(3)
    team.add(3, [0], waits=True)
    team.assert_synchronous(range(3))
    assert team.members[3].shared.steps >= 10


def test_a_pause_of_one_peer_holds_up_the_others():
    team = WaitingTeam()
    team.step_s[1] = None
    team.run(1)
    team.seen = {}
    team.run(4)
    assert team.seen == {}
    team.step_s[1] = 0.1
    team.assert_synchronous(range(3))


def test_lost_messages_only_delay_the_steps():
    team = WaitingTeam()
    team.loss = 0.1
    team.assert_synchronous(range(3), seconds=8)


@pytest.mark.parametrize("victim", [0, 1])
def test_the_others_go_on_after_a_death(victim):
    team = WaitingTeam()
    team.kill(victim)
    team.run(5)
    team.assert_synchronous({0, 1, 2} - {victim})


def test_nobody_waits_for_a_peer_that_has_finished():
    team = WaitingTeam()
    team.close(0, linger_s=60)
    team.run(2)
    team.assert_synchronous([1, 2])
