"""A loop's part in control variates (round/control_variates.py): two copies of its gradients."""

from __future__ import annotations

import collections
from collections.abc import Iterator, Mapping
from typing import NamedTuple

import numpy as np
import torch

from healmpi.peer.protocol.layout import Span


class _Variates(NamedTuple):
    """Those of one parameter, which begins at `start` in the vector. Both are flat float32."""

    start: int
    total: torch.Tensor
    correction: torch.Tensor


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
        self._steps = collections.Counter[int]()  # by the id of an optimizer
        self._read_at: dict[Span, collections.Counter[int]] = {}

    @torch.no_grad()
    def correct(self, optimizer: torch.optim.Optimizer) -> None:
        self._steps[id(optimizer)] += 1
        scale = getattr(optimizer, "grad_scale", None)  # a fused step unscales by itself
        for group in optimizer.param_groups:
            for tensor in group["params"]:
                gradient = tensor.grad
                if tensor not in self._variates or gradient is None or gradient.is_sparse:
                    continue
                if 0 in gradient.stride():  # an expanded one cannot be written
                    gradient = tensor.grad = gradient.contiguous()
                _, total, correction = self._variates[tensor]
                total.view(tensor.shape).add_(gradient if scale is None else gradient / scale)
                gradient += (correction if scale is None else correction * scale).view(tensor.shape)

    def take_mean(self, span: Span) -> np.ndarray | None:
        """The mean gradient since the last call for this span; None if there was no step."""
        since = self._steps - self._read_at.get(span, collections.Counter())
        steps = max(since.values(), default=0)
        if not steps:
            return None
        self._read_at[span] = self._steps.copy()
        start, stop = span
        mean = np.zeros(stop - start, np.float32)
        for variates, in_tensor, in_span in self._parts(start, stop):
            torch.from_numpy(mean[in_span]).copy_(variates.total[in_tensor])
            variates.total[in_tensor] = 0
        mean /= steps
        return mean

    def set(self, start: int, correction: np.ndarray) -> None:
        for variates, in_tensor, in_span in self._parts(start, start + len(correction)):
            variates.correction[in_tensor].copy_(torch.from_numpy(correction[in_span]))

    def _parts(self, start: int, stop: int) -> Iterator[tuple[_Variates, slice, slice]]:
        for variates in self._variates.values():
            first = variates.start
            low = max(start, first)
            high = min(stop, first + len(variates.total))
            if low < high:
                yield variates, slice(low - first, high - first), slice(low - start, high - start)
