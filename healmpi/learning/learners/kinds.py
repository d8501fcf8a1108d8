"""The section `learner` of the configuration: its options, and the values of `learner.kind`.

This module does not import torch, which takes seconds.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, ClassVar

import numpy as np

from healmpi.learning.data import Dataset
from healmpi.learning.learners.learner import Assignment, Learner
from healmpi.learning.model import Model
from healmpi.learning.task import Task
from healmpi.learning.tasks.classification import Classification
from healmpi.machine import cores
from healmpi.settings import NOTHING, Section, UsageError, option


@dataclass(frozen=True, slots=True)
class LearnerSettings(Section):
    """How a node trains on its shard."""

    title: ClassVar[str] = "learner"
    optimizer: str = option("adam", "The optimizer.", choices=("sgd", "adam", "adamw"))
    learning_rate: float = option(0.001, "Learning rate.", above=0.0, high=1e3)
    schedule: str = option(
        "constant",
        "How the learning rate changes after `warmup`, over all of a node's steps in the run. The schedule "
        "follows the cycle number, even for nodes that were replaced or absent.",
        choices=("constant", "cosine", "linear"),
        meanings={
            "constant": "stays at `learning_rate`",
            "cosine": "cosine decay to `final_share` times `learning_rate`",
            "linear": "linear decay to `final_share` times `learning_rate`",
        },
    )
    warmup: float = option(
        0.0,
        "Number of steps in which the learning rate rises from 0. A value below 1 is a share of all steps.",
        low=0.0,
        high=1e9,
    )
    final_share: float = option(
        0.0,
        "'cosine' and 'linear': share of the learning rate that is left at the end of the run.",
        low=0.0,
        high=1.0,
    )
    momentum: float = option(0.0, "'sgd': momentum.", low=0.0, high=0.9999)
    weight_decay: float = option(
        -1.0,
        "L2 penalty, added to the gradient; 'adamw' applies it to the weights instead. -1: 0.01 for "
        "classification, 0 for other tasks, and 0 if 'adam' trains pretrained weights, since it would "
        "erase the embeddings of rare tokens.",
        low=-1.0,
        high=1e3,
        usual=0.01,
    )
    weight_decay_on: str = option(
        "all",
        "Which parameters have weight decay.",
        choices=("all", "matrices"),
        meanings={
            "all": "all trained parameters",
            "matrices": "parameters with two or more dimensions, so not biases or normalization scales",
        },
    )
    proximal: float = option(
        0.0,
        "FedProx's mu. The loss gets an extra term: mu / 2 times the squared distance from the "
        "model at the start of local training. 0: off.",
        low=0.0,
        high=1e6,
    )
    clip_norm: float = option(
        0.0,
        "Largest norm of a gradient; a larger gradient is scaled down to it. 0: unlimited.",
        low=0.0,
        high=1e9,
    )
    batch_size: int = option(32, "Samples per training step.", low=1, high=10_000_000)
    local_epochs: int = option(
        1,
        "Passes over the node's shard per cycle. Ignored if `local_steps` is set.",
        low=1,
        high=10_000,
    )
    local_steps: int = option(
        0, "Training steps per cycle. 0: use `local_epochs`.", low=0, high=10_000_000
    )
    optimizer_state: str = option(
        "keep",
        "Momentum and Adam's moments: 'keep' them from cycle to cycle, or start each "
        "cycle with 'fresh' ones.",
        choices=("keep", "fresh"),
    )
    precision: str = option(
        "float32",
        "Precision of the matrix products in training. Models, gradients and evaluations are "
        "float32 in any case.",
        choices=("float32", "bfloat16"),
        meanings={
            "float32": "full precision, like the model",
            "bfloat16": (
                "mixed precision, as chosen by torch.autocast; slower on CPUs without instructions "
                "for it"
            ),
        },
    )
    device: str = option(
        "cpu", "'cpu', or 'cuda': each rank uses one GPU.", choices=("cpu", "cuda")
    )
    threads: int = option(
        1,
        "torch threads per rank. 0: one per core that the rank may use. More than one "
        "may change the last bits of results.",
        low=0,
        high=1024,
        decides=NOTHING,
    )

    def of_task(self, task: Task, model: Model | None = None) -> LearnerSettings:
        """These options, with the default weight decay if the user has chosen none."""
        if model is not None and self.spares_embeddings(task, model):
            return replace(self, weight_decay=0.0)
        return self if self.weight_decay >= 0 else replace(self, weight_decay=task.weight_decay)

    def spares_embeddings(self, task: Task, model: Model) -> bool:
        """Whether the weight decay is 0 instead of the default for classification.

        Adam normalizes the gradient. Where the penalty is all of it, as for a token that a node
        never sees, each step takes the whole learning rate off the weight.
        """
        origin = next(kind for kind in type(task).__mro__ if "weight_decay" in vars(kind))
        is_open = self.weight_decay < 0 and origin is Classification and not task.has_optimizer
        return is_open and self.optimizer == "adam" and model.trains_pretrained

    @property
    def is_scheduled(self) -> bool:
        """Whether the learning rate changes during the run."""
        return self.schedule != "constant" or self.warmup > 0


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
        if -1 < settings.weight_decay < 0:
            allowed = "at least 0, or -1 for the task's default"
            raise settings.refusal("weight_decay", allowed)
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
    ) -> Learner:
        """Create the learner of a rank. The arguments are those of Assignment.

        - sizes: number of samples of every node of the run; None: all nodes are in `shards`
        - task: the task of the run; None: classification

        If torch computes different bits for a node in a batch than for the node alone, the serial
        learner is returned, with a remark. Raises UsageError if the model does not fit the data, or
        if the machine lacks a resource such as a GPU.
        """
        hosted = {node: len(part) for node, part in shards.items()}
        counts = hosted if sizes is None else dict(enumerate(sizes))
        task = task or Classification(None)
        settings = self.settings.of_task(task, model)
        return self._learner(
            Assignment(settings, seed, initial, model, dataset, shards, counts, task, cycles)
        )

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

    def _apart(self, task: Task, dataset: Dataset) -> str:
        """The first unmet condition for training nodes in batches; '' if all are met."""
        settings = self.settings
        # The gradients of batched nodes are written by hand, for cross entropy.
        conditions = {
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
        return self.settings.threads or len(cores.GIVEN)

    def plain_rate(self, task: Task) -> float | None:
        """The learning rate if a step is exactly -rate * gradient; else None."""
        settings = self.settings
        more = settings.momentum or settings.proximal or settings.is_scheduled or settings.clip_norm
        is_plain = settings.optimizer == "sgd" and not (task.has_optimizer or more)
        return settings.learning_rate if is_plain else None

    def steps_of_job(self, samples: int) -> int:
        """Number of steps per cycle for a node with this many samples."""
        settings = self.settings
        return settings.local_steps or settings.local_epochs * -(-samples // settings.batch_size)

    def samples_of_job(self, samples: int) -> int:
        """Number of samples processed per cycle, for a node whose shard has this many samples."""
        size = self.settings.batch_size
        # The last batch of each pass can be smaller.
        whole, rest = divmod(self.steps_of_job(samples), -(-samples // size))
        return whole * samples + min(samples, rest * size)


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

    @dataclass(frozen=True, slots=True)
    class Settings(LearnerSettings):
        """Options of 'vmap'."""

        chunk_size: int = option(
            32,
            "'vmap': largest number of nodes that train together. Memory grows with it. It should "
            "not exceed the number of nodes on a rank.",
            low=1,
            high=100_000,
        )
        resident_mb: float = option(
            2000.0,
            "'vmap': megabytes per rank for copies of models that stay on the device.",
            low=0.0,
            high=1e7,
            decides=NOTHING,
        )

    name: ClassVar[str] = "vmap"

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


def widths_of(model: Model, dataset: Dataset) -> tuple[int, ...] | None:
    """Widths of a perceptron's layers, the input first.

    None if the model cannot be trained in batches with others.
    """
    if model.hidden_widths is None:
        return None
    widths = (math.prod(dataset.input_shape), *model.hidden_widths, dataset.classes)
    return widths if min(widths[1:]) > 1 else None
