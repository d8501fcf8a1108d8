"""A launch never goes on from the checkpoints of another command."""

import json
import shutil
from pathlib import Path

import pytest
from support.launch import SUPPORT
from support.peer.launch.launched import neighbouring_ports, run_launcher
from support.peer.peers import free_address

from healmpi.cli.dispatch import main
from healmpi.peer.launch.command_file import command_of
from healmpi.peer.launch.machine import Machine, Wishes
from healmpi.settings import UsageError

SLOPE = """
import sys, healmpi, torch
slope, *folder = sys.argv[1:]
model = torch.nn.Linear(1, 1, bias=False)
optimizer = torch.optim.SGD(model.parameters(), lr=0.25)
steps = 0
with healmpi.Peer(model, optimizer=optimizer, checkpoint=folder[0] if folder else None) as peer:
    for _ in peer.steps(30):
        optimizer.zero_grad()
        (model.weight - float(slope)).square().sum().backward()
        optimizer.step()
        peer.step()
        steps += 1
print(steps, round(model.weight.item(), 2))
"""

FIRST = "train.py data.npz --lr 0.1 --config=a.yaml --token hf_secret"


@pytest.fixture(autouse=True)
def project(here):
    for name in "train.py", "a.yaml", "a-0.yaml", "options.toml", "data.npz":
        (here / name).write_text("# first\n")
    (here / "run.sh").write_text('python "./train.py" --lr 0.1\n')


def machine(command, **wishes):
    usual = dict.fromkeys(Wishes._fields) | {"local_peers": 1, "defaults": {}}
    usual |= {"team": Path("team.toml"), "script": command.split()}
    is_new = not (usual | wishes)["team"].exists()
    return Machine(Wishes(**usual | {"listen": free_address() if is_new else None} | wishes))


def train(command, **wishes):
    """Leave what a peer would. Returns its folder."""
    first = machine(command, **wishes)
    first.check_folders()
    folder = first.folder / first.peers[0].name
    first.peers[0].claim(folder, ())
    (folder / "team-00000001.npz").touch()
    return folder


def refusal(command, **wishes):
    with pytest.raises(UsageError) as raised:
        machine(command, **wishes).check_folders()
    return str(raised.value)


@pytest.mark.parametrize(
    ("command", "difference"),
    [
        (FIRST.replace("0.1", "0.2"), "--lr"),
        (FIRST.replace("data", "other"), "its first words"),
        (FIRST.replace("secret", "hidden") + " -v", "--token, -v"),
        (FIRST.replace(" --lr 0.1", ""), "--lr"),
        (FIRST.replace(" --lr 0.1", "") + " --lr 0.1", "the order of its options"),
    ],
)
def test_other_words_are_refused_and_no_value_is_shown_or_stored(command, difference):
    file = train(FIRST) / "command.json"
    sentence = refusal(command)
    assert f"another command, which differs in {difference}. " in sentence
    assert "--resume" in sentence and "--team NEW.toml" in sentence
    assert "hf_" not in sentence + file.read_text() and file.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    ("command", "name"),
    [
        (FIRST, "train.py"),
        (FIRST, "a.yaml"),
        ("train.py a-{peer}.yaml", "a-0.yaml"),
        ("bash run.sh", "run.sh"),
        ("bash run.sh", "train.py"),
    ],
)
def test_an_edited_file_makes_another_command(command, name):
    train(command)
    Path(name).write_text("# second\n")
    assert f"differs in the contents of {name}. " in refusal(command)


def test_the_launchers_options_file_counts():
    train(FIRST, options=Path("options.toml"))
    assert "differs in the launcher's --options. " in refusal(FIRST)
    Path("options.toml").write_text("[rule]\n")
    assert "differs in the launcher's --options. " in refusal(FIRST, options=Path("options.toml"))


def test_the_python_data_outputs_and_the_teams_file_do_not_count():
    command = "train.py data.npz --key team.toml --save out.yaml"
    train(command)
    for name in "data.npz", "team.toml", "out.yaml":
        with open(name, "a") as file:
            file.write("# more\n")
    machine(f"/opt/env/bin/python3.12 ./{command}", defaults={"wait": True}).check_folders()


def test_resume_goes_on_and_the_folder_then_has_the_new_command():
    train(FIRST)
    train("train.py", resumes=True)
    machine("train.py").check_folders()
    assert "another command" in refusal(FIRST)


def test_a_folder_without_a_checkpoint_or_without_the_file_belongs_to_nobody():
    (train(FIRST) / "team-00000001.npz").unlink()
    (train("train.py") / "command.json").unlink()
    train(FIRST)


@pytest.mark.parametrize("inner", ["stage-1", "trial-2", "trial-2/stage-1"])
def test_the_checkpoints_of_later_stages_and_trials_count(inner):
    folder = train(FIRST)
    (folder / inner).mkdir(parents=True)
    shutil.move(folder / "team-00000001.npz", folder / inner)
    assert "another command" in refusal("train.py")


def test_a_named_folder_is_refused_to_another_team_and_a_new_one_is_advised():
    train(FIRST, checkpoint=Path("kept"))
    sentence = refusal(FIRST, checkpoint=Path("kept"), team=Path("new.toml"))
    assert "another team's file" in sentence and "--checkpoint NEW_FOLDER" in sentence
    assert "--team" not in refusal("train.py", checkpoint=Path("kept"))


def test_on_a_shared_disk_others_may_differ_but_no_new_host_begins_from_them(monkeypatch):
    folder = train(FIRST)
    monkeypatch.setattr("socket.gethostname", lambda: "second-host")
    train("train.py shard-2", listen=free_address())
    monkeypatch.setattr("socket.gethostname", lambda: "next-container")
    machine(FIRST).check_folders()
    assert "another command" in refusal("train.py --lr 1")
    (folder / "end.json").touch()  # then a peer needs no team to take that model
    assert "another command" in refusal("train.py --lr 1", listen=free_address())


@pytest.mark.parametrize("text", ["", "[]", '{"format": "healmpi-command", "version": 2}'])
def test_a_damaged_file_is_refused_before_the_script_starts(text, capsys):
    (train("touch started") / "command.json").write_text(text)
    assert main(["launch", "touch", "started"]) == 2
    assert "an unknown command" in capsys.readouterr().err and not Path("started").exists()


def test_only_the_first_peer_names_the_training_and_only_without_resume():
    first, second = machine(FIRST, local_peers=2, listen=neighbouring_ports()).peers
    assert 0 < first.training < 2**48 and second.training == 0
    assert machine(FIRST).peers[0].training == first.training
    assert machine("train.py").peers[0].training != first.training
    assert machine(FIRST, team=Path("new.toml")).peers[0].training != first.training
    assert machine(FIRST, resumes=True).peers[0].training == 0


def test_a_stored_file_of_version_1_fits_its_command(here):
    shutil.copy(SUPPORT / "peer/launch/command-1.json", "command.json")
    Path("team-00000001.npz").touch()
    Path("team.toml").touch()
    command = command_of(FIRST.split(), "a0e7449e", Path("team.toml"), None)
    command.check(here, (), "")
    assert json.loads(Path("command.json").read_text())["files"] == command.files
    with pytest.raises(UsageError, match="another team's file"):
        command._replace(team="00000000").check(here, (), "")


@pytest.mark.parametrize("own", [[], ["own"]], ids=["the launcher's folder", "the script's"])
def test_a_second_command_gets_its_own_model_or_none(here, own):
    (here / "slope.py").write_text(SLOPE)
    assert run_launcher(here, "slope.py", "2", *own).out == "30 2.0\n"
    saved = {path: path.read_bytes() for path in here.rglob("team-*.npz")}
    refused = run_launcher(here, "slope.py", "-5", *own)
    assert (refused.code, refused.out) == (2, "") and "restart" not in refused.err
    advice = "another folder for its `checkpoint`" if own else "--team NEW.toml"
    assert advice in refused.err.splitlines()[-1]
    assert saved == {path: path.read_bytes() for path in here.rglob("team-*.npz")}
    anew = ["--team", "new.toml", "--listen", free_address(), "slope.py", "-5"]
    assert run_launcher(here, *(["slope.py", "-5", "new"] if own else anew)).out == "30 -5.0\n"
    resumed = run_launcher(here, "--resume", "slope.py", "-5", *own)
    assert (resumed.code, resumed.out) == (0, "0 2.0\n")
