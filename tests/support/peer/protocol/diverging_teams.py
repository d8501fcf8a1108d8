"""Simulated teams that train a torch model on unequal data, with and without a loop that diverges."""

from __future__ import annotations

import random
from unittest import mock

import torch
from support.peer.protocol.peer_network import Network
from torch import nn

from healmpi.peer.round import outliers
from healmpi.peer.round.outliers import TRUSTED, OutlierFilter

CLASSES = 8
FEATURES = 16
CENTRES = torch.randn(CLASSES, FEATURES, generator=torch.Generator().manual_seed(0))

OPTIMIZERS = {
    "sgd": lambda parameters: torch.optim.SGD(parameters, 0.05),
    "momentum": lambda parameters: torch.optim.SGD(parameters, 0.01, momentum=0.9),
    "adam": lambda parameters: torch.optim.Adam(parameters, 0.01),
}


def new_net():
    return nn.Sequential(nn.Linear(FEATURES, 32), nn.ReLU(), nn.Linear(32, CLASSES))


def batch_of(classes, size):
    labels = torch.tensor(classes)[torch.randint(len(classes), (size,))]
    return CENTRES[labels] + torch.randn(size, FEATURES), labels


def accuracy_of(net):
    inputs, labels = batch_of(range(CLASSES), 2000)
    return (net(inputs).argmax(1) == labels).float().mean().item()


class LearningTeam(Network):
    """The last layer starts at zero. data: the classes, batch size and input scale of each peer."""

    def __init__(self, optimizer="sgd", options=None, seed=0, fragments=4):
        torch.manual_seed(seed)
        first = new_net()
        nn.init.zeros_(first[-1].weight)
        nn.init.zeros_(first[-1].bias)
        self._first = nn.utils.parameters_to_vector(first.parameters()).detach()
        super().__init__(options, seed, len(self._first), fragments)
        self._new_optimizer = OPTIMIZERS[optimizer]
        self.nets = {}
        self.optimizers = {}
        self.data = {}
        self.learn = self._train
        self._found()

    def _found(self):
        """Keep a checkpoint with the first weights, since a simulated founder has equal ones."""
        self.add(0, step_s=None)
        self.run(0.5)
        self.models[0][:] = self._first.numpy()
        self.loops[0].flush()
        self.run(0.5)
        self._checkpoint = self.saved(0)
        self.kill(0)

    def start(self, number, step_s=0.1, waits=False):
        saved = None if self.members else self._checkpoint
        self.add(number, [*self.members], step_s, waits=waits, saved=saved)
        net = new_net()
        nn.utils.vector_to_parameters(torch.from_numpy(self.models[number]), net.parameters())
        self.nets[number] = net
        self.optimizers[number] = self._new_optimizer(net.parameters())
        self.data[number] = range(CLASSES), 32, 1

    def _train(self, number):
        classes, size, scale = self.data[number]
        inputs, labels = batch_of(classes, size)
        self.optimizers[number].zero_grad()
        nn.functional.cross_entropy(self.nets[number](scale * inputs), labels).backward()
        self.optimizers[number].step()
        return size

    def scale_rate(self, number, factor):
        self.optimizers[number].param_groups[0]["lr"] *= factor


def trained_team(size=3, waits=False, **arguments):
    team = LearningTeam(**arguments)
    for number in range(size):
        team.start(number, waits=waits)
    team.run(8)
    return team


def honest_life(seed):
    """Peers differ in classes, batches, inputs, speeds and links. They come late, and are cut off."""
    rng = random.Random(seed)
    rule = {"codec": rng.choice(("auto", "int8", "int2"))}
    if rng.random() < 0.5:
        rule["weighting"] = "samples"
    options = {"rule": rule, "learner": {"local_steps": rng.choice((1, 5, 200))}}
    team = LearningTeam([*OPTIMIZERS][seed % 3], options, seed, rng.choice((1, 4)))
    step_times = [0.02, 2.0, 0.1, 0.5][: rng.randint(2, 4)]
    rng.shuffle(step_times)
    for number, step_s in enumerate(step_times):
        team.start(number, step_s)
        classes = rng.sample(range(CLASSES), rng.choice((1, 2, CLASSES)))
        team.data[number] = classes, rng.choice((1, 16, 256)), rng.choice((0.3, 1, 3))
        team.transports[number].bytes_in_s = rng.choice((1e9, 1e9, 1e4))
        team.run(rng.choice((0, 4)))
    for apart in set(), {0}, set():
        team.apart = apart
        team.run(7)
    team.close_all()


def nearest_approach(seed):
    """The largest change of an honest life, as a part of the limit that it had."""
    parts = []
    is_outlier = OutlierFilter._is_outlier

    def measured(self, measure):
        for index in range(len(self._fragments)):
            self._measure_weights(index)
        parts.append(measure.size / self._limit(TRUSTED, measure.steps))
        return is_outlier(self, measure)

    every_change = mock.patch.object(outliers, "MEASURING_INTERVAL", 0)
    with every_change, mock.patch.object(OutlierFilter, "_is_outlier", measured):
        honest_life(seed)
    return max(parts)


def without_the_rule():
    return mock.patch.object(OutlierFilter, "_is_outlier", return_value=False)


def accuracy_after(optimizer, factors, seed=0):
    """One of three peers multiplies its learning rate by a factor at each step, and trains on."""
    team = trained_team(optimizer=optimizer, seed=seed)
    for factor in factors:
        team.scale_rate(1, factor)
        team.run(0.1)
    team.run(5)
    team.close_all()
    return accuracy_of(team.nets[0])
