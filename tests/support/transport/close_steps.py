"""Closes steps with random messages and proposals, and then lets one rank stay away from a step.

    mpirun ... python -m mpi4py tests/support/transport/close_steps.py

Each rank hosts one node. All ranks draw the same plan, so each knows what it must receive.
"""

import random

import numpy as np
import pytest

from healmpi.algorithms.averages.mean import Mean
from healmpi.clocks.lockstep.mpi import MpiTransport
from healmpi.messages import MODEL, Message
from healmpi.transport.interface import FAILED, StepTimeout
from healmpi.transport.mpi.transport import MPI, place

FLOATS = (1, 1, 1, 1500, 20_000)
RANK, RANKS = place()


def random_steps(checks: bool) -> None:
    world, plan, tick = MpiTransport(RANKS, 1, Mean(), 60.0, checks), random.Random(1), 0
    for _ in range(60):
        sent = [
            (*plan.sample(range(RANKS), 2), number, plan.choice(FLOATS))
            for number in range(plan.choice((0, 0, 1, 3, 150)))
        ]
        wakes = [tick + plan.randint(2, 2**40) for _ in range(RANKS)]
        for source, target, number, floats in sent:
            if source == RANK:
                vector = np.full(floats, number, np.float32)
                world.act(RANK, tick, [Message(MODEL, source, target, 0, tick, vector, number)])
        closed = world.advance(tick, wakes[RANK])
        came = closed.inbox.get(RANK, [])
        assert [(one.source, one.target, one.number, len(one.payload)) for one in came] == sorted(
            one for one in sent if one[1] == RANK
        )
        assert all(one.tick == tick and (one.payload == one.number).all() for one in came)
        assert closed.tick == (tick + 1 if sent else min(wakes))
        tick = closed.tick
    assert world.advance(tick, FAILED if RANK == RANKS - 1 else tick + 1).tick == FAILED
    world.finish()


def deadline() -> None:
    """Rank 0 closes a step alone. Its message is not received, and the others never come."""
    world = MpiTransport(RANKS, 1, Mean(), 0.05)
    if RANK == 0:
        world.act(0, 0, [Message(MODEL, 0, 1, 0, 0, None, 0)])
        with pytest.raises(StepTimeout, match="rank 0 has waited"):
            world.advance(0, 1)
        print("rank 0 has met its deadline", flush=True)
    MPI.COMM_WORLD.Barrier()
    # No message may be under way when MPI ends.
    if RANK == 1:
        world._steps._comm.Recv(bytearray(1000), 0)


if __name__ == "__main__":
    random_steps(False)
    random_steps(True)
    MPI.COMM_WORLD.Barrier()
    deadline()
