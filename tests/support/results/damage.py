"""Damages files and lets every command that reads them do so.

    bash jobs/test.sh soak damage [MINUTES]                 new seeds each time
    python tests/support/results/damage.py --seed 123 --rounds 1            repeat this round
    python tests/support/results/damage.py --cases 1000 --kind results      1000 cases of one kind

A command must either give the result of the undamaged file or print one sentence and return an exit
code. A wrong result, a crash or a hang is printed with its seed.

Each seed is a round: a few small runs, and damaged copies of their files. Bits are flipped, blocks
are zeroed, randomized, swapped, inserted or removed, and files are truncated. The kinds of files
and the commands that read them:

- results files: info, verify, report, compare;
- parts: verify, merge;
- checkpoints: run --resume;
- suites: suite, suite --force;
- data files and traces of failures: run --dry-run.

The kind `tables` generates csv files instead. Files with known samples must give these samples.
Files with random cells must be rejected or give finite samples.

Each case is a process of its own with limited time and memory.
"""

from __future__ import annotations

import argparse
import contextlib
import gzip
import io
import json
import os
import random
import re
import resource
import select
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))  # tests/

import h5py
import numpy as np
from support.datasets import csv_variants
from support.results.digests import digests
from support.runs import drawn

from healmpi.cli import dispatch
from healmpi.faults import trace_files
from healmpi.faults.plan import FaultEvent, Plan, Surroundings

CASE_S = 120
"""Time limit of a case."""

MEMORY_BYTES = 6 * 1024**3
"""More than torch and a small run need, so that only a damaged size can exceed it."""

LONGEST_BLOCK = 4096
CASES = 40
"""Cases of each kind in a round."""


def damage(data: bytes, rng: random.Random) -> tuple[bytes, str]:
    """Return the damaged bytes and a description of the damage."""
    how = rng.choice(
        ("bit", "bit", "bit", "bit", "zero", "random", "swap", "insert", "cut", "truncate")
    )
    size = len(data)
    place, length = rng.randrange(size), rng.randint(1, min(LONGEST_BLOCK, size))
    stop = min(size, place + length)
    if how == "bit":
        bit = rng.randrange(8)
        return data[:place] + bytes([data[place] ^ 1 << bit]) + data[
            place + 1 :
        ], f"bit {bit} of byte {place}"
    if how == "zero":
        return data[:place] + bytes(stop - place) + data[stop:], f"bytes {place} to {stop} zeroed"
    if how == "random":
        return data[:place] + rng.randbytes(stop - place) + data[
            stop:
        ], f"bytes {place} to {stop} random"
    if how == "swap":
        length = min(length, size // 2)
        one = rng.randrange(size - 2 * length + 1)
        other = rng.randrange(one + length, size - length + 1)
        swapped = (
            data[:one]
            + data[other : other + length]
            + data[one + length : other]
            + data[one : one + length]
            + data[other + length :]
        )
        return swapped, f"{length} bytes at {one} and {other} swapped"
    if how == "insert":
        return data[:place] + rng.randbytes(length) + data[
            place:
        ], f"{length} bytes inserted at {place}"
    if how == "cut":
        return data[:place] + data[stop:], f"bytes {place} to {stop} cut out"
    return data[:place], f"truncated to {place} bytes"


# A case runs in a process of its own.


@dataclass
class Outcome:
    """The result of a case.

    - noticed: whether a command reported the damage.
    - complaints: what a command must not do.
    """

    noticed: bool = False
    complaints: list[str] = field(default_factory=list)


def run_isolated(work: Callable[[], Outcome]) -> Outcome:
    """Run `work` in a child process with a deadline and a memory limit, and return its result."""
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        code = 1
        try:
            os.close(reader)
            os.setsid()
            resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES, MEMORY_BYTES))
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            outcome = work()
            os.write(writer, json.dumps([outcome.noticed, outcome.complaints]).encode()[:60_000])
            code = 0
        except BaseException:
            os.write(writer, json.dumps([True, [traceback.format_exc()[-2000:]]]).encode())
            code = 0
        finally:
            os._exit(code)
    os.close(writer)
    received = b""
    deadline = time.monotonic() + CASE_S
    with contextlib.closing(os.fdopen(reader, "rb", buffering=0)) as stream:
        while (left := deadline - time.monotonic()) > 0 and select.select([stream], [], [], left)[
            0
        ]:
            piece = stream.read(65536)
            if not piece:
                break
            received += piece
        else:
            os.killpg(child, signal.SIGKILL)
            os.waitpid(child, 0)
            return Outcome(True, [f"still running after {CASE_S} s"])
    _, status = os.waitpid(child, 0)
    if not received:
        return Outcome(
            True,
            [
                f"ended by signal {os.WTERMSIG(status)}"
                if os.WIFSIGNALED(status)
                else f"status {status}"
            ],
        )
    noticed, complaints = json.loads(received)
    return Outcome(noticed, complaints)


def run_command(main: Callable[[Sequence[str]], int], *words: str | Path) -> tuple[int, str, str]:
    """Run a command in this process and return its exit code, stdout and stderr.

    Exceptions are not caught: for a user they would be a traceback.
    """
    out, err = io.StringIO(), io.StringIO()
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        try:
            code = main([str(word) for word in words])
        except SystemExit as left:
            code = left.code if isinstance(left.code, int) else 1
    return code, out.getvalue(), err.getvalue()


def check_result(
    outcome: Outcome,
    command: str,
    result: tuple[int, str, str],
    same: bool,
    refusals: Sequence[int] = (2, 3),
) -> None:
    """Add a complaint unless the command gave the correct result or refused with a message."""
    code, _, err = result
    if "Traceback" in err:
        outcome.complaints.append(f"{command}: traceback: {err[-1500:]}")
    if code in refusals:
        outcome.noticed = True
        if not err.strip() and code != 3:
            outcome.complaints.append(f"{command}: exit code {code} without a message")
    elif code != 0:
        outcome.complaints.append(f"{command}: exit code {code}: {err[-500:]}")
    elif not same:
        outcome.complaints.append(f"{command}: wrong result, exit code 0")


# Kinds of files.


class Kind:
    """A kind of file to damage. `folder` holds the undamaged files, which are made once a round."""

    def __init__(self, folder: Path, seed: int):
        self.folder = folder
        folder.mkdir()
        self.prepare(seed)

    def prepare(self, seed: int) -> None: ...

    def case(self, place: Path, rng: random.Random) -> tuple[str, Callable[[], Outcome]]:
        """Damage the copy in `place`. Return a description of the damage, and a function that reads
        the file.
        """
        raise NotImplementedError


def damage_file(path: Path, rng: random.Random) -> str:
    """Damage a file in place and return a description."""
    data, how = damage(path.read_bytes(), rng)
    path.write_bytes(data)
    return f"{path.name}: {how}"


def run_here(overrides: Sequence[str], out: Path, *more: str) -> tuple[int, str, str]:
    settings = [word for one in overrides for word in ("--set", one)]
    return run_command(dispatch.main, "run", *settings, "-o", out, "--world", "local", *more)


class Results(Kind):
    """Results files: info, verify, report, compare."""

    def prepare(self, seed: int) -> None:
        self.good = self.folder / "a.h5"
        assert run_here([*drawn.overrides(seed), "results.save_models=true"], self.good)[0] == 0
        self.info = run_command(dispatch.main, "info", self.good)[1]
        self.tables = digests(self.good)
        self.report = self._report(self.good, self.folder / "report")

    def case(self, place: Path, rng: random.Random) -> tuple[str, Callable[[], Outcome]]:
        bad = place / "a.h5"
        shutil.copy(self.good, bad)
        return damage_file(bad, rng), lambda: self._read(bad)

    def _read(self, bad: Path) -> Outcome:
        from healmpi_analysis import cli as analysis

        outcome = Outcome()
        result = run_command(dispatch.main, "info", bad)
        check_result(
            outcome, "info", result, result[1] == self.info.replace(str(self.good), str(bad))
        )
        result = run_command(dispatch.main, "verify", bad)
        check_result(outcome, "verify", result, result[0] != 0 or self._same(bad))
        result = run_command(analysis.main, "compare", self.good, bad, "--ignore-time", "-q")
        check_result(outcome, "compare", result, result[0] != 0 or self._same(bad))
        try:
            found = self._report(bad, bad.parent / "report")
            if found != self.report and not isinstance(found, str):
                outcome.complaints.append("report: wrong tables, exit code 0")
            outcome.noticed |= isinstance(found, str)
        except SystemExit:
            outcome.noticed = True
        return outcome

    def _report(self, path: Path, folder: Path) -> dict[str, str] | str:
        """Return the tables of a report as text, or the error message."""
        from healmpi_analysis import cli as analysis

        code, _, err = run_command(analysis.main, path, "-o", folder, "-q", "--no-figures")
        if code != 0 or "left out" in err:
            return err or "nothing"
        return {
            one.name: one.read_text()
            for one in sorted(folder.glob("tables/*.csv"))
            if one.name != "runs.csv"
        }

    def _same(self, bad: Path) -> bool:
        try:
            return digests(bad) == self.tables
        except Exception:
            return False


class Parts(Kind):
    """Parts of a stopped run: verify, merge."""

    def prepare(self, seed: int) -> None:
        self.out = self.folder / "a.h5"
        job = [*drawn.overrides(seed), "results.flush_every=2", "results.save_models=true"]
        (self.folder / "a.h5.stop").touch()
        assert run_here(job, self.out, "--checkpoint-every", "1")[0] == 75
        for path in self.folder.glob("a.h5.parts/*"):
            if not path.name.startswith("rank-"):
                path.unlink()
        (self.folder / "a.h5.stop").unlink()
        shutil.copytree(self.folder / "a.h5.parts", self.folder / "again.h5.parts")
        assert run_command(dispatch.main, "merge", self.folder / "again.h5")[0] == 0
        self.rows, self.tables = _rows(self.folder / "again.h5"), digests(self.folder / "again.h5")

    def case(self, place: Path, rng: random.Random) -> tuple[str, Callable[[], Outcome]]:
        shutil.copytree(self.folder / "a.h5.parts", place / "a.h5.parts")
        part = rng.choice(sorted((place / "a.h5.parts").glob("rank-*.h5")))
        return damage_file(part, rng), lambda: self._merge(place / "a.h5")

    def _merge(self, out: Path) -> Outcome:
        outcome = Outcome()
        result = run_command(dispatch.main, "verify", Path(f"{out}.parts"))
        check_result(outcome, "verify", result, True)
        result = run_command(dispatch.main, "merge", out)
        # If a part is damaged from some cycle on, merge uses the cycles before and says so.
        less = (
            result[0] == 0
            and "is damaged" in result[1] + result[2]
            and _starts_like(_rows(out), self.rows)
        )
        same = result[0] == 0 and (less or digests(out) == self.tables)
        outcome.noticed |= less
        check_result(outcome, "merge", result, same, refusals=(2,))
        return outcome


def _rows(path: Path) -> dict[str, list]:
    """Return the rows of all tables that have one for each cycle, as bytes."""
    with h5py.File(path) as file:
        return {
            name: [row.tobytes() for row in table[...]]
            for name, table in file["cycles"].items()
            if table.ndim
            and name not in ("seconds", "class_accuracy")
            and table.shape[0] == len(file["cycles/cycle"])
        }


def _starts_like(found: dict[str, list], whole: dict[str, list]) -> bool:
    return all(rows == whole[name][: len(rows)] for name, rows in found.items() if name in whole)


class Checkpoints(Kind):
    """Checkpoints, which are state files and their index: run --resume."""

    def prepare(self, seed: int) -> None:
        self.job = drawn.overrides(seed)
        self.whole = self.folder / "whole.h5"
        assert run_here(self.job, self.whole)[0] == 0
        self.tables = digests(self.whole)
        (self.folder / "a.h5.stop").touch()
        assert run_here(self.job, self.folder / "a.h5")[0] == 75

    def case(self, place: Path, rng: random.Random) -> tuple[str, Callable[[], Outcome]]:
        shutil.copytree(self.folder / "a.h5.parts", place / "a.h5.parts")
        files = [one for one in sorted((place / "a.h5.parts").iterdir()) if one.name != "lock"]
        return damage_file(rng.choice(files), rng), lambda: self._resume(place / "a.h5")

    def _resume(self, out: Path) -> Outcome:
        outcome = Outcome()
        result = run_here(self.job, out, "--resume")
        check_result(
            outcome,
            "run --resume",
            result,
            result[0] != 0 or digests(out) == self.tables,
            refusals=(1, 2),
        )
        if result[0] != 0:
            result = run_here(self.job, out, "--force")
            check_result(
                outcome,
                "run --force",
                result,
                result[0] == 0 and digests(out) == self.tables,
                refusals=(),
            )
        return outcome


class Suites(Kind):
    """A suite that was stopped half-way: suite, suite --force."""

    def prepare(self, seed: int) -> None:
        (self.folder / "s.toml").write_text(
            '[base.run]\nnodes = 5\ncycles = 4\n[base.data]\ndataset = "synthetic"\nsamples = 200\n[base.model]\nname = "logistic"\n'
            f'[axes]\nalgorithm = ["heal", "ring"]\nseed = [{seed % 1000}, {seed % 1000 + 1}]\n'
        )
        assert self._suite(self.folder / "whole")[0] == 0
        self.tables = self._digests(self.folder / "whole")
        half, seed = self.folder / "half", seed % 1000
        assert self._suite(half, "--only", "heal-*")[0] == 0
        # Stop the next experiment after its first cycle.
        job = [
            "run.nodes=5",
            "run.cycles=4",
            "data.dataset=synthetic",
            "data.samples=200",
            "model.name=logistic",
        ]
        out = half / f"ring-s{seed}.h5"
        Path(f"{out}.stop").touch()
        assert run_here([*job, "run.algorithm=ring", f"run.seed={seed}"], out)[0] == 75
        Path(f"{out}.stop").unlink()
        going_on = self.folder / "going-on"
        shutil.copytree(half, going_on)
        result = self._suite(going_on)
        assert result[0] == 0 and "2 of them done already" in result[1], result
        assert self._digests(going_on) == self.tables

    def _suite(self, out: Path, *more: str) -> tuple[int, str, str]:
        return run_command(
            dispatch.main, "suite", self.folder / "s.toml", "-o", out, "--world", "local", *more
        )

    def _digests(self, folder: Path) -> dict[str, dict[str, str]]:
        return {path.name: digests(path) for path in sorted(folder.glob("*.h5"))}

    def case(self, place: Path, rng: random.Random) -> tuple[str, Callable[[], Outcome]]:
        folder = place / "half"
        shutil.copytree(self.folder / "half", folder)
        files = [
            one
            for one in sorted(folder.rglob("*"))
            if one.is_file() and one.stat().st_size and one.name != "lock"
        ]
        return damage_file(rng.choice(files), rng), lambda: self._go_on(folder)

    def _go_on(self, folder: Path) -> Outcome:
        outcome = Outcome()
        result = self._suite(folder)
        check_result(
            outcome,
            "suite",
            result,
            result[0] != 0 or self._digests(folder) == self.tables,
            refusals=(1, 2),
        )
        if result[0] != 0:
            result = self._suite(folder, "--force")
            check_result(
                outcome,
                "suite --force",
                result,
                result[0] == 0 and self._digests(folder) == self.tables,
                refusals=(),
            )
        return outcome


class DataFiles(Kind):
    """Data files as csv, csv.gz and npz: run --dry-run."""

    def prepare(self, seed: int) -> None:
        rng = np.random.default_rng(seed)
        y = rng.integers(0, 3, 90)
        x = (rng.normal(size=(90, 4)) + y[:, None]).round(3)
        text = "a;b;c;d;kind\n" + "".join(
            f"{';'.join(map(str, row))};{'xyz'[label]}\n"
            for row, label in zip(x.tolist(), y, strict=True)
        )
        (self.folder / "a.csv").write_text(text)
        (self.folder / "a.csv.gz").write_bytes(gzip.compress(text.encode()))
        np.savez(self.folder / "a.npz", x=x, y=y)
        np.savez_compressed(self.folder / "packed.npz", x=x, y=y)
        self.good = {path.name: self._look(path) for path in self.folder.iterdir()}
        assert all(
            result[0] == 0 and "90 samples of 4 features, 3 classes" in result[1]
            for result in self.good.values()
        ), self.good

    def _look(self, path: Path) -> tuple[int, str, str]:
        code, out, err = run_command(
            dispatch.main, "run", "--dry-run", "--set", f"data.file={path}"
        )
        return code, "".join(line for line in out.splitlines() if line.startswith("# data: ")), err

    def case(self, place: Path, rng: random.Random) -> tuple[str, Callable[[], Outcome]]:
        bad = place / rng.choice(sorted(self.good))
        shutil.copy(self.folder / bad.name, bad)
        return damage_file(bad, rng), lambda: self._read(bad)

    def _read(self, bad: Path) -> Outcome:
        outcome, result = Outcome(), self._look(bad)
        # A changed digit in a csv file gives another valid number, which cannot be noticed.
        check_result(
            outcome,
            "run --dry-run",
            result,
            bad.suffix == ".csv" or result[1] == self.good[bad.name][1],
            refusals=(2,),
        )
        return outcome


class Traces(Kind):
    """Traces of failures in all formats: run --dry-run, then the crashes of the plan."""

    CELLS = ("", "nan", "-1", "1e400", "1e-320", "1,5", "2024-02-30", "2024-03-30", "5 s", "²", '"')

    def prepare(self, seed: int) -> None:
        rng = random.Random(seed)
        starts = [round(rng.uniform(0, 90), 2) for _ in range(60)]
        rows = [(f"m{rng.randrange(12)}", at, round(at + rng.uniform(0, 9), 2)) for at in starts]
        text = "node,start,end\n" + "".join(f"{','.join(map(str, row))}\n" for row in rows)
        events = [
            {"node_id": node, "event_time": time, "event_type": what}
            for node, *times in rows
            for time, what in zip(times, ("fault_start", "fault_end"), strict=True)
        ]
        (self.folder / "a.csv").write_text(text)
        (self.folder / "a.csv.gz").write_bytes(gzip.compress(text.encode()))
        (self.folder / "a.json").write_text(json.dumps(events, indent=1))
        self.good = self._crashes(self.folder / "a.csv")
        assert self.good and all(self._crashes(one) == self.good for one in self.folder.iterdir())
        shutil.copy(trace_files.SHIPPED["bamboo-p3"], self.folder / "spot.csv")

    @staticmethod
    def _crashes(path: Path) -> list:
        plan = Plan([FaultEvent(kind="trace", file=str(path), last_cycle=30)], 1, nodes=10)
        return [one for cycle in range(1, 31) for one in plan.due(cycle, Surroundings(range(10)))]

    def case(self, place: Path, rng: random.Random) -> tuple[str, Callable[[], Outcome]]:
        bad = place / rng.choice(["a.csv", "a.csv.gz", "a.json", "spot.csv"])
        shutil.copy(self.folder / bad.name, bad)
        if bad.suffix == ".gz" or rng.random() < 0.5:
            return damage_file(bad, rng), lambda: self._read(bad)
        text, cell = bad.read_text(), rng.choice(self.CELLS)
        begin, end = rng.choice([one.span() for one in re.finditer(r"[\w.]+", text)])
        bad.write_text(text[:begin] + cell + text[end:], encoding="utf-8")
        return f"{bad.name}: {cell!r} at character {begin}", lambda: self._read(bad)

    def _read(self, bad: Path) -> Outcome:
        plan = f"faults.plan=[{{kind='trace', file='{bad}', last_cycle=30}}]"
        options = ("--set", "data.dataset=synthetic", "--set", plan)
        outcome, result = Outcome(), run_command(dispatch.main, "run", "--dry-run", *options)
        # What is accepted must give a plan. A changed digit in a text cannot be noticed.
        same = result[0] == 0 and (self._crashes(bad) == self.good or bad.suffix != ".gz")
        check_result(outcome, "run --dry-run", result, same, refusals=(2,))
        return outcome


class Tables(Kind):
    """Generated csv files with known samples, and others with random cells."""

    def case(self, place: Path, rng: random.Random) -> tuple[str, Callable[[], Outcome]]:
        seed = rng.randrange(10**9)
        if rng.random() < 0.5:
            made = csv_variants.Written(seed, plain=rng.random() < 0.5)
            return f"table {seed}", lambda: self._outcome(made.complaint(place))
        return f"arbitrary table {seed}", lambda: self._outcome(
            csv_variants.complaint_about(place, csv_variants.arbitrary(random.Random(seed)))
        )

    @staticmethod
    def _outcome(complaint: str) -> Outcome:
        return Outcome(bool(complaint), [complaint] if complaint else [])


KINDS: dict[str, type[Kind]] = {
    "results": Results,
    "parts": Parts,
    "checkpoints": Checkpoints,
    "suites": Suites,
    "data": DataFiles,
    "traces": Traces,
    "tables": Tables,
}


def run_round(seed: int, names: Sequence[str], cases: int) -> tuple[Counter, list[str]]:
    """Run all cases of a seed. Return how many were noticed, by kind, and all complaints."""
    counts: Counter = Counter()
    complaints = []
    with tempfile.TemporaryDirectory() as temporary:
        for name in names:
            kind = KINDS[name](Path(temporary) / name, seed)
            for number in range(cases):
                rng = random.Random(f"{seed} {name} {number}")
                place = Path(temporary) / f"{name}-{number}"
                place.mkdir()
                what, work = kind.case(place, rng)
                outcome = run_isolated(work)
                counts[name, "noticed" if outcome.noticed else "without effect"] += 1
                complaints += [
                    f"{name}, case {number}, {what}: {one}" for one in outcome.complaints
                ]
                left = [
                    one.name
                    for one in place.rglob("*")
                    if re.search(r"\.merging-|\.new$", one.name)
                ]
                if left and not outcome.complaints:
                    complaints.append(f"{name}, case {number}, {what}: left {left}")
                shutil.rmtree(place)
    return counts, complaints


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "minutes", nargs="?", type=float, default=10.0, help="how long to run (default: 10)"
    )
    parser.add_argument(
        "--seed", type=int, help="seed of the first round; each further round adds 1"
    )
    parser.add_argument(
        "--rounds", type=int, default=0, help="number of rounds, instead of minutes"
    )
    parser.add_argument(
        "--cases", type=int, default=CASES, help=f"cases of each kind in a round (default: {CASES})"
    )
    parser.add_argument(
        "--kind", choices=KINDS, action="append", help="only this kind; can be repeated"
    )
    options = parser.parse_args()
    ends, rounds, failed, total = (
        time.monotonic() + 60 * options.minutes,
        0,
        0,
        Counter[tuple[str, str]](),
    )
    while rounds < options.rounds if options.rounds else time.monotonic() < ends:
        seed = (
            options.seed + rounds
            if options.seed is not None
            else random.SystemRandom().randrange(10**9)
        )
        counts, complaints = run_round(seed, options.kind or list(KINDS), options.cases)
        rounds, failed, total = rounds + 1, failed + len(complaints), total + counts
        summary = ", ".join(
            f"{kind} {what} {count}" for (kind, what), count in sorted(counts.items())
        )
        print(f"seed {seed}: {summary}; {len(complaints)} wrong", flush=True)
        for complaint in complaints:
            print(
                f"  {complaint}\n  repeat: python tests/support/results/damage.py --seed {seed} --rounds 1 --cases {options.cases}",
                flush=True,
            )
    print(f"{rounds} rounds, {sum(total.values())} damaged files, {failed} wrong")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
