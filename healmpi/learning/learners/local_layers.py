"""Layers that stay on their node: FedPer (Arivazhagan et al. 2019) and FedBN (Li et al. 2021).

A learner around any other. Nodes get only the shared values, so no rule can send the others.

A training may be computed long before it ends, or never reach its node, and when it is computed
depends on the ranks. So its local values count only once the node has received its shared ones.

`network.model_mb` remains the size of the whole model, local layers included.

Local values survive checkpoints, and a node's restart from its state. Newcomers, and hubs that never
train, have the initial ones. Such a hub has no model that anybody would use, so it is not scored.
"""

import functools
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from healmpi.learning.learners.learner import (
    GradientAt,
    Learner,
    StepGradient,
    TrainingSteps,
    TrainJob,
    TrainResult,
)
from healmpi.learning.local_names import local_names
from healmpi.settings import UsageError


class LocalLayers:
    """A Learner whose `size`, `buffers`, `places`, jobs and results have only the shared values.

    Whatever is not defined here is that of the inner learner, so evaluations take whole models. It
    is no subclass, since the methods of the base class would hide those of the inner learner.

    - inner: trains and evaluates whole models
    - patterns: `model.local`. Raises UsageError if they do not fit the network
    """

    def __init__(self, inner: Learner, patterns: Sequence[str]):
        self._inner: Any = inner
        local = set(local_names(patterns, inner.places))
        self._is_shared, self.size = np.zeros(inner.size, bool), 0
        self.places: dict[str, tuple[int, int, tuple[int, ...]]] = {}
        for name, (start, stop, shape) in inner.places.items():
            if name not in local:
                self._is_shared[start:stop] = True
                self.places[name] = self.size, self.size + stop - start, shape
                self.size += stop - start
        self._is_local = ~self._is_shared
        self.buffers = int(self._is_shared[inner.size - inner.buffers :].sum())
        if self.buffers == self.size:
            allowed = "expected patterns that leave a trained parameter to share"
            raise UsageError("model.local", list(patterns), allowed)
        # Local values by node: those that it holds, and those of a result that it waits for.
        self._held: dict[int, np.ndarray] = {}
        self._coming: dict[int, np.ndarray] = {}
        self._first: tuple[np.ndarray, np.ndarray] | None = None  # an initial model, and its part

    def __getattr__(self, name: str) -> Any:
        if name == "_inner":  # while a copy is made
            raise AttributeError(name)
        return getattr(self._inner, name)

    # Models.

    def whole(self, node: int, model: np.ndarray) -> np.ndarray:
        if node not in self._held:
            return self._joined(model, self._inner.initial(node)[self._is_local])
        return self._joined(model, self._held[node])

    def with_shared(self, whole: np.ndarray, model: np.ndarray) -> np.ndarray:
        return self._joined(model, whole[self._is_local])

    def lacks_local_values(self, node: int) -> bool:
        return node not in self._held

    def initial(self, node: int) -> np.ndarray:
        model = self._inner.initial(node)
        # Nodes with a common model share one array, as they do without local layers.
        if self._first is None or self._first[0] is not model:
            self._first = model, self._shared(model)
        return self._first[1]

    def newcomer(self, node: int, incarnation: int) -> np.ndarray:
        return self._shared(self._inner.newcomer(node, incarnation))

    def begin_at_random(self, node: int, incarnation: int) -> np.ndarray:
        model = self._inner.newcomer(node, incarnation)
        self._held[node] = model[self._is_local]
        return self._shared(model)

    def _shared(self, whole: np.ndarray) -> np.ndarray:
        found: np.ndarray = whole[self._is_shared]
        found.flags.writeable = False
        return found

    def _joined(self, shared: np.ndarray, local: np.ndarray | float) -> np.ndarray:
        found = np.empty(len(self._is_shared), np.float32)
        found[self._is_shared], found[self._is_local] = shared[: self.size], local
        found.flags.writeable = False
        return found

    # Training.

    def train(self, jobs: Sequence[TrainJob]) -> list[TrainResult]:
        return [*map(self._divided, self._inner.train([*map(self._whole_job, jobs)]))]

    def in_steps(self, jobs: Sequence[TrainJob]) -> TrainingSteps:
        results = yield from self._inner.in_steps([*map(self._whole_job, jobs)])
        return [*map(self._divided, results)]

    def pack_job(self, job: TrainJob) -> Any:
        """See SerialLearner. The rank that helps keeps nothing, and its nodes see nothing."""
        return self._inner.pack_job(self._whole_job(job))

    def unpack_result(self, packed: Any) -> TrainResult:
        """See SerialLearner."""
        return self._divided(self._inner.unpack_result(packed))

    def received(self, node: int) -> None:
        self._held[node] = self._coming.pop(node)

    def _whole_job(self, job: TrainJob) -> TrainJob:
        correction = None if job.correction is None else self._joined(job.correction, 0.0)
        job = job._replace(model=self.whole(job.node, job.model), correction=correction)
        if job.step_gradient is None:
            return job
        return job._replace(step_gradient=functools.partial(self._whole_step, job.step_gradient))

    def _whole_step(
        self, step_gradient: StepGradient, whole: np.ndarray, gradient_at: GradientAt
    ) -> np.ndarray:
        """The rule sees only shared values. Local ones get the last gradient that it asks for."""
        last = np.zeros_like(whole)

        def shared_gradient_at(shared: np.ndarray) -> np.ndarray:
            last[:] = gradient_at(self._joined(shared, whole[self._is_local]))
            return last[self._is_shared]

        gradient = step_gradient(self._shared(whole), shared_gradient_at)
        return self._joined(gradient, last[self._is_local])

    def _divided(self, result: TrainResult) -> TrainResult:
        self._coming[result.node] = result.model[self._is_local]
        return result._replace(model=self._shared(result.model))

    # State.

    def state(self) -> dict[int, Any]:
        """For each node: its state in the inner learner, and its held and coming local values."""
        tables = self._inner.state(), self._held, self._coming
        nodes = sorted({node for table in tables for node in table})
        return {node: tuple(table.get(node) for table in tables) for node in nodes}

    def restore(self, states: Mapping[int, Any]) -> None:
        inner, self._held, self._coming = (
            {node: one[place] for node, one in states.items() if one[place] is not None}
            for place in range(3)
        )
        self._inner.restore(inner)

    def node_state(self, node: int) -> Any:
        return self._inner.node_state(node), self._held.get(node), self._coming.get(node)

    def restore_node(self, node: int, state: Any) -> None:
        self.forget(node)
        inner, *values = state or (None, None, None)
        self._inner.restore_node(node, inner)
        for table, one in zip((self._held, self._coming), values, strict=True):
            if one is not None:
                table[node] = one

    def forget(self, node: int) -> None:
        self._inner.forget(node)
        self._held.pop(node, None)
        self._coming.pop(node, None)
