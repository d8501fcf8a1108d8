"""The memory of a hub for a model of 4 MB: 8 working copies, and a reserve of 32 MB and 4 copies."""

from types import SimpleNamespace

import numpy as np
import pytest

from healmpi import UsageError
from healmpi.peer.hub_limits import check_memory, room_for_carried
from healmpi.peer.options import plan_of
from healmpi.peer.protocol.schema import Schema

MB = 10**6
SCHEMA = Schema({}, {}, {"weight": [10**6]}, {}, buffers=0, most_carried=0, fragments=1)


def test_a_hub_that_lacks_one_byte_refuses_but_has_room_for_counters(monkeypatch):
    monkeypatch.setattr("healmpi.machine.memory.available_bytes", lambda: 80 * MB - 1)
    with pytest.raises(UsageError, match="1,000,000 trained values need 80 MB"):
        check_memory(SCHEMA, plan_of({}, None))
    assert room_for_carried(SCHEMA, plan_of({}, None), None) == 2**20


def test_the_carried_state_gets_a_quarter_of_what_was_spare_before_loading(monkeypatch):
    monkeypatch.setattr("healmpi.machine.memory.available_bytes", lambda: 180 * MB)
    vector = np.empty(10**6, np.float32)
    loaded = SimpleNamespace(fragments=[vector], momentum=[vector], carried=bytes(400))
    assert room_for_carried(SCHEMA, plan_of({}, None), None) == 25 * MB
    assert room_for_carried(SCHEMA, plan_of({}, None), loaded) == 27 * MB + 100
