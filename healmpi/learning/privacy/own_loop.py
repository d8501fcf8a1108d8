"""DP-SGD (Abadi et al. 2016) for the user's own optimizer and loader. This imports Opacus.

Batches and noise come from numpy's generator, which the operating system seeds with 128 bits. That
of torch keeps 32 bits of its seed on a CPU, and so few can be tried out.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from operator import length_hint
from typing import Any

import numpy as np
import torch
from opacus import GradSampleModule
from opacus.data_loader import wrap_collate_with_empty
from opacus.optimizers import DPOptimizer
from opacus.validators import ModuleValidator
from torch import nn
from torch.utils import data

from healmpi.learning.privacy.accounting import sampling_rate
from healmpi.settings import UsageError

KEPT = (
    "num_workers",
    "pin_memory",
    "timeout",
    "worker_init_fn",
    "multiprocessing_context",
    "prefetch_factor",
    "persistent_workers",
)
"""The arguments of a DataLoader that its private one takes over."""


class PoissonBatches(data.Sampler[list[int]]):
    """Batches that have each sample with the probability `rate`, whatever else they have."""

    def __init__(self, samples: int, batch_size: int):
        self.samples, self.rate = samples, sampling_rate(samples, batch_size)
        self._random, self._unused = np.random.default_rng(), deque[int]()

    def __len__(self) -> int:
        return round(1 / self.rate)

    def __iter__(self) -> Iterator[list[int]]:
        for _ in range(len(self)):
            size = int(self._random.binomial(self.samples, self.rate))
            self._unused.append(size)
            yield self._random.choice(self.samples, size, replace=False).tolist()

    def use(self, size: int) -> bool:
        """Whether an unused batch has this size. It is used then, and so are those before it."""
        while self._unused:
            if self._unused.popleft() == size:
                return True
        return False


def poisson_loader(loader: Any) -> tuple[PoissonBatches, data.DataLoader[Any]]:
    """A loader of the same data set with Poisson sampling, and its sampler. Raises UsageError."""
    name = type(loader).__name__
    if not isinstance(loader, data.DataLoader) or isinstance(loader.dataset, data.IterableDataset):
        raise UsageError("loader", name, "expected a DataLoader of a data set with indices")
    dataset: Any = loader.dataset
    is_plain = type(loader.sampler) in (data.SequentialSampler, data.RandomSampler)
    if not (is_plain and loader.batch_size and 0 < len(dataset) == length_hint(loader.sampler)):
        why = "expected one with samples, a batch_size and no sampler, since all samples are drawn"
        raise UsageError("loader", name, f"{why} alike; choose some with torch.utils.data.Subset")
    batches = PoissonBatches(len(dataset), loader.batch_size)
    collate = wrap_collate_with_empty(collate_fn=loader.collate_fn)
    collate([dataset[0]])  # shows it the form of an empty batch
    kept = {one: getattr(loader, one) for one in KEPT}
    return batches, data.DataLoader(dataset, batch_sampler=batches, collate_fn=collate, **kept)


class PrivateOptimizer(DPOptimizer):
    """Opacus' optimizer with its hooks on the module, until `close`. Raises UsageError.

    - spending: surrounds each step, and raises if it is not allowed
    - steps: how many it has made
    """

    def __init__(
        self,
        module: nn.Module,
        optimizer: Any,
        batches: PoissonBatches,
        noise: float,
        clip_norm: float,
        loss_reduction: Any,
        spending: Callable[[], AbstractContextManager[None]],
    ):
        if loss_reduction not in ("mean", "sum"):
            raise UsageError("loss_reduction", loss_reduction, "expected 'mean' or 'sum'")
        _check_optimizer(optimizer, module)
        self._hooks: GradSampleModule | None = _hooks_on(module, loss_reduction)
        super().__init__(
            optimizer,
            noise_multiplier=noise,
            max_grad_norm=clip_norm,
            expected_batch_size=max(1, int(batches.samples * batches.rate)),
            loss_reduction=loss_reduction,
        )
        self._batches, self._spending, self._planned = batches, spending, (noise, clip_norm)
        self._random, self.steps = np.random.default_rng(), 0

    def step(self, closure: Callable[[], Any] | None = None) -> Any:
        if self._hooks is None:
            raise UsageError("the Peer of this optimizer is closed, so nobody counts its steps")
        with torch.enable_grad():
            loss = closure() if closure else None
        try:
            self._check_step()
            for gradients in self.grad_samples:
                gradients.nan_to_num_(0.0, 0.0, 0.0)  # no noise would hide such a sample
            with self._spending():
                super().step()
            self.steps += 1
        finally:
            for one in self.params:  # a loop may call the module's zero_grad, which leaves these
                one.grad_sample = one.summed_grad = None
        return loss

    def _check_step(self) -> None:
        if (self.noise_multiplier, self.max_grad_norm) != self._planned:
            raise UsageError("the optimizer's noise or norm has changed; set them in `privacy`")
        found = [getattr(one, "grad_sample", None) for one in self.params]
        if not all(isinstance(one, torch.Tensor) for one in found):
            raise UsageError(
                "a private step needs one forward and one backward pass, in training mode and "
                "through all trained parameters; gradients cannot be accumulated"
            )
        sizes = {len(one) for one in self.grad_samples}
        if len(sizes) != 1 or not self._batches.use(*sizes):
            raise UsageError(
                "a private step needs one new batch of the loader that make_private has returned, "
                "with its samples along the first dimension in all layers"
            )

    def add_noise(self) -> None:
        for one in self.params:
            noise = torch.from_numpy(self._random.standard_normal(one.numel(), np.float32))
            noise = noise.view(one.shape).to(one.device) * self.noise_multiplier
            one.grad = (one.summed_grad.view_as(one) + noise * self.max_grad_norm).to(one.dtype)

    def close(self) -> None:
        """Leave the module as it was."""
        if self._hooks is not None:
            self._hooks.to_standard_module()
            self._hooks = None


def _check_optimizer(optimizer: Any, module: nn.Module) -> None:
    name = type(optimizer).__name__
    if not isinstance(optimizer, torch.optim.Optimizer) or isinstance(optimizer, DPOptimizer):
        raise UsageError("optimizer", name, "expected a torch optimizer that is not private yet")
    own = {
        id(one) for group in optimizer.param_groups for one in group["params"] if one.requires_grad
    }
    if own != {id(one) for one in module.parameters() if one.requires_grad}:
        why = "expected one with all trained parameters of the Peer's model, and no others"
        raise UsageError("optimizer", name, why)


def _hooks_on(module: nn.Module, loss_reduction: str) -> GradSampleModule:
    modes = {one: one.training for one in module.modules()}
    faults = ModuleValidator.validate(module.train()) + GradSampleModule.validate(module)
    for one, mode in modes.items():
        one.training = mode
    if hasattr(module, "autograd_grad_sample_hooks"):
        faults.append("it has the hooks of Opacus already")
    if faults:
        why = f"Opacus cannot clip the gradient of each sample: {faults[0]}"
        raise UsageError("model", type(module).__name__, why)
    return GradSampleModule(module, loss_reduction=loss_reduction)
