"""The options of the section `learner`, which all learners share.

This module does not import torch, which takes seconds.
"""

from dataclasses import dataclass, replace
from typing import Any, ClassVar

from healmpi.learning.learners.local_steps import local_steps_option
from healmpi.learning.model import Model
from healmpi.learning.task import Task
from healmpi.machine import cores
from healmpi.settings import NOTHING, Section, option

REPLACED_BY_TASK = ("optimizer", "learning_rate", "momentum", "weight_decay", "weight_decay_on")
"""Options without effect if the task has an optimizer."""

AUTOMATIC = -1.0
"""The learning rate or weight decay that stands for a fitting one."""

CONTIGUOUS, CHANNELS_LAST = "contiguous", "channels-last"
"""The memory formats of images."""

USUAL_RATE, ADAMW_DECAY = 0.001, 0.01
"""The defaults of torch's optimizers. Those other than AdamW have no weight decay."""

FINE_TUNING_RATE = 5e-5
"""The default of transformers' Trainer. At the usual rate, Adam can undo the pretraining."""


@dataclass(frozen=True, slots=True)
class LearnerSettings(Section):
    """How a node trains on its shard."""

    title: ClassVar[str] = "learner"
    optimizer: str = option("adam", "The optimizer.", choices=("sgd", "adam", "adamw"))
    learning_rate: float = option(
        AUTOMATIC,
        "Learning rate. -1: 0.001, or 5e-5 if 'adam' or 'adamw' trains the weights of "
        "`model.pretrained`, and not only an adapter or the last layer.",
        low=AUTOMATIC,
        high=1e3,
    )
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
        AUTOMATIC,
        "L2 penalty, added to the gradient; 'adamw' applies it to the weights instead. -1: as in "
        "torch, 0.01 for 'adamw' and 0 for the others.",
        low=AUTOMATIC,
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
    memory_format: str = option(
        "auto",
        "How batches of images lie in memory. It changes the last bits of results.",
        choices=("auto", CONTIGUOUS),
        meanings={
            "auto": (
                "channels last, which is faster, for convolutional networks that compute the same "
                "with it in a trial"
            ),
            CONTIGUOUS: "torch's usual format",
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
        """These options, with a learning rate and a weight decay where they are automatic."""
        is_adam = self.optimizer != "sgd" and not task.has_optimizer
        is_tuned = is_adam and model is not None and model.trains_pretrained
        fitting = {
            "learning_rate": FINE_TUNING_RATE if is_tuned else USUAL_RATE,
            "weight_decay": ADAMW_DECAY if self.optimizer == "adamw" else 0.0,
        }
        chosen: dict[str, Any] = {k: one for k, one in fitting.items() if getattr(self, k) < 0}
        return replace(self, **chosen)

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
