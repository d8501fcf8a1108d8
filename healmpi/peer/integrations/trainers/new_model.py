"""Tells the model of a new trial or fold from one that is trained further."""

from __future__ import annotations

import torch
from torch import nn

from healmpi.peer.training.model.carried.carried_state import sample_of
from healmpi.peer.training.model.vector.local_shards import is_dtensor
from healmpi.peer.training.model.vector.tensor_kinds import is_dense

SAMPLED_TENSORS = 64

LOST_SHARE = 0.5
"""A model is new if it is further from the trained one than this share of the training's way."""

Sample = dict[str, torch.Tensor]


class ModelHistory:
    """Samples of a model as the user has first given it, and at the end of its last training."""

    def __init__(self, model: nn.Module):
        trained = [name for name, tensor in model.named_parameters() if tensor.requires_grad]
        self._names = {*trained[:: len(trained) // SAMPLED_TENSORS + 1]}
        self._first = self._sample(model)
        self._last = self._first

    def note_end(self, model: nn.Module) -> None:
        self._last = self._sample(model)

    def is_new(self, model: nn.Module) -> bool:
        sample = self._sample(model)
        if _shapes(sample) != _shapes(self._last):
            return True
        return _distance(sample, self._last) > LOST_SHARE * _distance(self._first, self._last)

    def _sample(self, model: nn.Module) -> Sample:
        return {
            name: _sample_of(tensor)
            for name, tensor in model.named_parameters()
            if name in self._names and is_dense(tensor) and not nn.parameter.is_lazy(tensor)
        }


def _sample_of(tensor: torch.Tensor) -> torch.Tensor:
    own = tensor.to_local() if is_dtensor(tensor) else tensor  # type: ignore[attr-defined]
    return sample_of(own).real.float().nan_to_num().double()


def _shapes(sample: Sample) -> set[tuple[str, torch.Size]]:
    return {(name, values.shape) for name, values in sample.items()}


def _distance(sample: Sample, other: Sample) -> float:
    common = _shapes(sample) & _shapes(other)
    return sum(float(torch.dist(sample[name], other[name])) for name, _ in common)
