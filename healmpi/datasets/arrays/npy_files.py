"""Finds the npy files that belong together, as the arrays of one npz file do.

They lie in one folder, and their names differ only in the name of the array at their end: x.npy and
y.npy, or Bonn_x_train.npy and Bonn_y_train.npy.
"""

import re
from collections.abc import Collection
from pathlib import Path

from healmpi.datasets.arrays.names import LABELS, NAME, PARTS, SAMPLES, TOKEN_IDS, by_part
from healmpi.datasets.arrays.storage import row_of_tokens
from healmpi.datasets.user_files import UserFile, UserFiles, in_order, in_parts

_BETWEEN = "_-. "


def is_npy(path: Path) -> bool:
    """Whether a file has the name of an npy file."""
    return path.suffix.lower() == ".npy"


def _named(path: Path, others: Collection[str] = ()) -> tuple[str, str]:
    """What comes before the name of the array, and that name; both '' if there is none."""
    stem = path.stem
    for start in (0, *(mark.end() for mark in re.finditer(f"[{re.escape(_BETWEEN)}]", stem))):
        before = stem[:start].rstrip(_BETWEEN)
        name = stem[start:].replace("-", "_")
        if NAME.fullmatch(name.lower()) or name in others:
            return before, name
        if PARTS.get(name.lower()):
            return before, f"x_{name}"
    return "", ""


def beside(path: Path, owner: str = "") -> dict[str, Path]:
    """An npy file and those that belong to it, by the names of their arrays.

    A file whose name says nothing holds samples. owner: the name of the array of owners, if any.
    """
    others = {owner}
    for part in PARTS:
        others |= {f"{owner}_{part}", f"{part}_{owner}"}
    before, own = _named(path)
    paths = {own or "x": path}
    taken = by_part([*paths], (*SAMPLES, *TOKEN_IDS))
    for other in sorted(filter(is_npy, path.parent.iterdir())):
        prefix, name = _named(other, others if owner else ())
        # The samples that the user has named have no rivals.
        parts = by_part([name], (*SAMPLES, *TOKEN_IDS))
        is_rival = bool(parts and taken) and ("" in {*parts, *taken} or {*parts} == {*taken})
        if name and prefix == before and not is_rival and not other.name.startswith("."):
            paths.setdefault(name, other)
    return paths


def in_folder(folder: Path, listing: UserFiles) -> UserFiles:
    """One file of each group among the npy files of a folder, with the owner and part of the group."""
    every = with_owners(folder, listing)
    if len(groups := one_of_each(every).files) < 2:
        return UserFiles((UserFile((groups or listing.files)[0].path),), every.left)
    return every._replace(files=groups)


def with_owners(folder: Path, listing: UserFiles) -> UserFiles:
    """The npy files of a folder, each with the owner and part of its group."""
    groups = {}
    left = [*listing.left]
    for path in (file.path for file in listing.files):
        before, name = _named(path)
        if name:
            groups[path] = path.relative_to(folder).parent.joinpath(before).as_posix()
        else:
            left.append(str(path.relative_to(folder)))
    paths = sorted(groups, key=lambda path: in_order(groups[path]))
    return in_parts([(groups[path], path) for path in paths], folder, left)


def one_of_each(listing: UserFiles) -> UserFiles:
    """One file of each group among those that `with_owners` returns."""
    groups: dict[tuple[Path, str], UserFile] = {}
    for file in listing.files:
        before, name = _named(file.path)
        if (file.path.parent, before) not in groups or by_part([name], LABELS):
            # With labels, no samples are preferred to others.
            groups[file.path.parent, before] = file
    return listing._replace(files=tuple(groups.values()))


def has_labels(files: UserFiles) -> bool:
    """Whether one of these npy files is named like an array of labels."""
    names = (_named(file.path) for file in files.files)
    return bool(by_part([array for _, array in names], LABELS))


def is_text(path: Path) -> bool:
    """Whether an npy file is one long row of whole numbers, with no labels beside it."""
    is_row = is_npy(path) and row_of_tokens(path) is not None
    return is_row and not by_part([*beside(path)], LABELS)
