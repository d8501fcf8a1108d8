"""Loops in bfloat16 and on the stand-in for a GPU, in a simulated team."""

import pytest
import torch
from support.learning import gpu_stand_in
from support.peer.protocol.peer_network import SIZE, Network

from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.model.steps.gradient_corrections import GradientCorrections


class Team(Network):
    """Peer 0 adds 1 to each weight in a step, and peer 1 only watches."""

    def __init__(self, device, dtype):
        super().__init__({"rule": {"codec": "none"}}, fragments=7)
        self._like = torch.zeros(SIZE, device=device, dtype=dtype)
        self.weights = {}
        self.learn = self._add_one
        self.evaluators = {1}
        for number in 0, 1:
            self.add(number, [0][:number], step_s=0.1 if number else None)
        self.run(3)  # until the watcher has no share
        self.step_s[0] = 0.1

    def _new_model(self, number, start):
        self.weights[number] = torch.nn.Parameter(self._like.clone())
        model = BorrowedModel(torch.nn.ParameterList([self.weights[number]]))
        model.close()
        return model

    def _add_one(self, number):
        self.weights[number].detach().add_(1)
        gpu_stand_in.stream.enqueue(0.001)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
@pytest.mark.parametrize("device", ["cpu", "cuda"])
def test_each_step_arrives_once_also_over_an_outage(device, dtype):
    with gpu_stand_in.active():
        team = Team(device, dtype)
        for apart, seconds in (set(), 2), ({1}, 5), (set(), 3):
            team.apart = apart
            team.run(seconds)
        steps = team.members[0].shared.steps
        team.close_all()
        assert team.weights[0].tolist() == team.weights[1].tolist() == [steps] * SIZE


def test_a_model_in_bfloat16_that_is_not_finite_is_reset(caplog):
    team = Team("cpu", torch.bfloat16)
    team.run(2)
    team.weights[0].detach()[-1] = torch.nan
    team.run(1)
    team.close_all()
    assert "not finite" in caplog.text
    assert team.weights[0].min() > 20


def test_the_wait_for_a_gpus_own_work_is_no_cost_of_averaging():
    with gpu_stand_in.active():
        team = Team("cuda", torch.float32)
        for loop in team.loops.values():  # half of each step is still queued
            loop._clock_ns = lambda: 50 * gpu_stand_in.stream.waited_ns
        team.run(5)
    assert team.members[0].shared.freshness.interval < 4  # 2 of 7 fragments are under way
    assert team.members[0].runner.node.profile.speed.period == 0


def test_an_expanded_gradient_gets_its_correction():
    weights = torch.nn.Parameter(torch.zeros(3))
    weights.grad = torch.ones(()).expand(3)
    corrections = GradientCorrections({weights: 0})
    corrections.set(0, torch.arange(3.0).numpy())
    corrections.correct(torch.optim.SGD([weights]))
    assert weights.grad.tolist() == [1, 2, 3]
