"""The changes of a diverged loop are left out, and those of honest members never are."""

import numpy as np
import pytest
import torch
from support.peer.peers import Team
from support.peer.protocol.diverging_teams import (
    LearningTeam,
    accuracy_after,
    accuracy_of,
    nearest_approach,
    trained_team,
    without_the_rule,
)
from support.peer.protocol.peer_network import Network
from torch import nn

waiting_or_not = pytest.mark.parametrize("waits", [False, True])


def named(caplog):
    """The members in all warnings of steps that are left out."""
    return sorted(record.args[0] for record in caplog.records if "are left out" in record.msg)


def assert_ends_well(team):
    team.close_all()
    assert not any(team.ended.values())
    assert len({team.models[number].tobytes() for number in team.ended}) == 1
    assert np.abs(team.models[0]).max() < 2
    assert accuracy_of(team.nets[0]) > 0.85


def counting_team(increments, waits=False, start=0):
    """Each step of a peer adds its increment to a fragment of its own, and a little to the others."""
    team = Network(size=400, fragments=4)

    def count(number):
        team.models[number][100 * number] += increments[number]
        team.models[number][1::100] += 1e-4 * increments[number]

    team.learn = count
    for number in range(len(increments)):
        team.add(number, [0][:number], step_s=None, waits=waits, start=start)
    team.run(3)
    team.step_s = dict.fromkeys(team.step_s, 0.1)
    return team


# Loops that diverge.


@pytest.mark.parametrize("factors", [[1e6], [2] * 20], ids=["at once", "gradually"])
def test_a_huge_learning_rate_wrecks_a_team_only_without_the_rule(factors):
    assert accuracy_after("sgd", factors) > 0.85
    with without_the_rule():
        assert accuracy_after("sgd", factors) < 0.5


@pytest.mark.parametrize(
    "options",
    [
        {"run": {"algorithm": "gossip"}},
        {"run": {"algorithm": "epidemic"}},
        {"run": {"algorithm": "heal"}, "rule": {"fanout": 1}},
    ],
    ids=["gossip", "epidemic", "published"],
)
def test_other_rounds_leave_out_a_diverged_peer_but_no_honest_one(caplog, options):
    team = LearningTeam(options=options, fragments=1)
    for number, step_s in enumerate((0.02, 0.05, 0.5)):
        team.start(number, step_s)
    team.data[2] = range(2), 4, 3
    team.run(25)
    assert named(caplog) == []
    team.learn = lambda number: team.models[number].fill(1e6) if number == 1 else None
    team.run(25)
    assert named(caplog) == ["1 (this peer)"]
    assert accuracy_of(team.nets[0]) > 0.8


@waiting_or_not
@pytest.mark.parametrize(("size", "codec"), [(2, "int2"), (3, "none")])
def test_each_member_warns_once_of_a_diverged_leader_and_hub(caplog, size, codec, waits):
    team = trained_team(size, waits, options={"rule": {"codec": codec}})
    runner = team.members[0].runner
    assert runner.leads and runner.is_hub
    first_round = runner.round
    team.scale_rate(0, 1e6)
    team.run(4)
    assert runner.round > first_round + 5
    assert_ends_well(team)
    assert named(caplog) == ["0"] * (size - 1) + ["0 (this peer)"]


@waiting_or_not
def test_a_newcomer_that_diverges_in_its_first_step_is_left_out(waits):
    team = trained_team(2, waits)
    team.start(2, step_s=0.02, waits=waits)
    team.scale_rate(2, 1e6)
    team.run(3)
    assert_ends_well(team)


def test_a_loop_that_diverges_in_the_first_round_of_a_team_is_left_out():
    team = LearningTeam()
    for number in range(3):
        team.start(number, step_s=None)
    team.run(3)
    team.scale_rate(0, 1e6)
    team.step_s = dict.fromkeys(range(3), 0.1)
    team.run(10)
    assert_ends_well(team)


def test_a_loop_that_diverges_while_it_is_cut_off_does_not_spoil_the_merge():
    team = trained_team()
    team.apart = {2}
    team.until(lambda: team.members[2].runner.node.is_alone, "it trains alone")
    team.scale_rate(2, 1e6)
    team.run(3)
    team.apart = set()
    team.until(lambda: not team.members[2].runner.node.is_alone, "it is back")
    team.run(2)
    assert_ends_well(team)


@waiting_or_not
def test_one_huge_value_in_the_last_change_is_left_out(waits):
    team = trained_team(waits=waits)
    team.models[1][-1] = 1e30
    assert_ends_well(team)


def test_the_fading_momentum_of_one_huge_gradient_is_left_out():
    team = trained_team(optimizer="momentum")
    for state in team.optimizers[1].state.values():
        state["momentum_buffer"] += 1e4
    team.run(12)
    assert_ends_well(team)


@waiting_or_not
def test_a_loop_goes_on_from_the_teams_model_and_counts_again(waits):
    team = Network(fragments=4)
    for number in range(2):
        team.add(number, [0][:number], waits=waits)
    team.until_mixed()
    team.models[1][:] = 1e9
    team.run(2)
    assert np.abs(team.models[1]).max() < 2
    team.until_mixed()


def test_steady_growth_does_not_raise_its_own_limit():
    increments = [0.001, 0.001]
    team = counting_team(increments, start=0.1)
    for _ in range(150):
        increments[1] *= 1.2
        team.run(0.1)
    team.close_all()
    assert increments[1] > 1e8 and team.models[0].max() < 100


def test_real_peers_keep_the_weights_and_statistics_of_a_diverged_one_out(tmp_path, caplog):
    with Team(tmp_path) as team:
        for number in range(2):
            team.add(number, [0][:number], nn.Sequential(nn.Linear(200, 200), nn.BatchNorm1d(200)))

        def learn_until(condition):
            def has_learnt():
                for model in team.models.values():
                    model[0].weight.data += 1e-4 * torch.randn(200, 200)
                    model(torch.randn(8, 200))
                return condition()

            team.until(has_learnt)

        learn_until(lambda: team.peers[1].round > 10)
        team.models[1][0].weight.data *= 1e9
        learn_until(lambda: len(named(caplog)) >= 2)
        team.finish()
    assert all(team.addresses[1] in name for name in named(caplog))
    for linear, norm in team.models.values():
        assert linear.weight.abs().max() < 1 and norm.running_var.max() < 10


# Honest loops.


@pytest.mark.parametrize("seed", range(6))
def test_members_with_unequal_data_and_speeds_stay_far_below_the_limit(caplog, seed):
    assert 0 < nearest_approach(seed) < 1 / 3
    assert not named(caplog)


@waiting_or_not
@pytest.mark.parametrize("first", [1e6, 1e-3], ids=["from the start", "later"])
def test_changes_that_are_huge_in_all_members_count(caplog, first, waits):
    increments = [first] * 3
    team = counting_team(increments, waits)
    team.run(2)
    increments[:] = 1e6, 1e7, 1e6
    team.run(3)
    team.close_all()
    assert not named(caplog)
    assert team.models[0][:300:100].min() > 5e6


def test_the_only_trainer_may_change_zeros_by_any_amount():
    team = counting_team([2.0**20, 0])
    team.step_s[1] = None
    team.run(3)
    steps = team.members[0].shared.steps
    team.close_all()
    assert team.models[1][0] == steps * 2**20
