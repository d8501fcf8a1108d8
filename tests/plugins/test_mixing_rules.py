"""A rule that derives from MixingRule works in whole runs, and its mistakes are explained."""

import re

import numpy as np
import pytest
from support.launch import ROOT, SUPPORT
from support.results.compare import assert_same, bits_on_ranks
from support.runs import drawn
from support.runs.simulate import bits, check_valid, execute, simulate

from healmpi.config.configuration import Config
from healmpi.config.protocol.configuration import ProtocolConfig
from healmpi.engine.guard import RunFailed
from healmpi.finished_runs.replay_run import replay
from healmpi.messages import named
from healmpi.settings import UsageError

BASE = [
    *drawn.TINY,
    "data.samples=240",
    "learner.optimizer=sgd",
    "learner.learning_rate=0.1",
    "learner.batch_size=8",
    "run.nodes=8",
    "run.cycles=8",
    "topology.name=ring",
    "results.audit=on",
]
FAULTS = [
    "faults.loss_fraction=0.1",
    'faults.plan=[{cycle=2, nodes=[7], point="after_send", restart_after=2}, {cycle=3, nodes=[0]}, '
    '{kind="churn", cycle=4, fraction=0.25}]',
]
# Cycles are shorter than some rounds, so trainings and messages are under way when they end.
BUSY = [
    "clock.kind=virtual",
    "clock.phases=random",
    "clock.period_s=2",
    "network.profile=phones",
    "network.model_mb=0.3",
    "compute.profile=stragglers",
]
IMPATIENT = ["compute.sample_ms=10", "clock.patience=0.5"]
RACE = [*BUSY, "clock.phases=common", "clock.period_s=0", "run.seconds=2"]
REAL_TIME = ["clock.kind=realtime", "clock.period_s=0.2"]
NORMED = ["model.name=custom", "model.factory=normed:normed"]

QGM, CHOCO, DFEDSAM = (
    f"rule.factory={ROOT}/docs/examples/{name}"
    for name in ("qgm.py:QGM", "choco.py:Choco", "dfedsam.py:DFedSAM")
)


def rule(name: str) -> str:
    return f"rule.factory={SUPPORT}/extensions/mixers.py:{name}"


def models(run) -> np.ndarray:
    return np.array([node.model for node in run.nodes.values()])


@pytest.fixture
def with_batch_norm(tmp_path, monkeypatch) -> None:
    """Write the network of NORMED. Its last 4 values are variances, and the 4 before are means."""
    (tmp_path / "normed.py").write_text(
        "from torch import nn\n"
        "def normed(shape, classes):\n"
        "    layers = nn.Linear(shape[0], 4), nn.BatchNorm1d(4, momentum=None), nn.Linear(4, classes)\n"
        "    return nn.Sequential(*layers)\n"
    )
    monkeypatch.chdir(tmp_path)


# The same bits.

RUNS = {
    "lockstep": [*BASE, rule("Everything"), *FAULTS, "learner.schedule=cosine"],
    "simulated": [*BASE, rule("Everything"), *FAULTS, *BUSY, *IMPATIENT, "rule.codec=int8"],
    "new ids": [*BASE, rule("Everything"), *FAULTS, "topology.name=newscast"],
    "qgm": [*BASE, QGM, *FAULTS, *BUSY],
    "choco": [*BASE, CHOCO, *FAULTS, *BUSY, "rule.codec=bf16"],
    "dfedsam": [*BASE, DFEDSAM, *FAULTS, *BUSY],
    "race with notices": [*BASE, QGM, *FAULTS, *RACE, "topology.name=one-peer"],
    "race without waits": [*BASE, QGM, *FAULTS, *RACE, "topology.name=newscast"],
    "race in slots": [*BASE, rule("Everything"), *FAULTS, *RACE, "topology.name=newscast"],
}


@pytest.fixture(scope="module")
def alone() -> dict[str, dict]:
    return {name: bits(overrides) for name, overrides in RUNS.items()}


@pytest.mark.parametrize("name", RUNS)
def test_a_run_that_stops_and_resumes_has_the_same_bits(name, alone):
    assert_same(alone[name], bits(RUNS[name], stops=[1, 2, 3, 5, 6]), name)


def test_two_ranks_give_the_bits_of_one(alone, tmp_path):
    on_ranks = bits_on_ranks("openmpi", 2, [*RUNS.values()], tmp_path)
    for name, found in zip(RUNS, on_ranks, strict=True):
        assert_same(alone[name], found, name)


def test_the_busy_run_has_late_messages():
    run = simulate(*RUNS["simulated"])
    assert sum(node.rule.missed for node in run.nodes.values()) > 5


@pytest.mark.parametrize(
    "more",
    [[], ["topology.name=base-k", *FAULTS], ["rule.codec=int8"], ["rule.average=median"]],
    ids=["ring", "weights of the topology", "codec", "median"],
)
def test_the_mean_of_the_models_is_decentralized_sgd(more):
    """On a ring, all weights of Metropolis-Hastings are equal while no message is missing."""
    custom = simulate(*BASE, rule("Plain"), *more)
    shipped = simulate(*BASE, "run.algorithm=custom", "rule.name=dsgd", *more)
    assert models(custom).tobytes() == models(shipped).tobytes()


# Clocks, faults and codecs.


@pytest.mark.parametrize("example", [QGM, CHOCO, DFEDSAM], ids=["qgm", "choco", "dfedsam"])
@pytest.mark.parametrize("clock", [[], BUSY[:1], REAL_TIME], ids=["lockstep", "simulated", "real"])
def test_the_examples_learn_under_faults_with_each_clock(example, clock):
    run = simulate(*BASE, example, *FAULTS, *clock, "data.noise=0.3")
    assert run.complaints == []
    standing = [node.model for node in run.host.population.standing()]
    assert np.mean([result.accuracy for result in run.learner.evaluate(standing)]) > 0.9
    assert sum(node.updated_in is not None for node in run.nodes.values()) >= 6


def test_nodes_whose_rounds_begin_at_other_times_train_and_mix_to_the_end():
    timed = ["clock.kind=virtual", "network.profile=aws", "compute.profile=phones"]
    run = simulate(*BASE, rule("Plain"), *timed, "clock.phases=random", "run.cycles=12")
    assert run.column("trained").sum(axis=0).min() >= 11
    assert np.median([node.updated_in or 0 for node in run.nodes.values()]) >= 11


def test_a_run_in_real_time_can_be_replayed(tmp_path):
    out = execute([*BASE, rule("Everything"), *FAULTS, *REAL_TIME], tmp_path / "run.h5")
    assert replay(out).good


def test_a_codec_packs_the_values_of_a_sparse_message_and_keeps_its_indices():
    wide = [*BASE, CHOCO, "data.features=499", "run.cycles=1"]
    exact = simulate(*wide)
    packed = simulate(*wide, "rule.codec=bf16")
    header, layout, indices, values = 32, 24, 4 * 100, 4 + 2 * 100
    sent = packed.of_kinds("bytes_out", named("mixing"))
    assert (sent == 2 * (header + layout + indices + values)).all()
    copy = packed.nodes[0].rule.copies[1]
    np.testing.assert_allclose(copy, exact.nodes[1].rule.public, rtol=2**-7)
    assert np.count_nonzero(copy) == 100 and (copy != exact.nodes[1].rule.public).any()


def test_an_attack_alters_the_values_of_a_sparse_message_and_keeps_its_indices():
    attack = "faults.plan=[{kind='byzantine', cycle=1, nodes=[1], behaviour='sign_flip'}]"
    run = simulate(*BASE, CHOCO, "rule.options.share=0.5", "run.cycles=1", attack)
    public = run.nodes[1].rule.public
    assert np.count_nonzero(public) == 4
    np.testing.assert_array_equal(run.nodes[0].rule.copies[1], -public)


@pytest.mark.parametrize("behaviour", ["alie", "sign_flip", "label_flip"])
def test_a_rule_with_several_vectors_runs_under_attack(behaviour):
    attack = ["faults.byzantine_fraction=0.25", f"faults.byzantine_behaviour={behaviour}"]
    check_valid(simulate(*BASE, rule("Everything"), *attack))


# Buffers.


@pytest.mark.parametrize("name", ["Overshooting", "Differences"])
def test_buffers_stay_between_those_of_the_trained_models(name, with_batch_norm):
    one_round = [*BASE, *NORMED, "run.cycles=1"]
    trained = models(simulate(*one_round, "run.algorithm=custom", "rule.name=isolated"))[:, -8:]
    mixed = models(simulate(*one_round, rule(name)))[:, -8:]
    if name == "Differences":
        np.testing.assert_array_equal(mixed, trained)
    else:
        around = [np.roll(trained, shift, axis=0) for shift in (-1, 0, 1)]
        np.testing.assert_array_equal(mixed, np.min(around, axis=0))


# Inside a step.


@pytest.mark.parametrize(
    "more",
    [
        ["learner.optimizer=adam", "learner.clip_norm=0.5", "learner.proximal=0.1"],
        NORMED,
        [*NORMED, "model.local=['2.*']"],
        ["data.dataset=mnist10k", "model.name=lenet5", "run.cycles=1"],
    ],
    ids=["optimizer", "batch norm", "local layers", "convolutions"],
)
def test_further_gradients_change_neither_model_nor_loss(more, with_batch_norm):
    base = [one for one in BASE if "features" not in one]
    usual = bits([*base, rule("Plain"), "learner.kind=serial", *more])
    assert_same(usual, bits([*base, rule("Thrice"), *more]), "three gradients")


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ([DFEDSAM, "learner.kind=batched"], "learner.kind.*expected 'auto' or 'serial'.*inside"),
        ([DFEDSAM, "learner.kind=vmap"], "learner.kind.*expected 'auto' or 'serial'.*inside"),
        ([DFEDSAM, "privacy.unit=sample", "privacy.noise=1"], "privacy.unit.*inside each"),
        ([QGM, "learner.optimizer=adam"], "learner.optimizer.*expected 'sgd'.*needs_sgd"),
        ([QGM, "learner.momentum=0.9"], "learner.momentum.*expected 0.*needs_sgd"),
        ([CHOCO, "topology.name=newscast"], "topology.name.*links that never change"),
        ([rule("WithoutMix")], r"rule.factory.*a method mix\(self, received\)"),
    ],
    ids=["batched", "vmap", "privacy", "adam", "momentum", "topology", "no mix"],
)
def test_what_cannot_work_is_refused_before_the_run(given, words):
    with pytest.raises(UsageError, match=words):
        Config.load(None, [*BASE, *given]).resolve()


@pytest.mark.parametrize("example", [QGM, DFEDSAM], ids=["qgm", "dfedsam"])
def test_a_peer_refuses_a_rule_that_depends_on_the_steps_of_its_loop(example):
    table = {"rule": {"factory": example.partition("=")[2]}, "topology": {"name": "newscast"}}
    with pytest.raises(UsageError, match="neither needs SGD nor acts inside the steps"):
        ProtocolConfig.resolved(table, None)


# Mistakes.

MISTAKES = {
    "WithoutReturn": ".mix returns None; expected a numpy vector like the model, float32 [8]. Is a",
    "Doubles": ".mix returns float64 [8]; expected a numpy vector like the model, float32 [8]. Conv",
    "Stacks": ".mix returns float32 [2, 8]; expected",
    "InPlace": ".mix changes an array in place that other nodes may hold too (mixers.py, line ",
    "StepsInPlace": ".step_gradient changes an array in place",
    "ShortPoint": ".step_gradient passes to gradient_at float32 [3]; expected",
    "TrainsVector": ".train returns float32 [8]; expected Train(self.model)",
    "DoubleCorrection": ".train returns a Train whose correction is float64 [8]; expected",
    "SendsList": ".send returns a value of type list; expected a numpy vector of float32",
    "SendsNames": ".send returns a dict with the key 'model'; expected ids from self.neighbours",
    "SendsTwo": ".send returns 16 floats, but timeouts allow for 8; name its vectors in the class, "
    "as in message_vectors = ('model', 'vector_2')",
    "SendsToEach": " calls self.mean without having sent the same to all neighbours",
    "EarlyWeights": " reads self.weights outside `mix`",
    "MeanOfIndices": " calls self.mean with int64 [3] for node",
}


@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_is_explained_in_a_sentence(name, capfd):
    with pytest.raises(RunFailed, match=re.escape(name + MISTAKES[name])):
        simulate(*BASE, rule(name))
    assert "Traceback" not in capfd.readouterr().err


def test_a_step_without_any_gradient_is_explained():
    with pytest.raises(RunFailed, match="must call gradient_at at least once"):
        simulate(*BASE, rule("NoGradient"))


def test_a_step_gradient_that_the_rule_has_not_declared_is_explained():
    """The batched learner would ignore it."""
    with pytest.raises(RunFailed, match="must declare `acts_in_steps = True`"):
        simulate(*BASE, rule("Undeclared"))
