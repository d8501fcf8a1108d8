"""Executes random runs in real time: none may hang, and each must be reproduced by its journal.

    python tests/support/clocks/realtime_runs.py local 200          in this process
    python tests/support/clocks/realtime_runs.py mpirun 60          on 2 to 6 ranks, Open MPI and MPICH alternately
    python tests/support/clocks/realtime_runs.py killed 40          under Open MPI with ULFM; some ranks are killed
    python tests/support/clocks/realtime_runs.py tcp 40             with --hosts; in every other run ranks are killed

All surviving ranks must finish. Failures are printed with the number of the run; `--first N` starts
with run N. test_realtime.py uses the same functions.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import signal
import socket
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from subprocess import Popen

sys.path.append(str(Path(__file__).resolve().parents[2]))  # tests/

import h5py
import numpy as np
from support.launch import (
    finish,
    mpirun,
    python,
    run_command,
    run_many,
    sets,
    start_forked,
    wait_until,
)
from support.runs import drawn
from support.runs.simulate import execute

from healmpi.clocks.realtime.journal import Code, entries
from healmpi.config.catalogue import ALGORITHMS
from healmpi.finished_runs.replay_run import replay
from healmpi.results.folder import PartsFolder
from healmpi.results.info import conclusion

PATIENT = ("clock.kind=realtime", "clock.period_s=0.05", "clock.slack_ms=600000")
"""Options with which no machine is too busy: a deadline may be missed by a minute.

The topology must be static, since an overlay step would not fit into the period.
"""

AT_ONCE = 10
"""Runs in one mpirun."""


def job(number: int, least_nodes: int = 3) -> list[str]:
    """Return a configuration in real time: a random algorithm with a short period, network and faults."""
    rng = random.Random(f"realtime {number}")
    plan = [one for one in (_fault(rng) for _ in range(rng.randint(0, 2))) if one]
    plan = drawn.with_restarts(plan, random.Random(f"restarts {number}"), 0.5)
    network = rng.choice(
        [
            [],
            [],
            [
                "network.profile=uniform",
                f"network.latency_ms={rng.choice([1.0, 5.0])}",
                "network.loss=0.02",
            ],
        ]
    )
    machine = rng.choice([[], [], ["compute.profile=stragglers", "compute.sample_ms=0.5"]])
    period_s, algorithm = rng.choice([0.08, 0.15]), rng.choice(drawn.ALGORITHM_NAMES)
    return [
        *drawn.TINY, "clock.kind=realtime", "clock.slack_ms=4", f"clock.period_s={period_s}", "run.cycles=6",
        f"run.algorithm={algorithm}", f"run.nodes={rng.randint(max(6, least_nodes), 14)}", f"run.seed={number}",
        f"clock.phases={rng.choice(['common', 'random'])}", f"rule.hub_exchange={rng.choice(['group', 'p2p'])}",
        f"learner.kind={rng.choice(['auto', 'serial'])}", f"faults.plan={drawn.toml_list(plan)}", *network, *machine,
        *drawn.participation(rng, ALGORITHMS[algorithm].rule),
        *drawn.codec(rng, ALGORITHMS[algorithm].rule),
    ]  # fmt: skip


def _fault(rng: random.Random) -> dict:
    cycle = rng.randint(2, 5)
    return rng.choice(
        [
            {"kind": "crash", "cycle": cycle, "fraction": 0.3, "point": rng.choice(drawn.POINTS)},
            {"kind": "crash", "cycle": cycle, "hubs": "all", "point": rng.choice(drawn.POINTS)},
            {"kind": "churn", "cycle": cycle, "last_cycle": 5, "fraction": 0.2},
            {"kind": "loss", "cycle": cycle, "last_cycle": 5, "fraction": 0.1},
        ]
    )


def killed(number: int, ranks: int) -> list[str]:
    """Return a configuration in which some of the ranks are killed at a random point. At least one
    survives.
    """
    rng = random.Random(f"killed {number}")
    victims = rng.sample(range(ranks), rng.randint(1, ranks - 1))
    event = {
        "kind": "crash",
        "cycle": rng.randint(2, 5),
        "nodes": sorted(victims),
        "point": rng.choice(drawn.POINTS),
    }
    known = [one for one in job(number) if not one.startswith(("faults.plan", "run.nodes"))]
    if ranks < 4:
        # Each server of gaia needs at least one worker.
        known = [one.replace("=gaia", "=federated") for one in known]
    return [
        *known,
        f"run.nodes={ranks}",
        "faults.real=true",
        f"faults.plan={drawn.toml_list([event])}",
    ]


def overload(path: Path) -> list[str]:
    """Return words of the reasons for INVALID that the run's counters call for (docs/clocks.md)."""
    with h5py.File(path) as file:
        late, timeout, crossed, too_late = (
            file["ranks"].get(name, np.zeros(1))[:]
            for name in ("late_p99_us", "timeout_us", "messages_crossed", "messages_late")
        )
    exceeded = {
        "too busy to measure": 10 * late.max() > timeout.max(),
        "came too late": 20 * too_late.sum() > crossed.sum(),
    }
    return [words for words, is_so in exceeded.items() if is_so]


def complaints(path: Path) -> list[str]:
    """Return what is wrong with a run. It must be INVALID exactly if the machine was overloaded."""
    reasons, expected = conclusion(path)[0], overload(path)
    found = [reason for reason in reasons if not any(words in reason for words in expected)]
    found += [f"no reason says {words!r}" for words in expected if words not in " ".join(reasons)]
    report = replay(path)
    return found if report.good else [*found, report.text]


def wait_for_cycle(path: Path, cycle: int, rank: int = 0) -> None:
    """Wait until a rank of the run that writes this file has begun this cycle."""

    def has_begun() -> bool:
        with contextlib.suppress(FileNotFoundError):
            events = entries(PartsFolder(path).journal(rank))
            return any(one.code is Code.BEGUN and one.more[0] >= cycle for one in events)
        return False

    wait_until(has_begun, 120, f"rank {rank} has begun cycle {cycle} of {path.name}")


def on_loopback(arguments: Sequence[str | Path], ranks: int, folder: Path) -> list[Popen]:
    """Start healmpi with --hosts, as this many ranks on this machine; in any order of ranks."""
    listed = ",".join(f"127.0.0.1:{port}" for port in free_ports(ranks))
    command = [python(), "-m", "healmpi", *arguments, "--hosts", listed]
    return [start_forked(command, folder) for _ in range(ranks)]


def free_ports(count: int) -> list[int]:
    """Return unused ports, below those that the kernel gives to outgoing connections."""
    found: list[int] = []
    while len(found) < count:
        port = random.SystemRandom().randrange(10_000, 30_000)
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            found += [port] * (port not in found)
    return found


def run_over_tcp(number: int, folder: Path) -> list[str]:
    """Execute a run with --hosts, and return what is wrong with it. Odd ones kill ranks."""
    ranks, path = random.Random(number).randint(2, 5), folder / f"{number}.h5"
    settings = killed(number, ranks) if number % 2 else job(number, ranks)
    started = on_loopback(["run", *sets(*settings), "-o", path], ranks, folder)
    ended = [finish(one, 180) for one in started]
    if {one.code for one in ended} - {0, 3, -signal.SIGKILL} or not path.exists():
        return [f"exit code {one.code}\n{one.out}\n{one.err}" for one in ended]
    return complaints(path)


def _local(numbers: range, folder: Path) -> dict[int, list[str]]:
    return {number: complaints(execute(job(number), folder / f"{number}.h5")) for number in numbers}


def _mpirun(numbers: range, folder: Path) -> dict[int, list[str]]:
    found = {}
    for first in range(numbers.start, numbers.stop, AT_ONCE):
        some, ranks = (
            range(first, min(first + AT_ONCE, numbers.stop)),
            random.Random(first).randint(2, 6),
        )
        place = folder / str(first)
        place.mkdir()
        run_many(
            ("openmpi", "mpich")[first // AT_ONCE % 2],
            ranks,
            [job(number, ranks) for number in some],
            place,
        )
        found |= {number: complaints(place / f"{number - first}.h5") for number in some}
    return found


def run_killed(number: int, folder: Path, ranks: int = 0) -> list[str]:
    """Execute a run in which ranks are killed, and return what is wrong with it."""
    ranks, path = ranks or random.Random(number).randint(2, 6), folder / f"{number}.h5"
    launcher, *rest = mpirun("openmpi", ranks)
    command = [
        launcher,
        "--with-ft",
        "ulfm",
        *rest,
        "-m",
        "mpi4py",
        "-m",
        "healmpi",
        "run",
        *sets(*killed(number, ranks)),
        "-o",
        path,
    ]
    done = run_command(command, folder, 180)
    if done.code not in (0, 3) or not path.exists():
        return [f"exit code {done.code}\n{done.out}\n{done.err}"]
    return complaints(path)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("how", choices=("local", "mpirun", "killed", "tcp"))
    parser.add_argument("runs", type=int)
    parser.add_argument("--first", type=int, default=0)
    options = parser.parse_args()
    assert python().exists()
    failed = 0
    for first in range(options.first, options.first + options.runs, AT_ONCE):
        some = range(first, min(first + AT_ONCE, options.first + options.runs))
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            if options.how in ("killed", "tcp"):
                run = run_killed if options.how == "killed" else run_over_tcp
                found = {number: run(number, folder) for number in some}
            else:
                found = (_local if options.how == "local" else _mpirun)(some, folder)
        for number, texts in found.items():
            failed += bool(texts)
            for text in texts:
                print(f"run {number}: {text}", flush=True)
        print(
            f"runs {some.start} to {some.stop - 1}: {sum(map(bool, found.values()))} failed",
            flush=True,
        )
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
