"""The marks of any number of clients come out of a receipt as they went in."""

import random

import pytest

from healmpi.algorithms.heal_fast.marks import ids_of, marks_in, marks_of
from healmpi.algorithms.heal_fast.notes import HEAD
from healmpi.messages import PACKET_IDS


def drawn_marks(clients: int, seed: int) -> dict:
    """Some clients have several pieces, and some ids and numbers lie far from the others."""
    rng = random.Random(seed)
    ids = rng.sample(range(rng.choice([clients, 100 * clients])), clients)
    spread = rng.choice([1, 9, 2**31])
    cuts = [((3, 9),), ((3, 9),), ((3, 5), (5, 9)), ((3, 4), (4, 5), (5, 9))]
    return {one: tuple((*span, rng.randrange(spread)) for span in rng.choice(cuts)) for one in ids}


@pytest.mark.parametrize("clients", [0, 1, 64, 65, 1000])
def test_marks_are_read_as_they_were_written(clients):
    for seed in range(8):
        marks = drawn_marks(clients, seed)
        ids = ids_of(marks)
        assert all(type(one) is int and -(2**31) <= one < 2**31 for one in ids), seed
        assert marks_in(ids) == marks, seed
        for client in [10**6, *range(70), *marks][::3]:
            assert marks_of(client, ids) == marks.get(client, ()), seed


def test_of_packed_marks_the_most_advanced_clients_come_last():
    marks = {client: ((0, 4, 100 - client),) for client in range(65)}
    assert [*marks_in(ids_of(marks))] == [*reversed(marks)]


@pytest.mark.parametrize(("clients", "spread"), [(1000, 500), (5000, 1)])
def test_the_receipt_of_a_large_run_fits_into_a_packet(clients, spread):
    marks = {client: ((0, 4, 10**6 + client % spread),) for client in range(clients)}
    assert HEAD + len(ids_of(marks)) <= PACKET_IDS
