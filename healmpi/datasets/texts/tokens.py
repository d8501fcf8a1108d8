"""Reads texts that are tokens already: one long row of whole numbers in each file.

A bin file has nothing but the numbers, as nanoGPT's train.bin and val.bin, or begins with the header
of llm.c. An npy file has one axis. Samples are cut as from other texts (passages.py), and large
files stay on disk. nanoGPT's meta.pkl is never loaded, since a pickle can run code.
"""

import re
from pathlib import Path

import numpy as np

from healmpi.datasets import lazy_rows
from healmpi.datasets.arrays.storage import MAGIC, row_of_tokens
from healmpi.datasets.assembly import Meaning
from healmpi.datasets.data import Dataset
from healmpi.datasets.reading import Reading
from healmpi.datasets.texts import passages
from healmpi.datasets.user_files import UserFile, UserFiles, part_of

_HEADERS = {(20240520, 1): "uint16", (20240801, 7): "uint32"}
"""The first two of the 256 int32 with which llm.c begins a file, and the type that they mean."""

_HEADER_BYTES = 1024

_OTHER_FORMATS = re.compile(rb"PK\x03\x04|\x80\x02\x8a\x0a|\x1f\x8b\x08|[\t\n\r -~]{64,}\Z")
"""Files of zip, pickle and gzip, and texts."""

_LOOKED_AT = 2**20
"""Bytes at the beginning of a file that show its type."""

_HIGH_HALF = 16
"""The upper two bytes of a uint32 token are below this, since no vocabulary is larger than 2^20."""

_FEWEST_WIDE_BYTES = 128
"""Smaller files can look like wide tokens by chance."""


def with_test_part(path: Path) -> UserFiles:
    """A file; and if it is named like train.bin, the test.bin or val.bin beside it."""
    words = _words(path)
    if "train" in words:
        beside = {_words(file): file for file in sorted(path.parent.iterdir()) if file.is_file()}
        for part in ("test", "val"):
            test_words = tuple(part if word == "train" else word for word in words)
            if test := beside.get(test_words):
                return UserFiles((UserFile(path, is_test=False), UserFile(test, is_test=True)))
    return UserFiles((UserFile(path),))


def _words(path: Path) -> tuple[str, ...]:
    """The words of a file's name, with the usual name for each part."""
    return tuple(part_of(word) or word for word in re.split(r"([\W_]+)", path.name))


def load(reading: Reading, files: UserFiles) -> Dataset:
    """The data set of files of tokens. Raises UsageError."""
    texts = [_mapped(reading, file.path) for file in files.files]
    stated = reading.settings.vocabulary
    largest = 0
    for file, text in zip(files.files, texts, strict=True):
        if text.dtype.kind == "i" and (least := text.min()) < 0:
            raise reading.refused(f"expected tokens from 0; {file.path.name} contains {least}")
        largest = max(largest, int(text.max()))
        if 0 < stated <= largest:
            why = f"since {file.path.name} has the token {largest}"
            raise reading.settings.refusal("vocabulary", f"expected at least {largest + 1}, {why}")
    tests = [file.path.name for file in files.files if file.is_test]
    types = " and ".join(sorted({text.dtype.name for text in texts}))
    has_owners = len(files.owners) > 1
    meaning = Meaning(
        classes=stated or largest + 1,
        owners=files.owners if has_owners else (),
        file_order=files.file_order(reading) if has_owners else None,
        source=[types, f"test part: {tests[0]}" if len(tests) == 1 else ""],
    )
    is_large = sum(text.nbytes for text in texts) >= lazy_rows.LEAST_MAPPED_BYTES
    return passages.load(reading, files, dict(enumerate(texts)), meaning, is_large)


def _mapped(reading: Reading, path: Path) -> np.ndarray:
    """The tokens of a file, as a memory map."""
    with path.open("rb") as file:
        begin = file.read(_LOOKED_AT)
    if begin.startswith(MAGIC):
        if (row := row_of_tokens(path)) is None:
            raise reading.refused(f"expected one complete row of whole numbers in {path.name}")
        return row
    stated = reading.settings.token_type
    size = path.stat().st_size
    if not stated and (_OTHER_FORMATS.match(begin) or _is_cifar(begin, size)):
        allowed = f"expected tokens, as nanoGPT writes them; {path.name} has another format"
        raise reading.refused(f"{allowed}; if it has tokens, set data.token_type")
    magic, version, count = np.frombuffer(begin[:12].ljust(12, b"\0"), "<i4").tolist()
    in_header = _HEADERS.get((magic, version))
    dtype = np.dtype(in_header or stated or _type_of(begin)).newbyteorder("<")
    start = _HEADER_BYTES if in_header else 0
    present, rest = divmod(size - start, dtype.itemsize)
    reading.require(
        not in_header or present == count,
        f"expected the {count} tokens that the header names; {path.name} has {present}",
    )
    reading.require(
        present > 0 and not rest,
        f"expected tokens of {dtype.itemsize} bytes each ({dtype.name}); {path.name} has {size} "
        "bytes; if it is whole, set data.token_type",
    )
    return np.asarray(np.memmap(path, dtype, "r", start))


def _is_cifar(begin: bytes, size: int) -> bool:
    """Whether a file has records of a small label and an image, whose bytes are no small tokens."""
    steps = [step for step in (3073, 3074) if size > 2**14 and not size % step]
    return any(max(begin[::step]) < 20 for step in steps) and max(begin[3::2]) > 127


def _type_of(begin: bytes) -> str:
    """The type of the tokens in a file that begins so: wider than uint16 only by a sure sign."""
    if len(begin) < _FEWEST_WIDE_BYTES:
        return "uint16"
    # The largest value of each quarter of eight bytes.
    quarters = np.frombuffer(begin, "<u2", len(begin) // 8 * 4).reshape(-1, 4)
    first, second, third, fourth = quarters.max(axis=0).tolist()
    if first and second < _HIGH_HALF and not (third or fourth):
        return "int64"
    low_half = max(first, third)
    high_half = max(second, fourth)
    # A low half takes all its values before the high half leaves 0.
    return "uint32" if high_half < _HIGH_HALF and low_half > 256 * high_half else "uint16"
