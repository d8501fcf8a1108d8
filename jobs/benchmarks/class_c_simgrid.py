"""Simulates a timed cycle of class C with SimGrid, beside a plain MPI_Allreduce of its model.

    python jobs/benchmarks/class_c_simgrid.py [RANKS ...]

Only the network takes time: adding models and healmpi's own work are left out. The cycle is built
from the protocol. The closing of a tick is simulated once, and added for each tick. The all-reduce is
Rabenseifner's, as SMPI has it.
"""

import tempfile
from pathlib import Path

from class_c_parts.clients import hub_of_each_client
from costs.command_line import Parser
from costs.common import markdown
from simgrid_cycles import COARSE, OpenTicks, closing_a_tick_s, on_platforms_s, scaled

from healmpi.bench import pattern, pattern_export
from healmpi.bench.pattern import Row
from healmpi.messages import HEADER_BYTES
from healmpi.suites import suite_file

MODEL_BYTES = 4 * 24_895_510
NETWORKS = ("Ethernet", "fat tree")


def timed_cycle(nodes: int, hub_count: int) -> list[Row]:
    """Return the messages of a timed cycle, with models of no size."""
    hubs = tuple(range(hub_count))
    uploads = sorted(hub_of_each_client(nodes, hub_count).items())
    answers = sorted((hub, client) for client, hub in uploads)
    group_bytes = HEADER_BYTES + 2 * 4 * hub_count
    return [
        *(Row(1, 0, "model", client, hub, HEADER_BYTES) for client, hub in uploads),
        *(Row(1, 1, "group_propose", 0, hub, HEADER_BYTES) for hub in hubs[1:]),
        *(Row(1, 2, "group_promise", hub, 0, HEADER_BYTES) for hub in hubs[1:]),
        *(Row(1, 3, "group_commit", 0, hub, group_bytes) for hub in hubs[1:]),
        Row(1, 4, pattern.AVERAGED, -1, -1, 0, 0, hubs),
        *(Row(1, 6, "global_model", hub, client, HEADER_BYTES) for hub, client in answers),
    ]


def simulated_s(folder: Path, trace: OpenTicks, rows: list[Row]) -> list[float]:
    """Return the time of these rows on each platform, without closing their ticks."""
    return on_platforms_s(folder / "trace", trace, trace.lines(scaled(rows, MODEL_BYTES)), COARSE)


def rows_of(folder: Path, ranks: int) -> list[dict[str, str]]:
    """Return a row of the table for each platform."""
    (experiment,) = suite_file.load("C", ranks=ranks).experiments
    closing_s = closing_a_tick_s(folder, ranks)
    trace = OpenTicks(ranks, ranks)
    open_s = simulated_s(folder, trace, timed_cycle(ranks, experiment.config.hubs_wanted))
    everybody = Row(1, 0, pattern.AVERAGED, -1, -1, 0, 0, tuple(range(ranks)))
    allreduce_s = simulated_s(folder, OpenTicks(ranks, ranks, collective=True), [everybody])
    rows = []
    for index, network in enumerate(NETWORKS):
        averaging_s = open_s[index] + trace.ticks * closing_s[index]
        row = {
            "ranks": str(ranks),
            "network": network,
            "averaging_s": f"{averaging_s:.3f}",
            "averaging_gb_per_s": f"{ranks * MODEL_BYTES / 1e9 / averaging_s:.0f}",
            "allreduce_s": f"{allreduce_s[index]:.3f}",
            "allreduce_ratio": f"{allreduce_s[index] / averaging_s:.2f}",
        }
        rows.append(row)
    return rows


def main() -> None:
    parser = Parser(__doc__)
    parser.number("ranks", 4, pattern_export.PLATFORM_HOSTS, nargs="*", default=[1024, 4096])
    options = parser.parse_args()
    parser.require("smpirun")
    with tempfile.TemporaryDirectory() as folder:
        for ranks in options.ranks:
            print(markdown(rows_of(Path(folder), ranks)), end="\n\n", flush=True)


if __name__ == "__main__":
    main()
