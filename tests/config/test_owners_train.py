"""Where nodes have their own samples, hubs and servers train on theirs."""

import h5py
import numpy as np
import pytest
from support.runs.simulate import simulate, until

from healmpi.config.configuration import Config
from healmpi.config.resolution import steps
from healmpi.settings import UsageError


@pytest.fixture
def owners(tmp_path):
    """The options of a run on four tables. Only the first owner has the class 0."""
    rng = np.random.default_rng(0)
    folder = tmp_path / "owners"
    folder.mkdir()
    for owner in range(4):
        labels = rng.choice([owner, 4], 200)
        samples = 4 * np.eye(5)[labels] + rng.normal(size=(200, 5))
        rows = [",".join([*map(str, x), f"d{y}"]) for x, y in zip(samples, labels, strict=True)]
        (folder / f"site-{owner}.csv").write_text("\n".join(["a,b,c,d,e,label", *rows]))
    learner = "learner.optimizer=sgd", "learner.learning_rate=0.1", "model.name=logistic"
    return [f"data.folder={folder}", "data.partition=natural", "run.cycles=20", *learner]


@pytest.mark.parametrize(
    "options",
    [
        ["run.algorithm=heal"],
        ["run.algorithm=federated"],
        ["run.algorithm=gaia"],
        ["run.algorithm=fedasync", "rule.mixing=0.2"],
        [
            "run.algorithm=fedasync",
            "rule.mixing=0.2",
            "clock.kind=simulated",
            "network.profile=lan",
        ],
        ["run.algorithm=fedbuff", "rule.buffer_size=4"],
    ],
    ids=" ".join,
)
def test_every_owner_trains_by_default(options, owners):
    run = simulate(*owners, *options)
    assert run.column("trained").sum(axis=0).min() == 20
    assert (run.rows[-1].class_hits / (4 * run.learner.tested)).min() > 0.6
    assert run.complaints == []

    without = simulate(*owners, *options, "rule.hubs_train=false")
    assert (without.rows[-1].class_hits / (4 * run.learner.tested)).min() < 0.3


def test_with_a_partition_of_healmpi_hubs_do_not_train(owners):
    config = Config.load(None, [*owners, "data.partition=iid"]).resolve()
    assert not config.chosen.rule_settings.hubs_train


def test_a_class_derived_from_heal_trains_on_all_owners_too(owners):
    own = [*owners, "rule.factory=support.extensions.derived:SameCentral"]
    assert Config.load(None, own).resolve().chosen.rule_settings.hubs_train
    chosen = Config.load(None, [*own, "rule.options.hubs_train=false"]).resolve().chosen
    assert not chosen.rule_settings.hubs_train


def test_a_rule_whose_hubs_cannot_train_is_refused(owners):
    scaffold = [*owners, "rule.control_variates=true", "rule.participation=0.5"]
    with pytest.raises(UsageError, match="set it so if the samples of hubs may stay unused"):
        Config.load(None, scaffold).resolve()
    assert not Config.load(None, [*scaffold, "rule.hubs_train=false"]).resolve().rule.hubs_train


def test_a_run_that_began_with_idle_hubs_resumes_with_them(owners, tmp_path, monkeypatch):
    options = [*owners, "run.algorithm=federated"]
    with monkeypatch.context() as earlier_version:
        earlier_version.setattr(steps, "_must_train_hubs", lambda *arguments: False)
        until(options, tmp_path / "run.h5", 3)
    with h5py.File(until(options, tmp_path / "run.h5", None)) as file:
        assert file["cycles/trained"][:].sum(axis=0).tolist() == [0, 20, 20, 20]
