"""Lets other ranks train for rank 0 and verifies that the result has the same bits.

    mpirun ... python -m mpi4py tests/support/clocks/train_for_rank_0.py

Rank 0 trains twice, each time after the helping ranks are ready, and compares the models and the
state of the optimizer with those of serial training. Prints how many jobs each rank has taken over.
"""

import time

import numpy as np

from healmpi.clocks.simulated.idle_ranks import TAKEN_ON, WorkStealing
from healmpi.clocks.simulated.mpi import SimulatedMpiTransport
from healmpi.config.configuration import Config
from healmpi.engine.guard import Guard
from healmpi.engine.recorder import Recorder
from healmpi.job.ranks import Ranks
from healmpi.learning.learners.learner import TrainJob
from healmpi.runs.preparation import prepare
from healmpi.transport.mpi import transport as mpi

OVERRIDES = [
    *("run.nodes=30", "data.dataset=synthetic", "data.samples=600", "model.name=mlp", "learner.kind=serial", "clock.kind=virtual"),
    "network.profile=aws",
]  # fmt: skip
WANTED, LATER = 4, 2


def main() -> None:
    config = Config.load(None, OVERRIDES).resolve()
    prepared = prepare(config, Ranks(*mpi.place(), mpi))
    learner = prepared.learner
    world = SimulatedMpiTransport(
        prepared.clock, config.run.nodes, learner.size, config.chosen.average, 60.0
    )
    recorder = Recorder(prepared.nodes, config.chosen.kinds, 1, learner.size, 2)
    sharing = WorkStealing(world.idle_ranks, learner, recorder, Guard(world))
    if world.rank == 0:
        train_twice(world, sharing, learner)
    else:
        world.idle_work = sharing.help
    world.advance(0, 10, 5)
    world.finish()
    print(f"rank {world.rank} took on {world.facts.counts[TAKEN_ON]}", flush=True)


def train_twice(world, sharing, learner) -> None:
    jobs = [
        [TrainJob(node, 0, cycle, learner.initial(node)) for node in range(WANTED + LATER)]
        for cycle in (1, 2)
    ]
    expected = [
        (result.model.tobytes(), result.loss, result.steps)
        for some in jobs
        for result in learner.train(some)
    ]
    lasting = repr(sorted(learner.state().items()))
    for node in range(WANTED + LATER):
        learner.forget(node)
    found = []
    for some in jobs:
        while len(world.idle_ranks.free()) < min(world.size - 1, 4):
            time.sleep(0.001)
        later, kept = iter(some[WANTED:]), []
        results = sharing.train(some[:WANTED], lambda later=later: next(later, None), kept.append)
        kept += learner.train(list(later))  # one for each rank that had no work
        found += [*results, *sorted(kept)]
    assert [(one.model.tobytes(), one.loss, one.steps) for one in found] == expected
    assert not any(one.model.flags.writeable for one in found) and all(
        np.isfinite(one.loss) for one in found
    )
    assert repr(sorted(learner.state().items())) == lasting
    print("rank 0 has the right bits", flush=True)


if __name__ == "__main__":
    main()
