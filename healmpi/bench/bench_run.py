"""Runs the benchmarks of bench/ on all ranks, and prints and saves their results.

If a message never arrives, the first rank saves the results, reports what it was waiting for, and
exits with the code for invalid results. The launcher then ends the other ranks.
"""

import datetime
import os
import platform
import sys
import threading
import time
import traceback
from importlib import metadata
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.bench import machine, summary
from healmpi.bench.case import Case, with_needs
from healmpi.bench.measuring import GRACE_S, Measurement, Watchdog
from healmpi.engine import provenance
from healmpi.job import process
from healmpi.job.process import FAULT, INVALID, VALID
from healmpi.job.ranks import Ranks
from healmpi.machine import allocator, cores
from healmpi.results import bench_file
from healmpi.settings import plural, wrapped
from healmpi.version import __version__


class Options(NamedTuple):
    """The options of `healmpi bench` that a measurement uses."""

    time: float
    precision: float
    timeout: float
    memory: str
    out: Path | None
    exit_file: Path | None


def measure(ranks: Ranks, cases: list[Case], options: Options, warning: str) -> int:
    """Measure the cases on all ranks, and return the exit code.

    - warning: printed and saved with the results, unless it is ''
    """
    allocator.keep_freed_memory()
    allocator.collect_rarely(True)
    if options.memory == "cuda":
        from healmpi.learning.learners.device import take_gpu

        take_gpu(ranks.local_rank())
    return ranks.allgather(_Session(ranks, options, cases, warning).run())[0]


class _Session:
    """One execution of the command on one rank."""

    def __init__(self, ranks: Ranks, options: Options, cases: list[Case], warning: str):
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
            "command": provenance.command(),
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
        is_kept = self._options.out is None or _save(
            self._options.out, summary.as_file(rows, measuring.records, measuring.log, facts)
        )
        for one in reasons[1:]:
            print(wrapped(f"also: {one}"))
        more = f"; and {len(reasons) - 1} more, above" if reasons[1:] else ""
        print(f"INVALID: {reasons[0]}{more}" if reasons else "VALID")
        print("\n".join(summary.figures(rows, network)), flush=True)
        return FAULT if not is_kept else INVALID if reasons else VALID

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


def _save(out: Path, found: bench_file.BenchFile) -> bool:
    """Write the file. Returns whether that succeeded."""
    try:
        bench_file.write(out, found)
    except (OSError, MemoryError) as error:
        process.say(f"{out} was not written: {type(error).__name__}: {error}")
        return False
    print(f"results: {out}")
    return True
