"""The command `healmpi predict`: say how often a team of peers would average on given machines."""

from __future__ import annotations

import argparse
import math
import statistics
from collections.abc import Iterable
from typing import TYPE_CHECKING

from healmpi.cli.first_rank import by_first_rank
from healmpi.job.process import VALID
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

LISTS = "step_s", "mbit"

LARGEST_SPREAD = 100
"""Of the values in one list."""

PRECISIONS = {"none": "float32", "int8": "8 bits", "int4": "4 bits", "int2": "2 bits"}

LIMITS = {
    "link": "the link",
    "processor": "the processor",
    "peers": "slower peers",
    "memory": "the part of the model that may be under way",
}

LEAST_LATE_INTERVAL = 1.5
"""From this interval on, most averages miss the next step."""

ADVICE = {
    2: "use peers: such teams reach more than three quarters of DDP's gain",
    5: "use peers: most such teams reach more than half of DDP's gain",
    16: "with unequal machines, such a team may trail the fastest: make steps longer if you can",
    math.inf: "expect about half of DDP's gain at best: make steps longer, or train fewer values",
}
"""By the fastest machine's interval, from the recipes and the drawn teams of docs/library.md."""

UNKNOWN = """\
This assumes processors like this one, and leaves out the copies from and to a GPU.
It cannot know the loss that your model will reach."""


def add_parser(commands: argparse._SubParsersAction) -> None:
    text = (
        "Simulates a team of healmpi.Peer with default options, and times a round's work on this "
        "processor. It prints how often the team would average, what limits that, and how long a "
        "step of DDP would take. It uses no network. "
        "docs/pays.md says how to read the answer."
    )
    summary = "say how often a team would average on your machines"
    add = commands.add_parser("predict", help=summary, description=text).add_argument
    text = "the number of trained values, such as 80e6; frozen ones do not count"
    add("--parameters", type=float, required=True, metavar="COUNT", help=text)
    text = "the time of a training step on one machine alone; one for all, or one for each"
    add("--step-s", nargs="+", type=float, required=True, metavar="SECONDS", help=text)
    text = (
        "the Mbit/s of each machine's link, in its slower direction; one for all, or one for each"
    )
    add("--mbit", nargs="+", type=float, required=True, metavar="RATE", help=text)
    text = "the number of machines, up to 16; the simulation's cost grows with its square"
    add("--peers", type=int, required=True, metavar="COUNT", help=text)
    text = "the round trip between two machines, as ping shows it (default: 20)"
    add("--round-trip-ms", type=float, default=20.0, metavar="MS", help=text)
    text = "the type in which the model stores its weights (default: float32)"
    add("--dtype", choices=("float32", "bfloat16"), default="float32", help=text)


@by_first_rank
def execute(options: argparse.Namespace) -> int:
    _check(options)  # before torch is loaded
    from healmpi.peer.simulation.machines import Machines
    from healmpi.peer.simulation.prediction import ddp_step_s
    from healmpi.peer.simulation.round_costs import measured_costs

    parameters = round(options.parameters)
    each = _simulated(parameters, options)
    step_times = _repeated(options.step_s, len(each))
    costs = measured_costs(parameters, options.peers, each[0].codec, options.dtype == "bfloat16")
    for number, step_s in enumerate(step_times):
        if (interval := costs.interval(step_s)) > each[number].interval:
            each[number] = each[number]._replace(interval=interval, limit="processor")
    fastest_s, interval = min(zip(step_times, (peer.interval for peer in each), strict=True))
    slowest = Machines(options.peers, max(step_times), min(options.mbit), options.round_trip_ms)
    ddp_s = ddp_step_s(parameters, slowest)
    advice = next(text for longest, text in ADVICE.items() if interval <= longest)

    print(f"precision               {PRECISIONS[each[0].codec]}")
    print(f"steps between averages  {_listed(peer.interval for peer in each)}")
    print(f"age of an average       {_listed(peer.age for peer in each)} steps")
    print(f"limited by              {'; '.join(map(_limit_of, each))}")
    print(
        f"a step of DDP           at least {ddp_s:,.2f} s, {ddp_s / fastest_s:,.1f} times your step"
    )
    print(
        f"work of a round         {costs.loop_s:,.3f} s in the loop, {costs.background_s:,.3f} s beside it"
    )
    print(f"advice                  {advice}")
    print(UNKNOWN)
    return VALID


def _simulated(parameters: int, options: argparse.Namespace) -> list[Freshness]:
    """What the links allow each machine. Equal machines have one entry."""
    from healmpi.peer.simulation.machines import Machines
    from healmpi.peer.simulation.miniature import miniature_of
    from healmpi.peer.simulation.prediction import Factors, predict, simulate_each

    peers = options.peers
    mbit = statistics.median_low(options.mbit)
    usual = Machines(peers, min(options.step_s), mbit, options.round_trip_ms)
    if len(options.step_s) == len(options.mbit) == 1:
        return [predict(parameters, usual)]
    pairs = zip(_repeated(options.step_s, peers), _repeated(options.mbit, peers), strict=True)
    factors = [Factors(step_s / usual.step_s, link / mbit) for step_s, link in pairs]
    return simulate_each(miniature_of(parameters, usual), factors)


def _repeated(values: list[float], count: int) -> list[float]:
    return values * (count // len(values))


def _listed(figures: Iterable[float]) -> str:
    return "; ".join(f"{figure:,.1f}" for figure in figures)


def _check(options: argparse.Namespace) -> None:
    for name, (least, most) in RANGES.items():
        given = getattr(options, name)
        for value in given if name in LISTS else [given]:
            if not least <= value <= most:
                raise UsageError(_flag(name), value, f"expected {least:,} to {most:,}")
    for name in LISTS:
        values = getattr(options, name)
        if len(values) not in (1, options.peers):
            why = f"expected one value, or one for each of the {options.peers} peers"
            raise UsageError(_flag(name), values, why)
        if max(values) > LARGEST_SPREAD * min(values):
            why = f"expected values that are at most {LARGEST_SPREAD} times apart"
            raise UsageError(_flag(name), values, why)


def _flag(name: str) -> str:
    return "--" + name.replace("_", "-")


def _limit_of(freshness: Freshness) -> str:
    if freshness.limit:
        return LIMITS[freshness.limit]
    return "the round trip" if freshness.interval >= LEAST_LATE_INTERVAL else "nothing"
