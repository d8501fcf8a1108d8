"""Clips the gradient of each sample (Abadi et al. 2016), which the hooks of Opacus compute.

The hooks assume that samples do not influence each other, that each layer has them on its first
axis, and that weights are used only by calling their layer. Otherwise they are silently wrong, so
`check` compares them with autograd.
"""

from __future__ import annotations

import contextlib
import functools
import traceback
import warnings
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import torch
from torch import nn

from healmpi.plugins import global_generators
from healmpi.settings import UsageError, error_text

MOST_VALUES = 2**26
"""A batch is split if the gradients of its samples have more values than this, 256 MB."""

TOLERANCE = 1e-3
"""Gradients are taken for equal if they differ by at most this share."""

Loss = Callable[[torch.Tensor, torch.Tensor], torch.Tensor]
"""Passes x through the network. Returns the sum of the losses of the samples, given x and y."""

LAYERS = (
    "freeze it, or use layers that Opacus supports, such as opacus.layers.DPLSTM and "
    "DPMultiheadAttention; opacus.validators.ModuleValidator.fix replaces many"
)
NORMS = "use GroupNorm or LayerNorm instead"


class SampleGradients:
    """Computes the sum of the clipped gradients of samples.

    - module: the network, in training mode; it gets the hooks
    - trained: its parameters that get gradients, by name
    - clip_norm: largest norm of the gradient of a sample
    - refusal: returns the error to raise, given what is wrong with the network
    - singly: use no hooks, but a backward pass for each sample
    """

    def __init__(
        self,
        module: nn.Module,
        trained: Mapping[str, nn.Parameter],
        clip_norm: float,
        refusal: Callable[[str], UsageError],
        singly: bool = False,
    ):
        self._module, self._trained, self._clip_norm = module, trained, clip_norm
        self._refusal, self._singly = refusal, singly
        self._sizes = [one.numel() for one in trained.values()]
        self._most = 1 if singly else max(1, MOST_VALUES // sum(self._sizes))
        # Opacus gives the padding of an embedding a gradient, which torch does not.
        uses = Counter(id(one) for _, one in module.named_parameters(remove_duplicate=False))
        self._pads = {
            id(part.weight): part.padding_idx
            for part in module.modules()
            if isinstance(part, nn.Embedding) and part.padding_idx is not None
            if uses[id(part.weight)] == 1
        }
        if not singly:
            self._add_hooks()

    def _add_hooks(self) -> None:
        from opacus import GradSampleModule

        for name, part in self._module.named_modules():
            if getattr(part, "inplace", None) is True:
                part.inplace = False  # the hooks need the input intact
            has_own = any(one.requires_grad for one in part.parameters(recurse=False))
            is_known = type(part) in GradSampleModule.GRAD_SAMPLERS
            is_fused = isinstance(part, nn.RNNBase | nn.MultiheadAttention)
            if has_own and not is_known and (is_fused or [*part.buffers()]):
                raise self._refusal(f"Opacus cannot handle {self._layer(name)}; {LAYERS}")
        with self._refusing_errors():
            self._hooks = GradSampleModule(self._module, loss_reduction="sum", strict=False)

    def clipped_sum(
        self, loss: Loss, x: torch.Tensor, y: torch.Tensor, total: torch.Tensor
    ) -> torch.Tensor:
        """Add the clipped gradients of a batch to `total`. Returns the sum of the losses.

        A sample whose gradient is not finite adds nothing. The parameters' `grad` is spoilt.

        - total: float32 [values of all trained parameters]
        """
        losses, parts = total.new_zeros(()), total.split(self._sizes)
        for at in range(0, len(y), self._most):
            value, rows = self._rows(loss, x[at : at + self._most], y[at : at + self._most])
            norms = torch.stack([one.norm(dim=1) for one in rows]).norm(dim=0)
            if not (is_finite := norms.isfinite()).all():
                rows, norms = [one[is_finite] for one in rows], norms[is_finite]
            factors = (self._clip_norm / norms).clamp(max=1.0)
            for part, one in zip(parts, rows, strict=True):
                part.addmv_(one.t(), factors)
            losses += value
        return losses

    def _rows(
        self, loss: Loss, x: torch.Tensor, y: torch.Tensor
    ) -> tuple[torch.Tensor, list[torch.Tensor]]:
        """The loss, and for each parameter its gradients: float32 [samples, values]."""
        if self._singly:
            return self._by_autograd(loss(x, y))
        with _quietly():
            value = loss(x, y)
            value.backward()
        rows = []
        for name, parameter in self._trained.items():
            found = vars(parameter)["grad_sample"]
            vars(parameter)["grad_sample"] = None
            if not isinstance(found, torch.Tensor) or len(found) != len(y):
                raise self._wrong(name)
            if id(parameter) in self._pads:
                found[:, self._pads[id(parameter)]] = 0
            rows.append(found.reshape(len(y), -1).float())
        return value.detach(), rows

    def _by_autograd(self, value: torch.Tensor) -> tuple[torch.Tensor, list[torch.Tensor]]:
        """Like `_rows`, for the loss of one sample."""
        with _quietly():
            found = torch.autograd.grad(value, [*self._trained.values()], materialize_grads=True)
        return value.detach(), [one.reshape(1, -1) for one in found]

    # The trial before a run.

    def check(
        self,
        loss_of: Callable[[Any, torch.Tensor, slice], torch.Tensor],
        x: torch.Tensor,
        y: torch.Tensor,
        others: torch.Tensor,
    ) -> None:
        """Raise the refusal unless each sample gets its own gradient, whatever the batch holds.

        - loss_of: given outputs, y and a slice, the sum of the losses of the samples in the slice
        - x, y: a few samples
        - others: other samples, in the shape of x
        """

        def loss(x: torch.Tensor, y: torch.Tensor, which: slice = slice(None)) -> torch.Tensor:
            global_generators.seed_all(1, x.is_cuda)  # the same dropout in each pass
            return loss_of(self._module(x.clone()), y, which)

        state = dict((*self._module.named_parameters(), *self._module.named_buffers()))
        versions = {name: one._version for name, one in state.items() if not one.is_inference()}
        with global_generators.isolated(), self._refusing_errors():
            self._rows(loss, x[:1], y[:1])
            for name, version in versions.items():
                if state[name]._version != version:
                    raise self.keeps_statistics(name)
            if self._singly:
                return
            rows = self._rows(loss, x, y)[1]
            for at in (0, len(y) - 1):
                mixed = others.clone()
                mixed[at] = x[at]
                if self._differing(rows, at, self._rows(loss, mixed, y)[1], at):
                    layer = self._mixing(lambda x: loss(x, y), x, mixed, at)
                    raise self._refusal(
                        f"{layer} mixes the samples of a batch, or does not have them on the first "
                        f"axis; for a normalization, {NORMS}"
                    )
                with self._without_hooks():
                    alone = self._by_autograd(loss(x, y, slice(at, at + 1)))[1]
                if name := self._differing(rows, at, alone, 0):
                    raise self._wrong(name)

    def _differing(
        self, rows: list[torch.Tensor], at: int, others: list[torch.Tensor], other_at: int
    ) -> str:
        """The name of a parameter whose gradient differs between two samples; '' if none does."""
        # A gradient that is zero in theory consists of rounding errors.
        least = TOLERANCE * torch.stack([one[at].norm() for one in rows]).norm()
        for name, one, other in zip(self._trained, rows, others, strict=True):
            if (one[at] - other[other_at]).norm() > TOLERANCE * (one[at].norm() + least):
                return name
        return ""

    def _mixing(
        self, run: Callable[[torch.Tensor], object], x: torch.Tensor, mixed: torch.Tensor, at: int
    ) -> str:
        """The first layer whose output for the sample `at` differs between two batches."""
        seen: list[tuple[str, torch.Tensor]] = []

        def record(name: str, part: nn.Module, inputs: object, out: object) -> None:
            if isinstance(out, torch.Tensor) and out.shape[:1] == x.shape[:1]:
                seen.append((name, out[at].clone()))

        with contextlib.ExitStack() as hooks, torch.no_grad():
            for name, part in self._module.named_modules():
                hooks.enter_context(part.register_forward_hook(functools.partial(record, name)))
            run(x)
            count = len(seen)
            run(mixed)
        for (name, one), (_, other) in zip(seen[:count], seen[count:], strict=False):
            if one.shape != other.shape or not one.allclose(other, TOLERANCE, TOLERANCE**2):
                return f"{self._layer(name)}, or the code before it,"
        return self._layer("")

    @contextlib.contextmanager
    def _without_hooks(self) -> Iterator[None]:
        self._hooks.disable_hooks()
        try:
            yield
        finally:
            self._hooks.enable_hooks()

    @contextlib.contextmanager
    def _refusing_errors(self) -> Iterator[None]:
        try:
            yield
        except UsageError:
            raise
        except Exception as error:
            remedy = LAYERS
            if "inplace" in str(error):
                remedy = "do not change the output of a layer in place: write x = x + y, not x += y"
            what = f"Opacus cannot handle {self._layer(self._failed(error))}"
            raise self._refusal(f"{what} ({error_text(error)[:150]}); {remedy}") from error

    def _failed(self, error: Exception) -> str:
        """The name of the innermost layer that was at work when the error was raised."""
        names = {id(part): name for name, part in self._module.named_modules()}
        found = ""
        for frame, _ in traceback.walk_tb(error.__traceback__):
            for variable in ("self", "module", "layer"):
                found = names.get(id(frame.f_locals.get(variable)), found)
        return found

    def keeps_statistics(self, name: str) -> UsageError:
        """The error to raise if a training changes this buffer or parameter without noise."""
        layer = self._layer(name.rpartition(".")[0])
        return self._refusal(f"{layer} keeps statistics of the samples in {name}; {NORMS}")

    def _wrong(self, name: str) -> UsageError:
        return self._refusal(
            f"Opacus does not find the gradient of each sample for {name} of "
            f"{self._layer(name.rpartition('.')[0])}; freeze it, or use it in each step and only by "
            "calling its layer, with one row for each sample on the first axis"
        )

    def _layer(self, name: str) -> str:
        kind = type(self._module.get_submodule(name)).__name__
        return f"the layer {name} ({kind})" if name else f"the network ({kind})"


@contextlib.contextmanager
def _quietly() -> Iterator[None]:
    """Hide torch's warning that the input of the first layer needs no gradient."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Full backward hook is firing")
        yield
