"""Picks the data set that reads `data.file` or `data.folder`, if `data.dataset` is 'auto'.

A file goes to the data set with the longest of `Data.suffixes` that its name has. A folder goes to
the first of `_LAYOUTS` that it has, else to the reader of its files. Only names are looked at,
and the start of a file whose ending can stand for several kinds of data.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

from healmpi.config.catalogue import DATASETS
from healmpi.config.sections import DEFAULT_DATASET
from healmpi.datasets import npy_files
from healmpi.datasets.arrow import folders, formats, json_lines
from healmpi.datasets.arrow.file import Tables
from healmpi.datasets.formats.leaf import Leaf
from healmpi.datasets.images.cifar import is_cifar_folder
from healmpi.datasets.images.layout import is_image_folder
from healmpi.datasets.user_files import folder_of, in_parts, listing_of, names_in
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError

_TABLE, _TEXT, _TOKENS = "csv", "text", "tokens"

_LEAF_START = re.compile(rb'\s*\{\s*"(?:users|num_samples|user_data|hierarchies)"')

_PLAIN_LINES = re.compile(rb"[\t\r -~]*\n[\t\n\r -~]*")


def _has_typed_tables(folder: Path) -> bool:
    """Whether a folder has a layout of typed tables, and no csv or npz files of its own."""
    has_own = any(one.suffix.lower() in (".npz", ".csv", ".tsv") for one in folder.iterdir())
    return not has_own and folders.is_layout(folder)


_LAYOUTS: dict[str, Callable[[Path], bool]] = {
    "cifar": is_cifar_folder,
    Tables.name: _has_typed_tables,
    "images": is_image_folder,  # last, since other data can come with images
}
"""Data sets that are whole folders, each with a function that says whether a folder is one."""

_ENDINGS = (
    ".npz",
    ".csv",
    ".tsv",
    *formats.BINARY,
    ".txt",
    *formats.LINES,
    ".json",
    ".npy",
    ".bin",
    *formats.WORKBOOKS,
)
"""Endings of the files in other folders. The first one that occurs decides."""


def reader_of(section: Any, wants_tokens: bool) -> str:
    """The name of the data set for the section `data`; the default one without file and folder.

    - wants_tokens: whether the task predicts tokens, so that a text is no table
    """
    if section.file:
        is_misnamed = not section.token_type and _is_misnamed_text(path_of(section.file))
        name = _TABLE if is_misnamed else _of_file(section.file)
    elif section.folder:
        name = _of_folder(section)
        # nanoGPT keeps the text beside its tokens.
        folder = path_of(section.folder)
        is_beside = name == _TABLE and not wants_tokens and any(folder.glob("*.txt"))
        if is_beside and (folder / "train.bin").is_file():
            return _TOKENS
    else:
        return DEFAULT_DATASET
    return _TEXT if wants_tokens and name == _TABLE and section.text == "" else name


def _is_misnamed_text(path: Path) -> bool:
    """Whether a file with the ending of a binary format begins with lines of plain text."""
    if path.suffix.lower() in (".bin", *formats.BINARY):
        with contextlib.suppress(OSError), path.open("rb") as file:
            return bool(_PLAIN_LINES.fullmatch(file.read(4096)))
    return False


def _of_file(file: str) -> str:
    with contextlib.suppress(OSError):
        if npy_files.is_text(path_of(file)):
            return _TOKENS
    if file.lower().endswith((".json", ".json.gz")) and json_lines.has_records(path_of(file)):
        return Tables.name
    ends = {suffix: name for name, kind in DATASETS.items() for suffix in kind.suffixes}
    return ends[max((suffix for suffix in ends if file.lower().endswith(suffix)), key=len)]


def _of_folder(section: Any) -> str:
    folder = path_of(section.folder)
    for name, is_one in _LAYOUTS.items():
        with contextlib.suppress(OSError):  # the reader reports what it cannot open
            if folder.is_dir() and is_one(folder):
                return name
    try:
        listing = listing_of(section, folder_of(section), names_in(folder), _ENDINGS)
        found = in_parts(listing.named, folder, listing.left)
    except UsageError:
        return _TABLE  # it takes any ending, and reports a missing or empty folder
    file = found.files[0].path.name
    name = _of_file(str(found.files[0].path))
    if name == Tables.name and any(_is_leaf(folder / one) for one in found.left):
        return Leaf.name
    if name == Tables.name and sum(one.lower().endswith(".txt") for one in found.left) > len(
        found.files
    ):
        return _TABLE  # more than a README
    return _TEXT if name == _TABLE and not found.left and ".txt" in file.lower() else name


def _is_leaf(path: Path) -> bool:
    with contextlib.suppress(OSError), path.open("rb") as file:
        return path.suffix.lower() == ".json" and bool(_LEAF_START.match(file.read(256)))
    return False
