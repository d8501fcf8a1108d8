"""When Byzantine nodes attack, and what they know of the models of others."""

import copy

import numpy as np
import pytest

from healmpi.algorithms.heal_fast.notes import GLOBAL_SLICE, receipt_in, with_receipt
from healmpi.config.catalogue import RULES
from healmpi.faults.attackers import Attackers
from healmpi.faults.behaviours import BEHAVIOURS
from healmpi.faults.behaviours.behaviour import AttackGroup
from healmpi.faults.behaviours.models import largest, largest_z, outstanding
from healmpi.learning.poisoning import BACKDOOR, FLIPPED
from healmpi.messages import ASKERS, MODEL, VIEW, Message, values_in
from healmpi.node import Train

GROUP = AttackGroup(nodes=(1, 2), size=3, until=9)
UPDATES = {1: 1, 2: 3, 3: 10, 4: 30}


def vector(*values):
    return np.array(values, np.float32)


def attackers_of(behaviour, hosted=GROUP.nodes, **fields):
    attackers = Attackers(seed=1)
    attackers.add(hosted, behaviour, GROUP._replace(**fields))
    return attackers


def sent_update(attackers, node, target=0):
    """What arrives of a node's update, when it has trained a model that was 100."""
    message = Message(MODEL, node, target, 1, 0, vector(100 + UPDATES[node]))
    _, altered = attackers.alter(node, [Train(vector(100)), message])
    return altered.payload.item() - 100


def informed(behaviour, **fields):
    """Attackers after a cycle in which all nodes have sent their updates to node 0."""
    attackers = attackers_of(behaviour, **fields)
    for node in UPDATES:
        sent_update(attackers, node)
    attackers.learn([attackers.sent_models()])
    return attackers


def test_an_attack_includes_its_last_cycle():
    attackers = attackers_of("inner_product", knowledge="omniscient", strength=2)
    assert attackers.begin_cycle(9) == []
    assert attackers.need_models and sent_update(attackers, 2) == -6
    assert attackers.begin_cycle(10) == [1, 2]
    assert not attackers and not attackers.need_models


@pytest.mark.parametrize(
    ("when", "updates"),
    [("always", [-3, -3, -3]), ("as_hub", [3, -3, 3]), ("once_hub", [3, -3, -3])],
)
def test_an_attack_can_wait_until_its_node_is_a_hub(when, updates):
    hubs = []
    attackers = Attackers(seed=1)
    attackers.hubs_of = lambda node: hubs
    attackers.add([2], "sign_flip", GROUP._replace(when=when))
    for hub, update in zip((5, 2, 5), updates, strict=True):
        hubs[:] = [hub]
        attackers.decide()
        assert sent_update(attackers, 2) == update
        assert (2 in attackers.answers) == (update < 0)


@pytest.mark.parametrize(
    ("behaviour", "models", "views"),
    [("bloc", False, True), ("scale", True, False), ("bloc+scale", True, True)],
)
def test_a_behaviour_alters_models_or_views(behaviour, models, views):
    attackers = attackers_of(behaviour)
    assert (attackers.alters_models(1), attackers.alters_views(1)) == (models, views)
    assert not (attackers.alters_models(3) or attackers.alters_views(3) or attackers.need_models)


@pytest.mark.parametrize(("knowledge", "mean"), [("colluders", 2), ("omniscient", 20)])
def test_attackers_learn_the_last_updates_of_all_ranks_also_after_a_checkpoint(knowledge, mean):
    ranks = []
    for attacker, honest in ((1, 3), (2, 4)):
        stopped = attackers_of("inner_product", [attacker], knowledge=knowledge)
        sent_update(stopped, attacker)
        assert sent_update(stopped, honest) == UPDATES[honest]
        ranks.append(Attackers(seed=1))
        ranks[-1].restore(copy.deepcopy(stopped.state()))
    ranks[0].learn([rank.sent_models() for rank in ranks])
    assert ranks[0].sent_models() == [{}]
    assert sent_update(ranks[0], 1) == -mean


def test_two_groups_know_only_their_own_updates_even_those_without_an_attack():
    attackers = attackers_of("inner_product")
    attackers.add([3, 4], "inner_product", GROUP._replace(nodes=(3, 4), when="as_hub"))
    assert [sent_update(attackers, node) for node in UPDATES] == [-1, -3, 10, 30]
    known = attackers.sent_models()
    assert [sorted(models) for models in known] == [[1, 2], [3, 4]]
    attackers.learn([known])
    assert sent_update(attackers, 1) == -2


@pytest.mark.parametrize(("second", "targets"), [(vector(5, 8), (6, 7)), (vector(4, 9), (7,))])
def test_a_model_is_the_same_for_two_targets_whatever_follows_it(second, targets):
    attackers = attackers_of("alie", hosted=[], knowledge="omniscient")
    assert attackers, "a rank without attackers must still record its honest nodes"
    messages = [Message(MODEL, 3, 6, 1, 0, vector(5, 9)), Message(MODEL, 3, 7, 1, 0, second)]
    attackers.alter(3, [Train(vector(1)), *messages])
    assert attackers.sent_models()[0][3].targets == targets


def test_a_model_that_is_sent_after_the_next_training_began_has_the_earlier_update():
    attackers = attackers_of("alie")
    trained = vector(5)
    messages = [Message(MODEL, 1, target, 1, 0, trained) for target in (6, 7)]
    attackers.alter(1, [Train(vector(1)), Train(trained), *messages])
    assert attackers.sent_models() == [{1: (4, (6, 7), True)}]


@pytest.mark.parametrize(
    ("behaviour", "strength", "poison", "update"),
    [("label_flip", 0, FLIPPED, 3), ("backdoor", 0, BACKDOOR, 3), ("backdoor", 2, BACKDOOR, 6)],
)
def test_an_attack_on_samples_marks_the_training(behaviour, strength, poison, update):
    attackers = attackers_of(behaviour, strength=strength)
    assert attackers.alter(2, [Train(vector(0))])[0].poison == poison
    assert sent_update(attackers, 2) == update


def test_noise_is_the_random_attack_on_top_of_the_update():
    noise = sent_update(attackers_of("random"), 2)
    assert sent_update(attackers_of("noise"), 2) == pytest.approx(3 + noise, abs=1e-4)


@pytest.mark.parametrize(("target", "update"), [(3, 10 - 2 * 10), (2, 1 - 2 * 19), (8, 1 - 2 * 19)])
def test_dissensus_pushes_away_from_the_honest_mean_if_it_knows_no_neighbours(target, update):
    attackers = informed("dissensus", knowledge="omniscient", whole_model=True, strength=2)
    assert sent_update(attackers, 1, target) == update


def test_the_strength_of_min_max_multiplies_its_distance_from_the_mean():
    assert sent_update(informed("min_max", knowledge="omniscient", strength=3), 1) == 20 - 3 * 10


def test_the_formulas_hold_at_their_limits():
    assert largest_z(4, 4) == largest_z(5, 4) == 0
    assert largest_z(50, 30) == pytest.approx(1.96, abs=1e-3)  # the quantile at 39 / 40
    assert largest(0, 0, 0, 0) == largest(5, 0, 1, 4) == 0
    assert largest(0, 0, 0.25, 0.0625) == 0.5
    assert outstanding(np.ones((3, 2))) == 0


def test_the_mimicked_model_is_the_furthest_along_the_first_singular_vector():
    for seed in range(10):
        models = 5 + np.random.default_rng(seed).normal(size=(12, 20)) * [3, *[1] * 19]
        left, _, _ = np.linalg.svd(models - models.mean(axis=0))
        assert outstanding(models) == np.abs(left[:, 0]).argmax(), seed


def test_a_poisoning_hub_begins_again_when_its_slice_changes():
    attackers = attackers_of("poison")
    slices = [vector(1), vector(3), vector(1, 1), vector(2, 1)]
    receipt = 0, -1, 7
    payloads = [with_receipt(values, receipt) for values in slices]
    answers = [Message(GLOBAL_SLICE, 1, 0, 1, 0, payload, len(receipt)) for payload in payloads]
    sent = [message for answer in answers for message in attackers.alter(1, [answer])]
    assert [values_in(message).tolist() for message in sent] == [[1], [3 - 20], [1, 1], [2 - 10, 1]]
    assert {receipt_in(message) for message in sent} == {receipt}


def test_attacks_on_clients_work_with_slices_and_those_on_views_or_groups_do_not():
    for name in ("poison", "poison_clients", "equivocate", "withhold", "sign_flip"):
        assert BEHAVIOURS[name].refusal(RULES["heal-fast"]) == ""
    for name in ("poison_hubs", "heavy", "bloc"):
        assert "a rule with requests for views" in BEHAVIOURS[name].refusal(RULES["heal-fast"])
        assert BEHAVIOURS[name].refusal(RULES["gossip"]) == ""


@pytest.mark.parametrize("best", [1, 2, 3, 4])
def test_adaptive_colluders_recommend_the_hub_after_which_lift_chooses_a_colluder(best):
    class Topology:
        hubs_wanted = 1

        def hubs_after_lift(self, hubs):
            return (3,) if hubs == (best,) else (9,)

    attackers = Attackers(seed=1)
    attackers.topology = Topology()
    attackers.add([1], "adaptive", GROUP._replace(nodes=(1, 2, 3, 4)))
    assert attackers.answers[1](VIEW, (8, 9)) == ((1,) if best == 1 else (best, 1))
    assert attackers.answers[1](ASKERS, (8, 9)) in [(1,), (2,), (3,), (4,)]
