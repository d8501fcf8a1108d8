"""In jobs/benchmarks/rivals.py, all programs do the same work. Those not installed are skipped."""

from __future__ import annotations

import copy
from dataclasses import replace

import pytest
import rivals
import torch
from rivals_parts.workloads import WORKLOADS, Job, loss
from torch.nn.utils import parameters_to_vector, vector_to_parameters

PROGRAMS = ("healmpi", *rivals.RIVALS)


def weights_of(network: torch.nn.Module) -> torch.Tensor:
    return torch.cat([tensor.detach().flatten() for tensor in network.parameters()])


def by_plain_torch(job: Job, cycles: int) -> torch.Tensor:
    network = copy.deepcopy(job.network)
    optimizer = torch.optim.SGD(network.parameters(), job.workload.rate)
    average = parameters_to_vector(network.parameters()).detach()
    passes = [job.passes(node) for node in range(job.workload.nodes)]
    for _ in range(cycles):
        trained = []
        for batches in map(next, passes):
            vector_to_parameters(average.clone(), network.parameters())
            for x, y in batches:
                optimizer.zero_grad()
                loss(network(x), y).backward()
                optimizer.step()
            trained.append(weights_of(network))
        average = torch.stack(trained).mean(0)
    return average


@pytest.mark.parametrize("name", PROGRAMS)
@pytest.mark.parametrize("model", WORKLOADS)
def test_each_program_ends_with_the_weights_of_a_plain_loop(model, name):
    pytest.importorskip(name)
    workload = replace(WORKLOADS[model], nodes=2, samples=7, batch_size=4)
    if model == "resnet20":  # at its own rate, four such steps turn rounding into chaos
        workload = replace(workload, rate=1e-4)
    job = Job(workload, seed=2)
    expected = by_plain_torch(job, cycles=2)
    error = weights_of(rivals.program(name).train(job, cycles=2)) - expected
    # Rounding can flip a ReLU, which changes a few gradients by far more than rounding.
    assert error.norm() < 0.02 * (expected - weights_of(job.network)).norm()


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
