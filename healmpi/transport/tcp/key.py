"""The file with the secret that all peers of a team share: one line of 64 hexadecimal digits."""

import contextlib
import os
import re
import secrets
import stat
from pathlib import Path

from healmpi.settings import UsageError

KEY_BYTES = 32

LONGEST_FILE = 256


def write_key(path: Path) -> None:
    """Write a new key that only its owner can read. Raises UsageError."""
    write_private(path, secrets.token_hex(KEY_BYTES) + "\n", "FILE")


def write_private(path: Path, text: str, argument: str) -> None:
    """Write a new file that only its owner can read. Raises UsageError."""
    try:
        with contextlib.ExitStack() as undo:
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            undo.callback(path.unlink)
            with open(descriptor, "w", encoding="ascii") as file:
                file.write(text)
            undo.pop_all()
    except FileExistsError:
        why = "expected a new file; this one exists, and a team may depend on it"
        raise UsageError(argument, str(path), why) from None
    except OSError as error:
        why = f"expected a file that can be written ({error.strerror})"
        raise UsageError(argument, str(path), why) from None


def check_private(path: Path, mode: int, forbidden: int, argument: str) -> None:
    """Raise UsageError if the mode of a file has any of these bits."""
    if mode & forbidden:
        who = "all users have" if mode & stat.S_IRWXO else "its group has"
        why = f"{who} access to it (mode {stat.S_IMODE(mode):03o}); use chmod 600"
        raise UsageError(argument, str(path), f"expected a private file, but {why}")


def is_member_key(path: Path) -> bool:
    """Whether a file seems to be of `healmpi team` (peer/keys/key_file.py), even if damaged."""
    with contextlib.suppress(OSError):
        if path.is_file():
            with path.open("rb") as file:
                letters = file.read(LONGEST_FILE).replace(b"\0", b"")  # UTF-16 has zeros between
            return b"member" in letters
    return False


def read_key(path: Path) -> bytes:
    """Return the secret. Raises UsageError."""

    def refusal(why: str) -> UsageError:
        return UsageError("key", str(path), f"expected a file that `healmpi key` has written{why}")

    try:
        mode = path.stat().st_mode
        if not stat.S_ISREG(mode):
            raise refusal(", but this is not a regular file")
        with path.open("rb") as file:
            found = file.read(LONGEST_FILE)
    except OSError as error:
        raise refusal(f" ({error.strerror})") from None
    # Editors may add a byte order mark and change the end of the line.
    digits = re.fullmatch(rb"(?:\xef\xbb\xbf)?\s*([0-9a-fA-F]{%d})\s*" % (2 * KEY_BYTES), found)
    if digits is None:
        raise refusal(f", with {2 * KEY_BYTES} hexadecimal digits")
    check_private(path, mode, stat.S_IRWXO, "key")
    return bytes.fromhex(digits[1].decode())
