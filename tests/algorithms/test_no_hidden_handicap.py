"""Each algorithm learns nearly as well with each codec, and with 2 % of lost messages, or says why not.

Runs end while the loss still falls steeply, so that a slower algorithm ends worse.
"""

import h5py
import numpy as np
import pytest
from healmpi_analysis.report import make_report
from support.launch import sets
from support.runs.simulate import simulate

from healmpi.cli.dispatch import main
from healmpi.config.catalogue import ALGORITHMS, RULES
from healmpi.config.configuration import Config
from healmpi.config.effects.handicaps import handicaps_of
from healmpi.settings import UsageError, fields_of

TASK = [
    *("data.dataset=spambase", "model.name=mlp", "model.hidden=[32]", "learner.local_steps=3"),
    *("run.nodes=8", "run.cycles=24", "evaluation.every=1000", "results.audit=off"),
]
TIMED = [
    *("clock.kind=simulated", "network.profile=phones", "network.model_mb=1"),
    *("compute.profile=uniform", "compute.sample_ms=10"),
]
LOSS = "faults.loss_fraction=0.02"
CODECS = fields_of(type(Config.load(None, []).rule))["codec"].metadata["choices"]
SENDING = [name for name, algorithm in ALGORITHMS.items() if RULES[algorithm.rule].kinds]
NEARLY = 0.8


def progress(*options):
    """By how much the loss of the last averaged models is below that of the initial one."""
    run = simulate(*TASK, *options)
    (initial,) = run.learner.evaluate([run.learner.initial(0)])
    return initial.loss - np.nanmean(run.rows[-1].averaged_loss)


def handicaps(*options):
    return handicaps_of(Config.load(None, [*TASK, *options]).resolve())


def is_accepted(*options):
    try:
        handicaps(*options)
    except UsageError:
        return False
    return True


@pytest.mark.parametrize("algorithm", SENDING)
def test_codecs_and_lost_messages_cost_little_or_get_a_note(algorithm):
    plain = (f"run.algorithm={algorithm}",)
    pairs = [(plain, LOSS)]
    for codec in CODECS:
        packing = f"rule.codec={codec}"
        if is_accepted(*plain, packing):
            pairs += [(plain, packing), ((*plain, packing, *TIMED), LOSS)]
    silent = [(base, added) for base, added in pairs if not handicaps(*base, added)]
    without = {base: progress(*base) for base in dict(silent)}
    shares = {(base[1:3], added): progress(*base, added) / without[base] for base, added in silent}
    assert min(without.values()) > 0.05
    assert {case: share for case, share in shares.items() if not share > NEARLY} == {}


@pytest.mark.parametrize(
    ("base", "added"),
    [
        (["run.algorithm=gasloc"], "rule.codec=int2"),
        (["run.algorithm=fedavg"], "rule.codec=topk"),
        (["run.algorithm=fedavg", "rule.codec=int4", *TIMED, "clock.period_s=0.6"], LOSS),
    ],
)
def test_each_note_has_a_real_cause(base, added):
    assert len(handicaps(*base, added)) == 1
    assert progress(*base, added) < NEARLY * progress(*base)


def test_a_handicap_is_in_the_terminal_the_file_and_the_report(tmp_path, capfd):
    options = sets(*TASK, "run.cycles=2", "run.algorithm=ring", "rule.codec=int2")
    assert main(["run", "--world=local", *options, "-o", str(tmp_path / "a.h5")]) == 0
    reason = "whole models are rounded to four levels"
    assert reason in " ".join(capfd.readouterr().err.split())
    with h5py.File(tmp_path / "a.h5") as file:
        assert reason in file["summary"].attrs["notes"][0]
    report = make_report([tmp_path / "a.h5"], tmp_path / "report", figures=False)
    assert reason in report.page.read_text()
    assert reason in " ".join(report.answer.split())
