"""Compares the speed of healmpi with pfl-research, BlazeFL and decentralizepy, at equal work.

    pip install --ignore-requires-python --target rivals --no-deps pfl blazefl smallworld \\
        'dp-accounting<0.6' prv-accountant
    PYTHONPATH=rivals:decentralizepy/src python jobs/benchmarks/rivals.py [--only cnn]

pfl declares Python up to 3.12. decentralizepy is a clone of its repository, and needs Linux with
user namespaces and `ip`. Further packages are those of healmpi's extra `test`. A program that is
not installed is left out. A turn takes about three minutes.

All run FedAvg on one thread, with the same network, first weights, shards, batches and plain
SGD, and without evaluation. Each turn has a new seed, and reverses the order of the programs.
A program gets a new process, and runs three times in it:

1. one cycle, which warms up. Its steps and samples are counted, and must be the workload's;
2. one cycle, which also has the cost of starting and ending a run;
3. the workload's cycles and one more. Then the model is scored.

The rate comes from the difference of the last two times. They are processor seconds of the process
and all its children, so the waiting of decentralizepy's processes is free.
"""

import copy
import dataclasses
import functools
import importlib.util
import resource
import statistics
import sys
from types import ModuleType
from typing import NamedTuple

import torch
from costs.command_line import Parser
from costs.common import Row, machine, markdown, spread
from rivals_parts.workloads import WORKLOADS, Job, Workload, loss
from testbed.supervisor import FORK, run_each
from torch.optim.optimizer import register_optimizer_step_post_hook

RIVALS = ("pfl", "blazefl", "decentralizepy")
DEADLINE_S = 3600


class Trial(NamedTuple):
    """run_s: the time of the long run, from samples in memory to the trained module."""

    trainings_per_s: float
    run_s: float
    accuracy: float
    loss: float


def main() -> None:
    parser = Parser(__doc__)
    parser.number("--turns", 1, 1000, default=3, help="measurements of each pair")
    parser.number("--nodes", 2, 100, help="instead of the workload's")
    parser.add_argument("--only", nargs="+", choices=WORKLOADS, default=WORKLOADS, help="models")
    parser.add_argument("--programs", nargs="*", choices=RIVALS, default=RIVALS, help="the rivals")
    options = parser.parse_args()
    names = ["healmpi", *filter(importlib.util.find_spec, options.programs)]
    if "decentralizepy" in names:
        parser.require("ip")
    if missing := [name for name in options.programs if name not in names]:
        print(f"Not installed, and so left out: {', '.join(missing)}.")
    torch.set_num_threads(1)
    print(f"Machine: {machine()}; torch {torch.__version__}. Median and range of the turns.")
    for model in options.only:
        workload = WORKLOADS[model]
        workload = dataclasses.replace(workload, nodes=options.nodes or workload.nodes)
        trials = measure(workload, names, options.turns)
        rows = [{model: name} | row(trials[name], trials["healmpi"]) for name in names]
        print(f"\n{markdown(rows)}", flush=True)


def program(name: str) -> ModuleType:
    return importlib.import_module(f"rivals_parts.with_{name}")


def measure(workload: Workload, names: list[str], turns: int) -> dict[str, list[Trial]]:
    trials: dict[str, list[Trial]] = {name: [] for name in names}
    # Import here what would take each process seconds. An optimizer imports torch._dynamo.
    importlib.import_module("torch._dynamo")
    for name in names:
        program(name)
    for seed in range(1, turns + 1):
        for name in names if seed % 2 else reversed(names):
            # healmpi tunes the allocator of its process, which must not reach the others.
            trials[name] += run_each(functools.partial(trial, name, workload), [seed], DEADLINE_S)
    return trials


def trial(name: str, workload: Workload, seed: int) -> Trial:
    job = Job(workload, seed)
    steps = -(-workload.samples // workload.batch_size)
    expected = workload.nodes * steps, workload.nodes * workload.samples
    if (found := work_of_cycle(name, job)) != expected:
        sys.exit(f"{name} has {found} steps and samples in a cycle, and not {expected}")

    def timed(cycles: int) -> tuple[float, torch.nn.Module]:
        begun_s = processor_s()
        network = program(name).train(job, cycles)
        return processor_s() - begun_s, network

    short_s, _ = timed(1)
    long_s, network = timed(1 + workload.cycles)
    cycle_s = (long_s - short_s) / workload.cycles
    x, y = job.test
    with torch.no_grad():
        outputs = network.eval()(x)
    accuracy = float((outputs.argmax(-1) == y).float().mean())
    return Trial(workload.nodes / cycle_s, long_s, accuracy, float(loss(outputs, y)))


def work_of_cycle(name: str, job: Job) -> tuple[int, int]:
    """Run a cycle, and count the steps of the nodes' optimizers and the samples of the networks."""
    if name == "healmpi":
        return program(name).work_of_cycle(job)
    counts = FORK.Array("q", 2)

    def add(place: int, count: int) -> None:
        with counts.get_lock():
            counts[place] += count

    def after_step(optimizer: torch.optim.Optimizer, *_: object) -> None:
        if optimizer.defaults["lr"] == job.workload.rate:  # pfl's server has an optimizer too
            add(0, 1)

    watched = copy.deepcopy(job)
    watched.network.register_forward_pre_hook(lambda network, inputs: add(1, len(inputs[0])))
    with register_optimizer_step_post_hook(after_step):
        program(name).train(watched, 1)
    return counts[0], counts[1]


def processor_s() -> float:
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


def row(trials: list[Trial], ours: list[Trial]) -> Row:
    rates, runs_s, accuracies, losses = map(list, zip(*trials, strict=True))
    ratios = [one.trainings_per_s / rate for one, rate in zip(ours, rates, strict=True)]
    whole = [run_s / one.run_s for one, run_s in zip(ours, runs_s, strict=True)]
    return {
        "trainings/s": f"{statistics.median(rates):.1f}",
        "healmpi / this": spread(ratios),
        "the same for the whole run": spread(whole),
        "accuracy": spread(accuracies, 3),
        "loss": spread(losses, 3),
    }


if __name__ == "__main__":
    main()
