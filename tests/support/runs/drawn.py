"""Generates random small configurations with fault plans. Equal numbers give equal configurations."""

from __future__ import annotations

import random
from collections.abc import Collection

from healmpi.algorithms.participation import OPTION as PARTICIPATION
from healmpi.config.catalogue import ALGORITHMS, RULES, TOPOLOGIES
from healmpi.faults.boundary import POINTS
from healmpi.settings import field_names

TINY = [
    "data.dataset=synthetic",
    "data.samples=60",
    "data.features=3",
    "model.name=logistic",
    "results.audit=on",
]

SCAFFOLD = ["rule.control_variates=true", "learner.optimizer=sgd"]

LEARNING = {name: rule for name, rule in RULES.items() if rule.learns}

SIZABLE = {name: one for name, one in TOPOLOGIES.items() if not one.fixed_nodes}
"""Topologies that work with any number of nodes."""

BOTH_WAYS = ("ring", "fedlay", "random-regular", "complete", "dumbbell")
"""Topologies whose links never change and, with any options, go in both directions."""

PAIRS = [
    (topology, name)
    for name, rule in LEARNING.items()
    for topology, one in SIZABLE.items()
    if rule.needs in one.serves and (name != "gradient-tracking" or topology in BOTH_WAYS)
    if name not in ("allreduce", "butterfly") or topology in ("star", "standby")
]


def covering(*axes: Collection) -> list[tuple]:
    """Return the fewest combinations in which each value of each axis occurs."""
    count = max(map(len, axes))
    return [tuple([*axis][turn % len(axis)] for axis in axes) for turn in range(count)]


def overrides(number: int) -> list[str]:
    """Return a configuration of HEAL with 3 to 16 nodes, 8 cycles and up to three fault events."""
    rng = random.Random(number)
    nodes = rng.randint(3, 16)
    view = rng.randint(1, nodes - 1)
    hubs = rng.randint(1, min(view, 5))
    return [
        *_common(rng, nodes), f"topology.view_size={view}", f"elevator.hub_count={hubs}", f"rule.fanout={rng.randint(1, hubs)}",
        f"rule.group_attempts={rng.randint(1, 4)}", f"rule.delta_ticks={rng.randint(1, 3)}",
        f"rule.weighting={rng.choice(['hubs', 'models', 'samples'])}", *rng.choice([[], ["learner.proximal=0.1"], SCAFFOLD]),
        f"rule.hub_exchange={rng.choice(['group', 'group', 'p2p'])}", *participation(rng, "heal"),
    ]  # fmt: skip


def of_algorithm(number: int, name: str) -> list[str]:
    """Return a configuration of this algorithm with 6 to 16 nodes, 8 cycles and up to three fault
    events.
    """
    rng = random.Random(f"{name} {number}")
    return [
        *_common(rng, rng.randint(6, 16)),
        f"run.algorithm={name}",
        *participation(rng, ALGORITHMS[name].rule),
        *codec(rng, ALGORITHMS[name].rule),
        *(adaptive(rng) if name == "fedavg" else []),
        *(fast(rng) if name == "heal-fast" else []),
        *(butterfly(rng) if name == "butterfly" else []),
        *([f"rule.outer={rng.choice(['none', 'nesterov'])}"] if name == "allreduce" else []),
        *([f"rule.trains_on={rng.choice(['true', 'false'])}"] if name == "allreduce" else []),
    ]


def pair(number: int) -> list[str]:
    """Return a configuration of a random topology and a rule that works on it."""
    rng = random.Random(number)
    topology, rule = rng.choice(PAIRS)
    return [
        *_common(rng, 2 * rng.randint(3, 8)), "run.algorithm=custom", f"topology.name={topology}", f"rule.name={rule}",
        f"topology.view_size={rng.randint(2, 5)}", "elevator.hub_count=2", f"topology.sampling={rng.choice(['local', 'oracle', 'pairs'])}",
        f"topology.degree={rng.randint(2, 5)}", f"topology.both_ways={rng.choice(['true', 'false'])}",
        f"topology.rings={rng.randint(1, 3)}", f"rule.fanout={rng.randint(0, 1)}", f"rule.merge={rng.choice(['plain', 'age'])}",
        *participation(rng, rule), f"rule.gamma={rng.choice([0.4, 0.7])}", "rule.entries=0.3", "rule.outer_momentum=0.3",
        *codec(rng, rule),
    ]  # fmt: skip


def restarting(number: int, name: str) -> list[str]:
    """Return a configuration of `of_algorithm` in which nodes crash and restart, some repeatedly.

    Odd numbers are in simulated time.
    """
    rng = random.Random(f"restarts {name} {number}")
    victims = [{"fraction": 0.3}, {"fraction": 1.0}, {"nodes": [0, 1]}]
    victims += [{"hubs": hubs, "dose": 3} for hubs in ("one", "all")]
    crashes = [
        {"kind": "crash", "cycle": rng.randint(1, 6), "point": rng.choice(POINTS)} | whom
        for whom in rng.choices(victims, k=rng.randint(1, 4))
    ]
    events = [*with_restarts(crashes, rng), *(_event(rng) for _ in range(rng.randint(0, 1)))]
    clock = simulated(rng) if number % 2 else []
    return [*of_algorithm(number, name), *clock, f"faults.plan={toml_list(events)}"]


def true_churn(number: int) -> list[str]:
    """Return a configuration with open membership, newcomers under new ids, and other faults.

    Odd numbers are in simulated time.
    """
    rng = random.Random(f"true churn {number}")
    name = OPEN_ALGORITHMS[number // 2 % len(OPEN_ALGORITHMS)]
    churn = {"kind": "churn", "cycle": rng.randint(1, 4), "last_cycle": rng.randint(4, 8)}
    churn |= rng.choice([{"fraction": 0.2}, {"fraction": 0.5}, {"hubs": "all", "dose": 2}])
    others = with_restarts([_event(rng) for _ in range(rng.randint(0, 2))], rng, 0.5)
    clock = simulated(rng) if number % 2 else []
    plan = f"faults.plan={toml_list([churn, *others])}"
    return [*of_algorithm(number, name), *clock, plan, "faults.churn_ids=new"]


def with_restarts(events: list[dict], rng: random.Random, share: float = 1.0) -> list[dict]:
    """Return the events, with restarts after about this share of the crashes."""
    return [
        event | {"restart_after": rng.randint(1, 3), "restart_from": rng.choice(["state", "ask"])}
        if event["kind"] == "crash" and rng.random() < share
        else event
        for event in events
    ]


def participation(rng: random.Random, rule: str) -> list[str]:
    """In half of the runs only some clients take part in each round, if the rule supports that."""
    shares = [[], [], [f"rule.{PARTICIPATION}=0.5"], [f"rule.{PARTICIPATION}=0.1"]]
    return rng.choice(shares) if PARTICIPATION in field_names(RULES[rule].Settings) else []


def codec(rng: random.Random, rule: str) -> list[str]:
    """In half of the runs models are packed, if the rule sends any."""
    in_slices = RULES[rule].all_reduces or RULES[rule].sends_slices
    if in_slices or not any(kind.carries_model for kind in RULES[rule].kinds):
        return []
    found = rng.choice(["none", "bf16", "int8", "topk" if RULES[rule].common_model else "none"])
    return [f"rule.codec={found}"]


def adaptive(rng: random.Random) -> list[str]:
    """In two thirds of the runs the server takes steps of Adam or Yogi."""
    return [
        f"rule.outer={rng.choice(['none', 'adam', 'yogi'])}",
        f"rule.outer_initial={rng.choice(['tau_squared', 'zero'])}",
        f"rule.outer_correction={rng.choice(['none', 'adam', 'flower'])}",
    ]


def fast(rng: random.Random) -> list[str]:
    """Return options of heal-fast."""
    return [
        f"rule.outer={rng.choice(['none', 'momentum', 'nesterov'])}",
        f"rule.longest_wait={rng.choice([0.0, 1.0])}",
        f"topology.most_hubs={rng.choice([1, 3, 64])}",
        f"topology.hub_share={rng.choice([0.3, 2 / 3, 1.0])}",
        *rng.choice([[], [], ["rule.codec=int8", "rule.exact_copies=false"]]),
    ]


def butterfly(rng: random.Random) -> list[str]:
    """Return options of the butterfly all-reduce."""
    return [
        f"rule.outer={rng.choice(['none', 'momentum', 'nesterov'])}",
        f"rule.trains_on={rng.choice(['true', 'false'])}",
        f"rule.codec={rng.choice(['none', 'bf16', 'int8'])}",
        f"rule.left_out={rng.choice([0.0, 0.3])}",
        f"rule.most_reducers={rng.choice([1, 3, 256])}",
    ]


def simulated(rng: random.Random) -> list[str]:
    """Return options of a run in simulated time, with random network and machine profiles."""
    profile = rng.choice(["none", "uniform", "lan", "aws", "peers", "phones"])
    of_uniform = [
        f"network.jitter_ms={rng.choice([0.0, 3.0])}",
        f"network.rate_mbit={rng.choice([0.0, 1.0])}",
    ]
    away = rng.choice(
        [[], [], ["compute.availability=markov", "compute.on_s=5", "compute.off_s=1"]]
    )
    return [
        "clock.kind=virtual", f"clock.phases={rng.choice(['common', 'random'])}", f"network.profile={profile}",
        f"compute.profile={rng.choice(['none', 'uniform', 'phones', 'stragglers'])}", f"network.loss={rng.choice([0.0, 0.0, 0.05])}",
        f"network.gemodel={rng.choice(['[]', '[0.05, 0.3, 0.9, 0.01]'])}", f"clock.patience={rng.choice([0.5, 0.9, 1.0])}",
        f"clock.period_s={rng.choice([0.0, 0.0, 2.0])}", f"network.model_mb={rng.choice([0.0, 0.0, 0.3])}",
        f"rule.late={rng.choice(['next', 'drop'])}", f"rule.quorum={rng.choice([0.0, 0.6, 1.0])}", *away,
        *(of_uniform if profile == "uniform" else []), "faults.crash_cycle=1", f"faults.crash_mtbf_s={5.0 * (profile == 'lan')}",
    ]  # fmt: skip


ALGORITHM_NAMES = [
    name for name, one in ALGORITHMS.items() if one.rule in LEARNING and one.topology in SIZABLE
]

OPEN_ALGORITHMS = [
    name for name in ALGORITHM_NAMES if TOPOLOGIES[ALGORITHMS[name].topology].open_membership
]


def _common(rng: random.Random, nodes: int) -> list[str]:
    events = [_event(rng) for _ in range(rng.randint(0, 3))]
    return [
        *TINY, f"run.nodes={nodes}", "run.cycles=8", f"run.seed={rng.randint(0, 10**6)}", f"run.warmup_cycles={rng.randint(0, 2)}",
        f"model.initial={rng.choice(['common', 'independent'])}", f"learner.optimizer={rng.choice(['sgd', 'adam'])}",
        f"data.partition={rng.choice(['iid', 'dirichlet'])}", f"faults.plan={toml_list(events)}",
    ]  # fmt: skip


def _event(rng: random.Random) -> dict:
    cycle = rng.randint(1, 8)
    kind = rng.choice(["fraction", "hubs", "churn", "loss", "best"])
    if kind in ("churn", "loss"):
        return {
            "kind": kind,
            "cycle": cycle,
            "last_cycle": cycle + rng.randint(0, 4),
            "fraction": rng.choice([0.1, 0.3]),
        }
    point = rng.choice(POINTS)
    if kind == "hubs":
        return {
            "kind": "crash",
            "cycle": cycle,
            "hubs": rng.choice(["one", "all"]),
            "dose": rng.choice([0, 3]),
            "point": point,
        }
    if kind == "best":
        return {
            "kind": "crash",
            "cycle": cycle,
            "best_connected": rng.randint(1, 3),
            "point": point,
        }
    return {
        "kind": "crash",
        "cycle": cycle,
        "fraction": rng.choice([0.05, 0.2, 0.5]),
        "point": point,
    }


def toml_list(events: list[dict]) -> str:
    """Return the events as TOML, for `--set faults.plan=`."""
    tables = [
        "{" + ", ".join(f"{key} = {value!r}" for key, value in event.items()) + "}"
        for event in events
    ]
    return "[" + ", ".join(tables) + "]"
