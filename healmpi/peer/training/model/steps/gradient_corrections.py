"""A loop's part in control variates (round/control_variates.py): two copies of its gradients."""

import collections
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

import numpy as np
import torch

from healmpi.machine import memory
from healmpi.peer.protocol.layout import Span

BYTES_OF_VALUE = 2 * torch.float32.itemsize

NEGLIGIBLE_BYTES = 2**24

DEVICE_PART = 0.5
HOST_PART = 0.25
"""The parts of the free memory that they may take. Other peers on a host see the same free bytes."""


def has_room_for(tensors: Iterable[torch.Tensor]) -> bool:
    """Whether the control variates of these parameters fit beside them, on each of their devices."""
    needed = collections.Counter[torch.device]()
    for tensor in tensors:
        needed[tensor.device] += BYTES_OF_VALUE * tensor.numel()
    return all(
        count <= NEGLIGIBLE_BYTES or count <= _room_on(device) for device, count in needed.items()
    )


def _room_on(device: torch.device) -> float:
    if device.type not in ("cuda", "xpu"):
        return HOST_PART * memory.available_bytes()
    backend = torch.get_device_module(device)
    free, _ = backend.mem_get_info(device)
    # Between two steps, torch's cache has the memory that the next batch will need again.
    spare = backend.memory_reserved(device) - backend.max_memory_allocated(device)
    return DEVICE_PART * (free + spare)


@dataclass(slots=True)
class _Variates:
    """Those of one parameter, which begins at `start` in the vector. Both tensors are flat float32.

    - steps: that have added to `total`; on the device, if only that knows which were skipped
    - read_at: by the first place of a part, the steps that are no longer in its total
    - is_corrected: whether any correction has been other than zero
    """

    start: int
    total: torch.Tensor
    correction: torch.Tensor
    steps: int | torch.Tensor = 0
    read_at: dict[int, int] = field(default_factory=dict)
    is_corrected: bool = False


class GradientCorrections:
    """Adds up a loop's gradients, and adds corrections to them.

    - starts: where each parameter begins in the vector
    """

    def __init__(self, starts: Mapping[torch.Tensor, int]):
        with torch.inference_mode(False):
            self._variates = {
                tensor: _Variates(start, *tensor.new_zeros(2, tensor.numel(), dtype=torch.float32))
                for tensor, start in starts.items()
            }

    @torch.no_grad()
    def correct(self, optimizer: torch.optim.Optimizer) -> None:
        for group in optimizer.param_groups:
            for tensor in group["params"]:
                if tensor in self._variates and tensor.requires_grad:
                    _correct(tensor, self._variates[tensor], optimizer)

    def take_mean(self, span: Span) -> np.ndarray | None:
        """The mean gradient since the last call for this span; None before the first step.

        The last mean counts as one step, so a parameter without further ones keeps it.
        """
        start, stop = span
        mean = np.zeros(stop - start, np.float32)
        for variates, in_tensor, in_span in self._parts(start, stop):
            if steps := int(variates.steps):
                total = variates.total[in_tensor]
                total /= steps - variates.read_at.get(in_tensor.start, 0)
                variates.read_at[in_tensor.start] = steps - 1
                torch.from_numpy(mean[in_span]).copy_(total)
        return mean if any(one.steps for one in self._variates.values()) else None

    def set(self, start: int, correction: np.ndarray) -> None:
        for variates, in_tensor, in_span in self._parts(start, start + len(correction)):
            variates.correction[in_tensor].copy_(torch.from_numpy(correction[in_span]))
            variates.is_corrected |= bool(correction[in_span].any())

    def _parts(self, start: int, stop: int) -> Iterator[tuple[_Variates, slice, slice]]:
        for variates in self._variates.values():
            first = variates.start
            low = max(start, first)
            high = min(stop, first + len(variates.total))
            if low < high:
                yield variates, slice(low - first, high - first), slice(low - start, high - start)


def _correct(tensor: torch.Tensor, variates: _Variates, optimizer: torch.optim.Optimizer) -> None:
    # The team's corrections add up to zero only if a peer that has not used a weight applies its own.
    if tensor.grad is None and variates.is_corrected:
        tensor.grad = torch.zeros_like(tensor)
    gradient = tensor.grad
    if gradient is None or gradient.is_sparse:
        variates.steps += 1
        return
    if 0 in gradient.stride():  # an expanded one cannot be written
        gradient = tensor.grad = gradient.contiguous()
    own = gradient
    correction = variates.correction.view(tensor.shape)
    # A GradScaler leaves it to a fused step to unscale, and to skip gradients that are not finite.
    if (scale := getattr(optimizer, "grad_scale", None)) is not None:
        own = gradient / scale.to(gradient.device)
        correction = correction * scale.to(gradient.device)
    counts: bool | torch.Tensor = True
    if (found_inf := getattr(optimizer, "found_inf", None)) is not None:
        counts = found_inf.to(gradient.device) == 0
        own = torch.where(counts, own, 0)
    variates.steps += counts
    variates.total.view(tensor.shape).add_(own)
    gradient += correction
