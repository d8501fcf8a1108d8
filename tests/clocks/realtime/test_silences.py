"""A rank is silent if this one has listened for it in vain, however often this one was busy."""

from healmpi.clocks.realtime.incidents import Observations
from healmpi.clocks.realtime.silences import Silences


def after(polls):
    """Rank 1 is heard in tick 0, and again at the last of these polls."""
    observed = Observations()
    silences = Silences(observed, 1000)
    silences.begin(0, {1})
    for tick in polls:
        silences.polled(tick)
    return silences.heard(1), silences.has_held(1, 100), observed.silent


def test_an_outage_counts_although_this_rank_was_busy_when_it_ended():
    assert after([*range(0, 3000, 10), 3700]) == (True, True, {1: (3700, 0)})


def test_time_in_which_this_rank_was_busy_is_no_silence_of_another():
    assert after([*range(0, 400, 10), *range(5000, 5400, 10)]) == (False, False, {})
