"""Small tasks, and single trainings from which tests recompute a run serially."""

import numpy as np

from healmpi.learning.learners.learner import TrainJob

SMALL = (
    "data.dataset=synthetic",
    "data.samples=300",
    "data.features=4",
    "model.name=logistic",
    "learner.optimizer=sgd",
)
SKEWED = (*SMALL, "data.partition=dirichlet", "data.alpha=0.3")


def trained(run, cycle: int, node: int, start, **more):
    """Train a model as the learner does, for a serial recomputation."""
    return run.learner.train(
        [TrainJob(node, 0, cycle, np.ascontiguousarray(start, np.float32), **more)]
    )[0]


def sizes(run) -> np.ndarray:
    """Return the number of samples of each node."""
    return np.array([run.learner.label_counts(node).sum() for node in range(run.config.run.nodes)])
