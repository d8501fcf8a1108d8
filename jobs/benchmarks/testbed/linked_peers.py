"""Real peers for bad_links.py, each on a test host. Their steps sleep, and they write their counts.

python linked_peers.py PLACE ADDRESS...
"""

from __future__ import annotations

import contextlib
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np
import torch

import healmpi
from healmpi.transport.tcp.key import write_key

if TYPE_CHECKING:
    from testbed.hosts import Hosts

PEERS = 4
VALUES = 8_000_000
FRAGMENTS = 32
MBIT = 10
STEP_S = 1.2
MINUTE_S = 60
TIMEOUT_S = 120

BOARD = np.dtype([("steps", "i8"), ("changes", "i8"), ("stage", "i8")])
CALLS, TRAINS, IS_EXACT = 1, 2, 3


def train(place: int, addresses: list[str]) -> None:
    torch.set_num_threads(1)
    model = torch.nn.ParameterDict({"weights": torch.full([VALUES], float(place < PEERS))})
    change = 1e-3 * torch.randn(VALUES, generator=torch.Generator().manual_seed(place))
    row = np.memmap("board", BOARD, "r+")[place]
    join = addresses[:1] if place else None
    open_peer = healmpi.Peer  # the import is no part of its wait
    row["stage"] = CALLS
    with open_peer(model, listen=addresses[place], join=join, key="key") as peer:
        row["stage"] = TRAINS
        for _ in range(round(10 * MINUTE_S / STEP_S)):
            time.sleep(STEP_S)
            model["weights"].data += change
            peer.step()
            row["steps"] += 1
            # In a team it submits a fragment again only when that has been averaged.
            row["changes"] = peer._session._member.shared.sync_request.serial
            if not peer._session._member.runner.node.is_rounded:
                row["stage"] = IS_EXACT


def intervals(board: np.ndarray, before: np.ndarray, seconds: float) -> list[float]:
    """Wait. Returns each peer's steps between averages since the board was `before`."""
    time.sleep(seconds)
    changes = np.maximum(1, board["changes"] - before["changes"])
    return [*(FRAGMENTS * (board["steps"] - before["steps"]) / changes)]


@contextlib.contextmanager
def settled_team(places: int) -> Iterator[tuple[Hosts, np.ndarray, Callable[[int], None]]]:
    """Yields hosts on which the first PEERS train, the board, and what starts a further peer."""
    from testbed import launching  # a peer runs as a script, without this package
    from testbed.hosts import Hosts

    with tempfile.TemporaryDirectory() as name, Hosts(places) as hosts:
        folder = Path(name)
        write_key(folder / "key")
        board = np.memmap(folder / "board", BOARD, "w+", shape=places)
        addresses = [*map(hosts.address, hosts.names)]

        def start(place: int) -> None:
            command = [launching.python(), __file__, place, *addresses]
            launching.start([*hosts.on(hosts.names[place]), *command], folder)

        for place in range(PEERS):
            start(place)
        launching.wait_until(lambda: board["steps"][:PEERS].all(), TIMEOUT_S, "all peers train")
        for host in hosts.names:
            hosts.limit(host, MBIT)
        time.sleep(MINUTE_S)
        yield hosts, board, start


def measure_newcomer() -> str:
    from testbed.launching import wait_until

    with settled_team(PEERS + 1) as (_, board, start):
        team = board[:PEERS]
        usual = statistics.fmean(intervals(team, team.copy(), MINUTE_S / 2))
        start(PEERS)
        wait_until(lambda: board["stage"][PEERS] >= CALLS, TIMEOUT_S, "the newcomer calls")
        begun_at = time.monotonic()
        before = team.copy()

        def await_stage(stage: int) -> str:
            wait_until(lambda: board["stage"][PEERS] >= stage, 3 * TIMEOUT_S, "it catches up")
            others = max(intervals(team, before, 0))
            return f"{time.monotonic() - begun_at:.1f} s (the others' interval {others:.1f})"

        trains = await_stage(TRAINS)
        exact = await_stage(IS_EXACT)
    return f"usual interval {usual:.1f}; it trains after {trains}, and is exact after {exact}"


def measure(outage_s: float, slow_factor: float, victim: int) -> str:
    with settled_team(PEERS) as (hosts, board, _):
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
