"""FedAvg in pfl-research (Granqvist et al. 2024), with torch's fused SGD.

`use_torch_compile` would compile nothing: training calls `loss`, which bypasses the compiled wrapper.
"""

import asyncio
import copy
import functools
import os

import torch
from pfl.aggregate.simulate import SimulatedBackend
from pfl.algorithm import FederatedAveraging, NNAlgorithmParams
from pfl.data import FederatedDataset, get_user_sampler
from pfl.data.dataset import Dataset
from pfl.hyperparam import NNEvalHyperParams, NNTrainHyperParams
from pfl.model.pytorch import PyTorchModel

from .workloads import Job, loss


def train(job: Job, cycles: int) -> torch.nn.Module:
    os.environ["PFL_PYTORCH_DEVICE"] = "cpu"
    workload = job.workload
    network = copy.deepcopy(job.network)
    network.loss = lambda x, y: loss(network(x), y)
    network.metrics = lambda x, y: {}
    fused = functools.partial(torch.optim.SGD, fused=True)
    sampler = get_user_sampler("minimize_reuse", list(range(workload.nodes)))
    shuffles = [job.shuffles(node) for node in range(workload.nodes)]
    users = FederatedDataset(lambda node: Dataset(next(shuffles[node])), sampler)
    with asyncio.Runner():  # pfl expects an event loop, which Python no longer makes unasked
        FederatedAveraging().run(
            NNAlgorithmParams(cycles, cycles + 1, workload.nodes, val_cohort_size=None),
            SimulatedBackend(users, None),
            PyTorchModel(network, fused, central_optimizer=fused(network.parameters(), lr=1.0)),
            NNTrainHyperParams(workload.batch_size, 1, workload.rate),
            NNEvalHyperParams(workload.batch_size),
            send_metrics_to_platform=False,
        )
    return network
