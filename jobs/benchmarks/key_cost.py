"""Measures what a round costs with a key for each member, as a ratio to the shared key.

    python jobs/benchmarks/key_cost.py

Three peers on loopback do nothing but wait for their averages, so a step lasts one round. One of
them only dials out. Three such teams run at the same time, so that the machine's noise hits all
alike: one for each kind of key, and a second with a shared key. This needs scipy, and takes 4 minutes.
"""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import statistics
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import torch
from costs.common import machine
from learners.tables import Row, interval, markdown

import healmpi
from healmpi.peer.demo.story import reserve_address
from healmpi.peer.keys.owner import create_team, invite
from healmpi.transport.tcp.key import write_key

PEERS = 3
OPTIONS = {"rule.codec": "none"}
WARM_UP_S = 2.0
DEADLINE_S = 120

SHARED = "shared"
AGAIN = "shared again"
OWN = "one for each"
KEYS = SHARED, OWN, AGAIN


class Cost(NamedTuple):
    """The seconds of one round: on the clock, and of a peer's threads on the processor."""

    wall_s: float
    processor_s: float


def _peer(key: Path, listen: str | None, join: str | None, values: int, seconds: float) -> Cost:
    torch.set_num_threads(1)
    model = torch.nn.Linear(values, 1, bias=False)
    with healmpi.Peer(model, key=key, listen=listen, join=join, options=OPTIONS, wait=True) as peer:
        torch.manual_seed(peer.seed)
        change = torch.randn(values) / 1000

        def step_for(duration_s: float) -> int:
            end = time.monotonic() + duration_s
            steps = 0
            while time.monotonic() < end:
                model.weight.data += change
                peer.step()
                steps += 1
            return steps

        while len(peer.members) < PEERS:  # `measure` has a deadline
            step_for(0.01)
        step_for(WARM_UP_S)
        wall_s = -time.monotonic()
        processor_s = -time.process_time()
        steps = step_for(seconds)
        wall_s += time.monotonic()
        processor_s += time.process_time()
        step_for(WARM_UP_S / 2)  # the others may still be measuring
    return Cost(wall_s / steps, processor_s / steps)


def _write_keys(folder: Path, kind: str) -> list[Path]:
    if kind != OWN:
        write_key(folder / "team.key")
        return [folder / "team.key"] * PEERS
    create_team(folder / "owner.key")
    paths = [folder / f"peer-{number}.key" for number in range(PEERS)]
    for path in paths:
        invite(folder / "owner.key", path.stem, path)
    return paths


def measure(kinds: Sequence[str], values: int, seconds: float) -> dict[str, Cost]:
    """The mean over the peers of each team."""
    with contextlib.ExitStack() as undo:
        pool = undo.enter_context(multiprocessing.get_context("fork").Pool(len(kinds) * PEERS))
        running = {}
        for kind in kinds:
            keys = _write_keys(Path(undo.enter_context(tempfile.TemporaryDirectory())), kind)
            founder = reserve_address(undo)
            places = [(founder, None), (reserve_address(undo), founder), (None, founder)]
            tasks = [
                (key, *place, values, seconds) for key, place in zip(keys, places, strict=True)
            ]
            running[kind] = pool.starmap_async(_peer, tasks, chunksize=1)
        return {kind: _mean(team.get(DEADLINE_S + seconds)) for kind, team in running.items()}


def _mean(costs: list[Cost]) -> Cost:
    return Cost(*map(statistics.fmean, zip(*costs, strict=True)))


def row_of(values: int, kind: str, repeats: list[dict[str, Cost]]) -> Row:
    pairs = [(costs[kind], costs[SHARED]) for costs in repeats]
    round_ms = 1000 * statistics.fmean(cost.wall_s for cost, _ in pairs)
    return {
        "values": f"{values:,}",
        "key": kind,
        "round in ms": f"{round_ms:.1f}",
        "time": interval([cost.wall_s / shared.wall_s for cost, shared in pairs]),
        "processor": interval([cost.processor_s / shared.processor_s for cost, shared in pairs]),
    }


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--values", type=int, nargs="+", default=[10_000, 1_000_000])
    parser.add_argument("--repeats", type=int, default=6)
    parser.add_argument("--seconds", type=float, default=12.0, help="measured time of each team")
    options = parser.parse_args()
    if not all(number > 0 for number in (*options.values, options.repeats, options.seconds)):
        parser.error("--values, --repeats and --seconds must be more than 0")
    return options


def main() -> None:
    options = arguments()
    rows = []
    for values in options.values:
        repeats = []
        for repeat in range(options.repeats):
            first = repeat % len(KEYS)
            order = KEYS[first:] + KEYS[:first]
            repeats.append(measure(order, values, options.seconds))
        rows += [row_of(values, kind, repeats) for kind in (OWN, AGAIN)]
    print(f"Machine: {machine()}.\n\n{markdown(rows)}")


if __name__ == "__main__":
    main()
