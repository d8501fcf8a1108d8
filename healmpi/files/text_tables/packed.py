"""Opens files that are compressed with gzip, bzip2, xz or zip, whatever their names."""

import bz2
import contextlib
import gzip
import lzma
import re
import zipfile
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

CONVERT = 'the manual shows how to convert it, in docs/data.md under "Other formats"'

_OPENERS: dict[bytes, Any] = {
    b"\x1f\x8b": gzip.open,
    rb"BZh\d1AY&SY": bz2.open,
    b"\xfd7zXZ": lzma.open,
}
_ENDINGS = (".csv", ".tsv", ".arff", ".data"), (".txt", ".dat", ".tab")
"""Endings of tables in a zip archive. The second group counts if there is none of the first."""


class ArchiveError(ValueError):
    """A zip archive has no table that can be read. The message completes "expected ..."."""


@contextlib.contextmanager
def opened(path: Path) -> Iterator[Any]:
    """Context manager: `unpacked` for a path."""
    with path.open("rb") as raw, unpacked(raw) as stream:
        yield stream


@contextlib.contextmanager
def unpacked(raw: Any) -> Iterator[Any]:
    """Context manager: the bytes of a file, or of the one table in a zip archive, as a stream.

    Raises ArchiveError, and OSError if the file is damaged, also while it is read.
    """
    begin = raw.peek(10)
    openers = (opener for mark, opener in _OPENERS.items() if re.match(mark, begin))
    unpack = _member if begin.startswith(b"PK\x03\x04") else next(openers, contextlib.nullcontext)
    try:
        with unpack(raw) as stream:
            yield stream
    except (EOFError, zlib.error, lzma.LZMAError, zipfile.BadZipFile) as error:
        raise OSError(str(error)) from error


def _member(raw: Any) -> Any:
    try:
        archive = zipfile.ZipFile(raw)
        names = [name for name in archive.namelist() if not re.search(r"(^|/)(\.|__MAC)|/$", name)]
        groups = ([name for name in names if name.lower().endswith(ends)] for ends in _ENDINGS)
        tables = next(filter(None, groups), names)
        if len(tables) != 1:
            listed = f"{len(tables)} files ({', '.join(tables[:5])})"
            raise ArchiveError(f"one table, not {listed}; unpack it, or {CONVERT}")
        # With other methods, zipfile does not limit how much it unpacks at once.
        if archive.getinfo(tables[0]).compress_type in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
            return archive.open(tables[0])
    except RuntimeError, UnicodeDecodeError:
        pass  # a password, or a feature that zipfile lacks
    raise ArchiveError("a zip archive with the usual compression and no password; unpack it")
