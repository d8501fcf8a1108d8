"""What nodes and learners exchange: jobs, results, and the base class of learners.

This module does not import torch, which takes seconds.
"""

from __future__ import annotations

import copy
import functools
import math
from collections.abc import Callable, Generator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple

import numpy as np

from healmpi import streams
from healmpi.datasets import lazy_rows
from healmpi.datasets.data import Dataset
from healmpi.datasets.lazy_rows import LazyRows
from healmpi.datasets.targets import IGNORED
from healmpi.learning import share
from healmpi.learning.learners.options import CONTIGUOUS, LearnerSettings
from healmpi.learning.local_names import local_names
from healmpi.learning.poisoning import backdoor_test_set, poisoned_rows
from healmpi.learning.privacy.accounting import Spending, noise_for_all, sampling_rate
from healmpi.learning.privacy.options import NODE, NONE, SAMPLE, PrivacySettings
from healmpi.learning.privacy.updates import PrivateUpdates
from healmpi.learning.task import OWN, Score, Task
from healmpi.plugins import global_generators

if TYPE_CHECKING:
    from healmpi.learning.model import Model

EVALUATION_BATCH = 1000
"""Largest number of test samples that are evaluated at a time."""

MOST_OUTPUTS = 2**25
"""Largest number of outputs that are evaluated at a time, 128 MB.

A language model has one output for each token of its vocabulary, at each position.
"""

MOST_LAZY_INPUTS = 2**24
"""Largest number of values of lazy test samples that are read at a time, 64 MB."""

MOST_HELD_BYTES = 2**26
"""If a rank's share of mapped samples is no larger as tensors, it is read once and kept."""

GradientAt = Callable[[np.ndarray], np.ndarray]
"""Returns the gradient of a step's batch at a model. Both are float32 [size]."""

StepGradient = Callable[[np.ndarray, GradientAt], np.ndarray]
"""The method of a rule that returns the gradient of a step, given the model before it."""


class Assignment(NamedTuple):
    """What the nodes of a rank learn.

    - seed: seed of the run
    - initial: 'common' or 'independent', as model.initial
    - shards: for each hosted node, indices of its training samples, int64, not empty
    - sizes: number of samples of every node of the run, so that all ranks report the same errors
    - cycles: number of cycles of the run, for schedules of the learning rate
    - privacy: the section `privacy`
    - local: the patterns of `model.local`
    """

    settings: LearnerSettings
    seed: int
    initial: str
    model: Model
    dataset: Dataset
    shards: Mapping[int, np.ndarray]
    sizes: Mapping[int, int]
    task: Task
    cycles: int
    privacy: PrivacySettings = PrivacySettings()
    local: Sequence[str] = ()


class TrainJob(NamedTuple):
    """The training of a node in one cycle.

    - node, incarnation: id of the node, and how often it was replaced
    - model: float32 [size], the model to start from; it is not modified
    - correction: float32 [size], added to each gradient; None: no correction
    - poison: how the samples are altered (learning/poisoning.py); '': not at all
    - step_gradient: computes the gradient of each step (rule_steps.py); only for the serial learner
    """

    node: int
    incarnation: int
    cycle: int
    model: np.ndarray
    correction: np.ndarray | None = None
    poison: str = ""
    step_gradient: StepGradient | None = None


class TrainResult(NamedTuple):
    """The result of a TrainJob.

    - model: float32 [size], new and read-only
    - loss: mean of the batch losses, each before its step, and weighted by its number of targets if
      some positions have none; can be NaN or infinity
    - samples: number of samples in all steps, with repetitions
    - seconds: wall-clock time
    - steps: number of steps
    """

    node: int
    model: np.ndarray
    loss: float
    samples: int
    seconds: float
    steps: int = 0


class Evaluation(NamedTuple):
    """The result of a model on the test set.

    - accuracy: share of correct samples; NaN if the task has other scores
    - loss: mean loss of a sample; for classification the cross entropy in nats
    - hits: int64 [classes], number of correct samples of each class
    - scores: the values of `Task.scores`, in that order; empty for classification
    """

    accuracy: float
    loss: float
    hits: np.ndarray
    scores: tuple[float, ...] = ()

    @property
    def main(self) -> float:
        """The value of the main score."""
        return self.scores[0] if self.scores else self.accuracy


Sums = dict[str, Any]
"""Sums over test samples, by name, in float64 or int64.

Classification has `loss`, and `hits` by class. Other tasks have `loss` and what they measure.
"""

TrainingSteps = Generator[None, None, list[TrainResult]]
"""Training that pauses after each step. At the end it returns the results."""


def run_to_end[Value](steps: Generator[None, None, Value]) -> Value:
    """Run a generator without pauses and return its result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return end.value


class Learner:
    """Trains and evaluates the models of a rank's nodes.

    - dataset, task: the data of the run, and what is learnt
    - size: length of a model vector
    - buffers: number of values at the end of the vector that are buffers, such as BatchNorm's
      running statistics, or parameters that are never trained
    - places: for each name of a parameter or buffer in the vector: start, stop and shape
    - tested: int64 [classes], number of test samples of each class; empty if the task does not
      count hits by class
    - model_hashes: hashes that must be the same on every rank, keyed by their name in error
      messages
    - kind: 'serial', 'batched' or 'vmap'
    - memory_format: that of the images which the network gets, CONTIGUOUS or CHANNELS_LAST
    - remark: a sentence for the user about `kind` or the model's input; '' if there is none
    - own_tests: for each hosted node, indices of the test samples of its owners; None: unknown
    - privacy: the section `privacy`

    The bits of a result may depend on the node, its incarnation and the cycle, but never on the
    rank. Only noise from the operating system is different each time.
    """

    kind: ClassVar[str]
    size: int
    buffers: int = 0
    places: dict[str, tuple[int, int, tuple[int, ...]]]
    model_hashes: Mapping[str, str]
    memory_format: str = CONTIGUOUS
    remark: str = ""
    own_tests: Mapping[int, np.ndarray] | None = None
    _updates: PrivateUpdates | None = None

    def __init__(self, given: Assignment, device: Any):
        """Create the learner of a rank. device: the torch.device that trains."""
        self.dataset, self.task, self._settings = given.dataset, given.task, given.settings
        self._seed, self._cycles, self._device = given.seed, given.cycles, device
        self._shards, self._sizes, self.privacy = dict(given.shards), given.sizes, given.privacy
        self._reads_batches = _reads_batches(self.dataset, sum(map(len, self._shards.values())))
        self.tested = self._class_sizes(self.dataset.test_y)
        if len(self.tested) and (census := self.dataset.census) is not None:
            self.tested = census.classes - census.train_classes.sum(axis=0)
        # The data as the task has seen them; `dataset` may get the form that a network needs.
        self._given_data, self._own_tasks = given.dataset, dict[int, Task | None]()
        # For each node, the incarnation and its optimizer state.
        self._states: dict[int, tuple[int, Any]] = {}

    @property
    def scores(self) -> tuple[Score, ...]:
        """The scores that are recorded; empty for classification, which has `accuracy`.

        These are the scores of the task. If nodes have their own test samples, the main score on
        those samples is added.
        """
        if self.task.is_classification:
            return ()
        own = self.task.scores[0].with_prefix(OWN)
        return (*self.task.scores, *([] if self.own_tests is None else [own]))

    def keep_share(self) -> None:
        """Forget the training samples that no node of this rank has, if they are in memory."""
        if self.dataset.is_lazy or not self._shards:
            return
        rows = np.unique(np.concatenate([*self._shards.values()]))
        if len(rows) == len(self.dataset.train_y):
            return
        for node in self.own_tests or ():
            self._own_task(node)  # a custom task may look at all samples
        is_same = self._given_data is self.dataset
        self.dataset = share.with_only(self.dataset, rows)
        self._given_data = self.dataset if is_same else share.with_only(self._given_data, rows)

    def keep_memory_format(self, stored: str) -> None:
        """Go on in the format with which a run has begun, unless the network fails with it now."""
        if stored == CONTIGUOUS:
            self.memory_format = CONTIGUOUS

    def samples_of(self, node: int) -> int:
        """Number of the node's training samples."""
        return len(self._shards[node])

    def label_counts(self, node: int) -> np.ndarray:
        """Number of the node's training samples of each class: int64 [classes]."""
        return self._class_sizes(lazy_rows.selected(self.dataset.train_y, self._shards[node]))

    def _class_sizes(self, targets: np.ndarray) -> np.ndarray:
        """Number of targets of each class; empty if the task does not count hits by class."""
        return np.zeros(0, np.int64) if self.scores else self.dataset.class_sizes(targets)

    def initial(self, node: int) -> np.ndarray:
        """The initial model of a node: float32 [size], read-only.

        It is the same for all nodes if model.initial is 'common'.
        """
        raise NotImplementedError

    def newcomer(self, node: int, incarnation: int) -> np.ndarray:
        """A random model for this incarnation of the node: float32 [size], read-only."""
        raise NotImplementedError

    def begin_at_random(self, node: int, incarnation: int) -> np.ndarray:
        """Like `newcomer`, for a node that does begin with this model."""
        return self.newcomer(node, incarnation)

    @property
    def whole_size(self) -> int:
        """Length of the vectors of `whole`."""
        return self.size

    def whole(self, node: int, model: np.ndarray) -> np.ndarray:
        """A model with the values that the node now keeps to itself (local_layers.py).

        Evaluations and `completed` take such vectors: float32 [whole_size].
        """
        return model

    def with_shared(self, whole: np.ndarray, model: np.ndarray) -> np.ndarray:
        """A result of `whole`, with the shared values of another model: float32 [whole_size]."""
        return model

    def lacks_local_values(self, node: int) -> bool:
        """Whether the node keeps values to itself, and still has the initial ones."""
        return False

    def completed(self, model: np.ndarray) -> np.ndarray:
        """The model of a node as the network uses it, with exact constant buffers: float32 [size]."""
        return model

    # Training.

    def _state_of(self, job: TrainJob) -> Any:
        """The node's optimizer state; None if there is none, as for a new incarnation."""
        incarnation, state = self._states.get(job.node, (job.incarnation, None))
        return state if incarnation == job.incarnation else None

    def _read_batch(
        self, job: TrainJob, step: int, places: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Read the lazy samples of a step, in their stored form, and their targets.

        - step: index of the step in the job
        - places: int64 [samples], their places among the node's samples
        """
        data, rows = self.dataset, self._shards[job.node][places]
        assert isinstance(data.train_x, LazyRows)
        place = job.node, job.incarnation, job.cycle, step
        x = data.train_x.read(
            rows, streams.whole(self._seed, "transforms", *place) if data.may_vary else 0
        )
        return poisoned_rows(data, x, data.train_y[rows], job.poison, places)

    def train(self, jobs: Sequence[TrainJob]) -> list[TrainResult]:
        """Train the model of each job on its node's samples. Results are in the order of the jobs.

        Raises KeyError if a node is not hosted here.
        """
        raise NotImplementedError

    def in_steps(self, jobs: Sequence[TrainJob]) -> TrainingSteps:
        """Like `train`, with pauses between steps.

        During a pause the caller may do anything that does not use this learner.
        """
        raise NotImplementedError

    def received(self, node: int) -> None:
        """The node gets the result of its last training now."""

    # Privacy.

    @functools.cached_property
    def noise(self) -> float:
        """Standard deviation of the noise, divided by the clipping norm; 0 without privacy.

        All nodes have the same. It is planned for the node that spends most. Raises UsageError.
        """
        if self.privacy.unit == NONE:
            return 0.0
        trainings = self.privacy.trainings or max(1, self._cycles)
        steps_of = self._settings.steps_of_job
        plans = {self._uses(size, steps_of(size)) for size in self._sizes.values() if size}
        return noise_for_all(self.privacy, [(rate, uses * trainings) for rate, uses in plans])

    @property
    def noise_seed(self) -> int | None:
        """The seed of the noise and of private batches; None: they come from the system."""
        has_local_data = self.dataset.census is not None
        return self._seed if self.privacy.is_seeded(has_local_data) else None

    def spending(self, node: int, steps: int) -> Spending:
        """What one training with this many steps costs. The node may be on any rank."""
        return Spending(self.noise, *self._uses(self._sizes[node], steps))

    def _uses(self, samples: int, steps: int) -> tuple[float, int]:
        """Rate and number of the uses of the Gaussian mechanism in one training."""
        if self.privacy.unit == SAMPLE:
            return sampling_rate(samples, self._settings.batch_size), steps
        return 1.0, 1

    def begin_privacy(self, local: Sequence[str]) -> None:
        """Plan the noise. With the node unit, all later results get it. Raises UsageError.

        - local: the patterns of `model.local`
        """
        if self.noise and self.privacy.unit == NODE:
            layout = self.places, self.size - self.buffers, local_names(local, self.places)
            self._updates = PrivateUpdates(self.privacy, self.noise, self.noise_seed, *layout)
            self._updates.refuse_shared(self._statistics())

    def _statistics(self) -> list[str]:
        """The names in `places` that a training changes without the optimizer."""
        return []

    def _released(self, job: TrainJob, trained: np.ndarray) -> np.ndarray:
        """The model of a TrainResult. Every kind of learner passes what it has trained through this."""
        if self._updates is None:
            return trained
        return self._updates.of(job.model, trained, job.node, job.incarnation, job.cycle)

    # Optimizer states, which are kept from cycle to cycle.

    def state(self) -> dict[int, tuple[int, Any]]:
        """The incarnation and the optimizer state of each node, as plain data (state.py)."""
        from healmpi.learning.learners.optimizers import as_arrays

        return {node: (life, as_arrays(state)) for node, (life, state) in self._states.items()}

    def restore(self, states: Mapping[int, tuple[int, Any]]) -> None:
        """Restore what `state` returned. The arrays must not be used elsewhere afterwards."""
        from healmpi.learning.learners.optimizers import as_tensors

        self._states = {
            node: (life, as_tensors(state, self._device)) for node, (life, state) in states.items()
        }

    def node_state(self, node: int) -> Any:
        """A copy of the node's state, for `restore_node`; None if there is none."""
        return copy.deepcopy(self._states.get(node))

    def restore_node(self, node: int, state: Any) -> None:
        """Restore what `node_state` returned. This undoes any training since that call."""
        if state is None:
            self.forget(node)
        else:
            self._states[node] = state

    def forget(self, node: int) -> None:
        """Drop the node's state, if there is one."""
        self._states.pop(node, None)

    # Evaluation.

    def evaluate(
        self, models: Sequence[np.ndarray], with_trigger: bool = False
    ) -> list[Evaluation]:
        """Evaluate models on the test set.

        - models: float32 [size] each
        - with_trigger: use test samples with the backdoor's trigger
        """
        return self._evaluations(models, *self._test_set(with_trigger), self.task)

    def test_pieces(self) -> list[slice]:
        """The smallest parts of the test set that ranks can evaluate apart, with the same bits."""
        return self._test_batches(len(self.dataset.test_y))

    def evaluate_pieces(
        self, model: np.ndarray, pieces: Sequence[slice], with_trigger: bool
    ) -> list[Any]:
        """What `joined` needs to know of a model on each of these `test_pieces`, as plain data."""
        x, y = self._test_set(with_trigger)
        return [self._sums([model], x, y, piece, self.task)[0] for piece in pieces]

    def joined(self, parts: Sequence[Any], with_trigger: bool) -> Evaluation:
        """The result that `evaluate` gives, from the parts of all `test_pieces` in their order."""
        _, y = self._test_set(with_trigger)
        return self._results([functools.reduce(_added, parts, Sums())], y, self.task)[0]

    def _test_set(self, with_trigger: bool) -> tuple[lazy_rows.Samples, np.ndarray]:
        data = self.dataset
        return backdoor_test_set(data) if with_trigger else (data.test_x, data.test_y)

    def evaluate_own(self, node: int, model: np.ndarray) -> float | None:
        """The main score of a model on the test samples of the node's owners.

        NaN if there are none; None if the owners of test samples are unknown.
        """
        if self.own_tests is None:
            return None
        found = self.on_own_tests(node, model)
        if found is None:
            return float("nan")
        return found.main

    def on_own_tests(self, node: int, model: np.ndarray) -> Evaluation | None:
        """The result of a model on the test samples of the node's owners; None if there are none."""
        task, rows = self._own_task(node)
        if task is None:
            return None
        x, y = (lazy_rows.selected(one, rows) for one in (self.dataset.test_x, self.dataset.test_y))
        return self._evaluations([model], x, y, task)[0]

    def _own_task(self, node: int) -> tuple[Task | None, np.ndarray]:
        """The task that scores a node on its own test samples, and those that have a target."""
        assert self.own_tests is not None
        rows, data = self.own_tests[node], self.dataset
        if data.test_y.ndim == 2 and data.has_ignored:
            own = lazy_rows.selected(data.test_y, rows)
            rows = rows[lazy_rows.gathered(lambda y: np.any(y != IGNORED, axis=1), own)]
        if node not in self._own_tasks and len(rows):
            with global_generators.seeded(1):
                self._own_tasks[node] = self.task.for_own_tests(self._given_data, rows)
        return self._own_tasks.get(node), rows

    def _test_rows(self, x: lazy_rows.Samples, part: slice) -> np.ndarray:
        """Some test samples. Random transforms draw the same numbers in each evaluation."""
        if isinstance(x, LazyRows):
            return x.read(part, streams.whole(self._seed, "test transforms", part.start))
        return x[part]

    def _evaluations(
        self, models: Sequence[np.ndarray], x: lazy_rows.Samples, y: np.ndarray, task: Task
    ) -> list[Evaluation]:
        """The results of these models on samples in their stored form. task: what scores them."""
        totals = [Sums() for _ in models]
        # Batches are the outer loop, so each is scaled only once, and only one batch at a time
        # exists as floats.
        for batch in self._test_batches(len(y)):
            totals = [*map(_added, totals, self._sums(models, x, y, batch, task), strict=True)]
        return self._results(totals, y, task)

    def _test_batches(self, count: int) -> list[slice]:
        """The batches in which so many test samples are evaluated."""
        size = self._test_batch_size()
        return [slice(first, min(first + size, count)) for first in range(0, count, size)]

    def _test_batch_size(self) -> int:
        return read_at_a_time(self.dataset)

    def _sums(
        self,
        models: Sequence[np.ndarray],
        x: lazy_rows.Samples,
        y: np.ndarray,
        batch: slice,
        task: Task,
    ) -> list[Sums]:
        """What each model scores on one batch of these samples."""
        raise NotImplementedError

    def _results(self, totals: Sequence[Sums], y: np.ndarray, task: Task) -> list[Evaluation]:
        """The results of models with these sums over all samples."""
        count = len(y)
        return [
            Evaluation(int(one["hits"].sum()) / count, float(one["loss"]) / count, one["hits"])
            for one in totals
        ]


def _added(total: Sums, more: Sums) -> Sums:
    return total | {name: total.get(name, 0) + value for name, value in more.items()}


def _reads_batches(data: Dataset, count: int) -> bool:
    """Whether each batch is read when it is needed. count: number of samples of the rank."""
    # Tokens and their targets have 8 bytes each.
    size = count * math.prod(data.train_x.shape[1:]) * (16 if data.has_tokens else 4)
    return lazy_rows.may_vary(data.train_x) or (data.is_lazy and size > MOST_HELD_BYTES)


def evaluation_batch(task: Task, data: Dataset) -> int:
    """Number of test samples that are evaluated at a time. It is the same on every rank."""
    outputs = math.prod(task.output_shape(data) or (1,))
    return max(1, min(read_at_a_time(data), MOST_OUTPUTS // outputs))


def read_at_a_time(data: Dataset) -> int:
    """Like `evaluation_batch`, for a network with few outputs."""
    if not lazy_rows.may_vary(data.test_x):
        return EVALUATION_BATCH
    return max(1, min(EVALUATION_BATCH, MOST_LAZY_INPUTS // math.prod(data.input_shape)))
