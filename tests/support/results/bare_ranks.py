"""Compares the bare calls of class C with the run that they stand for. Run with mpirun."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))  # tests/

import numpy as np
from mpi4py import MPI
from support.runs.simulate import simulate_config

from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.job.ranks import Ranks
from healmpi.messages import MODEL
from healmpi.suites import suite_file
from healmpi.transport.mpi import baseline
from healmpi.transport.mpi import transport as mpi

NODES, HUBS, FLOATS = 9, 4, 1001

ranks = Ranks(*mpi.place(), mpi)
options = ["model.hidden=[10]", f"run.nodes={NODES}", f"elevator.hub_count={HUBS}"]
options += ["topology.view_size=8", "data.samples=900", "run.cycles=9", "faults.crash_cycle=7"]
run = simulate_config(suite_file.load("C", options).experiments[0].config, ranks=ranks)
rounds = run.host.end_of_cycle.hub_rounds.timed(ranks.allgather)
assert len(rounds) == 5, "cycles 2 to 6"

rank_of = [node % ranks.size for node in range(NODES)]
hosted = range(ranks.rank, NODES, ranks.size)
counted = run.of_kinds("messages_in", MODEL, GLOBAL_MODEL)[2 + 1 :]  # from cycle 2 on
for one, received in zip(rounds, counted, strict=False):
    messages = [pair for pair in (*one.sent, *one.answered) if pair[0] != pair[1]]
    assert [sum(target == node for _, target in messages) for node in hosted] == [*received.sum(1)]

    calls = baseline._BareCalls(MPI.COMM_WORLD, rank_of, FLOATS)
    sent, send = [], calls._send
    calls._send = lambda vector, rank, sent=sent, send=send: (
        sent.append(vector),
        send(vector, rank),
    )
    calls.play(calls.own_part(one))

    # Each trained model is all ones, and the last vector that a rank with a hub sends is their sum.
    hub_ranks = {rank_of[hub] for hub in one.hubs}
    assert ranks.rank not in hub_ranks or np.all(sent[-1] == NODES)
    between_ranks = sum(rank_of[source] != rank_of[target] for source, target in messages)
    among_hubs = (HUBS / len(hub_ranks) + 1) * (len(hub_ranks) - 1)
    moved = sum(ranks.allgather(sum(map(len, sent))))
    assert abs(moved - (between_ranks + among_hubs) * FLOATS) <= HUBS

print("all agree")
