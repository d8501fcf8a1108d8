"""A run can end after simulated seconds or after bytes, as a complete run."""

from types import SimpleNamespace

import h5py
import numpy as np
import pytest
from support.results.compare import assert_same, tables
from support.runs.simulate import bits, execute, in_pieces, simulate, until

from healmpi.config.configuration import Config
from healmpi.job.ranks import Ranks, Refused
from healmpi.results import info
from healmpi.results.schema import ResultsError
from healmpi.settings import UsageError
from healmpi.suites.progress import BEGUN, CYCLES, ENDED, SuiteBar
from healmpi.suites.suite_file import Suite

SMALL = ["data.dataset=synthetic", "run.nodes=6", "run.algorithm=federated", "evaluation.every=50"]
TIMED = ["clock.kind=virtual", "clock.period_s=2", "network.profile=lan", "compute.sample_ms=1"]
TIMED += ["compute.profile=uniform"]
TEN_MB = [*SMALL, *TIMED, "network.model_mb=10"]


def read(path, *names):
    with h5py.File(path) as file:
        assert file["summary"].attrs["verdict"] == "VALID" and file.attrs["complete"]
        return [file[name][()] for name in names]


def test_a_run_ends_exactly_after_its_seconds_with_an_evaluation(tmp_path):
    job = [*SMALL, *TIMED, "run.seconds=65", "run.cycles=2", "run.warmup_cycles=1"]
    job += ["faults.crash_cycle=31", "faults.crash_nodes=[3]"]
    whole = execute(job, tmp_path / "whole.h5")
    times, accuracy, live = read(whole, "cycles/time_s", "cycles/accuracy", "summary/live_nodes")
    assert times.tolist() == [*range(2, 65, 2), 65] and live == 5
    assert np.flatnonzero(~np.isnan(accuracy[:, 0])).tolist() == [32]
    assert_same(tables(whole), tables(in_pieces(job, tmp_path, [31])), "resumed")


def test_a_run_ends_with_the_cycle_that_uses_up_its_megabytes(tmp_path):
    # Five clients send and receive 10 MB in each cycle.
    job = [*TEN_MB, "run.megabytes=350"]
    whole = execute(job, tmp_path / "whole.h5")
    sent, accuracy = read(whole, "cycles/link_bytes", "cycles/accuracy")
    np.testing.assert_allclose(sent.sum(axis=1), [1e8] * 4, rtol=1e-5)
    assert np.isnan(accuracy[:-1]).all() and not np.isnan(accuracy[-1]).any()
    assert_same(tables(whole), tables(in_pieces(job, tmp_path, [2])), "resumed")


FLOOD = [
    *SMALL, "run.algorithm=epidemic", "rule.fanout=5", "clock.kind=simulated", "clock.period_s=1.5",
    "network.profile=uniform", "network.latency_ms=0.001", "network.rate_mbit=8", "network.model_mb=1",
]  # fmt: skip
"""In each cycle, six nodes queue 5 MB each, and their uplinks carry 1.5 MB."""


def test_bytes_count_when_they_leave_a_node_and_not_when_they_are_queued():
    job = [*FLOOD, "run.megabytes=40"]
    found = bits(job)
    np.testing.assert_allclose(found["link_bytes"], np.full((5, 6), 1.5e6), rtol=2e-3)
    assert_same(found, bits(job, stops=[1, 3]), "resumed")


@pytest.mark.parametrize("more", [[], ["run.algorithm=elevator", "run.nodes=30"], TIMED])
def test_a_run_with_megabytes_is_the_run_with_as_many_cycles(more):
    expected = bits([*SMALL, *more, "run.cycles=4"])
    megabytes = expected["bytes_out"].sum() / 1e6
    assert_same(expected, bits([*SMALL, *more, f"run.megabytes={megabytes}"]), "megabytes")


@pytest.mark.parametrize(("seconds", "cycles"), [(3, 2), (100, 4)])
def test_the_first_of_two_budgets_ends_the_run(seconds, cycles):
    assert len(simulate(*TEN_MB, "run.megabytes=350", f"run.seconds={seconds}").rows) == cycles


def test_a_run_that_sends_nothing_does_not_wait_for_its_megabytes_for_ever():
    found = simulate(
        *SMALL, "run.algorithm=central", "run.nodes=1", "run.megabytes=1", "learner.local_steps=1"
    )
    assert len(found.rows) == 100


@pytest.mark.parametrize(
    ("job", "text"),
    [
        (["run.seconds=5"], "run.seconds.*lockstep"),
        (["run.megabytes=5", "clock.kind=realtime"], "run.megabytes.*realtime"),
        (["run.megabytes=5", "learner.schedule=cosine"], "learner.schedule.*'constant'"),
        (["run.megabytes=5", "learner.warmup=0.1"], "learner.warmup.*number of steps"),
        ([*TIMED, "run.megabytes=5", "compute.availability=markov"], "run.seconds.*markov"),
    ],
)
def test_a_budget_that_cannot_work_is_refused(job, text):
    with pytest.raises(UsageError, match=text):
        Config.load(None, [*SMALL, *job]).resolve()


def test_seconds_that_end_in_the_warm_up_are_refused():
    with pytest.raises((Refused, UsageError), match=r"run\.seconds.*more than 6"):
        simulate(*SMALL, *TIMED, "run.seconds=6", "run.warmup_cycles=3")


def test_a_stopped_run_with_seconds_names_no_number_of_cycles(tmp_path):
    out = until([*SMALL, *TIMED, "run.seconds=100"], tmp_path / "x.h5", 2)
    with pytest.raises(ResultsError, match="after cycle 2 is saved"):
        info.describe(out)


def test_the_bar_of_a_suite_never_goes_back_after_a_run_with_many_cycles():
    config = Config.load(None, [*SMALL, *TIMED, "run.seconds=200"]).resolve()
    both = [SimpleNamespace(name=name, config=config) for name in "ab"]
    with SuiteBar(Suite("two", tuple(both)), both, Ranks()) as bar:
        bar.show((BEGUN, "a"))
        for cycle in range(1, 101):
            bar.show((CYCLES, "a", cycle, 0.5))
        before = bar._bar.n
        bar.show((ENDED, "a", None))
        assert before <= bar._bar.n == pytest.approx(bar._bar.total / 2)


def test_the_summary_shows_only_the_fields_that_an_entry_of_the_plan_sets(tmp_path):
    job = [*SMALL, *TIMED, "run.seconds=4", "faults.plan=[{at_s=2.0, nodes=[1]}]"]
    text = info.describe(execute(job, tmp_path / "x.h5"))
    assert '  faults.plan = [{"at_s": 2.0, "nodes": [1]}]' in text.splitlines()
