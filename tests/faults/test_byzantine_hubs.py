"""Byzantine hubs send wrong models, weights and groups as prescribed, and no run hangs."""

from __future__ import annotations

import random

import h5py
import numpy as np
import pytest
from support.results.compare import assert_same, assert_same_on_ranks
from support.runs import drawn
from support.runs.simulate import bits, execute, simulate_config

from healmpi.algorithms.heal.agreement import (
    GROUP_COMMIT,
    GROUP_PROMISE,
    GROUP_PROPOSE,
    REFUSED,
    name_of,
    read_commit,
)
from healmpi.algorithms.heal.exchange import HUB_AVERAGE
from healmpi.algorithms.heal.roles import GLOBAL_MODEL
from healmpi.config.catalogue import ALGORITHMS, RULES
from healmpi.config.configuration import Config
from healmpi.faults.behaviours import BEHAVIOURS
from healmpi.faults.behaviours.behaviour import AttackGroup
from healmpi.faults.behaviours.hubs import HUGE
from healmpi.faults.behaviours.models import ModelAttack
from healmpi.messages import MODEL, Message
from healmpi.node import EnterGroup
from healmpi.results.schema import GROUP_OUTCOMES
from healmpi.settings import UsageError
from healmpi.streams import picker

HUB_BEHAVIOURS = [
    name
    for name, one in BEHAVIOURS.items()
    if not (one.alters_only_views or issubclass(one, ModelAttack))
]
"""Behaviours of hubs that test_byzantine_views.py and test_model_attacks.py do not test."""


def behaviour(name: str, node: int = 7):
    return BEHAVIOURS[name](node, AttackGroup((3, 7), 5, 9), picker(1, "any"))


def vector(*numbers: float) -> np.ndarray:
    return np.array(numbers, np.float32)


def answers(model: np.ndarray, *clients: int) -> list[Message]:
    return [Message(GLOBAL_MODEL, 7, client, 1, 0, model) for client in clients]


def group(model: np.ndarray, weight: int = 1) -> EnterGroup:
    return EnterGroup(5, (3, 7), (1, weight), model, False)


def payloads(actions) -> list:
    return [one.payload.tolist() for one in actions]


# Messages of a hub that sends wrong models.


def test_a_poisoning_hub_reverses_the_progress_of_learning():
    hub = behaviour("poison")
    assert payloads(hub(answers(vector(1, 1), 2, 4))) == [[1, 1], [1, 1]], (
        "without an earlier model there is no direction yet"
    )
    (entered,) = hub([group(vector(2, 1))])
    assert entered.vector.tolist() == [2 - 10, 1]
    assert payloads(hub(answers(vector(5, 5), 2, 4))) == [[2 - 10, 1]] * 2, (
        "it sends its own wrong model, not the group's average"
    )
    (sent,) = hub([Message(HUB_AVERAGE, 7, 3, 1, 0, vector(5, 6), 1)])
    assert sent.payload.tolist() == [5 - 10, 6] and sent.number == 1, (
        "the direction does not change"
    )


def test_poison_affects_hubs_clients_or_both_as_named():
    for name, to_hubs, to_clients in (
        ("poison", True, True),
        ("poison_hubs", True, False),
        ("poison_clients", False, True),
    ):
        hub = behaviour(name)
        hub(answers(vector(0), 2))
        assert (hub([group(vector(1))])[0].vector[0] == 1 - 10) == to_hubs, name
        assert (hub(answers(vector(1), 2))[0].payload[0] == 1 - 10) == to_clients, name


def test_a_poisoning_hub_without_a_model_sends_none():
    hub = behaviour("poison")
    hub(answers(vector(3), 2))
    assert hub([group(vector(0), weight=0)])[0].vector.tolist() == [0]
    nothing = Message(GLOBAL_MODEL, 7, 2, 1, 0)
    assert hub([nothing]) == [nothing]


def test_an_equivocating_hub_sends_different_models_to_odd_and_even_nodes():
    hub = behaviour("equivocate")
    hub(answers(vector(1), 2))
    assert hub([group(vector(2))])[0].vector.tolist() == [2]
    assert payloads(hub(answers(vector(2), 2, 3, 5))) == [[2 - 10], [2 + 10], [2 + 10]]
    to_hubs = [Message(HUB_AVERAGE, 7, hub, 1, 0, vector(3), 1) for hub in (2, 3)]
    assert payloads(hub(to_hubs)) == [[3 - 10], [3 + 10]]


def test_a_withholding_hub_answers_no_client_but_averages_with_other_hubs():
    others = [group(vector(1)), Message(HUB_AVERAGE, 7, 3, 1, 0, vector(5), 1)]
    assert behaviour("withhold")([*others, *answers(vector(1), 2, 3)]) == others


@pytest.mark.parametrize(
    "name", [name for name in HUB_BEHAVIOURS if name not in ("heavy", "everywhere")]
)
def test_byzantine_hubs_are_honest_as_clients(name):
    hub, model = behaviour(name), Message(MODEL, 7, 3, 1, 0, vector(1), 12)
    hub(answers(vector(0), 2))
    assert hub([model]) == [model]


@pytest.mark.parametrize("clock", [[], ["clock.kind=virtual", "network.profile=lan"]])
def test_clients_without_an_answer_continue_with_their_own_models(clock):
    plan = 'faults.plan=[{kind = "byzantine", behaviour = "withhold", hubs = "all", cycle = 4, last_cycle = 99}]'
    run = simulate_config(Config.load(None, [
        *drawn.TINY, "run.nodes=14", "run.cycles=12", "run.warmup_cycles=10", "topology.view_size=8", "elevator.hub_count=3",
        "rule.fanout=2", plan, *clock,
    ]).resolve())  # fmt: skip
    clients = ~np.any([row.is_hub for row in run.rows if row.cycle >= 1], axis=0)
    since = run.rows[-1].staleness[clients]
    assert clients.sum() >= 5 and ((since >= 7) | (since == -1)).all(), (
        "no client has received a global model since"
    )
    assert np.any([row.trained[clients] for row in run.rows if row.cycle > 4], axis=0).all(), (
        "clients continue to train"
    )


# Weights and votes.


def test_a_heavy_node_sends_huge_weights():
    one = behaviour("heavy")
    sent = [Message(GROUP_PROMISE, 7, 3, 1, 0, None, number) for number in (4, 0, REFUSED)] + [
        Message(MODEL, 7, 3, 1, 0, vector(1), 30)
    ]
    assert [message.number for message in one(sent)] == [HUGE, 0, REFUSED, HUGE]
    assert one([Message(GROUP_PROPOSE, 7, 3, 1, 0, None, 2)])[0].number == 2, (
        "the number of an attempt is not a weight"
    )


def test_a_heavy_coordinator_sends_the_same_wrong_weights_to_all_members():
    one = behaviour("heavy")
    commits = one(
        [Message(GROUP_COMMIT, 7, member, 1, 0, (3, 7, 9, 1, 4, 2), 10) for member in (3, 9)]
    )
    assert [read_commit(commit)[:3] for commit in commits] == [(5, (3, 7, 9), (1, HUGE, 2))] * 2
    assert one([EnterGroup(5, (3, 7, 9), (1, 4, 2), vector(1), False)])[0].weights == (1, HUGE, 2)


def test_the_behaviour_everywhere_sends_a_model_to_all_known_hubs():
    one = behaviour("everywhere")
    one.hubs = lambda: (9, 3, 5)
    assert [message.target for message in one([Message(MODEL, 7, 5, 1, 0, vector(1))])] == [5, 3, 9]
    assert one(answers(vector(1), 2)) == answers(vector(1), 2), "only models for hubs are copied"


def models(*overrides: str) -> list[str]:
    run = simulate_config(
        Config.load(None, [*drawn.TINY, "run.nodes=14", "run.cycles=5", *overrides]).resolve()
    )
    assert run.host.end_of_cycle.audited and not run.complaints
    return run.host.population.digests()


def test_huge_weights_have_no_effect_if_all_hubs_count_equally():
    run = ["topology.view_size=8", "elevator.hub_count=4", "rule.hub_exchange=p2p"]
    heavy = ["faults.byzantine_fraction=0.3", "faults.byzantine_behaviour=heavy"]
    assert models(*run, *heavy) == models(*run)
    assert models(*run, *heavy, "rule.weighting=models") != models(*run, "rule.weighting=models")


# A coordinator that sends different groups to its members.


def test_the_id_of_a_group_depends_on_its_members():
    commits = behaviour("split")(
        [
            Message(GROUP_COMMIT, 7, member, 1, 0, (3, 7, 8, 9, 1, 4, 2, 1), ~10)
            for member in (3, 8, 9)
        ]
    )
    groups = [read_commit(commit) for commit in commits]
    assert [one.members for one in groups] == [(3, 7, 8, 9), (7, 8, 9), (3, 7, 8, 9)]
    assert groups[1].weights == (4, 2, 1)
    assert groups[0].epoch == groups[2].epoch == name_of(5, (3, 7, 8, 9)) != groups[1].epoch


SPLIT = [
    *drawn.TINY, "run.nodes=20", "run.cycles=9", "topology.view_size=8", "elevator.hub_count=5", "run.warmup_cycles=10",
    "rule.confirm_commits=true", 'faults.plan=[{kind = "byzantine", behaviour = "split", hubs = "all", cycle = 2, last_cycle = 2}]',
]  # fmt: skip


@pytest.mark.parametrize(
    "clock", [[], ["clock.kind=virtual"], ["clock.kind=virtual", "network.profile=lan"]]
)
def test_members_notice_a_split_group_and_form_one_without_its_coordinator(clock, tmp_path):
    with h5py.File(execute([*SPLIT, *clock], tmp_path / "run.h5")) as file:
        assert file["summary"].attrs["verdict"] == "VALID"
        assert file["summary/groups_split"][()] >= 1
        cycle, outcome = (
            file["groups/cycle"][:],
            np.array(GROUP_OUTCOMES)[file["groups/outcome"][:]],
        )
        noticed = set(cycle[outcome == "split"])
        assert noticed and noticed <= {2, 3}, "in simulated time a round can end in the next cycle"
        assert "averaged" in outcome[cycle >= 4]


def test_confirming_groups_does_not_change_honest_runs():
    run = [
        "topology.view_size=8",
        "elevator.hub_count=4",
        'faults.plan=[{cycle = 3, hubs = "one", point = "in_reduction"}]',
    ]
    assert models(*run, "rule.confirm_commits=true") == models(*run)


# The plan.


@pytest.mark.parametrize(
    ("overrides", "words"),
    [
        (
            ["faults.byzantine_behaviour=split", "faults.byzantine_nodes=[1]"],
            ["rule.confirm_commits", "true", "split"],
        ),
        (
            ["faults.byzantine_behaviour=bloc+lie"],
            ["faults.byzantine_behaviour", "'bloc+lie'", "'poison'", "'+'"],
        ),
        (["faults.byzantine_behaviour=poison+poison"], ["faults.byzantine_behaviour"]),
        (
            ['faults.plan=[{kind = "byzantine", behaviour = "", nodes = [1]}]'],
            ["faults.plan.behaviour"],
        ),
    ],
)
def test_an_invalid_plan_is_rejected(overrides, words):
    with pytest.raises(UsageError) as refused:
        Config.load(None, overrides).resolve()
    assert all(word in str(refused.value) for word in words), refused.value


# Effect on accuracy; the suite byzantine-hubs has more.


def honest_accuracy(*overrides: str) -> tuple[float, int]:
    """Return the mean accuracy of honest nodes after 20 cycles, and the number of Byzantine hubs
    among five.
    """
    run = simulate_config(Config.load(None, [
        "data.dataset=spambase", "run.nodes=60", "run.cycles=20", "topology.view_size=10", "elevator.hub_count=5", "results.audit=off",
        "evaluation.every=20", *overrides,
    ]).resolve())  # fmt: skip
    byzantine, last = (
        [fault.node for fault in run.faults if fault.kind == "byzantine"],
        run.rows[-1],
    )
    return float(np.delete(last.accuracy, byzantine).mean()), int(last.is_hub[byzantine].sum())


def test_colluders_that_become_all_hubs_can_poison_learning():
    found = {
        how: honest_accuracy("faults.byzantine_fraction=0.1", f"faults.byzantine_behaviour={how}")
        for how in ("bloc", "bloc+poison")
    }
    print(found)
    assert found["bloc"][0] > 0.7 > 0.4 > found["bloc+poison"][0] and found["bloc+poison"][1] >= 5


def test_one_poisoning_hub_of_five_affects_means_but_not_medians_of_three():
    plan = 'faults.plan=[{kind = "byzantine", behaviour = "poison", hubs = "one", cycle = 2, last_cycle = 99}]'
    run = ["run.warmup_cycles=10", "rule.fanout=3", "rule.average=median"]
    median, honest, mean = (
        honest_accuracy(plan, *run),
        honest_accuracy(*run),
        honest_accuracy(plan, "run.warmup_cycles=10"),
    )
    print(median, honest, mean)
    assert median[1] == mean[1] == 1 and mean[0] < 0.4 and abs(median[0] - honest[0]) < 0.02


# Random runs.


def random_attack(number: int) -> list[str]:
    """Return a random configuration with crashes and one or two Byzantine behaviours."""
    rng = random.Random(f"lying {number}")
    algorithm = rng.choice(["heal", "heal", "heal", "gaia", "federated", "fedasync", "gossip"])
    overrides = (
        drawn.overrides(number) if algorithm == "heal" else drawn.of_algorithm(number, algorithm)
    )
    fitting = [
        name
        for name, one in BEHAVIOURS.items()
        if not one.refusal(RULES[ALGORITHMS[algorithm].rule])
    ]
    if algorithm == "heal":
        overrides.append("elevator.lift_cycle=4")  # the behaviour `adaptive` requires Lift
    else:
        fitting.remove("adaptive")
    how = "+".join(rng.sample(fitting, rng.choice([1, 1, 2])))
    who = rng.choice(['hubs = "one"', 'hubs = "all"', "fraction = 0.3"])
    cycle = rng.randint(1, 4)
    entry = f'{{kind = "byzantine", behaviour = "{how}", {who}, cycle = {cycle}, last_cycle = {rng.randint(cycle, 9)}}}'
    overrides = [text.replace("faults.plan=[", f"faults.plan=[{entry}, ") for text in overrides]
    clock = drawn.simulated(rng) if rng.random() < 0.4 or algorithm == "fedasync" else []
    return [
        *overrides,
        *clock,
        f"rule.confirm_commits={rng.choice(['true', 'false']) if 'split' not in how else 'true'}",
    ]


@pytest.mark.parametrize("number", range(8))
def test_runs_with_byzantine_nodes_and_crashes_are_valid(number, tmp_path):
    with h5py.File(execute(random_attack(number), tmp_path / "run.h5")) as file:
        assert file["summary"].attrs["verdict"] == "VALID", (
            random_attack(number),
            file["summary"].attrs["reasons"],
        )


RUNS = [
    *map(random_attack, range(100, 112)),
    SPLIT,
    [*SPLIT, "clock.kind=virtual", "network.profile=lan"],
]


@pytest.fixture(scope="module")
def alone() -> list[dict]:
    return [*map(bits, RUNS)]


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 3), ("mpich", 2)])
def test_byzantine_runs_give_the_same_bits_on_any_number_of_ranks(flavour, ranks, alone, tmp_path):
    assert_same_on_ranks(flavour, ranks, RUNS, alone, tmp_path)


@pytest.mark.parametrize("number", range(0, len(RUNS), 4))
def test_a_resumed_run_with_byzantine_nodes_gives_the_same_bits(number, alone):
    assert_same(alone[number], bits(RUNS[number], stops=[2, 4]), str(RUNS[number]))
