"""Whom a member calls among those that are not known to live."""

import random
from types import SimpleNamespace

import pytest

from healmpi.peer.protocol.membership import discovery


def probed(view_has_room, sought, seed=0):
    """The ids that a member calls among 40 absent ones, of which 0 is the most recent."""
    absent = [SimpleNamespace(id=number, is_sought=number in sought) for number in range(40)]
    table = SimpleNamespace(absent=lambda: absent, seeds=[])
    called = discovery.Discovery(table, random.Random(seed)).to_probe(view_has_room)
    assert all(contact.is_sought for contact in called)
    return [contact.id for contact in called]


def test_a_view_with_room_calls_four_recent_contacts_and_one_that_it_misses():
    *recent, missed = probed(True, sought=[30])
    assert len(set(recent)) == 4
    assert max(recent) < 16
    assert missed == 30


def test_a_full_view_calls_two_that_it_misses():
    called = probed(False, sought=range(20, 40))
    assert len(called) == 2
    assert min(called) >= 20


def test_a_full_view_that_misses_nobody_calls_one_time_in_ten():
    calls = sum(len(probed(False, [], seed)) for seed in range(500))
    assert calls == pytest.approx(50, abs=20)
