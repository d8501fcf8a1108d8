"""A run that resumes from version 0.2 is told of the corrections that concern it, and no others."""

import pytest
from support.launch import ROOT

from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks
from healmpi.runs import computation
from healmpi.runs.preparation import prepare

OF_0_2 = 3

ANIMALS = ROOT / "tests/support/extensions/animals.py"
DATA = f"data.factory={ANIMALS}:aligned"
SYNTHETIC = ["data.dataset=synthetic", "data.features=1999", "data.samples=80"]
LINKS = ["clock.kind=virtual", "network.profile=uniform", "network.rate_mbit=8"]
DEFAULT_TIMING = [*SYNTHETIC, *LINKS, "run.algorithm=ring"]
LINKS += ["clock.period_s=2", "rule.failures_abort=false"]  # other corrections concern these
OWN_RULE = ["run.algorithm=ring", f"rule.factory={ROOT}/tests/support/extensions/partial.py:Part"]
SPARSE = [*SYNTHETIC, *LINKS, "run.algorithm=sparta", "network.model_mb=1"]
RESTART = "faults.plan=[{{cycle=2, nodes=[3], restart_after=1, restart_from='{}'}}]"
OF_NODES = [*SYNTHETIC, "data.scaling=none", "privacy.unit=node"]

PAIRS = {
    "classes are matched by their names": ([f"data.factory={ANIMALS}:shifted"], [DATA]),
    "the loss takes the model's outputs as probabilities": (
        [DATA, f"model.factory={ANIMALS}:probabilities"],
        [DATA, f"model.factory={ANIMALS}:logits"],
    ),
    "a restarted node waits for a whole model": (
        [*SPARSE, RESTART.format("ask")],
        [*SPARSE, RESTART.format("state")],
    ),
    "a custom rule pays for what it sends": (
        [*SYNTHETIC, *OWN_RULE, *LINKS],
        [*SYNTHETIC, *OWN_RULE],
    ),
    "the noise of privacy is drawn anew": (
        [*OF_NODES, "privacy.epsilon=0.2"],
        [*OF_NODES, "privacy.epsilon=4"],
    ),
    "the default period and timeouts fit the rule's traffic": (
        DEFAULT_TIMING,
        [*DEFAULT_TIMING, "clock.period_s=2"],
    ),
    "nobody waits for a hub that the overlay has replaced": (
        [*SYNTHETIC, *LINKS, "run.algorithm=heal"],
        [*SYNTHETIC, *LINKS, "run.algorithm=gaia"],
    ),
    "a node of Elevator keeps its view if nobody answers": (
        [*SYNTHETIC, "run.algorithm=heal", "faults.loss_fraction=0.5"],
        [*SYNTHETIC, "run.algorithm=heal", "faults.loss_fraction=0.01"],
    ),
}
"""Correction -> the options of a run that it concerns, and of a like one that it does not."""


@pytest.mark.parametrize("correction", PAIRS)
def test_a_correction_is_named_only_where_it_matters(correction):
    def differences(options, version=OF_0_2):
        overrides = ["run.algorithm=federated", "run.nodes=4", "run.cycles=4", *options]
        prepared = prepare(Config.load(None, overrides).resolve(), Ranks())
        return computation.differences(prepared, version)

    concerned, spared = PAIRS[correction]
    assert differences(concerned) == [correction]
    assert differences(concerned, computation.VERSION) == []
    assert differences(spared) == []


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["run.algorithm=ring", "rule.codec=int4"], ["rounded to few bits at random"]),
        (["run.algorithm=fedavg", "rule.codec=int4"], []),
        (["run.algorithm=butterfly", *LINKS], ["asks again"]),
        (["run.algorithm=butterfly"], []),
        ([*SPARSE, "run.algorithm=ring", "rule.codec=int8", RESTART.format("ask")], ["in float32"]),
    ],
)
def test_so_is_a_correction_since_version_0_4(options, words):
    config = Config.load(None, [*SYNTHETIC, "run.nodes=4", "run.cycles=4", *options]).resolve()
    texts = computation.differences(prepare(config, Ranks()), 7)
    assert all(part in text for part, text in zip(words, texts, strict=True))
