"""Robust averages give the same results as ByzFL 0.0.11 (github.com/LPD-EPFL/byzfl).

Where the two differ by definition, nothing is compared:

- ByzFL's Krum adds up m - f - 1 distances. Blanchard et al. and healmpi add up one less, so that
  ByzFL's f is one more here.
- ByzFL's centred clipping rejects every start but zero.
- ByzFL averages models with NaN or infinity.
"""

from __future__ import annotations

import importlib
import importlib.util
import sys
import warnings
from types import ModuleType

import numpy as np
import pytest
import torch
from hypothesis import assume, given
from hypothesis import strategies as st

from healmpi.algorithms.averages.robust_base import RobustSettings
from healmpi.config.catalogue import AVERAGES


@pytest.fixture(scope="module")
def byzfl():
    """Import only ByzFL's aggregators, with a stub for scipy.

    The whole package needs torchvision and seaborn for its benchmark, and scipy for numpy arrays.
    """
    spec = importlib.util.find_spec("byzfl")
    if spec is None or spec.submodule_search_locations is None:
        pytest.skip("byzfl is not installed: bash jobs/setup.sh test installs it")
    package, spatial = ModuleType("byzfl"), ModuleType("scipy.spatial")
    package.__path__ = list(spec.submodule_search_locations)
    spatial.distance = None
    before = dict(sys.modules)
    sys.modules.update({"byzfl": package, "scipy": ModuleType("scipy"), "scipy.spatial": spatial})
    try:
        with warnings.catch_warnings():
            # The first import compiles docstrings with invalid escape sequences.
            warnings.simplefilter("ignore")
            yield importlib.import_module("byzfl.aggregators")
    finally:
        for name in [name for name in sys.modules if name.partition(".")[0] in ("byzfl", "scipy")]:
            del sys.modules[name]
        sys.modules.update(
            {name: module for name, module in before.items() if name.partition(".")[0] == "scipy"}
        )


def theirs(rule, models: np.ndarray) -> np.ndarray:
    return rule(torch.from_numpy(models.copy())).numpy()


def ours(name: str, models: np.ndarray, bad: int, before: str = "nothing") -> np.ndarray:
    return AVERAGES[name](RobustSettings(float(bad), before))(list(models))


def ours_around_the_first(name: str, models: np.ndarray, bad: int, **more: float) -> np.ndarray:
    return AVERAGES[name](AVERAGES[name].Settings(float(bad), **more))(list(models), own=models[0])


@st.composite
def some_models(draw, least: int = 2):
    """Return float32 [m, size] and f < m / 2, the number of these models that are far from the
    others.
    """
    count, size = draw(st.integers(least, 11)), draw(st.integers(2, 40))
    bad = draw(st.integers(0, (count - 1) // 2))
    stream = np.random.default_rng(draw(st.integers(0, 2**32 - 1)))
    models = stream.standard_normal((count, size)).astype(np.float32)
    models[stream.permutation(count)[:bad]] *= draw(st.sampled_from([1, -3, 50]))
    return models, bad


NEAR = {"rtol": 1e-4, "atol": 1e-4}


@given(some_models())
def test_averages_agree(byzfl, drawn):
    models, bad = drawn
    assert np.allclose(ours("median", models, bad), theirs(byzfl.Median(), models), **NEAR)
    assert np.allclose(ours("trimmed_mean", models, bad), theirs(byzfl.TrMean(bad), models), **NEAR)
    assert np.allclose(ours("mda", models, bad), theirs(byzfl.MDA(bad), models), **NEAR)
    assert np.allclose(
        ours_around_the_first("nna", models, bad), theirs(byzfl.MoNNA(bad, 0), models), **NEAR
    )


@given(some_models())
def test_averages_after_nearest_neighbour_mixing_agree(byzfl, drawn):
    models, bad = drawn
    mixed = byzfl.NNM(bad)(torch.from_numpy(models)).numpy()
    assert np.allclose(ours("median", models, bad, "nnm"), theirs(byzfl.Median(), mixed), **NEAR)
    assert np.allclose(
        ours("trimmed_mean", models, bad, "nnm"), theirs(byzfl.TrMean(bad), mixed), **NEAR
    )


@given(some_models(least=5))
def test_krum_agrees_if_it_counts_as_many_neighbours(byzfl, drawn):
    models, bad = drawn
    assume(2 * bad + 2 < len(models))
    assert np.array_equal(ours("krum", models, bad), theirs(byzfl.Krum(bad + 1), models))


@given(some_models(least=5), st.integers(1, 4))
def test_multi_krum_agrees_if_byzantine_models_are_far_from_all_others(byzfl, drawn, bad):
    models = drawn[0] / np.float32(100)
    assume(2 * bad + 2 < len(models))
    models[-bad:] = np.float32(1000) * np.arange(1, bad + 1, dtype=np.float32)[:, None]
    assert np.allclose(
        ours("multi_krum", models, bad), theirs(byzfl.MultiKrum(bad), models), **NEAR
    )


@given(some_models(least=3))
def test_the_geometric_median_agrees_after_as_many_steps(byzfl, drawn):
    models, bad = drawn
    assert np.allclose(
        ours("geometric_median", models, bad),
        theirs(byzfl.GeometricMedian(nu=1e-6, T=100), models),
        atol=1e-2,
    )


@given(some_models(), st.floats(0.1, 20))
def test_clipping_agrees_around_zero(byzfl, drawn, radius):
    models = drawn[0]
    models[0] = 0
    found = ours_around_the_first("clipped_gossip", models, 1, clip_radius=radius)
    assert np.allclose(found, theirs(byzfl.CenteredClipping(tau=radius), models), **NEAR)
