"""A peer whose DataLoader has a worker. It stays in its second epoch, to be killed.

    python peer_with_workers.py LISTEN JOIN KEY fork|spawn persistent|renewed

In each epoch it trains until it has new steps of peer 0. Then it creates the file `worker`, with the
pids of the worker and of itself. It trains on, since its own steps may not have been due yet.
"""

import os
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3]))  # tests/

from support.peer.peers import DEADLINE_S, QUICK, Tally
from torch.utils.data import DataLoader, IterableDataset

import healmpi


class Pids(IterableDataset):
    def __iter__(self):
        while True:
            yield os.getpid()


def main(listen, join, key, method, life):
    model, persistent = Tally(), life == "persistent"
    loader = DataLoader(
        Pids(), num_workers=1, multiprocessing_context=method, persistent_workers=persistent
    )
    deadline = time.monotonic() + 2 * DEADLINE_S
    with healmpi.Peer(model, listen=listen, join=join, key=key, options=QUICK) as peer:
        for epoch in range(2):
            goal = model.counts[0].item() + 1
            for pid in loader:
                assert time.monotonic() < deadline, "nobody has killed this peer"
                model.counts.data[1] += 1
                peer.step()
                time.sleep(0.01)
                if model.counts[0] > goal:
                    if not epoch:
                        break
                    Path("pid").write_text(f"{pid.item()} {os.getpid()}")
                    Path("pid").rename("worker")


if __name__ == "__main__":
    main(*sys.argv[1:])
