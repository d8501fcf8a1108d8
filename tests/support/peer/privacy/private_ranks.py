"""Ranks whose only step leaves with the last mean, for tests/peer/privacy/test_private_peers.py."""

import json
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3]))  # tests/

from mpi4py import MPI
from support.peer.peers import Tally

import healmpi

model = Tally(20_000)
options = {"privacy.unit": "node", "privacy.noise": 1e-3, "privacy.clip_norm": 1e3}
options["clock.period_s"] = 60  # no round ends
with healmpi.Peer(model, options=options, spent="rank.spent", linger=2) as peer:
    model.counts.data[MPI.COMM_WORLD.rank] += 1e6
    peer.step()
    MPI.COMM_WORLD.Barrier()
values = model.counts.detach()
found = MPI.COMM_WORLD.gather([values[2:].std().item(), (values[:2] / 1e3).tolist(), peer.epsilon])
if found:
    print(json.dumps(found))
