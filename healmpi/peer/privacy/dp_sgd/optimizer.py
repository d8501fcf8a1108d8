"""The optimizer of a private Peer: it clips, adds noise, and then calls the user's optimizer."""

import inspect
import logging
import traceback
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, Protocol

import numpy as np
import torch
from opacus.optimizers import DPOptimizer
from torch import nn

from healmpi.learning.privacy.sample_gradients import Rows, SampleGradients
from healmpi.peer.privacy.dp_sgd.data_loader import PoissonSampler
from healmpi.peer.privacy.dp_sgd.penalties import Penalties
from healmpi.peer.privacy.dp_sgd.validator import ForwardValidator
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")


class Accountant(Protocol):
    """Charges steps to the privacy budget. Its methods raise UsageError."""

    def pay_for_step(self, skipped: int, step: Callable[[], None]) -> None:
        """Pay for the skipped batches and for the step, and make it if the budget allows that."""


class Mechanism(NamedTuple):
    """How a step is made private.

    - noise: the noise multiplier: the noise's standard deviation, divided by `clip_norm`
    - loss_reduction: 'mean' or 'sum', as the loop's loss treats a batch
    """

    noise: float
    clip_norm: float
    loss_reduction: str


class PrivateOptimizer(DPOptimizer):
    """Opacus' DPOptimizer, with each step checked and charged to the budget. Raises UsageError.

    Its hooks stay on the module until `close`.

    - steps: how many the loop has made
    """

    # A GradScaler then passes its scale, and never skips a step, which would reveal a sample.
    _step_supports_amp_scaling = True

    def __init__(
        self,
        module: nn.Module,
        optimizer: Any,
        batches: PoissonSampler,
        mechanism: Mechanism,
        accountant: Accountant,
    ):
        def refusal(why: str) -> UsageError:
            return UsageError("model", type(module).__name__, why)

        if mechanism.loss_reduction not in ("mean", "sum"):
            raise UsageError("loss_reduction", mechanism.loss_reduction, "expected 'mean' or 'sum'")
        if hasattr(module, "autograd_grad_sample_hooks"):
            raise refusal("it has the hooks of Opacus already; expected the plain model")
        trained = {
            name: weight for name, weight in module.named_parameters() if weight.requires_grad
        }
        _check_optimizer(optimizer, trained)
        _check_precision(mechanism.noise, trained)
        self._gradients = SampleGradients(module, trained, mechanism.clip_norm, refusal)
        super().__init__(
            optimizer,
            noise_multiplier=mechanism.noise,
            max_grad_norm=mechanism.clip_norm,
            expected_batch_size=batches.samples / len(batches),
            loss_reduction=mechanism.loss_reduction,
        )
        self.steps = 0
        self._batches = batches
        self._mechanism = mechanism
        self._accountant = accountant
        self._random = np.random.default_rng()
        self._is_open = True
        self._warned: set[str] = set()
        self._drawn_at_last_pass = 0
        # In this order, `ForwardValidator` sees which arguments are marked as samples.
        self._validator = ForwardValidator(self._gradients, self._begin_pass, self._warn)
        self._penalties = Penalties(self._gradients)

    def _begin_pass(self) -> None:
        """With a new batch, drop what is left of one that the loop has skipped."""
        if self._drawn_at_last_pass == self._batches.drawn:
            return
        self._drawn_at_last_pass = self._batches.drawn
        self._gradients.forget_passes()
        self._validator.forget()
        if all(weight.grad is None for weight in self.params):  # the module's zero_grad
            self._gradients.take()

    def zero_grad(self, set_to_none: bool = False) -> None:
        super().zero_grad(set_to_none)
        self._penalties.clear()

    def step(self, closure: Callable[[], Any] | None = None) -> Any:
        if not self._is_open:
            raise UsageError("the Peer of this optimizer is closed, so nobody counts its steps")
        with torch.enable_grad():
            loss = closure() if closure else None
        try:
            self._step()
        finally:  # a loop may call the module's zero_grad, which does not know of these
            self._gradients.take()
            self._gradients.forget_passes()
            self._penalties.clear()
        self.steps += 1
        return loss

    def _step(self) -> None:
        mechanism = self._mechanism
        if self.noise_multiplier != mechanism.noise or self.max_grad_norm != mechanism.clip_norm:
            raise UsageError("the optimizer's noise or norm has changed; set them in `privacy`")
        stored = self._gradients.take()
        samples = self._size_of_batch(stored)
        if self._penalties.offender:
            raise self._gradients.refusals.meets_samples(self._penalties.offender)
        scale = self._loss_scale()
        total = self._clipped_sum(self._gradients.rows(stored, samples), samples, scale)
        del stored  # the trial needs as much memory again
        penalties = {name: gradient / scale for name, gradient in self._penalties.gradients.items()}
        self._validator.check(samples)
        skipped = self._batches.use(samples)
        if skipped:
            self._warn(
                "the loop has skipped batches of the private loader, which spend epsilon all the "
                "same; make a step with each, even an empty one, and evaluate with another loader"
            )
        self._accountant.pay_for_step(skipped, lambda: self._noisy_step(total, penalties))

    def _size_of_batch(self, stored: Mapping[str, Any]) -> int:
        lengths = [len(rows) for rows in stored.values() if isinstance(rows, torch.Tensor)]
        if not lengths or any(isinstance(rows, list) for rows in stored.values()):
            raise UsageError(
                "a private step needs one forward and one backward pass, in training mode; "
                "gradients cannot be accumulated"
            )
        samples = self._batches.size_among(lengths)
        if samples is None:
            raise UsageError(
                "a private step needs one new batch of the loader that make_private has returned, "
                "with its samples along the first dimension in all layers"
            )
        return samples

    def _loss_scale(self) -> float:
        """The factor by which a GradScaler has multiplied the loss; 1 without one."""
        if not hasattr(self, "found_inf"):  # which a GradScaler sets for the time of a step
            if self._penalties.edited():
                self._warn(
                    "the loop changes `grad` after the backward pass, which a private step ignores; "
                    "privacy.clip_norm clips, a penalty belongs in the loss, and a GradScaler scales"
                )
            return 1.0
        scale = vars(self)["grad_scale"]
        return _scale_of_caller() if scale is None else float(scale)

    def _clipped_sum(self, rows: Rows, samples: int, scale: float) -> torch.Tensor:
        """The sum of the clipped gradients: float32 [values of all trained parameters]."""
        factor = (samples if self.loss_reduction == "mean" else 1) / scale
        for name, table in rows.items():
            rows[name] = table * factor  # not in place: a table may be a view with equal rows
        values = sum(weight.numel() for weight in self._gradients.trained.values())
        total = torch.zeros(values, dtype=torch.float32, device=self.params[0].device)
        with torch.autocast(total.device.type, enabled=False):
            self._gradients.add_clipped(rows, total)
        return total

    def _noisy_step(self, total: torch.Tensor, penalties: Mapping[str, torch.Tensor]) -> None:
        noise = torch.from_numpy(self._random.standard_normal(len(total), np.float32))
        total += noise.to(total.device) * self.noise_multiplier * self.max_grad_norm
        if self.loss_reduction == "mean":
            total /= self.expected_batch_size  # the size of this batch is private
        trained = self._gradients.trained
        parts = total.split([weight.numel() for weight in trained.values()])
        for (name, weight), part in zip(trained.items(), parts, strict=True):
            gradient = part.view(weight.shape).to(weight.device)
            if name in penalties:  # a GradScaler's first scales can overflow
                gradient += penalties[name].nan_to_num(nan=0.0, posinf=0.0, neginf=0.0)
            weight.grad = gradient.to(weight.dtype)
        if self.step_hook:
            self.step_hook(self)
        self.original_optimizer.step()

    def _warn(self, text: str) -> None:
        if text not in self._warned:
            self._warned.add(text)
            LOG.warning("%s", text)

    def close(self) -> None:
        """Leave the module as it was."""
        if self._is_open:
            self._is_open = False
            self._penalties.close()
            self._gradients.close()


def _scale_of_caller() -> float:
    """The scale of the calling GradScaler, which does not pass it after `unscale_`."""
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        caller = frame.f_locals.get("self")
        if isinstance(caller, torch.amp.GradScaler):
            return caller.get_scale()
    raise UsageError("a private step cannot find the scale of the loss; leave out `unscale_`")


def _check_optimizer(optimizer: Any, trained: Mapping[str, nn.Parameter]) -> None:
    name = type(optimizer).__name__
    if not isinstance(optimizer, torch.optim.Optimizer) or isinstance(optimizer, DPOptimizer):
        raise UsageError("optimizer", name, "expected a torch optimizer that is not private yet")
    weights = [weight for group in optimizer.param_groups for weight in group["params"]]
    if {id(weight) for weight in weights if weight.requires_grad} != {*map(id, trained.values())}:
        why = "expected one with all trained parameters of the Peer's model, and no others"
        raise UsageError("optimizer", name, why)


def _check_precision(noise: float, trained: Mapping[str, nn.Parameter]) -> None:
    """Refuse noise that is smaller than the rounding of a single clipped gradient in 16 bits."""
    for name, weight in trained.items():
        least = torch.finfo(weight.dtype).eps
        if weight.element_size() < torch.float32.itemsize and noise < least:
            why = f"{name} has the type {weight.dtype}, whose rounding is larger than less noise"
            raise UsageError("privacy.noise", noise, f"expected at least {least:.2g}: {why}")
