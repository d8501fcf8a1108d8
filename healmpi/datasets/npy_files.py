"""Finds the npy files that belong together, as the arrays of one npz file do.

They lie in one folder, and their names differ only in the name of the array at their end: x.npy and
y.npy, or Bonn_x_train.npy and Bonn_y_train.npy.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from pathlib import Path

from healmpi.datasets.array_files import NPY, header_in
from healmpi.datasets.array_names import LABELS, NAME, PARTS, SAMPLES, TOKEN_IDS, by_part
from healmpi.datasets.user_files import UserFile, UserFiles, in_order, in_parts

_BETWEEN = "_-. "


def is_npy(path: Path) -> bool:
    """Whether a file has the name of an npy file."""
    return path.suffix.lower() == NPY


def _named(path: Path, others: Collection[str] = ()) -> tuple[str, str]:
    """What comes before the name of the array, and that name; both '' if there is none."""
    stem = path.stem
    for start in (0, *(found.end() for found in re.finditer(f"[{re.escape(_BETWEEN)}]", stem))):
        before, name = stem[:start].rstrip(_BETWEEN), stem[start:].replace("-", "_")
        if NAME.fullmatch(name.lower()) or name in others:
            return before, name
        if PARTS.get(name.lower()):
            return before, f"x_{name}"
    return "", ""


def beside(path: Path, owner: str = "") -> dict[str, Path]:
    """An npy file and those that belong to it, by the names of their arrays.

    A file whose name says nothing holds samples. owner: the name of the array of owners, if any.
    """
    others = {owner, *(one for part in PARTS for one in (f"{owner}_{part}", f"{part}_{owner}"))}
    before, own = _named(path)
    found = {own or "x": path}
    taken = by_part([*found], (*SAMPLES, *TOKEN_IDS))
    for one in sorted(filter(is_npy, path.parent.iterdir())):
        prefix, name = _named(one, others if owner else ())
        # The samples that the user has named have no rivals.
        parts = by_part([name], (*SAMPLES, *TOKEN_IDS))
        is_rival = bool(parts and taken) and ("" in {*parts, *taken} or {*parts} == {*taken})
        if name and prefix == before and not is_rival and not one.name.startswith("."):
            found.setdefault(name, one)
    return found


def in_folder(folder: Path, found: UserFiles) -> UserFiles:
    """One file of each group among the npy files of a folder, with the owner and part of the group."""
    every = with_owners(folder, found)
    if len(groups := one_of_each(every).files) < 2:
        return UserFiles((UserFile((groups or found.files)[0].path),), every.left)
    return every._replace(files=groups)


def with_owners(folder: Path, found: UserFiles) -> UserFiles:
    """The npy files of a folder, each with the owner and part of its group."""
    named, left = [], [*found.left]
    for path in (one.path for one in found.files):
        before, name = _named(path)
        if name:
            named.append((path.relative_to(folder).parent.joinpath(before).as_posix(), path))
        else:
            left.append(str(path.relative_to(folder)))
    return in_parts(sorted(named, key=lambda one: in_order(one[0])), folder, left)


def one_of_each(found: UserFiles) -> UserFiles:
    """One file of each group among those that `with_owners` returns."""
    groups: dict[tuple[Path, str], UserFile] = {}
    for one in found.files:
        before, name = _named(one.path)
        if (one.path.parent, before) not in groups or by_part([name], LABELS):
            groups[one.path.parent, before] = one  # with labels, no samples are preferred to others
    return found._replace(files=tuple(groups.values()))


def is_text(path: Path) -> bool:
    """Whether an npy file is one long row of whole numbers, with no labels beside it."""
    header = header_in(path) if is_npy(path) else None
    if header is None or len(header.shape) != 1 or header.dtype.kind not in "iu":
        return False
    return not by_part([*beside(path)], LABELS)
