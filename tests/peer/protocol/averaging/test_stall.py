"""Control variates pause while averages stay away. The network is simulated."""

import pytest
import torch

from healmpi.peer.simulation.team import SimulatedTeam
from healmpi.peer.training.model.borrowed import BorrowedModel

SIZE = 1000
STEP_S = 0.05


class Pair(SimulatedTeam):
    """The peers' gradients are 1 and 2, so their corrected ones are both 1.5."""

    def __init__(self, **options):
        super().__init__({"rule": {"control_variates": True}, **options}, 0, SIZE, 1, self._learn)
        self._optimizers = {}
        self.first_gradients = []
        self.add(0, [], STEP_S)
        self.add(1, [0], STEP_S)

    def _new_model(self, number, start):
        module = torch.nn.ParameterList([torch.zeros(SIZE)])
        self._optimizers[number] = torch.optim.SGD(module.parameters(), lr=0.01)
        return BorrowedModel(module, optimizer=self._optimizers[number])

    def _learn(self, number):
        optimizer = self._optimizers[number]
        (weights,) = optimizer.param_groups[0]["params"]
        weights.grad = torch.full((SIZE,), 1.0 + number)
        optimizer.step()
        if number == 0:
            self.first_gradients.append(float(weights.grad[0]))


def test_a_correction_pauses_while_no_average_comes():
    team = Pair()
    team.run(5)
    assert team.first_gradients[-20:] == pytest.approx(20 * [1.5], abs=0.1)
    team.loss = 1
    team.run(2)  # too short to drop a member
    assert team.first_gradients[-20:] == 20 * [1]
    team.loss = 0
    team.run(5)
    assert team.first_gradients[-20:] == pytest.approx(20 * [1.5], abs=0.1)


def test_long_rounds_are_no_stall():
    team = Pair(learner={"local_steps": 40})
    team.run(20)
    assert team.first_gradients[-100:] == pytest.approx(100 * [1.5], abs=0.1)
