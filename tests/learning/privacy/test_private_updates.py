"""Clipping and noise of a node's update (McMahan et al. 2018), and the epsilon that they spend."""

import numpy as np
import pytest

from healmpi.learning.privacy import accounting
from healmpi.learning.privacy.accounting import Spending
from healmpi.learning.privacy.options import PrivacySettings
from healmpi.learning.privacy.updates import PrivateUpdates, private_update
from healmpi.settings import UsageError

SETTINGS = PrivacySettings(unit="node", noise=1.0, clip_norm=2.5)
PLACES = {"weight": (0, 2, (2,)), "head.bias": (2, 3, (1,)), "constant": (3, 4, (1,))}


@pytest.mark.parametrize(
    ("update", "clipped"),
    [([3, -4], [1.5, -2]), ([1, 2], [1, 2]), ([3e30, 4e30], [1.5, 2]), ([np.nan, 1], [0, 0])],
)
def test_an_update_is_clipped_and_gets_noise_in_units_of_the_clipping_norm(update, clipped):
    start = np.float32([10, 20])
    result = private_update(start, start + np.float32(update), 2.5, 0.2, np.random.default_rng(1))
    noise = 0.5 * np.random.default_rng(1).standard_normal(2)
    assert result == pytest.approx(np.add([10, 20], clipped) + noise)
    assert result.dtype == np.float32 and not result.flags.writeable


def test_local_values_stay_as_trained_and_constants_as_they_began():
    updates = PrivateUpdates(SETTINGS, 0.0, 1, PLACES, trained=3, local=["head.bias"])
    result = updates.of(np.float32([1, 1, 1, 1]), np.float32([4, 5, 90, 70]), 0, 0, 1)
    assert result.tolist() == [2.5, 3, 90, 1]
    assert not result.flags.writeable


def test_only_the_same_training_with_the_same_seed_gets_the_same_noise():
    def noise(seed=1, start=0, trained=0, node=0, incarnation=0, cycle=0):
        updates = PrivateUpdates(SETTINGS, 1.0, seed, PLACES, trained=3, local=[])
        models = np.float32([[0, 0, 0, start], [0, 0, 0, trained]])
        return updates.of(*models, node, incarnation, cycle)[0]

    assert noise() == noise()
    assert noise(seed=None) != noise(seed=None)
    for name in ("seed", "start", "trained", "node", "incarnation", "cycle"):
        assert noise(**{name: 2}) != noise(), name


def test_statistics_that_would_be_sent_are_refused_with_the_layers_to_keep():
    updates = PrivateUpdates(SETTINGS, 1.0, 1, PLACES, trained=3, local=["head.bias"])
    updates.refuse_shared(["head.bias"])
    with pytest.raises(UsageError, match=r"privacy\.unit .* changes a\.norm\.mean,") as refusal:
        updates.refuse_shared(["head.bias", "a.norm.mean", "a.norm.var", "count"])
    assert "keep them on their node: add ['a.norm.*', 'count'] to model.local" in str(refusal.value)


@pytest.mark.parametrize(
    ("options", "name", "reason"),
    [
        ({"noise": 1.0}, "noise", "it needs privacy.unit = 'sample' or 'node'"),
        ({"unit": "node"}, "unit", "it needs privacy.epsilon or privacy.noise"),
        ({"unit": "node", "noise": 1.0, "epsilon": 1.0}, "noise", "follows from privacy.epsilon"),
        ({"unit": "node", "noise": 1.0, "trainings": 3}, "trainings", "instead of privacy.noise"),
    ],
)
def test_options_that_contradict_each_other_are_refused(options, name, reason):
    with pytest.raises(UsageError, match=f"^privacy.{name} = .*{reason}$"):
        PrivacySettings(**options).check()


@pytest.mark.parametrize(
    ("randomness", "seeded"),
    [("auto", [True, False]), ("seed", [True, True]), ("system", [False, False])],
)
def test_noise_on_local_data_is_secret_by_default(randomness, seeded):
    settings = PrivacySettings(unit="node", noise=1.0, randomness=randomness)
    assert [settings.is_seeded(has_local_data) for has_local_data in (False, True)] == seeded


def gaussian_epsilon(noise, steps, delta):
    """The Rényi divergence of Gaussian noise is order / (2 noise²). The best order gives epsilon."""
    order = np.linspace(1.1, 60, 5000)
    divergence = steps * order / (2 * noise**2)
    return min(divergence + np.log1p(-1 / order) - np.log(delta * order) / (order - 1))


def test_the_divergences_of_all_uses_add_up():
    history = [Spending(2.0, 1.0, 6), Spending(1.0, 1.0, 1)]
    expected = gaussian_epsilon(2.0, 6 + 4, 1e-6)
    assert accounting.epsilon_of(history, 1e-6) == pytest.approx(expected, rel=1e-3)
    assert accounting.epsilon_of([Spending(2.0, 1.0, 0)], 1e-6) == 0


def test_planned_noise_spends_the_epsilon_in_the_longest_plan():
    settings = PrivacySettings(unit="node", epsilon=4.0, delta=1e-6)
    noise = accounting.noise_for_all(settings, [(1.0, 5), (1.0, 20), (0.5, 20)])
    assert 3.99 < gaussian_epsilon(noise, 20, 1e-6) <= 4
    assert accounting.noise_for_all(SETTINGS, [(1.0, 1), (0.5, 20)]) == 1.0


def test_a_sample_is_in_one_of_the_batches_of_an_epoch():
    rates = [accounting.sampling_rate(samples, 10) for samples in (3, 40, 41)]
    assert rates == [1, 1 / 4, 1 / 5]
