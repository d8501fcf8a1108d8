"""Compares the speed of healmpi with the federated learning frameworks pfl-research and BlazeFL.

    pip install pfl blazefl
    python jobs/benchmarks/federated_rate.py [--rounds 5] [--device cuda]

A framework that is not installed is left out.

All run FedAvg with 100 nodes on the embedded digits: the same network and shards, one epoch with
batches of 32, plain SGD, no evaluation, in one process with one thread. They alternate, and the
fastest cycle of each turn counts. The result is trainings per second divided by those of a plain
torch loop, which averages nothing. The accuracy of each framework after its last cycle shows that
it has learnt.
"""

from __future__ import annotations

import argparse
import contextlib
import importlib.util
import itertools
import os
import statistics
import time
from collections.abc import Callable
from types import SimpleNamespace

import torch
from costs.common import machine, markdown, spread
from costs.in_process import TorchLoop, host_rate, plain, prepared_run

CYCLES, RATE, BATCH = 3, 0.1, 32

Shards = list[tuple[torch.Tensor, torch.Tensor]]
Cycles = Callable[[Callable[[], None]], None]
"""Runs CYCLES cycles, and calls its argument after each."""


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=5, help="number of turns")
    parser.add_argument("--device", choices=("cpu", "cuda"), default="cpu")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error(f"--rounds = {options.rounds} is not allowed: expected 1 or more")
    if options.device == "cuda" and not torch.cuda.is_available():
        parser.error("--device = 'cuda' is not allowed: torch finds no GPU; use 'cpu'")
    rows = []
    for model in ("mlp", "lenet5"):
        rates, accuracies = measured(model, options.device, options.rounds)
        for name, mine in rates.items():
            ratios = [one / loop for one, loop in zip(mine, rates["torch loop"], strict=True)]
            rows.append(
                {
                    "model": model,
                    "program": name,
                    "trainings/s": f"{statistics.median(mine):.0f}",
                    "divided by the torch loop": spread(ratios),
                    "accuracy": accuracies.get(name, ""),
                }
            )
    print(f"Machine: {machine(options.device)}. Median and range of the turns.\n\n{markdown(rows)}")


def measured(model: str, device: str, rounds: int) -> tuple[dict[str, list[float]], dict[str, str]]:
    """Return the trainings per second of each program in each turn, and the peers' accuracies."""

    def prepare(kind: str) -> tuple:
        own = ["run.algorithm=federated", f"run.cycles={CYCLES}", f"model.name={model}"]
        own += ["learner.optimizer=sgd", f"learner.learning_rate={RATE}"]
        own += [f"learner.batch_size={BATCH}", f"learner.device={device}", f"learner.kind={kind}"]
        return prepared_run(own)

    usual, vmapped = prepare("auto"), prepare("vmap")
    config, bare = usual[0], TorchLoop(*usual)
    data = config.chosen.data.load(config.run.seed)

    def tensors(x, y) -> tuple[torch.Tensor, torch.Tensor]:
        return torch.from_numpy(data.scaled(x)).to(device), torch.from_numpy(y).to(device)

    shards = [tensors(data.train_x[part], data.train_y[part]) for part in usual[1].parts]
    programs = {
        "torch loop": lambda: bare.rate(CYCLES),
        "healmpi": lambda: host_rate(*usual, True),
        "healmpi, vmap": lambda: host_rate(*vmapped, True),
    }
    networks = {}
    for name, package, create in (("pfl-research", "pfl", _pfl), ("BlazeFL", "blazefl", _blazefl)):
        if importlib.util.find_spec(package) is not None:
            built = config.chosen.model.build(data.input_shape, data.classes)
            networks[name] = plain(built).to(device)
            cycles = create(networks[name], shards, device)
            programs[name] = lambda cycles=cycles: len(shards) / _fastest_s(cycles)
    turns = [{name: rate() for name, rate in programs.items()} for _ in range(rounds + 1)]
    x, y = tensors(data.test_x, data.test_y)
    accuracies = {
        name: f"{(network(x).argmax(1) == y).float().mean():.2f}"
        for name, network in networks.items()
    }
    # The first turn is a warm-up.
    return {name: [turn[name] for turn in turns[1:]] for name in programs}, accuracies


def _fastest_s(cycles: Cycles) -> float:
    times = [time.perf_counter()]

    def note() -> None:
        if torch.cuda.is_initialized():
            torch.cuda.synchronize()
        times.append(time.perf_counter())

    with open(os.devnull, "w") as nowhere, contextlib.redirect_stderr(nowhere):
        cycles(note)
    return min(end - start for start, end in itertools.pairwise(times))


def _pfl(network: torch.nn.Module, shards: Shards, device: str) -> Cycles:
    os.environ["PFL_PYTORCH_DEVICE"] = device
    from pfl.aggregate.simulate import SimulatedBackend
    from pfl.algorithm import FederatedAveraging, NNAlgorithmParams
    from pfl.callback.base import TrainingProcessCallback
    from pfl.data import FederatedDataset, get_user_sampler
    from pfl.hyperparam import NNEvalHyperParams, NNTrainHyperParams
    from pfl.metrics import Metrics
    from pfl.model.pytorch import PyTorchModel

    network.loss = lambda x, y: torch.nn.functional.cross_entropy(network(x), y)
    network.metrics = lambda x, y: {}
    model = PyTorchModel(network, torch.optim.SGD, torch.optim.SGD(network.parameters(), 1.0))
    sampler = get_user_sampler("minimize_reuse", list(range(len(shards))))
    users = FederatedDataset.from_slices(dict(enumerate(map(list, shards))), sampler)

    def cycles(note: Callable[[], None]) -> None:
        class Noting(TrainingProcessCallback):
            def after_central_iteration(self, metrics, model, *, central_iteration):
                note()
                return False, Metrics()

        FederatedAveraging().run(
            NNAlgorithmParams(CYCLES, 10**6, len(shards), None),
            SimulatedBackend(users, None),
            model,
            NNTrainHyperParams(BATCH, 1, RATE),
            NNEvalHyperParams(BATCH),
            [Noting()],
            send_metrics_to_platform=False,
        )

    return cycles


def _blazefl(network: torch.nn.Module, shards: Shards, device: str) -> Cycles:
    from blazefl.contrib import fedavg

    def batches(type_, cid, batch_size, generator):
        """A DataLoader would collate sample by sample, which none of the others does."""
        x, y = shards[cid]
        order = torch.randperm(len(y), generator=generator)
        return [(x[rows], y[rows]) for rows in order.split(batch_size)]

    given = SimpleNamespace(select_model=lambda name: network), ""
    data, count = SimpleNamespace(get_dataloader=batches), len(shards)
    server = fedavg.FedAvgBaseServerHandler(*given, data, 10**6, count, 1.0, device, BATCH, 1)
    clients = fedavg.FedAvgBaseClientTrainer(*given, data, device, count, 1, BATCH, RATE, 1)

    def cycles(note: Callable[[], None]) -> None:
        for _ in range(CYCLES):
            clients.local_process(server.downlink_package(), server.sample_clients())
            for package in clients.uplink_package():
                server.load(package)
            note()

    return cycles


if __name__ == "__main__":
    main()
