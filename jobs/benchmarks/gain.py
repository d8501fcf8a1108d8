"""Measures which share of ideal DDP's gain over one process four workers reach, by bandwidth.

    pip install torchft==0.2.0 opentelemetry-sdk==1.39.1
    python jobs/benchmarks/gain.py bandwidth --usual-rate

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

import argparse
import importlib.util
import sys
from pathlib import Path

from costs.command_line import Parser
from costs.common import machine, markdown
from gain_parts import picture
from gain_parts.comparisons import NAMES, Point, compare
from gain_parts.settings import ddp_mbit
from learners.runs import ALONE, DDP, DILOCO, IDEAL, Results, Run, open_results
from learners.tables import TEAM, Study, interval
from learners.team import carry_out, prepare


def main() -> None:
    options, results = arguments()
    study = Study(results, options.seeds, searches_rate=not options.usual_rate)
    team = Run("half-million", options.steps, options.step_ms / 1000, processes=TEAM, is_timed=True)
    methods = [ALONE, IDEAL, *options.methods] if options.methods else []

    def wanted() -> list[Run]:
        missing = results.lacked_by(lambda: compare(study, team, options.divisors))
        return [run for run in missing if run.method in methods]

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
    parser = Parser(__doc__)
    methods = [name for name in NAMES if name != DILOCO or importlib.util.find_spec("torchft")]
    add = parser.add_argument
    add("by", choices=["bandwidth"], help="what differs between the rows")
    methods_help = "to run, beside one process and ideal DDP; none only prints"
    add("--methods", nargs="*", choices=[*methods, IDEAL], default=methods, help=methods_help)
    parser.number("--divisors", 1, 256, nargs="+", default=[1, 32, 128], help="of DDP's bandwidth")
    parser.number("--seeds", 1, 1000, default=3, help="number of seeds")
    parser.number("--steps", 1, 1_000_000, default=300)
    parser.number("--step-ms", 1, 10_000, default=150, help="least time of a step")
    add("--usual-rate", action="store_true", help="do not search for the best learning rate")
    parser.number("--cores", 2, 1024, default=2, help="with more, teams run side by side")
    add("--results", type=Path, default=Path("out/gain.jsonl"))
    add("--picture", type=Path, help="by default beside the results")
    options = parser.parse_args()

    if options.methods:
        parser.require("ip", "tc")
    results = open_results(parser, options.results)
    options.picture = options.picture or options.results.with_suffix(".png")
    if options.picture.suffix != ".png" or not options.picture.parent.is_dir():
        parser.error(f"--picture = {options.picture} is not a .png file in an existing folder")
    return options, results


if __name__ == "__main__":
    main()
