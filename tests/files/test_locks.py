"""Locks exclude other processes, which here make the system calls of the released versions."""

from __future__ import annotations

import contextlib
import errno
import os
import subprocess
import sys
import threading
import time

import pytest

from healmpi.files.locks import Kind, ProcessLock, Taken, acquire
from healmpi.peer.checkpoint.folder import Folder
from healmpi.results import ResultsError
from healmpi.results.folder import PartsFolder
from healmpi.results.peer_log_writer import LogWriter

OTHER_PROCESS = """
import fcntl, sys
file = open(sys.argv[1], "a")
try:
    getattr(fcntl, sys.argv[2])(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    print("granted", flush=True)
except BlockingIOError:
    print("refused", flush=True)
sys.stdin.read()
"""

SYSTEM_CALLS = {Kind.EXCLUSIVE: "flock", Kind.SHARED: "flock", Kind.PROCESS: "lockf"}


@pytest.fixture
def path(tmp_path):
    return tmp_path / "lock"


@contextlib.contextmanager
def other_process(path, system_call, inherits=()):
    """Yield a process that has tried to lock the file, and whether it holds the lock."""
    command = [sys.executable, "-S", "-c", OTHER_PROCESS, path, system_call]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, pass_fds=inherits) as process:
        yield process, {b"granted\n": True, b"refused\n": False}[process.stdout.readline()]


def is_free(path, system_call):
    with other_process(path, system_call) as (_, is_granted):
        return is_granted


@pytest.mark.parametrize("kind", Kind)
def test_a_lock_lasts_until_its_file_is_closed(path, kind):
    with path.open("a+") as file:
        assert acquire(file.fileno(), kind)
        assert not is_free(path, SYSTEM_CALLS[kind])
    assert is_free(path, SYSTEM_CALLS[kind])


@pytest.mark.parametrize("kind", Kind)
def test_a_wait_ends_at_its_deadline_or_with_the_holder(path, kind):
    with other_process(path, SYSTEM_CALLS[kind]) as (holder, _), path.open("a+") as file:
        start = time.monotonic()
        assert not acquire(file.fileno(), kind, wait_s=0.03)
        assert time.monotonic() >= start + 0.03
        killer = threading.Timer(0.03, holder.kill)
        killer.start()
        assert acquire(file.fileno(), kind, wait_s=60)
        killer.join()


def test_shared_locks_exclude_only_an_exclusive_one(path):
    with path.open("a+") as first, path.open() as second, path.open("a") as third:
        assert acquire(first.fileno(), Kind.SHARED)
        assert acquire(second.fileno(), Kind.SHARED)
        assert not acquire(third.fileno())


@pytest.mark.parametrize(("kind", "is_kept"), [(Kind.EXCLUSIVE, True), (Kind.PROCESS, False)])
def test_the_kind_decides_whether_a_child_keeps_the_lock(path, tmp_path, kind, is_kept):
    with path.open("a") as file:
        assert acquire(file.fileno(), kind)
        with other_process(tmp_path / "unrelated", "flock", inherits=[file.fileno()]):
            file.close()
            assert is_free(path, SYSTEM_CALLS[kind]) != is_kept


@pytest.mark.parametrize(
    ("kind", "number", "is_granted"),
    [
        (Kind.EXCLUSIVE, errno.ENOSYS, True),
        (Kind.SHARED, errno.ENOTSUP, True),
        (Kind.PROCESS, errno.ENOLCK, True),
        (Kind.PROCESS, errno.EACCES, False),  # POSIX allows it in place of EAGAIN
    ],
)
def test_a_file_system_without_locks_grants_them(path, monkeypatch, kind, number, is_granted):
    def fail(*_):
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(f"fcntl.{SYSTEM_CALLS[kind]}", fail)
    with path.open("a+") as file:
        assert acquire(file.fileno(), kind) == is_granted


def test_a_process_is_refused_its_own_lock_under_any_name_and_keeps_it(path, tmp_path):
    (tmp_path / "link").symlink_to(tmp_path)
    with contextlib.closing(ProcessLock(path)) as lock:
        assert lock.acquire()
        with pytest.raises(Taken):
            ProcessLock(tmp_path / "link" / path.name)
        assert not is_free(path, "lockf")


def test_closing_a_lock_again_does_not_end_the_next_one(path):
    first = ProcessLock(path)
    first.close()
    with contextlib.closing(ProcessLock(path)) as second:
        assert second.acquire()
        first.close()
        assert not is_free(path, "lockf")


def test_a_link_is_no_lock_file(path, tmp_path):
    path.symlink_to(tmp_path / "elsewhere")
    with pytest.raises(OSError, match="symbolic links"):
        ProcessLock(path)
    assert os.listdir(tmp_path) == ["lock"]


@pytest.mark.parametrize(
    ("take", "name", "system_call"),
    [
        (lambda folder: PartsFolder(folder / "a.h5").hold(), "a.h5.parts/lock", "flock"),
        (lambda folder: LogWriter(folder / "a.h5"), "a.h5.lock", "lockf"),
        (Folder, "team.lock", "lockf"),
    ],
    ids=["run", "log", "checkpoints"],
)
def test_a_released_version_is_kept_out(tmp_path, take, name, system_call):
    (tmp_path / name).parent.mkdir(exist_ok=True)
    with contextlib.closing(take(tmp_path)):
        assert not is_free(tmp_path / name, system_call)
    assert is_free(tmp_path / name, system_call)


def test_a_log_that_was_refused_opens_once_its_writer_has_ended(tmp_path):
    refused = pytest.raises(ResultsError, match="another peer is writing it")
    with other_process(tmp_path / "a.h5.lock", "lockf"), refused:
        LogWriter(tmp_path / "a.h5")
    LogWriter(tmp_path / "a.h5").close()
