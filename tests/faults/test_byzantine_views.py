"""Byzantine nodes send wrong views as prescribed, take over hubs, and lose them through Lift."""

from __future__ import annotations

import functools
import itertools
from dataclasses import fields

import h5py
import numpy as np
import pytest
from support.results.compare import assert_same_on_ranks
from support.runs import drawn
from support.runs.simulate import execute, reference_bits, simulate_config

from healmpi.config.configuration import Config
from healmpi.faults.attackers import Attackers
from healmpi.faults.behaviours import BEHAVIOURS
from healmpi.faults.behaviours.behaviour import ONCE_HUB, AttackGroup
from healmpi.messages import ASKERS, VIEW, Message
from healmpi.overlay.elevator.lift import GENERATORS, successors
from healmpi.overlay.elevator.topology import CACHE_REPLY, CACHE_REQUEST
from healmpi.results.curves import Attacks
from healmpi.settings import UsageError
from healmpi.streams import picker

ELEVATOR = [
    "run.algorithm=elevator",
    "run.nodes=120",
    "run.cycles=30",
    "topology.view_size=12",
    "elevator.hub_count=6",
]

VIEW_BEHAVIOURS = [name for name, one in BEHAVIOURS.items() if one.alters_only_views]
"""Behaviours that falsify only views. test_model_attacks.py and test_byzantine_hubs.py test the
others.
"""


def behaviour(name: str, node: int = 7, nodes=(3, 5, 7, 8), size: int = 3):
    return BEHAVIOURS[name](node, AttackGroup(nodes, size, 9), picker(1, "any"))


# The falsified answers.


def test_a_silent_node_reports_an_empty_view():
    assert (
        behaviour("silent").alter_ids(VIEW, (1, 2))
        == ()
        == behaviour("silent").alter_ids(ASKERS, (1, 2))
    )


def test_a_promoter_adds_itself_to_its_view_and_names_only_itself_as_a_requester():
    one = behaviour("promote")
    for _ in range(20):
        answer = one.alter_ids(VIEW, (1, 2, 4))
        assert len(answer) == 3 and answer.count(7) == 1 and len({1, 2, 4} & set(answer)) == 2
    assert one.alter_ids(VIEW, (1, 7)) == (1, 7) and one.alter_ids(ASKERS, (1, 2)) == (7,)


def test_colluders_name_themselves_and_random_colluders():
    answers = [behaviour("collude").alter_ids(VIEW, (1, 2)) for _ in range(2)]
    assert answers[0] == answers[1], "random numbers depend only on the seed"
    one = behaviour("collude")
    answers = [one.alter_ids(VIEW, (1, 2)) for _ in range(50)]
    assert all(ids[0] == 7 and len(set(ids)) == 3 for ids in answers) and set().union(*answers) == {
        3,
        5,
        7,
        8,
    }
    assert behaviour("collude", size=9).alter_ids(VIEW, (1, 2))[0] == 7
    assert {one.alter_ids(ASKERS, ())[0] for _ in range(50)} == {3, 5, 7, 8}


def test_members_of_a_bloc_always_name_the_same_nodes_and_themselves():
    assert behaviour("bloc").alter_ids(VIEW, (1, 2)) == (3, 5, 7)
    assert behaviour("bloc", 8).alter_ids(VIEW, (1, 2)) == (3, 5, 8)
    assert {behaviour("bloc").alter_ids(ASKERS, ())[0]} <= {3, 5, 7, 8}


def test_only_answers_are_altered():
    ask, answer = Message(CACHE_REQUEST, 7, 1, 1, 0), Message(CACHE_REPLY, 7, 1, 1, 0, (1, 2, 4))
    assert behaviour("bloc")([ask, answer]) == [ask, answer._replace(payload=(3, 5, 7))]


def test_a_combined_attack_that_began_as_a_hub_continues_after_a_checkpoint():
    group = AttackGroup((7,), 3, 9, when=ONCE_HUB)
    before, after = Attackers(1), Attackers(1)
    before.hubs_of = lambda node: (node,)
    before.add([7], "silent+promote", group)
    before.decide()
    assert before.answers[7](VIEW, (1, 2)) == ()
    after.restore(before.state())
    after.decide()
    assert after.answers[7](VIEW, (1, 2)) == (), "it attacks, although it is no hub now"


# The same results in all ways of execution.


@pytest.mark.parametrize("number", range(12))
def test_byzantine_runs_are_equal_with_and_without_real_messages(number):
    name = VIEW_BEHAVIOURS[number % len(VIEW_BEHAVIOURS)]
    short = [*ELEVATOR, "run.cycles=13"]  # until Lift has taken place twice
    overrides = [
        *(short if number < 8 else drawn.of_algorithm(number, "heal")), f"run.seed={number}",
        "elevator.lift_cycle=5", "elevator.lift_every=7",
        f"elevator.backward_contacts={('hubs', 'peers', 'view')[number % 3]}",
        f"rule.confirm_commits={str(name == 'split').lower()}",
        f'faults.plan=[{{kind = "byzantine", behaviour = "{name}", fraction = 0.2, cycle = 2, last_cycle = 6}}, '
        '{cycle = 4, fraction = 0.1}, {kind = "churn", cycle = 5, fraction = 0.1}]',
    ]  # fmt: skip
    config = Config.load(None, overrides).resolve()
    one, other = (simulate_config(config, direct) for direct in (True, False))
    for column in (field.name for field in fields(one.rows[0]) if field.name != "seconds"):
        for mine, theirs in zip(one.rows, other.rows, strict=True):
            np.testing.assert_array_equal(
                getattr(mine, column), getattr(theirs, column), f"{column} of cycle {mine.cycle}"
            )


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 3), ("mpich", 2)])
def test_byzantine_runs_are_equal_on_any_number_of_ranks(flavour, ranks, tmp_path):
    run = [*ELEVATOR, "run.cycles=8", "faults.byzantine_fraction=0.1", "elevator.lift_cycle=4", "faults.churn_fraction=0.1",
           "faults.churn_first_cycle=3", "faults.churn_last_cycle=5"]  # fmt: skip
    runs = [run, [*run, "clock.kind=virtual", "network.profile=aws"]]
    alone = [reference_bits(*overrides) for overrides in runs]
    assert_same_on_ranks(flavour, ranks, runs, alone, tmp_path)


# Results file.


def test_the_file_records_byzantine_nodes_and_the_accuracy_of_the_honest_ones(tmp_path):
    plan = (
        'faults.plan=[{kind = "byzantine", behaviour = "promote", nodes = [1, 2, 3], cycle = 2, last_cycle = 4}, '
        '{kind = "churn", nodes = [2], cycle = 3}]'
    )
    path = execute([*drawn.TINY, "run.nodes=12", "run.cycles=6", plan], tmp_path / "run.h5")
    with h5py.File(path) as file:
        assert file["summary"].attrs["verdict"] == "VALID"
        byzantine = Attacks(file["faults"], 12).byzantine(range(1, 7))
        assert [nodes.nonzero()[0].tolist() for nodes in byzantine] == [
            [],
            [1, 2, 3],
            [1, 3],
            [1, 3],
            [],
            [],
        ]
        assert file["summary/honest_accuracy_mean"][()] == pytest.approx(
            file["summary/accuracy_mean"][()]
        )
        assert file["summary/lying_hubs"][()] == 0


# The published outcomes with fewer nodes; the suite byzantine-elevator has them at full size.


ATTACKED = ["run.nodes=300", "faults.byzantine_fraction=0.1"]


@functools.cache
def hubs(*overrides: str) -> tuple[int, int]:
    """Return the number of hubs that all honest nodes have in their views at the end, and how many
    of them are Byzantine.
    """
    run = simulate_config(Config.load(None, [*ELEVATOR, *overrides]).resolve())
    byzantine = {fault.node for fault in run.faults if fault.kind == "byzantine"}
    views = [
        set(view.tolist()) for node, view in enumerate(run.rows[-1].views) if node not in byzantine
    ]
    common = set.intersection(*views) - {-1}
    return len(common), len(common & byzantine)


def test_a_bloc_provides_all_hubs_and_lift_replaces_them_for_some_cycles():
    attacked = [*ATTACKED, "faults.byzantine_behaviour=bloc"]
    assert hubs(*attacked) == (6, 6)
    found = hubs(*attacked, "elevator.lift_cycle=30")
    assert found[0] == 6 and found[1] <= 2
    earlier = *attacked, "elevator.lift_cycle=20"
    assert hubs(*earlier, "topology.heals=false") == (6, 6), (
        "as published, the bloc provides all hubs again ten cycles after Lift"
    )
    assert hubs(*earlier)[1] < 6


def test_lift_has_a_lasting_effect_if_all_peers_are_asked_for_backward_lists():
    attacked = [*ATTACKED, "faults.byzantine_behaviour=bloc", "elevator.backward_contacts=peers"]
    assert hubs(*attacked) == (6, 6)
    found = hubs(*attacked, "elevator.lift_cycle=10")
    assert found[0] == 6 and found[1] <= 2, "twenty cycles after Lift the bloc has few hubs"


def test_colluders_with_random_answers_fill_all_views_and_leave_no_common_hub():
    run = simulate_config(Config.load(None, [*ELEVATOR, *ATTACKED]).resolve())
    byzantine = {fault.node for fault in run.faults if fault.kind == "byzantine"}
    views = [
        set(view.tolist()) for node, view in enumerate(run.rows[-1].views) if node not in byzantine
    ]
    assert all(view <= byzantine for view in views) and not set.intersection(*views)


@pytest.mark.parametrize(
    ("seed", "bound", "numbers"),
    [
        ("42", 10, [0, 3, 8, 4, 0, 5, 5, 8]),
        ("42", 64, [46, 3, 43, 3, 19, 60, 17, 45]),
        ("42", 1000, [130, 763, 248, 884, 970, 525, 505, 918]),
        ("101112131415161718", 1000, [326, 675, 52, 713, 362, 664, 201, 420]),
        (
            "42",
            2**30 + 1,
            [
                117392763,
                102948884,
                662969970,
                595021505,
                196118093,
                969067502,
                791955276,
                819572292,
            ],
        ),
    ],
)
def test_the_published_generator_is_that_of_java(seed, bound, numbers):
    """Numbers that nextInt(bound) of new java.util.Random(seed) returned in OpenJDK 17. Powers of
    two and very large bounds are special cases.
    """
    assert list(itertools.islice(GENERATORS["java"](seed, bound), 8)) == numbers


@pytest.mark.parametrize("generator", GENERATORS)
def test_the_new_hubs_follow_from_the_old_ones(generator):
    drawn_ids = successors((9, 4, 17), 50, generator)
    assert (
        drawn_ids == successors((17, 9, 4), 50, generator)
        and len(set(drawn_ids)) == 3
        and max(drawn_ids) < 50
    )


def test_adaptive_colluders_influence_which_nodes_lift_selects():
    """Right after a Lift, the new hubs of a bloc are random nodes. Those of adaptive colluders are
    mostly Byzantine.
    """
    found = {
        name: hubs(*ATTACKED, f"faults.byzantine_behaviour={name}", "elevator.lift_cycle=30")
        for name in ("bloc", "adaptive")
    }
    assert found["bloc"] == (6, 0) and found["adaptive"][1] >= 3, found


def test_adaptive_colluders_require_lift():
    with pytest.raises(UsageError, match="adaptive"):
        Config.load(
            None,
            [*ELEVATOR, "faults.byzantine_fraction=0.1", "faults.byzantine_behaviour=adaptive"],
        ).resolve()
