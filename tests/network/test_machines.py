"""Machines have the rates of their profile, and train for a time that follows their samples."""

import math
import statistics

import pytest
from support.launch import ROOT

from healmpi.network import profiles
from healmpi.network.links import Links
from healmpi.network.machines import Machines, drawn_absences


def test_devices_have_rates_around_the_median_of_their_profile():
    found = Links(profiles.load("phones", ROOT), 2001, 1)._up
    assert (
        min(found) >= 3.448 / 8
        and max(found) <= 53.08 / 8
        and statistics.median(found) == pytest.approx(26.288 / 8, rel=0.05)
    )


def test_the_duration_of_training_is_proportional_to_the_samples():
    uniform = Machines("uniform", 2.0, 0.0, 1.0, 10, 1)
    assert [uniform.work(node, 30) for node in range(10)] == [60_000] * 10
    slow = Machines("stragglers", 0.0, 0.2, 5.0, 10, 1)
    assert sorted(slow.work(node, 1) for node in range(10)) == [1000] * 8 + [5000] * 2
    assert slow.waited_for(0.8, [10] * 10) == 10_000 and slow.waited_for(1.0, [10] * 10) == 50_000
    devices = Machines("phones", 0.0, 0.0, 1.0, 4000, 1)
    phones = [devices.work(node, 1) for node in range(4000)]
    assert statistics.fmean(phones) == pytest.approx(15_000, rel=0.05)
    assert statistics.stdev(map(math.log, phones)) == pytest.approx(0.6, rel=0.05)
    assert Machines("none", 5.0, 0.0, 1.0, 10, 1).work(0, 100) == 0


def test_nodes_are_absent_for_their_share_of_the_time_from_the_first_tick():
    """Of 500 nodes that are away a fifth of the time, 100 are absent, with a deviation of 9."""
    absent_at = drawn_absences(on_ticks=800, off_ticks=200, until=2000, nodes=500, seed=1)
    counts = [len(absent_at(tick)) for tick in (0, 100, 1900)]
    assert counts == pytest.approx([100, 100, 100], abs=30)
