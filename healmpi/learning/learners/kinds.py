"""The values of `learner.kind`. Each creates the learner of a rank.

This module does not import torch, which takes seconds.
"""

from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

import numpy as np

from healmpi.datasets.data import Dataset
from healmpi.learning.learners.learner import Assignment, Learner
from healmpi.learning.learners.options import AUTOMATIC, LearnerSettings, VmapSettings
from healmpi.learning.model import Model, widths_of
from healmpi.learning.privacy.options import SAMPLE, PrivacySettings
from healmpi.learning.task import Task
from healmpi.learning.tasks.classification import Classification
from healmpi.settings import Section, UsageError


class LearnerKind:
    """Base class of the values of `learner.kind`. They differ in whether nodes train in batches.

    - name: value of `learner.kind`
    - Settings: its options
    """

    name: ClassVar[str] = ""
    Settings: ClassVar[type[Section]] = LearnerSettings

    settings: LearnerSettings

    def __init__(self, settings: Any):
        self.settings = settings

    @classmethod
    def check(cls, settings: Any) -> None:
        """Raise UsageError if options contradict each other."""
        if settings.momentum and settings.optimizer != "sgd":
            raise settings.refusal("momentum", "expected 0 unless learner.optimizer is 'sgd'")
        if AUTOMATIC < settings.learning_rate <= 0:
            raise settings.refusal("learning_rate", "expected more than 0, or -1 for a fitting one")
        if AUTOMATIC < settings.weight_decay < 0:
            raise settings.refusal("weight_decay", "expected at least 0, or -1 for torch's default")
        if settings.final_share and settings.schedule == "constant":
            allowed = "expected 0 unless learner.schedule is 'cosine' or 'linear'"
            raise settings.refusal("final_share", allowed)
        if settings.warmup > 1 and not settings.warmup.is_integer():
            raise settings.refusal("warmup", "expected a whole number of steps, or a share below 1")

    def make(
        self,
        seed: int,
        initial: str,
        model: Model,
        dataset: Dataset,
        shards: Mapping[int, np.ndarray],
        sizes: Sequence[int] | None = None,
        task: Task | None = None,
        cycles: int = 1,
        privacy: PrivacySettings | None = None,
        local: Sequence[str] = (),
    ) -> Learner:
        """Create the learner of a rank. The arguments are those of Assignment.

        - sizes: number of samples of every node of the run; None: all nodes are in `shards`
        - task: the task of the run; None: classification
        - privacy: None: no noise

        If torch computes different bits for a node in a batch than for the node alone, the serial
        learner is returned, with a remark. Raises UsageError if the model does not fit the data, or
        if the machine lacks a resource such as a GPU.
        """
        hosted = {node: len(part) for node, part in shards.items()}
        counts = hosted if sizes is None else dict(enumerate(sizes))
        task = task or Classification(None)
        settings = self.settings.of_task(task, model)
        what = settings, seed, initial, model, dataset, shards, counts, task, cycles
        given = Assignment(*what, privacy or PrivacySettings(), local)
        learner = self._private(given) if given.privacy.unit == SAMPLE else self._learner(given)
        learner.begin_privacy(local)
        return learner

    def _learner(self, given: Assignment) -> Learner:
        from healmpi.learning.learners.serial import SerialLearner

        remark, apart = "", self._apart(given.task, given.dataset)
        if apart and self.name == Batched.name:
            raise UsageError(
                "learner.kind",
                self.name,
                f"batched training requires that {apart}; use 'serial' or 'auto'",
            )
        if not apart and self.batches_nodes(given.model, given.dataset, [*given.sizes.values()]):
            from healmpi.learning.learners.batched import BatchedLearner

            batched = BatchedLearner(given)
            if batched.is_independent_of_batch():
                return batched
            remark = (
                "nodes are trained one after another (learner.kind = 'serial'), since with "
                "this version of torch on this machine, the last bits of a node's model would depend on "
                "which other nodes are batched with it"
            )
        serial = SerialLearner(given)
        serial.remark = remark or serial.remark
        return serial

    def _private(self, given: Assignment) -> Learner:
        if self.name in (Batched.name, Vmap.name):
            allowed = "it does not support privacy.unit = 'sample'; use 'serial' or 'auto'"
            raise UsageError("learner.kind", self.name, allowed)
        from healmpi.learning.learners.private import PrivateLearner

        return PrivateLearner(given)

    def _apart(self, task: Task, dataset: Dataset) -> str:
        """The first unmet condition for training nodes in batches; '' if all are met."""
        settings = self.settings
        # The gradients of batched nodes are written by hand, for cross entropy.
        conditions = {
            "task.score is not 'auc' or 'macro_f1'": task.scores[0] not in task.further_scores,
            "task.name is 'classification'": task.is_classification and not task.has_optimizer,
            "the data set has no augment(x, targets)": dataset.augment is None,
            "learner.weight_decay_on is 'all'": settings.weight_decay_on == "all",
            "learner.clip_norm is 0": not settings.clip_norm,
            "learner.precision is 'float32'": settings.precision == "float32",
        }
        return next((what for what, holds in conditions.items() if not holds), "")

    def batches_nodes(self, model: Model, dataset: Dataset, sizes: Sequence[int]) -> bool:
        """Whether to train the nodes of a rank in batches.

        The answer depends only on the shapes of model and data, so all ranks agree.

        - sizes: number of samples of every node of the run
        """
        return False

    # Values derived from the options.

    def threads(self) -> int:
        """The configured number of threads, or the number of cores that this process may use."""
        return self.settings.thread_count

    def plain_rate(self, task: Task) -> float | None:
        """The learning rate if a step is exactly -rate * gradient; else None."""
        settings = self.settings
        more = settings.momentum or settings.proximal or settings.is_scheduled or settings.clip_norm
        is_plain = settings.optimizer == "sgd" and not (task.has_optimizer or more)
        return settings.learning_rate if is_plain else None

    def steps_of_job(self, samples: int) -> int:
        """Number of steps per cycle for a node with this many samples."""
        return self.settings.steps_of_job(samples)

    def samples_of_job(self, samples: int) -> int:
        """Number of samples processed per cycle, for a node whose shard has this many samples."""
        return self.settings.samples_of_job(samples)


class Serial(LearnerKind):
    """One node after another."""

    name: ClassVar[str] = "serial"


class Batched(LearnerKind):
    """All nodes of a rank together; only for logistic regression and 'mlp'."""

    name: ClassVar[str] = "batched"

    def batches_nodes(self, model: Model, dataset: Dataset, sizes: Sequence[int]) -> bool:
        if widths_of(model, dataset) is None:
            allowed = (
                "batched training requires a perceptron with at least 2 neurons per layer; "
                "use 'serial' or 'auto' with this model and data"
            )
            raise UsageError("learner.kind", self.name, allowed)
        return True


class Auto(LearnerKind):
    """'batched' for logistic regression, and for 'mlp' unless it is very large; else 'serial'."""

    name: ClassVar[str] = "auto"

    def batches_nodes(self, model: Model, dataset: Dataset, sizes: Sequence[int]) -> bool:
        widths = widths_of(model, dataset)
        if widths is None:
            return False
        from healmpi.learning.learners.batched import is_faster

        rows = min(self.settings.batch_size, max(sizes))
        return is_faster(widths, rows, self.settings.device == "cpu")


class Vmap(LearnerKind):
    """Chunks of nodes together, with torch.func.vmap; for most models, and meant for GPUs."""

    name: ClassVar[str] = "vmap"
    Settings = VmapSettings

    def _learner(self, given: Assignment) -> Learner:
        for what, is_used in (
            ("a task with optimizer(parameters)", given.task.has_optimizer),
            ("a data set with augment(x, targets)", given.dataset.augment is not None),
        ):
            if is_used:
                allowed = f"it does not support {what}; use 'serial' or 'auto'"
                raise UsageError("learner.kind", self.name, allowed)
        from healmpi.learning.learners.vmapped import VmapLearner

        return VmapLearner(given)


LEARNERS: dict[str, type[LearnerKind]] = {kind.name: kind for kind in (Auto, Batched, Serial, Vmap)}
"""The values of `learner.kind`."""
