"""When the loop captures the carried state for its background thread."""

from types import SimpleNamespace

import pytest
from support.peer.training.lone_loop import LoneLoop

from healmpi.peer.training.last_steps import LastSteps, ModelAccess
from healmpi.peer.training.model.carried import captured_state


@pytest.fixture
def peer():
    with LoneLoop(fragments=1) as peer:
        peer.steps = LastSteps(peer.loop, peer, ModelAccess(peer.model, peer.model.read), "none")
        assert peer.steps.join(0)
        assert [count_step(peer) for _ in range(4)] == [1, 2, 2, 2]
        yield peer


def captured_count(peer):
    return int.from_bytes(peer.model.captured.carried()[-8:], "little")


def count_step(peer):
    peer.module.count += 1
    peer.steps.step(1)
    return captured_count(peer)


def count_round(peer, serial):
    peer.request(0, serial=serial)
    return count_step(peer)


def test_a_small_state_is_captured_in_each_round(peer):
    assert [count_round(peer, serial) for serial in range(3)] == [5, 6, 7]


def test_a_large_state_waits_for_its_time_or_for_the_end(peer, monkeypatch):
    """Its 12 bytes take 12 s here."""
    times_s = [0, 11, 12, 13]
    counts = []
    clock = SimpleNamespace(monotonic=lambda: times_s[len(counts) % 4])
    monkeypatch.setattr(captured_state, "time", clock)
    monkeypatch.setattr(captured_state, "SMALL_BYTES", 11)
    monkeypatch.setattr(captured_state, "BYTES_PER_S", 1)
    for serial in range(4):
        counts.append(count_round(peer, serial))
    assert counts == [5, 5, 7, 7]
    peer.steps.break_off()
    assert captured_count(peer) == 8


@pytest.mark.parametrize(
    "end",
    [
        lambda peer: peer.steps.break_off(),
        lambda peer: peer.steps.finish(0, 0),
        lambda peer: peer.loop.end_without_model(0),
        lambda peer: peer.loop.flush(),
    ],
)
def test_each_end_captures_the_state(peer, end):
    end(peer)
    assert captured_count(peer) == 4
