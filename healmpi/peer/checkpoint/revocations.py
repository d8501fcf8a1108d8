"""Keeps the revocations of a team in a member's checkpoint folder (docs/formats.md).

They have a file of their own, so each is on the disk at once, however large the model is.
"""

import logging
import os
import threading
from collections.abc import Iterable
from pathlib import Path

from healmpi.files import atomic
from healmpi.peer.checkpoint.folder import sync_folder
from healmpi.peer.keys.key_file import read_lines
from healmpi.peer.keys.keyring import Keyring
from healmpi.settings import UsageError

LOG = logging.getLogger("healmpi.peer")

WRITE_TIMEOUT_S = 2.0
"""Longest wait of a member for the disk. The write goes on after that."""

RETRY_INTERVAL_S = 5.0

LAST_LINE = "end"
"""Without it, a file that is cut off after a line would let members back in."""


class SavedRevocations:
    """Gives a keyring those of a folder, and saves new ones until `close`. Raises UsageError.

    - argument: the name of the user's argument that gave the folder
    - neighbours: the folders of other addresses, which are only read
    """

    def __init__(
        self, keyring: Keyring, folder: Path, argument: str, neighbours: Iterable[Path] = ()
    ):
        self._keyring = keyring
        self._path = folder / f"revoked-{keyring.key.team.fingerprint}.txt"
        self._writing = threading.Lock()
        self._closed = threading.Event()
        for place in (folder, *neighbours):
            self._load(place / self._path.name, argument)
        keyring.check_own()
        keyring.on_change = self._save
        if keyring.lines:
            self._save()

    def _load(self, path: Path, argument: str) -> None:
        try:
            lines = read_lines(path) if os.path.isfile(path) else [LAST_LINE]
            if lines[-1:] != [LAST_LINE]:
                raise ValueError("it is cut off")
            self._keyring.learn(lines[:-1])
        except (OSError, ValueError) as error:
            why = (
                f"its list of revoked members, {path.name}, cannot be read ({error}); copy it from "
                "another member, or delete it and repeat `healmpi team revoke` after the start"
            )
            raise UsageError(argument, str(path.parent), why) from None

    def _save(self) -> None:
        thread = threading.Thread(target=self._keep_trying, name="revocations", daemon=True)
        thread.start()
        thread.join(WRITE_TIMEOUT_S)

    def _keep_trying(self) -> None:
        if error := self._write():
            text = "%s cannot be written (%s); until it can, a restart forgets the last revocations"
            LOG.warning(text, self._path, error)
        while error and not self._closed.wait(RETRY_INTERVAL_S):
            error = self._write()

    def _write(self) -> str:
        """Returns why it has failed, or ''."""
        with self._writing:
            text = "\n".join([*self._keyring.lines, LAST_LINE, ""])
            try:
                atomic.write_whole(self._path, text.encode())
                sync_folder(self._path.parent)
            except OSError as error:
                return error.strerror or repr(error)
        return ""

    def close(self) -> None:
        self._closed.set()
