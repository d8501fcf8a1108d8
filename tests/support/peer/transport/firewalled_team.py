"""Six peers behind firewalls and two hubs, on test hosts: a run with faults beside one without.

One hub is killed, then the other, which returns. Then all are killed. A peer and a hub return
without their disks and train from zero, before the others return. Faults come at fixed steps, and
the peers pause where they would get ahead of the next one.
"""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import numpy as np
from support.peer.transport.firewalled_peer import BOARD, DEADLINE_S, INTERVAL_S, STEP_S, Learner
from testbed import launching
from testbed.hosts import Hosts

from healmpi.transport.tcp.key import write_key

PEERS = range(6)
FIRST_HUB = 6
SECOND_HUB = 7
HUBS = FIRST_HUB, SECOND_HUB
EMPTY_PEER = 2
PORT = 7460

# Steps of each peer.
FIRST_KILL_AT = 120
SECOND_KILL_AT = 280
RETURN_AT = 340
DEATH_AT = 660
END_AT = 1000
FROM_ZERO = 50
LEEWAY = 40
"""Peers may go so far beyond a fault's step, so that it hits them at work."""

INTERVAL_STEPS = round(len(PEERS) * INTERVAL_S / STEP_S)
"""The most that the team can make between two checkpoints."""


class Team:
    """Each member has a place, a host and a folder. running: the processes by place."""

    def __init__(self, hosts: Hosts, folder: Path, seed: int):
        self._hosts = hosts
        self._folder = folder
        self._seed = seed
        self._addresses = {hub: f"{hosts.address(hosts.names[hub])}:{PORT}" for hub in HUBS}
        self.running: dict[int, subprocess.Popen] = {}
        self.board = np.memmap(folder / "board", BOARD, "w+", shape=len(PEERS))
        write_key(folder / "team.key")

    def _python(self, place: int) -> list[str | Path]:
        return [*self._hosts.on(self._hosts.names[place]), launching.python()]

    def start(self, *places: int) -> None:
        for place in places:
            if place in HUBS:
                program = ["-m", "healmpi", "hub", "--listen", self._addresses[place]]
                program += ["--checkpoint", f"disk-{place}", "--checkpoint-every", INTERVAL_S]
                program += ["--key", "team.key", "--join"]
            else:
                program = [Path(__file__).with_name("firewalled_peer.py"), place, self._seed]
            command = [*self._python(place), *program, *self._addresses.values()]
            start = launching.start if place in HUBS else launching.start_forked
            self.running[place] = start(command, self._folder)

    def kill(self, *places: int) -> None:
        for place in places:
            self._hosts.crash(self._hosts.names[place])
        for place in places:
            self._collect(place)

    def _collect(self, place: int) -> launching.Done:
        done = launching.finish(self.running.pop(place), DEADLINE_S)
        for line in done.err.splitlines():
            print(f"{self._folder.name}, member {place}: {line}", file=sys.stderr)
        return done

    def wipe(self, place: int) -> None:
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(self._folder / f"disk-{place}")

    def until(self, holds: Callable[[], object], what: str) -> None:
        def check() -> object:
            for place, process in self.running.items():
                assert process.poll() is None, f"member {place} has ended"
            return holds()

        try:
            launching.wait_until(check, DEADLINE_S, what)
        except AssertionError as error:
            error.add_note(f"{BOARD.names}\n{self.board}")
            raise

    def until_connected(self) -> None:
        count = len(self.running.keys() & HUBS)
        self.until(lambda: (self.board["hubs"] == count).all(), f"each peer has {count} hubs")

    def train(self, step: int, averages: bool = True) -> None:
        rounds = self.board["round"].max()
        self.board["allowed"] = step + LEEWAY
        self.until(lambda: self.board["steps"].min() >= step, f"step {step}")
        if averages:
            self.until(lambda: self.board["round"].min() > rounds + 1, "all peers average")

    def status(self, hub: int) -> dict:
        """What `healmpi status` says on a host behind a firewall."""
        arguments = ["status", self._addresses[hub], "--key", "team.key", "--json"]
        arguments += ["--timeout", DEADLINE_S]
        done = launching.run_command([*self._python(0), "-m", "healmpi", *arguments], self._folder)
        assert done.code == 0, done.err
        return json.loads(done.out)

    def loss(self) -> float:
        """That of the last average, at the peer where it is highest."""
        self.board["wants_loss"] = True
        self.until(lambda: not self.board["wants_loss"].any(), "all peers tell their loss")
        return float(self.board["loss"].max())

    def finish(self, step: int) -> End:
        self.board["allowed"] = step
        self.board["finishes"] = True
        for place in PEERS:
            done = self._collect(place)
            assert done.code == 0, done.err
        return End(
            progress=int(self.board["progress"].max()),
            losses=self.board["loss"].tolist(),
            dropped_calls=sum(map(self._hosts.dropped_calls, self._hosts.names[: len(PEERS)])),
        )


class End(NamedTuple):
    """losses: of each peer's last model. dropped_calls: by the firewalls of all peers."""

    progress: int
    losses: list[float]
    dropped_calls: int


class Calm(NamedTuple):
    """short_loss: after the most steps that a new model would get after the death of all."""

    short_loss: float
    end: End


class Faulty(NamedTuple):
    """The death of all, and the end.

    - made: the steps of all loops until then, with those that were not submitted yet
    - known: the `progress` that all peers had seen
    - resumed: the progress from which the team went on
    - earlier_loss: two intervals before the death
    """

    made: int
    known: int
    resumed: int
    earlier_loss: float
    resumed_loss: float
    end: End


@contextlib.contextmanager
def _started(folder: Path, seed: int) -> Iterator[Team]:
    folder.mkdir()
    with Hosts(len(PEERS) + len(HUBS)) as hosts:
        for place in PEERS:
            hosts.drop_inbound(hosts.names[place])
        team = Team(hosts, folder, seed)
        try:
            team.start(*HUBS, *PEERS)
            yield team
        finally:
            team.kill(*team.running)


def _without_faults(team: Team) -> Calm:
    team.until_connected()
    team.train(END_AT - DEATH_AT + INTERVAL_STEPS // len(PEERS))
    return Calm(team.loss(), team.finish(END_AT))


def _with_faults(team: Team) -> Faulty:
    team.until_connected()
    _lose_hubs(team)
    team.train(DEATH_AT - 2 * INTERVAL_STEPS // len(PEERS))
    earlier_loss = team.loss()

    team.train(DEATH_AT)
    team.kill(*team.running)
    made = int(team.board["steps"].sum())
    known = int(team.board["progress"].min())

    resumed = _return_empty_first(team)
    resumed_loss = team.loss()
    team.board["allowed"] = 0
    team.board["steps"] = resumed // len(PEERS)
    return Faulty(made, known, resumed, earlier_loss, resumed_loss, team.finish(END_AT))


def _lose_hubs(team: Team) -> None:
    team.train(FIRST_KILL_AT)
    team.kill(FIRST_HUB)
    team.until_connected()
    team.train(SECOND_KILL_AT)
    team.kill(SECOND_HUB)
    team.train(RETURN_AT, averages=False)
    team.until_connected()
    team.start(SECOND_HUB)
    team.until_connected()


def _return_empty_first(team: Team) -> int:
    """Returns the progress on which all agree, before those with checkpoints make a step."""
    team.board[:] = 0
    team.board["allowed"][EMPTY_PEER] = FROM_ZERO
    for place in EMPTY_PEER, FIRST_HUB:
        team.wipe(place)
        team.start(place)
    team.until(lambda: team.board["progress"][EMPTY_PEER] == FROM_ZERO, "it trains from zero")
    team.start(*({*PEERS, *HUBS} - team.running.keys()))
    team.until_connected()
    team.until(lambda: len(team.status(FIRST_HUB)["members"]) == len(team.running), "one team")
    return team.status(FIRST_HUB)["progress"]


def both_runs(folder: Path, seed: int) -> tuple[Calm, Faulty]:
    """They run at the same time, so a busy machine slows both."""
    with (
        _started(folder / "calm", seed) as calm_team,
        _started(folder / "faulty", seed) as faulty_team,
        ThreadPoolExecutor() as pool,
    ):
        calm = pool.submit(_without_faults, calm_team)
        faulty = _with_faults(faulty_team)
        return calm.result(), faulty


def loss_alone(seed: int) -> float:
    """That of a peer that never averages."""
    learner = Learner(0, seed)
    for _ in range(END_AT):
        learner.step()
    return learner.loss_of(learner.model)
