"""Peers in processes of their own, on loopback, which can be killed and frozen.

They are forked from this process, and their steps sleep. Each has a place, and pulls the value at
that place of its model towards a common target. When the target changes its sign, all these values
follow in all models only if the peers still average.
"""

from __future__ import annotations

import contextlib
import itertools
import mmap
import multiprocessing
import os
import signal
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import numpy as np
import torch
from peers import Tally

import healmpi
from healmpi.transport.tcp.key import write_key
from healmpi.transport.tcp.links import PIECE_BYTES

PLACES, STEP_S, DEADLINE_S = 10, 0.04, 90

SIZE = PIECE_BYTES // 4 + 1000
"""A model travels in more than one piece."""

BOARD = np.dtype(
    [
        ("target", "f4"),
        ("leaves", "?"),
        ("steps", "i8"),
        ("round", "i8"),
        ("is_hub", "?"),
        ("values", "f4", PLACES),
    ]
)
"""What a peer and this process tell each other, in shared memory."""


class Processes(contextlib.ExitStack):
    """All are killed at the end of `with`.

    - running, addresses: by place; an address stays when its process has ended
    - frozen: places
    """

    def __init__(self, folder: Path):
        super().__init__()
        self._key, self._ports = folder / "team.key", itertools.count(20000)
        write_key(self._key)
        self.board = np.frombuffer(mmap.mmap(-1, PLACES * BOARD.itemsize), BOARD)
        self.board["target"] = 1
        self.running: dict[int, multiprocessing.Process] = {}
        self.addresses: dict[int, str] = {}
        self.frozen: set[int] = set()
        self.callback(lambda: [self.kill(place) for place in [*self.running]])

    def start(self, place: int, through: Sequence[int] = (), moves: bool = False) -> None:
        """Start a peer. moves: at a new address, even if the place has had one."""
        if moves or place not in self.addresses:
            # Peers call former addresses for long, so no other program should get them.
            host = ".".join(map(str, (127, *os.getpid().to_bytes(3))))
            self.addresses[place] = f"{host}:{next(self._ports)}"
        self.board["leaves"][place] = self.board["steps"][place] = self.board["values"][place] = 0
        arguments = place, [self.addresses[one] for one in through], os.getpid()
        process = multiprocessing.get_context("fork").Process(target=self._train, args=arguments)
        process.start()
        self.running[place] = process

    def _train(self, place: int, join: list[str], parent: int) -> None:
        torch.set_num_threads(1)
        model, mine = Tally(SIZE), self.board[place]
        values, options = model.counts.detach().numpy(), {"learner.local_steps": 5}
        where = {"listen": self.addresses[place], "join": join, "key": self._key}
        with healmpi.Peer(model, **where, options=options, timeout=DEADLINE_S, linger=1) as peer:
            while not mine["leaves"] and os.getppid() == parent:
                time.sleep(STEP_S)
                values[place] += 0.2 * (mine["target"] - values[place])
                peer.step()
                mine["values"], mine["steps"] = values[:PLACES], mine["steps"] + 1
                mine["round"], mine["is_hub"] = peer.round, peer.is_hub

    # Faults.

    def kill(self, place: int) -> None:
        process = self.running.pop(place)
        process.kill()
        process.join()
        process.close()
        self.frozen.discard(place)

    def freeze(self, place: int) -> None:
        os.kill(self.running[place].pid, signal.SIGSTOP)
        self.frozen.add(place)

    def thaw(self, place: int) -> None:
        os.kill(self.running[place].pid, signal.SIGCONT)
        self.frozen.remove(place)

    def leave(self, place: int) -> None:
        """Let a peer end its loop, and wait until it has gone."""
        self.board["leaves"][place] = True
        self.until(lambda: self.running[place].exitcode == 0, f"peer {place} has left")
        self.kill(place)

    # Watching.

    @property
    def awake(self) -> list[int]:
        return sorted(self.running.keys() - self.frozen)

    def until(self, holds: Callable[[], object], what: str) -> None:
        """Wait for a condition. Fails if a peer ends unasked."""
        deadline = time.monotonic() + DEADLINE_S
        while True:
            for place, process in self.running.items():
                allowed = (None, 0) if self.board["leaves"][place] else (None,)
                assert process.exitcode in allowed, f"peer {place} ended with {process.exitcode}"
            if holds():
                return
            state = "\n".join(f"{place}: {self.board[place]}" for place in self.awake)
            assert time.monotonic() < deadline, f"not within {DEADLINE_S} s: {what}\n{state}"
            time.sleep(0.1)

    def until_mixed(self) -> None:
        """Wait until each peer that is awake has taken in new steps of all others."""
        among = np.ix_(self.awake, self.awake)
        for _ in range(2):  # a newcomer's value may have the first sign by chance
            target = self.board["target"] = -self.board["target"][0]
            self.until(
                lambda sign=target: (sign * self.board["values"][among] > 0.1).all(),
                "the peers mix",
            )

    def usage(self, place: int) -> tuple[float, int]:
        """The resident memory of a peer in MB, and the number of its descriptors."""
        folder = Path(f"/proc/{self.running[place].pid}")
        pages = int((folder / "statm").read_text().split()[1])
        return pages * mmap.PAGESIZE / 1e6, len(os.listdir(folder / "fd"))
