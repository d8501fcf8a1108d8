"""Rules that derive from MixingRule: some that use all of it, and some with a mistake."""

import numpy as np

from healmpi.node import MixingRule, PerNeighbour, Rule, Train


class Plain(MixingRule):
    def mix(self, received):
        return self.mean(received)


class Everything(MixingRule):
    """Each of its methods changes its state, and all of its state reaches the model."""

    message_vectors = ("model", "flow")

    def __init__(self, setup):
        super().__init__(setup)
        self.velocity = np.zeros_like(self.model)
        self.flows = PerNeighbour(np.zeros_like(self.model))
        self.missed = 0

    def skips_training(self):
        return self.cycle % 4 == 0

    def train(self):
        return Train(self.model, 0.1 * sum(self.flows.values(), np.zeros_like(self.model)))

    def step_gradient(self, model, gradient_at):
        self.velocity *= 0.5
        self.velocity += gradient_at(model - self.rng.random() * self.velocity)
        return self.velocity

    def send(self):
        signs = self.velocity > 0
        return {
            neighbour: (self.model, self.flows[neighbour], signs, self.learning_rate)
            for neighbour in self.neighbours
        }

    def late(self, neighbour, content):
        self.missed += 1
        self.velocity += 0.01 * content[0]

    def mix(self, received):
        for neighbour, (model, flow, signs, rate) in received.items():
            self.flows[neighbour] += rate * signs.astype(np.float32) * (self.model - model - flow)
        models = {neighbour: content[0] for neighbour, content in received.items()}
        return self.mean(models, own=self.model)


class Overshooting(MixingRule):
    def mix(self, received):
        return self.model - 3 * np.abs(self.mean(received))


class Differences(MixingRule):
    def send(self):
        return self.model - self.start

    def mix(self, received):
        return self.start + self.mean(received)


class Thrice(Plain):
    """Asks for further gradients, but takes the usual step."""

    def step_gradient(self, model, gradient_at):
        gradient = gradient_at(model)
        gradient_at(model + 1)
        assert (gradient_at(model) == gradient).all(), "the batch is the same"
        return gradient


# Mistakes.


class WithoutMix(MixingRule):
    def merge(self, received):
        return self.mean(received)


class WithoutReturn(MixingRule):
    def mix(self, received):
        self.model = self.mean(received)


class Doubles(MixingRule):
    def mix(self, received):
        return self.mean(received) / np.sqrt(2)


class Stacks(MixingRule):
    def mix(self, received):
        return np.stack([*received.values()])


class InPlace(MixingRule):
    def mix(self, received):
        for model in received.values():
            model *= 0.5
        return self.mean(received)


class StepsInPlace(Plain):
    def step_gradient(self, model, gradient_at):
        model += 0.1 * gradient_at(model)
        return gradient_at(model)


class ShortPoint(Plain):
    def step_gradient(self, model, gradient_at):
        return gradient_at(model[:3])


class NoGradient(Plain):
    def step_gradient(self, model, gradient_at):
        return model


class TrainsVector(Plain):
    def train(self):
        return self.model


class DoubleCorrection(Plain):
    def train(self):
        return Train(self.model, np.zeros(len(self.model)))


class SendsList(Plain):
    def send(self):
        return [self.model]


class SendsNames(Plain):
    def send(self):
        return {"model": self.model}


class SendsTwo(Plain):
    def send(self):
        return self.model, self.start


class SendsToEach(Plain):
    def send(self):
        return dict.fromkeys(self.neighbours, self.model)


class EarlyWeights(Plain):
    def send(self):
        return self.weights[self.node] * self.model


class MeanOfIndices(Plain):
    def send(self):
        return np.arange(3), self.model[:3]


class Undeclared(Rule):
    def begin(self, tick, cycle):
        return [Train(self.model, step_gradient=lambda model, gradient_at: gradient_at(model))]
