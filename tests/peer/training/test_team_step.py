"""A peer's own step grows with its team. With a constant gradient, Adam's is as long as its rate."""

import functools

import numpy as np
import pytest
from support.peer.training.optimizer_teams import STEP_S, Descent, OptimizerTeam, SignDescent
from torch import optim

from healmpi.peer.protocol.averaging import step_tuning
from healmpi.peer.status import status_of

MEAN = {"rule": {"step": "mean"}}


def trained(make_optimizer, size=4, options=None):
    team = OptimizerTeam(make_optimizer, [STEP_S] * size, options)
    team.run(9)
    return team


@pytest.mark.parametrize(
    ("make_optimizer", "size", "options", "factor"),
    [
        (optim.Adam, 4, None, 2),
        (optim.Adam, 2, None, 2**0.5),
        (optim.Adam, 1, None, 1),
        (SignDescent, 4, None, 2),
        (optim.SGD, 4, None, 1),
        (Descent, 4, None, 1),
        (optim.Adam, 4, MEAN, 1),
        (optim.Adam, 4, {"rule": {"outer": "nesterov"}}, 1),
        (optim.Adam, 4, {"rule": {"average": "median"}}, 1),
    ],
)
def test_a_step_grows_to_the_root_of_the_teams_size(make_optimizer, size, options, factor, caplog):
    team = trained(make_optimizer, size, options)
    members = status_of("0", 0, 0, team.members[0].progress.present)["members"]
    for number, member in enumerate(members):
        assert team.lengths[number][-1] == pytest.approx(factor, rel=0.04)
        assert member["step_factor"] == pytest.approx(factor, rel=0.04)
        assert team.optimizers[number].param_groups[0]["lr"] == 1
    assert not caplog.text


def test_the_factor_grows_slowly_at_first():
    lengths = trained(optim.Adam).lengths[0]
    assert lengths[10] < 1.05
    assert lengths[25] < 1.3
    assert min(lengths[65:]) > 1.9


def test_the_factor_has_a_limit(monkeypatch):
    monkeypatch.setattr(step_tuning, "LARGEST_FACTOR", 1.5)
    assert max(trained(optim.Adam).lengths[0]) == pytest.approx(1.5, rel=0.001)


def test_the_factor_follows_a_team_that_shrinks():
    team = trained(optim.Adam)
    for number, factor in (3, 3**0.5), (2, 2**0.5), (1, 1):
        team.kill(number)
        team.run(6)
        assert team.lengths[0][-1] == pytest.approx(factor, rel=0.04)


def test_slow_peers_count_by_their_batches_and_only_they_are_eased_in():
    team = OptimizerTeam(optim.Adam, [STEP_S, *[3 * STEP_S] * 3])
    team.run(20)
    fast, slow = team.lengths[0], team.lengths[1]
    assert min(fast) > 0.99
    assert 10 / 20 <= slow[9] <= 1.5 * 10 / 20
    assert [fast[-1], slow[-1]] == pytest.approx([2**0.5] * 2, rel=0.05)


@pytest.mark.parametrize(
    "make_optimizer", [optim.SGD, functools.partial(optim.SGD, momentum=0.9), optim.Adam]
)
def test_the_model_keeps_the_pace_of_the_fastest_while_stragglers_are_eased_in(make_optimizer):
    step_times = [STEP_S, *[6 * STEP_S] * 7]
    teams = [OptimizerTeam(make_optimizer, step_times, seed=seed) for seed in range(3)]
    for seconds, tolerance in (3, 0.25), (6, 0.07):
        for team in teams:
            team.run(seconds)
        moved = [team.weights[0].item() / sum(team.lengths[0]) for team in teams]
        assert sum(moved) / len(moved) == pytest.approx(1, abs=tolerance)


def pace_of(team, seconds):
    """How far the team's weight moves in a step."""
    before = team.members[0].runner.common[0][0]
    team.run(seconds)
    return (team.members[0].runner.common[0][0] - before) * STEP_S / seconds


@pytest.mark.parametrize(
    ("make_optimizer", "interval", "rule", "pace"),
    [
        (optim.Adam, 4, {}, 2),
        (optim.Adam, 30, {}, 2 / (1 - 0.5)),
        (optim.SGD, 30, {}, 1),
        (optim.Adam, 30, {"step": "mean"}, 1),
    ],
)
def test_rare_averages_of_adam_get_a_momentum(make_optimizer, interval, rule, pace):
    options = {"learner": {"local_steps": interval}, "rule": rule}
    team = OptimizerTeam(make_optimizer, [STEP_S] * 4, options)
    team.run(5 + 26 * interval * STEP_S)
    assert pace_of(team, 12 * interval * STEP_S) == pytest.approx(pace, rel=0.12)


def test_a_loop_that_only_watches_any_more_adds_no_momentum():
    team = OptimizerTeam(optim.Adam, [STEP_S] * 3, {"learner": {"local_steps": 30}})
    team.run(70)
    team.evaluators.add(2)
    team.run(30)
    assert [member.shared.share for member in team.members.values()] == [0.5, 0.5, 0]


class Unreadable(SignDescent):
    """A twin lacks its list, and so cannot make a step."""

    def __init__(self, parameters, lr):
        super().__init__(parameters, lr)
        self.seen = [object()]

    def direction_of(self, gradient):
        return len(self.seen) * np.sign(gradient.item())


def test_a_warning_names_the_rate_for_an_optimizer_that_cannot_get_the_factor(caplog):
    team = trained(Unreadable)
    assert team.lengths[0][-1] == 1
    assert len(caplog.messages) == 4
    for message in caplog.messages:
        assert "steps of Unreadable" in message
        assert "use 2.0 times the learning rate" in message


def test_equal_peers_get_no_boost_while_their_momentum_builds_up():
    """Their steps are far shorter than the time between two reports to the leader."""
    team = OptimizerTeam(functools.partial(optim.SGD, momentum=0.9), [0.02] * 4)
    team.jitter = 0.05
    team.run(1.5)
    ways = [sum(lengths) for lengths in team.lengths.values()]
    assert team.weights[0].item() == pytest.approx(np.mean(ways), rel=0.03)
