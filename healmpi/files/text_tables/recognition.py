"""Tells the format of a file from its first bytes, or else from its name. Nothing is unpickled."""

from __future__ import annotations

import bz2
import codecs
import gzip
import lzma
import re
import zipfile
import zlib
from pathlib import Path
from typing import Any, NamedTuple

_HEAD_BYTES = 2**16

_PACKERS: dict[bytes, tuple[str, Any]] = {
    b"\x1f\x8b": ("gzip", gzip.open),
    b"BZh": ("bzip2", bz2.open),
    b"\xfd7zXZ": ("xz", lzma.open),
}

IN_WORDS = {
    "lfs": "a Git LFS pointer; run 'git lfs pull' to download the file itself",
    "html": "a web page; download the data file itself",
    "xml": "an XML file; save its table as csv",
    "pdf": "a PDF document; save its table as csv, or its text as txt",
    "spss": "an SPSS file; save it as csv in SPSS or PSPP",
    "xport 8": "a SAS transport file of version 8; export its table as csv in SAS",
    "r": "a file of R; open it in R, and save its table with write.csv",
    "archive": "packed with 7-Zip, RAR or Zstandard; unpack it",
    "damaged zip": "an incomplete zip archive or workbook; download or copy it again",
}
"""What some formats are, and what to do, whatever the table was meant for."""

_ANY = {
    "lfs": rb"version https://git-lfs",
    "html": rb"(?i)(\xef\xbb\xbf)?\s*(<\?xml[^>]*>\s*)?(<!--.*?-->\s*)?<(!doctype html|html)",
    "xml": rb"(\xef\xbb\xbf)?<\?xml ",
    "pdf": rb"%PDF-\d",
    "stata": rb"<stata_dta>",
    "xport": rb"HEADER RECORD\*{7}LIBRARY",
    "xport 8": rb"HEADER RECORD\*{7}LIBV8",
    "spss": rb"(?s).{40}ASCII SPSS PORT FILE",
    "r": rb"RD[AX][23]\n",
    "image": rb"P[1-6]\n(#.*\n)*\d+ \d+\n",
}
"""How files begin that can look like text."""

_BINARY = {
    "tar": rb"(?s).{257}ustar",
    "zip": rb"PK\x03\x04",
    "pickled tensors": rb"\x80\x02\x8a\x0a\x6c\xfc\x9c\x46",
    "pickled table": rb"(?s)\x80[\x02-\x05].{0,16}pandas",
    "pickle": rb"\x80[\x02-\x05]",
    "matlab 7.3": rb"MATLAB 7\.3",
    "matlab": rb"MATLAB 5\.0",
    "hdf5": rb"\x89HDF",
    "netcdf": rb"CDF[\x01\x02]",
    "sqlite": rb"SQLite format 3\0",
    "spss": rb"\$FL[23]",
    "sas": rb"\0{12}\xc2\xea\x81\x60",
    "r": rb"X\n\0\0\0[\x02\x03]",
    "orc": rb"ORC",
    "avro": rb"Obj\x01",
    "parquet": rb"PAR1",
    "arrow": rb"ARROW1",
    "npy": rb"\x93NUMPY",
    "xls": rb"\xd0\xcf\x11\xe0",
    "archive": rb"7z\xbc\xaf|Rar!\x1a|\x28\xb5\x2f\xfd",
    "idx": rb"\0\0\x08[\x01\x03]",
    "image": rb"(?s)\x89PNG|\xff\xd8\xff|GIF8[79]a|II\*\0|MM\0\*|RIFF....WEBP|BM....\0{4}|....ftypavif",
    "scan": rb"(?s).{128}DICM|.{344}n\+1\0",
    "audio": rb"(?s)RIFF....WAVE|fLaC|OggS|ID3[\x02-\x04]|....ftypM4A",
    "video": rb"(?s)RIFF....AVI |\x1a\x45\xdf\xa3|....ftyp(isom|mp4|qt)",
}
"""How other files begin. A table may begin alike, with ORCID, but has no control characters."""

_ENDINGS = {
    "tfrecord": r"\.tfrec(ords?)?(-\d+-of-\d+)?",
    "stata": r"\.dta",
    "matlab": r"\.mat",
    "pickle": r"\.(pkl|pickle)",
    "audio": r"\.mp3",
    "safetensors": r"\.safetensors",
}
"""Endings of binary files that need not begin with a mark."""

_IN_ZIP = {"/data.pkl": "torch", "xl/workbook.xml": "xlsx", "META-INF/manifest.xml": "ods"}

_CONTROL = re.compile(rb"[\0-\x08\x0e-\x19]")
_LIBSVM = re.compile(rb"^[+-]?[\d.]+( qid:\d+)?( +\d+:[^\s:]+)+ *(#.*)?\r?$", re.MULTILINE)


class Found(NamedTuple):
    """The format of a file, '' if it is unknown; and the program that has compressed it, if any."""

    kind: str
    packer: str = ""


def format_of(path: Path) -> Found:
    """The format of a file. A table of text has none, and neither has a file that cannot be read."""
    try:
        with path.open("rb") as file:
            head = file.read(_HEAD_BYTES)
        packers = (packer for mark, packer in _PACKERS.items() if head.startswith(mark))
        packer, opened = next(packers, ("", None))
        if opened:
            with opened(path, "rb") as file:
                head = file.read(_HEAD_BYTES)
    except OSError, EOFError, zlib.error, lzma.LZMAError:
        return Found("")  # the reader reports it
    kind = kind_of(head, path.name)
    return Found(_in_zip(path) if kind == "zip" and not packer else kind, packer)


def kind_of(head: bytes, name: str) -> str:
    """The format of a file with this name whose unpacked contents begin with `head`; '' if unknown."""
    head = head[:_HEAD_BYTES]
    name = re.sub(r"\.(gz|bz2|xz)$", "", name.lower())
    if kind := _first_match(_ANY, head):
        return kind
    if head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return ""
    if not _CONTROL.search(head):
        if re.match(rb'\{"|\[\{', head):
            return "json"
        whole = head if len(head) < _HEAD_BYTES else head.rpartition(b" ")[0]
        return "libsvm" if _LIBSVM.search(whole) else ""
    kind = _first_match(_BINARY, head)
    if kind == "hdf5" and name.endswith((".nc", ".nc4")):
        return "netcdf"
    by_ending = (kind for kind, ending in _ENDINGS.items() if re.search(f"{ending}$", name))
    return kind or next(by_ending, "")


def _first_match(marks: dict[str, bytes], head: bytes) -> str:
    return next((kind for kind, mark in marks.items() if re.match(mark, head)), "")


def _in_zip(path: Path) -> str:
    """Several formats are zip archives."""
    try:
        with zipfile.ZipFile(path) as archive:
            names = archive.namelist()
    except OSError, zipfile.BadZipFile:
        return "damaged zip"
    for end, kind in _IN_ZIP.items():
        if any(name.endswith(end) for name in names):
            return kind
    return "npz" if names and all(name.endswith(".npy") for name in names) else "zip"
