"""Compares healmpi.Peer with torchft and hivemind, around the same training loop.

    pip install torchft==0.2.0 hivemind==1.1.12 opentelemetry-sdk==1.39.1
    python jobs/benchmarks/rivals.py kills      # 11 minutes for each program
    python jobs/benchmarks/rivals.py first      # 5 minutes for each program
    python jobs/benchmarks/rivals.py slowdown   # 1 minute for each program

kills     Processes are killed and started again, on the same schedule for all programs.
first     No fault, then the kill of the first process: torchft's lighthouse, or else the founder.
slowdown  No faults. The time of a step is divided by that of the bare loop in the same turn.

A library that is not installed is left out. torchft listens on all addresses, so everything runs in
a network namespace that has only loopback. This needs Linux with user namespaces, `unshare` and `ip`.

The loop trains a perceptron on digits, and averages every 20 steps; torchft uses its LocalSGD. Each
step raises a parameter of its own by 1, so the final models show its weight. A step is *kept* as
far as it has the weight 1/n in the models of all n processes. hivemind finds no groups in time with
--step-ms 25, but does with 100.
"""

from __future__ import annotations

import argparse
import importlib
import importlib.util
import os
import shutil
import statistics
import sys
from pathlib import Path

ISOLATED = "RIVALS_ISOLATED"


def isolate() -> None:
    """Start this script again without a network. All its processes end when it does."""
    if missing := [one for one in ("unshare", "ip", "hostname") if not shutil.which(one)]:
        sys.exit(f"This script needs the program {missing[0]}.")
    spaces = ["--net", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"]
    # torchft hands over models under the host's name, and hivemind leaves files in /dev/shm.
    prepare = 'ip link set lo up && hostname localhost && mount -t tmpfs tmpfs /dev/shm && "$@"'
    command = ["unshare", "--map-root-user", *spaces, "sh", "-c", prepare, "sh"]
    command += [sys.executable, *sys.argv]
    settings = {"GLOO_SOCKET_IFNAME": "lo", "TORCHFT_USE_OTEL": "false", "no_proxy": "*"}
    os.execvpe("unshare", command, os.environ | settings | {ISOLATED: "1", "OMP_NUM_THREADS": "1"})


if __name__ == "__main__" and ISOLATED not in os.environ:
    isolate()  # before the slow imports

import torch  # noqa: E402
from costs.common import machine, spread  # noqa: E402
from teams import kills, slowdown  # noqa: E402
from teams.programs import PROGRAMS  # noqa: E402


def main() -> None:
    options = arguments()
    # What is imported here costs a restarted process nothing.
    torch.optim.SGD([torch.zeros(1)])
    for name in options.programs:
        importlib.import_module(PROGRAMS[name].module)
    options.log.parent.mkdir(parents=True, exist_ok=True)
    options.log.write_text("")
    print(f"Machine: {machine()}. The output of the processes is in {options.log}.\n")
    (print_slowdown if options.mode == "slowdown" else print_kills)(options)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    installed = [name for name, one in PROGRAMS.items() if importlib.util.find_spec(one.module)]
    parser.add_argument("mode", choices=("kills", "first", "slowdown"))
    parser.add_argument("--programs", nargs="+", choices=installed, default=installed)
    parser.add_argument("--processes", type=int, default=6, help="for kills and first")
    parser.add_argument(
        "--step-ms", type=int, default=100, help="the whole schedule scales with it"
    )
    parser.add_argument("--kills", type=int, default=50)
    parser.add_argument("--seed", type=int, default=1, help="of the schedule of kills")
    parser.add_argument("--cases", nargs="+", choices=slowdown.CASES, default=[*slowdown.CASES])
    parser.add_argument("--rounds", type=int, default=3, help="number of turns of slowdown")
    parser.add_argument("--log", type=Path, default=Path("out/rivals.log"))
    options = parser.parse_args()
    for name, least in (("processes", 2), ("step-ms", 1), ("kills", 1), ("rounds", 1)):
        if (value := getattr(options, name.replace("-", "_"))) < least:
            parser.error(f"--{name} = {value} is not allowed: expected {least} or more")
    return options


def print_kills(options: argparse.Namespace) -> None:
    print("| program | fault | kept | present | steps/s | kept/s | pause, s | loss | crashes |")
    print("|---|---|---:|---:|---:|---:|---:|---:|---:|")
    for name in options.programs:
        program = PROGRAMS[name]
        if options.mode == "kills":
            schedule = kills.random_kills(options.kills, options.processes, options.seed)
            schedules = {f"{options.kills} kills": schedule}
        else:
            schedules = {
                "none": kills.Schedule([], kills.SHORT),
                "first restarted": kills.loss_of_first(program, returns=True),
                "first lost": kills.loss_of_first(program, returns=False),
            }
        for fault, schedule in schedules.items():
            got = kills.outcome(
                program, schedule, options.processes, options.step_ms / 1000, options.log
            )
            print(
                f"| {name} | {fault} | {got.kept:.3f} | {got.present:.3f} | {got.steps_per_s:.0f} "
                f"| {got.kept * got.steps_per_s:.0f} | {got.pause_s:.1f} | {got.loss:.3f} "
                f"| {got.crashes} |",
                flush=True,
            )


def print_slowdown(options: argparse.Namespace) -> None:
    print("| case | program | ms/step | wall / bare | processor / bare | averages in 1000 steps |")
    print("|---|---|---:|---|---|---:|")
    for case in options.cases:
        work, steps = slowdown.CASES[case]
        names = [name for name in options.programs if work.local_steps or name == "healmpi"]
        costs = {name: [] for name in ("bare", *names)}
        for _ in range(options.rounds):
            for name, mine in costs.items():
                mine.append(slowdown.cost(PROGRAMS[name], work, steps, options.log))
        for name, mine in costs.items():
            turns = list(zip(mine, costs["bare"], strict=True))
            print(
                f"| {case} | {name} | {statistics.median(one.wall_s for one in mine) * 1000:.2f} "
                f"| {spread([one.wall_s / bare.wall_s for one, bare in turns])} "
                f"| {spread([one.processor_s / bare.processor_s for one, bare in turns])} "
                f"| {statistics.median(one.averages for one in mine) * 1000:.1f} |",
                flush=True,
            )


if __name__ == "__main__":
    main()
