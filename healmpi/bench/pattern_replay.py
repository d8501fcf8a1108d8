"""Sends the messages of a recorded pattern over MPI, and times them. Needs no torch."""

import shlex
import statistics
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from healmpi.algorithms.averages.mean import Mean
from healmpi.bench import pattern
from healmpi.bench.pattern import Player
from healmpi.clocks.choose import transport_of
from healmpi.clocks.lockstep.clock import Lockstep
from healmpi.job.process import INVALID, VALID
from healmpi.job.ranks import Ranks
from healmpi.machine import allocator
from healmpi.settings import UsageError, plural


def replay(ranks: Ranks, path: Path, repeat: int, timeout_s: float) -> int:
    """Replay the pattern, print the outcome and return the exit code. Raises Refused."""
    with ranks.refuse_together():
        nodes, rows = pattern.read_share(path, ranks.rank, ranks.size)
        player = pattern.Player(nodes, rows, ranks.rank, ranks.size)
        if not player.cycles:
            raise UsageError("FILE.csv", str(path), "expected at least one message or group")
        if not 2 <= ranks.size <= nodes:
            how = f"try mpirun -n 2 python -m mpi4py -m healmpi pattern {shlex.quote(str(path))}"
            raise UsageError(
                "ranks", ranks.size, f"at least 2, and at most one per node ({nodes}); {how}"
            )
    ranks.check_same({"FILE.csv": pattern.digest(path)})
    allocator.keep_freed_memory()
    allocator.collect_rarely(True)
    times, wrong = [], 0
    for number in range(1 + repeat):
        size = player.vector_size
        transport = transport_of(Lockstep(), ranks.job, nodes, size, Mean(), timeout_s)
        seconds, errors = zip(*ranks.allgather(player.play(transport, number == 0)), strict=True)
        times.append(max(seconds))
        wrong += sum(errors)
    shares = ranks.allgather([*map(dict, (player.counts, player.crossing, player.moved))])
    if ranks.leads:
        assert ranks.job is not None
        library = " ".join(ranks.job.mpi_version().split())
        print(f"{path}: {nodes} nodes on {ranks.size} ranks, {library}\n")
        print(_report(player, [*map(_total, zip(*shares, strict=True))], times[1:], wrong))
    return INVALID if wrong else VALID


def _total(shares: Iterable[Mapping[str, int]]) -> Counter[str]:
    return sum(map(Counter, shares), Counter[str]())


def _report(
    player: Player, totals: Sequence[Counter[str]], times: Sequence[float], wrong: int
) -> str:
    """The table of the traffic, the verdict and the figures of merit.

    totals: `counts`, `crossing` and `moved` of the players of all ranks
    """
    counts, crossing, moved = totals
    lines = [f"{'kind':<18}{'count':>10}{'between ranks':>15}{'their bytes':>16}"]
    lines += [
        f"{kind:<18}{count:>10}{crossing[kind]:>15}{moved[kind]:>16}"
        for kind, count in sorted(counts.items())
    ]
    cycles, median_s = len(set(player.cycles.values())), statistics.median(times)
    lines += [
        f"\n{plural(cycles, 'cycle')}, {plural(len(player.groups), 'hub group')}; "
        f"{plural(len(times), 'replay')} of {min(times):.4g} to {max(times):.4g} s",
        f"INVALID: {wrong} messages or averages were wrong or missing" if wrong else "VALID",
        f"FOM replay_s {median_s:.6g} s",
        f"FOM cycles_per_s {cycles / median_s:.6g} 1/s",
        f"FOM bytes_per_s {moved.total() / median_s:.6g} B/s",
    ]
    return "\n".join(lines)
