"""Weights that a loop loads after joining do not pass as its training."""

import copy

import pytest
import torch
from support.launch import wait_until
from support.peer.peers import DEADLINE_S, Team


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as team:
        yield team


class Climber:
    """Each step raises all weights by 0.01."""

    def __init__(self, team, number, height=0.0, is_named=True, **arguments):
        self.model = at_height(height)
        self.optimizer = torch.optim.SGD(self.model.parameters(), lr=0.01)
        arguments["optimizer"] = self.optimizer if is_named else None
        self.peer = team.add(number, [0][:number], self.model, linger=DEADLINE_S, **arguments)

    def step(self, count=1):
        for _ in range(count):
            for parameter in self.model.parameters():
                parameter.grad = -torch.ones_like(parameter)
            self.optimizer.step()
            self.peer.step()

    @property
    def height(self):
        return min(parameter.min().item() for parameter in self.model.parameters())


def at_height(height):
    model = torch.nn.Linear(8, 4)
    for parameter in model.parameters():
        torch.nn.init.constant_(parameter, height)
    return model


def told(caplog):
    return [record.message for record in caplog.records if "were loaded" in record.message]


def through_data(model, state):
    for name, parameter in model.named_parameters():
        parameter.data.copy_(state[name])


@pytest.mark.parametrize(
    ("steps_before", "is_named", "load"),
    [
        (0, True, torch.nn.Module.load_state_dict),
        (0, False, through_data),
        (5, True, torch.nn.Module.load_state_dict),
    ],
)
def test_an_old_checkpoint_does_not_set_the_team_back(team, caplog, steps_before, is_named, load):
    first = Climber(team, 0, height=10, progress=50)
    late = Climber(team, 1, is_named=is_named)
    wait_until(lambda: late.peer.world_size == 2, DEADLINE_S, "it knows the other")
    late.step(steps_before)
    load(late.model, at_height(1).state_dict())
    late.step(5)
    team.finish()
    assert 10 < first.height == late.height < 10.2
    (warning,) = told(caplog)
    assert "has dropped them" in warning


def test_a_restart_keeps_the_teams_checkpoint(team, tmp_path, caplog):
    Climber(team, 0, height=10, checkpoint=tmp_path / "state").step()
    team.remove(0)
    again = Climber(team, 0, checkpoint=tmp_path / "state")
    again.model.load_state_dict(at_height(1).state_dict())
    again.step(2)
    assert again.height == pytest.approx(10.02) and told(caplog)


@pytest.mark.parametrize("progress", [None, 50])
def test_a_founder_keeps_what_it_loads_too_late_and_is_told(team, caplog, progress):
    founder = Climber(team, 0, progress=progress)
    founder.model.load_state_dict(at_height(5).state_dict())
    founder.step()
    team.finish()
    assert founder.height == pytest.approx(5.01)
    (warning,) = told(caplog)
    assert "before Peer(...)" in warning and "dropped" not in warning


def test_a_lone_peer_may_go_back(team, caplog):
    alone = Climber(team, 0, height=10)
    alone.step(5)
    alone.model.load_state_dict(at_height(1).state_dict())
    alone.step()
    assert alone.height == pytest.approx(1.01) and not told(caplog)


def test_a_swap_for_an_evaluation_and_a_short_way_back_are_no_loads(team, caplog):
    Climber(team, 0, height=10, progress=50)
    late = Climber(team, 1)
    wait_until(lambda: late.peer.world_size == 2, DEADLINE_S, "it knows the other")
    for _ in range(3):
        trained = copy.deepcopy(late.model.state_dict())
        late.model.load_state_dict(at_height(1).state_dict())
        late.model.load_state_dict(trained)
        late.step(10)
        late.model.load_state_dict(at_height(late.height - 0.05).state_dict())  # as in Lookahead
        late.step()
    assert not told(caplog)
