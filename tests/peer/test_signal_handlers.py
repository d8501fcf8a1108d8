"""The handlers of a Shutdown, with signals that this process sends to itself."""

import faulthandler
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from signal import SIG_DFL, SIG_IGN, SIGCHLD, SIGHUP, SIGINT, SIGTERM, SIGUSR1, SIGUSR2

import pytest
from support.launch import wait_until

from healmpi.peer.shutdown import Shutdown, other_fatal_signals


class Program:
    """A user's handler and a peer whose save takes until `finish`. Both note their calls."""

    def __init__(self):
        self.shutdown = Shutdown()
        self.events = []
        self.may_save = threading.Event()

    def handle(self, number, frame=None):
        self.events.append(number)

    def shut_down(self, ends):
        self.may_save.wait(60)
        self.events.append("saved to end" if ends else "saved")

    def finish(self, count):
        self.may_save.set()
        self.shutdown.hold()
        assert self.events
        wait_until(lambda: len(self.events) >= count, 60, "the handlers")
        return self.events


@pytest.fixture
def program():
    program = Program()
    for number in (SIGTERM, SIGINT, SIGCHLD):
        signal.signal(number, program.handle)
    signal.signal(SIGHUP, SIG_DFL)
    yield program
    program.may_save.set()
    program.shutdown.hold()


def test_the_users_handler_runs_once_after_each_save(program):
    program.shutdown.add(program)
    signal.raise_signal(SIGTERM)
    signal.raise_signal(SIGTERM)
    assert program.finish(2) == ["saved", SIGTERM]
    signal.raise_signal(SIGTERM)
    assert program.finish(4) == ["saved", SIGTERM] * 2


def test_a_second_ctrl_c_does_not_wait_for_the_save(program):
    program.shutdown.add(program)
    signal.raise_signal(SIGINT)
    assert program.events == []
    signal.raise_signal(SIGINT)
    assert program.finish(2) == [SIGINT, "saved"]


def test_a_process_that_survives_its_fatal_signal_exits_as_a_shell_reports_it(program, monkeypatch):
    send = signal.raise_signal
    monkeypatch.setattr(signal, "raise_signal", program.handle)  # as for process 1 of a container
    program.shutdown.add(program)
    assert callable(signal.getsignal(SIGHUP))
    send(SIGHUP)
    with pytest.raises(SystemExit, match=r"^129$"):
        program.finish(2)
    assert program.events == ["saved to end", SIGHUP]
    assert signal.getsignal(SIGHUP) == SIG_DFL


def test_a_later_handler_may_chain_to_the_one_that_it_has_replaced(program):
    program.shutdown.add(program)
    replaced = signal.signal(SIGTERM, lambda *arguments: replaced(*arguments))
    program.shutdown.stay_first()
    signal.raise_signal(SIGTERM)
    assert program.finish(2) == ["saved", SIGTERM]


def test_the_death_of_a_worker_is_handled_after_the_signal(program):
    program.shutdown.add(program)
    signal.raise_signal(SIGTERM)
    signal.raise_signal(SIGCHLD)
    assert program.finish(3) == ["saved", SIGTERM, SIGCHLD]
    signal.raise_signal(SIGTERM)
    assert program.finish(5)[3:] == ["saved", SIGTERM]


def test_the_death_of_a_worker_is_ignored_until_the_outermost_save_has_ended(program):
    with program.shutdown.children.ignored():
        with program.shutdown.children.ignored():
            signal.raise_signal(SIGCHLD)
        signal.raise_signal(SIGCHLD)
    assert program.events == []
    assert signal.getsignal(SIGCHLD) == program.handle


def test_the_handlers_are_restored_after_the_last_peer_and_in_a_fork(program):
    shutdown = program.shutdown
    other = Program()
    for end in lambda: shutdown.remove(program), shutdown.forget:
        shutdown.add(program)
        shutdown.add(other)
        shutdown.remove(other)
        assert signal.getsignal(SIGHUP) != SIG_DFL
        end()
        assert signal.getsignal(SIGHUP) == SIG_DFL
        assert signal.getsignal(SIGTERM) == program.handle
        assert shutdown.lets_pass(SIGTERM, ends=False)


def test_an_ignored_sigterm_still_saves_and_an_ignored_ctrl_c_does_not(program):
    signal.signal(SIGTERM, SIG_IGN)
    signal.signal(SIGINT, SIG_IGN)
    program.shutdown.add(program)
    assert signal.getsignal(SIGINT) == SIG_IGN
    signal.raise_signal(SIGTERM)
    assert program.finish(1) == ["saved"]


def test_a_peer_in_another_thread_sets_no_handler(program):
    with ThreadPoolExecutor() as pool:
        pool.submit(program.shutdown.add, program).result()
    assert signal.getsignal(SIGTERM) == program.handle


def test_a_signal_with_a_handler_of_python_or_of_a_library_is_not_fatal(program):
    signal.signal(SIGUSR1, program.handle)
    faulthandler.register(SIGUSR2, sys.__stderr__)
    try:
        assert {SIGHUP, SIGUSR1, SIGUSR2} & {*other_fatal_signals()} == {SIGHUP}
    finally:
        faulthandler.unregister(SIGUSR2)
