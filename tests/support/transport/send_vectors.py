"""Sends vectors of many lengths between all ranks and verifies that they never change.

    mpirun ... python -m mpi4py tests/support/transport/send_vectors.py

Each rank hosts two nodes. In each tick every node sends two vectors to every other node. All
received vectors are kept and compared at the end: later messages must not overwrite them.
"""

import itertools

import numpy as np

from healmpi.algorithms.averages.mean import Mean
from healmpi.clocks.lockstep.mpi import MpiTransport
from healmpi.messages import MODEL, Message
from healmpi.transport.mpi.steps import APART_BYTES, RECEIVED
from healmpi.transport.mpi.transport import MPI, place

FLOATS = [0, 1, *(APART_BYTES // 4 + more for more in (-1, 0, 1)), 61_706, 2**18 + 1]


def values(source: int, target: int, floats: int, number: int) -> np.ndarray:
    """Return the vector that a node sends to another one. On the same rank the target gets this
    very array.
    """
    found = np.random.default_rng([source, target, floats, number]).random(floats, np.float32)
    found.flags.writeable = False
    return found


def exchange(checks: bool) -> int:
    """Send vectors of all lengths, one length in each tick. Return how many arrived as MPI messages
    of their own.
    """
    rank, ranks = place()
    nodes, own = range(2 * ranks), (2 * rank, 2 * rank + 1)
    world = MpiTransport(len(nodes), 10, Mean(), 60.0, wire_checks=checks)
    kept, tick = [], 0
    for floats in FLOATS:
        for node in own:
            others = itertools.product((other for other in nodes if other != node), range(2))
            world.act(
                node,
                tick,
                [
                    Message(MODEL, node, to, 1, tick, values(node, to, floats, one), one)
                    for to, one in others
                ],
            )
        tick, _, inbox = world.advance(tick, tick + 5)
        for node in own:
            came = inbox[node]
            assert [(one.source, one.number) for one in came] == [
                (other, one) for other in nodes if other != node for one in range(2)
            ]
            kept += came
    assert tick == len(FLOATS), "messages arrive in the next tick"
    for message in kept:
        expected = values(message.source, message.target, len(message.payload), message.number)
        assert (
            message.payload.tobytes() == expected.tobytes() and not message.payload.flags.writeable
        )
    world.finish()
    return world.facts.counts[RECEIVED]


if __name__ == "__main__":
    apart = sum(4 * floats >= APART_BYTES for floats in FLOATS)
    remote = 2 * 2 * (2 * place()[1] - 2)
    assert (exchange(False), exchange(True)) == (apart * remote, 0), (
        "only large vectors are sent separately, and none with wire checks"
    )
    print(f"rank {MPI.COMM_WORLD.Get_rank()} has the right bits", flush=True)
