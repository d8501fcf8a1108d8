"""Three hosts fine-tune a language model with LoRA under failures.

    python jobs/benchmarks/fine_tune.py distilbert/distilgpt2 out/fine-tune

All run docs/examples/trainer_peer.py with the same seed and text: healmpi's Shakespeare, whose last
tenth is held out. After a quarter of the steps, one is killed and replaced by an empty machine.
After two thirds, all get SIGTERM and return. Then one process runs the same script without
a team.

The exit code is 0 if the team has followed one schedule, ends with one model, and has the lower
held-out loss. It takes about five minutes, and needs root for testbed/hosts.py.
"""

from __future__ import annotations

import argparse
import gzip
import importlib.resources
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import numpy as np
import peft
import torch
import transformers
from testbed.hosts import Hosts

from healmpi.results import peer_log
from healmpi.transport.tcp.key import write_key

ROOT = Path(__file__).resolve().parents[2]

EXAMPLE = ROOT / "docs" / "examples" / "trainer_peer.py"

PYTHON = os.environ.get("PYTHON_EXEC", sys.executable)
"""The interpreter of the hosts."""

PORT = 7460
LORA_RANK = 8
HELD_OUT_SAMPLES = 200
LONGEST_PHASE_S = 1800

RATE_TOLERANCE = 0.1
"""Of the first rate. A host learns of the fastest one's steps a little late."""


class Run:
    """The processes on their hosts. Each writes into the folder that has its host's name."""

    def __init__(self, hosts: Hosts, args: argparse.Namespace):
        self._hosts = hosts
        self._args = args
        self._running: dict[str, subprocess.Popen] = {}

    def train_as_team(self) -> None:
        hosts = self._hosts.names
        out = self._args.out
        for host in hosts:
            self._start_peer(host)

        self._train_until(1 / 4, "h1 is killed, and replaced by an empty machine")
        self._hosts.crash("h1")
        self._running.pop("h1").wait()
        shutil.move(out / "h1", out / "h1-killed")
        self._start_peer("h1")

        self._train_until(2 / 3, "all are stopped, and return")
        for process in self._running.values():
            process.terminate()
        for process in self._running.values():
            process.wait(LONGEST_PHASE_S)
        for host in hosts:
            self._start_peer(host)
        self._finish()

    def train_alone(self) -> None:
        self._start("h1", "alone", "--alone")
        self._finish()

    def _start_peer(self, host: str) -> None:
        addresses = {name: f"{self._hosts.address(name)}:{PORT}" for name in self._hosts.names}
        team = "--listen", addresses[host], "--join", *addresses.values()
        self._start(host, host, *team)

    def _start(self, host: str, name: str, *options: object) -> None:
        args = self._args
        command = [*self._hosts.on(host), PYTHON, EXAMPLE, "model", "text.txt", name, *options]
        command += ["--lora", LORA_RANK, "--tokens", args.tokens, "--batch", args.batch]
        command += ["--steps", args.steps, "--rate", args.rate, "--seed", args.seed]
        with (args.out / f"{name}.txt").open("a") as output:
            self._running[name] = subprocess.Popen(
                [*map(str, command)],
                cwd=args.out,
                env=os.environ | {"OMP_NUM_THREADS": "1", "HF_HUB_OFFLINE": "1"},
                stdout=output,
                stderr=output,
            )

    def _train_until(self, share: float, event: str) -> None:
        """Wait until each host has made a step, and the team this share of them."""
        out = self._args.out
        self._await(lambda: all(len(rates_of(out, host)) for host in self._running))
        self._await(lambda: self._global_step() >= share * self._args.steps)
        print(f"after {self._global_step()} steps: {event}", flush=True)

    def _global_step(self) -> int:
        """The rate falls linearly with it."""
        lowest = rates_of(self._args.out).min()
        return round(self._args.steps * (1 - lowest / self._args.rate))

    def _finish(self) -> None:
        self._await(self._has_ended)

    def _has_ended(self) -> bool:
        return all(process.returncode == 0 for process in self._running.values())

    def _await(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + LONGEST_PHASE_S
        while not condition():
            if self._has_ended():
                sys.exit("the team has finished before all faults; raise --steps")
            if time.monotonic() > deadline:
                sys.exit(f"the run has not got on for {LONGEST_PHASE_S} s")
            time.sleep(0.5)
            for name, process in self._running.items():
                if process.poll():
                    sys.exit(f"{name} has failed; see {self._args.out / name}.txt")


def rates_of(out: Path, folders: str = "*") -> np.ndarray:
    """The learning rate of each step in the logs of these folders, in the order of the clock."""
    steps = []
    for log in map(peer_log.read, out.glob(f"{folders}/peer.h5")):
        if "learning_rate" in log.names:
            rows = log.figures[log.figures["name"] == log.names.index("learning_rate")]
            steps += rows[["time_s", "value"]].tolist()
    return np.array([rate for _, rate in sorted(steps)])


def prepare(args: argparse.Namespace) -> torch.Tensor:
    """Write all that the hosts need, since they reach no Hub. Returns the held-out samples."""
    tokenizer = transformers.AutoTokenizer.from_pretrained(args.model)
    model = transformers.AutoModelForCausalLM.from_pretrained(args.model, dtype=torch.float32)
    tokenizer.save_pretrained(args.out / "model")
    model.save_pretrained(args.out / "model")
    write_key(args.out / "team.key")

    packed = importlib.resources.files("healmpi").joinpath("data", "shakespeare.txt.gz")
    text = gzip.decompress(packed.read_bytes()).decode()[: args.letters]
    border = len(text) * 9 // 10
    (args.out / "text.txt").write_text(text[:border], encoding="utf-8")
    tokens = torch.tensor(tokenizer(text[border:], verbose=False).input_ids)
    samples = tokens.unfold(0, args.tokens, args.tokens)
    return samples[torch.linspace(0, len(samples) - 1, HELD_OUT_SAMPLES).long()]


@torch.no_grad()
def loss_of(out: Path, adapter: str | None, samples: torch.Tensor) -> float:
    """The mean loss for a token, with the adapter that a process has saved."""
    model = transformers.AutoModelForCausalLM.from_pretrained(out / "model")
    if adapter is not None:
        model = peft.PeftModel.from_pretrained(model, out / adapter)
    model.eval()
    losses = [model(batch, labels=batch).loss * len(batch) for batch in samples.split(8)]
    return float(sum(losses)) / len(samples)


def report(args: argparse.Namespace, hosts: list[str], held_out: torch.Tensor) -> bool:
    """Print the results. Returns whether they are as they should be."""
    shares = rates_of(args.out) / args.rate
    deviation = (shares - np.minimum.accumulate(shares)).max()
    print(f"the rates of {len(shares)} steps are within {deviation:.1%} of the furthest host's")

    adapters = {(args.out / host / "adapter_model.safetensors").read_bytes() for host in hosts}
    print(f"different models at the end: {len(adapters)}")

    first, team, alone = (loss_of(args.out, name, held_out) for name in (None, hosts[0], "alone"))
    print(f"held-out loss: {first:.4f} at the start, team {team:.4f}, one process {alone:.4f}")
    return deviation <= RATE_TOLERANCE and len(adapters) == 1 and team < alone


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("model", help="its name on the Hugging Face Hub, or its folder")
    parser.add_argument("out", type=Path, help="a new folder")
    parser.add_argument("--mbit-per-s", type=float, default=20)
    parser.add_argument("--steps", type=int, default=150, help="of the fastest host")
    parser.add_argument("--rate", type=float, default=3e-3, help="the first learning rate")
    parser.add_argument("--tokens", type=int, default=32, help="length of a sample")
    parser.add_argument("--batch", type=int, default=2, help="samples in a step")
    parser.add_argument("--letters", type=int, default=2_000_000, help="most of the text to use")
    parser.add_argument("--seed", type=int, default=1)
    args = parser.parse_args()
    for name, value in vars(args).items():
        if isinstance(value, int | float) and not value > 0:
            parser.error(f"{name} = {value} is not allowed: expected a positive number")
    if args.out.exists():
        parser.error(f"out = {args.out} is not allowed: expected a new folder")
    return args


def main() -> None:
    args = parse_arguments()
    transformers.logging.disable_progress_bar()
    held_out = prepare(args)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the hosts end too
    with Hosts(3) as hosts:
        for host in hosts.names:
            hosts.limit(host, args.mbit_per_s)
        run = Run(hosts, args)
        run.train_as_team()
        own_steps = [len(rates_of(args.out, f"{host}*")) for host in hosts.names]
        print(f"steps of each host: {own_steps}", flush=True)
        run.train_alone()
    sys.exit(0 if report(args, hosts.names, held_out) else 1)


if __name__ == "__main__":
    main()
