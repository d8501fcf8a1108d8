"""A member that ends itself in a given way, at a given moment. Each step adds 1 to its model.

It runs in a folder that has `team.key`, and leaves these files:

    pid-RANK   once it runs; a hub writes pid-hub
    made       the value of its model after the last step
    saving     while a slow save is under way
"""

import contextlib
import itertools
import json
import multiprocessing
import os
import resource
import signal
import sys
import threading
import time
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[2]))  # tests/

import torch
from support.peer.peers import DEADLINE_S, Tally
from torch import distributed

import healmpi
from healmpi.cli.dispatch import main

OPTIONS = {"learner.local_steps": 20}
PRIVATE = {"privacy.unit": "node", "privacy.noise": 1e-7, "privacy.clip_norm": 1e4}
"""Its noise is too small to hide a step."""

STEPS = 30
"""It ends after at least so many, between two rounds."""

OTHER_VALUE = -1000.0
"""That of the model during a validation."""

VALIDATION_S = 1.5
"""Longer than a signal waits for a step of a model that can be read."""

SITES = "ddp", "fsdp"


class Case(NamedTuple):
    kind: str
    way: str
    moment: str

    @property
    def ranks(self):
        return 2 if self.kind in SITES else 1

    @property
    def failing_rank(self):
        return 0 if self.moment == "save" else self.ranks - 1


class Counter(Tally):
    def forward(self, _):
        return -self.counts.sum()


def slow_down_saves():
    sync = os.fsync

    def sync_slowly(descriptor):
        Path("saving").touch()
        time.sleep(0.3)
        Path("saving").unlink(missing_ok=True)  # a private loop syncs its budget meanwhile
        sync(descriptor)

    os.fsync = sync_slowly


def end_with_the_script(_):
    """The workers of a fork server would outlive a killed script, and keep its output open."""

    def watch():
        multiprocessing.parent_process().join()
        os._exit(0)

    threading.Thread(target=watch, daemon=True).start()


LOADING = {
    "workers": {"num_workers": 2, "worker_init_fn": end_with_the_script},
    "forks": {"num_workers": 2, "multiprocessing_context": "fork"},
}
"""Arguments of the DataLoader, for the ways in which its workers die first."""


def signal_all(number):
    others = {int(path.read_text()) for path in Path().glob("pid-?")} - {os.getpid()}
    for process in (*others, os.getpid()):
        os.kill(process, number)


def strike(way):
    if way == "exception":
        raise LookupError("the loop has failed")
    if way == "exit":
        sys.exit(3)
    if way not in LOADING:
        signal_all(signal.Signals[way])
        return
    workers = multiprocessing.active_children()
    for delay_s, worker in zip((0, 0.05), workers, strict=False):
        threading.Timer(delay_s, worker.kill).start()
    threading.Timer(0.1, signal_all, [signal.SIGTERM]).start()
    time.sleep(DEADLINE_S)


def spread(model, kind, rank):
    if kind not in SITES:
        return model
    store = Path("store").absolute().as_uri()
    distributed.init_process_group("gloo", init_method=store, rank=rank, world_size=2)
    if kind == "ddp":
        return torch.nn.parallel.DistributedDataParallel(model)
    from torch.distributed.fsdp import fully_shard

    return fully_shard(model)


def train(case, rank, arguments):
    Path(f"pid-{rank}").write_text(str(os.getpid()))
    model = spread(Counter(), case.kind, rank)
    optimizer = torch.optim.SGD(model.parameters(), 1)
    (weights,) = model.parameters()
    batches = iter(torch.utils.data.DataLoader(range(10**6), **LOADING.get(case.way, {})))
    strikes = rank == case.failing_rank
    if strikes and case.moment == "joining":
        signal.signal(signal.SIGALRM, lambda *_: strike(case.way))
        signal.alarm(1)
    if case.kind in SITES:
        arguments["process_group"] = distributed.group.WORLD
    options = OPTIONS | PRIVATE if case.kind == "private" else OPTIONS
    peer = healmpi.Peer(model, key="team.key", options=options, timeout=DEADLINE_S, **arguments)

    with contextlib.nullcontext() if case.way == "exit" else peer:
        first = peer.progress
        for step, batch in zip(itertools.count(1), batches):
            optimizer.zero_grad()
            model(batch).backward()
            optimizer.step()
            if strikes and case.moment == "step" and step == STEPS:
                strike(case.way)
            peer.step()
            if rank == case.failing_rank:
                Path("new").write_text(str(first + step))
                Path("new").replace("made")
            time.sleep(0.01)
            if strikes and case.moment == "save" and step >= STEPS and Path("saving").exists():
                strikes = False
                strike(case.way)
            if case.moment == "validation" and step == STEPS:
                trained = weights.detach().clone()
                weights.detach().fill_(OTHER_VALUE)
                if strikes:
                    strike(case.way)
                time.sleep(VALIDATION_S)
                weights.detach().copy_(trained)


def run(fields, rank, arguments):
    """rank: None for a hub."""
    case = Case(*fields)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run in the background
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if case.moment == "save":
        slow_down_saves()
    if rank is None:
        Path("pid-hub").write_text(str(os.getpid()))
        sys.exit(main(["hub", "--key", "team.key", *arguments]))
    train(case, rank, arguments)


if __name__ == "__main__":
    run(*json.loads(sys.argv[1]))
