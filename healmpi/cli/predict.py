"""The command `healmpi predict`: say how often a team of peers would average on given machines."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING

from healmpi.cli.first_rank import by_first_rank
from healmpi.runs.process import VALID
from healmpi.settings import UsageError

if TYPE_CHECKING:
    from healmpi.peer.shared_state import Freshness

RANGES = {
    "parameters": (1000, 10**11),
    "step_s": (0.01, 3600),
    "mbit": (1, 10**6),
    "peers": (2, 16),
    "round_trip_ms": (0, 500),
}

PRECISIONS = {"none": "float32", "int8": "8 bits", "int4": "4 bits", "int2": "2 bits"}

LIMITS = {"link": "the link", "memory": "the part of the model that may be under way"}

LEAST_LATE_INTERVAL = 1.5
"""From this interval on, most averages miss the next step."""

UNKNOWN = """\
This assumes equal machines, and processors that keep up with the averaging.
It cannot know your processors, or the loss that your model will reach."""


def add_parser(commands: argparse._SubParsersAction) -> None:
    text = (
        "Simulates a team of healmpi.Peer with default options on equal machines, and prints how "
        "often it would average, and how long a step of DDP would take. It uses no network. "
        "docs/peer.md says how to read the answer."
    )
    summary = "say how often a team would average on your machines"
    add = commands.add_parser("predict", help=summary, description=text).add_argument
    text = "the number of trained values, such as 80e6; frozen ones do not count"
    add("--parameters", type=float, required=True, metavar="COUNT", help=text)
    text = "the time of a training step on one machine alone"
    add("--step-s", type=float, required=True, metavar="SECONDS", help=text)
    text = "the Mbit/s of each machine's link, in its slower direction"
    add("--mbit", type=float, required=True, metavar="RATE", help=text)
    text = "the number of machines, up to 16; the simulation's cost grows with its square"
    add("--peers", type=int, required=True, metavar="COUNT", help=text)
    text = "the round trip between two machines, as ping shows it (default: 20)"
    add("--round-trip-ms", type=float, default=20.0, metavar="MS", help=text)


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    _check(options)  # before torch is loaded
    from healmpi.peer.simulation.machines import Machines
    from healmpi.peer.simulation.prediction import ddp_step_s, predict

    parameters = round(options.parameters)
    machines = Machines(options.peers, options.step_s, options.mbit, options.round_trip_ms)
    freshness = predict(parameters, machines)
    ddp_s = ddp_step_s(parameters, machines)
    slowdown = ddp_s / machines.step_s

    print(f"precision               {PRECISIONS[freshness.codec]}")
    print(f"steps between averages  {freshness.interval:,.1f}")
    print(f"age of an average       {freshness.age:,.1f} steps")
    print(f"limited by              {_limit_of(freshness)}")
    print(f"a step of DDP           at least {ddp_s:,.2f} s, {slowdown:,.1f} times your step")
    print(UNKNOWN)
    return VALID


def _check(options: argparse.Namespace) -> None:
    for name, (least, most) in RANGES.items():
        value = getattr(options, name)
        if not least <= value <= most:
            flag = "--" + name.replace("_", "-")
            raise UsageError(flag, value, f"expected {least:,} to {most:,}")


def _limit_of(freshness: Freshness) -> str:
    if freshness.limit:
        return LIMITS[freshness.limit]
    return "the round trip" if freshness.interval >= LEAST_LATE_INTERVAL else "nothing"
