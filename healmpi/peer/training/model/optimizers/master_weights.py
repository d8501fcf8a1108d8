"""Finds master weights: the copy of a parameter that a loop trains, and rounds into the model.

A master is a tensor of the parameter's size, or a stretch of a flat buffer for many parameters.
"""

import gc
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import torch
from torch import nn

from healmpi.peer.training.model.vector import blocks
from healmpi.peer.training.model.vector.tensor_kinds import is_ordinary

PROBED_VALUES = 32
"""So many values narrow down the places in a flat buffer before any is compared in full."""

MOST_PLACES = 8
"""No more places in one flat buffer are compared in full."""


@dataclass(frozen=True, slots=True, eq=False)
class Place:
    """Where the values of a parameter of this shape are in `owner`."""

    owner: torch.Tensor
    start: int
    shape: torch.Size

    def within(self, tensor: torch.Tensor) -> torch.Tensor:
        """A view of this place in the owner, or in another tensor of the owner's size."""
        if tensor.shape == self.shape:
            return tensor.detach()
        return tensor.detach().view(-1)[self.start :][: self.shape.numel()].view(self.shape)

    @property
    def values(self) -> torch.Tensor:
        return self.within(self.owner)


class MasterSearch:
    """Looks for the masters of parameters among some tensors. Ask in the order of the model.

    claimed: places that are known to be masters of other parameters
    """

    def __init__(self, candidates: Iterable[torch.Tensor], claimed: Iterable[Place]):
        self._candidates = [*candidates]
        self._claimed = {(id(place.owner), place.start) for place in claimed}
        self._last_places: dict[int, Place] = {}  # by the id of a flat buffer

    def has_room_for(self, parameter: torch.Tensor) -> bool:
        """Whether any candidate could hold a copy of the parameter, whatever its values are."""
        return any(
            candidate.shape == parameter.shape
            or (candidate.dim() == 1 and candidate.numel() >= parameter.numel())
            for candidate in self._candidates
        )

    def places_of(self, parameter: torch.Tensor) -> list[Place]:
        """The places whose values round to exactly those of the parameter. Views count once."""
        wanted = parameter.detach()
        places = self._matching(wanted, self._next_places(wanted))
        if not places:
            everywhere = (
                Place(candidate, start, wanted.shape)
                for candidate in self._candidates
                for start in _starts(wanted, candidate.detach())
            )
            places = self._matching(wanted, everywhere)
        if len(places) == 1 and places[0].owner.shape != wanted.shape:
            self._last_places[id(places[0].owner)] = places[0]
        return places

    def _next_places(self, wanted: torch.Tensor) -> Iterator[Place]:
        """The places right after the last matches, which save scanning a whole flat buffer."""
        if wanted.min() == wanted.max():  # many layers may have such values
            return
        for last in self._last_places.values():
            start = last.start + last.shape.numel()
            if start + wanted.numel() <= last.owner.numel():
                yield Place(last.owner, start, wanted.shape)

    def _matching(self, wanted: torch.Tensor, places: Iterable[Place]) -> list[Place]:
        free = (place for place in places if (id(place.owner), place.start) not in self._claimed)
        matching = (place for place in free if torch.equal(place.values.to(wanted), wanted))
        return [*{place.values.data_ptr(): place for place in matching}.values()]


def _starts(wanted: torch.Tensor, candidate: torch.Tensor) -> list[int]:
    """Where in the candidate the wanted values may begin."""
    spare = candidate.numel() - wanted.numel()
    if candidate.shape == wanted.shape:
        return [0]
    if candidate.dim() != 1 or spare < 0 or not candidate.is_contiguous():
        return []
    values = wanted.reshape(-1).to(candidate.device)
    rarest = int(values.abs().argmax())
    starts: list[int] = []
    # In pieces, since the candidate may be as large as the model.
    for first in range(0, spare + 1, blocks.MOST_VALUES):
        stop = min(first + blocks.MOST_VALUES, spare + 1)
        rounded = candidate[rarest + first : rarest + stop].to(values.dtype)
        matches = (rounded == values[rarest]).nonzero().view(-1) + first
        starts += _probed(matches, values, candidate)
    return starts[:MOST_PLACES]


def _probed(starts: torch.Tensor, values: torch.Tensor, candidate: torch.Tensor) -> list[int]:
    """The first of these starts at which the candidate has a sample of the values."""
    for index in range(0, len(values), max(1, len(values) // PROBED_VALUES)):
        if len(starts):
            starts = starts[candidate[starts + index].to(values.dtype) == values[index]]
    return starts[:MOST_PLACES].tolist()


def memory_of(tensor: torch.Tensor) -> int:
    """A number that a tensor shares with its views."""
    return tensor.untyped_storage().data_ptr() if torch._C._has_storage(tensor) else id(tensor)


def living_tensors(most_values: int) -> Iterator[torch.Tensor]:
    """The ordinary tensors of this process. It takes some hundredths of a second."""
    # An object refers to its class. A list of all objects, from gc.get_objects, would hold tuples
    # that other threads are still filling, and make these threads raise.
    for value in gc.get_referrers(torch.Tensor, nn.Parameter):
        if is_ordinary(value) and value.numel() <= most_values:
            yield value
