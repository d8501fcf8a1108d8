"""Each step counts once, with its peer's share, whatever the timing. The network is simulated."""

import numpy as np
import pytest
import torch
from support.peer.protocol.marked_teams import MarkedTeam, random_life
from support.peer.protocol.peer_network import Network

EXACTLY = {"abs": 1e-5}


def team_of(step_times, options=None):
    """Peers that begin half a second apart. All train from second 5 on."""
    team = MarkedTeam(options)
    for number, step_s in enumerate(step_times):
        team.start(number, step_s)
        team.run(0.5)
    team.run(5 - team.now / 1e6)
    return team


def elevator(algorithm):
    return {"run": {"algorithm": algorithm}, "elevator": {"hub_count": 2}}


@pytest.mark.parametrize("seed", range(8))
def test_with_random_speeds_delays_losses_pauses_joins_and_deaths(seed):
    random_life(seed, {"learner": {"local_steps": 4}} if seed % 4 == 3 else None)


@pytest.mark.parametrize(("seed", "algorithm"), [(8, "heal"), (9, "heal+")])
def test_the_same_with_hubs_that_elevator_elects(seed, algorithm):
    random_life(seed, elevator(algorithm))


@pytest.mark.parametrize("options", [None, {"learner": {"local_steps": 20}}, elevator("heal")])
def test_a_peer_that_is_ten_times_slower_or_pauses_or_has_a_slow_link_keeps_its_share(options):
    team = team_of([0.1, 0.1, 0.1, 1.0], options)
    team.transports[1].bytes_in_s = 5000
    team.step_s[2] = None
    team.run(6)
    team.step_s[2] = 0.1
    team.run(9)
    team.close_all()
    team.assert_same_models()
    assert team.weights(5) == pytest.approx(1 / 4, **EXACTLY)


def test_peers_that_have_finished_or_only_watch_dilute_nobody():
    team = team_of([0.1, 0.1, 0.1, None, 0.1, 0.1])
    marks = team.learn
    team.learn = lambda number: None if number == 4 else marks(number)  # it only calls `step`
    team.step_s[5] = None  # it has trained, and now does nothing
    team.close(2, linger_s=100)
    team.run(20)
    watched = [team.members[number].runner.common[0].sum() for number in (0, 3, 4, 5)]
    team.close_all()
    team.assert_same_models()
    assert team.weights(17) == pytest.approx(1 / 2, **EXACTLY)
    assert watched == pytest.approx([watched[0]] * 4, abs=4), "a step of two peers adds 1"


def test_a_peer_that_has_never_changed_its_model_has_no_share():
    team = MarkedTeam()
    marks = team.learn
    team.learn = lambda number: None if number else marks(number)
    for number, step_s in enumerate((0.1, 0.1, None)):
        team.start(number, step_s)
    team.run(5)
    team.close_all()
    assert team.weights() == pytest.approx(1, **EXACTLY)


def test_shares_follow_the_samples_in_a_step():
    team = MarkedTeam({"rule": {"weighting": "samples"}})
    team.samples = {0: 8, 1: 24, 2: 32}
    for number, step_s in enumerate((0.1, 0.3, 0.15)):
        team.start(number, step_s)
    team.run(8)
    team.close_all()
    for number, samples in team.samples.items():
        assert team.weights(3, peer=number) == pytest.approx(samples / 64, **EXACTLY)


@pytest.mark.parametrize("seconds", [2, 20])
def test_a_frozen_leader_that_wakes_up_takes_back_no_step(seconds):
    team = team_of([0.1] * 4)
    team.frozen.add(0)
    team.run(seconds)
    team.frozen.clear()
    team.run(6)
    team.close_all()
    team.assert_same_models()
    assert team.weights(3, 4.9) == pytest.approx(1 / 4, **EXACTLY)
    assert 1 / 4 - 1e-5 < team.weights(3).min() <= team.weights(3).max() < 1 / 3 + 1e-5


@pytest.mark.parametrize(("count", "cut_off"), [(2, {1}), (4, {3}), (5, {0, 3})])
def test_after_a_partition_the_steps_of_both_sides_have_about_their_share(count, cut_off):
    team = team_of([0.2] * count)
    team.apart = cut_off
    team.run(75)
    team.apart = set()
    team.run(15)
    team.close_all()
    team.assert_same_models()
    assert team.weights(3, 4.5) == pytest.approx(1 / count, **EXACTLY)
    assert team.weights(16, 79) == pytest.approx(1 / count, rel=0.2)


@pytest.mark.parametrize(("count", "absent"), [(2, 1), (4, 0), (4, 3)])
def test_after_a_short_absence_a_peers_steps_have_exactly_their_share(count, absent):
    team = team_of([0.2] * count)
    team.cuts = [{absent, other} for other in range(count)]
    team.run(45)
    team.cuts = []
    team.run(8)
    team.close_all()
    team.assert_same_models()
    assert team.weights(3, peer=absent) == pytest.approx(1 / count, **EXACTLY)


# Outer optimizers.


@pytest.mark.parametrize("outer", ["nesterov", "momentum"])
def test_in_the_end_each_step_has_moved_the_model_as_far_as_in_torch(outer):
    options = {"outer": outer, "outer_rate": 0.7, "outer_momentum": 0.5}
    team = team_of([0.1, 0.1, 0.13, 1.0], {"rule": options, "learner": {"local_steps": 5}})
    team.transports[1].delay_s = 0.08
    team.run(25)
    team.close_all()
    weight = torch.nn.Parameter(torch.zeros(1))
    optimizer = torch.optim.SGD([weight], lr=0.7, momentum=0.5, nesterov=outer == "nesterov")
    for gradient in (-1 / 4, *[0] * 50):
        weight.grad = torch.tensor([float(gradient)])
        optimizer.step()
    assert team.weights(5, 12) == pytest.approx(weight.item(), rel=0.02)


@pytest.mark.parametrize("rate", [0.01, 0.05, 0.3])
@pytest.mark.parametrize("algorithm", ["heal-fast", "heal-diloco"])
def test_on_a_parabola_a_team_swings_no_more_than_synchronous_diloco(algorithm, rate):
    weight = torch.nn.Parameter(torch.ones(1))
    optimizer = torch.optim.SGD([weight], lr=0.7, momentum=0.9, nesterov=True)
    synchronous = []
    for _ in range(40):
        weight.grad = (1 - (1 - rate) ** 20) * weight.detach()
        optimizer.step()
        synchronous.append(weight.item())

    team = Network({"run": {"algorithm": algorithm}, "rule": {"outer": "nesterov"}})

    def descend(number):
        team.models[number] *= 1 - rate

    team.learn = descend
    for number in range(4):
        team.add(number, [0][:number], step_s=None, start=1)
    team.run(3)
    seen = []
    for moment in range(500):
        if moment < 4:
            team.step_s[moment] = 0.05 * (1 + 0.1 * moment)
        team.run(0.1)
        seen.append(team.members[0].runner.common[0][0])
    assert min(seen) > min(synchronous) - 0.15
    assert np.abs(seen[-50:]).max() < max(1e-3, 3 * np.abs(synchronous[-10:]).max())
