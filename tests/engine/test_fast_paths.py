"""Overlay steps and rounds without messages give what messages give, and are used only then."""

import itertools
from collections.abc import Sequence
from dataclasses import fields

import numpy as np
import pytest
from support.runs import drawn
from support.runs.simulate import Simulated, simulate, simulate_config

from healmpi import state
from healmpi.config.catalogue import RULES
from healmpi.config.configuration import Config
from healmpi.engine.recorder import MESSAGING
from healmpi.settings import field_names

BETWEEN_CYCLES = (
    'faults.plan=[{cycle = 2, nodes = [6, 7]}, {kind = "churn", cycle = 3, fraction = 0.3}]'
)
REUSED = "faults.churn_ids=reused"  # after a node has left for good, all messages are sent
SMALL = [*drawn.TINY, "run.nodes=10", "run.cycles=4", "topology.view_size=4", REUSED]


def run_both_ways(overrides: Sequence[str]) -> Simulated:
    """Run with and without fast paths. Fail unless all but durations is equal: ticks, traffic,
    views and models of each cycle, and the final state of each node with its random generators.

    Returns the run with fast paths.
    """
    config = Config.load(None, overrides).resolve()
    one, other = (simulate_config(config, direct) for direct in (True, False))
    for name in (field.name for field in fields(one.rows[0]) if field.name != "seconds"):
        for mine, theirs in zip(one.rows, other.rows, strict=True):
            what = f"{name} of cycle {mine.cycle}: {overrides}"
            np.testing.assert_equal(getattr(mine, name), getattr(theirs, name), what)
    assert one.host.population.digests() == other.host.population.digests()
    # In simulated time the state also holds the answers that an overlay has last received.
    if config.clock.kind == "lockstep":
        mine, theirs = (state.encode(run.host.population.state()) for run in (one, other))
        assert mine[0] == theirs[0]
        np.testing.assert_equal(mine[1], theirs[1])
    assert not one.complaints and not direct_cycles(other)
    return one


def direct_cycles(run: Simulated) -> list[int]:
    """Return the cycles with direct rounds. Only in these, all nodes share the time equally."""
    return [
        row.cycle for row in run.rows if row.cycle > 0 and np.ptp(row.seconds[:, MESSAGING]) == 0
    ]


@pytest.mark.parametrize("number", range(12))
def test_random_runs_are_equal_with_and_without_messages(number):
    name = ("heal+", "gossip", "epidemic", "")[number % 4]
    run_both_ways(drawn.of_algorithm(number, name) if name else drawn.overrides(number))


@pytest.mark.parametrize("rule", drawn.LEARNING)
def test_every_rule_gives_the_same_with_and_without_messages(rule):
    """Overlay steps of Newscast and Elevator take ticks, that of 'uniform' takes none, and a static
    graph makes no step.
    """
    usable = [topology for topology, name in drawn.PAIRS if name == rule]
    tried = "newscast", "elevator", "uniform", "star"
    topologies = [one for one in tried if one in usable] or usable
    assert topologies
    # Only a rule with direct rounds has code of its own for them.
    combined = itertools.product if RULES[rule].direct else drawn.covering
    for topology, clock in combined(topologies, ["lockstep", "virtual"]):
        options = [f"topology.name={topology}", f"rule.name={rule}", f"clock.kind={clock}"]
        if topology == "newscast" and "participation" in field_names(RULES[rule].Settings):
            options.append("rule.participation=0.5")
        run = run_both_ways([*SMALL, "run.algorithm=custom", *options, BETWEEN_CYCLES])
        assert direct_cycles(run) == ([1, 2, 3, 4] if RULES[rule].direct else [])


@pytest.mark.parametrize("clock", ["lockstep", "virtual"])
@pytest.mark.parametrize(
    ("option", "cycles"),
    [
        ("rule.codec=int8", []),
        ('faults.plan=[{kind = "loss", cycle = 2, last_cycle = 3, fraction = 0.3}]', [1, 4]),
        ('faults.plan=[{kind = "partition", cycle = 2, last_cycle = 3}]', [1, 4]),
        ('faults.plan=[{cycle = 2, nodes = [3], point = "after_send"}]', [1, 3, 4]),
        ('faults.plan=[{kind = "byzantine", behaviour = "sign_flip", nodes = [3], cycle = 2, last_cycle = 3}]', [1, 4]),
    ],
)  # fmt: skip
def test_cycles_in_which_messages_are_lost_or_altered_use_messages(option, cycles, clock):
    run = run_both_ways([*SMALL, "run.algorithm=gossip", f"clock.kind={clock}", option])
    assert direct_cycles(run) == cycles


def test_a_custom_rule_uses_messages_even_if_derived_from_a_shipped_one(tmp_path):
    path = tmp_path / "chatter.py"
    path.write_text("from healmpi.algorithms.gossip import Gossip\nclass Chatter(Gossip): ...\n")
    options = ["run.algorithm=custom", "topology.name=ring", f"rule.factory={path}:Chatter"]
    assert direct_cycles(simulate(*SMALL, *options)) == []
