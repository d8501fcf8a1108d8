"""Compares the simulated and the real time of a round on eight test hosts with slow links.

    python jobs/benchmarks/round_times.py out/rounds [SEED ...]

`heal-fast` runs with one node on each host, on equal and on unequal links, with and without kills.
The real runs emulate no network. The simulation is given the rates, the delay, the slack and the time
of a training as they are set here, and nothing that was measured. Then it prints a table.

`butterfly` cannot take part: four of its waits must fit into a period, which is too short a slack here.

A seed takes four minutes, and needs two idle cores. Results that exist are kept. It needs root, and
the packages of `bash jobs/setup.sh test`: the hosts are those of testbed/hosts.py.
"""

import itertools
import sys
import time
from pathlib import Path
from typing import NamedTuple

import h5py
import numpy as np
from costs.common import Row, markdown
from testbed.hosts import Hosts
from testbed.launching import finish, healmpi, sets, wait_for_start

from healmpi.results.info import conclusion

SEEDS = (1, 2, 3)
NODES = 8
PERIOD_S = 1.0
TRAINING_S = 1.0
BATCH_SIZE = 10

DELAY_MS = 10
"""Of the link of each host, each way. A message crosses two links."""

RATES_MBIT = {"equal": [4] * NODES, "unequal": [8, 8, 4, 4, 4, 4, 2, 2]}

VICTIMS = {"none": {}, "kills": {13: 1, 25: 0}}
"""cycle -> the node that dies. Node 1 averages a slice, and node 0 leads at first."""

HEAL_FAST = (
    "run.algorithm=heal-fast",
    "rule.longest_wait=1000",  # nodes wait for the average, so that a round shows the links
    "topology.hub_share=1",  # the victim is a hub
    "rule.probe_share=0.125",  # more than the burst of 16 kB that a link lets pass
    "clock.slack_ms=600",  # small messages wait behind slices; with less, live nodes seem dead
)

RUN = (
    *(f"run.nodes={NODES}", "run.cycles=40", f"clock.period_s={PERIOD_S}", "evaluation.every=0"),
    *("data.dataset=synthetic", "data.samples=400", "data.features=1000", "data.classes=100"),
    *("model.name=logistic", "learner.optimizer=sgd", "learner.local_steps=1"),
    *(f"learner.batch_size={BATCH_SIZE}", "compute.profile=uniform"),
    f"compute.sample_ms={1000 * TRAINING_S / BATCH_SIZE}",
)
"""The model has 400 kB, and a training needs only milliseconds of a core."""

REAL = ("clock.kind=realtime", "network.profile=none")


class Case(NamedTuple):
    """A row of the table: keys of RATES_MBIT and VICTIMS."""

    links: str
    faults: str

    def path(self, folder: Path, clock: str, seed: int) -> Path:
        return folder / f"{'-'.join(self)}-{clock}-s{seed}.h5"


def arguments(seed: int) -> list[str]:
    return ["run", *sets(*RUN, *HEAL_FAST, f"run.seed={seed}")]


def simulate(case: Case, seed: int, folder: Path) -> None:
    path = case.path(folder, "virtual", seed)
    if path.exists():
        return
    profile = folder / f"{case.links}.toml"
    profile.write_text(
        f"regions = {Hosts(NODES).names}\n"
        f"latency_ms = {[[2 * DELAY_MS] * NODES] * NODES}\n"
        f"up_mbit = {RATES_MBIT[case.links]}\n"
        f"down_mbit = {RATES_MBIT[case.links]}\n"
    )
    victims = VICTIMS[case.faults].items()
    plan = ", ".join(f"{{cycle={cycle}, nodes=[{node}]}}" for cycle, node in victims)
    network = f"network.profile={profile.name}"
    settings = sets("clock.kind=simulated", network, f"faults.plan=[{plan}]")
    done = healmpi(*arguments(seed), *settings, "-o", path, cwd=folder)
    assert done.code == 0, done.err


def measure(case: Case, seed: int, folder: Path) -> None:
    path = case.path(folder, "realtime", seed)
    if path.exists():
        return
    with Hosts(NODES) as hosts:
        for host, rate_mbit in zip(hosts.names, RATES_MBIT[case.links], strict=True):
            hosts.delay(host, DELAY_MS)
            hosts.limit(host, rate_mbit)
        ranks = hosts.start([*arguments(seed), *sets(*REAL), "-o", path], folder)
        wait_for_start(path)
        begun_s = time.monotonic()
        for cycle, node in VICTIMS[case.faults].items():
            time.sleep(begun_s + (cycle - 1) * PERIOD_S - time.monotonic())
            hosts.crash(hosts.names[node])
        ended = [finish(rank, 180) for rank in ranks]
    assert ended[-1].code in (0, 3), ended


def node_round_s(work_s: np.ndarray, averaged_s: np.ndarray) -> float:
    """The mean time from a training to the next one that follows a new average.

    The arguments are a node's columns, [cycles]. The round that is open at the end counts if it is
    already longer than the mean, so a run that is stuck does not look fast.
    """
    trainings = np.flatnonzero(work_s > 0)
    follows_average = np.diff(np.nan_to_num(averaged_s[trainings])) > 0
    ends = trainings[1:][follows_average] + 0.5  # the middle of the cycle
    closed = ends.max(initial=0) / max(1, len(ends))
    with_open = len(work_s) / (len(ends) + 1)
    return PERIOD_S * max(closed, with_open)


def round_s(path: Path) -> float:
    """The time of a round, as the mean over the nodes that survive."""
    with h5py.File(path) as file:
        survivors = np.flatnonzero(file["cycles/alive"][-1])
        work_s = file["cycles/work_s"][:].T
        averaged_s = file["cycles/averaged_s"][:].T
    return float(np.mean([node_round_s(work_s[node], averaged_s[node]) for node in survivors]))


def row(case: Case, seeds: list[int], folder: Path) -> Row:
    real_paths = [case.path(folder, "realtime", seed) for seed in seeds]
    real_s = np.array([round_s(path) for path in real_paths])
    simulated_s = np.array([round_s(case.path(folder, "virtual", seed)) for seed in seeds])

    def compared(simulated: float, real: float) -> str:
        return f"{simulated:.2f}; {real:.2f} ({100 * (real / simulated - 1):+.0f} %)"

    return {
        "links": case.links,
        "faults": case.faults,
        "round": compared(simulated_s.mean(), real_s.mean()),
        "% by seed": ", ".join(f"{100 * (ratio - 1):+.0f}" for ratio in real_s / simulated_s),
        "beyond the training": compared(
            simulated_s.mean() - TRAINING_S, real_s.mean() - TRAINING_S
        ),
        "valid": str(sum(not conclusion(path)[0] for path in real_paths)),
    }


def main() -> None:
    if len(sys.argv) < 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    folder = Path(sys.argv[1]).absolute()
    folder.mkdir(parents=True, exist_ok=True)
    seeds = [int(seed) for seed in sys.argv[2:] or SEEDS]
    cases = [Case(*keys) for keys in itertools.product(RATES_MBIT, VICTIMS)]
    runs = [(case, seed) for seed in seeds for case in cases]
    for case, seed in runs:
        simulate(case, seed, folder)
    for case, seed in runs:
        measure(case, seed, folder)
    print("Each pair is simulated; measured, in seconds, as the mean over the seeds.\n")
    print(markdown([row(case, seeds, folder) for case in cases]))


if __name__ == "__main__":
    main()
