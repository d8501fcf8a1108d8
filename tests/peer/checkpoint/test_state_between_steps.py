"""A checkpoint has the frozen weights and the position of the loop's last step."""

import pytest
import torch
from support.peer.peers import Tally, Team

from healmpi import UsageError
from healmpi.peer.checkpoint.folder import read_latest


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as team:
        yield team


def with_frozen(dtype):
    model = Tally()
    model.base = torch.nn.Parameter(torch.linspace(-1, 1, 99).to(dtype), requires_grad=False)
    return model


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
@pytest.mark.parametrize("is_averaging", [False, True])
@pytest.mark.parametrize("error", [None, Exception])
def test_an_adapter_that_is_merged_at_the_end_is_not_saved(
    team, tmp_path, dtype, is_averaging, error
):
    model = with_frozen(dtype)
    peer = team.add(0, model=model, checkpoint=tmp_path / "state")
    for _ in range(10):
        model.counts.data += 1
        model.base.data += 0.05 * is_averaging
        model.base.data += 1.3
        model.base.data -= 1.3
        peer.step()
    model.base.data += 1.3
    peer.__exit__(error)

    assert bool(read_latest(tmp_path / "state", "checkpoint").carried) == is_averaging
    team.add(1, model=with_frozen(dtype), checkpoint=tmp_path / "state")
    team.add(2, through=[1], model=(newcomer := with_frozen(dtype)))
    assert newcomer.counts[0] == 10
    assert newcomer.base.max() <= 1 + 0.6 * is_averaging


def test_the_position_is_that_of_the_last_step_and_stays_at_home(team, tmp_path):
    peer = team.add(0, checkpoint=tmp_path / "state")
    assert peer.position is None
    peer.position = {"line": 7}
    team.models[0].counts.data += 1
    peer.step()
    peer.position = {"line": 8}
    for _ in range(2):  # a life without steps keeps it
        team.remove(0)
        assert team.add(0, checkpoint=tmp_path / "state").position == {"line": 7}
    assert team.add(1, through=[0]).position is None


def test_a_bad_position_or_trial_is_refused(team):
    peer = team.add(0)
    for position in torch.ones(1), float("nan"), "x" * 2**16:
        with pytest.raises(UsageError, match="bytes of JSON"):
            peer.position = position
    for trial in -1, "a", 1.5:
        with pytest.raises(UsageError, match=r"trial.*whole number"):
            team.add(1, trial=trial)
