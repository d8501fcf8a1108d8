"""Picks the data set that reads `data.file` or `data.folder`, if `data.dataset` is 'auto'.

A file goes to the data set with the longest of `Data.suffixes` that its name has. A folder goes to
the first of `_LAYOUTS` that it has, else to the reader of its files. Only names are looked at,
and the start of a file whose ending can stand for several kinds of data.
"""

import contextlib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from healmpi.datasets.arrays import npy_files
from healmpi.datasets.arrow import folders
from healmpi.datasets.arrow.kinds import is_leaf
from healmpi.datasets.data import Data
from healmpi.datasets.formats import endings
from healmpi.datasets.images.cifar import is_cifar_folder
from healmpi.datasets.images.layout import is_image_folder
from healmpi.datasets.user_files import in_parts, names_in, stems_of
from healmpi.plugins.finding import path_of

_CSV = "csv"
_TYPED = "table"
_TEXT = "text"
_TOKENS = "tokens"


def _has_typed_tables(folder: Path) -> bool:
    """Whether a folder has a layout of typed tables, and no csv or npz files of its own."""
    has_own = any(path.suffix.lower() in (".npz", ".csv", ".tsv") for path in folder.iterdir())
    return not has_own and folders.is_layout(folder)


_LAYOUTS: dict[str, Callable[[Path], bool]] = {
    "cifar": is_cifar_folder,
    _TYPED: _has_typed_tables,
    "images": is_image_folder,  # last, since other data can come with images
}
"""Data sets that are whole folders, each with a function that says whether a folder is one."""

_ENDINGS = (
    *(".npz", ".csv", ".tsv", *endings.BINARY, ".txt", *endings.LINES),
    *(".json", ".npy", ".bin", *endings.WORKBOOKS),
)
"""Endings of the files in other folders. The first one that occurs decides."""


def format_of(section: Any, formats: Mapping[str, type[Data]], wants_tokens: bool) -> str:
    """The name of the data set for a section `data` that has a file or a folder.

    - formats: the shipped data sets by name
    - wants_tokens: whether the task predicts tokens, so that a text is no table
    """
    by_suffix = {suffix: name for name, kind in formats.items() for suffix in kind.suffixes}
    if section.file:
        name = _of_file(section.file, by_suffix)
    else:
        name = _of_folder(section, by_suffix)
        # nanoGPT keeps the text beside its tokens.
        folder = path_of(section.folder)
        is_beside = name == _CSV and not wants_tokens and any(folder.glob("*.txt"))
        if is_beside and (folder / "train.bin").is_file():
            return _TOKENS
    return _TEXT if wants_tokens and name == _CSV and section.text == "" else name


def _of_file(file: str, by_suffix: Mapping[str, str]) -> str:
    with contextlib.suppress(OSError):
        if npy_files.is_text(path_of(file)):
            return _TOKENS
    if file.lower().endswith((".json", ".json.gz")) and not is_leaf(path_of(file)):
        return _TYPED
    return by_suffix[max(filter(file.lower().endswith, by_suffix), key=len)]


def _of_folder(section: Any, by_suffix: Mapping[str, str]) -> str:
    folder = path_of(section.folder)
    for name, has_layout in _LAYOUTS.items():
        with contextlib.suppress(OSError):  # the reader reports what it cannot open
            if folder.is_dir() and has_layout(folder):
                return name
    names = names_in(folder)
    stems = stems_of(names, _ENDINGS)
    if not stems:
        # CSV takes any ending, and reports a missing or empty folder.
        return _TEXT if any(folder.glob("*/*/*.txt")) and section.text == "" else _CSV
    others = [str(name) for name in names if name not in stems]
    named = [(stem, folder / name) for name, stem in stems.items()]
    used, left, _ = in_parts(named, folder, others)
    name = _of_file(str(used[0].path), by_suffix)
    documents = (folder / other for other in left if other.endswith(".json"))
    if name == _TYPED and any(map(is_leaf, documents)):
        return "leaf"
    if name == _TYPED and sum(other.lower().endswith(".txt") for other in left) > len(used):
        return _CSV  # more than a README
    return _TEXT if name == _CSV and not left and ".txt" in used[0].path.name.lower() else name
