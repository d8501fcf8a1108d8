"""Real peers for bad_links.py, each on a test host. Their steps sleep, and they write their counts.

python linked_peers.py PLACE ADDRESS...
"""

from __future__ import annotations

import statistics
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import torch

import healmpi
from healmpi.transport.tcp.key import write_key

PEERS = 4
VALUES = 8_000_000
FRAGMENTS = 32
MBIT = 10
STEP_S = 1.2
MINUTE_S = 60
TIMEOUT_S = 120

BOARD = np.dtype([("steps", "i8"), ("changes", "i8")])


def train(place: int, addresses: list[str]) -> None:
    torch.set_num_threads(1)
    model = torch.nn.ParameterDict({"weights": torch.ones(VALUES)})
    change = 1e-3 * torch.randn(VALUES, generator=torch.Generator().manual_seed(place))
    row = np.memmap("board", BOARD, "r+")[place]
    join = addresses[:1] if place else None
    with healmpi.Peer(model, listen=addresses[place], join=join, key="key") as peer:
        for _ in range(round(10 * MINUTE_S / STEP_S)):
            time.sleep(STEP_S)
            model["weights"].data += change
            peer.step()
            row["steps"] += 1
            # In a team it submits a fragment again only when that has been averaged.
            row["changes"] = peer._session._member.shared.sync_request.serial


def intervals(board: np.ndarray, before: np.ndarray, seconds: float) -> list[float]:
    """Wait. Returns each peer's steps between averages since the board was `before`."""
    time.sleep(seconds)
    changes = np.maximum(1, board["changes"] - before["changes"])
    return [*(FRAGMENTS * (board["steps"] - before["steps"]) / changes)]


def measure(outage_s: float, slow_factor: float, victim: int) -> str:
    from testbed import launching  # a peer runs as a script, without this package
    from testbed.hosts import Hosts

    with tempfile.TemporaryDirectory() as name, Hosts(PEERS) as hosts:
        folder = Path(name)
        write_key(folder / "key")
        board = np.memmap(folder / "board", BOARD, "w+", shape=PEERS)
        addresses = [*map(hosts.address, hosts.names)]
        for place, host in enumerate(hosts.names):
            command = [*hosts.on(host), launching.python(), __file__, place, *addresses]
            launching.start(command, folder)
        launching.wait_until(lambda: board["steps"].all(), TIMEOUT_S, "all peers train")
        for host in hosts.names:
            hosts.limit(host, MBIT)
        time.sleep(MINUTE_S)
        usual = statistics.fmean(intervals(board, board.copy(), MINUTE_S / 2))

        before = board.copy()
        with hosts.cut_off(hosts.names[victim]):
            time.sleep(outage_s)
        in_outage = intervals(board, before, MINUTE_S - outage_s)
        del in_outage[victim]

        hosts.limit(hosts.names[victim], slow_factor * MBIT)
        time.sleep(MINUTE_S)
        others = intervals(board, board.copy(), MINUTE_S)
        own = others.pop(victim)
    return (
        f"usual interval {usual:.1f}; the others' with an outage {statistics.fmean(in_outage):.1f}; "
        f"on a slow link {own:.1f}, and the others' at most {max(others):.1f}"
    )


if __name__ == "__main__":
    train(int(sys.argv[1]), sys.argv[2:])
