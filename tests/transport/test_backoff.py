"""A waiting rank sleeps, unless it has its own core in a run that measures the network."""

import time

import pytest

from healmpi.transport.backoff import POLLS, Backoff
from healmpi.transport.interface import StepTimeout


@pytest.mark.parametrize(
    ("shared", "stays_awake", "sleeps"),
    [(False, False, True), (True, False, True), (True, True, True), (False, True, False)],
)
def test_only_a_rank_with_its_own_core_stays_awake(shared, stays_awake, sleeps, monkeypatch):
    naps = []
    monkeypatch.setattr(time, "sleep", naps.append)
    waiting = Backoff(shared, 600.0, 0, stays_awake)
    for _ in range(POLLS + 10):
        waiting.rest()
    assert bool(naps) == sleeps


def test_a_rank_that_stays_awake_keeps_its_deadline():
    waiting = Backoff(False, 0.0, 3, stays_awake=True)
    with pytest.raises(StepTimeout, match="rank 3 has waited"):
        for _ in range(POLLS + 10):
            waiting.rest()
