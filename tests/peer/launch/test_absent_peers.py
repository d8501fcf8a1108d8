"""Launched peers that give up, and machines that return with an old or an empty disk."""

import shutil

import pytest
from support.launch import finish, wait_until
from support.peer.launch.launched import (
    DEADLINE_S,
    neighbouring_ports,
    run_launcher,
    start_launcher,
)
from support.peer.peers import free_address

pytestmark = pytest.mark.timeout(600)

TWO_STAGES = """
import pathlib, sys
def pass_by(place):
    if pathlib.Path(f"fail-{sys.argv[1]}-{place}").exists():
        sys.exit(5)

pass_by("start")
import healmpi, torch
for stage in range(2):
    model = torch.nn.Linear(2, 1)
    with healmpi.Peer(model) as peer:
        for step in peer.steps(3):
            model.bias.data += 1
            peer.step()
            pass_by(f"in-{stage}")
    print(f"peer {sys.argv[1]} has ended stage {stage}\\n", end="")
    pass_by(f"after-{stage}")
"""

ENDLESS = """
import os, pathlib, sys, time, healmpi, torch
model = torch.nn.Linear(2, 1)
model.weight.data = torch.tensor([[float(sys.argv[1]), os.getpid()]])
with healmpi.Peer(model) as peer:
    print(peer.global_step, *model.weight[0].tolist())
    while not pathlib.Path("../end").exists():
        model.bias.data += 0.01
        peer.step()
        if peer.global_step > int(pathlib.Path("goal").read_text()):
            pathlib.Path("there").touch()
        time.sleep(0.02)
print(*model.weight[0].tolist())
"""


def launch_two(folder, *failures):
    """A peer that waited for the other one would outlast the test."""
    (folder / "script.py").write_text(TWO_STAGES)
    for path in folder.glob("fail-*"):
        path.unlink()
    for failure in failures:
        (folder / f"fail-{failure}").touch()
    words = "--listen", neighbouring_ports(), "--local-peers", "2", "--max-restarts", "0"
    return run_launcher(folder, *words, "--timeout", "9999", "script.py", "{peer}")


@pytest.mark.parametrize("failure", ["1-start", "1-after-0", "0-after-0"])
def test_a_local_peer_trains_on_without_one_that_has_given_up(tmp_path, failure):
    done = launch_two(tmp_path, failure)
    assert done.code == 5 and f"peer {1 - int(failure[0])} has ended stage 1" in done.out, done.err


def test_without_the_first_peer_the_others_end_unless_they_have_steps(tmp_path):
    sentence = "peer 1: the script of the team's first peer has ended"
    done = launch_two(tmp_path, "0-start")
    assert (done.code, done.out) == (5, "") and sentence in done.err
    assert launch_two(tmp_path, "0-in-0", "1-in-0").code == 5
    done = launch_two(tmp_path, "0-start")
    assert done.code == 5 and "peer 1 has ended stage 1" in done.out, done.err
    for folder in tmp_path.glob("team-*/*/"):  # it still remembers its team
        shutil.rmtree(folder)
    done = launch_two(tmp_path, "0-start")
    assert (done.code, done.out) == (5, "") and sentence in done.err


class Machines:
    """Two folders with one team's file. A model's weights are its founder's argument and process."""

    def __init__(self, folder):
        self._folder = folder
        self._listen = {"alpha": free_address(), "beta": free_address()}
        for name in self._listen:
            (folder / name).mkdir()
            (folder / name / "script.py").write_text(ENDLESS)

    def start(self, name, weight, goal=0):
        folder = self._folder / name
        (folder / "goal").write_text(str(goal))
        (folder / "there").unlink(missing_ok=True)
        if name == "beta":
            shutil.copy(self._folder / "alpha/team.toml", folder)
        launcher = start_launcher(folder, "--listen", self._listen[name], "script.py", weight)
        has_come = lambda: (folder / "there").exists() or launcher.poll() is not None  # noqa: E731
        wait_until(has_come, DEADLINE_S, f"{name} trains")
        return launcher

    def empty(self, name):
        shutil.rmtree(*(self._folder / name).glob("team-*/"))

    def end(self, launcher):
        (self._folder / "end").touch()
        return finish(launcher, DEADLINE_S)


def stop(launcher):
    launcher.terminate()
    return finish(launcher, DEADLINE_S)


def test_a_forgotten_folder_never_replaces_a_new_training(tmp_path):
    machines = Machines(tmp_path)
    old = machines.start("alpha", "1"), machines.start("beta", "1", goal=300)
    for launcher in old:
        stop(launcher)
    machines.empty("alpha")
    new = machines.start("alpha", "2")
    forgotten = stop(machines.start("beta", "1", goal=1000))
    done = machines.end(new)
    assert forgotten.code == 2 and "unrelated" in forgotten.err.splitlines()[-1], forgotten.err
    first, last = done.out.splitlines()
    assert (done.code, first) == (0, f"0 {last}") and last.startswith("2.0 "), done.err
    assert any(tmp_path.glob("beta/team-*/*/team-*.npz"))


def test_a_first_machine_with_an_empty_disk_and_its_command_takes_the_teams_model(tmp_path):
    machines = Machines(tmp_path)
    first, second = machines.start("alpha", "1"), machines.start("beta", "7", goal=100)
    founded = stop(first).out.split()[1:]
    machines.empty("alpha")
    back = machines.start("alpha", "1")
    wait_until(lambda: len(members(tmp_path / "alpha")) == 2, DEADLINE_S, "they have met")
    ends = machines.end(back), machines.end(second)
    assert [(done.code, done.out.split()[-2:]) for done in ends] == [(0, founded)] * 2, ends


def members(folder):
    return [line for path in folder.glob("team-*/*.members") for line in path.read_text().split()]
