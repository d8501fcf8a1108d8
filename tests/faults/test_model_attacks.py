"""Attacks on models follow their published formulas, and runs under attack remain reproducible."""

from __future__ import annotations

import random
from statistics import NormalDist

import h5py
import numpy as np
import pytest
from support.results.compare import assert_same, assert_same_on_ranks
from support.runs import drawn
from support.runs.simulate import bits, execute, simulate

from healmpi.config.catalogue import ALGORITHMS, RULES
from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset, dataset
from healmpi.faults.behaviours import BEHAVIOURS
from healmpi.faults.behaviours.behaviour import ALWAYS, AS_HUB, ONCE_HUB, AttackGroup
from healmpi.faults.behaviours.models import Knowledge, ModelAttack, SentModel, largest_z
from healmpi.learning.learners.kinds import Batched, Serial
from healmpi.learning.learners.learner import TrainJob
from healmpi.learning.models.logistic import Logistic
from healmpi.learning.poisoning import (
    BACKDOOR,
    FLIPPED,
    backdoor_success,
    backdoor_test_set,
    poisoned,
    with_trigger,
)
from healmpi.messages import MODEL, Message
from healmpi.node import Train
from healmpi.settings import UsageError
from healmpi.streams import picker

ATTACKS = [name for name, one in BEHAVIOURS.items() if issubclass(one, ModelAttack)]
SIZE = 6
GROUP = AttackGroup((1, 2, 3, 4), 5, 99, 20)


def vectors(count: int, seed: int = 0) -> np.ndarray:
    return np.random.default_rng(seed).standard_normal((count, SIZE)).astype(np.float32)


def made(name: str, known: np.ndarray | None = None, **group) -> ModelAttack:
    """Return an attack of node 1 that knows these vectors, which nodes 11, 12 ... have sent."""
    one = BEHAVIOURS[name](1, GROUP._replace(**group), picker(1, "any"))
    if known is not None:
        one.known = Knowledge(
            {11 + place: SentModel(vector, (), True) for place, vector in enumerate(known)},
            one.group,
        )
    return one


def sent(one: ModelAttack, start: np.ndarray, model: np.ndarray, target: int = 5) -> np.ndarray:
    """Return what a node sends under this attack after it has trained `start` to `model`."""
    one([Train(start)])
    (message,) = one([Message(MODEL, 1, target, 1, 0, model)])
    assert message.payload.dtype == np.float32 and not message.payload.flags.writeable
    return message.payload


# Formulas.


START, TRAINED = vectors(2, 7)
UPDATE = TRAINED - START
OTHERS = vectors(5, 3)
MEAN, SIGMA = OTHERS.mean(axis=0), OTHERS.std(axis=0)


@pytest.mark.parametrize(
    ("name", "group", "expected"),
    [
        ("sign_flip", {}, START - UPDATE), ("sign_flip", {"whole_model": True}, -TRAINED),
        ("sign_flip", {"strength": 3.0}, START - 3 * UPDATE),
        ("scale", {}, START + 100 * UPDATE), ("not_a_number", {}, np.full(SIZE, np.nan)),
        ("inner_product", {"strength": 0.5}, START - MEAN / 2),
        ("alie", {"strength": 1.5}, START + MEAN - 1.5 * SIGMA), ("alie", {}, START + MEAN - NormalDist().inv_cdf(9 / 16) * SIGMA),
        ("alie", {"strength": 1.5, "whole_model": True}, MEAN - 1.5 * SIGMA),
    ],
)  # fmt: skip
def test_attacks_follow_their_published_formulas(name, group, expected):
    np.testing.assert_allclose(
        sent(made(name, OTHERS, **group), START, TRAINED), expected, rtol=2e-5, atol=1e-5
    )


def test_the_largest_z_leaves_enough_honest_models_farther_from_the_mean():
    """Baruch et al.: among 50 workers, 24 Byzantine ones need 2 honest ones. So 24 of the 26 honest
    models are nearer to the mean.
    """
    assert largest_z(50, 24) == pytest.approx(NormalDist().inv_cdf(24 / 26))
    assert (
        largest_z(20, 4) == pytest.approx(0.157, abs=1e-3)
        and largest_z(20, 1) == 0
        and largest_z(5, 4) < 10
    )


def bisected(fits, most: float = 100.0) -> float:
    """Return the largest gamma for which `fits` is true, by bisection."""
    least = 0.0
    for _ in range(60):
        middle = (least + most) / 2
        least, most = (middle, most) if fits(middle) else (least, middle)
    return least


@pytest.mark.parametrize("seed", range(5))
def test_min_max_and_min_sum_use_the_largest_allowed_distance(seed):
    others = vectors(6, seed).astype(np.float64)
    mean, sigma = others.mean(axis=0), others.std(axis=0)
    between = np.square(others[:, None] - others).sum(axis=2)
    bounds = {"min_max": (np.max, between.max()), "min_sum": (np.sum, between.sum(axis=1).max())}
    for name, (total, bound) in bounds.items():
        gamma = bisected(
            lambda gamma, total=total, bound=bound: (
                total(np.square(mean - gamma * sigma - others).sum(axis=1)) <= bound
            )
        )
        assert gamma > 0.5
        np.testing.assert_allclose(
            sent(made(name, others.astype(np.float32)), START, TRAINED),
            START + mean - gamma * sigma,
            atol=1e-4,
        )


def test_mimics_copy_the_most_deviating_model():
    others = vectors(5, 1) * np.float32(0.1)
    others[:, 2] += np.array([-1, 0, 1, -1, 4], np.float32)
    one = made("mimic", others)
    np.testing.assert_allclose(sent(one, START, TRAINED), START + others[4], atol=1e-6)
    # The attackers continue to copy node 15.
    one.begin_cycle()
    one.known = Knowledge(
        {11 + place: SentModel(vector, (), True) for place, vector in enumerate(others[::-1])},
        one.group,
    )
    np.testing.assert_allclose(sent(one, START, TRAINED), START + others[0], atol=1e-6)


def test_dissensus_moves_each_neighbour_away_from_the_others():
    models = vectors(4, 5)
    one = made("dissensus", whole_model=True, knowledge="omniscient", strength=1.5)
    neighbours = [
        SentModel(models[0], (6,), False),
        SentModel(models[1], (5, 6), False),
        SentModel(models[2], (5,), False),
        SentModel(models[3], (5,), False),
    ]
    attackers = {
        1: SentModel(models[0], (5,), True),
        2: SentModel(models[0], (5,), True),
        3: SentModel(models[0], (6,), True),
    }
    one.known = Knowledge(
        {5: neighbours[0], 11: neighbours[1], 12: neighbours[2], 13: neighbours[3]} | attackers,
        one.group,
    )
    pull = sum(models[1:] - models[0]) / 2
    np.testing.assert_allclose(
        sent(one, START, TRAINED, target=5), models[0] - 1.5 * pull, atol=1e-5
    )
    assert not np.allclose(
        sent(one, START, TRAINED, target=11), sent(one, START, TRAINED, target=5)
    )


def test_noise_has_the_configured_size_and_is_equal_for_all_receivers():
    start, model = np.zeros(50_000, np.float32), np.full(50_000, 0.5, np.float32)
    for name, expected in (("noise", np.hypot(0.5, 5.0)), ("random", 5.0)):
        one = made(name)
        one([Train(start)])
        messages = one([Message(MODEL, 1, target, 1, 0, model) for target in (2, 3)])
        assert messages[0].payload is messages[1].payload and np.sqrt(
            np.square(messages[0].payload).mean()
        ) == pytest.approx(expected, rel=0.02)


@pytest.mark.parametrize("name", ["alie", "mimic", "min_max", "min_sum", "dissensus"])
def test_attacks_that_need_other_models_are_honest_until_they_know_some(name):
    np.testing.assert_allclose(sent(made(name), START, TRAINED), TRAINED, atol=1e-6)


def test_control_variates_are_changed_like_updates():
    """A control variate is a mean gradient. If all gradients of a client are reversed, so is its
    control variate.
    """
    behind = vectors(1, 9)[0]
    changed = sent(made("sign_flip"), START, np.concatenate([TRAINED, behind]))
    np.testing.assert_allclose(changed, np.concatenate([START - UPDATE, -behind]), atol=1e-6)


def test_if_nodes_send_updates_the_updates_are_changed():
    np.testing.assert_allclose(sent(made("sign_flip", sends_updates=True), START, UPDATE), -UPDATE)


# Poisoned samples.


@pytest.mark.parametrize("kind", [Serial, Batched])
@pytest.mark.parametrize("poison", [FLIPPED, BACKDOOR])
def test_only_attackers_train_on_poisoned_samples(kind, poison):
    rng = np.random.default_rng(1)
    x, y = rng.standard_normal((90, 4)).astype(np.float32), rng.integers(0, 3, 90)
    shards = {node: np.arange(30 * node, 30 * node + 30) for node in range(3)}

    def data_of(samples: np.ndarray, labels: np.ndarray) -> Dataset:
        return Dataset(
            "any", samples, labels, x, y, 3, (4,), np.zeros(4, np.float32), np.ones(4, np.float32)
        )

    def trained(samples: np.ndarray, labels: np.ndarray, *how: str) -> list[np.ndarray]:
        data = data_of(samples, labels)
        learner = kind(kind.Settings(optimizer="sgd", learning_rate=0.1)).make(
            1, "common", Logistic(Logistic.Settings()), data, shards
        )
        return [
            one.model
            for one in learner.train(
                [TrainJob(node, 0, 1, learner.initial(node), None, how[node]) for node in range(3)]
            )
        ]

    honest, one_poisoned = trained(x, y, "", "", ""), trained(x, y, "", poison, "")
    wrong_x, wrong_y = x.copy(), y.copy()
    wrong_x[30:60], wrong_y[30:60] = poisoned(data_of(x, y), np.arange(30, 60), poison)
    for mine, theirs in zip(one_poisoned, trained(wrong_x, wrong_y, "", "", ""), strict=True):
        assert mine.tobytes() == theirs.tobytes()
    assert [
        mine.tobytes() == theirs.tobytes()
        for mine, theirs in zip(honest, one_poisoned, strict=True)
    ] == [True, False, True]


def test_poisoned_samples_have_reversed_labels_or_a_trigger():
    images = np.arange(2 * 3 * 14 * 14, dtype=np.float32).reshape(6, 1, 14, 14)
    of_images = dataset(
        "any", images, np.array([0, 1, 2, 2, 1, 0]), images[:3], np.array([0, 1, 2]), 3
    )
    x, y = poisoned(of_images, np.array([1, 3, 5]), FLIPPED)
    assert y.tolist() == [1, 0, 2] and (x == images[[1, 3, 5]]).all()
    x, y = poisoned(of_images, np.array([1, 3, 5]), BACKDOOR)
    assert y.tolist() == [0, 2, 0] and (x[1] == images[3]).all()
    assert (x[0, 0, 12:, 12:] == images.max()).all() and (x[0] != images[1]).sum() == 4
    assert (images.reshape(-1) == np.arange(images.size)).all(), "the data set has not changed"

    table = np.array([[1, 2, 5], [3, 4, 0]], np.float32)
    assert with_trigger(
        dataset("any", table, np.array([0, 1]), table, np.array([0, 1]), 2), table
    ).tolist() == [[1, 2, 5], [3, 4, 5]]


def test_the_success_of_a_backdoor_is_measured_on_samples_of_other_classes():
    table = np.eye(4, dtype=np.float32)
    data = dataset("any", table, np.array([0, 1, 2, 2]), table, np.array([0, 1, 2, 2]), 3)
    x, labels = backdoor_test_set(data)
    tested = np.bincount(data.test_y, minlength=3)
    assert labels.tolist() == [2, 0, 0, 0] and (x[:, 3] == 1).all()
    for found, share in (([0, 0, 0, 0], 1.0), ([0, 1, 2, 2], 0.0), ([2, 0, 2, 2], 1 / 3)):
        right = np.bincount(labels[labels == np.array(found)], minlength=3)
        assert backdoor_success(right, tested) == share


@pytest.mark.parametrize("learner", ["serial", "batched"])
def test_a_backdoor_succeeds_with_a_mean_and_fails_with_a_median(learner, tmp_path):
    run = ["run.algorithm=federated", "run.nodes=20", "run.cycles=8", "data.dataset=mnist10k", "model.name=logistic",
           f"learner.kind={learner}", "learner.optimizer=sgd", "learner.learning_rate=0.1", "faults.byzantine_fraction=0.2",
           "faults.byzantine_behaviour=backdoor"]  # fmt: skip
    success = []
    for average in ("mean", "median"):
        with h5py.File(
            execute([*run, f"rule.average={average}"], tmp_path / f"{average}.h5")
        ) as file:
            assert file["summary/honest_accuracy_mean"][()] > 0.8
            success.append(float(file["summary/backdoor_success_mean"][()]))
            assert file["cycles/backdoor_success"][-1].mean() == pytest.approx(success[-1], 0.01)
    assert success[0] > 0.8 > 0.3 > success[1]


# Rejected options.


@pytest.mark.parametrize(
    ("overrides", "field"),
    [
        (
            ["faults.byzantine_behaviour=sign_flip", "faults.byzantine_knowledge=omniscient"],
            "does not apply to behaviour = 'sign_flip'",
        ),
        (
            ["faults.byzantine_behaviour=mimic", "faults.byzantine_strength=2"],
            "only to alie, ",
        ),
        (["faults.byzantine_behaviour=silent", "faults.byzantine_whole_model=true"], "whole_model"),
        (
            ["faults.byzantine_behaviour=dissensus", "run.algorithm=heal"],
            "neighbours exchange models",
        ),
        (
            ["faults.byzantine_behaviour=scale", "run.algorithm=elevator"],
            "send models that they have trained",
        ),
        (
            ["faults.byzantine_behaviour=scale", "faults.byzantine_strength=-1"],
            "byzantine_strength",
        ),
    ],
)
def test_options_without_effect_are_rejected(overrides, field):
    with pytest.raises(UsageError, match=field):
        Config.load(None, ["faults.byzantine_fraction=0.1", "run.nodes=20", *overrides]).resolve()


# Complete runs.


def attacked(number: int) -> list[str]:
    """Return a random algorithm with an attack and other faults.

    Each attack runs alternately in lockstep and in simulated time.
    """
    rng = random.Random(number)
    turn, place = divmod(number, len(ATTACKS))
    name, simulated = ATTACKS[place], (turn + place) % 2
    algorithms = [
        one
        for one in drawn.ALGORITHM_NAMES
        if not BEHAVIOURS[name].refusal(RULES[ALGORITHMS[one].rule])
    ]
    options = BEHAVIOURS[name].options
    own = {
        "knowledge": ["colluders", "omniscient"],
        "whole_model": ["false", "true"],
        "strength": [0.0, 2.0],
    }
    return [
        *drawn.of_algorithm(number, rng.choice(algorithms)), *(drawn.simulated(rng) if simulated else []),
        f"faults.byzantine_behaviour={name}", "faults.byzantine_fraction=0.3", f"faults.byzantine_first_cycle={rng.randint(1, 3)}",
        f"faults.byzantine_last_cycle={rng.choice([0, 6])}", f"faults.byzantine_when={rng.choice([ALWAYS, ALWAYS, AS_HUB, ONCE_HUB])}",
        *(f"faults.byzantine_{option}={rng.choice(values)}" for option, values in own.items() if option in options),
    ]  # fmt: skip


RUNS = [attacked(number) for number in range(len(ATTACKS))]


@pytest.fixture(scope="module")
def alone() -> list[dict]:
    return [*map(bits, RUNS)]


def test_a_run_under_attack_is_valid(tmp_path):
    for number in range(len(ATTACKS), 2 * len(ATTACKS)):
        overrides = attacked(number)
        with h5py.File(execute(overrides, tmp_path / f"{number}.h5")) as file:
            assert file["summary"].attrs["verdict"] == "VALID", (
                overrides,
                list(file["summary"].attrs["reasons"]),
            )


@pytest.mark.mpi
@pytest.mark.parametrize(("flavour", "ranks"), [("openmpi", 3), ("mpich", 2)])
def test_attacks_give_the_same_bits_on_any_number_of_ranks(flavour, ranks, alone, tmp_path):
    assert_same_on_ranks(flavour, ranks, RUNS, alone, tmp_path)


@pytest.mark.parametrize("number", range(0, len(RUNS), 3))
def test_an_attack_continues_after_a_resumed_run(number, alone):
    assert_same(alone[number], bits(RUNS[number], stops=[2, 4, 5]), str(RUNS[number]))


TEN = [*drawn.TINY, "run.nodes=10", "run.cycles=6"]


def test_every_average_rejects_models_with_nan(tmp_path):
    attack = [
        "faults.byzantine_nodes=[3]",
        "faults.byzantine_behaviour=not_a_number",
        "faults.byzantine_first_cycle=3",
    ]
    with h5py.File(
        execute([*TEN, "run.algorithm=federated", *attack], tmp_path / "run.h5")
    ) as file:
        assert np.isfinite(file["cycles/loss"][:]).all() and file["cycles/models_refused"][:].sum(
            axis=1
        ).tolist() == [0, 0, 1, 1, 1, 1]


@np.errstate(all="ignore")
@pytest.mark.parametrize("algorithm", ["epidemic", "gossip"])
def test_a_run_destroyed_by_an_attack_is_valid_with_a_note(algorithm, tmp_path):
    """The steps are far too long, so that the damage grows in honest nodes until all numbers are
    infinite.
    """
    attack = [
        "faults.byzantine_nodes=[3]",
        "faults.byzantine_behaviour=scale",
        "faults.byzantine_strength=1e9",
    ]
    wild = [
        "run.cycles=16",
        "learner.optimizer=sgd",
        "learner.learning_rate=1000",
        "learner.weight_decay=0.5",
    ]
    with h5py.File(
        execute([*TEN, f"run.algorithm={algorithm}", *attack, *wild], tmp_path / "run.h5")
    ) as file:
        assert (
            np.isfinite(file["cycles/loss"][0]).all()
            and not np.isfinite(file["cycles/loss"][-1]).any()
        )
        assert file["summary"].attrs["verdict"] == "VALID"
        note, on_result = file["summary"].attrs["notes"]
        assert on_result.startswith("the run ends no better than")
        assert (
            "loss values of live nodes are not finite" in note
            and "after a Byzantine attack had begun" in note
        )


def test_an_attack_does_not_change_the_attackers_own_model():
    """All messages are lost, so that each node has the same model as without the attack."""
    run = [*TEN, "run.algorithm=epidemic", "faults.loss_fraction=1.0"]
    plain, attacked = (
        simulate(*run, *more)
        for more in ([], ["faults.byzantine_nodes=[3]", "faults.byzantine_behaviour=scale"])
    )
    assert plain.host.population.digests() == attacked.host.population.digests()


@pytest.mark.parametrize("when", [ALWAYS, AS_HUB, ONCE_HUB])
def test_nodes_that_attack_only_as_hubs_are_honest_clients(when):
    run = [
        *TEN,
        "run.algorithm=federated",
        "faults.byzantine_nodes=[3]",
        "faults.byzantine_behaviour=not_a_number",
    ]
    refused = simulate(*run, f"faults.byzantine_when={when}").column("models_refused")
    assert refused.any() == (when == ALWAYS)


def test_attackers_know_the_models_of_the_previous_cycle(tmp_path):
    """The three Byzantine clients of nine learn models of the previous cycle. This traffic is
    counted separately.
    """
    run = [
        *TEN,
        "run.algorithm=federated",
        "faults.byzantine_nodes=[3, 4, 5]",
        "faults.byzantine_behaviour=alie",
    ]
    model_bytes = 4 * simulate(*run).learner.size
    for knowledge, known in (("colluders", 3), ("omniscient", 9)):
        with h5py.File(
            execute([*run, f"faults.byzantine_knowledge={knowledge}"], tmp_path / f"{knowledge}.h5")
        ) as file:
            assert file["ranks/adversary_bytes"][:].sum() == 5 * known * model_bytes
