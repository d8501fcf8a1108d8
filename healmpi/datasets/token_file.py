"""Reads texts that are tokens already: one long row of whole numbers in each file.

A bin file has nothing but the numbers, as nanoGPT's train.bin and val.bin, or begins with the header
of llm.c. An npy file has one axis. Samples are cut as from other texts (text.py), and large files
stay on disk. nanoGPT's meta.pkl is never loaded, since a pickle can run code.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from healmpi.datasets import lazy_rows
from healmpi.datasets.array_files import MAGIC, NPY, header_in
from healmpi.datasets.data import Dataset, dataset, test_fraction_option, tested
from healmpi.datasets.lazy_rows import Samples
from healmpi.datasets.sentences.options import context_option
from healmpi.datasets.user_files import (
    UserData,
    UserFile,
    UserFiles,
    file_option,
    folder_option,
    part_of,
)
from healmpi.settings import Section, UsageError, option

BIN = ".bin"

TYPES = ("uint8", "uint16", "uint32", "int64")

TESTED_TOKENS = 2**16
"""Tokens of the test part that are scored, unless `data.test_samples` is set."""

_HEADERS = {(20240520, 1): "uint16", (20240801, 7): "uint32"}
"""The first two of the 256 int32 with which llm.c begins a file, and the type that they mean."""

_OTHER_FORMATS = {
    b"PK\x03\x04": "a zip file, such as torch.save writes",
    b"\x80\x02\x8a\x0a": "a pickle, such as torch.save writes",
    b"\x1f\x8b\x08": "compressed with gzip; unpack it",
}

_LOOKED_AT = 2**20
"""Bytes at the beginning of a file that show its type."""

_HIGH_HALF = 16
"""The upper two bytes of a uint32 token are below this, since no vocabulary is larger than 2^20."""


class Tokens(UserData):
    """Texts as token ids in bin or npy files, such as nanoGPT's train.bin and val.bin."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'tokens'."""

        title: ClassVar[str] = "data"
        file: str = file_option()
        folder: str = folder_option()
        context: int = context_option()
        token_type: str = option(
            "",
            "'tokens': type of the numbers in bin files. Empty: 'uint16', unless a header or the "
            "zeros in the upper bytes show a wider type.",
            choices=("", *TYPES),
        )
        vocabulary: int = option(
            0,
            "'tokens': number of different tokens that the model knows. 0: the largest token "
            "plus 1. A pretrained model keeps its own number.",
            low=0,
            high=2**31,
        )
        test_fraction: float = test_fraction_option()

    name: ClassVar[str] = "tokens"
    suffixes: ClassVar[tuple[str, ...]] = (BIN,)
    endings = (BIN, NPY)
    task: ClassVar[str] = "next-token"
    model: ClassVar[str] = "gpt"
    settings: Settings

    def found(self) -> UserFiles:
        """The files. A file such as train.bin gets test.bin or val.bin beside it as its test part."""
        found = super().found()
        path = found.files[0].path
        if self.settings.folder or "train" not in (words := _words(path)):
            return found
        others = {_words(one): one for one in sorted(path.parent.iterdir()) if one.is_file()}
        for part in ("test", "val"):
            if other := others.get(tuple(part if one == "train" else one for one in words)):
                return UserFiles((UserFile(path, "", False), UserFile(other, "", True)))
        return found

    def samples(self) -> int:
        """An estimate from the sizes of the files; 0 if one is missing."""
        try:
            return sum(path.stat().st_size for path in self.files()) // (2 * self.settings.context)
        except (UsageError, OSError):
            return 0

    def test_samples(self) -> int:
        return max(1, TESTED_TOKENS // self.settings.context)

    def load(self, seed: int) -> Dataset:
        """Map the files, and cut them into samples. The seed has no effect."""
        found, context = self.found(), self.settings.context
        texts = [self._tokens(one.path) for one in found.files]
        types = sorted({text.dtype.name for text in texts})
        classes = self._vocabulary(found, texts)
        parts: tuple[list[np.ndarray], list[np.ndarray]] = ([], [])
        owners: tuple[list[int], list[int]] = ([], [])
        left, names = [*found.left], found.owners
        for one, text in zip(found.files, texts, strict=True):
            if len(text) <= context:
                left.append(one.path.name)
                continue
            # The inputs of each sample, and the token that follows the last one.
            rows = sliding_window_view(text, context + 1)[::context]
            last = len(rows) if one.is_test else 0
            if one.is_test is None:
                last = tested(len(rows), self.settings.test_fraction)
            for part, some in enumerate(np.split(rows, [len(rows) - last])):
                if len(some):
                    parts[part].append(some)
                    owners[part].append(names.index(one.owner) if names else 0)
        if not (parts[0] and parts[1]):
            raise self.settings.refusal(
                "context",
                "the files are too short for one training sample and one test sample: the "
                f"shortest has {min(map(len, texts))} tokens; use a smaller number or longer texts",
            )
        tests = [one.path.name for one in found.files if one.is_test]
        said = " and ".join(types) + (f"; test part: {tests[0]}" if len(tests) == 1 else "")
        said += f"; left out: {', '.join(left)}" if left else ""
        is_large = sum(text.nbytes for text in texts) >= lazy_rows.LEAST_MAPPED_BYTES
        train, test = (_inputs_and_targets(part, is_large) for part in parts)
        data = replace(dataset(self.name, *train, *test, classes, (), said), is_running_text=True)
        if len(names) < 2:
            return data
        sizes = ([*map(len, part)] for part in parts)
        return data.owned_by(names, *map(np.repeat, owners, sizes))

    def _tokens(self, path: Path) -> np.ndarray:
        """The tokens of a file, as a memory map."""
        with path.open("rb") as file:
            begin = file.read(_LOOKED_AT)
        try:
            if not begin.startswith(MAGIC):
                return self._plain(path, begin)
            header = header_in(path)
            if header is None or len(header.shape) != 1 or header.dtype.kind not in "iu":
                how = "for other arrays set data.dataset = 'npz'"
                raise self.refused(f"expected one row of whole numbers in {path.name}; {how}")
            return header.mapped(path)
        except UsageError:
            raise
        except (OSError, ValueError) as error:
            raise self.refused(
                f"expected {path.name} to be readable and whole ({error})"
            ) from error

    def _plain(self, path: Path, begin: bytes) -> np.ndarray:
        """The tokens of a bin file. begin: its first bytes."""
        named, size = self.settings.token_type, path.stat().st_size
        if not named and (what := _other_format(begin, size)):
            raise self.refused(f"expected tokens, as nanoGPT writes them; {path.name} is {what}")
        magic, version, count = np.frombuffer(begin[:12].ljust(12, b"\0"), "<i4").tolist()
        stated = _HEADERS.get((magic, version))
        kind = np.dtype(stated or named or _type_of(begin)).newbyteorder("<")
        start = 1024 if stated else 0
        if stated:
            has = f"{path.name} has {(size - start) // kind.itemsize}"
            allowed = f"expected the {count} tokens that the header names; {has}"
            self.require(size == start + count * kind.itemsize, allowed)
        self.require(
            size > start and size % kind.itemsize == 0,
            f"expected tokens of {kind.itemsize} bytes each ({kind.name}); {path.name} has {size} "
            "bytes; if it is whole, set data.token_type",
        )
        return np.asarray(np.memmap(path, kind, "r", start))

    def _vocabulary(self, found: UserFiles, texts: list[np.ndarray]) -> int:
        """The number of different tokens."""
        most, stated = 0, self.settings.vocabulary
        for one, text in zip(found.files, texts, strict=True):
            if text.dtype.kind == "i" and (least := text.min()) < 0:
                raise self.refused(f"expected tokens from 0; {one.path.name} contains {least}")
            most = max(most, int(text.max()))
            if 0 < stated <= most:
                allowed = (
                    f"expected at least {most + 1}, since {one.path.name} has the token {most}"
                )
                raise self.settings.refusal("vocabulary", allowed)
        return stated or most + 1


def _words(path: Path) -> tuple[str, ...]:
    """The words of a file's name, with the usual name for each part."""
    return tuple(part_of(word) or word for word in re.split(r"([\W_]+)", path.name))


def _other_format(begin: bytes, size: int) -> str:
    """What a file is that begins so, if it surely holds no tokens; else ''."""
    if len(begin) >= 64 and re.fullmatch(rb"[\t\n\r\x20-\x7e]*", begin):
        return "a text; to predict its characters, set data.dataset = 'text'"
    # Each of CIFAR's images has 3072 bytes, behind one or two labels.
    for record, classes in ((3073, 10), (3074, 20)):
        is_like = size % record == 0 and size > 4 * record and max(begin[::record]) < classes
        if is_like and max(begin[3::2]) >= 128:
            return "a file of CIFAR; set data.folder to its folder"
    return next((what for mark, what in _OTHER_FORMATS.items() if begin.startswith(mark)), "")


def _type_of(begin: bytes) -> str:
    """The type of the tokens in a file that begins so: wider than uint16 only by a sure sign."""
    halves = np.frombuffer(begin, "<u2", len(begin) // 8 * 4).reshape(-1, 4)
    if len(halves) < 16:
        return "uint16"
    most = halves.max(axis=0).tolist()
    if most[0] and most[1] < _HIGH_HALF and not any(most[2:]):
        return "int64"
    low, high = max(most[::2]), max(most[1::2])
    # A low half takes all its values before the high half leaves 0.
    return "uint32" if high < _HIGH_HALF and low > 256 * high else "uint16"


def _inputs_and_targets(parts: list[np.ndarray], is_large: bool) -> tuple[Samples, Any]:
    """Both as int64 [samples, context]. parts: [samples, context + 1] each."""
    rows = lazy_rows.joined([*map(lazy_rows.fixed, parts)]) if is_large else np.concatenate(parts)
    return (
        lazy_rows.changed(rows, lambda block: block[:, :-1].astype(np.int64)),
        lazy_rows.changed(rows, lambda block: block[:, 1:].astype(np.int64)),
    )
