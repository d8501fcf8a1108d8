"""A rank is silent if this one has listened for it in vain, however often this one was busy."""

from healmpi.clocks.realtime import incidents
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


def test_the_longest_of_several_silences_is_reported_with_its_beginning():
    observed = Observations()
    silences = Silences(observed, 1000)
    silences.begin(0, {1})
    for tick in range(0, 7000, 100):
        silences.polled(tick)
        if tick in (1500, 4500, 6500):
            assert silences.heard(1)
    assert observed.silent == {1: (3000, 1500)}


def with_outage(others, unheard):
    """What a rank observes if some of the others are not heard from tick 1000 to about 4000."""
    observed = Observations()
    silences = Silences(observed, 1000)
    silences.begin(0, others)
    for tick in range(0, 6000, 10):
        silences.polled(tick)
        for rank in others:
            if rank not in unheard or not 1000 < tick < 4000 + 200 * rank:
                silences.heard(rank)
    return observed


def test_a_healthy_rank_is_not_named_although_its_only_witness_has_died():
    """Rank 2 was cut off, and rank 0 has died later."""
    observed = {1: with_outage({0, 2}, {2}), 2: with_outage({0, 1}, {0, 1})}
    assert incidents.silence(observed, 1) == (0, 0)
    assert incidents.silence(observed, 2) == (3400, 1000)
    assert incidents.unheard(observed, 2, 3400, 1000) == []


def test_two_ranks_cannot_tell_which_of_them_was_cut_off():
    observed = {0: with_outage({1}, {1}), 1: with_outage({0}, {0})}
    assert incidents.unheard(observed, 0, *incidents.silence(observed, 0)) == [1]
