"""The noise in the messages that leave a node, and the clipping of a node's update."""

import itertools

import numpy as np
import pytest
from support.results.compare import assert_same, bits_on_ranks
from support.runs.simulate import bits, check_valid, simulate, simulate_config

from healmpi.algorithms.heal_fast.notes import SLICE
from healmpi.config.configuration import Config
from healmpi.learning.learners.learner import TrainJob, run_to_end
from healmpi.learning.privacy.options import PrivacySettings
from healmpi.learning.privacy.updates import private_update
from healmpi.messages import MODEL, Message
from healmpi.node import Node
from healmpi.runs.preparation import without_clock
from healmpi.settings import UsageError

pytest.importorskip("opacus")

# Each of the 8 nodes has 200 samples, and a model has 4,004 values.
SMALL = (
    *("data.dataset=synthetic", "data.features=1000", "data.classes=4", "data.test_fraction=0.2"),
    *("model.name=logistic", "model.initial=common", "run.nodes=8", "run.cycles=1"),
    *("learner.optimizer=sgd", "learner.batch_size=20", "learner.local_steps=4"),
)
STILL = "learner.learning_rate=1e-9"
NODE = "privacy.unit=node", "privacy.noise=3", "privacy.clip_norm=0.1"
SAMPLE = "privacy.unit=sample", "privacy.noise=50", "privacy.clip_norm=0.2"
UNITS = {
    "node": ((*NODE, STILL), 3 * 0.1),
    # Abadi et al. 2016, algorithm 1: rate * noise * clip_norm / batch size, in each of 4 steps.
    "sample": ((*SAMPLE, "learner.learning_rate=0.5"), 0.5 * 50 * 0.2 / 20 * 4**0.5),
}


def sent(monkeypatch, *overrides: str) -> dict[tuple[int, int], np.ndarray]:
    """What the nodes first send of their own models, by source and target."""
    found, handle = {}, Node.handle

    def watched(node, event):
        actions = handle(node, event)
        for one in actions:
            if isinstance(one, Message) and one.kind in (MODEL, SLICE) and one.payload is not None:
                found.setdefault((one.source, one.target), one.payload.astype(np.float64))
        return actions

    with monkeypatch.context() as patch:
        patch.setattr(Node, "handle", watched)
        simulate_config(Config.load(None, (*SMALL, *overrides)).resolve(1), direct=False)
    return found


@pytest.mark.parametrize("unit", UNITS)
@pytest.mark.parametrize(
    "how",
    [
        ("run.algorithm=heal", "run.warmup_cycles=5", "elevator.hub_count=2"),
        ("run.algorithm=heal-fast",),
        ("run.algorithm=federated",),
        ("run.algorithm=federated", "clock.kind=virtual"),
        ("run.algorithm=ring",),
    ],
    ids=" ".join,
)
def test_what_leaves_a_node_has_the_promised_noise(monkeypatch, how, unit):
    private, deviation = UNITS[unit]
    starts, noisy = sent(monkeypatch, *how, STILL), sent(monkeypatch, *how, *private)
    assert noisy.keys() == starts.keys()
    share = 1 / 8 if "run.algorithm=heal-fast" in how else 1  # a factor of change and noise alike
    by_node: dict[int, list[np.ndarray]] = {}
    for link, payload in noisy.items():
        by_node.setdefault(link[0], []).append((payload - starts[link]) / share)
    assert len(by_node) >= 5
    for noise in map(np.concatenate, by_node.values()):
        assert len(noise) >= 2000
        assert noise.std() == pytest.approx(deviation, rel=0.06)
        assert abs(noise.mean()) < 0.1 * deviation
        assert np.mean(abs(noise) < deviation) == pytest.approx(0.683, abs=0.04)


def test_the_update_in_a_message_is_the_true_one_at_the_clipping_norm(monkeypatch):
    server, rate = "run.algorithm=federated", "learner.learning_rate=0.5"
    starts, plain = sent(monkeypatch, server, STILL), sent(monkeypatch, server, rate)
    assert len(plain) == 7
    for norm, is_clipped in ((0.05, True), (100.0, False)):
        private = "privacy.unit=node", "privacy.noise=1e-9", f"privacy.clip_norm={norm}"
        for link, payload in sent(monkeypatch, server, rate, *private).items():
            update = plain[link] - starts[link]
            length = np.linalg.norm(update)
            assert (length > norm) == is_clipped
            wanted = update * min(1, norm / length)
            np.testing.assert_allclose(payload - starts[link], wanted, atol=1e-6)


def learner_of(*overrides: str):
    return without_clock(Config.load(None, (*SMALL, *overrides)).resolve(1)).learner


@pytest.mark.parametrize(
    ("unit", "kind"),
    [("node", "serial"), ("node", "batched"), ("node", "vmap"), ("sample", "auto")],
)
def test_nodes_cycles_and_incarnations_have_independent_noise(unit, kind):
    private, deviation = UNITS[unit]
    learner = learner_of(*private, f"learner.kind={kind}")
    start = learner.initial(0)
    jobs = [TrainJob(*place, start) for place in ((0, 0, 1), (1, 0, 1), (0, 1, 1), (0, 0, 2))]
    models = [learner.train([job])[0].model for job in jobs]
    for job, model in zip(jobs, models, strict=True):
        assert not model.flags.writeable
        assert (model - start).std() == pytest.approx(deviation, rel=0.06)
        assert np.array_equal(run_to_end(learner.in_steps([job]))[0].model, model)
    for one, other in itertools.combinations(models, 2):
        assert abs(np.corrcoef(one - start, other - start)[0, 1]) < 0.07


def test_another_training_in_the_same_cycle_has_other_noise():
    learner = learner_of(*NODE, "learner.learning_rate=0.001", "learner.momentum=0.9")
    start = learner.initial(0)
    # The second training differs from the first only in its momentum.
    starts = start, start, start + np.float32(0.01)
    noises = [learner.train([TrainJob(0, 0, 1, one)])[0].model - one for one in starts]
    for one, other in itertools.combinations(noises, 2):
        assert abs(np.corrcoef(one, other)[0, 1]) < 0.07


def test_a_job_on_another_rank_gets_the_same_noise():
    here, there = (learner_of(*NODE, STILL, "learner.kind=serial") for _ in range(2))
    job = TrainJob(3, 0, 1, here.initial(3))
    result = here.unpack_result(there.train_packed(here.pack_job(job)))
    assert (result.model - job.model).std() == pytest.approx(0.3, rel=0.06)
    assert np.array_equal(result.model, here.train([job])[0].model)


@pytest.mark.parametrize("value", [np.nan, np.inf, -np.inf])
def test_an_update_that_is_not_finite_counts_as_zero(value):
    start = np.arange(5, dtype=np.float32)
    broken = start + np.float32([1, 2, value, 4, 5])
    found = private_update(start, broken, 2.0, 1.5, np.random.default_rng(1))
    np.testing.assert_allclose(found, start + np.random.default_rng(1).normal(0, 3, 5), rtol=1e-6)


NETWORK = """
import torch
from torch import nn

class Network(nn.Module):
    def __init__(self, input_shape, classes):
        super().__init__()
        self.body, self.norm = nn.Linear(1000, 4), nn.BatchNorm1d(4)
        self.head, self.spare = nn.Linear(4, classes), nn.Linear(4, 4)
        self.register_buffer("gain", torch.full((4,), 2.0))

    def forward(self, x):
        return self.head(self.norm(self.body(x)) * self.gain)
"""


def test_statistics_must_stay_at_home_and_only_shared_trained_values_get_noise(tmp_path):
    (tmp_path / "normed.py").write_text(NETWORK)
    own = "model.name=custom", f"model.factory={tmp_path / 'normed.py'}:Network"
    with pytest.raises(UsageError, match=r"norm\.running_mean.*'norm\.\*'.* model\.local"):
        learner_of(*NODE, *own)
    config = Config.load(None, (*SMALL, *own, "learner.learning_rate=0.5")).resolve(1)
    chosen, data = config.chosen, config.chosen.data.load(0)
    what = 0, "common", chosen.model, data, {0: np.arange(200)}
    privacy = PrivacySettings(unit="node", noise=1e-4, clip_norm=0.01)
    plain, private = (
        chosen.learner.make(*what),
        chosen.learner.make(*what, privacy=privacy, local=["norm.*"]),
    )
    job = TrainJob(0, 0, 1, plain.initial(0))
    true, found = (one.train([job])[0].model for one in (plain, private))
    shared = []
    for name, (first, last, _) in plain.places.items():
        if name.startswith(("body", "head")):
            shared += range(first, last)
        else:
            wanted = true if name.startswith("norm") else job.model
            assert np.array_equal(found[first:last], wanted[first:last]), name
    assert np.linalg.norm((found - job.model)[shared]) == pytest.approx(0.01, rel=0.001)


RUN = (*SMALL, *NODE, "run.algorithm=heal+", "run.cycles=4", "learner.kind=serial")


def test_a_private_run_is_valid_and_resumes_with_the_same_bits():
    check_valid(simulate(*RUN))
    assert_same(bits(RUN), bits(RUN, stops=[2]), "resumed")


@pytest.mark.mpi
def test_the_bits_do_not_depend_on_the_number_of_ranks(tmp_path):
    jobs = [[*RUN, "clock.kind=virtual"], [*RUN, "learner.kind=batched"]]
    for job, found in zip(jobs, bits_on_ranks("openmpi", 2, jobs, tmp_path), strict=True):
        assert_same(bits(job), found, job[-1])
