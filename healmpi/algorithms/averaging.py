"""The base class of averaging rules, and the sum in a fixed order that they use.

Floating-point addition is not associative, so the order is part of the result: vectors are added
one by one in the given order, which is that of node ids. The shipped rules are in `averages/`; a
custom one is set by `rule.average = "module:Name"`.
"""

import copy
import math
import weakref
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar

import numpy as np

from healmpi.settings import Misuse, NoSettings, Section
from healmpi.state import Configured

CACHED_VALUES = 2**15
"""So many differences stay in the processor's cache."""


MOST_AT_ONCE = 2**20
"""Longer vectors do not fit into the cache, so each pass over them counts."""

_FINITE = weakref.WeakValueDictionary[int, np.ndarray]()
"""Long vectors that are known to be finite, by their id."""


def note_finite(vector: np.ndarray) -> None:
    """Spare `is_finite` its pass over a long vector that is finite, and will never change."""
    _FINITE[id(vector)] = vector


def is_noted_finite(vector: np.ndarray) -> bool:
    """Whether a vector is long, and `note_finite` was called for it."""
    return len(vector) > MOST_AT_ONCE and id(vector) in _FINITE


def is_finite(vector: np.ndarray) -> bool:
    """Whether float32 [size] has no NaN or infinity."""
    if is_noted_finite(vector):
        return True
    # This is one pass without a temporary array. Squares of large numbers can overflow, so if the
    # dot product is not finite, each element is checked.
    return math.isfinite(vector.dot(vector)) or bool(np.isfinite(vector).all())


def squared_norm(vector: np.ndarray) -> float:
    """The sum of the squares of float32 [size], also if it overflows in float32."""
    quick = float(np.vdot(vector, vector))
    return quick if math.isfinite(quick) else float(np.square(vector, dtype=np.float64).sum())


def squared_distance(first: np.ndarray, second: np.ndarray) -> float:
    """The squared Euclidean distance, computed in blocks so that no vector is copied."""
    if first is second:
        return 0.0
    blocks = (slice(start, start + CACHED_VALUES) for start in range(0, len(first), CACHED_VALUES))
    with np.errstate(over="ignore", invalid="ignore"):
        return sum(squared_norm(first[block] - second[block]) for block in blocks)


def with_buffers(model: np.ndarray, buffers: np.ndarray) -> np.ndarray:
    """Return a read-only model whose last values are these buffers: float32 [size].

    A step that adds differences of models could make a variance negative. So rules take buffers
    from a trained model, or from a mean of such models.
    """
    if not len(buffers):
        return model
    found = np.concatenate((model[: -len(buffers)], buffers))
    found.flags.writeable = False
    return found


def mean_of_buffers(buffers: Sequence[np.ndarray], shares: Sequence[float]) -> np.ndarray:
    """Return the weighted mean of float32 vectors. It is exact where they are equal."""
    total = np.zeros(len(buffers[0]))
    for one, share in zip(buffers, shares, strict=True):
        total += share * one.astype(np.float64)
    return (total / sum(shares)).astype(np.float32)


BLOCK = 1024
"""Number of floats that are added up as one block, however the vector is sliced."""

Gather = Callable[[np.ndarray], np.ndarray]
"""Maps the sums of this rank's blocks to those of all blocks, in order: float64 [any, blocks]."""


def in_blocks(row: np.ndarray) -> np.ndarray:
    """Return the sum of each BLOCK of elements: float64 [blocks]. row: float64 [floats].

    The last block is padded with zeros.
    """
    whole = len(row) // BLOCK * BLOCK
    rest = np.zeros(BLOCK)
    rest[: len(row) - whole] = row[whole:]
    return np.concatenate(
        [row[:whole].reshape(-1, BLOCK).sum(axis=1), rest[None][: len(row) > whole].sum(axis=1)]
    )


@dataclass(slots=True)
class Counts:
    """Counts of problems during averaging, for each node.

    - refused: rejected models
    - short: averages of too few models to tolerate the expected number of Byzantine ones
    """

    refused: Counter[int] = field(default_factory=Counter)
    short: Counter[int] = field(default_factory=Counter)


class Average(Configured):
    """An averaging rule. It has no state between calls.

    - name: name of a shipped rule
    - Settings: its options
    - elementwise: each element of the result depends only on the same element of the vectors. Hubs
      then average slices of the vectors.
    - measures: the rule is elementwise except for sums over all elements, which `total` returns.
      Hubs then average slices, too. If both are False, hubs exchange whole vectors.
    - centred: it starts from the local model of the node that averages. `around` is then called
      instead of `average`. A learning rule supports this with `centres = True` and
      `self.average(models, own=self.model)`.
    - propagates_nan: the result has NaN or infinity if any vector does, so the vectors are checked
      only if the result is not finite.
    """

    name: ClassVar[str] = ""
    Settings: ClassVar[type[Section]] = NoSettings
    elementwise: ClassVar[bool] = True
    measures: ClassVar[bool] = False
    centred: ClassVar[bool] = False
    propagates_nan: ClassVar[bool] = False

    _hubs: Average | None = None
    _clients: Average | None = None
    _node: int = 0
    _counts: Counts | None = None
    _gather: Gather | None = None
    _out: np.ndarray | None = None

    def __init__(self, settings: Any = None):
        self.settings = settings

    @property
    def among_hubs(self) -> Average:
        """The rule with which hubs average among themselves."""
        return self._hubs or self

    @property
    def at_clients(self) -> Average:
        """The rule with which a client averages the answers of several hubs."""
        return self._clients or self

    def elsewhere(self, hubs: Average | None, clients: Average | None) -> Average:
        """Return a copy that uses other rules among hubs and at clients. None: this rule."""
        found = copy.copy(self)
        found._hubs, found._clients = hubs, clients
        return found

    def in_slices(self, gather: Gather) -> Average:
        """Return a copy for a rank that has only a slice of each vector.

        The ranks that have the other slices must average at the same time.
        """
        found = copy.copy(self)
        found._gather = gather
        return found

    def into(self, out: np.ndarray) -> Average:
        """Return a copy that may write its result into this array, instead of a new one."""
        found = copy.copy(self)
        found._out = out
        return found

    def total(self, rows: Iterable[np.ndarray]) -> np.ndarray:
        """Return the sum of each row over all elements of the vectors: float64 [rows].

        rows: float64 [floats], for this rank's slice. The bits do not depend on the
        number of ranks.
        """
        return self.total_of(np.stack([in_blocks(row) for row in rows]))

    def total_of(self, parts: np.ndarray) -> np.ndarray:
        """Like `total`, for rows already summed by block. parts: float64 [rows, blocks]."""
        return (parts if self._gather is None else self._gather(parts)).sum(axis=1)

    def at(self, node: int, counts: Counts) -> Average:
        """Return a copy of this rule for one node.

        The copy adds rejected models, and averages of too few models, to `counts`.
        """
        found = self.elsewhere(
            self._hubs and self._hubs.at(node, counts),
            self._clients and self._clients.at(node, counts),
        )
        found._node, found._counts = node, counts
        return found

    def __call__(
        self,
        vectors: Sequence[np.ndarray],
        weights: Sequence[int] | None = None,
        own: np.ndarray | None = None,
    ) -> np.ndarray | None:
        """Return the average of float32 vectors [size] as a new read-only array, or None.

        None means that all weights are 0. Vectors with weight 0 are ignored, and those with
        NaN or infinity are rejected. If all are rejected, the result is `own`, or the first vector
        if `own` is None.

        - weights: integers >= 0, one for each vector; by default all 1
        - own: the model of the node that averages, if it is one of the vectors
        """
        if self.propagates_nan and vectors and (weights is None or 0 not in weights):
            # The fast path for nearly all calls.
            result = self._made(vectors, [1] * len(vectors) if weights is None else weights, own)
            if is_finite(result):
                return result
        found = self.sift(vectors, weights, own)[0]
        if found is None and vectors and (weights is None or any(weights)):
            return vectors[0] if own is None else own
        return found

    def sift(
        self,
        vectors: Sequence[np.ndarray],
        weights: Sequence[int] | None = None,
        own: np.ndarray | None = None,
    ) -> tuple[np.ndarray | None, Sequence[int]]:
        """Return the average and the indices of the vectors in it. None: no vector is left."""
        places: Sequence[int] = range(len(vectors))
        if weights is None:
            weights = [1] * len(vectors)
        elif 0 in weights:
            places = [place for place in places if weights[place]]
        if self.propagates_nan and len(places) == len(vectors) > 0:
            result = self._made(vectors, weights, own)
            if is_finite(result):
                return result, places
        sound = [place for place in places if is_finite(vectors[place])]
        self.note(len(places) - len(sound), len(sound))
        if not sound:
            return None, sound
        return self._made(
            [vectors[place] for place in sound], [weights[place] for place in sound], own
        ), sound

    def _made(
        self, vectors: Sequence[np.ndarray], weights: Sequence[int], own: np.ndarray | None
    ) -> np.ndarray:
        """Average at least one vector, and check the result."""
        result = (
            self.around(self._centre(vectors, own), vectors, weights)
            if self.centred
            else self.average(vectors, weights)
        )
        one = vectors[0]
        if not (
            isinstance(result, np.ndarray)
            and result.dtype == one.dtype
            and result.shape == one.shape
            and result.flags.c_contiguous
        ):
            found = (
                f"{result.dtype} {list(result.shape)}"
                if isinstance(result, np.ndarray)
                else type(result).__name__
            )
            what = f"{type(self).__name__}.{'around' if self.centred else 'average'}"
            raise Misuse(
                f"{what} returned {found}; expected a contiguous {one.dtype} {list(one.shape)} "
                "array like its inputs"
            )
        # Read-only, because it is passed by reference within a process.
        result.setflags(write=False)
        return result

    def _centre(self, vectors: Sequence[np.ndarray], own: np.ndarray | None) -> np.ndarray:
        """Return `own`, or the median of all vectors if `own` has NaN or infinity."""
        if own is None:
            raise Misuse(
                f"{type(self).__name__} needs the node's own model, so the learning rule must "
                "call self.average(models, own=model)"
            )
        return own if is_finite(own) else np.median(np.stack(vectors), axis=0).astype(np.float32)

    def takes(self, vector: Any) -> bool:
        """Whether a single model can be used. It is rejected if it has NaN or infinity."""
        sound = is_finite(vector)
        if not sound:
            self.note(1, 0)
        return sound

    def note(self, refused: int, averaged: int) -> None:
        """Count an average of this node: `refused` models were rejected, `averaged` were used."""
        if self._counts is None:
            return
        if refused:
            self._counts.refused[self._node] += refused
        if averaged and self.falls_short(averaged):
            self._counts.short[self._node] += 1

    def expected_byzantine(self, count: int) -> int:
        """Return how many of `count` models may be Byzantine, according to the options."""
        return 0

    def max_byzantine(self, count: int) -> int:
        """Return how many Byzantine models among `count` the rule tolerates."""
        return 0

    def falls_short(self, count: int) -> bool:
        """Whether more models may be Byzantine than the rule tolerates."""
        return self.expected_byzantine(count) > max(0, self.max_byzantine(count))

    def average(self, vectors: Sequence[np.ndarray], weights: Sequence[int]) -> np.ndarray:
        """Return the average of vectors with positive weights: float32 [size], a new array.

        To be implemented by rules that are not `centred`.
        """
        raise NotImplementedError

    def around(
        self, own: np.ndarray, vectors: Sequence[np.ndarray], weights: Sequence[int]
    ) -> np.ndarray:
        """Return the average, starting from the node's own model: float32 [size], a new array.

        To be implemented by `centred` rules. own: float32 [size]; if it counts, it is also one
        of the vectors.
        """
        raise NotImplementedError

    def combine(self, vectors: Sequence[np.ndarray], shares: Sequence[float]) -> np.ndarray:
        """Return the sum of shares times vectors, float32 [size], in order, as a read-only array.

        For algorithms that move a model towards others instead of averaging them.
        """
        result = vectors[0] * np.float32(shares[0])
        for vector, share in zip(vectors[1:], shares[1:], strict=True):
            result += vector * np.float32(share)
        result.flags.writeable = False
        return result

    def serial(self, vectors: Sequence[np.ndarray], weights: Sequence[int]) -> np.ndarray | None:
        """Recompute an average for the audit, which requires identical bits.

        Rules can use different code for it. Nothing is counted.
        """
        return self(vectors, weights)

    def recomputed(
        self, vectors: Sequence[np.ndarray], weights: Sequence[int], own: np.ndarray | None
    ) -> np.ndarray | None:
        """Recompute an average like `serial`, but for any rule, `centred` or not."""
        if own is not None and not any(
            weight and is_finite(vector) for vector, weight in zip(vectors, weights, strict=True)
        ):
            return own
        return self(vectors, weights, own) if self.centred else self.serial(vectors, weights)


def sum_in_order(
    vectors: Sequence[np.ndarray], weights: Sequence[int], out: np.ndarray | None = None
) -> np.ndarray:
    """Return the weighted sum of one or more float32 vectors, added in the given order.

    out: where to write it; None: into a new array
    """
    if len(vectors) > 1 and weights[0] == weights[1] == 1:
        # The same sum with one fewer pass over memory.
        result, rest = np.add(vectors[0], vectors[1], out=out), 2
    else:
        result, rest = np.multiply(vectors[0], np.float32(weights[0]), out=out), 1
    for vector, weight in zip(vectors[rest:], weights[rest:], strict=True):
        result += vector if weight == 1 else vector * np.float32(weight)
    return result
