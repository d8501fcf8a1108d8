"""Runs the benchmarks of bench/ on all ranks, and prints and saves their results.

If a message never arrives, the first rank saves the results, reports what it was waiting for, and
exits with the code for invalid results. The launcher then ends the other ranks.
"""

from __future__ import annotations

import argparse
import datetime
import math
import os
import platform
import re
import sys
import threading
import time
import traceback
from importlib import metadata
from pathlib import Path
from typing import TYPE_CHECKING, Any

from healmpi.bench import benchmarks, machine
from healmpi.machine import allocator, cores
from healmpi.results import bench_file, preflight
from healmpi.results.schema import ResultsError
from healmpi.runs import process
from healmpi.runs.process import FAULT, INVALID, USAGE, VALID, Ranks, complain, join
from healmpi.settings import UsageError, plural, wrapped
from healmpi.version import __version__

if TYPE_CHECKING:
    from healmpi.bench.case import Case

COMPARE = "compare"

LARGEST = 2**30
UNITS = {"": 1, "K": 2**10, "M": 2**20, "G": 2**30}


def bench(options: argparse.Namespace) -> int:
    """Run the command and return its exit code. Raises UsageError."""
    if options.names[:1] == [COMPARE]:
        return VALID if process.launched_rank() else _compare(options)
    if options.list:
        if process.launched_rank() == 0:
            print("\n".join(f"{name:14}{about}" for name, about in benchmarks.BENCHMARKS.items()))
        return VALID
    ranks = join(options, lambda: "nothing was written")
    with ranks.refuse_together():
        cases, warning = _cases(options, ranks)
    allocator.keep_freed_memory()
    allocator.collect_rarely(True)
    if options.memory == "cuda":
        from healmpi.learning.learners.device import take_gpu

        take_gpu(ranks.local_rank())
    return ranks.allgather(_Session(ranks, options, cases, warning).run())[0]


def _compare(options: argparse.Namespace) -> int:
    from healmpi.bench.comparing import compare

    if len(options.names) < 3:
        allowed = "expected two files or more: healmpi bench compare OLD.h5 [OLD.h5 ...] NEW.h5"
        raise UsageError(COMPARE, " ".join(options.names[1:]), allowed)
    if not 0 <= options.margin < math.inf:
        raise UsageError("--margin", options.margin, "expected a fraction, 0 or more, such as 0.1")
    try:
        *old, new = files = [bench_file.read(Path(name)) for name in options.names[1:]]
    except ResultsError as error:
        return complain(error)
    found = compare(old, new, options.margin)
    print(found.text(options.margin))
    good = True
    for name, file in zip(options.names[1:], files, strict=True):
        if file.facts.get("verdict") != "VALID":
            print(f"INVALID: {name}")
            good = False
    return INVALID if found.slower or not good else USAGE if found.undecided else VALID


# Measurement. Runs on all ranks.


def _cases(options: argparse.Namespace, ranks: Ranks) -> tuple[list[Case], str]:
    """Check the options. Returns the cases, and a warning about sizes or ''. Raises UsageError."""
    if ranks.size < 2:
        allowed = "at least 2 are needed; try mpirun -n 2 python -m mpi4py -m healmpi bench"
        raise UsageError("ranks", ranks.size, allowed)
    from healmpi.bench.buffers import memory  # needs mpi4py
    from healmpi.bench.case import Setting

    benchmarks.check_names(options.names)
    for name, low, high in (("time", 0, 86_400), ("timeout", 0, 86_400), ("precision", 0, 1)):
        value = getattr(options, name)
        if not low < value <= high:
            raise UsageError(f"--{name}", value, f"more than {low}, and at most {high}")
    if options.out is not None:
        preflight.check_output(options.out, options.force, 0)
    chosen = () if options.sizes is None else sizes(options.sizes)
    found = benchmarks.cases(options.names, Setting(ranks.size, chosen, memory(options.memory)))
    if not found:
        allowed = f"too small for {', '.join(options.names)}; {benchmarks.SMALLEST}"
        raise UsageError("--sizes", options.sizes, allowed)
    return found, benchmarks.too_small(options.names, chosen, found)


def sizes(text: str) -> tuple[int, ...]:
    """Parse a text such as '8,1024,1M' into ascending sizes. Raises UsageError."""
    found = set()
    for one in text.split(","):
        match = re.fullmatch(r"([0-9]{1,10})([KMG]?)", one.strip(), re.ASCII)
        size = int(match[1]) * UNITS[match[2]] if match else -1
        if not 0 <= size <= LARGEST or (size % 8 and size not in (1, 2, 4)):
            units = "K, M and G mean 2^10, 2^20 and 2^30"
            allowed = "expected 0, 1, 2, 4 or multiples of 8 bytes up to 1G, such as 8,1024,1M"
            raise UsageError("--sizes", one, f"{allowed} ({units})")
        found.add(size)
    return tuple(sorted(found))


class _Session:
    """One execution of the command on one rank."""

    def __init__(self, ranks: Ranks, options: argparse.Namespace, cases: list[Case], warning: str):
        from healmpi.bench.case import with_needs
        from healmpi.bench.measuring import GRACE_S, Measurement, Watchdog

        self._ranks, self._options, self._begun = ranks, options, time.monotonic()
        self._places = ranks.allgather(machine.here())
        names = list(dict.fromkeys(place.host for place in self._places))
        self._hosts = tuple(names.index(place.host) for place in self._places)
        assert ranks.job is not None
        self._library = " ".join(ranks.job.mpi_version().split())
        here, there = ranks.job.ranks_and_cores()
        crowded = f"{here} ranks share {there} cores, so they wait for each other"
        self._warnings = [crowded] * (here > there) + list(filter(None, [cores.lost(), warning]))
        self._cores = machine.cores_of_ranks(self._places)
        os.sched_setaffinity(0, self._cores[ranks.rank])
        self._facts = self._known_before()
        self._watchdog = Watchdog(options.timeout + (GRACE_S if ranks.rank else 0), self._leave)
        self._measurement = Measurement(
            with_needs(cases, self._hosts),
            self._hosts,
            options.time,
            options.precision,
            self._watchdog,
            self._stuck,
        )

    def _known_before(self) -> dict[str, Any]:
        """Return the root attributes of the file that are known at the start."""
        resolution_s, cost_s = machine.clock()
        placement = [
            f"{rank} {place.host} {cores.as_text(self._cores[rank])}"
            for rank, place in enumerate(self._places)
        ]
        return {
            "healmpi_version": __version__,
            "started": datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"),
            "mpi": self._library,
            "ranks": self._ranks.size,
            "hosts": len(set(self._hosts)),
            "placement": "\n".join(placement),
            "python": platform.python_version(),
            "numpy": metadata.version("numpy"),
            "mpi4py": metadata.version("mpi4py"),
            "clock_resolution_s": resolution_s,
            "clock_cost_s": cost_s,
            "precision": self._options.precision,
            "confidence": 0.95,
            "command": " ".join(["healmpi", *sys.argv[1:]]),
        }

    def run(self) -> int:
        """Measure, print the results and return the exit code."""
        if self._ranks.rank == 0:
            print(wrapped(self._opening()), flush=True)
        load = machine.LoadMonitor(self._places, self._cores, self._ranks.rank)
        self._measurement.run()
        self._warnings += filter(None, [load.warning(self._ranks.allgather)])
        self._watchdog.close()
        return self._conclude("") if self._ranks.rank == 0 else VALID

    def _opening(self) -> str:
        facts, cases = self._facts, sum(one.case.reported for one in self._measurement.records)
        hosts = plural(facts["hosts"], "machine")
        where = f"{facts['ranks']} ranks on {hosts}, {facts['mpi']}, mpi4py {facts['mpi4py']}"
        return f"{where}: {plural(cases, 'case')}, for about {self._options.time:g} s"

    def _conclude(self, reason: str) -> int:
        """On the first rank, write the file, print tables and verdict, and return the exit code.

        - reason: why the results are not valid, or ''
        """
        from healmpi.bench import summary

        measuring = self._measurement
        rows = summary.rows(measuring.records, self._hosts)
        self._warnings += summary.warnings(rows, measuring.records)
        reasons = [reason] if reason else summary.reasons(rows, measuring.records)
        network = summary.network_facts(
            measuring.records, self._hosts, [one.host for one in self._places]
        )
        facts = (
            self._facts
            | network
            | {
                "duration_s": time.monotonic() - self._begun,
                "verdict": "INVALID" if reasons else "VALID",
                "reasons": "\n".join(reasons),
                "warnings": "\n".join(self._warnings),
            }
        )
        print(f"\n{summary.table(rows)}\n")
        if network:
            print(summary.about_network(network))
        for warning in self._warnings:
            print(wrapped(f"warning: {warning}"))
        is_kept = self._options.out is None or self._save(
            summary.as_file(rows, measuring.records, measuring.log, facts)
        )
        for one in reasons[1:]:
            print(wrapped(f"also: {one}"))
        more = f"; and {len(reasons) - 1} more, above" if reasons[1:] else ""
        print(f"INVALID: {reasons[0]}{more}" if reasons else "VALID")
        print("\n".join(summary.figures(rows, network)), flush=True)
        return FAULT if not is_kept else INVALID if reasons else VALID

    def _save(self, found: bench_file.BenchFile) -> bool:
        """Write the file. Returns whether that succeeded."""
        try:
            bench_file.write(self._options.out, found)
        except (OSError, MemoryError) as error:
            process.say(f"{self._options.out} was not written: {type(error).__name__}: {error}")
            return False
        print(f"results: {self._options.out}")
        return True

    def _stuck(self, reason: str, error: Exception) -> None:
        """Handle a failure of this rank while others are waiting for it. Does not return."""
        if self._ranks.rank:
            process.say(reason)
            # Wait until the watchdog of the first rank, or of this one, ends the job.
            threading.Event().wait()
        self._leave(reason, FAULT if isinstance(error, OSError | MemoryError) else INVALID)

    def _leave(self, reason: str, code: int = INVALID) -> None:
        """End this process and thereby the job.

        The watchdog's thread also calls it if the main thread does not return from an MPI call.
        """
        try:
            if self._ranks.rank == 0:
                self._measurement.mark_failed(reason)
                code = min(code, self._conclude(reason))
        except Exception:
            traceback.print_exc()
        finally:
            if self._ranks.rank == 0 and self._options.exit_file is not None:
                process.write_exit_code(self._options.exit_file, code)
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(code)
