"""Training loops that keep weights outside their model, and loops that only look so.

Each takes a network and a function that returns its loss. `step` trains once. `copies` lists, for
each parameter, the tensors that must move with it, which a Peer has to find out by itself.
"""

from collections import defaultdict

import torch

RATE = 0.05
DECAY = 0.1


class Loop:
    def __init__(self, net, loss):
        self.net = net
        self.loss = loss
        self.parameters = [*net.parameters()]
        self.prepare()

    def gradients(self):
        self.net.zero_grad()
        self.loss(self.net).backward()
        return [parameter.grad.float() for parameter in self.parameters]

    def write(self, masters):
        for parameter, master in zip(self.parameters, masters, strict=True):
            parameter.data.copy_(master)

    def prepare(self):
        self.optimizer = self.make_optimizer(self.parameters)

    def make_optimizer(self, parameters):
        return torch.optim.AdamW(parameters, RATE / 10, weight_decay=DECAY)

    def step(self):
        self.gradients()
        self.optimizer.step()

    def copies(self):
        return [[] for _ in self.parameters]


class Masters(Loop):
    """The optimizer trains float32 copies."""

    def prepare(self):
        self.masters = [parameter.detach().float().clone() for parameter in self.parameters]
        self.optimizer = self.make_optimizer(self.masters)

    def step(self):
        for master, gradient in zip(self.masters, self.gradients(), strict=True):
            master.grad = gradient
        self.optimizer.step()
        self.write(self.masters)

    def copies(self):
        return [[master] for master in self.masters]


class FlatMasters(Masters):
    """The optimizer trains one padded buffer, which has the first parameter last."""

    def prepare(self):
        self.flat = self.flattened([parameter.detach().float() for parameter in self.parameters])
        self.optimizer = self.make_optimizer([self.flat])
        first, *others = [parameter.numel() for parameter in self.parameters]
        *pieces, last = self.flat[:-3].split([*others, first])
        self.masters = [*map(torch.Tensor.view_as, [last, *pieces], self.parameters, strict=True)]

    def flattened(self, tensors):
        first, *others = map(torch.flatten, tensors)
        return torch.cat([*others, first, first.new_zeros(3)])

    def step(self):
        self.flat.grad = self.flattened(self.gradients())
        self.optimizer.step()
        self.write(self.masters)


class MastersByHand(Masters):
    """There is no torch optimizer."""

    def prepare(self):
        self.masters = [parameter.detach().float().clone() for parameter in self.parameters]

    def step(self):
        for master, gradient in zip(self.masters, self.gradients(), strict=True):
            master -= RATE * gradient
        self.write(self.masters)


class NewMastersByHand(MastersByHand):
    """Each step makes new tensors of the masters."""

    def step(self):
        pairs = zip(self.masters, self.gradients(), strict=True)
        self.masters = [master - RATE * gradient for master, gradient in pairs]
        self.write(self.masters)


class HiddenMasters(MastersByHand):
    """The masters are numpy's arrays, which no search finds."""

    def prepare(self):
        self.arrays = [parameter.detach().float().numpy().copy() for parameter in self.parameters]

    @property
    def masters(self):
        return [*map(torch.from_numpy, self.arrays)]


class StateMasterSgd(torch.optim.Optimizer):
    """Keeps its masters under a key that tells nothing, beside a momentum."""

    def __init__(self, parameters):
        super().__init__(parameters, {})
        for parameter in parameters:
            values = parameter.detach().float().clone()
            self.state[parameter] = {"w": values, "m": torch.zeros_like(values)}

    def step(self):
        for parameter, state in self.state.items():
            state["m"].lerp_(parameter.grad.float(), 0.5)
            state["w"] -= RATE * (state["m"] + DECAY * state["w"])
            parameter.data.copy_(state["w"])


class StateMasters(Loop):
    make_optimizer = StateMasterSgd

    def copies(self):
        return [[self.optimizer.state[parameter]["w"]] for parameter in self.parameters]


class ScheduleFreeSgd(torch.optim.Optimizer):
    """Defazio et al. 2024. It makes `z` in its first step."""

    def __init__(self, parameters):
        super().__init__(parameters, {})
        self.steps = 0

    def step(self):
        self.steps += 1
        for parameter in self.param_groups[0]["params"]:
            z = self.state[parameter].setdefault("z", parameter.detach().clone())
            parameter.data.lerp_(z, 1 / self.steps)
            parameter.data += RATE * (0.9 * (1 - 1 / self.steps) - 1) * parameter.grad
            z -= RATE * parameter.grad


class ScheduleFree(Loop):
    make_optimizer = ScheduleFreeSgd

    def copies(self):
        return [[*self.optimizer.state[parameter].values()] for parameter in self.parameters]


class LookaheadWrapper(torch.optim.Optimizer):
    """Zhang et al. 2019. Like theirs, it skips `Optimizer.__init__`, and so has no hooks."""

    def __init__(self, inner):
        self.inner = inner
        self.param_groups = inner.param_groups
        self.steps = 0
        self.state = defaultdict(dict)
        for parameter in self.param_groups[0]["params"]:
            self.state[parameter]["cached_params"] = parameter.detach().clone()

    def step(self):
        self.inner.step()
        self.steps += 1
        if self.steps % 5 == 0:
            for parameter, state in self.state.items():
                parameter.data.copy_(state["cached_params"].lerp_(parameter.data, 0.5))


class Lookahead(ScheduleFree):
    def make_optimizer(self, parameters):
        return LookaheadWrapper(torch.optim.Adam(parameters, RATE / 10))


class LookaheadOnMasters(Masters):
    make_optimizer = Lookahead.make_optimizer

    def copies(self):
        return [[master, *self.optimizer.state[master].values()] for master in self.masters]


class ByHand(Loop):
    """Plain SGD without a torch optimizer, which computes in a float32 buffer that it keeps."""

    def prepare(self):
        self.scratch = [torch.zeros(parameter.shape) for parameter in self.parameters]

    def step(self):
        pairs = zip(self.parameters, self.gradients(), strict=True)
        for scratch, (parameter, gradient) in zip(self.scratch, pairs, strict=True):
            scratch.copy_(parameter.detach()).sub_(RATE * gradient)
        self.write(self.scratch)
