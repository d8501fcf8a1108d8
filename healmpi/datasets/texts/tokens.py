"""Reads texts that are tokens already: one long row of whole numbers in each file.

A bin file has nothing but the numbers, as nanoGPT's train.bin and val.bin, or begins with the header
of llm.c. An npy file has one axis. Samples are cut as from other texts (passages.py), and large
files stay on disk. nanoGPT's meta.pkl is never loaded, since a pickle can run code.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from healmpi.datasets import lazy_rows
from healmpi.datasets.arrays.storage import MAGIC, header_in
from healmpi.datasets.assembly import assemble
from healmpi.datasets.columns import Columns
from healmpi.datasets.data import Dataset
from healmpi.datasets.plan import NextTokens, Plan, Planned
from healmpi.datasets.reading import Reading
from healmpi.datasets.texts import passages
from healmpi.datasets.texts.passages import Passage
from healmpi.datasets.user_files import UserFile, UserFiles, part_of
from healmpi.settings import UsageError

_HEADERS = {(20240520, 1): "uint16", (20240801, 7): "uint32"}
"""The first two of the 256 int32 with which llm.c begins a file, and the type that they mean."""

_HEADER_BYTES = 1024

_OTHER_FORMATS = {
    b"PK\x03\x04": "a zip file, such as torch.save writes",
    b"\x80\x02\x8a\x0a": "a pickle, such as torch.save writes",
    b"\x1f\x8b\x08": "compressed with gzip; unpack it",
}

_LOOKED_AT = 2**20
"""Bytes at the beginning of a file that show its type."""

_HIGH_HALF = 16
"""The upper two bytes of a uint32 token are below this, since no vocabulary is larger than 2^20."""

_FEWEST_TEXT_BYTES = 64
_FEWEST_WIDE_BYTES = 128
_FEW_RECORDS = 4
"""Smaller files can look like a text, like wide tokens or like CIFAR's records by chance."""

_CIFAR_CLASSES = {3073: 10, 3074: 20}
"""Sizes of CIFAR's records, an image behind one or two labels, and the classes of the first label."""

_BRIGHT = 128
"""Pixels reach this value, but the upper bytes of the tokens of a small vocabulary do not."""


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


def load(reading: Reading, files: UserFiles, seed: int) -> Dataset:
    """The data set of files of tokens. Raises UsageError."""
    data = assemble(reading, _planned(reading, files), seed)
    return replace(data, is_running_text=True)


def _planned(reading: Reading, files: UserFiles) -> Planned:
    settings = reading.settings
    texts = [_mapped(reading, file.path) for file in files.files]
    lengths = {index: len(text) for index, text in enumerate(texts)}
    vocabulary = _vocabulary(reading, files, texts)

    train, test = passages.of_parts(settings, files, dict(enumerate(texts)))
    if not (train and test):
        raise settings.refusal(
            "context",
            "the files are too short for one training sample and one test sample: the "
            f"shortest has {min(lengths.values())} tokens; use a smaller number or longer texts",
        )
    has_owners = len(files.owners) > 1
    plan = passages.plan_for(
        files,
        lengths,
        context=settings.context,
        targets=NextTokens(vocabulary),
        owners=passages.owners_of(files, files.file_order(reading)) if has_owners else None,
        description=_description(files, texts),
    )
    is_large = sum(text.nbytes for text in texts) >= lazy_rows.LEAST_MAPPED_BYTES
    parts = [_columns(plan, part, settings.context, is_large) for part in (train, test)]
    return Planned(plan, parts)


def _description(files: UserFiles, texts: Sequence[np.ndarray]) -> list[str]:
    types = sorted({text.dtype.name for text in texts})
    tests = [file.path.name for file in files.files if file.is_test]
    test_part = f"test part: {tests[0]}" if len(tests) == 1 else ""
    return [" and ".join(types), test_part]


def _columns(plan: Plan, part: Sequence[Passage], context: int, is_large: bool) -> Columns:
    # Each row has the inputs of a sample, and the token that follows the last one.
    views = [sliding_window_view(passage.tokens, context + 1)[::context] for passage in part]
    rows = lazy_rows.joined([*map(lazy_rows.fixed, views)]) if is_large else np.concatenate(views)
    x = lazy_rows.changed(rows, lambda block: block[:, :-1].astype(np.int64))
    y = lazy_rows.changed(rows, lambda block: block[:, 1:].astype(np.int64))
    return passages.columns_of(plan, part, x, y)


def _vocabulary(reading: Reading, files: UserFiles, texts: Sequence[np.ndarray]) -> int:
    """The number of different tokens."""
    stated = reading.settings.vocabulary
    largest = 0
    for file, text in zip(files.files, texts, strict=True):
        name = file.path.name
        if text.dtype.kind == "i" and (least := text.min()) < 0:
            raise reading.refused(f"expected tokens from 0; {name} contains {least}")
        largest = max(largest, int(text.max()))
        if 0 < stated <= largest:
            allowed = f"expected at least {largest + 1}, since {name} has the token {largest}"
            raise reading.settings.refusal("vocabulary", allowed)
    return stated or largest + 1


# The tokens of one file. `begin` stands for its first bytes.


def _mapped(reading: Reading, path: Path) -> np.ndarray:
    """The tokens of a file, as a memory map."""
    with path.open("rb") as file:
        begin = file.read(_LOOKED_AT)
    try:
        if begin.startswith(MAGIC):
            return _mapped_npy(reading, path)
        return _mapped_bin(reading, path, begin)
    except UsageError:
        raise
    except (OSError, ValueError) as error:
        raise reading.refused(f"expected {path.name} to be readable and whole ({error})") from error


def _mapped_npy(reading: Reading, path: Path) -> np.ndarray:
    header = header_in(path)
    if header is None or len(header.shape) != 1 or header.dtype.kind not in "iu":
        advice = "for other arrays set data.dataset = 'npz'"
        raise reading.refused(f"expected one row of whole numbers in {path.name}; {advice}")
    return header.mapped(path)


def _mapped_bin(reading: Reading, path: Path, begin: bytes) -> np.ndarray:
    type_in_option = reading.settings.token_type
    size = path.stat().st_size
    if not type_in_option and (other_format := _other_format(begin, size)):
        raise reading.refused(
            f"expected tokens, as nanoGPT writes them; {path.name} is {other_format}"
        )

    magic, version, count = np.frombuffer(begin[:12].ljust(12, b"\0"), "<i4").tolist()
    type_in_header = _HEADERS.get((magic, version))
    dtype = np.dtype(type_in_header or type_in_option or _type_of(begin)).newbyteorder("<")
    start = _HEADER_BYTES if type_in_header else 0
    if type_in_header:
        reading.require(
            size == start + count * dtype.itemsize,
            f"expected the {count} tokens that the header names; {path.name} has "
            f"{(size - start) // dtype.itemsize}",
        )
    reading.require(
        size > start and size % dtype.itemsize == 0,
        f"expected tokens of {dtype.itemsize} bytes each ({dtype.name}); {path.name} has {size} "
        "bytes; if it is whole, set data.token_type",
    )
    return np.asarray(np.memmap(path, dtype, "r", start))


def _other_format(begin: bytes, size: int) -> str:
    """What a file is that begins so, if it surely holds no tokens; else ''."""
    if len(begin) >= _FEWEST_TEXT_BYTES and re.fullmatch(rb"[\t\n\r\x20-\x7e]*", begin):
        return "a text; to predict its characters, set data.dataset = 'text'"
    for record_bytes, classes in _CIFAR_CLASSES.items():
        has_records = size % record_bytes == 0 and size > _FEW_RECORDS * record_bytes
        if has_records and max(begin[::record_bytes]) < classes and max(begin[3::2]) >= _BRIGHT:
            return "a file of CIFAR; set data.folder to its folder"
    return next((name for mark, name in _OTHER_FORMATS.items() if begin.startswith(mark)), "")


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
