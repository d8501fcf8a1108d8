"""In jobs/benchmarks/rivals.py, all programs do the same work. Those not installed are skipped."""

from __future__ import annotations

import copy
from dataclasses import replace

import pytest
import rivals
import torch
from rivals_parts.workloads import WORKLOADS, Job, loss
from torch.nn.utils import parameters_to_vector

PROGRAMS = ("healmpi", *rivals.RIVALS)


def weights_of(network: torch.nn.Module) -> torch.Tensor:
    return torch.cat([tensor.detach().flatten() for tensor in network.parameters()])


def change_by_fedavg(job: Job) -> torch.Tensor:
    """With equal shards and one step on each, a cycle is a step along the mean gradient."""
    network = copy.deepcopy(job.network)
    for x, y in job.shards:
        loss(network(x), y).backward()
    total = parameters_to_vector(tensor.grad for tensor in network.parameters())
    return -job.workload.rate * total / len(job.shards)


@pytest.mark.parametrize("name", PROGRAMS)
@pytest.mark.parametrize("model", WORKLOADS)
def test_with_whole_shards_as_batches_each_program_makes_the_step_of_plain_torch(model, name):
    pytest.importorskip(name)
    job = Job(replace(WORKLOADS[model], nodes=3, samples=4, batch_size=4), seed=2)
    change = weights_of(rivals.program(name).train(job, 1)) - weights_of(job.network)
    expected = change_by_fedavg(job)
    # Rounding can flip a ReLU, which changes a few gradients by far more than rounding.
    assert (change - expected).norm() < 0.01 * expected.norm()


@pytest.mark.parametrize("name", PROGRAMS)
def test_three_nodes_with_90_samples_and_batches_of_32_make_nine_steps(name):
    pytest.importorskip(name)
    job = Job(replace(WORKLOADS["perceptron"], nodes=3), seed=1)
    assert rivals.work_of_cycle(name, job) == (9, 270)


def test_a_ratio_above_one_means_that_healmpi_is_faster():
    ours = [rivals.Trial(rate, run_s=4, accuracy=0.9, loss=0.3) for rate in (60, 80, 90)]
    theirs = [rivals.Trial(rate, run_s=6, accuracy=0.8, loss=0.4) for rate in (30, 20, 30)]
    row = rivals.row(theirs, ours)
    assert row["healmpi / this"] == "3.00 (2.00 to 4.00)"
    assert row["the same for the whole run"] == "1.50 (1.50 to 1.50)"
