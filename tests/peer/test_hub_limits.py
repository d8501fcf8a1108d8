"""What counts for the memory of a hub."""

import numpy as np
import pytest

from healmpi.peer.hub_limits import check_memory, plan_for, room_for_carried
from healmpi.peer.protocol.membership.download import PIECE_VALUES, Download, piece_of
from healmpi.peer.protocol.schema import Schema
from healmpi.peer.protocol.snapshot import Snapshot
from healmpi.settings import UsageError

SIZE = 25 * 10**6
SCHEMA = Schema({}, {}, {"weight": [SIZE]}, {}, buffers=0, most_carried=0, fragments=32)


def leave(monkeypatch, megabytes):
    monkeypatch.setattr("healmpi.machine.memory.available_bytes", lambda: megabytes * 10**6)


@pytest.mark.parametrize(
    ("changes", "megabytes"),
    [
        ({}, 700),
        ({"most_carried": 4 * 7 * 10**9}, 700),
        ({"options": {"rule": {"outer": "nesterov"}}}, 1100),
        ({"fragments": 1}, 1100),
    ],
)
def test_the_need_depends_on_the_options_but_not_on_frozen_values(monkeypatch, changes, megabytes):
    schema = SCHEMA._replace(**changes)
    plan = plan_for(schema, SIZE)
    leave(monkeypatch, megabytes)
    check_memory(schema, plan)
    assert 0 < room_for_carried(schema, plan, None) < 10**7
    leave(monkeypatch, megabytes - 1)
    with pytest.raises(UsageError, match=f"need {megabytes:,} MB .* has {megabytes - 1:,} MB"):
        check_memory(schema, plan)


def test_a_checkpoint_that_is_loaded_does_not_count_twice(monkeypatch):
    saved = Snapshot(SCHEMA, 1, 1, [np.empty(SIZE, np.float32)], [], b"", {}, "")
    plan = plan_for(SCHEMA, SIZE)
    leave(monkeypatch, 300)
    check_memory(SCHEMA, plan, saved)
    leave(monkeypatch, 299)
    with pytest.raises(UsageError, match="has 399 MB"):
        check_memory(SCHEMA, plan, saved)


@pytest.mark.parametrize("wants_values", [True, False])
@pytest.mark.parametrize("fits", [True, False])
def test_what_is_carried_is_fetched_only_if_it_fits(caplog, wants_values, fits):
    model = [np.ones(PIECE_VALUES + 1, np.float32)] * 2
    carried = np.random.default_rng(0).bytes(4 * PIECE_VALUES + 3)
    room_bytes = len(carried) if fits else len(carried) - 1
    download = Download(1, [PIECE_VALUES + 1] * 2, 2**40, wants_values, room_bytes)
    asked = [download.ask(sender=1)]
    while asked:
        number = asked.pop(0)
        piece = piece_of(model, carried, number)
        asked += download.take(number, piece, len(carried))
    assert download.is_complete == (fits or wants_values)
    assert ("give it more memory" in caplog.text) != fits
    fragments, fetched = download.result()
    assert fetched == (carried if fits else b"")
    assert np.array_equal(fragments, model) == wants_values
