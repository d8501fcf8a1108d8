"""Reads plain texts for language models: a user's files, and Shakespeare's plays."""

from __future__ import annotations

import gzip
import importlib.resources
import re
import zlib
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from healmpi.datasets.assembly import assemble
from healmpi.datasets.columns import Columns
from healmpi.datasets.data import Dataset
from healmpi.datasets.other_formats.advice import what_is
from healmpi.datasets.plan import Owners, Plan, Planned
from healmpi.datasets.reading import Reading
from healmpi.datasets.texts import passages
from healmpi.datasets.texts.passages import Passage
from healmpi.datasets.texts.tokenizing import tokenize
from healmpi.datasets.user_files import UserFile, UserFiles
from healmpi.settings import UsageError

_MARKS = {
    b"\xef\xbb\xbf": "utf-8-sig",
    b"\xff\xfe\0\0": "utf-32",
    b"\xff\xfe": "utf-16",
    b"\xfe\xff": "utf-16",
}
"""Byte order marks, and the encoding that each indicates."""

_GZIP_MARK = b"\x1f\x8b"


def load(reading: Reading, files: UserFiles, seed: int) -> Dataset:
    """The data set of a user's texts. Raises UsageError."""
    owners = passages.owners_of(files, files.file_order(reading)) if files.owners else None
    texts = (_text(reading.settings, file.path) for file in files.here.values())
    data = assemble(reading, _planned(reading, files, texts, owners), seed)
    return replace(data, is_running_text=True)


def load_shakespeare(reading: Reading, seed: int) -> Dataset:
    """The data set of the shipped plays, in which each role is an owner. Raises UsageError."""
    stored = importlib.resources.files("healmpi").joinpath("data", "shakespeare.txt.gz")
    plays = gzip.decompress(stored.read_bytes()).decode("ascii")
    # A line such as '# Hamlet: Polonius' comes before the text of each role.
    _, *roles_and_texts = re.split(r"^# (.+)\n", plays, flags=re.MULTILINE)
    roles = roles_and_texts[::2]
    texts = roles_and_texts[1::2]

    files = UserFiles(tuple(UserFile(Path(role), owner=role) for role in roles))
    owners = passages.owners_of(files, file_order=None)
    data = assemble(reading, _planned(reading, files, texts, owners), seed)
    return replace(data, is_running_text=True)


def _planned(
    reading: Reading, files: UserFiles, texts: Iterable[str], owners: Owners | None
) -> Planned:
    """The plan and the columns. texts: those of `files.here`, in their order."""
    settings = reading.settings
    tokenized = tokenize(reading, texts)
    tokens_by_file = dict(zip(files.here, tokenized.texts, strict=True))
    own_lengths = {index: len(tokens) for index, tokens in tokens_by_file.items()}
    lengths = reading.peers.merged("numbers of samples", own_lengths)

    train, test = passages.of_parts(settings, files, tokens_by_file)
    if not reading.peers.any("checks", [bool(train), bool(test)]).all():
        raise settings.refusal(
            "context",
            "the texts are too short for one training sample and one test sample: the longest has "
            f"{max(lengths.values())} tokens; use a smaller number or longer texts",
        )
    plan = passages.plan_for(
        files,
        lengths,
        context=settings.context,
        targets=tokenized.vocabulary,
        owners=owners,
        description=[tokenized.description],
    )
    return Planned(plan, [_columns(plan, part, settings.context) for part in (train, test)])


def _columns(plan: Plan, part: Sequence[Passage], context: int) -> Columns:
    x = _rows([passage.tokens[:-1] for passage in part], context)
    y = _rows([passage.tokens[1:] for passage in part], context)
    return passages.columns_of(plan, part, x, y)


def _rows(texts: Sequence[np.ndarray], context: int) -> np.ndarray:
    """Texts as int64 [samples, context]. A single one is not copied, so x and y share its memory."""
    if not texts:
        return np.zeros((0, context), np.int64)
    tokens = np.concatenate(texts) if len(texts) > 1 else texts[0]
    return tokens.reshape(-1, context)


def _text(settings: Any, path: Path) -> str:
    """The text of a file. Raises UsageError unless its encoding is certain."""
    try:
        content = path.read_bytes()
        if content.startswith(_GZIP_MARK):
            content = gzip.decompress(content)
    except (OSError, EOFError, zlib.error) as error:
        raise _unusable(path, f"expected a readable, complete file ({error})") from error
    marked = next((name for mark, name in _MARKS.items() if content.startswith(mark)), "utf-8")
    encoding = settings.encoding or marked
    try:
        text = content.decode(encoding)
    except LookupError as error:
        raise settings.refusal(
            "encoding", "expected an encoding that Python knows, such as 'cp1252'"
        ) from error
    except UnicodeDecodeError as error:
        if other_format := what_is(path):
            raise _unusable(path, f"expected a text file; it is {other_format}") from error
        line = content.count(b"\n", 0, error.start) + 1
        raise _unusable(
            path,
            f"expected text in {encoding}; line {line} has the byte 0x{content[error.start]:02x}; "
            "set data.encoding to the file's encoding, such as 'cp1252' for Western text from Windows",
        ) from error
    if "\0" in text:
        raise _unusable(
            path,
            "expected a text file; it contains NUL bytes, so try data.encoding = 'utf-16-le'",
        )
    return text.removeprefix("\ufeff").replace("\r\n", "\n").replace("\r", "\n")


def _unusable(path: Path, allowed: str) -> UsageError:
    return UsageError("data file", str(path), allowed)
