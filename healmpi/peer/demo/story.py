"""What happens in the demo: one peer is killed and returns, and then all of them."""

import contextlib
import functools
import socket
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from healmpi.peer.demo.lives import FORKING, Life
from healmpi.peer.demo.loops import PATIENCE_S, STEP_S, Loop, Report
from healmpi.transport.tcp.key import write_key

PEERS = 4
FOUNDER = 0
LISTEN_EVERY_S = 0.05


class Outage(NamedTuple):
    """The time from a kill to the return, by `time.monotonic`."""

    title: str
    begun_at: float
    ended_at: float


class Outcome(NamedTuple):
    """What the demo has seen.

    - peers: the reports of each life of a peer, in the order of their starts
    """

    begun_at: float
    alone: list[Report]
    peers: list[list[Report]]
    outages: list[Outage]

    @property
    def last_of_peers(self) -> list[Report]:
        return [reports[-1] for reports in self.peers[-PEERS:]]

    @property
    def was_machine_busy(self) -> bool:
        """Whether the process alone has missed more than a fifth of its steps."""
        seconds = self.alone[-1].at - self.alone[0].at
        return self.alone[-1].steps < 0.8 * seconds / STEP_S


class Interrupted(Exception):
    """The user has stopped the demo."""


def play(seconds: float, seed: int, must_stop: Callable[[], bool]) -> Outcome:
    """Run the demo, and print what happens. No process or file remains.

    Raises Interrupted, and OSError if a process fails or hangs.
    """
    with contextlib.ExitStack() as undo:
        return _Story(seconds, seed, must_stop, undo).play()


class _Story:
    """Starts and kills the processes.

    Its clock stands still while it waits for one, so a busy machine shows the same events.
    """

    def __init__(
        self, seconds: float, seed: int, must_stop: Callable[[], bool], undo: contextlib.ExitStack
    ):
        self._seconds = seconds
        self._seed = seed
        self._must_stop = must_stop
        self._undo = undo
        folder = undo.enter_context(tempfile.TemporaryDirectory(prefix="healmpi-demo-"))
        self._key = Path(folder) / "team.key"
        write_key(self._key)
        self._addresses = [reserve_address(undo) for _ in range(PEERS)]
        self._share_done = FORKING.RawValue("d", 0.0)
        self._lives: list[Life] = []
        self._team: dict[int, Life] = {}
        self._begun_at = time.monotonic()

    def play(self) -> Outcome:
        alone = self._start("the process alone", Loop.train_alone)
        self._start_team()
        self._say(f"Four peers have formed a team, at a loss of {self._reports()[0].loss:.2f}.")
        self._go_on_until(0.25)
        death_of_one = self._kill_founder(until=0.4)
        self._go_on_until(0.6)
        death_of_all = self._kill_all(until=0.72)
        self._go_on_until(1.0)
        self._wait_for("the last average", lambda: all(life.has_ended for life in self._lives))
        peers = [life.reports for life in self._lives if life is not alone]
        return Outcome(self._begun_at, alone.reports, peers, [death_of_one, death_of_all])

    def _kill_founder(self, until: float) -> Outage:
        last = self._kill([FOUNDER])
        self._say(f"The first peer is killed, {_state(last)}. Three train on.")
        self._go_on_until(until)
        self._start_peers([FOUNDER], join=self._addresses[1:])
        first = self._reports()[0]
        self._say(f"It is back with the team's model, {_state(first)}.")
        return Outage("one peer\nis dead", last.at, first.at)

    def _kill_all(self, until: float) -> Outage:
        last = self._kill(range(PEERS))
        self._say(f"All four are killed, {_state(last)}.")
        self._go_on_until(until)
        self._start_team()
        first = self._reports()[0]
        self._say(f"They are back from their checkpoints, {_state(first)}.")
        return Outage("all four\nare dead", last.at, first.at)

    def _kill(self, numbers: Sequence[int]) -> Report:
        """Kill peers just after a report of the first one, and return that."""
        reports = self._reports()
        # Between two reports lie steps and a checkpoint, even on a machine that is very busy.
        wanted = len(reports) + 2
        self._wait_for("a report", lambda: len(reports) >= wanted)
        for number in numbers:
            self._team[number].kill()
        return reports[-1]

    def _start_team(self) -> None:
        self._start_peers([FOUNDER], join=[])
        self._start_peers(range(1, PEERS), join=[self._addresses[FOUNDER]])

    def _start_peers(self, numbers: Sequence[int], join: list[str]) -> None:
        for number in numbers:
            train = functools.partial(
                Loop.train_as_peer,
                part=slice(number, None, PEERS),
                listen=self._addresses[number],
                join=join,
                key=self._key,
            )
            self._team[number] = self._start(f"peer {number + 1}", train)
        self._wait_for("the start of a peer", lambda: all(life.reports for life in self._lives))

    def _start(self, name: str, train: Callable[[Loop], None]) -> Life:
        life = Life(name, train, self._seed, lambda: self._share_done.value)
        self._undo.callback(life.kill)
        self._lives.append(life)
        return life

    def _go_on_until(self, share: float) -> None:
        zero_at = time.monotonic() - self._share_done.value * self._seconds
        while self._share_done.value < share:
            self._listen()
            self._share_done.value = min(share, (time.monotonic() - zero_at) / self._seconds)

    def _wait_for(self, what: str, has_come: Callable[[], bool]) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while not has_come():
            if time.monotonic() > deadline:
                raise TimeoutError(f"the demo has waited {PATIENCE_S:.0f} s for {what}")
            self._listen()

    def _listen(self) -> None:
        time.sleep(LISTEN_EVERY_S)
        if self._must_stop():
            raise Interrupted
        for life in self._lives:
            life.listen()

    def _reports(self) -> list[Report]:
        """Those of the first peer, since its latest start."""
        return self._team[FOUNDER].reports

    def _say(self, sentence: str) -> None:
        print(f"{time.monotonic() - self._begun_at:3.0f} s  {sentence}", flush=True)


def _state(report: Report) -> str:
    return f"at step {report.steps} and loss {report.loss:.2f}"


def reserve_address(undo: contextlib.ExitStack) -> str:
    """A free port on loopback. A peer can listen there, but the system gives it to nobody else."""
    holder = undo.enter_context(socket.socket())
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    host, port = holder.getsockname()
    return f"{host}:{port}"
