"""Starts the scripts of this machine's peers, passes on signals, and restarts one that has crashed.

Each script has a session of its own. So a terminal's Ctrl-C reaches it once, through the launcher:
a second one would cut its last save short.
"""

import contextlib
import ctypes
import os
import re
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from healmpi.peer.launch import hook
from healmpi.peer.launch.settings import HAS_PEER, REFUSED, USAGE, VARIABLE, Launch
from healmpi.peer.shutdown import NEEDED_STEP_TIMEOUT_S, SAVE_TIMEOUT_S

STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)
USER_SIGNALS = (signal.SIGUSR1, signal.SIGUSR2)
"""The first go to the script's process group, as from a terminal. The others may mean anything."""

OF_TASKS = re.compile(r"SLURM_NTASKS|PMI_.*|PMIX_(?!MCA_).*|OMPI_COMM_WORLD_.*")
"""Variables of srun and mpirun, from which trainers would take all launchers' scripts for ranks."""

POLL_S = 0.05

RESTART_PAUSE_S = 1.0

LEFTOVER_TIMEOUT_S = NEEDED_STEP_TIMEOUT_S + SAVE_TIMEOUT_S
"""The time to save that the processes of a script get once their parent has gone."""

TORCHRUN_TIMEOUT_S = 60
"""After a signal, torchrun would kill its ranks in 30 s, which a peer alone may need."""

FIRST_PEER_S = 300
"""After this time the user is told of a script that has no peer yet."""

PR_SET_PDEATHSIG = 1

HOW_TO_BE_A_PEER = (
    "A Hugging Face Trainer and a Lightning Trainer become peers by themselves. A loop of your own "
    "needs `with healmpi.Peer(model, optimizer=optimizer) as peer`, and `peer.step()` in each step"
)


class Supervision(NamedTuple):
    """What holds for all scripts of a launcher. say: tells its user something."""

    environment: Mapping[str, str]
    max_restarts: int
    say: Callable[[str], None]


class Script:
    """The command of one peer, over its restarts.

    - code: its last exit code, as a shell shows it; None while it runs or will run again
    """

    def __init__(self, command: Sequence[str], launch: Launch, supervision: Supervision):
        self._command = command
        self._launch = launch
        self._supervision = supervision
        self._restarts = 0
        self._signals: set[int] = set()
        self._process: subprocess.Popen[bytes] | None = None
        self._started_at = 0.0
        self._ended_at: float | None = None
        self._has_told_of_no_peer = False
        self._has_had_peer = False  # before its last restart
        self.code: int | None = None

    def start(self) -> None:
        Path(self._launch.report).unlink(missing_ok=True)
        Path(f"{self._launch.report}.stage").unlink(missing_ok=True)
        given = self._supervision.environment
        environment = {name: given[name] for name in given if not OF_TASKS.fullmatch(name)}
        environment.setdefault("TORCH_ELASTIC_SHUTDOWN_TIMEOUT", str(TORCHRUN_TIMEOUT_S))
        environment[VARIABLE] = self._launch.as_json()
        environment["HEALMPI_HOOK"] = folder = os.path.dirname(hook.__file__)
        environment["PYTHONPATH"] = os.pathsep.join(filter(None, [folder, given.get("PYTHONPATH")]))
        prctl = ctypes.CDLL(None).prctl
        self._process = subprocess.Popen(
            self._command,
            env=environment,
            start_new_session=True,
            preexec_fn=lambda: prctl(PR_SET_PDEATHSIG, signal.SIGTERM),  # if the launcher is killed
        )
        self._started_at = time.monotonic()
        self._ended_at = None

    def pass_on(self, number: int) -> None:
        self._signals.add(number)
        if self._process is None or self._process.returncode is not None:
            return
        send = os.killpg if number in STOP_SIGNALS else os.kill
        with contextlib.suppress(ProcessLookupError):
            send(self._process.pid, number)
            if number in STOP_SIGNALS:  # a stopped process would not see it
                self._signal_leftovers(signal.SIGCONT)
                send(self._process.pid, signal.SIGCONT)

    def advance(self) -> None:
        """Look at the process, and do what is due. It does not block."""
        assert self._process is not None
        now = time.monotonic()
        status = self._process.poll()
        if status is None:
            self._watch(now)
        elif status == 0 and not self._signals.intersection(STOP_SIGNALS):
            self._end(status)
        elif self._ended_at is None:
            self._ended_at = now
            if not self._signals.intersection(STOP_SIGNALS):
                self._signal_leftovers(signal.SIGTERM)
                self._signal_leftovers(signal.SIGCONT)
        elif now > self._ended_at + LEFTOVER_TIMEOUT_S or not any(self._leftovers()):
            self._signal_leftovers(signal.SIGKILL)
            if not self._may_restart(status):
                self._end(status)
            elif now > self._ended_at + RESTART_PAUSE_S:
                self._restart(status)

    def _watch(self, now: float) -> None:
        if now > self._started_at + FIRST_PEER_S and not self._has_told_of_no_peer:
            self._has_told_of_no_peer = True
            if not self._launch.told()[0]:
                self._say(f"the script has made no peer so far. {HOW_TO_BE_A_PEER}")

    def _is_stopped(self, status: int) -> bool:
        return bool(self._signals.intersection((*STOP_SIGNALS, -status)))

    def _may_restart(self, status: int) -> bool:
        """A restart does not cure bad input."""
        is_refused = status == USAGE or self._launch.told()[0] == REFUSED
        has_restart = self._restarts < self._supervision.max_restarts
        return has_restart and not (is_refused or self._is_stopped(status))

    def _restart(self, status: int) -> None:
        self._restarts += 1
        self._say(
            f"{_ending(status)}; restart {self._restarts} of {self._supervision.max_restarts}"
        )
        if self._launch.told()[0] == HAS_PEER:  # the others may have finished by now
            self._has_had_peer = True
            defaults = self._launch.defaults | {"min_peers": 1}
            self._launch = self._launch._replace(defaults=defaults)
        self.start()

    def _end(self, status: int) -> None:
        self.code = status if status >= 0 else 128 - status
        self._launch.note_end()
        outcome, why = self._launch.told()
        if self._is_stopped(status):
            return
        if status == 0 and not (outcome or self._has_had_peer):
            self._say(f"the script has made no peer, so it was in no team. {HOW_TO_BE_A_PEER}")
            self.code = USAGE
        elif outcome == REFUSED:
            self._say(why)
            self.code = USAGE
        elif status != 0:
            is_spent = self._restarts == self._supervision.max_restarts > 0
            self._say(_ending(status) + (", and has no restart left" if is_spent else ""))

    def _say(self, text: str) -> None:
        self._supervision.say(self._launch.prefix + text)

    def _leftovers(self) -> Iterator[int]:
        """The processes that have inherited this script's settings, in whatever session."""
        mark = os.fsencode(f"{VARIABLE}={self._launch.as_json()}")
        for path in Path("/proc").glob("[0-9]*/environ"):
            with contextlib.suppress(OSError):  # it has ended, or belongs to another user
                if mark in path.read_bytes().split(b"\0"):
                    yield int(path.parent.name)

    def _signal_leftovers(self, number: int) -> None:
        for process in self._leftovers():
            with contextlib.suppress(OSError):
                os.kill(process, number)


def _ending(status: int) -> str:
    if status >= 0:
        return f"the script has ended with exit code {status}"
    return f"the script was ended by signal {-status} ({signal.strsignal(-status)})"


def supervise(
    commands: Sequence[Sequence[str]], peers: Sequence[Launch], supervision: Supervision
) -> int:
    """Run a command for each peer until all have ended. Returns the first exit code that is not 0."""
    with tempfile.TemporaryDirectory(prefix="healmpi-") as folder, _caught_signals() as signals:
        scripts = []
        for number, (command, peer) in enumerate(zip(commands, peers, strict=True)):
            launch = peer._replace(report=os.path.join(folder, str(number)))
            scripts.append(Script(command, launch, supervision))
            scripts[-1].start()
        while running := [script for script in scripts if script.code is None]:
            time.sleep(POLL_S)
            while signals:
                received = signals.pop(0)
                for script in running:
                    script.pass_on(received)
            for script in running:
                script.advance()
    return next((script.code for script in scripts if script.code), 0)


@contextlib.contextmanager
def _caught_signals() -> Iterator[list[int]]:
    """Collect signals in a list. One that is ignored, as under nohup, stays so for the script too."""
    received: list[int] = []
    with contextlib.ExitStack() as undo:
        for number in (*STOP_SIGNALS, *USER_SIGNALS):
            if signal.getsignal(number) != signal.SIG_IGN:
                earlier = signal.signal(number, lambda number, _: received.append(number))
                undo.callback(signal.signal, number, earlier)
        yield received
