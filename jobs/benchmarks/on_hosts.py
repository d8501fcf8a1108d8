"""Compares simulated time with real time on four test hosts.

    python jobs/benchmarks/on_hosts.py out/hosts [SCENARIO ...] [ALGORITHM ...]

It runs the experiments of the suite `realtime` that have no faults, with a real network and real
faults in place of the emulated ones, and simulates the same. Then it prints a table. Without
names it takes all scenarios and algorithms. Each pair of them takes about two minutes, and needs two
idle cores. Results that exist are kept. It needs root, and the packages of
`bash jobs/setup.sh test`: the hosts are those of testbed/hosts.py. If a run is INVALID because
the machine was too busy, remove its file and start the script again.

HEAL's timing differs for two reasons. Real nodes wait longer for each message, so new hubs average
later after a kill. And real models arrive one by one, so some miss the hub's `rule.quorum`. Also, a
simulated partition loses messages, whereas TCP delivers them afterwards.
"""

import contextlib
import statistics
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import h5py
import numpy as np
from costs.common import Row, markdown
from testbed.hosts import Hosts
from testbed.launching import finish, healmpi, sets, wait_for_start

from healmpi.results.info import conclusion

ALGORITHMS, SEEDS = ("heal", "heal+", "federated", "gossip", "epidemic"), (1, 2, 3)

FAULT_CYCLE, PARTITION_S = 12, 8
"""A cycle lasts a second."""

SLACK_MS = 150
"""Four hosts share the cores of this machine, so they need more slack than the suite allows."""


class Scenario(NamedTuple):
    """A state of the hosts.

    - delays_ms: delay of the link of each host, each way
    - plan: the simulated fault
    - order: the host of each rank. Rank 0 has the nodes 0 to 4: the server, or all hubs.
    """

    delays_ms: tuple[int, ...] = (0, 0, 0, 0)
    plan: str = ""
    order: tuple[str, ...] = ("h1", "h2", "h3", "h4")


SCENARIOS = {
    "no-delay": Scenario(),
    "20ms": Scenario((10, 10, 10, 10)),
    "slow-host": Scenario((0, 0, 50, 0)),
    "partition": Scenario(
        plan=f'kind="partition", cut="region", region="h3", last_cycle={FAULT_CYCLE + PARTITION_S - 1}'
    ),
    "killed-host": Scenario(plan="nodes=[0, 1, 2, 3, 4]", order=("h3", "h1", "h2", "h4")),
}


def simulate(name: str, algorithms: Sequence[str], folder: Path) -> None:
    scenario = SCENARIOS[name]
    delays = list(enumerate(scenario.delays_ms))
    latency = [[(a != b) * (one + other) + 0.05 for b, other in delays] for a, one in delays]
    profile = f"regions = {list(scenario.order)}\nlatency_ms = {latency}\n"
    (folder / "hosts.toml").write_text(profile)
    plan = f"[{{cycle={FAULT_CYCLE}, {scenario.plan}}}]" if scenario.plan else "[]"
    settings = sets("network.profile=hosts.toml", f"faults.plan={plan}")
    only = ["--only", *(f"{algorithm}-virtual-none-*" for algorithm in algorithms)]
    done = healmpi("suite", "realtime", *only, *settings, "-o", ".", cwd=folder)
    assert done.code == 0, done.err


def measure(name: str, algorithms: Sequence[str], folder: Path) -> None:
    scenario = SCENARIOS[name]
    settings = sets("network.profile=none", f"clock.slack_ms={SLACK_MS}")
    with Hosts(4) as hosts:
        for host, ms in zip(hosts.names, scenario.delays_ms, strict=True):
            if ms:
                hosts.delay(host, ms)
        for run in (f"{one}-realtime-none-s{seed}" for seed in SEEDS for one in algorithms):
            if (folder / f"{run}.h5").exists():
                continue
            arguments = ["suite", "realtime", "--only", run, *settings, "-o", "."]
            ranks = hosts.start(arguments, folder, scenario.order)
            wait_for_start(folder / f"{run}.h5")
            time.sleep(FAULT_CYCLE - 1 + 0.1)
            if name == "killed-host":
                hosts.crash("h3")
            with hosts.cut_off("h3") if name == "partition" else contextlib.nullcontext():
                time.sleep(PARTITION_S)
            ended = [finish(one, 120) for one in ranks]
            assert ended[1].code in (0, 3), ended


def numbers(path: Path) -> dict[str, float]:
    """Return the figures of merit, whether the run is valid, and how often nodes used models.

    `updated` is the share of the cycles from FAULT_CYCLE on in which a live node used models of
    others.
    """
    reasons, figures = conclusion(path)
    with h5py.File(path) as file:
        alive, age_s = (file["cycles"][one][FAULT_CYCLE - 1 :] for one in ("alive", "age_s"))
    found = {"valid": float(not reasons), "updated": float(np.isfinite(age_s[alive != 0]).mean())}
    return found | {one.name: one.value for one in figures}


def row(folder: Path, algorithm: str) -> Row:
    both = [
        [numbers(folder / f"{algorithm}-{clock}-none-s{seed}.h5") for seed in SEEDS]
        for clock in ("virtual", "realtime")
    ]

    def spread(runs: list[dict[str, float]], name: str, digits: int) -> str:
        values = [one[name] for one in runs if name in one]
        if len(values) < 2:
            return "-"
        return f"{statistics.mean(values):.{digits}f} sd {statistics.stdev(values):.{digits}f}"

    return {
        "scenario": folder.name,
        "algorithm": algorithm,
        "s to 0.85": "; ".join(
            ", ".join(f"{one.get('seconds_to_0.85', np.nan):.0f}" for one in runs) for runs in both
        ),
        "accuracy": "; ".join(spread(runs, "accuracy_mean", 3) for runs in both),
        "updated": "; ".join(spread(runs, "updated", 2) for runs in both),
        "late": f"{max(one['late_share'] for one in both[1]):.3f}",
        "noticed": spread(both[1], "noticed_ms", 0),
        "healed": spread(both[1], "healed_ms", 0),
        "valid": f"{sum(one['valid'] for one in both[1]):.0f}",
    }


def main() -> None:
    if len(sys.argv) < 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    out = Path(sys.argv[1]).absolute()
    given = sys.argv[2:]
    known = [*SCENARIOS, *ALGORITHMS]
    if unknown := [name for name in given if name not in known]:
        print(f"{unknown[0]!r} is not allowed: expected {', '.join(known)}", file=sys.stderr)
        sys.exit(2)
    names = [name for name in given if name in SCENARIOS] or list(SCENARIOS)
    algorithms = [name for name in given if name in ALGORITHMS] or ALGORITHMS

    for name in names:
        (out / name).mkdir(parents=True, exist_ok=True)
        simulate(name, algorithms, out / name)
        measure(name, algorithms, out / name)
    print("Each pair is simulated; measured. sd is the standard deviation over the seeds.\n")
    print(markdown([row(out / name, algorithm) for name in names for algorithm in algorithms]))


if __name__ == "__main__":
    main()
