"""A step that waits for its average. The model begins as [10, 20 | 30, 40]; 40 is a buffer."""

import contextlib
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from support.peer.training.lone_loop import LoneLoop

from healmpi.peer.shutdown import Shutdown
from healmpi.peer.training import last_steps, loop
from healmpi.peer.training.last_steps import LastSteps, ModelAccess
from healmpi.transport.clock import TICKS_IN_S


@pytest.fixture
def peer():
    with LoneLoop() as peer:
        yield peer


@pytest.fixture
def steps(peer):
    """The optimizer has added 1, and the next step shall wait for both fragments."""
    steps = LastSteps(peer.loop, peer, ModelAccess(peer.model, peer.model.read), "none")
    assert steps.join(0)
    peer.train()
    peer.request(0, 1, waits=True)
    return steps


def script(peer, *actions):
    """Each time that the loop blocks, the thread takes the next action. There must be one."""
    remaining = [*actions]
    peer.shared.has_offered.wait = lambda seconds: remaining.pop(0)()


def test_a_step_ends_with_the_averages_of_its_own_updates(peer, steps):
    script(
        peer,
        lambda: peer.offer(0, [7, 7], serial=0),
        lambda: peer.offer(1, [300, 400], serial=2),
        lambda: None,
        lambda: peer.offer(0, [100, 200], serial=1),
    )
    steps.step(1)
    assert peer.submitted() == [11, 21, 31, 41]
    assert peer.module.values() == [100, 200, 300, 400]
    assert steps.finish(0, 0)


def test_a_real_thread_wakes_each_step(peer, steps, monkeypatch):
    def add_two():
        for _ in range(400):
            update = peer.shared.updates.get(timeout=60)
            peer.request(0, 1, serial=update.serial, waits=True)
            peer.offer(update.fragment, update.values + 2, update.serial)
            peer.shared.has_offered.set()

    monkeypatch.setattr(loop, "CANCEL_POLL_S", 3600)
    with ThreadPoolExecutor() as pool:
        pool.submit(add_two)
        for _ in range(200):
            steps.step(1)
            peer.train()
    assert peer.module.values() == [611, 621, 631, 641]


def test_no_step_is_left_out_if_steps_pull_against_the_averages(peer, steps):
    for step in range(30):
        peer.request(0, 1, serial=2 * step, waits=True)
        peer.step()
        assert peer.loop.is_waiting
        for update in peer.updates():
            peer.offer(update.fragment, update.base, update.serial)
        peer.loop.load_awaited()


def test_a_loop_without_a_thread_can_poll(peer, steps):
    peer.loop.step(1)
    peer.offer(1, [300, 400], serial=2)
    peer.loop.load_awaited()
    assert (peer.loop.is_waiting, peer.module.values()) == (True, [11, 21, 300, 400])
    peer.offer(0, [100, 200], serial=1)
    peer.loop.load_awaited()
    assert (peer.loop.is_waiting, peer.module.values()) == (False, [100, 200, 300, 400])


def test_the_failure_of_the_thread_ends_the_wait(peer, steps):
    script(peer, lambda: setattr(peer.shared, "failure", OSError("broken")))
    with pytest.raises(OSError, match="broken"):
        steps.step(1)


def test_a_new_team_ends_the_wait_with_its_model(peer, steps):
    script(peer, lambda: peer.enter(2, [1, 2, 3, 4]))
    steps.step(1)
    assert peer.module.values() == [1, 2, 3, 4]


def test_the_wait_ends_600_seconds_after_the_last_fragment(peer, steps, monkeypatch, caplog):
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now)

    def wait(seconds):
        clock.now += 100
        peer.offer(1, [7, 7], serial=0)
        if clock.now == 500:
            peer.offer(0, [100, 200], serial=1)

    monkeypatch.setattr(loop, "time", clock)
    peer.shared.has_offered.wait = wait
    steps.step(1)
    steps.step(1)
    assert clock.now == 1100
    assert caplog.text.count("has waited 600 s for its average") == 1
    peer.offer(1, [300, 400], serial=2)
    steps.step(1)
    assert peer.module.values() == [100, 200, 300, 400]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_saves_the_step_and_the_next_one_waits_again(peer, steps, monkeypatch, number):
    def send_signal():
        peer.shared.has_offered.wait = threading.Event().wait
        signal.raise_signal(number)

    monkeypatch.setattr(last_steps, "NEXT_STEP_TIMEOUT_S", 60)
    saves_at_signal = []
    shutdown = Shutdown()
    participant = SimpleNamespace(shut_down=lambda ends: steps.shut_down())
    with contextlib.ExitStack() as undo:
        handler = signal.signal(number, lambda *_: saves_at_signal.append(peer.saves))
        undo.callback(signal.signal, number, handler)
        shutdown.add(participant)
        undo.callback(shutdown.forget)
        peer.request(0, waits=True)
        script(peer, send_signal)
        steps.step(1)
        shutdown.hold()
    assert saves_at_signal == [1]
    changes = [(update.fragment, update.values[0] - update.base[0]) for update in peer.updates()]
    assert changes == [(0, 1), (0, 0), (1, 1)]

    peer.request(0, serial=3, waits=True)
    script(peer, lambda: peer.offer(0, [100, 200], serial=4))
    steps.step(1)
    assert peer.module.values() == [100, 200, 31, 41]


def test_an_exception_after_half_an_average_loses_no_step(caplog):
    def interrupt():
        raise KeyboardInterrupt

    with LoneLoop(fragments=4) as peer:
        steps = LastSteps(peer.loop, peer, ModelAccess(peer.model, peer.model.read), "none")
        steps.join(0)
        peer.train()
        peer.request(0, 1, waits=True)
        script(peer, lambda: peer.offer(0, [100], serial=1), interrupt)
        with pytest.raises(KeyboardInterrupt):
            steps.step(1)
        assert peer.submitted() == [11, 21]
        steps.break_off()
        assert (peer.submitted(), peer.saves, caplog.text) == ([100, 21, 31, 41], 1, "")


def test_a_handler_may_close_the_peer_during_the_wait(peer, steps):
    script(
        peer,
        lambda: peer.offer(0, [100, 200], serial=1),
        lambda: steps.finish(0, 0) or pytest.fail("the average counts as other weights"),
        lambda: pytest.fail("it still waits"),
    )
    steps.step(1)
    assert peer.submitted() == [11, 21, 31, 41, 100, 200, 31, 41]


def test_short_waits_without_an_answer_end_after_a_step_and_become_rare():
    """As when one thread steps two peers in turn. A step takes a second."""
    clock = SimpleNamespace(seconds=0)
    waits = {}

    def wait(seconds):
        clock.seconds += seconds

    with LoneLoop(clock_ns=lambda: round(clock.seconds * 1e9)) as peer:
        steps = LastSteps(peer.loop, peer, ModelAccess(peer.model, peer.model.read), "none")
        steps.join(0)
        peer.shared.has_offered.wait = wait
        for step in range(1000):
            peer.request(0, 1, serial=2 * step)
            peer.shared.sync_request = peer.shared.sync_request._replace(step_time=TICKS_IN_S)
            peer.train()
            begun = clock.seconds
            steps.step(1)
            waits[step] = clock.seconds - begun
    assert max(waits.values()) == pytest.approx(1)
    assert 3 <= clock.seconds <= 20
