"""The Base-(k+1) graph: the exact mean of any number of nodes n, with at most k peers at a time.

Source: Takezawa et al. 2023 (arXiv 2305.11420). The sequence has at most 2 log_(k+1) n + 2 graphs,
whose links have weights and work in both directions. It is built from the publication's
hyper-hypercube (`_Cube`) and its simple Base-(k+1) graph (`_Blocks`). `base` is k + 1.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import ClassVar

from healmpi.overlay.periodic import Periodic
from healmpi.overlay.static import degree_option
from healmpi.settings import Section

Row = dict[int, int]
"""The weights of a node's average, by id. The node itself is one of them."""


def _moved(row: Row, first: int, stride: int = 1) -> Row:
    """Return the row of a smaller graph whose nodes are first, first + stride and so on."""
    return {first + place * stride: weight for place, weight in row.items()}


class _Cube:
    """The nodes are the points of a grid, and average along one of its axes in each step.

    size: the largest divisor of `nodes` that is a product of axes with at most `base` points
    """

    def __init__(self, nodes: int, base: int):
        self._axes: list[int] = []
        for axis in range(min(base, nodes), 1, -1):
            while nodes % axis == 0:
                self._axes.insert(0, axis)
                nodes //= axis
        self.size = math.prod(self._axes)
        self.steps = len(self._axes)

    def row(self, node: int, step: int) -> Row:
        """After the last step the sequence repeats."""
        if not self.steps:
            return {node: 1}
        step %= self.steps
        stride = math.prod(self._axes[:step])
        axis = self._axes[step]
        first = node - node // stride % axis * stride
        return {first + point * stride: 1 for point in range(axis)}


class _Blocks:
    """A block of nodes for each digit of their number in base k + 1, the largest first.

    A digit a at base^p is a block of a parts with base^p nodes. First each block averages within
    itself. Then one block after the other trades with all later nodes, so that each of its parts
    has the mean of all nodes as its own mean. After that its parts average within themselves.
    """

    def __init__(self, nodes: int, base: int):
        self._nodes = nodes
        self._base = base
        self._blocks: list[tuple[int, _Cube, _Cube]] = []  # first node, the block, one part
        first = 0
        power = base ** nodes.bit_length()
        while first < nodes:
            if size := (nodes - first) // power * power:
                self._blocks.append((first, _Cube(size, base), _Cube(power, base)))
            first += size
            power //= base
        _, whole, part = self._blocks[0]
        self._within = whole.steps
        self.steps = whole.steps + (1 + part.steps if len(self._blocks) > 1 else 0)

    def row(self, node: int, step: int) -> Row:
        own = sum(first <= node for first, _, _ in self._blocks) - 1
        first, whole, part = self._blocks[own]
        turn = step - self._within
        last = len(self._blocks) - 1
        if 0 <= turn <= min(own, last - 1):
            return self._trade(node, turn)
        if turn < 0 or part.size == 1:
            return _moved(whole.row(node - first, step), first)
        place = (node - first) % part.size
        return _moved(part.row(place, turn - min(own + 1, last)), node - place)

    def _trade(self, node: int, turn: int) -> Row:
        """Link the i-th node after block `turn` to the i-th node of each part of that block."""
        first, whole, part = self._blocks[turn]
        end = first + whole.size
        total = self._nodes - first
        if node >= end:
            peers = range(first + node - end, end, part.size)
            return {**dict.fromkeys(peers, part.size), node: total - whole.size}
        number, place = divmod(node - first, part.size)
        later = self._nodes - end
        if place < later:
            return {node: total - part.size, end + place: part.size}
        # The others would be idle. They average in groups, which only matters while nodes train.
        idle = part.size - later
        start = (number * idle + place - later) // self._base * self._base
        group = range(start, min(start + self._base, whole.size // part.size * idle))
        return {first + index // idle * part.size + later + index % idle: 1 for index in group}


@dataclass(frozen=True, slots=True)
class BaseKSettings(Section):
    """Options of the Base-(k+1) graph."""

    title: ClassVar[str] = "topology"
    degree: int = degree_option()


class BaseK(Periodic):
    """The Base-(k+1) graph: at most k neighbours, and the exact mean after a few cycles.

    Groups of consecutive nodes average as `_Blocks`, then the groups as a `_Cube`. If it takes
    fewer steps, all nodes are one group.
    """

    name: ClassVar[str] = "base-k"
    Settings: ClassVar[type[Section]] = BaseKSettings

    @classmethod
    def resolve(cls, settings: BaseKSettings, nodes: int) -> BaseKSettings:
        if settings.degree >= nodes:
            raise settings.refusal("degree", f"expected less than run.nodes ({nodes})")
        return replace(settings, degree=settings.degree or 1)

    def __init__(self, settings: BaseKSettings, nodes: int, seed: int):
        super().__init__(settings, nodes, seed)
        self.view_size = settings.degree
        base = settings.degree + 1
        self._groups = min(
            (_Cube(nodes, base), _Cube(1, base)),
            key=lambda groups: _Blocks(nodes // groups.size, base).steps + groups.steps,
        )
        self._group = _Blocks(nodes // self._groups.size, base)
        self.period = self._group.steps + self._groups.steps

    def links(self, node: int, step: int) -> tuple[int, ...]:
        return tuple(sorted(self.weights(node, step).keys() - {node}))

    def weights(self, node: int, step: int) -> Mapping[int, int]:
        size = self.nodes // self._groups.size
        group, place = divmod(node, size)
        if step < self._group.steps:
            return _moved(self._group.row(place, step), node - place)
        return _moved(self._groups.row(group, step - self._group.steps), place, size)
