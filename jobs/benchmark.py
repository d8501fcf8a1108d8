"""Measures what healmpi costs, compared with a bound or a baseline in the same run.

Takes about 20 minutes on 2 cores. Leave them idle meanwhile.

    bash jobs/setup.sh && . jobs/mpi-env.sh
    .venv/bin/python jobs/benchmark.py [--rounds 3] [--only floor] [--json FILE]
    .venv/bin/python jobs/benchmark.py --only device --device cuda

- floor: complete cycles of 100 nodes in one process, with messages and without evaluation, compared
  with a plain torch loop over the same shards, with a module and an optimizer per node. Both
  alternate, on one thread, in three times as many rounds. The result is trainings per second in the
  fastest cycle of each round, since other users of a machine can only slow it down.
- device: the same comparison on the CPU or a GPU (--device), for a perceptron, LeNet5 and a small
  GPT in federated learning, with the learners 'serial' and 'vmap'. Also the models that 'vmap'
  uploads per training, and on a GPU its peak memory.
- scaling: the same run alternately on one rank and on two, and the share of each phase.
- presets: each algorithm with one node per core. The result is the duration of a cycle, divided by
  the training time of the slowest rank. For Spambase, whose training takes a millisecond, it is
  only informative.
- clock: cycles per second in simulated time, compared with lockstep: Spambase in one process,
  without a network and with nodes in ten regions. Also LeNet5 in these regions on two ranks,
  compared with one.
- messaging: models sent between two ranks by healmpi, compared with mpi4py's Send and Recv, as
  measured by `healmpi bench exchange`: one per tick, one per tick with results.wire_checks, and
  bursts of 16 (four of 4 MB) in one and in both directions. If .venv-mpich exists, also under
  MPICH.
- crowds: Elevator alone, with a thousand to a million nodes in one process: duration of a cycle and
  memory. Small sizes are also computed node by node.
- codecs: time to pack a model of 1.2 million parameters for a message, and to unpack it (rule.codec),
  compared with a copy of the vector. The fastest of 50 turns of each round, in processor time.
- ledger: time to compute the CID of a model, and to verify a proof against a mean of ten models,
  compared with SHA-256 of the model or the proof. Measured like the codecs.
"""

from __future__ import annotations

import argparse
import functools
import gc
import hashlib
import json
import multiprocessing
import os
import platform
import re
import statistics
import subprocess
import sys
import tempfile
import time
import timeit
from collections.abc import Sequence
from pathlib import Path

import numpy as np

# name -> (options, cycles of a measurement)
MODELS = {
    "lenet5": (["model.name=lenet5", "data.dataset=mnist10k", "learner.optimizer=adam"], 3),
    "mlp": (
        [
            "model.name=mlp",
            "data.dataset=mnist10k",
            "learner.optimizer=sgd",
            "learner.learning_rate=0.05",
        ],
        10,
    ),
    "logistic": (
        [
            "model.name=logistic",
            "data.dataset=spambase",
            "learner.optimizer=sgd",
            "learner.learning_rate=0.1",
        ],
        20,
    ),
}
# name -> (model, cycles of a measurement, further options)
FLOORS = {
    "Spambase, gossip": ("logistic", 60, ["run.algorithm=gossip"]),
    "Spambase, epidemic": ("logistic", 60, ["run.algorithm=epidemic"]),
    "Spambase, HEAL": ("logistic", 40, ["run.algorithm=heal"]),
    "Spambase, HEAL, with overlay messages": ("logistic", 40, ["run.algorithm=heal"]),
    "Spambase, gossip, serial learner": (
        "logistic",
        20,
        ["run.algorithm=gossip", "learner.kind=serial"],
    ),
    "MLP 64, gossip": ("mlp", 8, ["run.algorithm=gossip", "model.hidden=[64]"]),
    "MLP 200-200, gossip": ("mlp", 4, ["run.algorithm=gossip"]),
    "LeNet5, gossip": ("lenet5", 2, ["run.algorithm=gossip"]),
    "LeNet5 with average pooling, gossip": (
        "lenet5",
        2,
        ["run.algorithm=gossip", "model.pooling=average"],
    ),
}
# name -> options. A measurement has three cycles.
ON_DEVICE = {
    "MLP 200-200": MODELS["mlp"][0],
    "LeNet5": MODELS["lenet5"][0],
    "GPT, 2 layers of width 64": [
        *("data.dataset=shakespeare", "data.partition=iid", "model.layers=2", "model.width=64"),
        *("learner.local_steps=2", "learner.batch_size=8"),
    ],
}
COMMON = [
    "run.nodes=100",
    "evaluation.every=0",
    "results.audit=off",
    "results.views_every=0",
    "run.warmup_cycles=8",
    "learner.weight_decay=0.0",
]
# name -> options
CLOCKS = {
    "lockstep": [],
    "no network": ["clock.kind=virtual"],
    "ten regions": ["clock.kind=virtual", "network.profile=aws", "compute.profile=uniform"],
}
PRESETS = dict.fromkeys(("federated", "gossip", "epidemic", "ring", "chord", "fedlay"), 2) | {
    "gaia": 4,
    "heal": 4,
}
"""Algorithm -> number of nodes on two ranks. Both servers of gaia need a worker, and among two
nodes Elevator would make both hubs.
"""

CROWDS = {1_000: (12, 6), 10_000: (12, 3), 100_000: (12, 0), 1_000_000: (8, 0)}
"""Nodes -> (cycles computed with arrays, cycles computed node by node)."""

# Bytes of a model. 246,824 is LeNet5.
SIZES = [8, 100_000, 246_824, 796_840, 4_194_304]
# (variant of `healmpi bench exchange`, whether it sends several messages) -> name in the report
WAYS = {
    ("raw", False): "raw_s", ("world", False): "healmpi_s", ("world with sums", False): "checked_s",
    ("raw", True): "raw_burst_s", ("world", True): "burst_s",
    ("raw, both ways", True): "raw_both_s", ("world, both ways", True): "both_s",
}  # fmt: skip


def main() -> None:
    options = _options()
    report: dict = {"machine": _machine(options.device)}
    parts = {
        "floor": lambda: {name: _floor(name, 3 * options.rounds) for name in FLOORS},
        "device": lambda: {
            name: _on_device(overrides, options.device, options.rounds)
            for name, overrides in ON_DEVICE.items()
        },
        "scaling": lambda: {name: _scaling(name, options.rounds) for name in MODELS},
        "presets": lambda: {
            name: {data: _overhead(name, data, options.rounds) for data in ("lenet5", "logistic")}
            for name in PRESETS
        },
        "clock": lambda: {
            name: _clock(name, options.rounds)
            for name in ("gossip", "epidemic", "federated", "heal")
        },
        "messaging": lambda: _messaging(options.rounds),
        "crowds": lambda: {nodes: _crowd(nodes) for nodes in CROWDS},
        "codecs": lambda: {name: _codec(name, options.rounds) for name in ("bf16", "int8", "topk")},
        "ledger": lambda: {
            size: _ledger(size, options.rounds) for size in (61_706, 800_000, 25_000_000)
        },
    }
    for part, measure in parts.items():
        report[part] = measure() if options.only in (None, part) else {}
    print(_table(report))
    if options.json:
        options.json.write_text(json.dumps(report, indent=1))


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3, help="measurements of each kind")
    parser.add_argument(
        "--only",
        choices=(
            "floor",
            "device",
            "scaling",
            "presets",
            "clock",
            "messaging",
            "crowds",
            "codecs",
            "ledger",
        ),
        help="only this part",
    )
    parser.add_argument("--device", choices=("cpu", "cuda"), default="cpu", help="of part `device`")
    parser.add_argument("--json", type=Path, help="also write the numbers to this file")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error(f"--rounds = {options.rounds} is not allowed: expected 1 or more")
    if options.device == "cuda":
        import torch

        if not torch.cuda.is_available():
            found = f"torch {torch.__version__} finds no GPU"
            parser.error(f"--device = 'cuda' is not allowed: {found}; use 'cpu'")
    return options


def _machine(device: str = "cpu") -> str:
    machine = f"{platform.platform()}, {len(os.sched_getaffinity(0))} cores"
    if device == "cpu":
        return machine
    import torch

    return f"{machine}, {torch.cuda.get_device_name()}"


# Floor: healmpi in one process, compared with a plain torch loop.


def _floor(name: str, rounds: int) -> dict:
    from healmpi.config.configuration import Config
    from healmpi.runs import run_one

    model, cycles, further = FLOORS[name]
    config = Config.load(
        None, [*COMMON, *MODELS[model][0], *further, f"run.cycles={cycles}"]
    ).resolve()
    prepared = run_one.prepare(config, run_one.Ranks())
    bare, direct = _BareLoop(config, prepared), "message" not in name
    ours, floor = [], []
    _host_rate(config, prepared, direct)
    bare.rate(1)
    for _ in range(rounds):
        ours.append(_host_rate(config, prepared, direct))
        floor.append(bare.rate(max(1, cycles // 4)))
    ratios = [one / other for one, other in zip(ours, floor, strict=True)]
    return {"trainings_per_s": ours, "floor_trainings_per_s": floor, "ratios": ratios}


def _on_device(overrides: Sequence[str], device: str, rounds: int) -> dict:
    """Return the trainings per second of the torch loop and of each learner, in each round.

    Also returns the uploads of the vmap learner per training, and its peak bytes on a GPU.
    """
    import torch

    from healmpi.config.configuration import Config
    from healmpi.runs import run_one

    def prepare(kind: str) -> tuple:
        own = ["run.algorithm=federated", "run.cycles=3", f"learner.device={device}"]
        config = Config.load(None, [*COMMON, *own, *overrides, f"learner.kind={kind}"]).resolve()
        return config, run_one.prepare(config, run_one.Ranks())

    # The vmap learner runs first and alone, so that the peak is its own.
    gc.collect()
    if device == "cuda":
        torch.cuda.reset_peak_memory_stats()
    runs = {"vmap": prepare("vmap")}
    _host_rate(*runs["vmap"], True)
    counts = runs["vmap"][1].learner.staging
    found: dict = {
        "uploads": counts.uploads / counts.downloads,
        "bytes": torch.cuda.max_memory_allocated() if device == "cuda" else None,
    }
    runs["serial"] = prepare("serial")
    bare = _BareLoop(*runs["serial"])
    for _ in range(rounds):
        found.setdefault("loop", []).append(bare.rate(3))
        for kind, run in runs.items():
            found.setdefault(kind, []).append(_host_rate(*run, True))
    return found


def _host_rate(config, prepared, direct) -> float:
    """Return the trainings per second in the fastest cycle of a run.

    direct: whether overlay steps and rounds may be computed without messages.
    """
    from healmpi.clocks.choose import host_of, transport_of

    rates, ended = [0.0], [0.0]

    def sink(rows, groups, faults) -> None:
        ended.append(time.perf_counter())
        rates.append(int(rows.trained.sum()) / (ended[-1] - ended[-2]))

    transport = transport_of(
        prepared.clock,
        None,
        config.run.nodes,
        prepared.vector_size,
        config.chosen.average,
        60.0,
        direct=direct,
    )
    host = host_of(prepared.clock)
    host(config, transport, prepared.nodes, prepared.learner, sink, lambda progress: None).run()
    return max(rates)


class _BareLoop:
    """A straightforward implementation: a module, an optimizer and a shard for each node, without
    messages.
    """

    def __init__(self, config, prepared):
        import torch

        data = config.chosen.data.load(config.run.seed)
        self._batch, self._device = config.learner.batch_size, config.learner.device
        self._steps, self._loss = config.learner.local_steps or None, config.chosen.task.loss
        self._nodes = []
        for part in prepared.parts:
            module = _plain(config.chosen.model.build(data.input_shape, data.classes))
            module.to(self._device)
            kind = torch.optim.SGD if config.learner.optimizer == "sgd" else torch.optim.Adam
            optimizer = kind(module.parameters(), lr=config.learner.learning_rate)
            x, y = (
                torch.from_numpy(data.scaled(data.train_x[part])).to(self._device),
                torch.from_numpy(data.train_y[part]).to(self._device),
            )
            self._nodes.append((module, optimizer, x, y))

    def rate(self, cycles: int) -> float:
        """Return the trainings per second in the fastest of these cycles."""
        return max(len(self._nodes) / self._cycle_s() for _ in range(cycles))

    def _cycle_s(self) -> float:
        import torch

        started = time.perf_counter()
        for module, optimizer, x, y in self._nodes:
            order = torch.randperm(len(y), device=self._device)
            for rows in order.split(self._batch)[: self._steps]:
                optimizer.zero_grad()
                self._loss(module(x[rows]), y[rows]).backward()
                optimizer.step()
        if self._device == "cuda":
            torch.cuda.synchronize()
        return time.perf_counter() - started


def _plain(network):
    """Return the network with torch's own layers: each convolution is followed by its pooling."""
    from torch import nn

    from healmpi.learning.models.convolutions import PooledConv2d

    if not isinstance(network, nn.Sequential):
        return network
    layers: list = []
    for layer in network:
        if isinstance(layer, PooledConv2d):
            channels = layer.in_channels, layer.out_channels
            layers += [
                nn.Conv2d(*channels, layer.kernel_size, padding=layer.padding),
                nn.AvgPool2d(2),
            ]
        else:
            layers.append(layer)
    return nn.Sequential(*layers)


# Scaling: two ranks, compared with one.


def _scaling(name: str, rounds: int, further: Sequence[str] = ()) -> dict:
    overrides, cycles = MODELS[name]
    found: dict[int, list[dict[str, float]]] = {1: [], 2: []}
    with tempfile.TemporaryDirectory() as folder:
        for number in range(rounds):
            for ranks, figures in found.items():
                out = Path(folder) / f"{number}-{ranks}.h5"
                figures.append(
                    _figures(
                        ranks,
                        [
                            *COMMON,
                            *overrides,
                            f"run.cycles={4 * cycles}",
                            "run.warmup_cycles=0",
                            *further,
                        ],
                        out,
                    )
                )
    speedups = [
        two["cycles_per_s"] / one["cycles_per_s"]
        for one, two in zip(found[1], found[2], strict=True)
    ]
    shares = {
        str(ranks): {key: statistics.median(one[key] for one in figures) for key in figures[0]}
        for ranks, figures in found.items()
    }
    return {"speedups": speedups, "medians": shares}


def _figures(ranks: int, overrides: list[str], out: Path) -> dict[str, float]:
    command = [*_mpirun(ranks), "-m", "mpi4py", "-m", "healmpi", "run", "-o", str(out)]
    command += [part for override in overrides for part in ("--set", override)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=True)
    return {
        name: float(value)
        for name, value in re.findall(r"^FOM (\S+) (\S+)", done.stdout, re.MULTILINE)
    }


def _mpirun(ranks: int, prefix: str = sys.prefix) -> list[str]:
    return [f"{prefix}/bin/mpirun", "-n", str(ranks), f"{prefix}/bin/python"]


# Presets: a cycle, compared with its training.


def _overhead(name: str, model: str, rounds: int) -> list[float]:
    """Return, for each round, the duration of the cycles without evaluation, divided by the
    training time of the slowest rank.
    """
    import h5py

    overrides, cycles = MODELS[model]
    ratios = []
    with tempfile.TemporaryDirectory() as folder:
        for number in range(rounds):
            out = Path(folder) / f"{number}.h5"
            own = [
                f"run.algorithm={name}",
                f"run.nodes={PRESETS[name]}",
                f"run.cycles={6 * cycles}",
            ]
            _figures(2, [*COMMON, *overrides, *own, "run.warmup_cycles=0"], out)
            with h5py.File(out) as file:
                phases = [phase.decode() for phase in file["cycles/phase"][:]]
                by_rank = (
                    file["cycles/seconds"][2:]
                    .reshape(-1, 2, PRESETS[name] // 2, len(phases))
                    .sum(axis=2)
                )
            train = by_rank[:, :, phases.index("train")].max(axis=1)
            whole = (by_rank.sum(axis=2) - by_rank[:, :, phases.index("evaluation")]).max(axis=1)
            ratios.append(float(whole.sum() / train.sum()))
    return ratios


# Clock: simulated time, compared with lockstep, and two ranks.


def _clock(name: str, rounds: int) -> dict:
    rates: dict[str, list[float]] = {clock: [] for clock in CLOCKS}
    with tempfile.TemporaryDirectory() as folder:
        for number in range(rounds):
            for clock, overrides in CLOCKS.items():
                own = [
                    *COMMON,
                    *MODELS["logistic"][0],
                    f"run.algorithm={name}",
                    "run.cycles=60",
                    *overrides,
                ]
                rates[clock].append(
                    _figures(1, own, Path(folder) / f"{number}-{clock[:2]}.h5")["cycles_per_s"]
                )
    ratios = {
        clock: [one / other for one, other in zip(found, rates["lockstep"], strict=True)]
        for clock, found in rates.items()
    }
    return ratios | {
        "two ranks": _scaling("lenet5", rounds, [f"run.algorithm={name}", *CLOCKS["ten regions"]])[
            "speedups"
        ]
    }


# Messaging: healmpi, compared with mpi4py.


def _messaging(rounds: int) -> dict:
    """Run `healmpi bench exchange`.

    Returns MPI library -> bytes of a model -> name -> seconds per message in each round.
    """
    import h5py

    found = {}
    with tempfile.TemporaryDirectory() as folder:
        for prefix in (sys.prefix, sys.prefix + "-mpich"):
            if Path(prefix, "bin", "mpirun").exists():
                out = Path(folder) / f"{len(found)}.h5"
                command = [
                    *_mpirun(2, prefix),
                    "-m",
                    "mpi4py",
                    "-m",
                    "healmpi",
                    "bench",
                    "exchange",
                    "-o",
                    str(out),
                ]
                # All cases run until the time is over, so that their rounds can be compared.
                command += [
                    "--sizes",
                    ",".join(map(str, SIZES)),
                    "--time",
                    str(20 * rounds),
                    "--precision",
                    "1e-9",
                ]
                subprocess.run(
                    command, capture_output=True, text=True, timeout=120 + 60 * rounds, check=True
                )
                with h5py.File(out) as file:
                    found[file.attrs["mpi"]] = _exchanges(file)
    return found


def _exchanges(file) -> dict:
    """Return bytes of a model -> name -> seconds per message in each round, from an open file."""
    found: dict[int, dict[str, list[float]]] = {size: {} for size in SIZES}
    cases, samples = file["cases"], {name: column[:] for name, column in file["samples"].items()}
    for case, (variant, size, degree) in enumerate(
        zip(cases["variant"][:], cases["bytes"][:], cases["degree"][:], strict=True)
    ):
        seconds, numbers = (samples[name][samples["case"] == case] for name in ("seconds", "round"))
        found[int(size)][WAYS[variant.decode(), degree > 1]] = [
            float(np.median(seconds[numbers == one])) for one in np.unique(numbers)
        ]
    return found


# Many nodes.


def _crowd(nodes: int) -> dict:
    """Measure each implementation in a process of its own, whose memory it alone uses."""
    found = {}
    for form, cycles in zip(("together", "one_by_one"), CROWDS[nodes], strict=True):
        if cycles:
            with multiprocessing.get_context("spawn").Pool(1) as pool:
                found[form] = pool.apply(_cycles_of, (nodes, cycles, form == "together"))
    return found


def _cycles_of(nodes: int, cycles: int, together: bool) -> dict:
    """Return the seconds of each cycle of Elevator, results included, and the peak memory
    in bytes.
    """
    from healmpi.config.configuration import Config
    from healmpi.engine.host import Host
    from healmpi.engine.overlay_only import OverlayOnlyHost
    from healmpi.runs import run_one
    from healmpi.transport.local import LocalTransport

    overrides = [
        "run.algorithm=elevator",
        f"run.nodes={nodes}",
        f"run.cycles={cycles}",
        "elevator.hub_count=10",
        "results.views_every=0",
    ]
    config = Config.load(None, overrides).resolve()
    prepared = run_one.prepare(config, run_one.Ranks())
    world = LocalTransport(prepared.vector_size, config.chosen.average, False)
    ended = []

    def sink(rows, groups, faults) -> None:
        ended.append(time.perf_counter())

    if together:
        host = OverlayOnlyHost(config, world, prepared.nodes, sink, lambda progress: None)
    else:
        host = Host(config, world, prepared.nodes, prepared.learner, sink, lambda progress: None)
    ended.append(time.perf_counter())
    host.run()
    return {"seconds": np.diff(ended).tolist(), "bytes": _most_memory()}


def _most_memory() -> int:
    """Return the peak memory of this process in bytes. The value of getrusage includes that of its
    parent.
    """
    (line,) = (
        line
        for line in Path("/proc/self/status").read_text().splitlines()
        if line.startswith("VmHWM:")
    )
    return 1024 * int(line.split()[1])


# Codecs: packing a model, compared with a copy.


def _codec(name: str, rounds: int) -> dict[str, list[float]]:
    """Return the ratios for a client's model, which its server unpacks, in each round."""
    from healmpi.algorithms.codecs.codec import TOPK, rounding
    from healmpi.algorithms.codecs.topk import LargestChanges
    from healmpi.algorithms.heal.rule import GLOBAL_MODEL
    from healmpi.machine import allocator
    from healmpi.messages import MODEL, Message
    from healmpi.node import GroupReport

    allocator.keep_freed_memory()  # as in a run
    size = 1_200_000
    models = np.random.default_rng(1).normal(0, 0.05, (4, size)).astype(np.float32)
    codec = (
        LargestChanges(size, 0.02, lambda node: models[0]) if name == TOPK else rounding(name, size)
    )
    codec.join(0, models[0])
    codec.join(1, models[0])
    alone = GroupReport(0, 0, 0, "solo", False, 1, (0,))
    found: dict[str, list[float]] = {"pack": [], "unpack": []}
    for _ in range(rounds):
        taken: dict[str, list[float]] = {"copy": [], "pack": [], "unpack": []}
        for turn in range(50):
            model = models[1 + turn % 3]
            times = [time.thread_time()]
            model.copy()
            times.append(time.thread_time())
            sent = codec.encode(1, [Message(MODEL, 1, 0, turn, turn, model)])
            times.append(time.thread_time())
            codec.decode(0, sent)
            times.append(time.thread_time())
            for what, begun, ended in zip(taken, times, times[1:], strict=False):
                taken[what].append(ended - begun)
            # Clients send changes only after an answer.
            answer = Message(GLOBAL_MODEL, 0, 1, turn, turn, models[0])
            codec.decode(1, codec.encode(0, [alone, answer])[1:])
        for what, ratios in found.items():
            ratios.append(min(taken[what]) / min(taken["copy"]))
    return found


# The ledger.


def _ledger(size: int, rounds: int) -> dict:
    """Return the times for a model of this many floats, and their ratios to SHA-256."""
    from healmpi.ledger import blocks, proofs, records

    key = records.key_of_seed(1, 0)
    mean = {"name": "mean", "options": {}}
    described = {
        "format": records.FORMAT, "title": "", "keys": [records.public_text(key)] * 11, "seed": 1, "nonce": "", "floats": size,
        "lockstep": True, "hubs_train": False, "largest_weight": 1, records.AVERAGED: mean, records.ANSWERED: mean,
    }  # fmt: skip
    run, rng = records.Run(blocks.encode(described)), np.random.default_rng(1)
    vectors = [rng.random(size, np.float32) for _ in range(11)]
    usual = {"run": run.cid, "incarnation": 0, "index": 0, "previous": None, "cycle": 1, "tick": 0, "weight": 1, "group": None}  # fmt: skip

    def signed(node: int, step: str, sources: Sequence = ()) -> records.Record:
        inputs, name = tuple(one.as_input(1) for one in sources), blocks.name_of(vectors[node])
        return records.Record.sign(key, node=node, step=step, inputs=inputs, model=name, **usual)

    sources = [signed(node, records.TRAINED) for node in range(1, 11)]
    false = signed(0, records.AVERAGED, sources)
    proof = proofs.check(run, false, sources, lambda node, cid: vectors[node]).data

    def verify() -> None:
        records.is_signed.cache_clear()
        proofs.verified(run, proof)

    def fastest(work) -> float:
        return min(timeit.repeat(work, timer=time.thread_time, number=1, repeat=20))

    found: dict = {"proof_bytes": len(proof), "name_s": [], "name": [], "proof_s": [], "proof": []}
    for _ in range(rounds):
        for what, work, data in (
            ("name", lambda: blocks.name_of(vectors[0]), vectors[0].data),
            ("proof", verify, proof),
        ):
            found[f"{what}_s"].append(fastest(work))
            found[what].append(
                found[f"{what}_s"][-1] / fastest(functools.partial(hashlib.sha256, data))
            )
    return found


# The report.


def _table(report: dict) -> str:
    lines = [f"Machine: {report['machine']}. Medians; the range of the ratios is in brackets."]
    if report["floor"]:
        lines += [
            "",
            "| 100 nodes | healmpi, trainings/s | torch loop | ratio | ratio by round |",
            "|---|---|---|---|---|",
        ]
    for name, floor in report["floor"].items():
        ours, bare = max(floor["trainings_per_s"]), max(floor["floor_trainings_per_s"])
        lines.append(
            f"| {name} | {ours:.0f} | {bare:.0f} | {ours / bare:.2f} | {_spread(floor['ratios'])} |"
        )
    if report["device"]:
        lines += ["", *_device_table(report["device"])]
    if report["scaling"]:
        lines += ["", *_scaling_table(report["scaling"])]
    if report["presets"]:
        lines += ["", "| algorithm | LeNet5: cycle / training | Spambase |", "|---|---|---|"]
    lines += [
        f"| {name} | {_spread(one['lenet5'])} | {_spread(one['logistic'])} |"
        for name, one in report["presets"].items()
    ]
    if report["clock"]:
        lines += [
            "",
            "| algorithm | simulated time / lockstep | ten regions / lockstep "
            "| LeNet5: 2 ranks / 1 |",
            "|---|---|---|---|",
        ]
    for name, one in report["clock"].items():
        lines.append(
            f"| {name} | "
            f"{' | '.join(_spread(one[column]) for column in ('no network', 'ten regions', 'two ranks'))} |"
        )
    for library, found in report["messaging"].items():
        lines += ["", *_messaging_table(library, found)]
    if report["crowds"]:
        lines += [
            "",
            "| nodes | seconds per cycle | GB | node by node | GB |",
            "|---:|---|---:|---|---:|",
        ]
    for nodes, forms in report["crowds"].items():
        cells = [
            f"{_spread(one['seconds'], 3)} | {one['bytes'] / 1e9:.2f}" for one in forms.values()
        ]
        lines.append(f"| {nodes} | {' | '.join(cells + ['- | -'] * (2 - len(cells)))} |")
    if report["codecs"]:
        lines += ["", "| codec | pack / copy | unpack / copy |", "|---|---|---|"]
    for name, ratios in report["codecs"].items():
        lines.append(f"| {name} | {' | '.join(_spread(one, 1) for one in ratios.values())} |")
    if report["ledger"]:
        head = "| floats | CID, ms | CID / SHA-256 | proof, kB | verify, ms | verify / SHA-256 |"
        lines += ["", head, "|---:" * 6 + "|"]
    for size, one in report["ledger"].items():
        name_ms, proof_ms = (
            1000 * statistics.median(one[f"{what}_s"]) for what in ("name", "proof")
        )
        lines.append(
            f"| {size} | {name_ms:.2f} | {_spread(one['name'])} | {one['proof_bytes'] / 1000:.0f} "
            f"| {proof_ms:.2f} | {_spread(one['proof'], 1)} |"
        )
    return "\n".join(lines)


def _device_table(found: dict) -> list[str]:
    """Return a table that compares each learner with the torch loop."""
    lines = [
        "| 100 nodes | torch loop, trainings/s | serial / loop | vmap / loop "
        "| vmap: uploads per training | vmap: GB on the GPU |",
        "|---" * 6 + "|",
    ]
    for name, one in found.items():
        serial, vmap = (
            _spread([ours / bare for ours, bare in zip(one[kind], one["loop"], strict=True)])
            for kind in ("serial", "vmap")
        )
        memory = "-" if one["bytes"] is None else f"{one['bytes'] / 1e9:.2f}"
        lines.append(
            f"| {name} | {statistics.median(one['loop']):.0f} | {serial} | {vmap} | "
            f"{one['uploads']:.2f} | {memory} |"
        )
    return lines


def _scaling_table(scaling: dict) -> list[str]:
    """Return a table with the speed-up on two ranks and the share of each phase."""
    phases = ("train", "messaging", "wait", "group", "harness")
    lines = [
        f"| model | ranks | 2 ranks / 1 rank | {' | '.join(phases)} |",
        "|---" * (3 + len(phases)) + "|",
    ]
    for name, one in scaling.items():
        for ranks, figures in one["medians"].items():
            shares = " | ".join(f"{100 * figures[phase + '_share']:.1f} %" for phase in phases)
            lines.append(
                f"| {name} | {ranks} | {_spread(one['speedups']) if ranks == '2' else ''} | "
                f"{shares} |"
            )
    return lines


def _messaging_table(library: str, found: dict) -> list[str]:
    """Return a table with microseconds per message, for mpi4py and healmpi, and their ratio."""
    pairs = {
        "one per tick": "healmpi",
        "with wire checks": "checked",
        "burst one way": "burst",
        "burst both ways": "both",
    }
    lines = [f"| {library}: bytes | {' | '.join(pairs)} |", "|---" * (1 + len(pairs)) + "|"]
    for count, one in found.items():
        cells = []
        for name in pairs.values():
            ours, raw = (
                one[f"{name}_s"],
                one[f"raw_{name}_s" if f"raw_{name}_s" in one else "raw_s"],
            )
            # The time may be over in the middle of a round.
            ratios = [mine / base for mine, base in zip(ours, raw, strict=False)]
            cells.append(
                f"{1e6 * statistics.median(raw):.1f}, {1e6 * statistics.median(ours):.1f} "
                f"us: {_spread(ratios)}"
            )
        lines.append(f"| {count} | {' | '.join(cells)} |")
    return lines


def _spread(values: list[float], digits: int = 2) -> str:
    return (
        f"{statistics.median(values):.{digits}f} [{min(values):.{digits}f}, "
        f"{max(values):.{digits}f}]"
    )


if __name__ == "__main__":
    main()
