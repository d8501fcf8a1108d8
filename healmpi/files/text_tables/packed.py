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

_SHOWN = 5  # number of members in a message

_ENCRYPTED = 1  # a bit in the flags of a member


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
    openers = (opener for mark, opener in _OPENERS.items() if re.match(mark, begin))
    opened: Any = _member if is_zip else next(openers, contextlib.nullcontext)
    try:
        with opened(raw) as stream:
            yield stream
    except (EOFError, zlib.error, lzma.LZMAError, zipfile.BadZipFile) as error:
        raise OSError(str(error)) from error


def _member(raw: io.BufferedReader) -> Any:
    """The table in a zip archive; the archive itself if it is a file of another format."""
    try:
        archive = zipfile.ZipFile(raw)
        files = [
            file
            for file in archive.infolist()
            if not _is_hidden(file.filename) and not file.is_dir()
        ]
        if any(_OTHER_FORMAT.fullmatch(file.filename) for file in files):
            raw.seek(0)
            return raw
        table = _only_table(files)
        # With other methods, zipfile does not limit how much it unpacks at once.
        is_usual = table.compress_type in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED)
        if is_usual and not table.flag_bits & _ENCRYPTED:
            return archive.open(table)
    except (NotImplementedError, UnicodeDecodeError) as error:
        raise OSError(str(error)) from error
    raise ArchiveError("a zip archive with the usual compression and no password; unpack it")


def _only_table(files: list[zipfile.ZipInfo]) -> zipfile.ZipInfo:
    """Raises ManyFiles."""
    groups = ([file for file in files if file.filename.lower().endswith(ends)] for ends in _ENDINGS)
    tables = next(filter(None, groups), files)
    if len(tables) == 1:
        return tables[0]
    names = ", ".join(table.filename for table in tables[:_SHOWN])
    more = " ..." if len(tables) > _SHOWN else ""
    raise ManyFiles(f"one table, not {len(tables)} files ({names}{more})")


def _is_hidden(name: str) -> bool:
    return any(part.startswith((".", "__MACOSX")) for part in PurePosixPath(name).parts)
