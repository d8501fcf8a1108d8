"""The digest of all bytes of a small merged file, which shows that nothing has changed it.

    prepare(file)        before the new file is closed
    complete(path)       afterwards
    matches(path)        whether the file is exactly as it was written

To check the 150 objects of a file one by one takes a hundred times as long as to hash its bytes.
A file that does not match need not be damaged: another program may have saved it again. Only the
checks of `integrity` decide that.

The digest is the attribute `sha256` of the root, which `root_sha256` does not cover. It is a text of
variable length, for which HDF5 has no checksum, so its digits can be filled in afterwards.
"""

import hashlib
from pathlib import Path

import h5py

from .integrity import DIGEST, set_attributes

LARGEST_BYTES = 16 * 1024 * 1024
"""In larger files the data take most of the time, and hashing them twice would gain nothing."""

_LABEL = b"all bytes: "
_BLANK = b"-" * 64
"""What stands in place of the digits while the file is hashed."""


def prepare(file: h5py.File) -> None:
    """Make room for the digest in a small file. Raises OSError."""
    if file.id.get_filesize() <= LARGEST_BYTES:
        set_attributes(file, {DIGEST: (_LABEL + _BLANK).decode()})


def complete(path: Path) -> None:
    """Fill in the digest, if the closed file has room for it. Raises OSError."""
    data = _bytes_if_small(path)
    if data.count(_LABEL + _BLANK) == 1:
        with path.open("r+b") as stream:
            stream.seek(data.index(_LABEL + _BLANK) + len(_LABEL))
            stream.write(hashlib.sha256(data).hexdigest().encode())


def matches(path: Path) -> bool:
    """Whether the file has such a digest, and it is right. Raises OSError."""
    before, label, rest = _bytes_if_small(path).partition(_LABEL)
    digits, after = rest[: len(_BLANK)], rest[len(_BLANK) :]
    if not label:
        return False
    return hashlib.sha256(before + label + _BLANK + after).hexdigest().encode() == digits


def _bytes_if_small(path: Path) -> bytes:
    return path.read_bytes() if path.stat().st_size <= LARGEST_BYTES else b""
