"""FedAvg, FedAdam and FedYogi give the global models of Flower 1.42.0 (github.com/adap/flower).

Flower gets the models that the nodes of a run have trained, round by round.
"""

from __future__ import annotations

import importlib
import importlib.util
import logging
import sys
from pathlib import Path
from types import ModuleType, SimpleNamespace

import numpy as np
import pytest
from support.runs.simulate import simulate

NODES, ROUNDS = 6, 8
RUN = (
    "run.algorithm=fedavg", f"run.nodes={NODES}", "data.dataset=synthetic", "data.samples=600",
    "data.features=20", "data.partition=dirichlet", "model.name=logistic", "learner.optimizer=sgd",
    "learner.learning_rate=0.1", "results.audit=on",
)  # fmt: skip

# The options that docs/algorithms.md gives for Flower's defaults.
FEDYOGI = ("rule.outer=yogi", "rule.outer_initial=zero")
FEDADAM = (
    "rule.outer=adam", "rule.outer_initial=zero", "rule.outer_correction=flower",
    "rule.outer_rate=0.1", "rule.outer_tau=1e-9",
)  # fmt: skip

OTHER = {"eta": 0.02, "beta_1": 0.5, "beta_2": 0.8, "tau": 0.01}
AS_OTHER = (
    "rule.outer_rate=0.02", "rule.outer_momentum=0.5", "rule.outer_decay=0.8", "rule.outer_tau=0.01",
)  # fmt: skip


@pytest.fixture(scope="module")
def flower():
    """Import only Flower's strategies and their data types, which need nothing but numpy.

    The `__init__` files of its packages would import its servers and its telemetry.
    """
    spec = importlib.util.find_spec("flwr")
    if spec is None or spec.origin is None:
        pytest.skip("flwr is not installed: bash jobs/setup.sh test installs it")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FLWR_TELEMETRY_ENABLED", "0")
        try:
            for name in ("", "common", "compat", "compat.common", "server", "server.strategy"):
                package = ModuleType(f"flwr.{name}".rstrip("."))
                package.__path__ = [str(Path(spec.origin).parent.joinpath(*name.split(".")))]
                sys.modules[package.__name__] = package
            sys.modules["flwr.supercore"] = SimpleNamespace(log=logging.getLogger("flwr").log)
            found = {}
            for name in ("typing", "parameter"):
                found |= public(f"flwr.compat.common.{name}")
            vars(sys.modules["flwr.common"]).update(found)
            for name in ("fedavg", "fedadam", "fedyogi"):
                found |= public(f"flwr.server.strategy.{name}")
            yield SimpleNamespace(**found)
        finally:
            for name in [name for name in sys.modules if name.partition(".")[0] == "flwr"]:
                del sys.modules[name]


def public(module: str) -> dict:
    names = vars(importlib.import_module(module))
    return {name: value for name, value in names.items() if not name.startswith("_")}


def rounds(*options: str):
    """Yield for each round the old global model, the trained models with the sizes of their shards,
    and the new global model.
    """
    before = None
    for cycles in range(1, ROUNDS + 1):
        run = simulate(*RUN, *options, f"run.cycles={cycles}")
        assert run.complaints == [] and run.host.end_of_cycle.audited
        sizes = [run.learner.samples_of(node) for node in range(NODES)]
        assert len(set(sizes)) > 1
        trained = [run.nodes[node].rule.record.sent for node in range(NODES)]
        after, *others = run.host.population.models()
        assert all(np.array_equal(after, one) for one in others)
        before = run.learner.initial(0) if before is None else before
        assert np.abs(after - before).max() > 1e-3
        yield before, list(zip(trained, sizes, strict=True)), after
        before = after


def largest_difference(flower, name: str, constants: dict, found) -> float:
    """Return how far Flower's global models are from those of `rounds`."""
    pack, done = flower.ndarrays_to_parameters, flower.Status(flower.Code.OK, "")
    strategy, differences = None, []
    for number, (before, trained, after) in enumerate(found, 1):
        strategy = strategy or getattr(flower, name)(initial_parameters=pack([before]), **constants)
        # The model from which the nodes have trained. Flower keeps its own moments.
        strategy.current_weights = [before]
        results = [(None, flower.FitRes(done, pack([one]), size, {})) for one, size in trained]
        (theirs,) = flower.parameters_to_ndarrays(strategy.aggregate_fit(number, results, [])[0])
        differences.append(np.abs(theirs - after).max())
    return np.max(differences)


@pytest.mark.parametrize(
    ("name", "constants", "options"),
    [
        ("FedAvg", {}, ()),
        ("FedYogi", {}, FEDYOGI),
        ("FedYogi", OTHER, (*FEDYOGI, *AS_OTHER)),
        ("FedAdam", {}, FEDADAM),
        ("FedAdam", {"tau": 1e-3}, (*FEDADAM, "rule.outer_tau=1e-3")),
        ("FedAdam", OTHER, (*FEDADAM, *AS_OTHER)),
    ],
)
def test_global_models_agree(flower, name, constants, options):
    assert largest_difference(flower, name, constants, rounds(*options)) < 1e-6


@pytest.mark.parametrize(
    ("name", "options"),
    [
        ("FedAvg", ("rule.weighting=models",)),
        ("FedYogi", (*FEDYOGI, "rule.outer=adam")),
        ("FedYogi", (*FEDYOGI, "rule.outer_initial=tau_squared")),
        ("FedAdam", (*FEDADAM, "rule.outer_correction=adam")),
    ],
)
def test_the_comparison_notices_another_option(flower, name, options):
    assert largest_difference(flower, name, {}, rounds(*options)) > 1e-5
