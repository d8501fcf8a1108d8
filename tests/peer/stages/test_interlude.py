"""A launched peer serves its results while its script is between two stages."""

import contextlib
import multiprocessing
import signal
import socket

import pytest
import torch
from support.launch import wait_until
from support.peer.peers import DEADLINE_S, Tally, Team

import healmpi
from healmpi.peer.launch.command_file import Command
from healmpi.peer.launch.settings import VARIABLE, Launch
from healmpi.peer.status import Inquiry

FORK = multiprocessing.get_context("fork")


def train(start, end, awaits=None):
    """Raise all values by 1 in each step. Returns the number of steps, and the last value."""
    model = Tally(100_000, start)
    steps = 0
    with healmpi.Peer(model, timeout=DEADLINE_S) as peer:
        for _ in peer.steps(end):
            if awaits:
                awaits(peer)
            model.counts.data += 1
            steps += 1
            peer.step()
    return steps, model.counts[-1].item()


class Machines:
    """Machine 0 runs in a process of its own, and machine 1 in this one."""

    def __init__(self, team, folder, monkeypatch):
        self._team = team
        self._folder = folder
        self._monkeypatch = monkeypatch
        self.address = team.addresses[0]
        monkeypatch.setattr(Launch, "show_messages", lambda _: None)

    def become(self, number, **changes):
        """Look as if the launcher had just started this process."""
        name = f"machine-{number}"
        listen = self._team.addresses[number]
        place = {"listen": listen, "advertise": None, "join": [self.address]}
        place["key"] = str(self._team.key)
        folders = {"checkpoint": str(self._folder / name)}
        files = [str(self._folder / f"{name}.{kind}") for kind in ("members", "report")]
        launch = Launch(name, place, folders, None, number == 0, *files, resumes=True)
        launch = launch._replace(command=Command("team", {}, {}))
        (self._folder / f"{name}.report.stage").unlink(missing_ok=True)
        self._monkeypatch.setenv(VARIABLE, launch._replace(**changes).as_json())

    def start_first(self, script, **changes):
        """script: gets a function that waits until `go_on`. Returns once it has called that."""
        self._pipe, theirs = FORK.Pipe()

        def pause():
            theirs.send(None)
            theirs.recv()

        def run():
            torch.set_num_threads(1)
            self.become(0, **changes)
            script(pause)

        self.first = FORK.Process(target=run)
        self.first.start()
        theirs.close()
        self._team.callback(self.first.join)
        self._team.callback(self.first.kill)
        self.await_pause()

    def await_pause(self):
        assert self._pipe.poll(DEADLINE_S)
        self._pipe.recv()

    def go_on(self):
        self._pipe.send(None)

    def await_end(self):
        wait_until(lambda: self.first.exitcode is not None, DEADLINE_S, "the script has ended")
        return self.first.exitcode

    def status(self):
        with contextlib.closing(Inquiry(self.address, self._team.key)) as inquiry:
            return inquiry.ask(DEADLINE_S)


@pytest.fixture
def machines(tmp_path, monkeypatch):
    with Team(tmp_path) as team:
        yield Machines(team, tmp_path, monkeypatch)


def one_stage(pause):
    assert train(10.0, 3) == (3, 13)
    pause()


def is_free(address):
    host, port = address.split(":")
    with contextlib.suppress(OSError), socket.create_server((host, int(port))):
        return True
    return False


def test_a_machine_that_comes_between_two_stages_gets_the_results_and_random_numbers(
    machines, tmp_path
):
    def script(pause):
        assert [train(10.0, 3), train(20.0, 2)] == [(3, 13), (2, 22)]
        torch.save(torch.rand(3), tmp_path / "split")
        pause()

    machines.start_first(script)
    assert str(machines.status()).startswith(f"{machines.address} has ended stage 1, and has not")
    machines.become(1)
    assert [train(0.0, 9), train(0.0, 2)] == [(0, 13), (0, 22)]  # only the first one is final
    assert torch.equal(torch.rand(3), torch.load(tmp_path / "split"))
    assert not (tmp_path / "machine-1/stage-2").exists()
    assert train(30.0, 1) == (1, 31)  # it does not wait for a peer that only serves
    machines.go_on()
    assert machines.await_end() == 0


@pytest.mark.parametrize("has_idle_stage", [False, True])
def test_a_machine_that_plans_more_steps_trains_on_from_the_result(machines, has_idle_stage):
    def script(pause):
        train(10.0, 3)
        if has_idle_stage:
            train(50.0, 0)
        pause()

    def await_offers(peer):
        received = peer._session._member._endpoint
        goal = received.bytes_received + 1000
        wait_until(lambda: received.bytes_received > goal, DEADLINE_S, "it is offered the result")

    machines.start_first(script)
    machines.become(1)
    assert train(0.0, 4, await_offers) == (1, 14)


def test_another_training_takes_no_result(machines):
    def await_offers(peer):
        received = peer._session._member._endpoint
        wait_until(lambda: received.bytes_received > 1000, DEADLINE_S, "it is offered the result")

    machines.start_first(one_stage, training=1)
    place = {"listen": machines._team.addresses[1], "advertise": None}
    place |= {"join": [place["listen"], machines.address], "key": str(machines._team.key)}
    machines.become(1, training=2, is_first=True, place=place)
    assert train(20.0, 1, await_offers) == (1, 21)


def test_a_restarted_script_serves_the_stages_that_it_has_passed(machines):
    machines.start_first(one_stage)
    machines.first.terminate()
    assert machines.await_end() == -signal.SIGTERM
    assert is_free(machines.address)

    def script(pause):
        assert train(0.0, 3) == (0, 13)
        pause()

    machines.start_first(script)
    machines.become(1)
    assert train(0.0, 3) == (0, 13)


def test_a_stage_in_a_child_process_gets_the_port_and_other_children_hold_none(machines):
    def second_stage():
        assert train(20.0, 1) == (1, 21)

    def script(pause):
        train(10.0, 3)
        FORK.Process(target=signal.pause, daemon=True).start()
        pause()
        child = FORK.Process(target=second_stage)
        child.start()
        child.join()
        assert child.exitcode == 0
        assert is_free(machines.address)
        assert train(30.0, 1) == (1, 31)

    machines.start_first(script)
    assert not is_free(machines.address)
    machines.go_on()
    assert machines.await_end() == 0
