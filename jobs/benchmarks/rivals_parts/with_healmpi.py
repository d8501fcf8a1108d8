"""FedAvg in healmpi, as a user runs it. All options that do not define the work are defaults."""

import tempfile
from pathlib import Path

import h5py
from torch import nn

import healmpi

from .workloads import Job


def train(job: Job, cycles: int, out: Path | None = None) -> nn.Module:
    workload = job.workload
    options = job.options | {
        "run.algorithm": "fedavg",
        "run.nodes": workload.nodes,
        "run.cycles": cycles,
        "learner.optimizer": "sgd",
        "learner.learning_rate": workload.rate,
        "learner.batch_size": workload.batch_size,
        "evaluation.every": 0,
    }
    model = workload.model if callable(workload.model) else None
    experiment = healmpi.Experiment(options, model=model, train=job.shards, test=job.test)
    result = experiment.run(out, progress=False)
    assert result.valid, result.reasons
    return result.model()


def work_of_cycle(job: Job) -> tuple[int, int]:
    """Steps and samples, from the results file: healmpi's own layers would pass by torch's hooks."""
    with tempfile.TemporaryDirectory() as folder:
        train(job, 1, Path(folder, "run.h5"))
        with h5py.File(Path(folder, "run.h5")) as file:
            offsets = file["partition/node_offsets"][:]
            samples = file["cycles/trained"][0] @ (offsets[1:] - offsets[:-1])
            return int(file["cycles/steps_trained"][0].sum()), int(samples)
