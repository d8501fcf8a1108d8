"""Finds the images in a folder, and reads class, owner and part from the names of their folders.

    cat/1.png                  a folder for each class, as torchvision's ImageFolder expects
    train/cat/1.png            with test or val beside train; also cat/train/1.png
    Bonn/cat/1.png             owners, if `data.layout` says so

Deeper folders belong to the class above them. Folders that enclose all images are passed over.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from healmpi.datasets.images.decoding import ENDINGS
from healmpi.datasets.user_files import in_order, part_of

LAYOUTS = CLASS, OWNER_CLASS, CLASS_OWNER = "class", "owner/class", "class/owner"

Names = tuple[str, ...]
"""A path within the folder."""

_NOTES = re.compile(r"read_?me|licen[sc]e|label|class|meta|info|annotation|attribut|submission")
"""Words in the names of files that describe images."""

_WITHOUT_SAMPLES = frozenset({".txt", ".md", ".pdf", ".html", ".xml", ".db", ".ini", ".py", ".zip"})
"""Endings of files that may lie among images. Other files there may be the data themselves."""


class Picture(NamedTuple):
    """An image. owner, part: '' if unknown."""

    path: Names
    label: str
    owner: str
    part: str


def is_image_folder(folder: Path) -> bool:
    """Whether the data in a folder are images, as opposed to tables with some figures."""
    near = [Path(*one) for one in _files(folder, depth=2) if not _is_image(one)]
    others = [one for one in near if not _NOTES.search(one.stem.lower())]
    has_data = any(one.suffix.lower() not in {"", *_WITHOUT_SAMPLES} for one in others)
    roots = [folder]
    if has_data:  # only classes within a training part outweigh them
        roots = [one for one in folder.iterdir() if one.is_dir() and _part(one.name) == "train"]
    count, folders = 0, set()
    for root in roots:
        for one in filter(_is_image, _files(root, depth=6)):
            count += 1
            folders.add(one[:-1])
            if not near or (len(folders) > 1 and count > 2 * len(others)):
                return True
    return False


def pictures(folder: Path, layout: str) -> tuple[list[Picture], list[str]]:
    """The images that are used, in the order of their names, and the names of all other files.

    - layout: one of LAYOUTS; '': 'class', if no other is possible

    Raises ValueError with a message that says what was expected.
    """
    files = list(_files(folder))
    levels = (layout or CLASS).split("/")
    rest = {one: one[:-1] for one in files if _is_image(one) and len(one) > 1}
    while len({one[0] for one in rest.values()}) == 1 and min(map(len, rest.values())) > len(
        levels
    ):
        rest = {path: one[1:] for path, one in rest.items()}
    parts = dict.fromkeys(rest, "")
    if (level := _level_of_parts([*rest.values()])) is not None:
        parts = {path: _part(one[level]) if one[level:] else "" for path, one in rest.items()}
        rest = {path: _without(one, level) for path, one in rest.items() if parts[path]}
    rest = {path: one for path, one in rest.items() if len(one) >= len(levels)}
    if {"test", "val"} <= {parts[path] for path in rest}:
        rest = {path: one for path, one in rest.items() if parts[path] != "val"}
    if not any(parts[path] in ("", "train") for path in rest):
        example = "/".join({"class": "cat", "owner": "Bonn"}[one] for one in levels)
        there = next(("/".join(one) for one in files if _is_image(one)), "no images")
        raise ValueError(
            f"expected images in a folder for each {' and '.join(levels)}, such as {example}/1.png "
            f"or train/{example}/1.png; it has {there}"
        )
    if not layout:
        _check_one_level([*rest.values()])
    found = []
    for path, one in rest.items():
        named = dict(zip(levels, one, strict=False))
        found.append(Picture(path, named["class"], named.get("owner", ""), parts[path]))
    return found, ["/".join(one) for one in files if one not in rest]


def _files(folder: Path, depth: int = 100, above: tuple[Path, ...] = ()) -> Iterator[Names]:
    """The files that are not hidden, in order. Links are followed, unless they lead in a circle."""
    if not depth or (real := folder.resolve()) in above:
        return
    with os.scandir(folder) as entries:
        shown = [one for one in entries if not one.name.startswith((".", "__MACOSX"))]
    for entry in sorted(shown, key=lambda one: (in_order(one.name), one.name)):
        if entry.is_dir():
            inner = _files(Path(entry.path), depth - 1, (*above, real))
            yield from ((entry.name, *one) for one in inner)
        else:
            yield (entry.name,)


def _is_image(path: Names) -> bool:
    return os.path.splitext(path[-1])[1].lower() in ENDINGS


def _part(name: str) -> str:
    """The part that a word in the name of a folder stands for, as in seg_train; else ''."""
    return next(filter(None, map(part_of, re.split(r"[\W_\d]+", name))), "")


def _level_of_parts(folders: Sequence[Names]) -> int | None:
    """The level of the folders train and test. Beside car and ship alone, train is a class."""
    for level in range(3):
        parts = {_part(name) for name in {one[level] for one in folders if one[level:]}}
        if "train" in parts and parts != {"train", ""}:
            return level
    return None


def _without(folders: Names, level: int) -> Names:
    """The folders without that of the part, which archives often repeat: train/train/cat."""
    is_repeated = folders[level + 2 :] and folders[level] == folders[level + 1]
    return folders[:level] + folders[level + 1 + bool(is_repeated) :]


def _check_one_level(folders: Sequence[Names]) -> None:
    """Raise ValueError if the second level of folders could be the classes, too."""
    seen: dict[str, str] = {}
    for first, second in (one[:2] for one in folders if len(one) > 1):
        if seen.setdefault(first, second) != second:
            raise ValueError(
                f"the folders {first}/{seen[first]} and {first}/{second} can be read in several "
                f"ways; set data.layout = {OWNER_CLASS!r} if {first} is an owner, {CLASS_OWNER!r} if "
                f"{second} is one, or {CLASS!r} if all images in {first} are simply one class"
            )
