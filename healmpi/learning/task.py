"""The base class of tasks: what a model learns, and how good it is.

This module does not import torch, which takes seconds, so options can be read quickly.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple

import numpy as np

from healmpi.datasets.targets import KINDS
from healmpi.settings import NoSettings, Section, UsageError

if TYPE_CHECKING:
    import torch

    from healmpi.datasets.data import Dataset

LONGEST_SCORE_NAME = 32

OWN, MEAN_MODEL = "own_", "mean_model_"
"""Prefixes of a score on each node's own test samples, and of a score of the mean of all models.

They must match those in results/scores.py.
"""


class Score(NamedTuple):
    """A score of a model on the test set.

    - name: lower-case letters, digits and underscores
    - unit: '1' if it has none
    - higher_is_better: whether larger values are better
    """

    name: str
    unit: str = "1"
    higher_is_better: bool = True

    @property
    def worst(self) -> float:
        """The score of a model whose outputs are NaN."""
        return -math.inf if self.higher_is_better else math.inf

    def with_prefix(self, prefix: str) -> Score:
        """The same score under its name with OWN, MEAN_MODEL or no prefix."""
        return self._replace(name=(prefix + self.name)[:LONGEST_SCORE_NAME])


class Task:
    """Base class of tasks that `task.name` or `task.factory` can name.

    - name: name of a shipped one
    - Settings: its options
    - targets: what the targets of a sample are: 'classes', numbered from 0; 'numbers', float32 of
      any shape, also for masks (see `output_shape`); 'flags', 0 or 1; or 'tokens'. csv and npz
      files are read accordingly. '': whatever another data set has
    - scores: the scores, the main one first; tables, figures and comparisons use the main one
    - further_scores: those that are computed only if `task.score` names one
    - score_prefix: OWN or MEAN_MODEL if `task.score` has chosen that form of the main score
    - factory: the value of `task.factory` for a custom task; else ''

    A custom task defines `scores`, `loss` and `measure`. It need not handle the padding of texts:
    it gets each padded text as a batch of its own, with only the positions that count. Only
    `prepare` sees the labels of -100, in `train_y`.
    """

    name: ClassVar[str] = ""
    Settings: ClassVar[type[Section]] = NoSettings
    targets: ClassVar[str] = ""
    scores: Sequence[Score] = ()
    further_scores: ClassVar[Sequence[Score]] = ()

    settings: Any
    factory: str = ""
    score_prefix: str = ""

    def __init__(self, settings: Any):
        self.settings = settings

    def lead_with(self, name: str) -> None:
        """Judge the run by this score, as `task.score` asks. Raises UsageError."""
        scores = {score.name: score for score in (*self.further_scores, *self.scores)}
        known = {
            score.with_prefix(prefix).name: (score, prefix)
            for prefix in (MEAN_MODEL, OWN, "")  # the task's own names take precedence
            for score in scores.values()
        }
        if name not in known:
            names = ", ".join(map(repr, scores))
            allowed = f"expected one of {names}, or one of these after {OWN!r} or {MEAN_MODEL!r}"
            raise UsageError("task.score", name, allowed)
        main, self.score_prefix = known[name]
        if main.name != self.scores[0].name:
            self.scores = (main, *(score for score in self.scores if score.name != main.name))

    @property
    def leading_score(self) -> Score:
        """The score by which the run is judged: the main one, in the form that was chosen."""
        return self.scores[0].with_prefix(self.score_prefix)

    def prepare(self, data: Dataset) -> None:
        """Look at the data before the run. Raises UsageError if they do not fit the task."""

    def for_own_tests(self, data: Dataset, rows: np.ndarray) -> Task | None:
        """The task that scores a model on a node's own test samples; None: they have no score.

        What `prepare` has taken from the whole test set, such as a variance, must not count there.
        So a custom task is prepared again, with only these test samples.

        - rows: indices of the node's test samples; at least one
        """
        if not self.factory or type(self).prepare is Task.prepare:
            return self
        own = type(self)(self.settings)
        own.factory, own.scores = self.factory, self.scores
        try:
            own.prepare(data.tested_on(rows))
        except UsageError:  # for example, the samples lack a class
            return None
        own.adopt(self.facts())
        return own

    def outputs(self, data: Dataset) -> int:
        """Number of outputs of a model for each sample, or for each position of a text.

        `model.factory` gets this number as its second argument.
        """
        return data.classes or math.prod(self.output_shape(data) or data.train_y.shape[1:])

    def output_shape(self, data: Dataset) -> tuple[int, ...] | None:
        """Shape of a model's output for one sample; None: any.

        For numbers it is that of the targets, since torch would silently broadcast another one.
        So a task for masks of several classes must define this, and `outputs`.
        """
        return data.train_y.shape[1:] if data.train_y.dtype == np.float32 else None

    def predictions(self, outputs: torch.Tensor) -> torch.Tensor:
        """Convert what the model returns to what `loss` and `measure` get."""
        return outputs

    def loss(self, outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
        """The mean loss of a batch, for the gradient.

        - outputs: the `predictions` of the model for the batch
        - targets: the targets of the batch
        """
        raise NotImplementedError

    def measure(self, outputs: torch.Tensor, targets: torch.Tensor) -> Mapping[str, Any]:
        """What is measured on the whole test set, by name: by default, each score.

        Padded texts come one by one, and a test set with more than 2**26 outputs in batches. The
        results must then be means, such as counts for each sample, which `evaluate` combines.
        """
        raise NotImplementedError

    def evaluate(self, means: Mapping[str, np.ndarray]) -> Mapping[str, float]:
        """The scores of a model by name.

        - means: what `measure` has found for the whole test set, and the mean loss as `loss`
        """
        return {score.name: float(means[score.name]) for score in self.scores}

    @property
    def is_classification(self) -> bool:
        """Whether loss and scores are those of the shipped classification."""
        return False

    @property
    def may_need_all_samples(self) -> bool:
        """Whether `measure` may return something else than means over samples."""
        is_shipped = type(self).measure.__module__.startswith("healmpi.")
        return not is_shipped or any(score in self.further_scores for score in self.scores)

    @property
    def has_optimizer(self) -> bool:
        """Whether the task defines `optimizer`."""
        return type(self).optimizer is not Task.optimizer

    def facts(self) -> dict[str, Any]:
        """Plain data that are exported with a network and explain how to read its outputs."""
        return {}

    def adopt(self, facts: Mapping[str, Any]) -> None:
        """Take over the `facts` of the network from which the run starts, after `prepare`."""

    def optimizer(self, parameters: Sequence[torch.nn.Parameter]) -> torch.optim.Optimizer | None:
        """An optimizer for the trained parameters of a model; None: that of the section `learner`.

        It trains all nodes of a rank, so it must keep everything in `state` and `param_groups`, as
        those of torch do. These are kept for each node. `learner.schedule` multiplies its rate.
        """
        return None


def means_of(task: Task, outputs: Any, targets: torch.Tensor) -> dict[str, np.ndarray]:
    """The loss of a batch and the results of `task.measure`, by name, in float64."""
    return {"loss": in_float64(task.loss(outputs, targets))} | measured(task, outputs, targets)


def measured(task: Task, outputs: Any, targets: torch.Tensor) -> dict[str, np.ndarray]:
    """The results of `task.measure`, by name, in float64."""
    found = {**task.measure(outputs, targets)}  # a TypeError if it is no mapping
    return {name: in_float64(value) for name, value in found.items()}


def in_float64(value: Any) -> np.ndarray:
    import torch

    return torch.as_tensor(value).detach().cpu().numpy().astype(np.float64)


def check(task: type[Task], refuse: Any) -> None:
    """Check the declarations of a custom task. `refuse(allowed)` returns the error to raise."""
    if task.targets not in ("", *KINDS):
        raise refuse(f"its `targets` must be one of {KINDS}, not {task.targets!r}")
    scores = task.scores
    if not (isinstance(scores, (tuple, list)) and scores):
        raise refuse("its `scores` must list at least one healmpi.learning.task.Score")
    for score in scores:
        if not isinstance(score, Score):
            raise refuse(f"its `scores` must contain healmpi.learning.task.Score, not {score!r}")
        name, pattern = score.name, f"(?!loss$)[a-z][a-z0-9_]{{0,{LONGEST_SCORE_NAME - 1}}}"
        if not (isinstance(name, str) and re.fullmatch(pattern, name)):
            raise refuse(
                f"the score name {name!r} is invalid; use at most {LONGEST_SCORE_NAME} lower-case letters, digits "
                "and underscores, starting with a letter ('loss' is reserved)"
            )
    if len({score.name for score in scores}) < len(scores):
        raise refuse("its `scores` must have different names")
    for method in ("loss", "measure"):
        if getattr(task, method) is getattr(Task, method):
            raise refuse(f"it must define {method}(outputs, targets)")


def refuse_data(task: Task, data: Dataset, needed: str) -> UsageError:
    """The exception to raise if the data do not fit the task. needed: the targets that it needs."""
    why = (
        f"this task needs {needed}, but the data set {data.name!r} has a different kind of targets"
    )
    return UsageError("task.name", task.name, why)
