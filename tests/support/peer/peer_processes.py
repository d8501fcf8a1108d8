"""Peers and hubs in processes of their own, on loopback, which can be killed and frozen.

Peers are forked from this process, and their steps sleep. Each has a place, and pulls the value at
that place of its model towards a common target. When the target changes its sign, all these values
follow in all models only if the peers still average.
"""

from __future__ import annotations

import contextlib
import enum
import itertools
import mmap
import multiprocessing
import os
import shutil
import signal
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import numpy as np
import torch
from support.peer.peers import Tally

import healmpi
from healmpi.peer.checkpoint.folder import Snapshot, read_latest
from healmpi.peer.keys.owner import create_team, invite
from healmpi.peer.status import Inquiry
from healmpi.transport.tcp.framing import PIECE_BYTES
from healmpi.transport.tcp.key import write_key

PLACES = 10
STEP_S = 0.04
DEADLINE_S = 90
CHECKPOINT_S = 2

SIZE = PIECE_BYTES // 4 + 1000
"""A model travels in more than one piece."""

BOARD = np.dtype(
    [
        ("target", "f4"),
        ("leaves", "?"),
        ("pauses", "?"),
        ("progress", "i8"),
        ("steps", "i8"),
        ("round", "i8"),
        ("is_hub", "?"),
        ("values", "f4", PLACES),
    ]
)
"""What a peer and this process tell each other, in shared memory.

A peer that `pauses` makes no steps, and shows the `progress` and the `values` of its team.
"""


class Kind(enum.StrEnum):
    LISTENER = "listener"
    CALLER = "caller"  # a peer that only dials out
    HUB = "hub"  # `healmpi hub`


class Processes(contextlib.ExitStack):
    """All are killed at the end of `with`.

    - saves: whether each place has a folder of checkpoints
    - invites: whether each place has its own key
    - running, addresses, kinds: by place; the last two stay when a process has ended
    - frozen: places
    """

    def __init__(self, folder: Path, saves: bool = False, invites: bool = False):
        super().__init__()
        self._folder = folder
        self._saves = saves
        self._key = folder / "team.key"
        self._ports = itertools.count(20000)
        self._expected_codes: dict[int, int] = {}
        self._keys = [self._key] * PLACES
        if invites:
            create_team(self._key)
            self._keys = [folder / f"member-{place}.key" for place in range(PLACES)]
            for path in self._keys:
                invite(self._key, path.stem, path)
        else:
            write_key(self._key)
        self.board = np.frombuffer(mmap.mmap(-1, PLACES * BOARD.itemsize), BOARD)
        self.board["target"] = 1
        self.running: dict[int, multiprocessing.Process] = {}
        self.addresses: dict[int, str] = {}
        self.kinds: dict[int, Kind] = {}
        self.frozen: set[int] = set()
        self.callback(lambda: self.kill(*self.running))

    def start(
        self, place: int, through: Sequence[int] = (), moves: bool = False, kind: Kind | None = None
    ) -> None:
        """Start a member.

        - moves: at a new address, even if the place has had one
        - kind: by default the last one of the place, or a listener
        """
        if moves or place not in self.addresses:
            # Peers call former addresses for long, so no other program should get them.
            host = ".".join(map(str, (127, *os.getpid().to_bytes(3))))
            self.addresses[place] = f"{host}:{next(self._ports)}"
        self.kinds[place] = kind or self.kinds.get(place, Kind.LISTENER)
        for field in "leaves", "progress", "steps", "values":
            self.board[field][place] = 0
        is_hub = self.kinds[place] is Kind.HUB
        self.board["is_hub"][place] = is_hub
        self._log(place).unlink(missing_ok=True)
        join = [self.addresses[other] for other in through]
        life = self._serve if is_hub else self._train
        process = multiprocessing.get_context("fork").Process(target=life, args=(place, join))
        process.start()
        self.running[place] = process

    def _serve(self, place: int, join: list[str]) -> None:
        command = ["setpriv", "--pdeathsig", "KILL", sys.executable, "-m", "healmpi", "hub"]
        command += ["--listen", self.addresses[place], "--key", self._keys[place]]
        if join:
            command += ["--join", *join]
        if self._saves:
            command += ["--checkpoint", self._disk(place), "--checkpoint-every", str(CHECKPOINT_S)]
        with self._log(place).open("w") as log:
            os.dup2(log.fileno(), sys.__stderr__.fileno())
        os.execvp(command[0], command)

    def _train(self, place: int, join: list[str]) -> None:
        torch.set_num_threads(1)
        parent = multiprocessing.parent_process().pid
        model = Tally(SIZE)
        values = model.counts.detach().numpy()
        mine = self.board[place]
        with healmpi.Peer(
            model,
            listen=self.addresses[place] if self.kinds[place] is Kind.LISTENER else None,
            join=join,
            key=self._keys[place],
            options={"learner.local_steps": 5},
            timeout=DEADLINE_S,
            linger=1,
            checkpoint=self._disk(place) if self._saves else None,
            checkpoint_every=CHECKPOINT_S if self._saves else None,
        ) as peer:
            while not mine["leaves"] and os.getppid() == parent:
                time.sleep(STEP_S)
                if mine["pauses"]:
                    # `peer.progress` follows a change of the team only with the next step.
                    members = peer.status()["members"]
                    mine["progress"] = max((member["progress"] for member in members), default=0)
                    mine["values"] = peer.global_model().counts.detach().numpy()[:PLACES]
                    continue
                values[place] += 0.2 * (mine["target"] - values[place])
                peer.step()
                mine["values"] = values[:PLACES]
                mine["progress"] = peer.progress
                mine["steps"] += 1
                mine["round"] = peer.round
                mine["is_hub"] = peer.is_hub

    def _disk(self, place: int) -> Path:
        return self._folder / f"disk-{place}"

    def _log(self, hub: int) -> Path:
        return self._folder / f"hub-{hub}.log"

    # Faults.

    def kill(self, *places: int) -> None:
        for place in places:
            self.running[place].kill()
        for place in places:
            process = self.running.pop(place)
            process.join()
            process.close()
            self.frozen.discard(place)
            self._expected_codes.pop(place, None)

    def terminate(self, *places: int) -> None:
        """Send SIGTERM to members that have begun, and wait until they have gone."""
        for place in places:
            self._expected_codes[place] = 0 if self.kinds[place] is Kind.HUB else -signal.SIGTERM
            self.running[place].terminate()
        self._until_gone(places)

    def wipe(self, place: int) -> None:
        """Remove the checkpoints of a member that is not running."""
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(self._disk(place))

    def freeze(self, place: int) -> None:
        os.kill(self.running[place].pid, signal.SIGSTOP)
        self.frozen.add(place)

    def thaw(self, place: int) -> None:
        os.kill(self.running[place].pid, signal.SIGCONT)
        self.frozen.remove(place)

    def leave(self, place: int) -> None:
        """Let a peer end its loop, and wait until it has gone."""
        self.board["leaves"][place] = True
        self._expected_codes[place] = 0
        self._until_gone([place])

    def _until_gone(self, places: Sequence[int]) -> None:
        self.until(
            lambda: all(
                self.running[place].exitcode == self._expected_codes[place] for place in places
            ),
            f"members {places} have gone",
        )
        self.kill(*places)

    # Watching.

    @property
    def awake(self) -> list[int]:
        return sorted(self.running.keys() - self.frozen)

    @property
    def training(self) -> list[int]:
        """Those that are awake and have a loop."""
        return [place for place in self.awake if self.kinds[place] is not Kind.HUB]

    @property
    def reachable(self) -> list[int]:
        """Those that are awake and listen."""
        return [place for place in self.awake if self.kinds[place] is not Kind.CALLER]

    def has_begun(self, place: int) -> bool:
        if self.kinds[place] is Kind.HUB:
            return self._log(place).exists() and self._log(place).stat().st_size > 0
        return self.board["steps"][place] > 0

    def saved(self, place: int) -> Snapshot | None:
        disk = self._disk(place)
        return read_latest(disk, "checkpoint") if any(disk.glob("*.npz")) else None

    def until(self, holds: Callable[[], object], what: str) -> None:
        """Wait for a condition. Fails if a member ends unasked."""
        deadline = time.monotonic() + DEADLINE_S
        while True:
            for place, process in self.running.items():
                code = process.exitcode
                is_expected = code in (None, self._expected_codes.get(place))
                assert is_expected, f"member {place} ended with {code}\n{self._report()}"
            if holds():
                return
            is_in_time = time.monotonic() < deadline
            assert is_in_time, f"not within {DEADLINE_S} s: {what}\n{self._report()}"
            time.sleep(0.1)

    def _report(self) -> str:
        lines = [f"frozen: {sorted(self.frozen)}; {BOARD.names}"]
        for place in self.awake:
            lines.append(f"{self.kinds[place]} {place}, {self.addresses[place]}:")
            if self.kinds[place] is not Kind.HUB:
                lines.append(str(self.board[place]))
            elif self.has_begun(place):
                lines += self._log(place).read_text().splitlines()[-20:]
        return "\n".join(lines)

    def until_hubs_know(self, progress: int) -> None:
        """Wait until each `healmpi hub` that is awake is at least so far."""
        for hub in {*self.awake} - {*self.training}:
            with contextlib.closing(Inquiry(self.addresses[hub], self._key)) as inquiry:
                self.until(
                    lambda inquiry=inquiry: inquiry.ask(DEADLINE_S)["progress"] >= progress,
                    f"hub {hub} knows of {progress} steps",
                )

    def until_mixed(self) -> None:
        """Wait until each peer that is awake has taken in new steps of all others."""
        among = np.ix_(self.training, self.training)
        for _ in range(2):  # a newcomer's value may have the first sign by chance
            target = self.board["target"] = -self.board["target"][0]
            self.until(
                lambda sign=target: (sign * self.board["values"][among] > 0.1).all(),
                "the peers mix",
            )

    def usage(self, place: int) -> tuple[float, int]:
        """The resident memory of a member in MB, and the number of its descriptors."""
        folder = Path(f"/proc/{self.running[place].pid}")
        pages = int((folder / "statm").read_text().split()[1])
        return pages * mmap.PAGESIZE / 1e6, len(os.listdir(folder / "fd"))
