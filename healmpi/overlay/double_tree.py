"""Double binary trees: two spanning trees, in which the inner nodes of one are leaves of the other.

Source: Vogels et al. 2021, who send half of a model along each tree. The first tree has node 0 as
its root, and the children of node i are 2 i + 1 and 2 i + 2. The second is its mirror image, with
the last node as its root. A node has at most four links.
"""

from collections.abc import Sequence
from typing import ClassVar

from healmpi.node import PEERS, TREES, Overlay
from healmpi.overlay.static import Graph, Static
from healmpi.overlay.topology import Start


class TreeNode(Static):
    """One node. trees: its neighbours in each tree."""

    __slots__ = ("_trees",)

    def __init__(self, node: int, links: Sequence[int], trees: Sequence[Sequence[int]]):
        super().__init__(node, links)
        self._trees = trees

    def trees(self) -> Sequence[Sequence[int]]:
        return self._trees


class DoubleTree(Graph):
    """Two binary trees; the inner nodes of one are leaves of the other."""

    name: ClassVar[str] = "double-tree"
    serves: ClassVar[frozenset[str]] = frozenset((PEERS, TREES))

    def links(self, node: int) -> tuple[int, ...]:
        first, second = self._trees(node)
        return tuple(sorted({*first, *second}))

    def overlay(self, start: Start) -> Overlay:
        return TreeNode(start.node, self.links(start.node), self._trees(start.node))

    def _trees(self, node: int) -> tuple[list[int], list[int]]:
        last = self.nodes - 1
        mirrored = [last - peer for peer in reversed(self._near(last - node))]
        return self._near(node), mirrored

    def _near(self, node: int) -> list[int]:
        """Return the parent and the children in the first tree."""
        parent = (node - 1) // 2
        children = (2 * node + 1, 2 * node + 2)
        return [peer for peer in (parent, *children) if 0 <= peer < self.nodes]
