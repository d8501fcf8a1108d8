"""Finds out which ranks see the same output folder, and copies files between those that do not."""

import contextlib
import os
import secrets
import socket
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from healmpi.files.atomic import replacing
from healmpi.job.ranks import Ranks, Refused, refresh
from healmpi.settings import UsageError
from healmpi.transport.interface import FOLDER_S

PIECE_BYTES = 2**22
"""How much of a file is sent at a time."""


@dataclass(frozen=True, slots=True)
class Disks:
    """Who looks after the output folder of each rank: the first rank that sees it, its keeper.

    - keepers: rank -> its keeper, for the ranks that do not see the folder of rank 0
    """

    keepers: tuple[tuple[int, int], ...] = ()

    @property
    def apart(self) -> list[int]:
        """The ranks that do not see the folder of rank 0."""
        return [rank for rank, _ in self.keepers]

    def keeps_other(self, rank: int) -> bool:
        """Whether a rank is the keeper of another folder than that of rank 0."""
        return (rank, rank) in self.keepers

    def send_to_first(self, ranks: Ranks, path_of: Callable[[int], Path]) -> None:
        """Copy a file of each rank that is apart to the same path on rank 0.

        Called on all ranks together. Raises RunFailed.
        """
        for sender in self.apart:
            _send_file(ranks, sender, path_of(sender))


def _send_file(ranks: Ranks, sender: int, path: Path) -> None:
    """Copy a file to rank 0, piece by piece. Called on all ranks together. Raises RunFailed."""
    place = 0
    is_last = False
    with contextlib.ExitStack() as replacement:
        while not is_last:
            piece = b""
            with ranks.fail_together():
                if ranks.rank == sender:
                    with path.open("rb") as file:
                        piece = os.pread(file.fileno(), PIECE_BYTES, place)
            piece = ranks.of_all(piece)[sender]
            is_last = len(piece) < PIECE_BYTES
            with ranks.fail_together():
                if ranks.rank == 0:
                    if not place:
                        temporary = replacement.enter_context(replacing(path))
                    with temporary.open("ab") as copy:
                        copy.write(piece)
                    if is_last:
                        replacement.close()  # here, so that all ranks learn if the rename fails
            place += len(piece)


def found_at(folder: Path, ranks: Ranks, why_shared: str | None = "") -> Disks:
    """Which ranks see the same folder under this path. Called on all ranks together.

    - why_shared: ends the message if a rank does not see that of rank 0; None: this is allowed

    Raises Refused.
    """
    if ranks.size == 1:
        return Disks()
    with contextlib.ExitStack() as undo:
        name = ""
        # If the folder cannot be written, later checks report that.
        with contextlib.suppress(OSError):
            if ranks.rank == ranks.first or why_shared is None:
                folder.mkdir(exist_ok=True)
                path = folder / f".healmpi-{secrets.token_hex(8)}"
                path.touch()
                undo.callback(path.unlink, missing_ok=True)
                name = path.name
        first = ranks.broadcast(name)
        is_blind = bool(first) and not _appears(folder, first)
        if not ranks.anywhere(is_blind):
            return Disks()
        names, keeper = ranks.of_all(name), 0
        if is_blind:
            seen = (rank for rank, one in enumerate(names) if one and (folder / one).exists())
            keeper = next(seen, ranks.rank)
        found = ranks.of_all((socket.gethostname(), keeper))
    blind = [*dict.fromkeys(host for host, keeper in found if keeper)]
    if blind and why_shared is not None:
        what = (
            f"the files that {found[0][0]} writes there cannot be seen on {', '.join(blind[:10])}"
        )
        allowed = f"expected a folder that all hosts share, with the same path: {what}"
        raise Refused(str(UsageError("-o", str(folder), f"{allowed}{why_shared}")))
    return Disks(tuple((rank, keeper) for rank, (_, keeper) in enumerate(found) if keeper))


def _appears(folder: Path, name: str) -> bool:
    """Whether a file that another host has written is in the folder within FOLDER_S."""
    deadline = time.monotonic() + FOLDER_S
    while not (folder / name).exists():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
        refresh(folder)
    return True
