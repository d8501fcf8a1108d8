"""Hand-written optimizers, and a simulated team whose peers have real ones."""

import torch
from torch import optim

from healmpi.peer.simulation.team import SimulatedTeam
from healmpi.peer.training.model.borrowed import BorrowedModel

STEP_S = 0.1


class SignDescent(optim.Optimizer):
    """It has no state, and no key of Adam's. in_gradient: its decay is that of an L2 penalty."""

    def __init__(self, parameters, lr, weight_decay=0.0, in_gradient=False):
        super().__init__(parameters, {"lr": lr, "weight_decay": weight_decay})
        self.in_gradient = in_gradient

    def direction_of(self, gradient):
        return gradient.sign()

    @torch.no_grad()
    def step(self):
        for group in self.param_groups:
            for weight in group["params"]:
                decay = group["weight_decay"] * weight
                if self.in_gradient:
                    weight -= group["lr"] * self.direction_of(weight.grad + decay)
                else:
                    weight -= group["lr"] * (self.direction_of(weight.grad) + decay)


class Descent(SignDescent):
    def direction_of(self, gradient):
        return gradient


class Combined(optim.Optimizer):
    def __init__(self, *optimizers):
        self.optimizers = optimizers
        super().__init__([group for one in optimizers for group in one.param_groups], {})

    def step(self):
        for one in self.optimizers:
            one.step()


class OptimizerTeam(SimulatedTeam):
    """Each peer has one weight with the gradient -1, and an optimizer with the rate 1.

    lengths: by peer, how far each of its steps has moved its own weight
    """

    def __init__(self, make_optimizer, step_times, options=None, waits=False, seed=0):
        super().__init__(options or {}, seed, size=1, fragments=1, learn=self._learn)
        self._make_optimizer = make_optimizer
        self.weights, self.optimizers, self.lengths = {}, {}, {}
        for number in range(len(step_times)):
            self.add(number, [0][:number], None, waits=waits)
        self.run(3)
        self.step_s |= dict(enumerate(step_times))

    def _new_model(self, number, start):
        module = torch.nn.ParameterList([torch.zeros(1)])
        self.weights[number] = module[0]
        self.optimizers[number] = self._make_optimizer(module.parameters(), lr=1.0)
        self.lengths[number] = []
        return BorrowedModel(module, optimizer=self.optimizers[number])

    def _learn(self, number):
        weight = self.weights[number]
        before = weight.item()
        weight.grad = -torch.ones(1)
        self.optimizers[number].step()
        self.lengths[number].append(weight.item() - before)
