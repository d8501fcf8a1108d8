"""On SIGTERM a peer submits its last steps and saves. Then the signal takes its course."""

import faulthandler
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
import time
import traceback

import pytest
import torch
from support.launch import wait_until
from support.peer.peers import DEADLINE_S, Tally, Team, free_address

import healmpi
from healmpi.peer.checkpoint.folder import read_latest
from healmpi.peer.shutdown import SHUTDOWN
from healmpi.peer.training.loop import Loop

FORK = multiprocessing.get_context("fork")

NO_ROUNDS = {"learner.local_steps": 10**6}
"""Only a shutdown or the end submits steps."""


def run(team, folder, loop, handler=signal.SIG_DFL):
    """Run `loop(step)` in a forked peer, beside one that watches. Returns its exit code.

    Its checkpoint and the watcher must have all the steps that it has made.
    """
    steps = FORK.RawValue("i")
    address = team.addresses[0] = free_address()

    def work():
        torch.set_num_threads(1)
        signal.signal(signal.SIGTERM, handler)
        signal.signal(signal.SIGUSR1, signal.SIG_DFL)  # MPICH sets a handler
        model = Tally()
        where = {"join": address, "key": team.key, "checkpoint": folder / "state"}
        with healmpi.Peer(model, **where, options=NO_ROUNDS, linger=0.1) as peer:

            def step():
                time.sleep(0.01)
                model.counts.data[1] += 1
                steps.value += 1
                peer.step()

            for _ in range(20):
                step()
            loop(step)

    process = FORK.Process(target=work)
    process.start()
    team.callback(process.kill)
    watcher = team.add(0, options=NO_ROUNDS)
    process.join(DEADLINE_S)
    saved = read_latest(folder / "state", "")
    assert saved.progress == saved.fragments[0][1] == steps.value >= 20
    wait_until(lambda: watcher.global_model().counts[1] == steps.value, 30, "the steps arrive")
    wait_until(lambda: watcher.progress == steps.value, 30, "the steps are counted")
    return process.exitcode


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as made:
        yield made


def terminate():
    os.kill(os.getpid(), signal.SIGTERM)


def train_on(step):
    terminate()
    terminate()  # as from Slurm and from a launcher
    while True:
        step()


def evaluate(step):
    terminate()
    time.sleep(2 * DEADLINE_S)


def load_with_workers(step):
    os.setpgrp()
    for number, _ in enumerate(torch.utils.data.DataLoader(range(10**6), num_workers=1)):
        step()
        if number == 3:
            subprocess.run(["kill", "--", f"-{os.getpid()}"], start_new_session=True, check=True)
            time.sleep(0.3)


def fail(step):
    terminate()
    raise RuntimeError("a worker is dead")


@pytest.mark.parametrize(
    "loop", [pytest.param(train_on, marks=pytest.mark.smoke), evaluate, load_with_workers, fail]
)
def test_without_a_handler_the_process_ends_by_the_signal(team, tmp_path, loop):
    assert run(team, tmp_path, loop) == -signal.SIGTERM


def test_a_schedulers_signal_ends_the_process_after_the_shutdown(team, tmp_path):
    def loop(step):
        signal.raise_signal(signal.SIGUSR1)
        while True:
            step()

    assert run(team, tmp_path, loop) == -signal.SIGUSR1


def test_a_handler_that_ends_the_process_at_once_runs_after_the_shutdown(team, tmp_path):
    assert run(team, tmp_path, train_on, lambda *_: os._exit(42)) == 42


def test_a_later_handler_that_calls_the_one_before_runs_once_and_the_loop_may_go_on(team, tmp_path):
    calls = []

    def loop(step):
        def later(*arguments):
            calls.append(read_latest(tmp_path / "state", "").progress > 20)
            before(*arguments)

        before = signal.signal(signal.SIGTERM, later)
        step()
        terminate()
        while not calls:
            step()
        for _ in range(5):
            step()
        assert calls == [True, "earlier"]

    assert run(team, tmp_path, loop, lambda *_: calls.append("earlier")) == 0


def test_a_handler_that_python_does_not_know_stays(team, tmp_path):
    with (tmp_path / "stacks").open("w") as file:
        faulthandler.register(signal.SIGUSR2, file)
        try:
            with team.add(0):
                assert signal.getsignal(signal.SIGUSR2) == signal.SIG_DFL
        finally:
            faulthandler.unregister(signal.SIGUSR2)


def test_after_ctrl_c_a_loop_may_go_on_and_a_second_one_does_not_wait(team, tmp_path):
    def loop(step):
        signal.signal(signal.SIGINT, signal.default_int_handler)
        step()
        signal.raise_signal(signal.SIGINT)
        with pytest.raises(KeyboardInterrupt):
            signal.raise_signal(signal.SIGINT)
        for _ in range(20):
            step()
        SHUTDOWN.hold()
        train_on(step)

    assert run(team, tmp_path, loop) == -signal.SIGTERM


def test_workers_and_the_program_after_the_peer_have_the_signal_as_it_was(team):
    before = signal.getsignal(signal.SIGTERM)
    with team.add(0):
        assert signal.getsignal(signal.SIGTERM) != before
        worker = FORK.Process(target=lambda: sys.exit(signal.getsignal(signal.SIGTERM) != before))
        worker.start()
        worker.join(DEADLINE_S)
    assert worker.exitcode == 0
    assert signal.getsignal(signal.SIGTERM) == before


def test_sigterm_ends_the_wait_for_a_team_although_the_handler_only_sets_a_flag(tmp_path):
    def set_flag(*_):
        flags.append("stop")

    def stop():
        def is_waiting():
            frames = traceback.walk_stack(sys._current_frames()[main])
            return any(frame.f_code is Loop.join.__code__ for frame, _ in frames)

        wait_until(is_waiting, DEADLINE_S, "the peer waits")
        signal.pthread_kill(main, signal.SIGTERM)

    flags = []
    main = threading.get_ident()
    signal.signal(signal.SIGTERM, set_flag)
    threading.Thread(target=stop).start()
    with Team(tmp_path) as team, pytest.raises(SystemExit) as ending:
        team.add(0, min_peers=2)
    assert (ending.value.code, flags) == (128 + signal.SIGTERM, ["stop"])
    assert signal.getsignal(signal.SIGTERM) is set_flag
