"""Opens files that are compressed with gzip, bzip2, xz or zip, whatever their names.

The contents are unpacked piece by piece as they are read, so a small file cannot fill the memory.
"""

from __future__ import annotations

import bz2
import contextlib
import gzip
import io
import lzma
import re
import zipfile
import zlib
from collections.abc import Iterator
from pathlib import PurePosixPath
from typing import Any

_OPENERS: dict[bytes, Any] = {
    b"\x1f\x8b": gzip.open,
    rb"BZh\d1AY&SY": bz2.open,
    b"\xfd7zXZ": lzma.open,
}

_ENDINGS = (".csv", ".tsv", ".arff", ".data"), (".txt", ".dat", ".tab")
"""Endings of tables in a zip archive. The second group counts if there is none of the first."""

_OTHER_FORMAT = re.compile(r"\[Content_Types\]\.xml|mimetype|.*\.(pkl|npy)")
"""Members of zip archives that are workbooks, or files of torch or numpy."""

_SHOWN = 5


class ArchiveError(ValueError):
    """A zip archive has no table that can be read. The message completes "expected ..."."""


class ManyFiles(ArchiveError):
    """A zip archive has several tables, or several other files."""


@contextlib.contextmanager
def unpacked(raw: io.BufferedReader) -> Iterator[io.BufferedIOBase]:
    """Context manager: the contents of a file, or of the one table in a zip archive.

    Raises ArchiveError, and OSError if the file is damaged, also while it is read.
    """
    begin = raw.read(10)
    is_zip = begin.startswith(b"PK\x03\x04") and zipfile.is_zipfile(raw)
    raw.seek(0)
    opener = next((one for mark, one in _OPENERS.items() if re.match(mark, begin)), None)
    try:
        with (_member if is_zip else opener or contextlib.nullcontext)(raw) as stream:
            yield stream
    except (EOFError, zlib.error, lzma.LZMAError, zipfile.BadZipFile) as error:
        raise OSError(str(error)) from error


def _member(raw: io.BufferedReader) -> Any:
    """The table in a zip archive; the archive itself if it is a file of another format."""
    try:
        archive = zipfile.ZipFile(raw)
        files = [
            one for one in archive.infolist() if not _is_hidden(one.filename) and not one.is_dir()
        ]
        if any(_OTHER_FORMAT.fullmatch(one.filename) for one in files):
            raw.seek(0)
            return raw
        groups = (
            [one for one in files if one.filename.lower().endswith(ends)] for ends in _ENDINGS
        )
        tables = next(filter(None, groups), files)
        if len(tables) != 1:
            names = ", ".join(one.filename for one in tables[:_SHOWN]) + " ..." * (
                len(tables) > _SHOWN
            )
            raise ManyFiles(f"one table, not {len(tables)} files ({names})")
        # With other methods, zipfile does not limit how much it unpacks at once.
        is_usual = tables[0].compress_type in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED)
        if is_usual and not tables[0].flag_bits & 1:
            return archive.open(tables[0])
    except (NotImplementedError, UnicodeDecodeError) as error:
        raise OSError(str(error)) from error
    raise ArchiveError("a zip archive with the usual compression and no password; unpack it")


def _is_hidden(name: str) -> bool:
    return any(part.startswith((".", "__MACOSX")) for part in PurePosixPath(name).parts)
