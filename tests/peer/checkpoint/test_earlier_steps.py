"""A hub whose checkpoint is older than `rule.step` takes that option from its first peer."""

import contextlib

import numpy as np
import pytest
import torch
from support.peer.protocol.peer_network import Network

from healmpi import UsageError
from healmpi.peer import serve
from healmpi.peer.checkpoint.folder import Folder
from healmpi.peer.options import plan_of
from healmpi.peer.protocol.description import PROTOCOL_NAME
from healmpi.peer.training.model.borrowed import BorrowedModel

HUB, OTHER_HUB = 8, 9
STEP_TIMES = 0.4, 0.4, 0.4, 0.1
MEAN_PACE = 1.75 / 4
PROGRESS = 1000


def saved_by_a_new_team():
    team = Network()
    team.add(0, step_s=None, progress=PROGRESS)
    team.run(1)
    return team.saved(0)


def saved_by_protocol_9():
    saved = saved_by_a_new_team()
    description = saved.schema.description | {PROTOCOL_NAME: "9"}
    for name in ("rule.step", "the use of control variates"):
        del description[name]
    return saved._replace(schema=saved.schema._replace(description=description), keeps_mean=True)


def start_hub(team, saved, path, number=HUB, through=()):
    environment = team._environment(number, through, listens=True)
    with contextlib.closing(Folder(path / str(number))) as folder:
        folder.save(saved)
        team._start(number, serve._from_checkpoint(environment, folder, team._size))


def join(team, number, rule):
    """A peer that only dials out, so that the dedicated hubs must average for it."""
    team._plan = plan_of({"rule": rule}, None)
    team.add(number, [HUB], step_s=None, listens=False)
    team.until(lambda: team.loops[number].is_in_team, "it joins", 10)


def pace_with(team, rule):
    """How far the hub's model moves in a step of the fastest of four new peers."""
    team.learn = lambda number: np.copyto(team.models[number], team.models[number] + 1)
    for number in range(len(STEP_TIMES)):
        join(team, number, rule)
    assert team.loops[0].progress == PROGRESS
    team.step_s |= dict(enumerate(STEP_TIMES))
    team.run(4)
    before = team.saved(HUB).fragments[0][0]
    team.run(8)
    return (team.saved(HUB).fragments[0][0] - before) / 80


@pytest.mark.parametrize(
    ("step", "pace"), [("auto", MEAN_PACE), ("mean", MEAN_PACE), ("scaled", 1)]
)
def test_the_hub_moves_the_model_as_its_peers_ask(step, pace, tmp_path):
    start_hub(team := Network(), saved_by_protocol_9(), tmp_path)
    assert pace_with(team, {"step": step}) == pytest.approx(pace, rel=0.1)


@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_a_second_hub_follows_the_first(has_checkpoint, tmp_path):
    start_hub(team := Network(), saved := saved_by_protocol_9(), tmp_path)
    if has_checkpoint:
        start_hub(team, saved, tmp_path, OTHER_HUB, [HUB])
    else:
        team.add_hub(OTHER_HUB, [HUB])
    team.run(10)
    assert pace_with(team, {"step": "scaled"}) == pytest.approx(1, rel=0.1)
    assert len(team.members[OTHER_HUB].members) == len(STEP_TIMES) + 2


@pytest.mark.parametrize("variates", [True, False])
def test_the_hub_returns_corrections_if_its_peers_ask(variates, tmp_path):
    start_hub(team := Network(), saved_by_protocol_9(), tmp_path)
    optimizers = {}
    corrections = {}

    def learn(number):
        (weights,) = optimizers[number].param_groups[0]["params"]
        before = weights[0].item()
        weights.grad = torch.full_like(weights, gradient := 1.0 + 2 * number)
        optimizers[number].step()
        corrections[number] = (before - weights[0].item()) / 0.01 - gradient

    def new_model(number, start):
        module = torch.nn.ParameterDict({"counts": torch.nn.Parameter(torch.zeros(team._size))})
        optimizers[number] = torch.optim.SGD(module.parameters(), lr=0.01)
        return stack.enter_context(
            contextlib.closing(BorrowedModel(module, optimizer=optimizers[number]))
        )

    team.learn, team._new_model = learn, new_model
    with contextlib.ExitStack() as stack:
        for number in range(2):
            join(team, number, {"control_variates": variates})
        team.step_s |= {0: 0.1, 1: 0.1}
        team.run(8)
    assert corrections == pytest.approx({0: 1, 1: -1} if variates else {0: 0, 1: 0}, abs=0.2)


@pytest.mark.parametrize(("first", "second"), [("auto", "scaled"), ("scaled", "auto")])
def test_the_hub_refuses_a_peer_that_differs_from_its_first(first, second, tmp_path):
    start_hub(team := Network(), saved_by_protocol_9(), tmp_path)
    join(team, 0, {"step": first})
    with pytest.raises(UsageError, match=f'rule.step is "{second}" here and "{first}" there'):
        join(team, 1, {"step": second})


def test_a_restarted_hub_keeps_a_given_step_and_still_takes_one_after_the_default(tmp_path):
    saved = saved_by_protocol_9()
    for step in ("auto", "scaled"):
        start_hub(team := Network(), saved, tmp_path)
        join(team, 0, {"step": step})
        saved = team.saved(HUB)
    start_hub(team := Network(), saved, tmp_path)
    with pytest.raises(UsageError, match=r'rule.step is "mean" here and "scaled" there'):
        join(team, 0, {"step": "mean"})


def test_a_peer_with_another_option_or_the_key_of_a_watcher_decides_nothing(tmp_path):
    start_hub(team := Network(), saved_by_protocol_9(), tmp_path)
    with pytest.raises(UsageError, match="the precision of changes is int8 here"):
        join(team, 0, {"step": "mean", "codec": "int8"})
    team.kill(0)
    team._plan = plan_of({"rule": {"step": "mean"}}, None)
    team.add(1, [HUB], step_s=None, listens=False)
    team.members[HUB].peer_table.add_watcher(team.transports[1].address, team.now)
    with pytest.raises(UsageError, match=r'rule.step is "mean" here and "auto" there'):
        team.run(10)
    team.kill(1)
    join(team, 2, {"step": "scaled"})


def test_the_hub_of_a_later_training_keeps_its_options(tmp_path):
    start_hub(team := Network(), saved_by_a_new_team(), tmp_path)
    with pytest.raises(UsageError, match=r'rule.step is "mean" here and "auto" there'):
        join(team, 0, {"step": "mean"})
