"""What `healmpi launch` and the Peer of its script tell each other.

The settings travel in an environment variable, which has the path of the key and never the key. The
Peer answers in a file.
"""

import contextlib
import json
import logging
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from healmpi.files.atomic import replacing
from healmpi.peer.launch.command_file import Command, has_ended_stage
from healmpi.settings import UsageError

VARIABLE = "HEALMPI_LAUNCH"

HAS_PEER, REFUSED = "peer", "refused"

USAGE = 2
"""The exit code for bad input."""

MOST_REMEMBERED = 16
"""Of the members' addresses."""

LOG = logging.getLogger("healmpi.peer")


class Launch(NamedTuple):
    """The settings of one peer.

    - name: of its machine, with its number there. It stands for `{peer}`
    - place: `listen`, `advertise`, `join` and `key`, for a Peer that is given no address
    - defaults: for the other arguments of Peer
    - options: their file, or None
    - is_first: it listens at an address of the team's file, and so may found the team
    - memory: the file with the addresses of the members that it has known
    - report: the file for its answer
    - prefix: tells its messages from those of the other peers of its machine
    - training: the id of the training that its command begins (protocol/training_history.py);
      0 if it goes on with any training of its team
    - resumes: its user has said that it goes on, also from the checkpoints of another command
    - command: the fields of its Command (command_file.py)
    - local_peers: how many its launcher has started
    """

    name: str
    place: dict[str, Any]
    defaults: dict[str, Any]
    options: str | None
    is_first: bool
    memory: str
    report: str = ""
    prefix: str = ""
    training: int = 0
    resumes: bool = False
    command: Sequence[Any] = ()
    local_peers: int = 1

    def as_json(self) -> str:
        return json.dumps(self._asdict())

    def tell(self, outcome: str, why: str = "") -> None:
        with contextlib.suppress(OSError):  # the launcher has gone
            Path(self.report).write_text(f"{outcome}\n{why}", encoding="utf-8")

    def tell_of(self, error: BaseException) -> None:
        """That has ended the script. torch passes on the error of a spawned process as a text."""
        spawned = re.search(r"^healmpi\.settings\.UsageError: (.*)", str(error), re.MULTILINE)
        if spawned or isinstance(error, UsageError):
            self.tell(REFUSED, spawned[1] if spawned else str(error))

    def told(self) -> tuple[str, str]:
        """HAS_PEER, or REFUSED and why. Both are empty until the script has made a Peer."""
        outcome, _, why = _text_of(self.report).partition("\n")
        return outcome, why

    def note_end(self) -> None:
        """Tell the other local peers that this one's script will not run again."""
        Path(f"{self.report}.{'first' if self.is_first else 'other'}.ended").touch()

    def most_peers(self, awaited: int) -> int:
        """How many can come of those that it awaits, since local peers may have ended."""
        return max(awaited, self.local_peers) - len([*Path(self.report).parent.glob("*.ended")])

    def has_first_ended(self) -> bool:
        """Whether the team's first peer was a local one, which will not run again."""
        return bool(self.place) and any(Path(self.report).parent.glob("*.first.ended"))

    def check(self, folder: Path, neighbours: Sequence[Path], anew: str) -> None:
        """Refuse the checkpoints of another command, as `Command.check` does. Raises UsageError.

        On a shared disk the machines may well have other commands. So neighbours count only if
        this peer could take their model without a running team.
        """
        command = Command(*self.command)
        if not self.place:  # the script has its own addresses, and so its own team
            command = command._replace(team="")
        needs_team = not (self.is_first or any(map(has_ended_stage, neighbours)))
        if not self.resumes:
            command.check(folder, () if needs_team else neighbours, anew)

    def claim(self, folder: Path, neighbours: Sequence[Path]) -> None:
        """A Peer calls this with its `checkpoint`, which the launcher may not know."""
        self.check(folder, neighbours, "give the script another folder for its `checkpoint`")
        try:
            Command(*self.command).claim(folder)
        except OSError as error:
            why = f"expected a folder that can be written ({error.strerror})"
            raise UsageError("checkpoint", str(folder), why) from None

    def remembered(self) -> list[str]:
        return _text_of(self.memory).split()

    def remember(self, addresses: list[str]) -> None:
        known = self.remembered()
        if {*addresses} <= {*known}:
            return
        latest = [*dict.fromkeys([*addresses, *known])][:MOST_REMEMBERED]
        with contextlib.suppress(OSError):  # the team's file still has addresses
            memory = Path(self.memory)
            memory.parent.mkdir(parents=True, exist_ok=True)
            with replacing(memory) as draft:
                draft.write_text("".join(f"{address}\n" for address in latest), encoding="utf-8")

    def show_messages(self) -> None:
        """Print who comes and goes, unless the script has configured healmpi's logger."""
        parent = logging.getLogger("healmpi")
        if not any(logger.handlers or logger.level for logger in (LOG, parent)):
            handler = logging.StreamHandler()
            handler.setFormatter(logging.Formatter(f"healmpi: {self.prefix}%(message)s"))
            LOG.addHandler(handler)
            LOG.setLevel(logging.INFO)
            LOG.propagate = False


def launched() -> Launch | None:
    """The settings of this process, if `healmpi launch` has started it."""
    text = os.environ.get(VARIABLE)
    return Launch(**json.loads(text)) if text else None


def _text_of(path: str) -> str:
    try:
        return Path(path).read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""
