"""Trains many perceptrons of equal shape together. Gradients are written by hand.

A layer of all models is one batched matrix product, `torch.bmm`, which computes each slice
separately. The bits of a model thus do not depend on the other models, on two conditions:

- Each slice begins at a multiple of 64 bytes. Rows are therefore padded with zeros to a multiple of
  16 floats.
- Each layer has at least two neurons, since torch computes a single one differently.

`independent_of_batch` verifies this independence.

Shapes for k models:

- weights of a layer: [k, outside, columns]; column `inside` is the bias, further columns are 0
- samples: [k, samples, columns], with a 1 in column `inside`
- values between layers: [k, neurons, samples], since torch is faster along the last axis, and
  softmax runs over neurons
"""

import functools
import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np
import torch

from healmpi.learning import cross_entropy
from healmpi.learning.convolutions import through_relu
from healmpi.learning.learners import optimizers
from healmpi.learning.learners.options import LearnerSettings

ALIGNED = 16
"""Number of floats in 64 bytes."""

LARGE = 2**13
"""Models with at least this many floats are copied one by one.

Smaller ones are copied through one table, which takes fewer calls.
"""

Update = Callable[[int, torch.Tensor, torch.Tensor], None]
"""Function that changes the weights of a layer.

Its arguments are the index of the layer, the gradient of the layer's output [k, outside, samples]
and the layer's input [k, samples, columns]. The gradient of the weights is the product of the last
two.
"""


def aligned(count: int) -> int:
    """Round up to a multiple of 16."""
    return -(-count // ALIGNED) * ALIGNED


class _Layer(NamedTuple):
    """A layer in a flat model.

    - inside, outside: numbers of inputs and outputs
    - begin: index of its weights [outside, inside]; the bias [outside] follows them
    """

    inside: int
    outside: int
    begin: int

    @property
    def columns(self) -> int:
        return aligned(self.inside + 1)

    @property
    def bias(self) -> int:
        return self.begin + self.inside * self.outside

    @property
    def end(self) -> int:
        return self.bias + self.outside


class Perceptrons:
    """Weights of up to `most` perceptrons.

    - widths: widths of all layers, the input first
    - weights: float32 [most, outside, columns] for each layer
    """

    def __init__(self, widths: Sequence[int], most: int, device: torch.device):
        self.widths, self.most, self.device = tuple(widths), most, device
        self.layers: list[_Layer] = []
        begin = 0
        for inside, outside in itertools.pairwise(widths):
            self.layers.append(_Layer(inside, outside, begin))
            begin = self.layers[-1].end
        self.size = begin
        self.weights = [
            torch.zeros(most, layer.outside, layer.columns, device=device) for layer in self.layers
        ]
        self._one_by_one = device.type == "cpu" and self.size >= LARGE
        self._arrays = [weights.numpy() for weights in self.weights] if self._one_by_one else []

    # Convert between flat models, float32 [size], in FlatModel's layout, and layers.

    def put(self, models: Sequence[np.ndarray]) -> None:
        """Copy flat models into the first `len(models)` slots."""
        for layer, weights in zip(self.layers, self.weights, strict=True):
            # Reset the padding. In a diverged model it is NaN, the result of 0 times infinity.
            weights[: len(models), :, layer.inside + 1 :] = 0.0
        if self._one_by_one:
            for place, model in enumerate(models):
                for inner, flat in self._parts(self._arrays, slice(place, place + 1), model[None]):
                    inner[...] = flat
            return
        table = torch.from_numpy(np.concatenate(models).reshape(len(models), -1)).to(self.device)
        for inner, flat in self._parts(self.weights, slice(len(models)), table):
            inner.copy_(flat)

    def take(self, count: int) -> list[np.ndarray]:
        """Copies of the first `count` models: read-only arrays, float32 [size]."""
        if self._one_by_one:
            found = [np.empty(self.size, np.float32) for _ in range(count)]
            for place, model in enumerate(found):
                for inner, flat in self._parts(self._arrays, slice(place, place + 1), model[None]):
                    flat[...] = inner
        else:
            table = torch.empty(count, self.size, device=self.device)
            for inner, flat in self._parts(self.weights, slice(count), table):
                flat.copy_(inner)
            # Copy each row: a view would keep the whole table in memory.
            found = [model.copy() for model in table.cpu().numpy()]
        for model in found:
            model.flags.writeable = False
        return found

    def _parts(
        self, layers: Sequence[Any], places: slice, models: Any
    ) -> Iterator[tuple[Any, Any]]:
        """Yield matching views into `layers` and the flat `models`: weights, then bias, by layer.

        `layers` and `models` must both be tensors or both be arrays.
        """
        for layer, weights in zip(self.layers, layers, strict=True):
            flat = models[:, layer.begin : layer.bias].reshape(-1, layer.outside, layer.inside)
            yield weights[places, :, : layer.inside], flat
            yield weights[places, :, layer.inside], models[:, layer.bias : layer.end]

    # Forward and backward pass.

    def outputs(self, samples: torch.Tensor) -> tuple[torch.Tensor, list[torch.Tensor]]:
        """Forward pass of the first k models.

        - samples: float32 [k, samples, columns]

        Returns the output [k, classes, samples] and the input of each layer.
        """
        count, rows = samples.shape[:2]
        inputs, out = [samples], samples
        for number, layer in enumerate(self.layers):
            if number:
                hidden = torch.empty(count, layer.columns, rows, device=self.device)
                torch.clamp_min(out, 0.0, out=hidden[:, : layer.inside])
                hidden[:, layer.inside] = 1.0
                hidden[:, layer.inside + 1 :] = 0.0
                inputs.append(hidden.transpose(1, 2))
            out = torch.bmm(self.weights[number][:count], inputs[-1].transpose(1, 2))
        return out, inputs

    def train(
        self, samples: torch.Tensor, labels: torch.Tensor, shares: torch.Tensor, update: Update
    ) -> torch.Tensor:
        """Do one training step of the first k models. Returns their losses before it, [k].

        - samples: float32 [k, samples, columns]
        - labels: int64 [k, 1, samples]
        - shares: float32 [k, 1, samples], weight of each sample in the loss
        - update: called for each layer, from the last to the first
        """
        out, inputs = self.outputs(samples)
        found, delta = cross_entropy.log_likelihood(out, labels)
        loss = (found * shares).sum((1, 2)).neg_()
        delta *= shares
        for number in range(len(self.layers) - 1, -1, -1):
            below = inputs[number]
            if number:
                inside = self.layers[number].inside
                weights = self.weights[number][: len(below), :, :inside]
                back = torch.bmm(weights.transpose(1, 2), delta)
                back = through_relu(back, below.transpose(1, 2)[:, :inside])
            update(number, delta, below)
            if number:
                delta = back
        return loss


# The optimizer.


State = list[dict[str, Any]]
"""The optimizer state of a model, layer by layer."""


class Optimizer:
    """Trains the models in `net` with the configured optimizer.

    Plain SGD updates the weights directly with one batched product: w <- (1 - rate * decay) w -
    rate * delta x. All other variants (momentum, Adam, FedProx, a correction of the learning rule)
    compute the gradient first. Then torch's optimizer updates the weights. For the optimizer, each
    layer of each model is a parameter.
    """

    def __init__(self, settings: LearnerSettings, net: Perceptrons):
        self._net, self._count, self._mu = net, 0, settings.proximal
        self._first_rate = self._rate = settings.learning_rate
        self._decay = settings.weight_decay
        self._factors: Iterator[float] | None = None
        self._stateless = settings.optimizer == "sgd" and not settings.momentum
        self._plain = self._stateless and not settings.proximal
        self._corrections: list[torch.Tensor] = []
        self._proximal_terms: list[Callable[[], object]] = []
        self._gradients = [torch.zeros_like(weights) for weights in net.weights]
        self._parameters = [
            [
                optimizers.shared(weights[place], gradient[place])
                for weights, gradient in zip(net.weights, self._gradients, strict=True)
            ]
            for place in range(net.most)
        ]
        self._optimizer = optimizers.make(
            settings, [one for layers in self._parameters for one in layers]
        )

    def begin(
        self,
        count: int,
        states: Sequence[State | None],
        corrections: Sequence[torch.Tensor] = (),
        factors: Iterator[float] | None = None,
    ) -> None:
        """Start training the first `count` models of the net.

        - states: optimizer state of each model, None before its first step; empty: none has one
        - corrections: [count, outside, columns] for each layer, added to its gradients; empty: none
        - factors: for each step, what to multiply the learning rate by; None: 1
        """
        self._count, self._corrections, self._factors = count, list(corrections), factors
        if self._mu:
            self._proximal_terms = [
                optimizers.proximal_term(gradient[:count], weights[:count], self._mu)
                for gradient, weights in zip(self._gradients, self._net.weights, strict=True)
            ]
        if not self._stateless:
            known = self._optimizer.state
            known.clear()
            for layers, state in zip(self._parameters, states, strict=False):
                for parameter, one in zip(layers, state or (), strict=False):
                    known[parameter] = one
        if not self._plain or corrections:
            self._optimizer.param_groups[0]["params"] = [
                one for layers in self._parameters[:count] for one in layers
            ]

    def states(self) -> list[State]:
        """The optimizer state of each model; empty for SGD without momentum."""
        if self._stateless:
            return []
        known = self._optimizer.state
        trained = self._parameters[: self._count]
        return [[known[parameter] for parameter in layers] for layers in trained]

    def step(
        self, samples: torch.Tensor, labels: torch.Tensor, shares: torch.Tensor
    ) -> torch.Tensor:
        """Do one step of each model. Arguments and result are those of `Perceptrons.train`."""
        if self._factors is not None:
            self._rate = self._first_rate * next(self._factors)
            self._optimizer.param_groups[0]["lr"] = self._rate
        if self._plain and not self._corrections:
            return self._net.train(samples, labels, shares, self._descend)
        loss = self._net.train(samples, labels, shares, self._keep)
        for add in self._proximal_terms:
            add()
        for gradient, correction in zip(self._gradients, self._corrections, strict=False):
            gradient[: self._count].add_(correction)
        self._optimizer.bare_step()
        return loss

    def _descend(self, number: int, delta: torch.Tensor, below: torch.Tensor) -> None:
        weights, beta = self._net.weights[number][: self._count], 1.0 - self._rate * self._decay
        weights.baddbmm_(delta, below, beta=beta, alpha=-self._rate)

    def _keep(self, number: int, delta: torch.Tensor, below: torch.Tensor) -> None:
        torch.bmm(delta, below, out=self._gradients[number][: self._count])


# Check that results do not depend on the other models of a batch.


CHECKED_MODELS = 7


@functools.cache
def independent_of_batch(
    widths: tuple[int, ...],
    trained: tuple[int, ...],
    evaluated: int,
    device: torch.device,
    models: int = CHECKED_MODELS,
    threads: int = 1,
) -> bool:
    """Whether a perceptron gets the same bits alone and in a batch of models on this machine.

    - widths: widths of the layers, the input first
    - trained: batch sizes to test in training
    - evaluated: batch size to test in evaluation
    - models: number of models that are computed together
    - threads: number of torch threads; part of the cache key, since the answer can depend on it
    """
    rng, models = torch.Generator().manual_seed(1), max(models, CHECKED_MODELS)
    net = Perceptrons(widths, models, device)

    def drawn(*shape: int) -> torch.Tensor:
        return torch.randn(shape, generator=rng).to(device)

    first = [0.1 * drawn(*weights.shape) for weights in net.weights]

    def results(some: slice, x: torch.Tensor, y: torch.Tensor | None) -> list[torch.Tensor]:
        """Outputs of these models or, with labels, their loss, gradients and new weights."""
        for weights, values in zip(net.weights, first, strict=True):
            weights[: len(x[some])] = values[some]
        if y is None:
            return [net.outputs(x[some])[0]]
        found = []

        def update(number: int, delta: torch.Tensor, below: torch.Tensor) -> None:
            found.append(torch.bmm(delta, below))
            weights = net.weights[number][: len(delta)]
            found.append(weights.baddbmm_(delta, below, beta=0.9, alpha=-0.1))

        shares = torch.full(y[some].shape, 1.0 / x.shape[1], device=device)
        return [net.train(x[some], y[some], shares, update), *found]

    with torch.inference_mode():
        for rows in (*trained, 0):
            x = drawn(models if rows else 1, rows or evaluated, net.layers[0].columns)
            y = torch.randint(widths[-1], (models, 1, rows), generator=rng).to(device)
            batch = (x, y) if rows else (x.expand(models, -1, -1), None)
            together = [one.clone() for one in results(slice(0, models), *batch)]
            for begin, end in itertools.pairwise((0, 1, 3, models)):
                apart = results(slice(begin, end), *batch)
                if not all(
                    torch.equal(a, b[begin:end]) for a, b in zip(apart, together, strict=True)
                ):
                    return False
    return True
