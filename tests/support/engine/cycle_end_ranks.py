"""Compares what ranks exchange at the end of a cycle with a direct computation. Run with mpirun."""

import random

import numpy as np

from healmpi.algorithms.averages.mean import Mean
from healmpi.clocks.lockstep.mpi import MpiTransport
from healmpi.clocks.lockstep.transport import LocalTransport
from healmpi.engine.common_hubs import count_candidates
from healmpi.engine.consensus import PIECE_FLOATS, squared_distances
from healmpi.transport.interface import blocks

NODES = 7

transport, alone = MpiTransport(NODES, 0, Mean(), 280.0), LocalTransport(0, Mean())
hosted, rng = blocks(NODES, transport.size)[transport.rank], random.Random(1)

# Exchanges follow each other at once. Some parcels are empty, others too large to be sent eagerly.
for count in (0, 3, 9000, 1, 0, 20, 2):
    pairs = [
        [(rng.randrange(NODES), rng.randrange(2**40)) for _ in range(count * (rank != 1))]
        for rank in range(transport.size)
    ]
    expected = sorted(pair for part in pairs for pair in part if pair[0] in hosted)
    assert sorted(transport.deliver(pairs[transport.rank])) == expected

for live in (7, 5, 2, 1, 0, 3, 7):
    views = {
        node: rng.sample(range(NODES), rng.choice((0, 5, 6, 6, 7, 7, 7)))
        for node in rng.sample(range(NODES), live)
    }
    named = count_candidates({one: views[one] for one in views if one in hosted}, NODES, transport)
    found = transport.totals(np.array([0, *named], np.int64)).tolist()[1:].count(live)
    assert found == (len(set.intersection(*map(set, views.values()))) if live else 0)

for last in (0.0, -1e30, np.inf, -np.nan):
    models = [np.full(3, value, np.float32) for value in (*range(NODES - 1), last)]
    np.testing.assert_array_equal(
        squared_distances(models[hosted.start : hosted.stop], 3, transport),
        squared_distances(models, 3, alone)[hosted],
    )
    assert np.isnan(squared_distances(models, 3, alone)).all() == (not np.isfinite(last))

# Large models: all are equal, the last or the first differs, or only the first rank has any.
size = PIECE_FLOATS + 5
for values in ([1] * NODES, [1] * (NODES - 1) + [2], [2] + [1] * (NODES - 1), [1], [1, 2]):
    models = [np.full(size, value, np.float32) for value in values]
    mine = slice(hosted.start, hosted.stop)
    distances = squared_distances(models[mine], size, transport)
    np.testing.assert_array_equal(distances, squared_distances(models, size, alone)[mine])
    np.testing.assert_allclose(distances, size * (values - np.mean(values))[mine] ** 2, rtol=1e-5)

transport.finish()
print("all agree")
