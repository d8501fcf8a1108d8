"""Two hubs average long vectors, and pass the average on to a client. Run with mpirun on 3 ranks."""

import numpy as np

from healmpi.algorithms.averages.mean import Mean
from healmpi.algorithms.averaging import MOST_AT_ONCE, is_finite, is_noted_finite
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.clocks.lockstep.mpi import MpiTransport
from healmpi.messages import Message
from healmpi.node import EnterGroup

FLOATS, HUBS, CLIENT = MOST_AT_ONCE + 100, (0, 1), 2

transport = MpiTransport(3, FLOATS, Mean(), 60.0)
rank = transport.rank
np.seterr(over="ignore")

# The sum of two large numbers overflows: in no slice, in that of hub 0, in that of hub 1.
for epoch, large_at in enumerate([None, 0, FLOATS - 1]):
    tick = 10 * epoch
    vector = np.ones(FLOATS, np.float32)
    if large_at is not None:
        vector[large_at] = 3e38
    if rank in HUBS:
        transport.act(rank, tick, [EnterGroup(epoch, HUBS, (1, 1), vector, False)])
    transport.advance(tick, tick + 1)
    outcomes = transport.advance(tick + 1, tick + 2).outcomes
    average = outcomes[0][1].vector if rank in HUBS else None
    if rank == 0:
        transport.act(0, tick + 2, [Message(GLOBAL_MODEL, 0, CLIENT, 1, tick + 2, average)])
    inbox = transport.advance(tick + 2, tick + 3).inbox
    if rank == CLIENT:
        average = inbox[CLIENT][0].payload
    assert np.isfinite(average).all() == (large_at is None)
    assert is_noted_finite(average) == is_finite(average) == (large_at is None)

transport.finish()
print("all agree")
