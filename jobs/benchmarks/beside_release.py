"""Times the main job, the suite `claim` and class C, beside those of an earlier release.

Takes about 15 minutes on 2 cores. Leave them idle meanwhile.

    mkdir earlier && git archive COMMIT | tar -x -C earlier
    . jobs/mpi-env.sh
    .venv/bin/python jobs/benchmarks/beside_release.py earlier [--rounds 3] [--only main]

Both versions use this Python and its packages, and take turns in going first.

- main: wall time of each version's own jobs/main.sh, until its second results file is written.
- claim: wall time of `mpirun -n 2 ... suite claim`, as in the README.
- C: `averaging_s` of class C on two ranks, and all figures of this version. With `--rounds 10`,
  their ranges show how well the class repeats.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from costs.common import Row, machine, markdown, mpirun, spread

HERE = Path(__file__).parents[2]

Figures = dict[str, float]


def output_of(command: list[str], tree: Path, folder: Path) -> str:
    """Run a command in `folder`, with the healmpi of `tree`."""
    environment = os.environ | {"PYTHONPATH": f"{tree}{os.pathsep}{tree / 'analysis'}"}
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)
    if done.returncode:
        sys.exit(f"{' '.join(command)} has failed with {tree}:\n{done.stdout}{done.stderr}")
    return done.stdout


def main_job(tree: Path, folder: Path) -> Figures:
    output_of([sys.executable, "-m", "healmpi", "jobs", "."], tree, folder)
    started = time.time()
    output_of(["bash", "jobs/main.sh"], tree, folder)
    return {"seconds": max(path.stat().st_mtime for path in folder.glob("out/*.h5")) - started}


def suite(name: str, tree: Path, folder: Path) -> str:
    command = [*mpirun(2), "-m", "mpi4py", "-m", "healmpi", "suite", name, "-o", "out"]
    return output_of(command, tree, folder)


def claim(tree: Path, folder: Path) -> Figures:
    started = time.perf_counter()
    suite("claim", tree, folder)
    return {"seconds": time.perf_counter() - started}


def class_c(tree: Path, folder: Path) -> Figures:
    lines = re.findall(r"^FOM (\S+) (\S+)", suite("C", tree, folder), re.MULTILINE)
    figures = {name: float(value) for name, value in lines}
    return figures | {"seconds": figures["averaging_s"]}


MEASUREMENTS = {"main": main_job, "claim": claim, "C": class_c}


def print_figures(runs: list[Figures]) -> None:
    """A run with a wide interval has no headline, so each figure says how many runs have it."""
    for name in dict.fromkeys(name for run in runs for name in run):
        values = [run[name] for run in runs if name in run]
        print(f"C, {name}: {spread(values, 3)} in {len(values)} of {len(runs)} runs")


def compare(name: str, earlier: Path, rounds: int) -> Row:
    """Return a row of the table. For class C, print its other figures."""
    found: dict[Path, list[Figures]] = {earlier: [], HERE: []}
    for number in range(rounds):
        for tree in (HERE, earlier) if number % 2 else (earlier, HERE):
            with tempfile.TemporaryDirectory() as folder:
                found[tree].append(MEASUREMENTS[name](tree, Path(folder)))
    before, now = ([one["seconds"] for one in found[tree]] for tree in (earlier, HERE))
    ratios = [new / old for new, old in zip(now, before, strict=True)]
    digits = 3 if name == "C" else 1
    if name == "C":
        print_figures(found[HERE])
    return {
        "": name,
        "earlier, s": spread(before, digits),
        "now, s": spread(now, digits),
        "ratio": spread(ratios),
    }


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("earlier", type=Path, help="the folder with the source of a release")
    parser.add_argument("--rounds", type=int, default=3, help="measurements of each kind")
    parser.add_argument("--only", choices=MEASUREMENTS, help="only this measurement")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error(f"--rounds = {options.rounds} is not allowed: expected 1 or more")
    earlier = options.earlier.resolve()
    if earlier == HERE or not (earlier / "healmpi" / "version.py").exists():
        parser.error(f"{options.earlier} is not allowed: expected the source of another version")
    for tree in (earlier, HERE):  # so that no run is timed while it compiles
        output_of([sys.executable, "-m", "compileall", "-q", "healmpi"], tree, tree)
    names = [options.only] if options.only else MEASUREMENTS
    rows = [compare(name, earlier, options.rounds) for name in names]
    print(f"Machine: {machine()}. Medians, with their ranges.\n\n{markdown(rows)}")


if __name__ == "__main__":
    main()
