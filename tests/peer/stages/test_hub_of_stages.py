"""`healmpi hub` follows its team from stage to stage. The peers only dial out, so all goes through it."""

import contextlib
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import torch
from support.launch import wait_until
from support.peer.peers import DEADLINE_S, Tally, Team, free_address

import healmpi
from healmpi.cli.dispatch import main
from healmpi.peer.peer import TrainerPeer
from healmpi.peer.status import Inquiry
from healmpi.transport.tcp.key import write_key


class Hub:
    """The process, and the machines that call it."""

    def __init__(self, team, folder):
        self.team = team
        self.folder = folder
        self.address = free_address()
        self.log = folder / "hub.log"

    def start(self, names_folder=True):
        command = [sys.executable, "-m", "healmpi", "hub"]
        command += ["--listen", self.address, "--key", self.team.key]
        command += ["--checkpoint", self.folder / "hub"] if names_folder else []
        with self.log.open("w") as log:
            self.process = self.team.enter_context(subprocess.Popen(command, stderr=log))
        self.team.callback(self.process.kill)
        self.status()

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        assert self.process.wait(DEADLINE_S) == 0

    def status(self):
        with contextlib.closing(Inquiry(self.address, self.team.key)) as inquiry:
            return inquiry.ask(DEADLINE_S)

    def await_line(self, text):
        wait_until(lambda: text in self.log.read_text(), DEADLINE_S, text)

    def peer(self, model, machine=0, saves=True, kind=healmpi.Peer, **arguments):
        """The next one of a machine. Its `join` tells it from the other machines of this process."""
        return kind(
            model,
            join=self.address + "," * machine,
            key=self.team.key,
            checkpoint=self.folder / f"machine-{machine}" if saves else None,
            **{"timeout": DEADLINE_S, "linger": DEADLINE_S} | arguments,
        )

    def train(self, start, end, size=300, awaits="", **arguments):
        """Raise all values by 1 in each step. Returns the number of steps, and the last value."""
        model = Tally(size, start)
        steps = 0
        with self.peer(model, **arguments) as peer:
            for _ in peer.steps(end):
                model.counts.data += 1
                steps += 1
                peer.step()
            self.await_line(awaits)
        return steps, model.counts[-1].item()


@pytest.fixture
def hub(tmp_path):
    with Team(tmp_path) as team:
        yield Hub(team, tmp_path)


def on_two_machines(script):
    with ThreadPoolExecutor(2) as pool:
        return [*pool.map(script, range(2))]


@pytest.mark.parametrize("saves", [True, False], ids=["with folders", "without any"])
def test_two_trainings_and_an_unfreezing_go_on_in_one_team_through_one_hub(hub, saves):
    both = threading.Barrier(2, timeout=DEADLINE_S)

    def script(machine):
        model = Tally(start=10.0)
        model.late = torch.nn.Parameter(torch.zeros(5), requires_grad=False)
        ends = []
        for change_at in None, 3:
            with hub.peer(model, machine, saves, min_peers=2) as peer:
                both.wait()  # so each makes a step
                for step in peer.steps(6):
                    model.late.requires_grad_(change_at is not None and step >= change_at)
                    model.counts.data[machine] += 1
                    model.late.data[machine] += model.late.requires_grad
                    peer.step()
            ends.append([*model.counts[:2].tolist(), *model.late[:2].tolist()])
        return ends

    hub.start(saves)
    first, second = on_two_machines(script)
    assert first == second
    assert min(first[0][:2]) > 10 and first[0][2:] == [0, 0]
    assert min(first[1][:2]) > 10 and max(first[1][2:]) > 0
    assert hub.status()["stage"] == 2
    assert "libtorch" not in Path(f"/proc/{hub.process.pid}/maps").read_text()


def test_a_restarted_hub_is_in_its_last_stage_and_serves_the_earlier_ones(hub, tmp_path, capsys):
    large = 400_000  # more pieces than are under way at a time
    hub.start()
    assert hub.train(10.0, 3, large) == (3, 13)
    assert hub.train(20.0, 2, size=7, awaits="keeps the result of stage 0") == (2, 22)
    hub.stop()
    hub.start()
    assert hub.train(0.0, 9, large, machine=1) == (0, 13)
    assert hub.train(0.0, 3, size=7, machine=1) == (1, 23)
    assert "global step 3, in stage 1" in str(hub.status())
    hub.stop()

    out = tmp_path / "model.pt"
    export = ["export-model", str(tmp_path / "hub"), "-o", str(out), "--force"]
    for option, said, value in ([], "3 steps, in stage 1", 23), (["--stage=0"], "stage 0", 13):
        assert main([*export, *option]) == 0
        assert said in capsys.readouterr().out
        assert torch.load(out)["state_dict"]["counts"][-1] == value
    assert main([*export, "--stage=2"]) == 2
    assert "expected a stage that has a checkpoint: 0, 1" in capsys.readouterr().err


def test_a_hub_without_a_folder_that_comes_late_collects_all_results(hub):
    for start in 10.0, 20.0:  # these need no hub
        model = Tally(start=start)
        place = {"listen": hub.address, "key": hub.team.key, "checkpoint": hub.folder / "machine-0"}
        with healmpi.Peer(model, **place) as peer:
            for _ in peer.steps(1):
                model.counts.data += 1
                peer.step()
    hub.start(names_folder=False)
    with hub.peer(Tally(start=30.0), stage=2):
        for stage in range(2):
            hub.await_line(f"keeps the result of stage {stage}")
        for stage, value in enumerate([11, 21]):
            assert hub.train(0.0, 1, machine=1, saves=False, stage=stage) == (0, value)


def test_a_hub_keeps_the_model_by_default_in_a_folder_that_it_names(hub):
    hub.start(names_folder=False)
    assert hub.train(10.0, 3, saves=False) == (3, 13)
    hub.stop()
    (folder,) = hub.folder.glob(f"hub-*-{hub.address.replace(':', '-')}")
    assert f"keeps its checkpoints in {folder}" in hub.log.read_text()
    hub.start(names_folder=False)
    assert hub.train(0.0, 5, machine=1, saves=False) == (2, 15)
    hub.stop()
    hub.team.key.unlink()
    write_key(hub.team.key)
    hub.start(names_folder=False)
    assert hub.train(0.0, 5, machine=2, saves=False) == (5, 5)


def test_a_stage_without_steps_does_not_keep_the_one_before_from_going_on(hub):
    hub.start(names_folder=False)
    assert hub.train(10.0, 3) == (3, 13)
    assert hub.train(50.0, 0, awaits="keeps the result of stage 0") == (0, 50)
    assert hub.train(0.0, 5, machine=1) == (2, 15)
    assert (hub.status()["stage"], hub.status()["progress"]) == (0, 5)


def test_a_visitor_that_goes_on_to_another_stage_ends_nobodys_training(hub):
    hub.start()
    model = Tally()
    with hub.peer(model) as peer:
        visitor = Tally()
        with hub.peer(visitor, machine=1, linger=0) as visit:
            wait_until(lambda: len(visit.status()["members"]) == 3, DEADLINE_S, "it knows all")
            visitor.counts.data += 1
            visit.step()
        assert not (hub.folder / "machine-1/end.json").exists()
        assert hub.train(20.0, 2, machine=1, timeout=8) == (2, 22)
        assert hub.address in peer.members
        assert hub.status()["stage"] == 0
        model.counts.data += 1
        peer.step()
    assert "follows" not in hub.log.read_text()


def test_a_peer_that_returns_between_two_stages_takes_the_result_through_the_hub(hub):
    hub.start()
    assert hub.train(10.0, 3) == (3, 13)
    model = Tally()
    with hub.peer(model, machine=1) as late:
        model.counts.data += 100
        late.step()
        with hub.peer(Tally(start=20.0)) as ahead:
            ahead.step()
            wait_until(lambda: late.step() or model.counts[0] == 13, DEADLINE_S, "the result")
    assert hub.status()["stage"] == 1


def test_a_later_stage_of_an_unrelated_training_does_not_move_the_hub(hub):
    place = {"listen": hub.address, "key": hub.team.key, "checkpoint": hub.folder / "machine-1"}
    for _ in range(2):  # a forgotten folder, in its second stage
        model = Tally()
        with healmpi.Peer(model, **place) as peer:
            model.counts.data += 1
            peer.step()
    hub.start()
    assert hub.train(10.0, 3) == (3, 13)
    hub.stop()
    hub.start()
    wait_until(lambda: hub.status()["members"], DEADLINE_S, "it has its team again")
    with pytest.raises(healmpi.UsageError, match="training of 3 steps that is unrelated"):
        hub.train(0.0, 2, machine=1, stage=1)
    assert (hub.status()["stage"], hub.status()["progress"]) == (0, 3)


def test_a_restarted_hub_follows_a_team_that_has_stored_no_result(hub):
    hub.start()
    assert hub.train(10.0, 3, saves=False) == (3, 13)
    hub.stop()
    hub.start()
    assert hub.train(20.0, 2, saves=False) == (2, 22)
    assert (hub.status()["stage"], hub.status()["progress"]) == (1, 2)


def test_a_later_team_does_not_get_the_plan_of_an_earlier_one(hub):
    hub.start(names_folder=False)
    for machine, end in enumerate([100, 10]):
        with hub.peer(Tally(), machine, kind=TrainerPeer) as peer:
            peer.course.plan(end, is_shared=True)
            peer.step()
        assert peer.course.team_end == end
        wait_until(lambda: len(hub.status()["members"]) == 1, DEADLINE_S, "it is alone")


def test_a_hub_goes_on_to_a_later_trial_once_the_last_one_has_ended(hub):
    hub.start()
    model = Tally(start=10.0)
    with hub.peer(model, trial=1) as peer:
        model.counts.data += 1
        peer.step()
        with pytest.raises(healmpi.UsageError, match="trial or fold is 2 here and 1 there"):
            hub.train(20.0, 2, machine=1, trial=2)
    assert hub.train(20.0, 2, trial=2, awaits="keeps the result") == (2, 22)
    hub.stop()
    hub.start()
    assert hub.train(0.0, 1, machine=1, trial=1) == (0, 11)
    assert hub.train(0.0, 3, machine=1, trial=2) == (1, 23)
    assert {path.parent.name for path in (hub.folder / "hub").rglob("*.npz")} == {"hub", "trial-2"}
