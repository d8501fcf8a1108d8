"""The named tensors of a team's model, rebuilt from a checkpoint without the model's code."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import torch
from torch import nn

from healmpi.files.nesting import parse_json
from healmpi.peer.protocol import records
from healmpi.peer.protocol.schema import SHAPE
from healmpi.peer.training.model.carried import serialization
from healmpi.peer.training.model.carried.carried_state import CarriedTensors

SPEC_PATTERN = re.compile(r"(?P<shape>\[[0-9, ]*\]) of (?P<dtype>\w+)")
"""The values of CarriedTensors.description."""


class SavedTensors(nn.Module):
    """Stands in for the model where only its `state_dict` is needed. Raises ValueError.

    - fragments: the float32 vector, in pieces
    - places, description, carried: see BorrowedModel
    - tied: further names of tensors -> their first names
    - absent: the names that have no values, such as frozen parameters that never changed
    """

    def __init__(
        self,
        fragments: Sequence[np.ndarray],
        places: Mapping[str, tuple[int, int, tuple[int, ...]]],
        description: Mapping[str, str],
        carried: bytes,
        tied: Mapping[str, str],
    ):
        super().__init__()
        vector = np.concatenate(fragments)
        self._tensors = {
            name: torch.from_numpy(vector[start:stop].reshape(shape))
            for name, (start, stop, shape) in places.items()
        }
        blanks = _carried_blanks(description)
        self._tensors |= CarriedTensors(buffers=blanks, frozen={}).records(carried)
        named, _ = records.split(carried)
        for name, record in named.items():
            if record.kind != records.DIGEST:
                self._tensors[name] = serialization.decode(record.data, name)
        for name, first_name in tied.items():
            if first_name in self._tensors:
                self._tensors[name] = self._tensors[first_name]
        self.absent = [name for name in {**blanks, **tied, **named} if name not in self._tensors]

    def add(self, values: Mapping[str, Any]) -> None:
        self._tensors |= values

    def state_dict(self, *args: Any, **kwargs: Any) -> Any:
        return dict(self._tensors)

    def keep_real_tensors(self) -> list[str]:
        """Leave out complex tensors, and extra states that are no tensors. Returns their names."""
        others = [
            name
            for name, value in self._tensors.items()
            if not torch.is_tensor(value) or value.is_complex()
        ]
        for name in others:
            del self._tensors[name]
        return others


def _carried_blanks(description: Mapping[str, str]) -> dict[str, torch.Tensor]:
    """Tensors without memory that have the shapes and dtypes of the carried ones."""
    blanks = {}
    for key, text in description.items():
        if key.startswith(SHAPE) and (form := SPEC_PATTERN.fullmatch(text)):
            name = key.removeprefix(SHAPE)
            try:
                dtype = vars(torch)[form["dtype"]]
                blanks[name] = torch.empty(parse_json(form["shape"]), dtype=dtype, device="meta")
            except KeyError, TypeError, RuntimeError:
                raise ValueError(f"{name} is {text}, which this torch cannot hold") from None
    return blanks
