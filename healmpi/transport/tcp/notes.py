"""The private files through which ranks of `--hosts` talk before they are connected.

They lie in the results folder. A file that another user could have written or read is refused.
"""

import contextlib
import json
import os
import stat
from pathlib import Path
from typing import Any

from healmpi.files.atomic import replacing
from healmpi.files.nesting import parse_json
from healmpi.settings import UsageError

LARGEST_BYTES = 2**20


class Notes:
    """The files of one job. Each holds a JSON object."""

    def __init__(self, key_file: Path):
        self._key_file, self.folder = key_file, key_file.parent

    def key(self, rank: int) -> Path:
        """The key that a rank writes if it is the lowest of those that connect."""
        return self._beside(f".{rank}" if rank else "")

    def request(self, rank: int) -> Path:
        """What a rank was started with. It is there while that rank waits for the others."""
        return self._beside(f"-{rank}")

    def answer(self, rank: int) -> Path:
        """What running ranks say to a dead rank that was started again."""
        return self._beside(f"-{rank}.answer")

    def _beside(self, ending: str) -> Path:
        return self._key_file.with_name(self._key_file.name + ending)


def write(path: Path, note: dict[str, Any]) -> None:
    """Replace a file at once. Raises OSError."""
    with replacing(path) as temporary:
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with open(descriptor, "wb") as file:
            file.write(json.dumps(note).encode())


def read(path: Path) -> dict[str, Any] | None:
    """Returns None if the file is missing or unreadable. Raises UsageError if it is not private."""
    with contextlib.suppress(OSError):
        os.listdir(path.parent)  # renews NFS's cache of the folder
    with contextlib.suppress(OSError):
        _check_private(path, path.lstat())
        # A pipe in its place must not block.
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            # The open file is checked too, since its name can be given to another one at any time.
            _check_private(path, os.fstat(file.fileno()))
            with contextlib.suppress(ValueError):
                found = parse_json(file.read(LARGEST_BYTES))
                return found if isinstance(found, dict) else None
    return None


def remove(*paths: Path) -> None:
    for path in paths:
        with contextlib.suppress(OSError):
            path.unlink()


def _check_private(path: Path, found: os.stat_result) -> None:
    """Raise UsageError unless the key is a plain file that only this user can read and write."""
    if stat.S_ISLNK(found.st_mode) or (stat.S_ISREG(found.st_mode) and found.st_nlink > 1):
        why = "is a link"
    elif not stat.S_ISREG(found.st_mode):
        why = "is not a regular file"
    elif found.st_uid != os.geteuid():
        why = f"belongs to user {found.st_uid}, and this rank runs as user {os.geteuid()}"
    elif found.st_mode & 0o077:
        why = f"has the mode {stat.S_IMODE(found.st_mode):03o} instead of 600"
    else:
        return
    raise UsageError(
        "-o",
        str(path.parent),
        f"expected a folder in which the key of --hosts is private, but {path} {why}; remove it, "
        "start all ranks as the same user, and choose a folder that only you can write, on a file "
        "system that keeps owners and modes",
    )
