"""FedAvg in BlazeFL, with its serial trainer. Its pools run the same loop, with more around it."""

import contextlib
import copy
import io
from types import SimpleNamespace

from blazefl.contrib.fedavg import FedAvgBaseClientTrainer, FedAvgBaseServerHandler
from torch import nn

from .workloads import Job, loss


class Loader(list):
    """Batches. BlazeFL weights a model by the length of its loader's `dataset`."""

    dataset: range


def train(job: Job, cycles: int) -> nn.Module:
    def loader(cid: int, **_: object) -> Loader:
        batches = Loader(next(passes[cid]))
        batches.dataset = range(workload.samples)
        return batches

    workload = job.workload
    passes = [job.passes(node) for node in range(workload.nodes)]
    common = {
        "model_selector": SimpleNamespace(select_model=lambda name: copy.deepcopy(job.network)),
        "model_name": "",
        "dataset": SimpleNamespace(get_dataloader=loader),
        "num_clients": workload.nodes,
        "device": "cpu",
        "batch_size": workload.batch_size,
        "seed": job.seed,
    }
    server = FedAvgBaseServerHandler(**common, global_round=cycles, sample_ratio=1.0)
    clients = FedAvgBaseClientTrainer(**common, epochs=1, lr=workload.rate)
    clients.criterion = loss
    with contextlib.redirect_stderr(io.StringIO()):  # its progress bars
        for _ in range(cycles):
            clients.local_process(server.downlink_package(), server.sample_clients())
            for package in clients.uplink_package():
                server.load(package)
    return server.model
