"""What counts for the memory of a hub."""

import numpy as np
import pytest

from healmpi.peer.hub_limits import check_memory, plan_for, room_for_carried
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
