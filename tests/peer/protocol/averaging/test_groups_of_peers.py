"""Hubs among peers average in groups, and wait longer after a group has failed."""

import numpy as np
import pytest

from healmpi.algorithms.averages.mean import Mean
from healmpi.messages import GROUP_REDUCTION, MODEL, Message
from healmpi.node import NEVER, EnterGroup, GroupAbandoned, GroupAveraged
from healmpi.node.pace import Pace
from healmpi.peer.protocol.averaging.groups import Groups

SIZE = 1250
"""At 400 Mbit/s, so many floats take 100 microseconds."""

ONES = np.ones(SIZE, np.float32)


def transfer_time(groups, peers=1):
    return groups.paced(Pace(model_hop=10), peers).model_hop - 10


def test_the_time_for_a_model_grows_with_the_peers_on_the_link():
    groups = Groups(3, SIZE, Mean(), [].append)
    assert [transfer_time(groups, peers) for peers in (0, 1, 3)] == [100, 100, 300]
    assert groups.paced(Pace(hop=7), 3).hop == 7


def test_a_hub_averages_as_soon_as_it_has_a_vector_of_the_right_size():
    sent = []
    groups = Groups(3, SIZE, Mean(), sent.append)
    transfer_time(groups)
    groups.enter(EnterGroup(9, (3, 5), (3, 1), ONES, False), now=50)
    assert [message[:3] for message in sent] == [(GROUP_REDUCTION, 3, 5)]
    theirs = Message(GROUP_REDUCTION, 5, 3, 0, 60, 5 * ONES, 9)
    model = theirs._replace(kind=MODEL)
    assert groups.take([theirs._replace(payload=ONES[1:]), model]) == [model]
    assert groups.wake == 50 + 2 * 110
    assert groups.take([theirs]) == []
    (outcome,) = groups.outcomes(60)
    np.testing.assert_equal(outcome, GroupAveraged(60, 9, 2 * ONES, 2, 0, 0))
    assert groups.wake == NEVER


def test_a_failure_doubles_the_time_up_to_64_fold_and_a_success_takes_5_percent_off():
    groups = Groups(3, SIZE, Mean(), [].append)
    times = []
    for epoch, members in enumerate([(3,), *[(3, 5)] * 7, (3,)]):
        groups.enter(EnterGroup(epoch, members, (1,) * len(members), ONES, False), now=0)
        (outcome,) = groups.outcomes(groups.wake)
        assert type(outcome) is (GroupAbandoned if 5 in members else GroupAveraged)
        times.append(transfer_time(groups))
    assert times == [100, 200, 400, 800, 1600, 3200, 6400, 6400, 6080]


def test_the_error_of_a_custom_average_is_raised():
    class Faulty(Mean):
        def __call__(self, *_):
            return 1 / 0

    groups = Groups(3, SIZE, Faulty(), [].append)
    groups.enter(EnterGroup(1, (3,), (1,), ONES, False), now=0)
    with pytest.raises(ZeroDivisionError):
        groups.outcomes(0)
