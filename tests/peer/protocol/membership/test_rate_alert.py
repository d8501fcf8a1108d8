"""A peer says when its learning rate is far above the others', and not because rows are old."""

import math

import pytest

from healmpi.peer.protocol.membership.progress_table import RATE_PARTS, Row
from healmpi.peer.protocol.membership.rate_alert import RateAlert
from healmpi.peer.shared_state import Rate, SharedState

END = 1000


def warm_then_cosine(step):
    return 1e-3 * min(step / 100, (1 + math.cos(math.pi * step / END)) / 2)


def review(own_rate, other_rates, own_stride=10, other_stride=10, first=0):
    """Ten steps of the team pass between two reviews, and a row is one review old."""
    shared = SharedState()
    alert = RateAlert("own", shared)
    for step in range(first + 10, END, 10):
        own_step = step - step % own_stride
        other_step = (step - 10) - (step - 10) % other_stride
        shared.rate = Rate(own_step, own_rate(own_step))
        rates = [round(RATE_PARTS * rate(other_step)) for rate in other_rates]
        alert.review([Row(str(rate), 1, rate=rate, rate_step=other_step) for rate in rates])


@pytest.mark.parametrize("strides", [(1, 1), (1, 90), (90, 1), (70, 90)])
@pytest.mark.parametrize(
    "schedule",
    [warm_then_cosine, lambda step: 0.1 * 0.01 ** (step // 300), lambda step: 0.98**step],
)
def test_peers_with_one_schedule_are_silent_at_any_speeds(caplog, strides, schedule):
    review(schedule, [schedule], *strides)
    assert not caplog.records


@pytest.mark.parametrize("strides", [(1, 1), (1, 30), (30, 1)])
def test_a_schedule_that_has_begun_again_is_told_once(caplog, strides):
    review(lambda step: warm_then_cosine(step - 800), [warm_then_cosine], *strides, first=800)
    (record,) = caplog.records
    assert "learning rate" in record.message and "scheduler=scheduler" in record.message


def test_one_other_peer_with_a_like_rate_is_enough(caplog):
    review(lambda _: 0.1, [lambda _: 0.001, lambda _: 0.02])
    assert not caplog.records
