"""The sizes of a run's model and samples, from which runs/memory_need.py estimates its memory.

This module does not import torch, so a dry run knows the sizes of shipped models without it.
"""

import math
from collections.abc import Sequence
from typing import NamedTuple

from healmpi.datasets.data import Dataset
from healmpi.learning.learners.learner import EVALUATION_BATCH, MOST_OUTPUTS
from healmpi.learning.learners.options import LearnerSettings
from healmpi.learning.model import Model
from healmpi.learning.task import Task
from healmpi.state import record

UNBUILT_VECTORS = 3
"""What a learner holds in models: its network, the gradient, and the initial model."""


@record
class Footprint(NamedTuple):
    """What a run learns, in sizes. Those that are unknown are 0.

    - floats: the values of a model that nodes exchange
    - trained_floats: those for which an optimizer keeps a state
    - step_bytes: what a training step keeps between its layers
    - evaluation_bytes: the outputs for a batch of test samples, with their logarithms
    - most_samples: the training samples of the node that has most
    - sample_bytes: the training samples of all nodes, as learners hold them
    - loaded_bytes: those samples as they were loaded, before a rank drops the ones of others
    - is_exact: `floats` and `trained_floats` cannot be too large
    - is_built: the process holds its learner already
    - is_preliminary: another estimate follows when it does
    - peak_so_far: the resident bytes that building it has taken
    """

    floats: int = 0
    trained_floats: int = 0
    step_bytes: int = 0
    evaluation_bytes: int = 0
    most_samples: int = 1
    sample_bytes: int = 0
    loaded_bytes: int = 0
    is_exact: bool = True
    is_built: bool = False
    is_preliminary: bool = False
    peak_so_far: int = 0

    def dropped_bytes(self, share: float) -> float:
        """What a rank with this share of the nodes will let go of when it has built its learner."""
        return 0.0 if self.is_built else (1 - share) * self.loaded_bytes

    def unbuilt_bytes(self, share: float) -> float:
        """What a learner with this share of the nodes will take, unless it exists already."""
        if self.is_built:
            return 0.0
        return UNBUILT_VECTORS * 4 * self.floats + share * self.sample_bytes


def of_data(
    model: Model, task: Task, settings: LearnerSettings, data: Dataset, sizes: Sequence[int]
) -> Footprint:
    """The footprint before a network is built. sizes: the number of samples of each node."""
    positions = data.input_shape[0] if data.has_position_targets else 1
    outputs = data.classes or math.prod(data.train_y.shape[1:])
    found = of_shapes(model, settings, data.input_shape, outputs, max(sizes))
    scored = min(MOST_OUTPUTS, min(data.sizes[1], EVALUATION_BATCH) * positions * outputs)
    value_bytes = 8 if data.has_tokens else 4
    values = 0 if data.is_lazy else sum(sizes) * math.prod(data.input_shape)
    return found._replace(
        evaluation_bytes=3 * 4 * scored,
        sample_bytes=values * value_bytes,
        loaded_bytes=0 if data.census else values * data.train_x.dtype.itemsize,
        is_exact=not task.factory,  # a custom task may ask for other outputs
    )


def of_shapes(
    model: Model,
    settings: LearnerSettings,
    input_shape: tuple[int, ...],
    outputs: int,
    most_samples: int,
) -> Footprint:
    """The part of a footprint that the shape of a sample and the number of outputs decide."""
    floats, kept = model.sizes(input_shape, outputs)
    value_bytes = 4 if settings.precision == "float32" else 2
    step_bytes = min(settings.batch_size, most_samples) * kept * value_bytes
    return Footprint(floats, floats, step_bytes, most_samples=most_samples)
