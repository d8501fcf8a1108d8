"""The outer step of heal-fast is that of DiLoCo or FedAvgM, spread over the parts of a pass."""

import random

import numpy as np
import pytest

from healmpi.algorithms.heal_fast.momentum import coast_after, move_of
from healmpi.algorithms.heal_fast.rule import FastSettings
from healmpi.algorithms.outer_optimizers import outer_of

CLIENTS = 8


@pytest.mark.parametrize("outer", ["momentum", "nesterov"])
def test_whole_passes_make_the_steps_of_the_outer_optimizer(outer):
    settings = FastSettings(outer=outer, outer_rate=0.7, outer_momentum=0.9)
    optimizer = outer_of(settings)
    optimizer.take(np.zeros(5, np.float32))
    model = np.zeros(5, np.float32)
    coast = np.zeros(5, np.float32)
    for change in np.random.default_rng(1).standard_normal((10, 5), np.float32):
        optimizer.take(optimizer.step(optimizer.model + change))
        move = move_of(settings, change, coast, 1.0)
        coast = coast_after(settings, move, coast, 1.0)
        model += move
        np.testing.assert_allclose(model, optimizer.model, atol=1e-4)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("mu", [0.0, 0.6, 0.9])
@pytest.mark.parametrize("outer", ["momentum", "nesterov"])
def test_however_passes_are_cut_a_change_finally_moves_the_model_equally_far(outer, mu, seed):
    """By eta / (1 - mu) times its share. Each of the first 20 versions has a change of its own."""
    settings = FastSettings(outer=outer, outer_rate=0.7, outer_momentum=mu)
    rng = random.Random(seed)
    model = np.zeros(20, np.float32)
    coast = np.zeros(20, np.float32)
    for version in range(400):
        passes = rng.randint(1, CLIENTS) / CLIENTS
        total = np.float32(1 / CLIENTS) * (np.arange(20) == version)
        move = move_of(settings, total, coast, passes)
        coast = coast_after(settings, move, coast, passes)
        model += move
    np.testing.assert_allclose(model, 0.7 / (1 - mu) / CLIENTS, rtol=1e-4)
