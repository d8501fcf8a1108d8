"""Measures which share of ideal DDP's gain over one process four workers reach, by bandwidth.

    pip install torchft==0.2.0 opentelemetry-sdk==1.39.1
    python jobs/benchmarks/gain.py bandwidth steps ballast million --picture docs/gain.png

bandwidth  Peers, DDP, DDP with torch's PowerSGD hook, and torchft's streaming DiLoCo if it is
           installed, in equal time. The transformer has half a million parameters.
rates      The same peers with 0.5 to 4 times the learning rate of one process, on the first seed.
steps      Peers with `wait=True` on loopback, after equal steps instead of equal time.
ballast    Peers with a tiny transformer, and further values that change at each step and only travel.
million    Peers with a million parameters: 1,500 steps, a 32nd of the bandwidth, 40 ms round trip.

Finished runs are kept in the file of --results and are not repeated, so the work can be interrupted
or done in parts. After a change to a method, delete its lines. Each team has network namespaces of
its own. This needs Linux with user namespaces, `ip`, `tc`, scipy, matplotlib, and for a round trip
/dev/net/tun. Leave two cores idle. If a row has kept nearly all cores busy, raise --step-ms.

Ideal DDP makes all steps, in one process with the batches of all four. DDP's bandwidth is what each
worker must send and receive for an all-reduce in float32 at each step. Headers count against a link.
A step sleeps until its time is over, as if for a GPU, and the learning rate follows the clock. The
exchanges of DDP and PowerSGD overlap with the sleep, but hardly with the computing. The time in
`peer.step()` and in DiLoCo's hook is added to a step. Joining and the last average are off the clock.

In `bandwidth` each method has its best learning rate on the first seed, among at least three that
differ by factors of two. That happens at a 32nd, and for DDP on every link. On each link, PowerSGD and
DiLoCo then try the settings of gain_parts/settings.py; peers keep their defaults. One process and
ideal DDP are tuned too. In the last three parts, peers take the rate of one process, unless --thorough
tunes theirs. With --usual-rate, all have the same rate.
"""

from __future__ import annotations

import argparse
import importlib.util
import shutil
import signal
import sys
from pathlib import Path

from costs.common import machine
from gain_parts import picture
from gain_parts.comparisons import NAMES, Comparisons, Point
from gain_parts.settings import ddp_mbit
from learners.runs import ALONE, DDP, DILOCO, IDEAL, Results, Run
from learners.tables import Study, interval, markdown
from learners.team import carry_out
from learning import prepare

PARTS = {
    "bandwidth": Comparisons.bandwidth,
    "rates": Comparisons.rates,
    "steps": Comparisons.steps,
    "ballast": Comparisons.ballast,
    "million": Comparisons.million,
}
LIMITS = {
    "divisors": (1, 256),
    "seeds": (1, 1000),
    "steps": (1, 1_000_000),
    "step-ms": (1, 10_000),
    "round-trip-ms": (0, 1000),
    "cores": (2, 1024),
}


def main() -> None:
    options, results = arguments()
    changes = {
        "steps": options.steps,
        "step_s": options.step_ms and options.step_ms / 1000,
        "round_trip_ms": options.round_trip_ms,
    }
    comparisons = Comparisons(
        Study(results, options.seeds, searches_rate=not options.usual_rate),
        divisors=options.divisors,
        changes={name: value for name, value in changes.items() if value is not None},
        is_thorough=options.thorough,
    )
    methods = [ALONE, IDEAL, *options.methods] if options.methods else []

    def measured() -> dict[str, list[Point]]:
        return {part: list(PARTS[part](comparisons)) for part in options.parts}

    def wanted() -> list[Run]:
        results.missing.clear()
        measured()
        return [run for run in results.missing if run.method in methods]

    prepare(["transformer"])
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that temporary files go too
    failed = carry_out(wanted, results, options.cores, needs=cores_for)

    print(f"Machine: {machine()}.")
    for part, points in measured().items():
        print(f"\n{part}\n\n{report(points)}")
        if part == "bandwidth" and points:
            picture.draw(points).savefig(options.picture, metadata={"Software": None})
            print(f"\nThe picture is in {options.picture}.")
    if failed:
        sys.exit(f"Runs that have failed, and whose rows are left out: {len(failed)}.")


def cores_for(run: Run) -> float:
    if run.method == DDP:  # on a slow link it mostly waits
        return max(0.25, 2 * run.link_mbit / ddp_mbit(run))
    return 1 if run.method in (ALONE, IDEAL) else 2


def report(points: list[Point]) -> str:
    table = markdown([point.row() for point in points])
    if not points:
        return table
    alone, ideal = points[0].bounds
    return (
        f"{table}\n\nOne process ends at {interval(alone.losses)} with the rate {alone.rate_text}, "
        f"and ideal DDP at {interval(ideal.losses)} with {ideal.rate_text}."
    )


def arguments() -> tuple[argparse.Namespace, Results]:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    methods = [name for name in NAMES if name != DILOCO or importlib.util.find_spec("torchft")]
    add = parser.add_argument
    add("parts", nargs="+", choices=PARTS)
    methods_help = "to run, beside one process and ideal DDP; none only prints"
    add("--methods", nargs="*", choices=[*methods, IDEAL], default=methods, help=methods_help)
    add("--divisors", nargs="+", type=int, default=[1, 32, 128], help="of DDP's bandwidth")
    add("--seeds", type=int, default=3, help="number of seeds")
    add("--steps", type=int, help="instead of each part's own")
    add("--step-ms", type=int, help="least time of a step, instead of each part's own")
    add("--round-trip-ms", type=int, help="of all links but loopback, instead of each part's own")
    add("--usual-rate", action="store_true", help="do not search for the best learning rate")
    add("--thorough", action="store_true", help="tune each row, and give `rates` all seeds")
    add("--cores", type=int, default=2, help="with more, teams run side by side")
    add("--results", type=Path, default=Path("out/gain.jsonl"))
    add("--picture", type=Path, help="of `bandwidth`; by default beside the results")
    options = parser.parse_args()

    for name, (least, most) in LIMITS.items():
        given = getattr(options, name.replace("-", "_"))
        for value in given if isinstance(given, list) else [given]:
            if value is not None and not least <= value <= most:
                parser.error(f"--{name} = {value} is not allowed: expected {least} to {most}")
    for program in ("ip", "tc"):
        if options.methods and not shutil.which(program):
            parser.error(f"this script needs the program {program}")
    try:
        results = Results(options.results)
    except (OSError, ValueError, KeyError, TypeError) as error:
        parser.error(f"--results = {options.results} is not usable as a file of results: {error}")
    options.picture = options.picture or options.results.with_suffix(".png")
    if options.picture.suffix != ".png" or not options.picture.parent.is_dir():
        parser.error(f"--picture = {options.picture} is not a .png file in an existing folder")
    return options, results


if __name__ == "__main__":
    main()
