"""docs/examples/own_loop_peer.py on test hosts with their own folders, skewed data and 20 ms of delay."""

import contextlib
import itertools
import os
import re
import signal

import numpy as np
import pytest
import torch
from support import launch
from support.peer.paced_script import BOARD
from testbed.hosts import Hosts

from healmpi.transport.tcp.key import write_key

pytestmark = pytest.mark.hosts

EXAMPLES = launch.ROOT / "docs" / "examples"

BATCHES, STEPS, SEVENTH_AT, DEADLINE_S = 20, 2400, 1600, 240


def write_data(folder):
    """Write data.npz for each of seven hosts, with four of ten classes, and one with all of it."""
    rng = np.random.default_rng(0)
    centres = 0.9 * rng.normal(size=(10, 20))

    def draw(classes, count):
        y = rng.choice(classes, count)
        return (centres[y] + rng.normal(size=(count, 20))) / 2, y

    x_test, y_test = draw(10, 4000)
    parts = {f"h{one + 1}": draw((3 * one + np.arange(4)) % 10, 32 * BATCHES) for one in range(7)}
    parts["all"] = [*map(np.concatenate, zip(*parts.values(), strict=True))]
    for name, (x, y) in parts.items():
        (folder / name).mkdir(parents=True)
        np.savez(folder / name / "data.npz", x=x, y=y, x_test=x_test, y_test=y_test)


def accuracy_of(process):
    done = launch.finish(process, DEADLINE_S)
    assert done.code == 0, done.err
    return float(re.search(r"test accuracy (\S+)", done.out)[1])


def without_peer(folder):
    script = [EXAMPLES / "own_loop.py", "data.npz", "bare.pt", "--epochs", "15"]
    command = [launch.python(), *script]
    return launch.start_forked(command, folder, FORK_SERVER_IMPORTS="torch._dynamo")


@contextlib.contextmanager
def cut(hosts, side):
    """All packets between these hosts and the others are lost."""
    pairs = [
        (host, f"{hosts.address(other)} dev eth0")
        for host, other in itertools.permutations(hosts.names, 2)
        if (host in side) != (other in side)
    ]
    for host, other in pairs:
        hosts.ip(host, f"neighbour replace {other} lladdr 02:00:00:00:00:01 nud permanent")
    yield
    for host, other in pairs:
        hosts.ip(host, f"neighbour delete {other}")


class Scripts:
    """The example on each host. running: its processes by place; that of h1 is 0."""

    def __init__(self, hosts, folder):
        self._hosts, self._folder, self.running = hosts, folder, {}
        self.board = np.memmap(folder / "board", BOARD, "w+", shape=7)
        write_key(folder / "team.key")

    def start(self, place, through=None):
        hosts, folder, host = self._hosts, self._folder, self._hosts.names[place]
        os.link(folder / "team.key", folder / "disks" / host / "team.key")
        join = [] if through is None else ["--join", hosts.address(hosts.names[through])]
        command = [
            *hosts.on(host),
            *(launch.python(), launch.SUPPORT / "peer/paced_script.py", folder / "board", place),
            *(EXAMPLES / "own_loop_peer.py", "data.npz", "model.pt"),
            *("--epochs", STEPS // BATCHES),
            *("--listen", hosts.address(host), *join),
        ]
        # An optimizer imports that module, which takes seconds.
        self.running[place] = launch.start_forked(
            command, folder / "disks" / host, FORK_SERVER_IMPORTS="torch._dynamo"
        )

    def until(self, holds, what):
        def check():
            for process in self.running.values():
                assert process.poll() is None, launch.finish(process, 1).err
            return holds()

        return launch.wait_until(check, DEADLINE_S, what)

    def train(self, step, *sides):
        """Train up to a step. Each peer must then know just as many as are on its side."""
        board, places = self.board, [*itertools.chain(*sides)]
        board["stop"] = step
        self.until(lambda: (board["steps"] >= board["stop"])[places].all(), f"step {step}")
        for side in sides:
            self.until(lambda side=side: (board["members"][side] == len(side)).all(), f"{side}")


def test_after_a_kill_a_freeze_a_cut_and_a_newcomer_all_have_the_same_good_model(tmp_path):
    disks = tmp_path / "disks"
    write_data(disks)
    with Hosts(7) as hosts:
        bare = without_peer(disks / "all"), without_peer(disks / "h2")
        for host in hosts.names:
            hosts.delay(host, 10)  # at each end
        team, five = Scripts(hosts, tmp_path), [1, 2, 3, 4, 5]
        for place in range(6):
            team.start(place, place - 1 if place else None)
            team.until(lambda place=place: team.board["steps"][place], "it has joined")
        team.train(300, [0, *five])

        hosts.crash("h1")
        launch.finish(team.running.pop(0), DEADLINE_S)
        team.train(600, five)

        hub = team.until(lambda: [one for one in five if team.board["is_hub"][one]], "a hub")[0]
        os.kill(team.board["pid"][hub], signal.SIGSTOP)
        team.train(1000, [one for one in five if one != hub])
        os.kill(team.board["pid"][hub], signal.SIGCONT)
        team.train(1100, five)

        with cut(hosts, ["h2", "h3"]):
            team.train(1500, [1, 2], [3, 4, 5])
        team.train(SEVENTH_AT, five)

        team.start(6, through=3)
        team.until(lambda: team.board["steps"][6], "the seventh has joined")
        team.train(STEPS, [*five, 6])
        team.board["stop"] += 1
        accuracies = [accuracy_of(one) for one in team.running.values()]

    states = [torch.load(disks / hosts.names[place] / "model.pt") for place in team.running]
    models = torch.stack([torch.cat([one.flatten() for one in state.values()]) for state in states])
    apart = float(torch.cdist(models.double(), models.double()).max() / models[0].norm())
    central, alone = map(accuracy_of, bare)
    print(f"peers {accuracies}, {apart:.1e} apart; all data {central}, alone {alone}")
    assert apart < 0.01
    assert min(accuracies) > central - 0.02
    assert alone < central - 0.3
