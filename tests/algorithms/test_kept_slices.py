"""With `rule.keeps_slices` a hub of heal-fast loses the steps of no client."""

from types import SimpleNamespace

import numpy as np
import pytest

from healmpi.algorithms.heal_fast.hub import SLICE, Hub, numbered
from healmpi.config.configuration import Config
from healmpi.messages import Message


def hub_with(keeps_slices):
    """A hub whose slice is one value, which is 0 in version 1."""
    table = {"run": {"algorithm": "heal-fast"}, "rule": {"keeps_slices": keeps_slices}}
    chosen = Config.from_table(table).resolve().chosen
    hub = Hub(0, chosen.rule_settings, chosen.average, 1)
    known = SimpleNamespace(dealt=np.zeros(1, np.float32), momentum=None, version=lambda _: 1)
    hub.serve((0, 1), known)
    return hub


def send(hub, client, version, value):
    hub.collect(Message(SLICE, client, 0, 1, 0, np.float32([value]), numbered(0, version)))


def answer(hub):
    return float(hub.answer(0, 1, 0)[0].payload[0])


@pytest.mark.parametrize(("keeps_slices", "expected"), [(False, 2 + 2 / 2), (True, 2 + 10 / 2)])
def test_a_late_slice_counts_although_the_next_one_has_come(keeps_slices, expected):
    hub = hub_with(keeps_slices)
    send(hub, 1, 1, 2)
    assert answer(hub) == 2
    send(hub, 2, 1, 8)  # it has crossed the answer
    send(hub, 2, 2, 2 + 1)
    send(hub, 1, 2, 2 + 1)
    assert answer(hub) == expected


def test_a_slice_that_is_sent_again_counts_once():
    hub = hub_with(True)
    send(hub, 1, 1, 2)
    send(hub, 1, 1, 3)
    assert answer(hub) == 3


@pytest.mark.parametrize(("keeps_slices", "expected"), [(False, 1), (True, 4)])
def test_the_smaller_side_of_a_partition_counts(keeps_slices, expected):
    hub = hub_with(keeps_slices)
    for client, version, value in ((1, 1, 1), (2, 1, 1), (3, 40, 10)):
        send(hub, client, version, value)
    assert answer(hub) == expected
