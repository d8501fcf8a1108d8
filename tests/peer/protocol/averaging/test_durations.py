"""The timeouts that follow from what peers have measured. Times are microseconds."""

import pytest

from healmpi.overlay.roster.leader import Roster
from healmpi.peer.protocol.averaging.durations import Durations


def test_one_slow_peer_does_not_lengthen_the_durations():
    slow = 10**9
    durations = Durations.measured(7, [10, 20, 30, slow], [40, 400, 800, slow], [1, 2, 3, slow])
    assert durations == Durations(hop=7, work=20, latency=2000 + 300, lag=3)


def test_a_lone_peer_allows_2_ms_for_threads_and_at_most_ten_minutes_for_a_slice():
    assert Durations.measured(7, [], [], [10**9]) == (7, 0, 2000, 600 * 10**6)


def test_the_overlay_waits_a_hop_for_a_message_and_two_trainings_and_hops_for_a_peer():
    pace = Durations(hop=7, work=100).pace
    assert (pace.hop, pace.model_hop, pace.gather, pace.scatter) == (7, 7, 7, 7)
    assert (pace.work, pace.lag, pace.asynchronous) == (100, 214, True)


@pytest.mark.parametrize(
    ("lag", "is_streamed", "grace", "patience"),
    [
        (1000, False, 2170, 2 * (2170 + 2007)),
        (3000, False, 3170, 2 * (3170 + 3007)),
        (1000, True, 3 * 1170, 2 * (3510 + 1007)),
        (0, True, 3 * 2170, 2 * (6510 + 2007)),
    ],
)
def test_a_hub_waits_for_a_transfer_one_and_a_half_steps_and_a_round_trip(
    lag, is_streamed, grace, patience
):
    durations = Durations(hop=7, work=100, latency=10, lag=lag)
    waits = durations.waits(Roster(transfer=2000).as_ids(), is_streamed)
    assert (waits.hop, waits.grace, waits.patience) == (7, grace, patience)
