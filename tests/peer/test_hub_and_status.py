"""The commands `healmpi hub` and `healmpi status`, with real peers on loopback."""

import contextlib
import json
import os
import re
import resource
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from support.launch import wait_until
from support.peer.peers import DEADLINE_S, QUICK, Tally, Team, free_address
from testbed.hosts import Hosts

import healmpi
from healmpi.cli.dispatch import main
from healmpi.peer.checkpoint.folder import Folder, read_latest
from healmpi.peer.hub_limits import plan_for
from healmpi.peer.protocol.schema import Schema
from healmpi.transport.tcp.key import write_key

HUB = 9


@pytest.fixture
def team(tmp_path):
    with Team(tmp_path) as made:
        made.addresses[HUB] = free_address()
        yield made


def start(team, *arguments, on=(), **keywords):
    command = [*on, sys.executable, "-m", "healmpi", *arguments, "--key", team.key]
    process = team.enter_context(subprocess.Popen(command, text=True, **keywords))
    team.callback(process.kill)
    return process


def start_hub(team, *arguments):
    return start(team, "hub", "--listen", team.addresses[HUB], *arguments)


def ask(team, capsys, *arguments):
    where = team.addresses[HUB], "--key", str(team.key), "--timeout", str(DEADLINE_S)
    assert main(["status", *where, *arguments]) == 0
    return capsys.readouterr().out


def listening_sockets(pid):
    files = {
        os.path.realpath(path).rpartition("/")[2] for path in Path(f"/proc/{pid}/fd").iterdir()
    }
    rows = [
        line.split()
        for table in Path("/proc/net").glob("tcp*")
        for line in table.read_text().splitlines()
    ]
    return sum(row[3] == "0A" and f"socket:[{row[9]}]" in files for row in rows)


def counting():
    model = Tally(2**20)  # two fragments
    model.register_buffer("epoch", torch.tensor(0))
    return model


def test_a_hub_averages_without_torch_and_remembers_over_a_restart(team, tmp_path):
    folder = tmp_path / "state"
    before = listening_sockets(os.getpid())
    hub = start_hub(team, "--checkpoint", folder, "--checkpoint-every", "0.5")
    for number in range(2):
        team.add(number, [HUB], counting(), listen=None, linger=DEADLINE_S)
    team.until_mixed()
    assert listening_sockets(os.getpid()) == before
    assert listening_sockets(hub.pid) == 1
    for model in team.models.values():
        model.epoch += 3
    team.until(lambda: [*folder.glob("*.npz")] and 3 in read_latest(folder, "").carried)
    team.finish()
    assert "libtorch" not in Path(f"/proc/{hub.pid}/maps").read_text()
    hub.terminate()
    assert hub.wait(DEADLINE_S) == 0

    start_hub(team, "--checkpoint", folder)
    later = team.add(2, [HUB], counting(), listen=None)
    assert later.progress == team.peers[0].progress == team.peers[1].progress
    assert team.models[2].epoch == 3
    for number in range(2):
        assert torch.equal(team.models[2].counts, team.models[number].counts)


def test_a_hub_passes_steps_on_to_a_later_peer_shows_them_and_saves_them(team, tmp_path, capsys):
    hub = start_hub(team, "--checkpoint", tmp_path / "state")
    with team.add(0, [HUB], listen=None, linger=DEADLINE_S) as peer:
        wait_until(lambda: len(peer.status()["members"]) == 2, DEADLINE_S, "it knows the hub")
        for _ in range(12):
            team.models[0].counts.data += 1
            peer.step()
    team.add(1, [HUB], listen=None)
    assert team.models[1].counts.tolist() == [12] * 300
    assert json.loads(ask(team, capsys, "--json"))["progress"] == 12
    assert "libtorch" not in Path(f"/proc/{hub.pid}/maps").read_text()
    hub.terminate()
    assert hub.wait(DEADLINE_S) == 0
    assert read_latest(tmp_path / "state", "").fragments[0].tolist() == [12] * 300


def test_a_hub_continues_the_folder_of_a_peer_of_an_earlier_release(team, tmp_path):
    team.add(0, model=Tally(start=4.0), progress=40, checkpoint=tmp_path / "state").close()
    with contextlib.closing(Folder(tmp_path / "state")) as folder:
        saved = folder.load()
        del saved.schema.description["rule.codec"]
        saved.schema.description["the version of the protocol"] = "0"
        folder.save(saved)
    start_hub(team, "--checkpoint", folder.path)
    assert team.add(1, [HUB], listen=None).progress == 40
    assert team.models[1].counts[0] == 4


@pytest.mark.hosts
def test_with_an_advertised_address_a_hub_may_listen_on_all(team):
    with Hosts(2) as hosts:
        address = hosts.address("h1")
        start(team, "hub", "--listen", "0.0.0.0", "--advertise", address, on=hosts.on("h1"))
        how = "--json", "--timeout", str(DEADLINE_S)
        asker = start(team, "status", address, *how, on=hosts.on("h2"), stdout=subprocess.PIPE)
        assert json.load(asker.stdout)["address"] == f"{address}:7460"


def test_a_hub_says_why_it_refuses_and_then_takes_another_team(team, monkeypatch):
    hub = start_hub(team, "--max-values", "300")
    with pytest.raises(healmpi.UsageError, match=r"301 values.* --max-values is 300"):
        team.add(0, [HUB], Tally(301), listen=None)
    with pytest.raises(healmpi.UsageError, match=r"hub that refuses: run.algorithm = 'gossip'"):
        team.add(1, [HUB], options={"run.algorithm": "gossip"})
    with monkeypatch.context() as patch, pytest.raises(healmpi.UsageError, match="same version"):
        patch.setattr("healmpi.peer.protocol.description.PROTOCOL", "0")
        team.add(2, [HUB], listen=None)
    private = QUICK | {"privacy.unit": "node", "privacy.noise": 0.1}
    team.add(3, [HUB], listen=None, options=private)
    team.rounds(2)
    assert "libtorch" not in Path(f"/proc/{hub.pid}/maps").read_text()
    with pytest.raises(healmpi.UsageError, match="another model or options: privacy"):
        team.add(4, [HUB], listen=None)


def start_small_hub(team, free_bytes, *arguments):
    # A thread that starts late would reserve an arena of 64 MiB after the limit is set.
    settings = {"stderr": subprocess.PIPE, "env": os.environ | {"MALLOC_ARENA_MAX": "1"}}
    hub = start(team, "hub", "--listen", team.addresses[HUB], *arguments, **settings)
    assert any("waits for its first peer" in line for line in hub.stderr)
    status = Path(f"/proc/{hub.pid}/status").read_text()
    limit = 1024 * int(re.search(r"VmSize:\s+(\d+)", status)[1]) + free_bytes
    resource.prlimit(hub.pid, resource.RLIMIT_AS, (limit, limit))
    return hub


def test_a_hub_refuses_a_model_beyond_its_memory_and_serves_one_that_just_fits(team, tmp_path):
    folder = tmp_path / "state"
    hub = start_small_hub(team, 300 * 10**6, "--checkpoint", folder, "--checkpoint-every", "0.5")
    with pytest.raises(healmpi.UsageError, match=r"hub that refuses: .* need 352 MB of memory"):
        team.add(0, [HUB], Tally(10**7), listen=None)
    team.add(1, [HUB], Tally(8 * 10**6), listen=None)
    team.until(lambda: len([*folder.glob("*.npz")]) > 1)
    hub.terminate()
    assert hub.wait(DEADLINE_S) == 0


def test_a_hub_goes_on_if_frozen_values_change_that_do_not_fit(team):
    hub = start_small_hub(team, 150 * 10**6, "--max-values", "300")
    model = Tally()
    model.average = torch.nn.Parameter(torch.zeros(25 * 10**6), requires_grad=False)
    team.add(0, [HUB], model, listen=None)
    model.average.data += 1
    os.set_blocking(hub.stderr.fileno(), False)
    team.until(lambda: b"give it more memory" in (hub.stderr.buffer.read() or b""))
    team.rounds(3)
    assert hub.poll() is None


@pytest.mark.parametrize(
    "option", ["rule.factory", "rule.average", "topology.name", "run.algorithm", "task.factory"]
)
def test_a_hub_runs_no_code_that_a_peer_names(option, tmp_path):
    code = tmp_path / "mine.py"
    code.write_text(f"open({str(tmp_path / 'ran')!r}, 'w').close()")
    title, name = option.split(".")
    schema = Schema({}, {title: {name: f"{code}:Mine"}}, {"weight": [3]}, {}, 0, 0, 1)
    with pytest.raises(healmpi.UsageError, match=option):
        plan_for(schema, 3)
    assert not (tmp_path / "ran").exists()


def test_the_status_has_all_members_and_asking_adds_none(team, capsys):
    start_hub(team)
    assert ask(team, capsys) == f"{team.addresses[HUB]} is not in a team yet\n"
    first = team.add(0, [HUB], listen=None)
    team.add(1, [HUB], listen=None)

    def have_all_averaged():
        members = first.status()["members"]
        return len(members) == 3 and None not in [row["since_average_s"] for row in members]

    team.until_mixed()
    team.until(lambda: have_all_averaged() and first.status()["steps_per_s"] > 0)
    table = ask(team, capsys)
    assert table.count("client, dials out") == 2 and "leader, hub, no data" in table
    status = json.loads(ask(team, capsys, "--json"))
    assert status.keys() == first.status().keys()
    rows = {row["address"]: row for row in status["members"]}
    assert rows.keys() == {*first.members, *team.peers[1].members}
    assert status["progress"] == sum(row["steps"] for row in rows.values()) > 0
    assert rows[team.addresses[HUB]]["bytes_received"] > status["round"] * 4 * 300
    team.remove(1)
    wait_until(lambda: len(first.status()["members"]) == 2, DEADLINE_S, "one has left")


def test_watching_goes_on_without_answers_and_ends_with_its_reader(team):
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    how = "--json", "--watch", "--timeout", "2"
    watcher = start(team, "status", team.addresses[HUB], *how, **pipes)
    assert "has not answered within 2 s" in watcher.stderr.readline()
    team.add(HUB, progress=12)
    assert json.loads(watcher.stdout.readline())["progress"] == 12
    watcher.stdout.close()
    assert watcher.wait(DEADLINE_S) == 0


def test_the_status_needs_the_key(team, tmp_path, capsys):
    team.add(HUB)
    write_key(other := tmp_path / "other.key")
    assert main(["status", team.addresses[HUB], "--key", str(other), "--timeout", "3"]) == 1
    assert "it has another key" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        ("status a/b", "ADDRESS = 'a/b'"),
        ("status 127.0.0.1 --timeout nan", "--timeout = nan"),
        ("hub --listen 0.0.0.0", "unless `advertise` gives that"),
        ("hub --listen 127.0.0.1 --max-values 0", "--max-values = 0"),
        ("hub --listen 127.0.0.1 --checkpoint-every 0", "at least 0.5"),
    ],
)
def test_bad_arguments_are_refused(team, capsys, arguments, told):
    assert main([*arguments.split(), "--key", str(team.key)]) == 2
    assert told in capsys.readouterr().err
