"""Clips the gradient of each sample (Abadi et al. 2016), which the hooks of Opacus compute.

The hooks assume that samples do not influence each other, that each layer has them on its first
axis, and that weights are used only by calling their layer. Otherwise they are silently wrong, so
trial.py compares them with autograd.
"""

import contextlib
import traceback
import warnings
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import torch
from torch import nn

from healmpi.settings import UsageError, error_text

MOST_VALUES = 2**26
"""A batch is split if the gradients of its samples have more values than this, 256 MB."""

Loss = Callable[[torch.Tensor, torch.Tensor], torch.Tensor]
"""Passes x through the network. Returns the sum of the losses of the samples, given x and y."""

Rows = dict[str, torch.Tensor]
"""For each name of a parameter, its gradient for each sample: float32 [samples, values]."""

LAYERS = (
    "freeze it, or use layers that Opacus supports, such as opacus.layers.DPLSTM and "
    "DPMultiheadAttention; opacus.validators.ModuleValidator.fix replaces many"
)
NORMS = "use GroupNorm or LayerNorm instead"


class Refusals:
    """Makes the errors for a network that cannot be trained privately. Each names the layer.

    - refusal: returns the error to raise, given what is wrong with the network
    """

    def __init__(self, module: nn.Module, refusal: Callable[[str], UsageError]):
        self._module = module
        self._refusal = refusal

    def unsupported(self, layer_name: str) -> UsageError:
        return self._refusal(f"Opacus cannot handle {self.layer(layer_name)}; {LAYERS}")

    def mixes(self, place: str) -> UsageError:
        """place: words for the layer, see `layer`."""
        return self._refusal(
            f"{place} mixes the samples of a batch, or does not have them on the first axis; "
            f"for a normalization, {NORMS}"
        )

    def keeps_statistics(self, name: str) -> UsageError:
        """A training changes this buffer or parameter without noise."""
        return self._refusal(
            f"{self._owner(name)} keeps statistics of the samples in {name}; {NORMS}"
        )

    def wrong_gradient(self, name: str) -> UsageError:
        return self._refusal(
            f"Opacus does not find the gradient of each sample for {name} of {self._owner(name)}; "
            "freeze it, or use it in each step and only by calling its layer, with one row for "
            "each sample on the first axis"
        )

    def meets_samples(self, name: str) -> UsageError:
        return self._refusal(
            f"{name} of {self._owner(name)} meets the samples outside its layer, where its "
            "gradient cannot be clipped; use it only by calling a layer that has it. A penalty on "
            "the weights alone may be added to the loss of the batch"
        )

    @contextlib.contextmanager
    def instead_of_errors(self) -> Iterator[None]:
        try:
            yield
        except UsageError:
            raise
        except Exception as error:
            remedy = LAYERS
            if "inplace" in str(error):
                remedy = "do not change the output of a layer in place: write x = x + y, not x += y"
            what = f"Opacus cannot handle {self.layer(self._failed(error))}"
            raise self._refusal(f"{what} ({error_text(error)[:150]}); {remedy}") from error

    def layer(self, name: str) -> str:
        kind = type(self._module.get_submodule(name)).__name__
        return f"the layer {name} ({kind})" if name else f"the network ({kind})"

    def _owner(self, tensor_name: str) -> str:
        return self.layer(tensor_name.rpartition(".")[0])

    def _failed(self, error: Exception) -> str:
        """The name of the innermost layer that was at work when the error was raised."""
        names = {id(part): name for name, part in self._module.named_modules()}
        innermost = ""
        for frame, _ in traceback.walk_tb(error.__traceback__):
            for variable in ("self", "module", "layer"):
                innermost = names.get(id(frame.f_locals.get(variable)), innermost)
        return innermost


class SampleGradients:
    """The gradients of single samples, and the sum of the clipped ones. Raises UsageError.

    - module: the network, in training mode; it has the hooks until `close`
    - trained: its parameters that get gradients, by name
    - clip_norm: largest norm of the gradient of a sample
    - refusal: as in Refusals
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
        self.module = module
        self.trained = trained
        self.singly = singly
        self.refusals = Refusals(module, refusal)
        self._clip_norm = clip_norm
        self._sizes = [parameter.numel() for parameter in trained.values()]
        self._most_samples = 1 if singly else max(1, MOST_VALUES // sum(self._sizes))
        self._paddings = _paddings(module)
        self._were_in_place: list[Any] = []
        if not singly:
            self._add_hooks()

    def _add_hooks(self) -> None:
        from opacus import GradSampleModule

        for name, part in self.module.named_modules():
            has_own = any(parameter.requires_grad for parameter in part.parameters(recurse=False))
            is_known = type(part) in GradSampleModule.GRAD_SAMPLERS
            is_fused = isinstance(part, nn.RNNBase | nn.MultiheadAttention)
            if has_own and not is_known and (is_fused or [*part.buffers()]):
                raise self.refusals.unsupported(name)
        for part in self.module.modules():
            if getattr(part, "inplace", None) is True:
                vars(part)["inplace"] = False  # the hooks need the input intact
                self._were_in_place.append(part)
        with self.refusals.instead_of_errors():
            self._hooks = GradSampleModule(self.module, loss_reduction="sum", strict=False)

    def close(self) -> None:
        """Leave the module as it was."""
        self.forget_passes()
        self._hooks.to_standard_module()
        for part in self._were_in_place:
            part.inplace = True

    @property
    def layers(self) -> list[nn.Module]:
        """The layers that have hooks. Opacus takes care of all that happens inside them."""
        hooked = self._hooks.iterate_submodules(self.module)
        return [layer for layer in hooked if layer._backward_hooks]

    def forget_passes(self) -> None:
        """Drop what the hooks keep of forward passes that had no backward pass."""
        for part in self.module.modules():
            vars(part).pop("activations", None)
            vars(part).pop("max_batch_len", None)
        for parameter in self.trained.values():
            vars(parameter).pop("_current_grad_sample", None)
            vars(parameter)["_forward_counter"] = 0

    def take(self) -> dict[str, Any]:
        """What the hooks have stored for each parameter, which they then forget.

        That is a tensor after one backward pass, a list after several, and None after none.
        """
        stored = {}
        for name, parameter in self.trained.items():
            stored[name] = vars(parameter)["grad_sample"]
            vars(parameter)["grad_sample"] = None
        return stored

    def rows(self, stored: Mapping[str, Any], samples: int) -> Rows:
        """The gradients in a result of `take`, for a batch with so many samples."""
        rows = {}
        for name, gradients in stored.items():
            parameter = self.trained[name]
            if not isinstance(gradients, torch.Tensor) or len(gradients) != samples:
                raise self.refusals.wrong_gradient(name)
            if id(parameter) in self._paddings:
                gradients[:, self._paddings[id(parameter)]] = 0
            rows[name] = gradients.reshape(samples, parameter.numel()).float()
        return rows

    def add_clipped(self, rows: Rows, total: torch.Tensor) -> None:
        """Add the clipped gradients to `total`. A sample whose gradient is not finite adds nothing.

        - total: float32 [values of all trained parameters]. In 16 bits, rounding would let one
          sample move a large sum by several clipping norms
        """
        tables = [table.to(total.device) for table in rows.values()]
        norms = torch.stack([table.norm(dim=1) for table in tables]).norm(dim=0)
        is_finite = norms.isfinite()
        if not is_finite.all():
            tables = [table[is_finite] for table in tables]
            norms = norms[is_finite]
        factors = (self._clip_norm / norms).clamp(max=1.0)
        for part, table in zip(total.split(self._sizes), tables, strict=True):
            part.addmv_(table.t(), factors)

    def clipped_sum(
        self, loss: Loss, x: torch.Tensor, y: torch.Tensor, total: torch.Tensor
    ) -> torch.Tensor:
        """Like `add_clipped`, with the passes through the network. Returns the sum of the losses.

        The parameters' `grad` is spoilt.
        """
        losses = total.new_zeros(())
        for start in range(0, len(y), self._most_samples):
            part = slice(start, start + self._most_samples)
            value = loss(x[part], y[part])
            if self.singly:
                rows = self.by_autograd(value)
            else:
                backward(value)
                rows = self.rows(self.take(), len(y[part]))
            self.add_clipped(rows, total)
            losses += value.detach()
        return losses

    def by_autograd(self, loss: torch.Tensor) -> Rows:
        """The gradient of a loss, as that of one sample."""
        with _quietly():
            gradients = torch.autograd.grad(loss, [*self.trained.values()], materialize_grads=True)
        return {
            name: gradient.to_dense().reshape(1, -1).float()
            for name, gradient in zip(self.trained, gradients, strict=True)
        }

    @contextlib.contextmanager
    def without_hooks(self) -> Iterator[None]:
        self._hooks.disable_hooks()
        try:
            yield
        finally:
            self._hooks.enable_hooks()


def backward(loss: torch.Tensor) -> None:
    with _quietly():
        loss.backward()


def _paddings(module: nn.Module) -> dict[int, int]:
    """For the id of an embedding's weight, the row that torch gives no gradient, unlike Opacus."""
    uses = [id(parameter) for _, parameter in module.named_parameters(remove_duplicate=False)]
    return {
        id(part.weight): part.padding_idx
        for part in module.modules()
        if isinstance(part, nn.Embedding) and part.padding_idx is not None
        if uses.count(id(part.weight)) == 1
    }


@contextlib.contextmanager
def _quietly() -> Iterator[None]:
    """Hide torch's warning that the input of the first layer needs no gradient."""
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Full backward hook is firing")
        yield
