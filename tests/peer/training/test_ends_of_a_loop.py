"""What LastSteps submits, saves and reports when a loop ends in each way."""

import math
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
from support.launch import wait_until
from support.peer.training.lone_loop import LoneLoop

from healmpi.peer.training import last_steps
from healmpi.peer.training.last_steps import LastSteps, ModelAccess

TRAINED = [12, 22, 32, 42]


@pytest.fixture
def peer(monkeypatch):
    monkeypatch.setattr(last_steps, "NEXT_STEP_TIMEOUT_S", 0)
    monkeypatch.setattr(last_steps, "NEEDED_STEP_TIMEOUT_S", 60)
    with LoneLoop() as peer:
        yield peer


def after_two_steps(peer, **changes):
    access = ModelAccess(peer.model, peer.model.read)._replace(**changes)
    steps = LastSteps(peer.loop, peer, access, "none")
    assert steps.join(0)
    for _ in range(2):
        peer.train()
        steps.step(1)
    return steps


def test_an_exception_submits_and_saves_once(peer, caplog):
    steps = after_two_steps(peer)
    steps.break_off()
    steps.break_off()
    assert (peer.submitted(), peer.saves, caplog.text) == (TRAINED, 1, "")


@pytest.mark.parametrize(("change", "is_trained"), [(2, True), (2.25, False)])
def test_weights_count_as_trained_within_two_steps(peer, caplog, change, is_trained):
    steps = after_two_steps(peer)
    peer.train(change)
    assert steps.finish(0, 0) == is_trained
    steps.break_off()
    assert peer.submitted() == ([14, 24, 34, 44] if is_trained else [10, 20, 30, 40])
    assert ("other weights" in caplog.text) != is_trained
    assert peer.saves == 0


def test_a_distant_average_is_not_taken_for_other_weights(peer):
    steps = after_two_steps(peer)
    peer.offer(0, [500, 600])
    steps.step(1)
    assert steps.finish(0, 0)


def failing_read():
    raise RuntimeError("no device")


@pytest.mark.parametrize(
    ("read", "why"),
    [
        (failing_read, "the model cannot be read (no device)"),
        (lambda: None, "another rank has not given its trained shard"),
        (lambda: np.full(4, math.nan, np.float32), "the model is not finite"),
    ],
)
def test_lost_steps_are_reported_once_with_the_reason(peer, caplog, read, why):
    steps = after_two_steps(peer, read=read)
    steps.shut_down()
    steps.break_off()
    assert caplog.messages == [f"the last 2 steps have reached neither team nor checkpoint: {why}"]
    assert (peer.submitted(), peer.saves) == ([], 2)


def test_weights_that_are_swapped_in_during_the_copy_are_not_submitted(peer, caplog):
    def read():
        peer.train(100)
        return peer.model.read()

    after_two_steps(peer, read=read).break_off()
    assert peer.submitted() == []
    assert "other weights" in caplog.text


def test_a_failed_peer_submits_nothing(peer, caplog):
    steps = after_two_steps(peer)
    peer.shared.failure = OSError()
    steps.break_off()
    assert peer.submitted() == []
    assert "the peer has failed" in caplog.text


@pytest.mark.parametrize("has_lost_rank", [False, True])
def test_an_interrupted_load_spoils_the_model_unless_a_rank_has_died(peer, has_lost_rank):
    steps = after_two_steps(peer, has_lost_rank=lambda: has_lost_rank)
    peer.offer(0, [])
    with pytest.raises(ValueError, match="expected a vector of length 2"):
        steps.step(1)
    steps.break_off()
    assert peer.submitted() == (TRAINED if has_lost_rank else [])


def test_a_shutdown_needs_no_further_step_and_the_loop_may_go_on(peer):
    steps = after_two_steps(peer)
    steps.shut_down()
    steps.shut_down()
    steps.step(1)
    assert (peer.submitted(), peer.saves, peer.hurried_saves, steps.shutdowns) == (TRAINED, 2, 0, 0)
    assert peer.loop.is_hurried


@pytest.mark.parametrize("is_site", [False, True])
def test_the_shutdown_of_a_site_or_with_other_weights_waits_for_a_step(peer, is_site):
    steps = after_two_steps(peer, is_site=is_site)
    peer.train(1 if is_site else 100)
    with ThreadPoolExecutor() as pool:
        shutdown = pool.submit(steps.shut_down)
        wait_until(lambda: peer.hurried_saves, 60, "the save before the step")
        steps.step(1)
        shutdown.result()
    assert [update.steps for update in peer.updates()] == [3, 3]
    assert (peer.saves, steps.shutdowns, peer.loop.is_interrupted) == (1, 1, False)


@pytest.mark.gpu
@pytest.mark.parametrize("has_step", [True, False])
def test_the_shutdown_leaves_a_gpu_to_the_loop_unless_no_step_comes(peer, monkeypatch, has_step):
    monkeypatch.setattr(last_steps, "GPU_STEP_TIMEOUT_S", 60 if has_step else 0)
    peer.module.cuda()
    steps = after_two_steps(peer)
    with ThreadPoolExecutor() as pool:
        shutdown = pool.submit(steps.shut_down)
        if has_step:
            wait_until(lambda: peer.hurried_saves, 60, "the save before the step")
            steps.step(1)
        shutdown.result()
    assert (peer.submitted(), peer.saves, steps.shutdowns) == (TRAINED, 1, has_step)


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_slow_disk_is_reported_unless_the_thread_has_ended(peer, monkeypatch, caplog, has_ended):
    monkeypatch.setattr(last_steps, "SAVE_TIMEOUT_S", 0)
    peer.has_slow_disk = True
    if has_ended:
        peer.shared.has_ended.set()
    after_two_steps(peer).break_off()
    assert ("the state after 2 steps is not saved yet" in caplog.text) != has_ended
    assert peer.shared.flushed.is_set()
