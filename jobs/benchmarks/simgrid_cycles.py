"""Predicts a cycle on many ranks with SimGrid: one rank for each node, and no training time.

    python jobs/benchmarks/simgrid_cycles.py [RANKS ...] [--algorithms heal ...]

The cycle is built from the protocol, since an overlay of thousands of nodes takes long to settle;
--recorded takes it from a run of a tiny model instead. The closing of a tick is simulated once,
without acknowledgements, and added for each tick; --whole simulates everything.

The built cycle leaves out HEAL's requests to neighbours that are no hubs. The all-reduce is SMPI's
own collective, without the time to add the models and to create the communicator. It survives
crashes, and spends most of its time agreeing on its members, so a plain MPI_Allreduce is faster.
Take the predictions for the all-reduce as lower bounds.
"""

import argparse
import random
import re
import shlex
import subprocess
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from costs.command_line import Parser
from costs.common import markdown

from healmpi.algorithms.allreduce.quorum import COPIES, folded
from healmpi.bench import pattern, pattern_export, pattern_record
from healmpi.bench.pattern import Row
from healmpi.bench.simgrid import Trace, Transfer
from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks
from healmpi.messages import HEADER_BYTES, PACKET_IDS

ALGORITHMS = ("heal", "federated", "allreduce")
LENET_BYTES = 246_824
HUBS, VIEW, BACKWARD_LIMIT = 5, 20, 100  # the defaults of HEAL

COARSE = "--cfg=surf/precision:5e-7"
"""Messages that end within this time end together, or SimGrid would share all links anew for each."""


def built_cycle(algorithm: str, nodes: int) -> list[Row]:
    """The messages that a cycle has once all nodes know their hubs, server or coordinator."""
    chance = random.Random(1)
    everybody, to_first = range(nodes), [(node, 0) for node in range(1, nodes)]
    hubs = sorted(chance.sample(everybody, HUBS))

    def sent(tick: int, kind: str, values: int, pairs: list[tuple[int, int]]) -> list[Row]:
        return [Row(1, tick, kind, *pair, HEADER_BYTES + 4 * values) for pair in pairs]

    def back(pairs: list[tuple[int, int]]) -> list[tuple[int, int]]:
        return sorted((target, source) for source, target in pairs)

    if algorithm == "federated":
        return sent(0, "model", 0, to_first) + sent(1, "global_model", 0, back(to_first))
    if algorithm == "allreduce":
        members = tuple(everybody)
        listed = folded(members, nodes) if nodes > PACKET_IDS else members
        return [
            *sent(0, "heartbeat", 2, back(to_first)),
            *sent(0, "following", 0, to_first),
            *sent(4, "ready", 3, COPIES * to_first),
            *sent(5, "join", len(listed), COPIES * back(to_first)),
            Row(1, 6, pattern.AVERAGED, -1, -1, 4, 0, members),
        ]
    # Requests to the 15 other peers in a view are left out. They end long before those to hubs.
    to_hubs = [(node, hub) for node in everybody for hub in hubs if hub != node]
    uploads = [(node, chance.choice(hubs)) for node in everybody if node not in hubs]
    among_hubs = [(hubs[0], hub) for hub in hubs[1:]]
    return [
        *sent(0, "cache_request", 0, to_hubs),
        *sent(1, "cache_reply", VIEW, back(to_hubs)),
        *sent(2, "backward_request", 0, to_hubs),
        *sent(3, "backward_reply", min(nodes - 1, BACKWARD_LIMIT), back(to_hubs)),
        *sent(4, "model", 0, uploads),
        *sent(5, "group_propose", 0, among_hubs),
        *sent(6, "group_promise", 0, back(among_hubs)),
        *sent(7, "group_commit", 2 * HUBS, among_hubs),
        Row(1, 8, pattern.AVERAGED, -1, -1, 4, 0, tuple(hubs)),
        *sent(10, "global_model", 0, back(uploads)),
    ]


def settled_cycle(algorithm: str, nodes: int, warmup: int | None) -> list[Row]:
    """The second cycle of a run in which HEAL has this many warm-up cycles. None: a built one."""
    if warmup is None:
        return built_cycle(algorithm, nodes)
    settings = [
        *(f"run.algorithm={algorithm}", f"run.nodes={nodes}", "run.cycles=2"),
        *("data.dataset=synthetic", f"data.samples={4 * nodes}", "model.name=logistic"),
        *("evaluation.every=0", f"run.warmup_cycles={warmup if algorithm == 'heal' else 0}"),
    ]
    of_ranks = pattern_record.repeat(Config.load(None, settings).resolve(), Ranks())
    assert of_ranks is not None
    rows = pattern.merged([[row for row in of_ranks[0] if row.cycle == 2]])
    groups = [len(row.members) for row in rows if row.members]
    if groups != {"heal": [HUBS], "federated": [], "allreduce": [nodes]}[algorithm]:
        raise SystemExit(f"{algorithm} has groups of {groups} nodes: raise --recorded")
    return rows


def scaled(rows: list[Row], size: int) -> list[Row]:
    """The same pattern with models of this many bytes."""
    sizes = dict.fromkeys(("model", "global_model"), HEADER_BYTES + size) | {pattern.AVERAGED: size}
    return [row._replace(bytes=sizes.get(row.kind, row.bytes)) for row in rows]


def written(path: Path, nodes: int, rows: list[Row]) -> Path:
    path.write_bytes(b"".join(pattern.lines(nodes, rows)))
    return path


def exported(path: Path, ranks: int, message_s: float) -> str:
    """Export a pattern into a folder beside it. Returns the command that replays it."""
    out = path.with_name("trace")
    printed = pattern_export.export(path, out, ranks, 0.0, message_s, False, force=True)
    return printed.splitlines()[-1]


def simulated_s(command: str, platform: str) -> float:
    command = command.replace(pattern_export.PLATFORMS[0], platform)
    done = subprocess.run(command, shell=True, capture_output=True, text=True, check=False)
    found = re.findall(r"Simulation time (\S+)", done.stderr)
    if done.returncode or not found:
        raise SystemExit(f"{command} has failed:\n{done.stderr[-2000:]}")
    return max(map(float, found))


class OpenTicks(Trace):
    """A trace that only counts its ticks, since closing them takes most of SimGrid's own time.

    The ranks keep in step all the same, because they wait for their hubs.
    """

    ticks = 0

    def consensus(self, messages: list[Transfer]) -> Iterator[str]:
        self.ticks += 1
        return iter(())


def on_platforms_s(folder: Path, trace: Trace, lines: Iterable[str], *more: str) -> list[float]:
    """Replace the actions of an exported trace, and simulate them on each platform."""
    with (folder / pattern_export.ACTIONS).open("w") as file:
        file.writelines(lines)
    words = shlex.join([*pattern_export.command(trace, pattern_export.PLATFORMS[0]), *more])
    command = f"cd {shlex.quote(str(folder))} && {words}"
    return [simulated_s(command, one) for one in pattern_export.PLATFORMS]


def closing_a_tick_s(folder: Path, ranks: int) -> list[float]:
    """Export a trace into the subfolder `trace`. Returns the time to close a tick on each platform."""
    exported(written(folder / "one.csv", ranks, [Row(1, 0, "ping", 0, 1, 32)]), ranks, 0.0)
    plain = Trace(ranks, ranks)
    return on_platforms_s(folder / "trace", plain, [*plain.lines([]), *plain.consensus([])])


def predicted_s(folder: Path, ranks: int, options: argparse.Namespace) -> dict[str, list[float]]:
    """Return the time to close a tick, and of a cycle of each algorithm, on each platform."""
    out = folder / "trace"
    closing_s = closing_a_tick_s(folder, ranks)
    found = {"closing a tick": closing_s}
    for algorithm in options.algorithms:
        rows = scaled(settled_cycle(algorithm, ranks, options.recorded), options.model_bytes)
        chosen = ranks, ranks, 0.0, options.message_cost, algorithm == "allreduce"
        if options.whole:
            times_s = on_platforms_s(out, Trace(*chosen), Trace(*chosen).lines(rows))
        else:
            trace = OpenTicks(*chosen)
            open_s = on_platforms_s(out, trace, trace.lines(rows), COARSE)
            times_s = [a + trace.ticks * b for a, b in zip(open_s, closing_s, strict=True)]
        if algorithm == "allreduce":
            # A pattern lacks the tick in which all ranks tell each other that they have the group.
            check_s = 2 * (ranks - 1) * options.message_cost
            times_s = [a + b + check_s for a, b in zip(times_s, closing_s, strict=True)]
        found[algorithm] = times_s
    return found


def table(ranks: int, times_s: dict[str, list[float]]) -> str:
    rows = [
        {
            "algorithm": name,
            "ranks": str(ranks),
            "Ethernet, ms": f"{1e3 * ethernet_s:.2f}",
            "fat tree, ms": f"{1e3 * fat_tree_s:.2f}",
        }
        for name, (ethernet_s, fat_tree_s) in times_s.items()
    ]
    return markdown(rows)


def main() -> None:
    parser = Parser(__doc__)
    parser.add_argument("ranks", type=int, nargs="*", default=[256, 1024, 4096])
    parser.add_argument("--algorithms", nargs="+", choices=ALGORITHMS, default=ALGORITHMS)
    parser.add_argument("--model-bytes", type=int, default=LENET_BYTES)
    parser.add_argument("--message-cost", type=float, default=2e-6, metavar="SECONDS")
    parser.add_argument("--whole", action="store_true", help="in one exact, slow replay")
    parser.add_argument("--recorded", type=int, metavar="WARMUP_CYCLES")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        for ranks in options.ranks:
            times_s = predicted_s(Path(folder), ranks, options)
            print(table(ranks, times_s), end="\n\n", flush=True)


if __name__ == "__main__":
    main()
