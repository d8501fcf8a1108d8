"""torchrun's own agent, which restarts DDP from a checkpoint whenever a machine comes or goes.

The options of its rendezvous are whole seconds, and it polls once a second. In compressed time it
would do little else, so here it is built with shorter times than a user can set.
"""

from __future__ import annotations

import os
import signal
import time
from datetime import timedelta

import torch
import torch.distributed as dist
from learners.torchft_setup import HOST, LIGHTHOUSE_PORT
from spot_parts.student import Board, Student, ticks
from spot_parts.trace import Machine
from testbed.supervisor import end_with_parent
from torch.distributed.elastic import rendezvous
from torch.distributed.elastic.multiprocessing import DefaultLogsSpecs
from torch.distributed.elastic.rendezvous import c10d_rendezvous_backend, dynamic_rendezvous
from torch.distributed.launcher.api import LaunchConfig, elastic_launch

from healmpi.files.atomic import replacing

POLL_S = 0.05
HEARTBEAT_S = 0.2
LAST_CALL = timedelta(seconds=0.2)
TIMEOUT_S = 2
MOST_RESTARTS = 1_000_000


def rendezvous_store() -> None:
    _store = dist.TCPStore(HOST, LIGHTHOUSE_PORT, is_master=True, wait_for_workers=False)
    signal.pause()


def _quick_rendezvous(parameters: rendezvous.RendezvousParameters) -> rendezvous.RendezvousHandler:
    backend, store = c10d_rendezvous_backend.create_backend(parameters)
    handler = dynamic_rendezvous.DynamicRendezvousHandler.from_backend(
        parameters.run_id,
        store,
        backend,
        parameters.min_nodes,
        parameters.max_nodes,
        local_addr=HOST,
        timeout=dynamic_rendezvous.RendezvousTimeout(last_call=LAST_CALL),
        keep_alive_interval=HEARTBEAT_S,
    )
    handler._state_holder._cache_duration = POLL_S
    dynamic_rendezvous._delay = lambda seconds: time.sleep(POLL_S)
    # This walks the stack for a log that is off. It takes 70 % of the time of agents that share cores.
    dynamic_rendezvous.get_method_name = lambda: ""
    # An agent fails if another dies during a rendezvous, and would then close it for all.
    handler.shutdown = lambda: True
    return handler


def agent(board: Board, machine: Machine) -> None:
    # By default, workers keep calling the store of their first rank 0, even after its death.
    os.environ["TORCH_DISABLE_SHARE_RDZV_TCP_STORE"] = "1"
    rendezvous.rendezvous_handler_registry._registry["c10d"] = _quick_rendezvous
    config = LaunchConfig(
        min_nodes=1,
        max_nodes=board.run.processes,
        nproc_per_node=1,
        logs_specs=DefaultLogsSpecs(str(board.folder)),
        run_id="spot",
        rdzv_backend="c10d",
        rdzv_endpoint=f"{HOST}:{LIGHTHOUSE_PORT}",
        rdzv_configs={"is_host": False, "read_timeout": TIMEOUT_S},
        local_addr=HOST,
        max_restarts=MOST_RESTARTS,
        monitor_interval=POLL_S,
        start_method="fork",
    )
    elastic_launch(config, _work)(board, machine)


def _join_group() -> None:
    """Meet at the store that is always there. A call to a rank 0 that is not yet up costs 0.5 s."""
    timeout = timedelta(seconds=TIMEOUT_S)
    store = dist.TCPStore(HOST, LIGHTHOUSE_PORT, timeout=timeout)
    dist.init_process_group(
        "gloo",
        store=dist.PrefixStore(os.environ["MASTER_PORT"], store),
        rank=int(os.environ["RANK"]),
        world_size=int(os.environ["WORLD_SIZE"]),
        timeout=timeout,
    )


def _work(board: Board, machine: Machine) -> None:
    """Train from the checkpoint, which is on a shared disk and is written after every step."""
    end_with_parent()
    signal.signal(signal.SIGTERM, signal.SIG_DFL)  # the fork has inherited the agent's handler
    student = Student(board.run)
    _join_group()
    checkpoint = board.folder / "checkpoint.pt"
    if checkpoint.exists():
        state = torch.load(checkpoint)
        student.model.load_state_dict(state["model"])
        student.optimizer.load_state_dict(state["optimizer"])
    wrapper = torch.nn.parallel.DistributedDataParallel(student.model)

    for tick in ticks(board, machine, student):
        student.backward([machine], tick, wrapper)
        common_tick = torch.tensor(tick)
        dist.broadcast(common_tick, src=0)
        student.update(common_tick.item())
        if dist.get_rank() == 0:
            state = {
                "model": student.model.state_dict(),
                "optimizer": student.optimizer.state_dict(),
            }
            with replacing(checkpoint, checkpoint.with_suffix(f".{machine.number}")) as draft:
                torch.save(state, draft)
            board.show(student.model)
