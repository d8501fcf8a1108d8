"""Measures two real peers whose steps sleep as if for a GPU, beside what `healmpi predict` says.

    python jobs/benchmarks/gpu_loop.py --millions 10 30 124 --beside FOLDER

The model has the tensors of GPT-2 in bfloat16, which take the path of a GPU's, block by block. A step
of SGD changes all values, and then sleeps until 0.3 s are over. The time in `peer.step()` is added to
that. Options are the defaults, and the link is loopback in a network namespace. Memory is the peak
above the bare process, in models of float32. FOLDER has another version's package `healmpi`, with its
C kernel, which is measured too. Leave two cores idle.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
from pathlib import Path

from large.loops import waiting_for_a_device
from large.trial import Trial, carry_out
from sizes import prepare

STEP_S = 0.3
PEERS = 2
LOOPBACK_MBIT = 10_000


def measured(parameters: int, least_s: float) -> str:
    trial = Trial(waiting_for_a_device, parameters, PEERS, rounds=3, step_s=STEP_S, least_s=least_s)
    peers = carry_out(trial) or sys.exit("The team has failed.")
    mean = {name: statistics.fmean(peer[name] for peer in peers) for name in peers[0]}
    return (
        f"{mean['interval']:.1f} steps between averages; a round takes the loop "
        f"{mean['loop_s']:.3f} s, and the processor {mean['processor_s']:.3f} s; further memory "
        f"{max(peer['peak_bytes'] for peer in peers) / trial.model_bytes:.1f} models"
    )


def predicted(parameters: int) -> str:
    command = [sys.executable, "-m", "healmpi", "predict", f"--parameters={parameters}"]
    command += [f"--step-s={STEP_S}", f"--mbit={LOOPBACK_MBIT}", f"--peers={PEERS}"]
    command += ["--round-trip-ms=0", "--dtype=bfloat16"]
    _, interval, *_ = subprocess.check_output(command, text=True).splitlines()
    return interval.split()[-1]


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--millions", nargs="+", type=int, default=[10, 30, 124], help="of parameters")
    add("--least-s", type=float, default=15, help="of the warm-up, and of the measurement")
    add("--beside", type=Path, metavar="FOLDER", help="measure that version too, at the last size")
    add("--no-prediction", action="store_true")
    options = parser.parse_args()
    if not 1 <= min(options.millions) <= max(options.millions) <= 2000:
        parser.error(f"--millions = {options.millions} is not allowed: expected 1 to 2000")
    if options.beside and not (options.beside / "healmpi").is_dir():
        parser.error(f"--beside = {options.beside} is not allowed: expected a checkout of healmpi")
    prepare()
    for millions in options.millions:
        print(f"{millions} million: {measured(millions * 10**6, options.least_s)}", flush=True)
        if not options.no_prediction:
            print(f"  predicted: {predicted(millions * 10**6)} steps", flush=True)
    if options.beside:
        print(f"With {options.beside}:", flush=True)
        command = [sys.executable, __file__, f"--millions={millions}", "--no-prediction"]
        environment = os.environ | {"PYTHONPATH": str(options.beside.resolve())}
        subprocess.run([*command, f"--least-s={options.least_s}"], env=environment, check=True)


if __name__ == "__main__":
    main()
