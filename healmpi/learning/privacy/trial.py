"""Tries whether each sample gets its own, right gradient. Runs and Peers both use this trial.

A sample passes the network twice: in its batch, and in a batch of its copies where only its own
loss counts. Both must give the same gradient, and it must be the one that autograd computes.
"""

import contextlib
import functools
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import torch
from torch import nn

from healmpi.learning.privacy.sample_gradients import Rows, SampleGradients, backward
from healmpi.plugins import global_generators

TOLERANCE = 1e-3
"""Gradients in 32 bits are taken for equal if they differ by at most this share."""


class Batch(NamedTuple):
    """What a trial passes through the network.

    - samples: how many it has; they must not all be equal
    - outputs: given the place of a sample in each row, calls the network with those samples
    - loss: given outputs, those places and a slice of the rows, the sum of these rows' losses
    - tolerance: the share by which rounding may change a gradient
    - can_choose: whether `outputs` follows the places. Otherwise mixing cannot be tried
    """

    samples: int
    outputs: Callable[[torch.Tensor], Any]
    loss: Callable[[Any, torch.Tensor, slice], torch.Tensor]
    tolerance: float = TOLERANCE
    can_choose: bool = True


class Trial:
    """The trial of one batch. It spoils the parameters' `grad`."""

    def __init__(self, gradients: SampleGradients, batch: Batch):
        self._gradients = gradients
        self._batch = batch
        self._refusals = gradients.refusals
        self._places = torch.arange(batch.samples)
        self._is_on_gpu = any(parameter.is_cuda for parameter in gradients.trained.values())

    def check(self) -> None:
        """Raise UsageError, with the name of the layer, unless the network passes."""
        with self._isolated():
            if self._gradients.singly:
                with self._refusing_statistics():
                    self._loss(self._places[:1], slice(None))
                return
            with self._refusing_statistics():
                rows = self._by_hooks(self._places, slice(None))
            if not self._batch.can_choose:
                self._check_sum(rows, self._places, slice(None))
                return
            ends = {at: _row(rows, at) for at in (0, self._batch.samples - 1)}
            del rows  # so that the trial needs no more memory than a step
            for at, in_batch in ends.items():
                self._check_sample(at, in_batch)

    def is_repeatable(self) -> bool:
        """Whether two passes agree. A generator of its own, or another thread, can prevent that."""
        with self._isolated():
            first = _sum(self._by_hooks(self._places, slice(None)))
            second = _sum(self._by_hooks(self._places, slice(None)))
        return not self._differing(first, second)

    def _check_sample(self, at: int, in_batch: Rows) -> None:
        copies = torch.full_like(self._places, at)
        counted = slice(at, at + 1)
        rows = self._by_hooks(copies, counted)
        if self._differing(in_batch, _row(rows, at)):
            raise self._refusals.mixes(self._mixing_layer(copies, at))
        self._check_sum(rows, copies, counted)

    def _check_sum(self, rows: Rows, places: torch.Tensor, counted: slice) -> None:
        """Compare the sum of the rows with autograd."""
        with self._gradients.without_hooks():
            right = self._gradients.by_autograd(self._loss(places, counted))
        sums = {name: torch.zeros_like(gradient) for name, gradient in right.items()} | _sum(rows)
        if name := self._differing(right, sums):
            raise self._refusals.wrong_gradient(name)

    def _loss(self, places: torch.Tensor, counted: slice) -> torch.Tensor:
        global_generators.seed_all(1, self._is_on_gpu)  # the same dropout in each pass
        return self._batch.loss(self._batch.outputs(places), places, counted)

    def _by_hooks(self, places: torch.Tensor, counted: slice) -> Rows:
        """The gradients of the parameters that the pass has reached through their layers."""
        backward(self._loss(places, counted))
        stored = self._gradients.take()
        self._gradients.forget_passes()
        reached = {name: gradients for name, gradients in stored.items() if gradients is not None}
        return self._gradients.rows(reached, len(places))

    def _differing(self, first: Rows, second: Rows) -> str:
        """The name of a parameter whose gradient differs between two rows; '' if none does."""
        norms = {name: gradient.norm().item() for name, gradient in first.items()}
        whole_norm = torch.tensor([*norms.values()]).norm()
        if not whole_norm.isfinite():  # such a sample adds nothing
            return ""
        tolerance = self._batch.tolerance
        least = tolerance * whole_norm  # a gradient that is zero in theory has rounding errors
        for name, gradient in first.items():
            difference = gradient - second[name] if name in second else gradient
            if not difference.norm() <= tolerance * (norms[name] + least):
                return name
        return ""

    def _mixing_layer(self, copies: torch.Tensor, at: int) -> str:
        """The first layer whose output for the sample `at` differs among its copies."""
        outputs: list[tuple[str, torch.Tensor]] = []

        def record(name: str, part: nn.Module, inputs: object, output: object) -> None:
            if isinstance(output, torch.Tensor) and output.shape[:1] == copies.shape:
                outputs.append((name, output[at].detach().clone()))

        with contextlib.ExitStack() as hooks, self._gradients.without_hooks():
            for name, part in self._gradients.module.named_modules():
                hooks.enter_context(part.register_forward_hook(functools.partial(record, name)))
            self._loss(self._places, slice(None))
            count = len(outputs)
            self._loss(copies, slice(None))
        tolerance = self._batch.tolerance
        for (name, first), (_, second) in zip(outputs[:count], outputs[count:], strict=False):
            if first.shape != second.shape or not first.allclose(second, tolerance, tolerance**2):
                return f"{self._refusals.layer(name)}, or the code before it,"
        return self._refusals.layer("")

    @contextlib.contextmanager
    def _isolated(self) -> Iterator[None]:
        with global_generators.isolated(), torch.enable_grad(), self._refusals.instead_of_errors():
            yield

    @contextlib.contextmanager
    def _refusing_statistics(self) -> Iterator[None]:
        module = self._gradients.module
        state = dict((*module.named_parameters(), *module.named_buffers()))
        versions = {
            name: tensor._version for name, tensor in state.items() if not tensor.is_inference()
        }
        yield
        for name, version in versions.items():
            if state[name]._version != version:
                raise self._refusals.keeps_statistics(name)


def _row(rows: Rows, at: int) -> Rows:
    return {name: table[at : at + 1].clone() for name, table in rows.items()}


def _sum(rows: Rows) -> Rows:
    return {name: table.sum(dim=0, keepdim=True) for name, table in rows.items()}
