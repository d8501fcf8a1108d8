"""Whole teams under `healmpi launch`: unedited trainers, an own loop, firewalls and refusals."""

import json
import math
import re
import shutil

import pytest
import torch
from support.launch import SUPPORT, finish, python, start, wait_until
from support.peer.launch.launched import (
    DEADLINE_S,
    kill_all,
    neighbouring_ports,
    run_launcher,
    start_launcher,
)
from support.peer.peers import Team, free_address
from testbed.hosts import Hosts

from healmpi.peer.launch.team_file import create_team_file
from healmpi.transport.tcp.address import Address

pytestmark = pytest.mark.timeout(600)

UNEDITED = SUPPORT / "peer/launch/unedited_scripts.py"

OWN_LOOP = """
import json, os, time
import healmpi, torch

if "RANK" in os.environ:
    torch.distributed.init_process_group("gloo")
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 10_000)
with healmpi.Peer(model, optimizer=optimizer, scheduler=scheduler) as peer:
    for step in peer.steps(10_000):
        row = dict(step=step, rate=optimizer.param_groups[0]["lr"], rank=peer.rank, size=peer.world_size)
        with open(f"steps{os.environ.get('RANK', '')}", "a") as file:
            print(json.dumps(row), file=file)
        x = torch.randn(8, 4)
        optimizer.zero_grad()
        (model(x) - x[:, :1]).square().mean().backward()
        optimizer.step()
        scheduler.step()
        peer.step()
        time.sleep(0.05)
        if peer.every(10) and os.path.exists("../end") and "RANK" not in os.environ:
            break
        if "RANK" in os.environ and step == 5:
            break
print(model.weight.tolist())
"""


def rows_of(path):
    lines = path.read_text().split("\n")[:-1] if path.exists() else []
    return [*map(json.loads, lines)]


def torchrun():
    host, port = free_address().split(":")
    words = ["-m", "torch.distributed.run", "--nproc-per-node", 2, "--master-addr", host]
    return [python(), *words, "--master-port", port]


def assert_one_model(folder, count):
    first, *others = map(torch.load, folder.glob("*.pt"))
    assert len(others) == count - 1
    for other in others:
        torch.testing.assert_close(other, first, rtol=0, atol=0)
    assert first["weight"][0].tolist() == pytest.approx([1, 0, 0], abs=0.2)


def global_steps(path):
    """Those whose rates an unedited script has had."""
    return [round(40 * (1 - row["rate"] / 0.1), 6) for row in rows_of(path)]


@pytest.mark.parametrize("package", ["transformers", "lightning.pytorch", "pytorch_lightning"])
def test_unedited_scripts_make_the_steps_of_one_machine_and_save_one_model(tmp_path, package):
    pytest.importorskip(package)
    words = "--listen", neighbouring_ports(), "--local-peers", "2", "--wait"
    done = run_launcher(tmp_path, *words, UNEDITED, package, "peer{peer}")
    assert done.code == 0, done.err
    assert_one_model(tmp_path, count=2)
    files = [tmp_path / f"peer{number}-0.steps" for number in (0, 1)]
    assert max(map(len, map(rows_of, files))) <= 40
    assert {*global_steps(files[0]), *global_steps(files[1])} == {*range(40)}
    assert rows_of(files[0])[0]["x"] != rows_of(files[1])[0]["x"]
    assert len([*tmp_path.glob("team-*/*/team-*.npz")]) >= 2
    assert not re.search("alone|may not|no peer", done.err)


@pytest.mark.parametrize("package", ["transformers", "lightning.pytorch"])
def test_a_site_under_torchrun_that_crashes_goes_on_from_its_checkpoint(tmp_path, package):
    pytest.importorskip(package)
    (tmp_path / "crash-site").touch()
    done = run_launcher(
        tmp_path, "--checkpoint-every", "0.5", *torchrun(), UNEDITED, package, "site"
    )
    assert done.code == 0, done.err
    assert "restart 1 of 3" in done.err
    assert_one_model(tmp_path, count=2)
    steps = global_steps(tmp_path / "site-0.steps")
    assert {*steps} == {*range(40)} and steps.count(0) == 1


def test_an_own_loop_under_torchrun_is_one_site(tmp_path):
    (tmp_path / "loop.py").write_text(OWN_LOOP)
    done = run_launcher(tmp_path, *torchrun(), "loop.py")
    assert done.code == 0, done.err
    places = [rows_of(tmp_path / f"steps{rank}")[-1] for rank in (0, 1)]
    assert [(row["step"], row["rank"], row["size"]) for row in places] == [(5, 0, 2), (5, 1, 2)]


@pytest.mark.hosts
def test_machines_join_with_a_copy_also_behind_a_firewall_and_outlive_the_first(tmp_path):
    folders = {host: tmp_path / host for host in ("h1", "h2", "h3")}
    for folder in folders.values():
        folder.mkdir()
        (folder / "loop.py").write_text(OWN_LOOP)

    def rows(host):
        return rows_of(folders[host] / "steps")

    def launch_on(host):
        return start_launcher(folders[host], "--min-peers", "3", "loop.py", on=hosts.on(host))

    def train(host, size):
        goal = len(rows(host)) + 20
        has_trained = lambda: len(rows(host)) > goal and rows(host)[-1]["size"] == size  # noqa: E731
        wait_until(has_trained, DEADLINE_S, f"{host} trains among {size}")

    with Hosts(3) as hosts:
        hosts.drop_inbound("h3")
        running = {"h1": launch_on("h1")}
        wait_until((folders["h1"] / "team.toml").exists, DEADLINE_S, "the file is there")
        for host in "h2", "h3":
            shutil.copy(folders["h1"] / "team.toml", folders[host])
            running[host] = launch_on(host)
        for host in folders:
            train(host, size=3)
        assert [(rows(host)[0]["rank"], rows(host)[0]["size"]) for host in folders] == [
            (rank, 3) for rank in range(3)
        ]

        first_life = kill_all(running.pop("h1"), folders["h1"]).err
        train("h3", size=2)
        kill_all(running.pop("h3"), folders["h3"])
        running["h3"] = launch_on("h3")  # it finds h2, which the team's file does not name
        train("h3", size=2)
        running["h1"] = launch_on("h1")
        train("h1", size=3)
        asking = [*hosts.on("h2"), python(), "-m", "healmpi", "status", "10.77.0.1"]
        status = finish(start([*asking, "--key", "team.toml"], folders["h2"]), DEADLINE_S)
        (tmp_path / "end").touch()
        ends = {host: finish(process, DEADLINE_S) for host, process in running.items()}

    assert [done.code for done in ends.values()] == [0] * 3, [done.err for done in ends.values()]
    assert "a new team at 10.77.0.1:7460" in first_life and "scp -p team.toml" in first_life
    assert "only dials out" in ends["h3"].err and "only dials out" not in ends["h2"].err
    assert "knows 3 members" in status.out
    assert len({done.out for done in ends.values()}) == 1
    for host in folders:
        steps = [row["step"] for row in rows(host)]
        assert steps == sorted({*steps})
        cosine = [0.05 * (1 + math.cos(math.pi * step / 10_000)) for step in steps]
        assert [row["rate"] for row in rows(host)] == pytest.approx(cosine, rel=1e-9)


@pytest.mark.parametrize("is_taken", [False, True])
def test_a_team_that_cannot_be_reached_or_has_another_key_gets_a_sentence(tmp_path, is_taken):
    (tmp_path / "loop.py").write_text(OWN_LOOP)
    with Team(tmp_path) as other:
        if is_taken:
            other.add(0)
        create_team_file(tmp_path / "team.toml", Address.parse(other.addresses[0]), "--team")
        done = run_launcher(
            tmp_path, "--dial-out", "--timeout", "60" if is_taken else "1", "loop.py"
        )
    assert done.code == 2 and "restart" not in done.err
    sentence = "refuses the key in" if is_taken else "has not answered within 1 s"
    assert re.match(f"healmpi: .*{other.addresses[0]} {sentence}", done.err.splitlines()[-1])
