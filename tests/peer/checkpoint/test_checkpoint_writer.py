"""When a CheckpointWriter saves, and with which state a peer resumes."""

import contextlib
import errno
import math
import os
import threading

import numpy as np
import pytest
import torch

from healmpi import UsageError
from healmpi.peer.checkpoint.folder import Folder, read_latest
from healmpi.peer.checkpoint.resume import start_of
from healmpi.peer.checkpoint.writer import CheckpointWriter, interval_of
from healmpi.peer.options import plan_of
from healmpi.peer.protocol.training_history import SAVED, Training
from healmpi.peer.training.initial_state import adapted, model_info_of, state_of, steps_in
from healmpi.peer.training.model.borrowed import BorrowedModel


def model_and_info(value=-1.0, size=2, **options):
    model = BorrowedModel(torch.nn.ParameterList([torch.full((size,), float(value))]))
    return model, model_info_of(model, plan_of(options, None))


def state(steps, training=1, size=2):
    """A snapshot whose weights equal its steps."""
    snapshot = state_of(*model_and_info(steps, size), steps)
    return snapshot._replace(training=Training(training, SAVED, ((training, steps),)))


@pytest.fixture
def writer(tmp_path):
    with contextlib.closing(Folder(tmp_path / "own")) as folder:
        yield CheckpointWriter(folder, interval=100)


def save(writer, now, version, steps):
    writer.save(now, version, lambda: state(steps))
    writer.wait()


def test_the_interval_is_a_minute_by_default_and_at_least_half_a_second():
    intervals = [interval_of("every", seconds, "folder") for seconds in (None, 0.5, 1e308)]
    assert intervals == [60_000_000, 500_000, 10**15]
    for seconds, folder in (0.49, "f"), (math.inf, "f"), (True, "f"), (5, None):
        with pytest.raises(UsageError, match="every"):
            interval_of("every", seconds, folder)


def test_a_save_is_due_one_interval_after_the_last_or_when_hurried(writer):
    assert [writer.is_due(99), writer.is_due(100)] == [False, True]
    save(writer, 130, "a", steps=5)
    assert [writer.is_due(229), writer.is_due(230)] == [False, True]
    writer.hurry()
    assert writer.is_due(0)


def test_only_a_new_version_is_saved(writer, caplog):
    for now, version in enumerate(["a", "b", "b", None]):
        save(writer, now, version, steps=10 + now)
    assert (writer.saved, writer.folder.load().progress, caplog.text) == ((11, 1), 11, "")


def test_a_full_disk_is_reported_once_and_the_save_is_repeated(writer, monkeypatch, caplog):
    def fail(descriptor):
        raise OSError(errno.ENOSPC, "no room")

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fail)
        save(writer, 1, "a", steps=5)
        save(writer, 2, "a", steps=5)
    assert (writer.saved, writer.error) == (None, "no room")
    save(writer, 3, "a", steps=5)
    assert (writer.saved, writer.error) == ((5, 3), "")
    failure, recovery = caplog.messages
    assert "(no room)" in failure and recovery.endswith("again")


def test_a_slow_disk_blocks_nobody_and_gets_no_second_save(writer, monkeypatch):
    answers = threading.Event()
    monkeypatch.setattr(os, "fsync", lambda descriptor: answers.wait(60))
    with monkeypatch.context() as patch:
        patch.setattr("healmpi.peer.checkpoint.writer.WRITE_TIMEOUT_S", 0)
        save(writer, 1, "a", steps=5)
        save(writer, 2, "b", steps=6)
    assert not writer.is_due(1000)
    assert writer.error == "the disk has not answered for 0 s"
    answers.set()
    writer.wait()
    assert writer.saved == (5, 1)


def test_a_program_that_can_start_no_thread_still_saves(writer, monkeypatch):
    def refuse(thread):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    save(writer, 1, "a", steps=5)
    assert writer.saved == (5, 1)


# Resuming.


def resumed(writer, steps=0, neighbours=()):
    """The steps and the first weight of the start. The user's model has the weights -1."""
    start, _ = start_of(*model_and_info(), steps, writer, neighbours)
    return start.progress, start.fragments[0][0]


def folders_with(tmp_path, *states):
    """Each folder has changed later than the one before."""
    paths = [tmp_path / str(number) for number in range(len(states))]
    for number, path in enumerate(paths):
        with contextlib.closing(Folder(path)) as folder:
            if states[number] is not None:
                folder.save(states[number])
        os.utime(path, (number, number))
    return paths


def test_a_model_with_more_steps_replaces_the_checkpoint_which_is_kept(writer, caplog):
    assert resumed(None, steps=3) == resumed(writer, steps=3) == (3, -1)
    writer.folder.save(state(5))
    assert resumed(writer, steps=5) == (5, 5)
    assert not writer.has_pending_backup
    assert resumed(writer, steps=6) == (6, -1)
    assert writer.has_pending_backup and writer.is_due(0)
    save(writer, 1, None, steps=6)
    (kept,) = (writer.folder.path / "given-up").iterdir()
    assert read_latest(kept, "").progress == 5
    assert (
        f"has 6 steps, so it replaces the checkpoint of 5 steps, which is kept in {kept}"
        in caplog.text
    )
    assert (writer.has_pending_backup, writer.saved, writer.error) == (False, None, "")


def test_the_checkpoint_of_a_neighbour_needs_no_backup(writer, tmp_path):
    assert writer.queue_backup(state(5)._replace(folder=tmp_path)) == tmp_path
    assert not writer.has_pending_backup


@pytest.mark.parametrize(("own_steps", "folder"), [(5, "1"), (9, "own"), (12, "own")])
def test_the_furthest_folder_of_the_same_training_wins(writer, tmp_path, caplog, own_steps, folder):
    writer.folder.save(state(own_steps))
    neighbours = folders_with(tmp_path, state(7), state(9), state(50, training=2))
    assert start_of(*model_and_info(), 0, writer, neighbours)[0].folder == tmp_path / folder
    assert caplog.text == ""


def test_a_new_folder_does_not_choose_among_several_trainings(writer, tmp_path):
    neighbours = folders_with(tmp_path, state(50), state(1, training=2))
    with pytest.raises(UsageError, match=r"several trainings, as in .*0 and .*1\."):
        resumed(writer, neighbours=neighbours)


def test_neighbours_that_are_empty_damaged_or_of_another_model_are_skipped(
    writer, tmp_path, caplog
):
    neighbours = folders_with(tmp_path, None, state(9), state(8), state(7, size=3), state(6))
    next(neighbours[1].glob("*.npz")).write_bytes(b"")
    flipped = next(neighbours[2].glob("*.npz"))
    flipped.write_bytes(flipped.read_bytes()[:-1] + b"?")
    assert resumed(writer, neighbours=neighbours) == (6, 6)
    assert ["is not used" in message for message in caplog.messages] == [True] * 3


def test_an_own_folder_of_another_model_is_refused(writer):
    writer.folder.save(state(5, size=3))
    with pytest.raises(UsageError, match=r"is \[2\] here and \[3\] there"):
        resumed(writer)


@pytest.mark.parametrize(
    ("outer", "saved", "expected"),
    [("nesterov", [[3, 4]], [[3, 4]]), ("nesterov", [], [[0, 0]]), ("none", [[3, 4]], [])],
)
def test_the_momentum_follows_the_present_options(outer, saved, expected):
    _, info = model_and_info(rule={"outer": outer})
    start = adapted(state(5)._replace(momentum=np.float32(saved)), info)
    assert [fragment.tolist() for fragment in start.momentum] == expected
    assert start.schema.options == {"rule": {"outer": outer}}


def test_the_progress_of_a_model_is_a_whole_number_of_steps():
    assert [*map(steps_in, (None, 0, torch.tensor(4), 2**48))] == [None, 0, 4, 2**48]
    for progress in -1, 2**48 + 1, True, 2.0:
        with pytest.raises(UsageError, match="whole number of steps"):
            steps_in(progress)
