"""The methods in which all processes make the same steps: DDP, PowerSGD and streaming DiLoCo."""

import os
from datetime import timedelta

import torch
import torch.distributed as dist
from learners.process import WAIT_S, Learner, join_group
from learners.torchft_setup import LIGHTHOUSE_PORT, torchft_manager
from torch import nn
from torch.distributed.algorithms.ddp_comm_hooks.powerSGD_hook import PowerSGDState, powerSGD_hook
from torch.nn.utils import parameters_to_vector, vector_to_parameters

UNCOMPRESSED_STEPS = 2
"""The fewest with which torch's PowerSGD can begin."""

ONE_BUCKET_MB = 1024
"""With several buckets, PowerSGD's hook can start its all-reduces in different orders."""

OUTER_RATE = 0.7
"""That of DiLoCo, and the default of a peer."""

FRAGMENTS = 6
LOCAL_WEIGHT = 0.5
"""Of a process's own fragment beside a late average, as in Streaming DiLoCo (arXiv 2501.18512)."""


def _step_together(learner: Learner, turn: int, wrapper: nn.Module | None = None) -> None:
    """Train until about the end of the time. The processes wait for each other every `turn` steps.

    The first one names the last step at least a turn ahead, so all see it in time.
    """
    run = learner.run
    last_step = learner.board.last_step
    learner.begin()
    while learner.steps < last_step.value:
        if learner.index == 0 and learner.steps and learner.steps % turn == 0:
            fitting = round(learner.steps * run.duration_s / learner.elapsed_s)
            if fitting < learner.steps + 2 * turn:
                last_step.value = min(last_step.value, max(fitting, learner.steps + turn))
        learner.step(wrapper)


def train_with_ddp(learner: Learner) -> None:
    join_group(learner)
    _step_together(learner, turn=1, wrapper=nn.parallel.DistributedDataParallel(learner.model))
    learner.end(averages=learner.steps)


def train_with_powersgd(learner: Learner) -> None:
    join_group(learner)
    wrapper = nn.parallel.DistributedDataParallel(learner.model, bucket_cap_mb=ONE_BUCKET_MB)
    state = PowerSGDState(
        process_group=None,
        matrix_approximation_rank=learner.run.rank,
        start_powerSGD_iter=UNCOMPRESSED_STEPS,
    )
    wrapper.register_comm_hook(state, powerSGD_hook)
    # On a slow link these would take most of a short run, so they come first and teach nothing.
    for _ in range(UNCOMPRESSED_STEPS):
        learner.backward(wrapper)
    _step_together(learner, turn=1, wrapper=wrapper)
    learner.end(averages=learner.steps)


def fragments_of(model: nn.Module) -> list[nn.ParameterList]:
    """Deal out the tensors, so that the fragments have about equal sizes."""
    fragments = [nn.ParameterList() for _ in range(FRAGMENTS)]
    for parameter in sorted(model.parameters(), key=torch.numel, reverse=True):
        smallest = min(fragments, key=lambda fragment: sum(map(torch.numel, fragment)))
        smallest.append(parameter)
    return fragments


def _outer_optimizer(fragment: nn.Module, momentum: float) -> torch.optim.SGD:
    if momentum:
        return torch.optim.SGD(fragment.parameters(), OUTER_RATE, momentum, nesterov=True)
    return torch.optim.SGD(fragment.parameters(), lr=1.0)


def train_with_diloco(learner: Learner) -> None:
    """Run torchft's streaming DiLoCo, in float32: its quantization needs a GPU."""
    os.environ.update(TORCHFT_USE_OTEL="false", RUST_LOG="ERROR", no_proxy="*")
    from torchft import ProcessGroupGloo
    from torchft.coordination import LighthouseServer
    from torchft.local_sgd import DiLoCo

    run = learner.run
    hosts = learner.board.network.hosts
    if learner.index == 0:
        _lighthouse = LighthouseServer(
            f"{hosts[0]}:{LIGHTHOUSE_PORT}", min_replicas=run.processes, quorum_tick_ms=10
        )
    join_group(learner)
    fragments = fragments_of(learner.model)
    with torchft_manager(
        learner.model,
        learner.index,
        host=hosts[learner.index],
        lighthouse_host=hosts[0],
        pg=ProcessGroupGloo(timeout=timedelta(seconds=WAIT_S)),
        min_replica_size=run.processes,
        use_async_quorum=False,
        heartbeat_interval=timedelta(seconds=1),
    ) as manager:
        manager.start_quorum()  # connects before the clock starts
        turn = run.period // FRAGMENTS
        with DiLoCo(
            manager,
            fragments,
            learner.optimizer,
            [_outer_optimizer(fragment, run.outer_momentum) for fragment in fragments],
            sync_every=run.period,
            use_bucketization=True,
            fragment_sync_delay=run.delay,
            fragment_update_alpha=LOCAL_WEIGHT if run.delay else 0.0,
        ):
            _step_together(learner, turn)
        assert manager.current_step() == learner.steps // turn, "torchft has discarded an average"
        learner.end(averages=learner.steps / run.period)

        # Peers end with an average too.
        mean = parameters_to_vector(learner.model.parameters()).detach() / run.processes
        dist.all_reduce(mean)
        vector_to_parameters(mean, learner.model.parameters())
        manager.shutdown()
        dist.barrier()  # the lighthouse must outlast all managers
