"""A retired benchmark. It runs sizes.py with the measures `gpu` and `prediction`."""

from __future__ import annotations

import argparse
import os
import sys
from pathlib import Path

import sizes


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--millions", nargs="+", default=["10", "30", "124"], help="of parameters")
    add("--least-s", default="15", help="of the warm-up, and of the measurement")
    add("--beside", type=Path, metavar="FOLDER", help="measure that version too, at the last size")
    add("--no-prediction", action="store_true")
    options = parser.parse_args()
    if options.beside and not (options.beside / "healmpi").is_dir():
        parser.error(f"--beside = {options.beside} is not allowed: expected a checkout of healmpi")

    common = ["--least-s", options.least_s, "--measures", "gpu"]
    prediction = [] if options.no_prediction else ["prediction"]
    words = [*common, *prediction, "--millions", *options.millions]
    print(f"gpu_loop.py is retired. This runs sizes.py {' '.join(words)}", flush=True)
    sizes.main(words)
    if options.beside:
        print(f"\nWith {options.beside}:", flush=True)
        command = [sys.executable, sizes.__file__, *common, "--millions", options.millions[-1]]
        os.execve(command[0], command, os.environ | {"PYTHONPATH": str(options.beside.resolve())})


if __name__ == "__main__":
    main()
