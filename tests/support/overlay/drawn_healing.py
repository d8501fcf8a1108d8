"""Draws runs with a changing overlay and a mix of faults that end, and checks that they heal.

    python tests/support/overlay/drawn_healing.py 500 [FIRST]

This prints the worst of so many draws. tests/overlay/test_healing.py checks a few.
"""

import math
import random
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple
from unittest import mock

sys.path.append(str(Path(__file__).resolve().parents[2]))  # tests/

import h5py
import networkx
import numpy as np
from support.runs.simulate import execute

from healmpi.config.catalogue import ALGORITHMS
from healmpi.node.rule import Rule
from healmpi.results.schema import GROUP_OUTCOMES

BASE = (
    "data.dataset=synthetic",
    "data.samples=1500",
    "data.features=4",
    "model.name=logistic",
    "learner.local_steps=1",
    "evaluation.every=0",
    "results.audit=off",
)
OVERLAYS = ("elevator", "newscast", "standby", "roster")
CHANGING = sorted(name for name, one in ALGORITHMS.items() if one.topology in OVERLAYS)
USUAL = ("heal", "heal", "heal+", "gossip", "epidemic")

REGION = "af-south-1"

LAST_FAULT, CYCLES = 24, 56
SETTLED = CYCLES - 16
"""From this cycle on, the nodes must average with each other."""

MOST_IN_REAL_TIME = 60
"""One process runs all nodes, so more would need periods of seconds."""


class Outcome(NamedTuple):
    """What a drawn run has shown.

    - cycles: `cycles_to_heal` of its results; infinite if it did not heal, NaN without live nodes
    - problems: what is wrong at its end, by the views and the models that nodes have used
    """

    cycles: float
    problems: list[str]
    seed: int
    options: tuple[str, ...]


def drawn(seed, clocks=("lockstep",) * 5 + ("simulated",) * 4 + ("realtime",)):
    """The options of a run."""
    rng = random.Random(f"healing {seed}")
    algorithm = rng.choice(USUAL if seed % 2 else CHANGING)
    clock = rng.choice(clocks)
    most = MOST_IN_REAL_TIME if clock == "realtime" else 300
    nodes = round(math.exp(rng.uniform(math.log(3), math.log(most))))
    options = [f"run.algorithm={algorithm}", f"run.nodes={nodes}", f"clock.kind={clock}"]
    if ALGORITHMS[algorithm].topology == "elevator" and rng.random() < 0.25:
        options.append("elevator.hub_count=1")
    if clock == "realtime":
        options += [f"clock.period_s={0.15 + nodes / 400:.3f}", "clock.slack_ms=15"]
    cuts = [*["cut='halves'"] * 3, "cut='bridge'"]
    if clock == "simulated":
        profile = rng.choice(["lan", "aws", "homes"])
        cuts += [f"cut='region', region='{REGION}'"] * (4 if profile == "aws" else 0)
        options.append(f"network.profile={profile}")
        options.append(f"clock.phases={rng.choice(['common', 'random'])}")
    faults = [_fault(rng, kind, nodes, cuts) for kind in rng.sample(KINDS, rng.randint(1, 4))]
    return (*options, f"run.seed={seed}", f"faults.plan=[{', '.join(faults)}]")


KINDS = ("partition", "partition", "outage", "crash", "hubs", "restart", "trace", "loss", "churn")


def _fault(rng, kind, nodes, cuts):
    """An entry of the plan that has ended by LAST_FAULT."""
    first = rng.randint(2, LAST_FAULT - 3)
    last = rng.randint(first + 1, LAST_FAULT - 1)
    lasting = f"cycle={first}, last_cycle={last}"
    share = max(round(rng.uniform(0.1, 0.6), 2), 1 / nodes)
    source = rng.choice(["state", "ask"])
    restart = f"restart_after={last - first}, restart_from='{source}'"
    fields = {
        "partition": f"kind='partition', {lasting}, {rng.choice(cuts)}",
        "outage": f"kind='loss', {lasting}, fraction=1.0",
        "crash": f"cycle={first}, fraction={share:.2f}",
        "hubs": f"cycle={first}, hubs='all', dose=1",
        "restart": f"cycle={first}, fraction={share:.2f}, {restart}",
        "trace": f"kind='trace', {lasting}, file='bamboo-p3', restart_from='{source}'",
        "loss": f"kind='loss', {lasting}, fraction={rng.choice([0.02, 0.1, 0.3, 0.6])}",
        "churn": f"kind='churn', {lasting}, fraction={max(share / 2, 1 / nodes):.2f}",
    }
    return f"{{{fields[kind]}}}"


def outcome_of(seed, options):
    """Run these options, and look at the end."""
    used = []
    record_update = Rule.record_update

    def noting(rule, tick, cycle, messages, model=None):
        messages = tuple(messages)
        # The butterfly names none of the slices in its average, and heal-fast only the last.
        sources = rule.overlay.hubs() if rule.sends_slices else [one.source for one in messages]
        used.extend((rule.node, source) for source in sources if cycle >= SETTLED)
        record_update(rule, tick, cycle, messages, model)

    with tempfile.TemporaryDirectory() as folder, mock.patch.object(Rule, "record_update", noting):
        path = execute([*BASE, f"run.cycles={CYCLES}", *options], Path(folder) / "run.h5")
        with h5py.File(path) as file:
            if not file["cycles/alive"][-1].any():
                return Outcome(math.nan, [], seed, options)
            summary = file["summary"]
            cycles = summary["cycles_to_heal"][()] if "cycles_to_heal" in summary else math.inf
            return Outcome(float(cycles), _problems(file, used), seed, options)


def _problems(file, used):
    live = np.flatnonzero(file["cycles/alive"][-1]).tolist()
    views = dict(zip(live, file["overlay/views"][-1][live].tolist(), strict=True))
    nodes = file.attrs["nodes"]
    kinds = file["cycles/kind"][:].tolist()
    problems = []
    if len(live) == 1:
        return problems

    if b"cache_request" in kinds:
        count = min(file.attrs["hub_count"], len(live))
        choices = {frozenset(view[:count]) for view in views.values()}
        if len(choices) > 1 or not all(choice <= {*live} for choice in choices):
            problems.append(f"the nodes name these hubs: {[sorted(one) for one in choices][:4]}")
    links = [(node, peer) for node, view in views.items() for peer in view]
    if not _are_connected(live, links):
        problems.append("the views are in pieces")

    groups = file["groups"]
    has_averaged = groups["outcome"][:] == GROUP_OUTCOMES.index("averaged")
    rows = has_averaged & (groups["cycle"][:] >= SETTLED)
    in_groups = zip(groups["node"][:][rows], groups["coordinator"][:][rows], strict=True)
    averages = [(node % nodes, source % nodes) for node, source in used]
    # If no more nodes are left than it wants hubs, the published HEAL has nobody who trains.
    has_only_hubs = file["cycles/is_hub"][-1][live].all()
    learns = file["cycles/trained"][:].any() and not has_only_hubs
    if learns and not _are_connected(live, [*averages, *in_groups]):
        problems.append("not all nodes average with each other")
    return problems


def _are_connected(nodes, links):
    graph = networkx.Graph(links)
    graph.add_nodes_from(nodes)
    return networkx.is_connected(graph.subgraph(nodes))


def main(count, first=0):
    outcomes = []
    for seed in range(first, first + count):
        outcomes.append(outcome_of(seed, drawn(seed)))
        print(*outcomes[-1][:3], *outcomes[-1].options, file=sys.stderr, flush=True)
    outcomes = [outcome for outcome in outcomes if not math.isnan(outcome.cycles)]
    cycles = np.array([outcome.cycles for outcome in outcomes])
    print(f"{len(outcomes)} runs have live nodes. Cycles to heal: median {np.median(cycles):g}")
    print(f"above 25: {(cycles > 25).sum()}; never: {np.isinf(cycles).sum()}")
    print(f"wrong at the end: {sum(bool(outcome.problems) for outcome in outcomes)}")
    for outcome in sorted(outcomes, key=lambda one: (bool(one.problems), one.cycles))[::-1][:8]:
        print(f"seed {outcome.seed}: {outcome.cycles:g} cycles", *outcome.problems, sep="; ")
        print("   ", *outcome.options)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
