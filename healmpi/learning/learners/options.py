"""The options of the section `learner`, which all learners share.

This module does not import torch, which takes seconds.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar

from healmpi.learning.learners.local_steps import local_steps_option
from healmpi.learning.model import Model
from healmpi.learning.task import Task
from healmpi.learning.tasks.classification import Classification
from healmpi.machine import cores
from healmpi.settings import NOTHING, Section, option

REPLACED_BY_TASK = ("optimizer", "learning_rate", "momentum", "weight_decay", "weight_decay_on")
"""Options without effect if the task has an optimizer."""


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
    local_steps: int = local_steps_option()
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

    @property
    def thread_count(self) -> int:
        """The configured number of threads, or the number of cores that this process may use."""
        return self.threads or len(cores.GIVEN)

    def steps_of_job(self, samples: int) -> int:
        """Number of steps per cycle for a node with this many samples."""
        return self.local_steps or self.local_epochs * -(-samples // self.batch_size)

    def samples_of_job(self, samples: int) -> int:
        """Number of samples processed per cycle, for a node whose shard has this many samples."""
        size = self.batch_size
        # The last batch of each pass can be smaller.
        whole, rest = divmod(self.steps_of_job(samples), -(-samples // size))
        return whole * samples + min(samples, rest * size)


@dataclass(frozen=True, slots=True)
class VmapSettings(LearnerSettings):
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
