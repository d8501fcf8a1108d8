"""Three hosts fine-tune a language model with LoRA under failures.

All run docs/examples/trainer_peer.py with the same seed and text: healmpi's Shakespeare, whose last
tenth is held out. After a quarter of the steps, one is killed and replaced by an empty machine.
After two thirds, all get SIGTERM and return. Then one process runs the same script without
a team.
"""

import gzip
import importlib.resources
import os
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest
import torch
from support.jobs.slurm_jobs import interpreter
from support.launch import HUGGING_FACE, ROOT, SUPPORT
from support.learning.tiny_models import CAUSAL, make, packages
from testbed.hosts import Hosts

from healmpi.results import peer_log
from healmpi.transport.tcp.key import write_key

EXAMPLE = SUPPORT / "peer/paced_example.py", ROOT / "docs/examples/trainer_peer.py"
ENVIRONMENT = {
    "OMP_NUM_THREADS": "1",
    "HF_HUB_OFFLINE": "1",
    "FORK_SERVER_IMPORTS": f"{HUGGING_FACE} transformers.trainer transformers.models.gpt2.modeling_gpt2",
}

PORT = 7460
LINK_MBIT = 20
STEPS = 150
TOKENS = 16
LETTERS = 100_000
HELD_OUT_SAMPLES = 200
LONGEST_PHASE_S = 800

RATE = 0.007
"""At this rate, an all-reduce of three batches gains 0.13 of loss, with a spread of 0.02 over seeds.
At 0.03 even that stays on the plateau of 4.69, where chance decides the comparison."""

RATE_TOLERANCE = 0.1
"""Of the first rate. A host learns of the fastest one's steps a little late."""


class Run:
    """The processes on their hosts. Each writes into the folder that has its host's name."""

    def __init__(self, hosts: Hosts, out: Path):
        self._hosts = hosts
        self._out = out
        self._python = interpreter(out)
        self._running: dict[str, subprocess.Popen] = {}

    def train_as_team(self) -> None:
        hosts = self._hosts.names
        out = self._out
        for host in hosts:
            self._start_peer(host)

        self._train_until(1 / 4)
        self._hosts.crash("h1")
        self._running.pop("h1").wait()
        shutil.move(out / "h1", out / "h1-killed")
        self._start_peer("h1")

        self._train_until(2 / 3)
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
        command = [
            *self._hosts.on(host),
            self._python,
            *EXAMPLE,
            "model",
            "text.txt",
            name,
            *options,
        ]
        command += ["--lora", 8, "--tokens", TOKENS, "--batch", 2]
        command += ["--steps", STEPS, "--rate", RATE, "--seed", 1]
        with (self._out / f"{name}.txt").open("a") as output:
            self._running[name] = subprocess.Popen(
                [*map(str, command)],
                cwd=self._out,
                env=os.environ | ENVIRONMENT,
                stdout=output,
                stderr=output,
            )

    def _train_until(self, share: float) -> None:
        """Wait until each host has made a step, and the team this share of them."""
        out = self._out
        self._await(lambda: all(len(rates_of(out, host)) for host in self._running))
        self._await(lambda: self._global_step() >= share * STEPS)

    def _global_step(self) -> int:
        """The rate falls linearly with it."""
        lowest = rates_of(self._out).min()
        return round(STEPS * (1 - lowest / RATE))

    def _finish(self) -> None:
        self._await(self._has_ended)

    def _has_ended(self) -> bool:
        return all(process.returncode == 0 for process in self._running.values())

    def _await(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + LONGEST_PHASE_S
        while not condition():
            assert not self._has_ended(), "the team has finished before all faults"
            assert time.monotonic() < deadline, f"the run has not got on for {LONGEST_PHASE_S} s"
            time.sleep(0.5)
            for name, process in self._running.items():
                assert not process.poll(), (self._out / f"{name}.txt").read_text()


def rates_of(out: Path, folders: str = "*") -> np.ndarray:
    """The learning rate of each step in the logs of these folders, in the order of the clock."""
    steps = []
    for log in map(peer_log.read, out.glob(f"{folders}/peer.h5")):
        if "learning_rate" in log.names:
            rows = log.figures[log.figures["name"] == log.names.index("learning_rate")]
            steps += rows[["time_s", "value"]].tolist()
    return np.array([rate for _, rate in sorted(steps)])


def prepare(out: Path) -> torch.Tensor:
    """Write all that the hosts need. Returns the held-out samples."""
    make("gpt2", CAUSAL, out / "model", vocab_size=384, hidden_size=64, initializer_range=0.1)
    tokenizer = packages()[0].ByT5Tokenizer()
    tokenizer.save_pretrained(out / "model")
    write_key(out / "team.key")

    packed = importlib.resources.files("healmpi").joinpath("data", "shakespeare.txt.gz")
    text = gzip.decompress(packed.read_bytes()).decode()[:LETTERS]
    border = len(text) * 9 // 10
    (out / "text.txt").write_text(text[:border], encoding="utf-8")
    tokens = torch.tensor(tokenizer(text[border:], verbose=False).input_ids)
    samples = tokens.unfold(0, TOKENS, TOKENS)
    return samples[torch.linspace(0, len(samples) - 1, HELD_OUT_SAMPLES).long()]


@torch.no_grad()
def loss_of(out: Path, adapter: str | None, samples: torch.Tensor) -> float:
    """The mean loss for a token, with the adapter that a process has saved."""
    transformers, peft = packages()
    model = transformers.AutoModelForCausalLM.from_pretrained(out / "model")
    if adapter is not None:
        model = peft.PeftModel.from_pretrained(model, out / adapter)
    model.eval()
    losses = [model(batch, labels=batch).loss * len(batch) for batch in samples.split(8)]
    return float(sum(losses)) / len(samples)


@pytest.mark.hosts
@pytest.mark.timeout(900)
def test_a_team_follows_one_schedule_through_its_failures_and_beats_one_process(tmp_path):
    with Hosts(3) as hosts:
        held_out = prepare(tmp_path)
        for host in hosts.names:
            hosts.limit(host, LINK_MBIT)
        run = Run(hosts, tmp_path)
        run.train_as_team()
        run.train_alone()

    shares = rates_of(tmp_path) / RATE
    assert (shares - np.minimum.accumulate(shares)).max() <= RATE_TOLERANCE
    adapters = [tmp_path / host / "adapter_model.safetensors" for host in hosts.names]
    assert len({path.read_bytes() for path in adapters}) == 1
    first, team, alone = (loss_of(tmp_path, name, held_out) for name in (None, "h1", "alone"))
    assert team < alone < first
    for host in hosts.names:
        assert "same batches" not in (tmp_path / f"{host}.txt").read_text()
