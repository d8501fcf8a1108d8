"""What a machine runs, with each of the methods. It runs that until it is killed."""

import functools
from collections.abc import Callable
from datetime import timedelta
from typing import Any, NamedTuple

import torch
from learners.network import FIRST_PORT
from learners.runs import PEER, WAITING_PEER
from learners.torchft_setup import HOST, lighthouse, torchft_manager
from spot_parts.student import Board, Student, ticks
from spot_parts.trace import Machine
from torch.nn.utils import parameters_to_vector, vector_to_parameters

import healmpi

TORCHFT_TIMEOUT = timedelta(seconds=1)
TORCHFT_RETRIES = 1_000_000
TORCHFT_SILENCE_MS = 300
"""After three missed heartbeats, torchft's lighthouse takes a machine for dead."""


def _address(machine: Machine) -> str:
    return f"{HOST}:{FIRST_PORT + machine.number}"


def train_as_peer(board: Board, machine: Machine) -> None:
    """Join the older machines. No process outlives its machine, and nothing is saved."""
    student = Student(board.run)
    join = [_address(other) for other in board.alive if other.number < machine.number]
    options = {"learner.local_steps": board.run.period} if board.run.period else {}
    with healmpi.Peer(
        student.model,
        listen=_address(machine),
        join=join,
        key=board.key,
        options=options,
        wait=True if board.run.method == WAITING_PEER else None,
    ) as peer:
        for tick in ticks(board, machine, student):
            student.backward(machine, tick)
            student.update(tick)
            peer.step()
            if board.is_oldest(machine):
                board.show(peer.global_model())


def train_with_torchft(board: Board, machine: Machine) -> None:
    """Average the gradients of each step in one message. A newcomer gets AdamW's state, too."""
    import torchft

    student = Student(board.run)
    optimizer = student.optimizer
    with torchft_manager(
        student.model,
        machine.number,
        pg=torchft.ProcessGroupGloo(timeout=TORCHFT_TIMEOUT),
        min_replica_size=1,
        use_async_quorum=False,  # so that even a newcomer's first batch counts
        timeout=TORCHFT_TIMEOUT,
        connect_timeout=TORCHFT_TIMEOUT,
        # So that it outlasts its lighthouse: the model would be lost if all processes ended.
        quorum_timeout=timedelta(seconds=board.run.duration_s),
        quorum_retries=TORCHFT_RETRIES,
    ) as manager:
        manager.register_state_dict_fn("optimizer", optimizer.load_state_dict, optimizer.state_dict)
        for tick in ticks(board, machine, student):
            # A failed exchange is repeated without a new sleep, as if the gradient were kept.
            while not _try_step(manager, student, machine, tick):
                continue
            if board.is_oldest(machine):
                board.show(student.model)


def _try_step(manager: Any, student: Student, machine: Machine, tick: int) -> bool:
    manager.start_quorum()
    student.backward(machine, tick)

    # The tick is averaged too, or replicas would drift apart with different rates.
    mean_tick = torch.tensor(float(tick))
    tensors = [mean_tick, *(parameter.grad for parameter in student.model.parameters())]
    message = parameters_to_vector(tensors)
    manager.allreduce(message).wait()
    if not manager.should_commit():
        return False
    vector_to_parameters(message, tensors)
    student.update(mean_tick.item())
    return True


class Method(NamedTuple):
    """A way to train. The search for a rate begins at the usual."""

    module: str
    train: Callable[[Board, Machine], None]
    usual_rate: float
    coordinator: Callable[[], None] | None = None


METHODS = {
    PEER: Method("healmpi.peer.peer", train_as_peer, 0.008),
    WAITING_PEER: Method("healmpi.peer.peer", train_as_peer, 0.008),
    "torchft": Method(
        "torchft", train_with_torchft, 0.004, functools.partial(lighthouse, TORCHFT_SILENCE_MS)
    ),
}
