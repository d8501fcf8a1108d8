"""Text data sets for language models: a user's texts, and Shakespeare's plays.

Each character is a token, or a Hugging Face tokenizer splits the text. A sample is `data.context`
tokens, and its targets are the tokens that follow each of them. Samples do not overlap. The last
samples of each text are its test part, unless the folder has files for the test part.
"""

from __future__ import annotations

import gzip
import importlib.resources
import itertools
import re
import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, ClassVar

import numpy as np

from healmpi.datasets.census import Sites
from healmpi.datasets.data import (
    Data,
    Dataset,
    Owned,
    dataset,
    path_of,
    test_fraction_option,
    tested,
)
from healmpi.datasets.other_formats.advice import what_is
from healmpi.datasets.ranks import ALONE, Peers
from healmpi.datasets.sentences.options import context_option, tokenizer_option
from healmpi.datasets.user_files import (
    UserData,
    UserFile,
    UserFiles,
    file_option,
    folder_option,
    test_file_option,
)
from healmpi.settings import Section, UsageError, error_text, installing, option

_MARKS = {
    b"\xef\xbb\xbf": "utf-8-sig",
    b"\xff\xfe\0\0": "utf-32",
    b"\xff\xfe": "utf-16",
    b"\xfe\xff": "utf-16",
}
"""Byte order marks, and the encoding that each indicates."""

_TOKENIZER = "tokenizer.json"

_PART = 100_000
"""Minimum number of characters per call of the tokenizer, except at the end of a text."""

_BETWEEN_LINES = re.compile(r"(?<=\S\n)(?=\S)")


class _Texts(Data):
    """Base class of data sets that consist of texts."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'shakespeare' and 'text'."""

        title: ClassVar[str] = "data"
        context: int = context_option()
        tokenizer: str = tokenizer_option()
        test_fraction: float = test_fraction_option()

    task: ClassVar[str] = "next-token"
    model: ClassVar[str] = "gpt"
    settings: Any

    def files(self) -> tuple[Path, ...]:
        """The texts of a user, and the file of the tokenizer, if there is one."""
        own = _tokenizer_file(self.settings)
        return (*super().files(), own) if own else super().files()


class Shakespeare(_Texts):
    """The lines of 100 Shakespeare roles, for language models, shipped with healmpi."""

    name: ClassVar[str] = "shakespeare"

    def load(self, seed: int) -> Dataset:
        """Load the texts (data/README.md); each role is an owner. The seed has no effect."""
        stored = importlib.resources.files("healmpi").joinpath("data", "shakespeare.txt.gz")
        text = gzip.decompress(stored.read_bytes()).decode("ascii")
        # A line such as '# Hamlet: Polonius' comes before the text of each role.
        _, *parts = re.split(r"^# (.+)\n", text, flags=re.MULTILINE)
        roles = tuple(UserFile(Path(role), owner=role) for role in parts[::2])
        return _samples(self.name, self.settings, UserFiles(roles), parts[1::2])

    def samples(self) -> int:
        """The number of training samples with the default test set."""
        return 1_730_000 // self.settings.context


class Text(_Texts, UserData):
    """Texts for language models, from a file or a folder with a file for each owner."""

    @dataclass(frozen=True, slots=True)
    class Settings(_Texts.Settings):
        """Options of 'text'."""

        file: str = file_option()
        folder: str = folder_option()
        test_file: str = test_file_option()
        encoding: str = option(
            "",
            "'text': encoding of the files, such as 'cp1252'. Empty: UTF-8, or UTF-16 with a byte order mark.",
        )

    name: ClassVar[str] = "text"
    endings = (".txt", "")
    reads_locally: ClassVar[bool] = True

    def load(self, seed: int) -> Dataset:
        """Read the texts. The seed has no effect."""
        found = self.files_to_read()
        texts = (self._text(one.path) for one in found.files if one.is_here)
        return _samples(self.name, self.settings, found, texts, self.sites(found))

    def samples(self) -> int:
        """An estimate from the sizes of the files; 0 if one is missing."""
        try:
            sizes = (one.path.stat().st_size for one in self.found().files if one.is_here)
            return sum(sizes) // self.settings.context
        except (UsageError, OSError):
            return 0

    def _text(self, path: Path) -> str:
        """The text of a file. Raises UsageError unless its encoding is certain."""
        try:
            content = path.read_bytes()
            if content.startswith(b"\x1f\x8b"):
                content = gzip.decompress(content)
        except (OSError, EOFError, zlib.error) as error:
            raise self._unusable(path, f"expected a readable, complete file ({error})") from error
        marked = next((name for mark, name in _MARKS.items() if content.startswith(mark)), "utf-8")
        encoding = self.settings.encoding or marked
        try:
            text = content.decode(encoding)
        except LookupError as error:
            raise self.settings.refusal(
                "encoding", "expected an encoding that Python knows, such as 'cp1252'"
            ) from error
        except UnicodeDecodeError as error:
            if what := what_is(path):
                raise self._unusable(path, f"expected a text file; it is {what}") from error
            line = content.count(b"\n", 0, error.start) + 1
            raise self._unusable(
                path,
                f"expected text in {encoding}; line {line} has the byte 0x{content[error.start]:02x}; "
                "set data.encoding to the file's encoding, such as 'cp1252' for Western text from Windows",
            ) from error
        if "\0" in text:
            raise self._unusable(
                path,
                "expected a text file; it contains NUL bytes, so try data.encoding = 'utf-16-le'",
            )
        return text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")

    def _unusable(self, path: Path, allowed: str) -> UsageError:
        return UsageError("data file", str(path), allowed)


def _samples(
    name: str, settings: Any, found: UserFiles, texts: Iterable[str], sites: Sites | None = None
) -> Dataset:
    """Create a data set from texts.

    - settings: a section with the options `context`, `tokenizer` and `test_fraction`
    - found: where each text comes from
    - texts: the texts, in the order of those `found.files` that are here; they are read one at a time
    - sites: as in Dataset

    Raises UsageError if the texts are too short, or the tokenizer cannot be used.
    """
    peers = sites.peers if sites else ALONE
    (tokens, classes, letters), described = _tokens(settings, texts, peers)
    parts: tuple[list[np.ndarray], list[np.ndarray]] = ([], [])
    owners: tuple[list[int], list[int]] = ([], [])
    names, numbers, context = found.owners, found.owner_numbers, settings.context
    here = dict(zip((at for at, one in enumerate(found.files) if one.is_here), tokens, strict=True))
    sizes = peers.merged("numbers of samples", {at: len(text) for at, text in here.items()})
    left = [*found.left, *(found.files[at].path.name for at in sizes if sizes[at] <= context)]
    for at, text in here.items():
        one = found.files[at]
        count = max(0, len(text) - 1) // context
        last = count if one.is_test else 0
        if one.is_test is None:
            last = tested(count, settings.test_fraction)
        for part, first, end in ((0, 0, count - last), (1, count - last, count)):
            if first < end:
                # The inputs and the token that follows the last one.
                parts[part].append(text[first * context : end * context + 1])
                owners[part].extend([numbers[at]] * (end - first))
    if not peers.any("checks", [*map(bool, parts)]).all():
        raise settings.refusal(
            "context",
            "the texts are too short for one training sample and one test sample: the longest has "
            f"{max(sizes.values())} tokens; use a smaller number or longer texts",
        )
    if left:
        described += f"; left out: {', '.join(left)}"
    x, y = ([_shifted(part, start, context) for part in parts] for start in (0, 1))
    train, test = (np.array(one, np.int64) for one in owners)
    owned = Owned(names, train, test, sites) if names else None
    data = dataset(name, x[0], y[0], x[1], y[1], classes, letters, described, owned)
    return replace(data, is_running_text=True)


def _shifted(texts: Sequence[np.ndarray], start: int, context: int) -> np.ndarray:
    """The inputs (start=0) or targets (start=1) of all samples: int64 [samples, context]."""
    found = [text[start : len(text) - 1 + start] for text in texts] or [np.zeros(0, np.int64)]
    whole = np.concatenate(found) if len(found) > 1 else found[0]
    return whole.reshape(-1, context)


# Split texts into tokens.


def _tokens(
    settings: Any, texts: Iterable[str], peers: Peers
) -> tuple[tuple[list[np.ndarray], int, tuple[str, ...]], str]:
    """Tokenize texts. Returns (tokens of each text, vocabulary size, token names), description."""
    if settings.tokenizer:
        split, size = _tokenizer(settings)
        tokens = [np.array(split(text), np.int64) for text in texts]
        return (tokens, size, ()), f"tokens of {settings.tokenizer}"
    codes = [np.frombuffer(text.encode("utf-32-le"), "<u4") for text in texts]
    own = np.unique(np.concatenate([np.unique(one) for one in codes]))
    known = np.unique(np.concatenate(peers.gather("characters", own)))
    numbers = np.zeros(int(known.max(initial=0)) + 1, np.int64)
    numbers[known] = np.arange(len(known))
    return ([numbers[one] for one in codes], len(known), tuple(map(chr, known))), "characters"


def _tokenizer_file(settings: Any) -> Path | None:
    """The file of the tokenizer; None if the option is empty or is a Hugging Face name.

    Raises UsageError.
    """
    text = settings.tokenizer
    path = path_of(text)
    if not text or not path.exists():
        if text and not re.fullmatch(r"[\w.-]+(/[\w.-]+)?", text):
            raise settings.refusal(
                "tokenizer",
                "expected an existing file or folder, or the name of a Hugging Face tokenizer",
            )
        return None
    file = path / _TOKENIZER if path.is_dir() else path
    if not file.is_file():
        raise settings.refusal(
            "tokenizer",
            f"expected a folder with the file {_TOKENIZER}, which save_pretrained writes for fast "
            "tokenizers",
        )
    return file


def _tokenizer(settings: Any) -> tuple[Callable[[str], list[int]], int]:
    """A function that tokenizes a text, and the size of the vocabulary."""
    file = _tokenizer_file(settings)
    needed = settings.refusal(
        "tokenizer",
        "a tokenizer needs Hugging Face's package tokenizers, below version 1; "
        f"{installing('language')}. Without a tokenizer each character is a token",
    )
    try:
        from tokenizers import Tokenizer
    except ImportError as error:
        raise needed from error
    if not hasattr(Tokenizer, "no_truncation"):  # version 1 has other methods
        raise needed
    text = settings.tokenizer
    try:
        found: Any = Tokenizer.from_file(str(file)) if file else Tokenizer.from_pretrained(text)
    except Exception as error:  # the package raises many kinds
        why = error_text(error)
        raise settings.refusal(
            "tokenizer",
            f"expected a Hugging Face tokenizer that can be {'read' if file else 'downloaded'} ({why})",
        ) from error
    # The tokenizer's file may enable truncation to the length that a model accepts.
    found.no_truncation()
    found.no_padding()

    def split(text: str) -> list[int]:
        # The package needs 200 bytes of memory per character passed in one call.
        parts = (
            found.encode_batch_fast([part], add_special_tokens=False)[0].ids
            for part in _in_parts(text)
        )
        return list(itertools.chain.from_iterable(parts))

    return split, found.get_vocab_size()


def _in_parts(text: str) -> Iterator[str]:
    """Split a text into parts at line ends, which are usually token boundaries too."""
    first = 0
    while first < len(text):
        found = _BETWEEN_LINES.search(text, first + _PART)
        end = found.end() if found else len(text)
        yield text[first:end]
        first = end
