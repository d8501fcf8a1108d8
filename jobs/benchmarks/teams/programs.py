"""How a process joins its team, with each of the libraries that are compared.

All addresses are on loopback, and the ports are fixed: rivals.py has a network of its own.
"""

from __future__ import annotations

import contextlib
import itertools
import multiprocessing
import signal
from collections.abc import Callable, Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any, NamedTuple

import torch

import healmpi
from healmpi.files.atomic import replacing

HOST, LIGHTHOUSE_PORT, FIRST_PORT = "127.0.0.1", 7459, 7460


class Place(NamedTuple):
    """What a process knows of its team. The folder holds `team.key`, and hivemind's addresses."""

    index: int
    size: int
    local_steps: int
    founds: bool
    folder: Path


class Member(NamedTuple):
    """What the training loop uses. It calls the last two around each step of the optimizer."""

    optimizer: torch.optim.Optimizer
    averages: Callable[[], int]
    before_step: Callable[[], object] = lambda: None
    after_step: Callable[[], object] = lambda: None


@contextlib.contextmanager
def bare(model: torch.nn.Module, optimizer: torch.optim.SGD, place: Place) -> Iterator[Member]:
    yield Member(optimizer, lambda: 0)


@contextlib.contextmanager
def peer(model: torch.nn.Module, optimizer: torch.optim.SGD, place: Place) -> Iterator[Member]:
    others = [f"{HOST}:{FIRST_PORT + index}" for index in range(place.size)]
    with healmpi.Peer(
        model,
        listen=others.pop(place.index),
        join=[] if place.founds else others,
        key=place.folder / "team.key",
        options={"learner.local_steps": place.local_steps} if place.local_steps else {},
    ) as mine:
        yield Member(optimizer, lambda: mine.round, after_step=mine.step)


def lighthouse(heartbeat_timeout_ms: int = 500) -> None:
    """Be torchft's coordinator. By default it would wait 5 s for a dead process."""
    from torchft.coordination import LighthouseServer

    _server = LighthouseServer(
        bind=f"{HOST}:{LIGHTHOUSE_PORT}",
        min_replicas=1,
        join_timeout_ms=30_000,  # a wait below one period would split the team
        quorum_tick_ms=10,
        heartbeat_timeout_ms=heartbeat_timeout_ms,
    )
    signal.pause()


@contextlib.contextmanager
def torchft_manager(
    model: torch.nn.Module,
    index: int,
    host: str = HOST,
    lighthouse_host: str = HOST,
    **options: Any,
) -> Iterator:
    """The manager of a replica with one rank. Its store lasts as long as the block."""
    import torchft

    store = torch.distributed.TCPStore(host, 0, is_master=True, wait_for_workers=False)
    yield torchft.Manager(
        load_state_dict=model.load_state_dict,
        state_dict=model.state_dict,
        rank=0,
        world_size=1,
        store_addr=host,
        store_port=store.port,
        lighthouse_addr=f"http://{lighthouse_host}:{LIGHTHOUSE_PORT}",
        replica_id=str(index),
        hostname=host,
        init_sync=False,
        **options,
    )


@contextlib.contextmanager
def _manager(model: torch.nn.Module, place: Place, in_background: bool) -> Iterator:
    import torchft

    short = timedelta(seconds=1)
    with torchft_manager(
        model,
        place.index,
        pg=torchft.ProcessGroupGloo(timeout=short),
        min_replica_size=1,
        use_async_quorum=in_background,
        timeout=2 * short,
        connect_timeout=short,
        quorum_retries=1000,  # so that it outlasts a restart of the lighthouse
    ) as manager:
        yield manager


@contextlib.contextmanager
def local_sgd(model: torch.nn.Module, optimizer: torch.optim.SGD, place: Place) -> Iterator[Member]:
    from torchft.local_sgd import LocalSGD

    with (
        _manager(model, place, in_background=False) as manager,
        LocalSGD(manager, model, optimizer, place.local_steps) as local,
    ):
        local.sync()  # or a newcomer would lose the steps before its first average
        yield Member(optimizer, manager.current_step)


@contextlib.contextmanager
def each_step(model: torch.nn.Module, optimizer: torch.optim.SGD, place: Place) -> Iterator[Member]:
    import torchft

    def average_gradients() -> None:
        # The DistributedDataParallel of torchft 0.2.0 fails an assertion when a process is killed.
        for work in [manager.allreduce(parameter.grad) for parameter in model.parameters()]:
            work.wait()

    with _manager(model, place, in_background=True) as manager:
        yield Member(torchft.Optimizer(manager, optimizer), manager.current_step, average_gradients)


@contextlib.contextmanager
def swarm(model: torch.nn.Module, optimizer: torch.optim.SGD, place: Place) -> Iterator[Member]:
    import hivemind

    # Forked processes would share its locks, and a killed one would never release them.
    hivemind.utils.MPFuture.reset_backend()
    hivemind.utils.asyncio._AsyncContextWrapper.EXECUTOR_LOCK = multiprocessing.Lock()
    # Killed processes leave their sockets behind.
    hivemind.p2p.P2P._UNIX_SOCKET_PREFIX = f"/unix{place.folder}/"
    own = place.folder / f"{place.index}.address"
    dht = hivemind.DHT(
        [file.read_text() for file in place.folder.glob("*.address") if file != own],
        start=True,
        host_maddrs=[f"/ip4/{HOST}/tcp/0"],
        auto_nat=False,
        nat_port_map=False,
        use_relay=False,
    )
    with replacing(own) as draft:
        draft.write_text(str(dht.get_visible_maddrs()[0]))
    every = place.local_steps // 4
    shared = hivemind.Optimizer(
        dht=dht,
        run_id="team",
        optimizer=optimizer,
        batch_size_per_step=every,
        target_batch_size=place.local_steps * place.size,
        use_local_updates=True,
        matchmaking_time=2,
        averaging_timeout=6,
        load_state_timeout=6,
        averager_opts={"request_timeout": 1},
        tracker_opts={"default_refresh_period": 1, "metadata_expiration": 10},
    )
    if not place.founds:
        shared.load_state_from_peers()
    steps = itertools.count(1)

    def report() -> None:
        # Each call signs and publishes a record. At every step, these would swamp the cores.
        if next(steps) % every == 0:
            optimizer.zero_grad()
            shared.step()

    yield Member(optimizer, lambda: shared.local_epoch, after_step=report)


class Program(NamedTuple):
    """A way to train together: the module that it needs, and its coordinator if it has one."""

    module: str
    join: Callable[..., contextlib.AbstractContextManager[Member]]
    coordinator: Callable[[], None] | None = None


PROGRAMS = {
    "bare": Program("torch", bare),
    "healmpi": Program("healmpi.peer.peer", peer),
    "torchft-local": Program("torchft", local_sgd, lighthouse),
    "torchft-step": Program("torchft", each_step, lighthouse),
    "hivemind": Program("hivemind", swarm),
}
