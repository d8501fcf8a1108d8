"""Finds the connected components of a graph, here called its *pieces*."""

from collections.abc import Mapping, Sequence
from itertools import chain

import numpy as np


def links_of(views: Mapping[int, Sequence[int]]) -> np.ndarray:
    """Return a link from each node to each id of its view: int32 [2, links]."""
    sizes = [len(view) for view in views.values()]
    sources = np.repeat(np.fromiter(views, np.int32), sizes)
    return np.stack((sources, np.fromiter(chain.from_iterable(views.values()), np.int32)))


def pieces_of(nodes: int, links: np.ndarray) -> np.ndarray:
    """Return for each node the smallest id in its piece: int32 [nodes].

    links: int [2, any]. A link joins its ends, whatever its direction.
    """
    piece = np.arange(nodes, dtype=np.int32)
    while links.size:  # each turn joins at least two pieces
        np.minimum.at(piece, links.max(axis=0), links.min(axis=0))
        while (piece[piece] != piece).any():
            piece = piece[piece]
        links = piece[links]
        links = links[:, links[0] != links[1]]
    return piece
