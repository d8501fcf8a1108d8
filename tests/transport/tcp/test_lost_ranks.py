"""Runs of --hosts go on when ranks freeze or die, and take back those that are started again."""

import os
import re
import signal
import threading

import h5py
import numpy as np
import pytest
from support.clocks import realtime_runs
from support.launch import python, sets, start_forked, wait_for_start, wait_until

from healmpi.results.folder import PartsFolder

SHORT = ["clock.kind=realtime", "clock.slack_ms=10", "clock.period_s=0.25", "run.nodes=9"]

TINY, ENDLESS = realtime_runs.drawn.TINY, "run.cycles=100000"


class Rank:
    """A process, and what it has printed so far."""

    def __init__(self, command, folder):
        self.process, self.text = start_forked(command, folder), ""
        pipes = self.process.stdout, self.process.stderr
        self._readers = [threading.Thread(target=self._read, args=(pipe,)) for pipe in pipes]
        for reader in self._readers:
            reader.start()

    def _read(self, pipe):
        with pipe:
            for line in pipe:
                self.text += line

    def says(self, pattern, times=1):
        wait_until(
            lambda: len(re.findall(pattern, self.text)) >= times or self._has_ended(), 120, pattern
        )
        assert len(re.findall(pattern, self.text)) >= times, self.text

    def _has_ended(self):
        return not any(reader.is_alive() for reader in self._readers)

    def code(self):
        wait_until(self._has_ended, 120, "the rank has ended")
        return self.process.wait(120)

    def kill(self):
        self.process.kill()
        self.code()


@pytest.fixture
def run(tmp_path):
    """A function that starts three ranks. It returns them, and a function that starts one more."""
    started = []

    def begin(*settings, timeout="30"):
        hosts = ",".join(f"127.0.0.1:{port}" for port in realtime_runs.free_ports(3))
        command = [python(), "-m", "healmpi", "run", "--hosts", hosts, "-o", tmp_path / "x.h5"]
        command += ["--host-timeout", timeout, *sets(*SHORT, *settings)]

        def another(*more, folder=tmp_path):
            started.append(Rank([*command, *more], folder))
            return started[-1]

        first = [another() for _ in range(3)]
        wait_for_start(tmp_path / "x.h5")
        return sorted(first, key=lambda one: re.findall(r"this is rank (\d)", one.text)), another

    yield begin
    for one in started:
        one.kill()


def test_a_frozen_rank_is_dropped_and_named_and_ends_when_it_wakes_up(run, tmp_path):
    """It is rank 0, which holds the lock. Nothing waits for it before the end of the run."""
    (frozen, first, other), _ = run(*TINY, "run.cycles=16", timeout="4")
    pid = int(PartsFolder(tmp_path / "x.h5").lock.read_text().split()[1])
    os.kill(pid, signal.SIGSTOP)
    assert first.code() == other.code() in (0, 3), first.text
    assert re.search(r"rank 0 on \S+ died in cycle", first.text)
    results = (tmp_path / "x.h5").read_bytes()
    os.kill(pid, signal.SIGCONT)
    assert frozen.code() == 1 and (tmp_path / "x.h5").read_bytes() == results, frozen.text


def test_one_of_two_dead_ranks_returns_alone(run, tmp_path):
    (zero, one, two), another = run(*TINY, "run.cycles=40")
    zero.kill()
    one.kill()
    two.says(r"\d+/40 \[")  # it has taken over the progress lines
    back = another()  # it takes the first free port
    assert back.code() == two.code() in (0, 3), back.text + two.text
    path = tmp_path / "x.h5"
    assert realtime_runs.complaints(path) == []
    with h5py.File(path) as file:
        assert file["cycles/alive"][-1].tolist() == [1, 1, 1, 0, 0, 0, 1, 1, 1]
        incidents = [text.decode() for text in file["ranks/incident"]]
        crashed = file["faults/node"][:].tolist().count(3)
    assert "back in cycle" in incidents[0] and crashed == 1
    assert " died " in incidents[1] and "back" not in incidents[1]


def test_a_restart_that_differs_is_refused_alone_and_told_why(run, tmp_path):
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    for folder, seed in (tmp_path, 1), (elsewhere, 2):
        x = np.random.default_rng(seed).normal(size=(200, 3)).astype(np.float32)
        np.savez(folder / "d.npz", x=x, y=(x[:, 0] > 0).astype(np.int64))
    (zero, one, two), another = run(
        ENDLESS, "data.dataset=npz", "data.file=d.npz", "model.name=logistic"
    )
    zero.kill()
    wrong = another(*sets("run.seed=9"))
    assert wrong.code() == 2 and "run.seed is 9 here, but not set there" in wrong.text
    assert "are back" not in one.text

    # Other samples show only when the others have paused for it.
    wrong = another(folder=elsewhere)
    assert wrong.code() == 2 and "cannot join the run" in wrong.text, wrong.text
    assert "expected the same samples" in wrong.text
    one.says("continuing after")
    (tmp_path / "x.h5.stop").touch()
    assert one.code() == two.code() == 75 and "x.h5.stop exists" in one.text
    assert not list(tmp_path.glob(".*"))
