"""Measures which share of ideal DDP's gain over one process four workers reach, by bandwidth.

    pip install torchft==0.2.0 opentelemetry-sdk==1.39.1
    python jobs/benchmarks/gain.py bandwidth --picture docs/gain.png

Peers, DDP, DDP with torch's PowerSGD hook, and torchft's streaming DiLoCo if it is installed, train
for an equal time. The transformer has half a million parameters.

Finished runs are kept in the file of --results and are not repeated, so the work can be interrupted
or done in parts. After a change to a method, delete its lines. Each team has network namespaces of
its own. This needs Linux with user namespaces, `ip` and `tc`. Leave two cores idle.
If a row has kept nearly all cores busy, raise --step-ms.

Ideal DDP makes all steps, in one process with the batches of all four. DDP's bandwidth is what each
worker must send and receive for an all-reduce in float32 at each step. Headers count against a link.
A step sleeps until its time is over, as if for a GPU, and the learning rate follows the clock. The
exchanges of DDP and PowerSGD overlap with the sleep, but hardly with the computing. The time in
`peer.step()` and in DiLoCo's hook is added to a step. Joining and the last average are off the clock.

Each method has its best learning rate on the first seed, among at least three that differ by factors
of two. That happens at a 32nd, and for DDP on every link. On each link, PowerSGD and DiLoCo then try
the settings of gain_parts/settings.py; peers keep their defaults. One process and ideal DDP are tuned
too. With --usual-rate, all have the same rate.
"""

from __future__ import annotations

import argparse
import importlib.util
import shutil
import sys
from pathlib import Path

from costs.common import machine, markdown
from gain_parts import picture
from gain_parts.comparisons import NAMES, Point, compare
from gain_parts.settings import ddp_mbit
from learners.runs import ALONE, DDP, DILOCO, IDEAL, Results, Run
from learners.tables import TEAM, Study, interval
from learners.team import carry_out, prepare

LIMITS = {
    "divisors": (1, 256),
    "seeds": (1, 1000),
    "steps": (1, 1_000_000),
    "step-ms": (1, 10_000),
    "cores": (2, 1024),
}


def main() -> None:
    options, results = arguments()
    study = Study(results, options.seeds, searches_rate=not options.usual_rate)
    team = Run("half-million", options.steps, options.step_ms / 1000, processes=TEAM, is_timed=True)
    methods = [ALONE, IDEAL, *options.methods] if options.methods else []

    def wanted() -> list[Run]:
        results.missing.clear()
        compare(study, team, options.divisors)
        return [run for run in results.missing if run.method in methods]

    prepare()
    failed = carry_out(wanted, results, options.cores, needs=cores_for)

    points = compare(study, team, options.divisors)
    print(f"Machine: {machine()}.\n\n{report(points)}")
    if points:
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
    add("by", choices=["bandwidth"], help="what differs between the rows")
    methods_help = "to run, beside one process and ideal DDP; none only prints"
    add("--methods", nargs="*", choices=[*methods, IDEAL], default=methods, help=methods_help)
    add("--divisors", nargs="+", type=int, default=[1, 32, 128], help="of DDP's bandwidth")
    add("--seeds", type=int, default=3, help="number of seeds")
    add("--steps", type=int, default=300)
    add("--step-ms", type=int, default=150, help="least time of a step")
    add("--usual-rate", action="store_true", help="do not search for the best learning rate")
    add("--cores", type=int, default=2, help="with more, teams run side by side")
    add("--results", type=Path, default=Path("out/gain.jsonl"))
    add("--picture", type=Path, help="by default beside the results")
    options = parser.parse_args()

    for name, (least, most) in LIMITS.items():
        given = getattr(options, name.replace("-", "_"))
        for value in given if isinstance(given, list) else [given]:
            if not least <= value <= most:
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
