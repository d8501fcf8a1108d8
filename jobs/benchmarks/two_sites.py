"""Fine-tunes a language model with the Hugging Face Trainer at two sites, for docs/sites.md.

    python jobs/benchmarks/two_sites.py distilbert/distilgpt2 text.txt out/two-sites

The site `single` has one process, and founds the team. The site `pair` has two ranks under torchrun.
After some rounds it is killed, and it returns when `single` has trained alone for a while. Each has
half of the text, whose last tenth is held out. The exit code is 0 if the held-out loss has fallen,
and all ranks end with the same bits.

It takes up to ten minutes, and needs root: the hosts are those of tests/support/hosts.py.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
import transformers

from healmpi.results import peer_log
from healmpi.transport.tcp.key import write_key

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests" / "support"))
from hosts import Hosts

RANK_PROGRAM = Path(__file__).with_name("two_sites_rank.py")

PYTHON = os.environ.get("PYTHON_EXEC", sys.executable)
"""The interpreter of the sites. torchrun reads the same variable for its ranks."""

HOSTS = {"single": "h1", "pair": "h2"}

PORT = 7460

MOST_HELD_OUT = 64
"""Samples. Each rank evaluates them when it has joined, and at the end."""

STEPS_ALONE = 10

LONGEST_PHASE_S = 600

Event = dict[str, Any]


class Run:
    """The two sites on their hosts. Each life of a site has a name, which its files begin with."""

    def __init__(self, hosts: Hosts, args: argparse.Namespace):
        self._hosts = hosts
        self._args = args
        self._running: dict[str, subprocess.Popen] = {}
        self._lives = 0

    def start(self, site: str, name: str) -> None:
        command: list[Any] = [*self._hosts.on(HOSTS[site]), PYTHON]
        if site == "pair":
            command += ["-m", "torch.distributed.run", "--nproc-per-node", 2]
            command += ["--master-addr", "127.0.0.1", "--master-port", PORT + 1]
        command += [RANK_PROGRAM, name, f"{site}.pt", "--listen", self._address(site)]
        if site == "pair":
            command += ["--join", self._address("single")]
        self._lives += 1
        command += ["--codec", self._args.codec, "--batch", self._args.batch, "--seed", self._lives]
        with (self._args.out / f"{name}.txt").open("w") as output:
            self._running[name] = subprocess.Popen(
                [*map(str, command)],
                cwd=self._args.out,
                env=os.environ | {"GLOO_SOCKET_IFNAME": "lo", "OMP_NUM_THREADS": "1"},
                stdout=output,
                stderr=output,
            )

    def _address(self, site: str) -> str:
        return f"{self._hosts.address(HOSTS[site])}:{PORT}"

    def kill(self, site: str, name: str) -> None:
        self._hosts.crash(HOSTS[site])
        self._running.pop(name).wait()

    def events(self, name: str, rank: int = 0) -> list[Event]:
        path = self._args.out / f"{name}-{rank}.jsonl"
        whole_lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return [json.loads(line) for line in whole_lines]

    def until(self, name: str, holds: Callable[[Event], bool]) -> Event:
        """Wait until a condition holds for the latest event of a site, and return that."""
        deadline = time.monotonic() + LONGEST_PHASE_S
        while not ((events := self.events(name)) and holds(events[-1])):
            for other, process in self._running.items():
                if process.poll():
                    sys.exit(f"{other} has failed; see {self._args.out / other}.txt")
            if time.monotonic() > deadline:
                sys.exit(f"{name} has not got on for {LONGEST_PHASE_S} s")
            time.sleep(0.2)
        return events[-1]

    def train_together(self, name: str) -> None:
        """Start a life of `pair`, and wait for its rounds."""
        begun_s = time.time()
        self.start("pair", name)
        self.until(name, lambda _: True)
        joined = self.events(name)[0]
        print(f"{name} has the team's model {joined['time_s'] - begun_s:.0f} s after its start")
        last = self.until(name, lambda event: event["round"] >= joined["round"] + self._args.rounds)
        rounds = last["round"] - joined["round"]
        round_s = (last["time_s"] - joined["time_s"]) / rounds
        print(f"  held-out loss {joined['loss']:.3f}; then {rounds} rounds of {round_s:.1f} s")

    def finish(self) -> None:
        (self._args.out / "stop").touch()
        for name, process in self._running.items():
            if process.wait(LONGEST_PHASE_S):
                sys.exit(f"{name} has failed; see {self._args.out / name}.txt")


def prepare(args: argparse.Namespace) -> None:
    """Write all that the sites need, since the hosts reach no Hub."""
    tokenizer = transformers.AutoTokenizer.from_pretrained(args.model)
    tokens = torch.tensor(tokenizer(args.text.read_text(encoding="utf-8"), verbose=False).input_ids)
    if len(tokens) < 20 * args.tokens:
        refuse(f"{args.text} has {len(tokens)} tokens; expected at least {20 * args.tokens}")
    samples = tokens.unfold(0, args.tokens, args.tokens)
    trained, held_out = samples.tensor_split([len(samples) * 9 // 10])
    model = transformers.AutoModelForCausalLM.from_pretrained(args.model, dtype=torch.float32)
    model.save_pretrained(args.out / "model")
    print(f"{model.num_parameters()} parameters, {len(samples)} samples of {args.tokens} tokens")
    stride = max(1, len(held_out) // MOST_HELD_OUT)
    torch.save(held_out[::stride][:MOST_HELD_OUT].clone(), args.out / "held-out.pt")
    for site, half in zip(HOSTS, trained.tensor_split(2), strict=True):
        torch.save(half.clone(), args.out / f"{site}.pt")
    write_key(args.out / "team.key")


def train(run: Run) -> None:
    run.start("single", "single")
    run.until("single", lambda _: True)
    run.train_together("pair")
    killed_s = time.time()
    run.kill("pair", "pair")
    alone = run.until("single", lambda event: event["members"] == 1)
    print(
        f"pair is killed; single trains on, and is alone after {alone['time_s'] - killed_s:.0f} s"
    )
    run.until("single", lambda event: event["step"] >= alone["step"] + STEPS_ALONE)
    run.train_together("pair-again")
    run.finish()


def report(run: Run, folder: Path) -> bool:
    """Print the results. Returns whether they are as they should be."""
    first = run.events("single")[0]
    ranks = [("single", 0), ("pair-again", 0), ("pair-again", 1)]
    ends = [run.events(name, rank)[-1] for name, rank in ranks]
    print(
        f"held-out loss {first['loss']:.3f} at the start, and after {ends[0]['time_s'] - first['time_s']:.0f} s:"
    )
    for (name, rank), end in zip(ranks, ends, strict=True):
        print(
            f"  {name}, rank {rank}: {end['loss']:.3f}, {end['step']} steps, model {end['digest']}"
        )
    for name in ("single", "pair-again"):
        print(f"log of {name}: {peer_log.read(folder / f'{name}.h5').facts()}")
    are_equal = len({end["digest"] for end in ends}) == 1
    return are_equal and ends[0]["loss"] < first["loss"]


def refuse(why: str) -> None:
    print(why, file=sys.stderr)
    sys.exit(2)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("model", help="its name on the Hugging Face Hub, or its folder")
    parser.add_argument("text", type=Path, help="the text file")
    parser.add_argument("out", type=Path, help="a new folder")
    parser.add_argument("--codec", default="int8", help="rule.codec")
    parser.add_argument("--mbit-per-s", type=float, default=100)
    parser.add_argument("--rounds", type=int, default=6, help="before the kill, and after it")
    parser.add_argument("--tokens", type=int, default=32, help="length of a sample")
    parser.add_argument("--batch", type=int, default=4, help="samples of a rank in a step")
    args = parser.parse_args()
    if not args.text.is_file():
        refuse(f"text = {args.text} is not allowed: expected a file")
    if args.out.exists():
        refuse(f"out = {args.out} is not allowed: expected a new folder")
    prepare(args)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the sites end too
    with Hosts(len(HOSTS)) as hosts:
        for host in HOSTS.values():
            hosts.limit(host, args.mbit_per_s)
        run = Run(hosts, args)
        train(run)
    sys.exit(0 if report(run, args.out) else 1)


if __name__ == "__main__":
    main()
