"""A retired benchmark. Its commands run their successors.

kills     spot.py, on a trace in which processes are killed and started again.
first     The same with one kill of each process, and so of the founder and of torchft's lighthouse.
slowdown  sizes.py, with the measures `loop` and `loopback`.

Peers always run. Neither successor runs hivemind.
"""

from __future__ import annotations

import argparse
import contextlib
import importlib.util
import random
import sys
import tempfile
from pathlib import Path

import sizes
import spot

PROGRAMS = ["bare", "healmpi", "torchft-local", "torchft-step", "hivemind"]
MILLIONS = {"small": "0.05", "large": "3.7", "large-rarely": "3.7", "large-default": "3.7"}
GAP_STEPS = 120
DOWN_STEPS = 40


def main() -> None:
    options = arguments()
    if options.mode == "slowdown":
        millions = dict.fromkeys(MILLIONS[case] for case in options.cases)
        words = ["--measures", "loop", "loopback", "--millions", *millions]
        words += ["--blocks", str(options.rounds)]
        print(f"rivals.py is retired. This runs sizes.py {' '.join(words)}", flush=True)
        sizes.main(words)
    else:
        replay_kills(options)


def trace_of(kills: int, processes: int, seed: int) -> str:
    """Return a trace that hits all processes in turn, with steps in place of milliseconds."""
    victims = random.Random(seed).sample(range(processes), processes)
    rows = [f"0,add,{process}" for process in range(processes)]
    for kill in range(kills):
        victim = victims[kill % processes]
        step = kill * GAP_STEPS + DOWN_STEPS
        rows += [f"{step},remove,{victim}", f"{step + DOWN_STEPS},add,{victim}"]
    return "\n".join([*rows, f"{kills * GAP_STEPS},remove,0"])  # the last row marks the end


def replay_kills(options: argparse.Namespace) -> None:
    is_first = options.mode == "first"
    kills = options.processes if is_first else options.kills
    words = ["--processes", str(options.processes), "--steps", str(kills * GAP_STEPS)]
    words += ["--step-ms", str(options.step_ms), "--seeds", "1", "--usual-rate"]
    words += ["--methods", "peer", "ideal"]
    if "torchft" in " ".join(options.programs) and importlib.util.find_spec("torchft"):
        words.append("torchft-mortal" if is_first else "torchft")
    print(
        f"rivals.py is retired. This runs spot.py TRACE {' '.join(words)} 2> {options.log}",
        flush=True,
    )
    options.log.parent.mkdir(parents=True, exist_ok=True)
    with (
        tempfile.TemporaryDirectory(prefix="rivals-") as folder,
        options.log.open("w", buffering=1) as log,
        contextlib.redirect_stderr(log),
    ):
        trace = Path(folder) / "trace.csv"
        trace.write_text(trace_of(kills, options.processes, options.seed))
        spot.main([str(trace), *words, "--results", f"{folder}/results.jsonl"])


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("mode", choices=("kills", "first", "slowdown"))
    add("--programs", nargs="+", choices=PROGRAMS, default=PROGRAMS[:-1])
    add("--processes", type=int, default=6, help="for kills and first")
    add("--step-ms", type=int, default=100, help="the whole trace scales with it")
    add("--kills", type=int, default=50)
    add("--seed", type=int, default=1, help="of the order of kills")
    add("--cases", nargs="+", choices=MILLIONS, default=[*MILLIONS], help="the sizes of slowdown")
    add("--rounds", type=int, default=3, help="number of turns of slowdown")
    add("--log", type=Path, default=Path("out/rivals.log"), help="for kills and first")
    options = parser.parse_args()
    for name, least in (("processes", 2), ("step-ms", 1), ("kills", 1), ("rounds", 1)):
        if (value := getattr(options, name.replace("-", "_"))) < least:
            parser.error(f"--{name} = {value} is not allowed: expected {least} or more")
    if "hivemind" in options.programs:
        print("hivemind is left out: no benchmark runs it.", file=sys.stderr)
    return options


if __name__ == "__main__":
    main()
