"""What a Loop submits and loads. The model begins as [10, 20 | 30, 40], and 40 is a buffer."""

import math
import time
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from support.peer.training.lone_loop import LoneLoop, Vector

from healmpi import UsageError
from healmpi.peer.shared_state import OtherSteps, SharedState, SyncRequest
from healmpi.peer.training.model.borrowed import BorrowedModel
from healmpi.peer.training.samples import count_of


@pytest.fixture
def peer():
    with LoneLoop() as peer:
        assert peer.loop.join(0)
        yield peer


def carried_count(count):
    other = Vector()
    other.count += count
    return BorrowedModel(other).carried()


def test_joining_loads_the_model_and_the_carried_state():
    with LoneLoop() as peer:
        peer.shared.carried = carried_count(7)
        peer.loop.join(0)
        assert peer.module.values() == [10, 20, 30, 40]
        assert peer.module.count == 7
        assert peer.loop.loads == 2
        assert not peer.loop.is_interrupted


def test_joining_gives_up_after_one_timeout_without_a_new_piece():
    waits = []

    def wait(seconds):
        waits.append(seconds)
        peer.shared.pieces = min(len(waits), 2)

    with LoneLoop() as peer:
        peer.shared.offers = []
        peer.shared.has_joined.clear()
        peer.shared.has_joined.wait = wait
        assert not peer.loop.join(5)
    assert waits == [5, 5, 5]


@pytest.mark.parametrize(("team_steps", "rate"), [(99, 1), (100, 1 / 20)])
def test_a_newcomer_to_a_team_of_a_hundred_steps_warms_up(team_steps, rate):
    with LoneLoop() as peer:
        peer.shared.progress = OtherSteps(1, team_steps)
        peer.loop.join(0)
        peer.module.weight.grad = torch.ones(3)
        torch.optim.Adam(peer.module.parameters(), lr=1).step()
        assert peer.module.values()[0] == pytest.approx(10 - rate)


def test_a_step_is_counted_and_wakes_the_thread_only_if_that_waits(peer):
    peer.step()
    assert peer.wakes == 0
    peer.shared.awaits_step = True
    peer.step()
    assert peer.wakes == 1
    assert (peer.shared.samples, peer.loop.progress, peer.loop.unsent_steps) == (16, 2, 2)
    assert peer.updates() == []


def test_the_progress_is_that_of_the_team_whose_model_the_loop_has(peer):
    peer.step()
    peer.shared.progress = OtherSteps(1, 50)
    assert peer.loop.progress == 51
    peer.shared.progress = OtherSteps(2, 900)
    assert peer.loop.progress == 51


def test_a_request_is_answered_once_at_its_step(peer):
    peer.request(1, step=2)
    for _ in range(3):
        peer.step()
    (first,) = peer.updates()
    assert (first.epoch, first.serial, first.fragment, first.step, first.steps) == (1, 1, 1, 2, 2)
    assert (first.base.tolist(), first.values.tolist(), first.linger) == ([30, 40], [32, 42], None)
    assert (peer.wakes, peer.loop.unsent_steps, peer.loop.is_interrupted) == (1, 3, False)
    peer.request(1, serial=1, step=5)
    peer.step()
    peer.step()
    (second,) = peer.updates()
    assert (second.serial, second.step, second.steps, second.base.tolist()) == (2, 5, 3, [32, 42])


def test_the_request_of_another_team_is_ignored(peer):
    peer.shared.sync_request = SyncRequest(epoch=2, serial=0, step=0)
    peer.step()
    assert peer.updates() == []


def test_an_update_has_the_processor_time_since_the_first_fragment():
    """Each load costs 3 µs here, and each step of the user 100 µs."""
    peers = []

    def clock_ns():
        return 5000 + sum(3000 * peer.loop.loads + 100_000 * peer.shared.steps for peer in peers)

    with LoneLoop(clock_ns=clock_ns) as peer:
        peers.append(peer)
        peer.loop.join(0)
        for _ in range(2):
            peer.offer(0, [1, 2])
            peer.step()
        peer.loop.flush()
        assert [update.cost for update in peer.updates()] == [6, 0]


def test_an_offer_keeps_the_unsent_steps_and_replaces_the_buffers(peer):
    peer.offer(1, [300, 400])
    peer.request(1)
    peer.step()
    assert peer.module.values() == [11, 21, 301, 400]
    assert peer.shared.taken[1] is peer.shared.offers[1]
    (update,) = peer.updates()
    assert (update.base.tolist(), update.values.tolist()) == ([300, 400], [301, 41])


def test_an_offer_that_lacks_the_last_update_is_skipped(peer):
    peer.loop.flush()
    peer.offer(0, [100, 200], serial=0)
    peer.step()
    assert peer.module.values() == [11, 21, 31, 41]
    peer.offer(0, [100, 200], serial=1)
    peer.step()
    assert peer.module.values() == [102, 202, 32, 42]


def test_each_step_loads_one_fragment_and_none_starves():
    with LoneLoop(fragments=4) as peer:
        peer.loop.join(0)
        for step in range(1, 6):
            for fragment in range(4):
                peer.offer(fragment, [step])
            peer.step(0)
        assert peer.module.values() == [4, 5, 2, 3]


def test_a_request_is_not_answered_without_the_offer_that_came_before_it(peer):
    class Overtaken(SharedState):
        @property
        def sync_request(self):
            peer.offer(0, [100, 200])
            return SyncRequest(epoch=1, serial=0, step=0)

    peer.shared.__class__ = Overtaken
    peer.step()
    assert peer.submitted() == [101, 201]


@pytest.mark.parametrize("waits", [False, True])
def test_a_due_step_submits_although_the_thread_at_once_asks_for_the_next_one(peer, waits):
    class Prompt(SharedState):
        @property
        def sync_request(self):
            return SyncRequest(epoch=1, serial=0, step=self.steps + 1, waits=waits)

    peer.shared.__class__ = Prompt
    peer.step()
    assert peer.submitted() == [11, 21]
    assert peer.loop.is_waiting == waits


def test_rounding_to_16_bits_is_not_submitted_as_a_change():
    with LoneLoop(dtype=torch.bfloat16) as peer:
        peer.loop.join(0)
        peer.offer(0, [256.5, 20])
        peer.loop.flush()
        update = peer.updates()[0].widened()
        assert update.values.tolist() == update.base.tolist() == [256, 20]


def test_a_diverged_model_is_reset_in_all_fragments_with_one_warning(peer, caplog):
    for serial in range(2):
        peer.request(0, serial=serial)
        peer.step(math.nan)
        assert peer.submitted() == [10, 20]
        assert peer.module.values() == [10, 20, 30, 40]
    assert caplog.text.count("not finite, so it is reset") == 1


@pytest.mark.parametrize(
    ("change", "has_submitted", "warns"), [(1, False, True), (0, False, False), (1, True, False)]
)
def test_a_new_team_replaces_the_model(peer, caplog, change, has_submitted, warns):
    peer.step(change)
    if has_submitted:
        peer.loop.flush()
    peer.enter(2, [1, 2, 3, 4])
    peer.request(0)
    peer.step(change)
    assert peer.module.values() == [1, 2, 3, 4]
    update = peer.updates()[-1]
    assert (update.epoch, update.serial, update.steps) == (2, 1, 0)
    assert ("steps are lost" in caplog.text) == warns


def test_a_single_step_that_a_new_team_replaces_is_told(peer, caplog):
    peer.enter(2, [1, 2, 3, 4])
    peer.step(1)
    assert "the last step is lost" in caplog.text


def test_a_finite_copy_is_submitted_on_top_of_the_last_offer(peer):
    peer.step()
    peer.offer(0, [100, 200], serial=9)
    peer.offer(1, [300, 400])
    assert not peer.loop.submit_copy(np.float32([1, 2, 3, math.inf]))
    assert peer.loop.submit_copy(np.float32([12, 22, 32, 42]))
    assert peer.submitted() == [12, 22, 302, 42]
    assert peer.module.values() == [11, 21, 31, 41]
    assert peer.loop.unsent_steps == 0


@pytest.mark.parametrize(("ending", "steps"), [("submit_last", 1), ("end_without_model", 0)])
def test_only_the_last_fragment_says_that_the_loop_has_ended(peer, ending, steps):
    peer.step()
    getattr(peer.loop, ending)(2.5)
    updates = [(update.values[0], update.steps, update.linger) for update in peer.updates()]
    assert updates == [(10 + steps, steps, None), (30 + steps, steps, 2_500_000)]


@pytest.mark.parametrize(("is_hurried", "waits"), [(False, [1, 2, 3]), (True, [])])
def test_the_last_fragments_wait_for_their_requests(monkeypatch, is_hurried, waits):
    serials = []

    def request_next(seconds):
        serials.append(peer.shared.updates.qsize())
        peer.request(serial=serials[-1])

    clock = SimpleNamespace(monotonic=time.monotonic, sleep=request_next)
    monkeypatch.setattr("healmpi.peer.training.loop.time", clock)
    with LoneLoop(fragments=4) as peer:
        peer.loop.join(0)
        peer.loop.is_hurried |= is_hurried
        peer.loop.submit_last(0, patience_s=60)
    assert serials == waits


def test_the_last_model_is_loaded_where_it_has_the_last_update(peer):
    peer.loop.submit_last(0)
    peer.offer(0, [1, 2], serial=0)
    peer.offer(1, [3, 40 + 2**-18], serial=2)
    peer.shared.settled = carried_count(5)
    peer.shared.final_warning = "a slice"
    peer.shared.has_ended.set()
    assert peer.loop.take_last() == "a slice"
    assert peer.module.values() == [10, 20, 3, 40 + 2**-18]
    assert peer.module.count == 5


@pytest.mark.parametrize("method", ["join", "step", "submit_last", "end_without_model"])
def test_the_failure_of_the_background_thread_is_raised_in_the_loop(peer, method):
    peer.shared.failure = OSError("broken")
    with pytest.raises(OSError, match="broken"):
        getattr(peer.loop, method)(0)


def test_samples_are_whole_numbers_up_to_a_limit():
    allowed = [None, 0, torch.tensor(5), 2**22]
    assert [count_of(samples, is_needed=False) for samples in allowed] == [0, 0, 5, 2**22]
    for samples in None, -1, 2**22 + 1, True, 2.0, torch.tensor([5]):
        with pytest.raises(UsageError, match="number of samples"):
            count_of(samples, is_needed=True)


def test_a_handler_that_closes_the_peer_inside_a_step_hands_over_its_last_updates():
    with LoneLoop() as peer, peer.loop._syncing():
        peer.loop.submit_last(linger_s=0)
        assert peer.shared.updates.qsize() == 2
