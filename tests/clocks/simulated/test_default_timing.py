"""The default period and timeouts fit each algorithm's traffic, and HEAL heals in seconds."""

import numpy as np
import pytest
from support.clocks import drawn_races
from support.clocks.drawn_races import BASE, column
from support.runs.simulate import simulate

from healmpi.messages import MODEL
from healmpi.results.schema import GROUP_OUTCOMES

TEN_MBIT = ("network.profile=uniform", "network.rate_mbit=10")
"""A model of 1 MB takes 0.8 s."""


@pytest.mark.parametrize("seed", range(24))
def test_no_link_is_flooded_and_heal_averages_again_within_three_rounds(seed):
    found = drawn_races.measure(seed, "topology.heals=false")
    assert found.load <= 1, found
    assert found.pause <= 3, found


@pytest.mark.parametrize("seed", range(0, 24, 2))
def test_with_the_overlay_that_heals_it_does_so_within_four_rounds(seed):
    """With seed 2 the pause is a fifth longer, and the rounds before it are three times as fast."""
    found = drawn_races.measure(seed)
    assert found.load <= 1, found
    assert found.pause <= 4, found


@pytest.mark.parametrize(("algorithm", "models"), [("epidemic", 10), ("ring", 2), ("chord", 4)])
def test_epidemic_learning_has_the_time_to_send_its_models(algorithm, models):
    run = simulate(*BASE, *TEN_MBIT, f"run.algorithm={algorithm}", "run.nodes=16", "run.cycles=3")
    assert (run.of_kinds("messages_out", MODEL) == models).all()
    assert 0.8 * models < run.rows[0].time_s < 1.6 * 0.8 * models


@pytest.mark.parametrize("profile", ["phones", "aws"])
@pytest.mark.parametrize(
    "algorithm", ["heal", "heal+", "fedavg", "gaia", "federated-standby", "fedasync", "allreduce"]
)
def test_clients_train_in_every_cycle(algorithm, profile):
    options = f"run.algorithm={algorithm}", f"network.profile={profile}"
    run = simulate(*BASE, *options, "run.nodes=12", "run.cycles=6")
    is_client = ~run.column("is_hub")[2:]
    assert run.column("trained")[2:][is_client].all()
    assert (np.diff(column(run, "averaged_s"), axis=0)[1:] > 0).all(), "and they get an average"


def test_a_server_waits_for_clients_with_large_shards():
    unequal = "data.partition=dirichlet", "data.alpha=0.3", "learner.local_steps=0"
    options = "run.algorithm=fedavg", "run.nodes=20", "run.cycles=4", "compute.profile=uniform"
    run = simulate(*BASE, *unequal, *options, "network.model_mb=0")
    is_answered = np.isfinite(column(run, "averaged_s")[0])
    assert is_answered.mean() >= 0.9  # clock.patience


@pytest.mark.parametrize("exchange", ["group", "p2p"])
@pytest.mark.parametrize("victims", ["all", "one"])
def test_nobody_waits_for_hubs_that_were_replaced(victims, exchange):
    crash = f"faults.plan=[{{hubs='{victims}', at_s=20}}]"
    options = "run.nodes=12", "run.seconds=40", f"rule.hub_exchange={exchange}"
    # With either overlay, a new hub can stay out of phase with the others if they form no group.
    heals = "false" if (victims, exchange) == ("one", "p2p") else "true"
    run = simulate(*BASE, *TEN_MBIT, *options, crash, f"topology.heals={heals}")
    assert drawn_races.pause_of(run) <= 3


def test_hubs_that_once_disagreed_form_one_group_again():
    """In the first cycles some proposals come too late. Nobody may accept them in the next one."""
    options = "network.profile=aws", "run.nodes=24", "topology.view_size=12", "run.cycles=8"
    run = simulate(*BASE, *options)
    last = [(GROUP_OUTCOMES[row.outcome], row.size) for row in run.groups if row.cycle > 5]
    assert last == [("averaged", 5)] * 15
