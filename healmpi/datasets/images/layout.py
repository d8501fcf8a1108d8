"""Finds the images in a folder, and reads class, owner and part from the names of their folders.

    cat/1.png                  a folder for each class, as torchvision's ImageFolder expects
    train/cat/1.png            with test or val beside train; also cat/train/1.png
    Bonn/cat/1.png             owners, if `data.layout` says so

Deeper folders belong to the class above them. Folders that enclose all images are passed over.
"""

import os
import re
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from healmpi.datasets.images.decoding import ENDINGS
from healmpi.datasets.user_files import in_order, part_of

CLASS = "class"
OWNER_CLASS = "owner/class"
CLASS_OWNER = "class/owner"

Names = tuple[str, ...]
"""A path within the folder."""

_NOTES = re.compile(r"read_?me|licen[sc]e|label|class|meta|info|annotation|attribut|submission")
"""Words in the names of files that describe images."""

_WITHOUT_SAMPLES = frozenset({".txt", ".md", ".pdf", ".html", ".xml", ".db", ".ini", ".py", ".zip"})
"""Endings of files that may lie among images. Other files there may be the data themselves."""

_NOT_DECODED = frozenset(
    {
        *(".heic", ".heif", ".hif", ".jxl", ".jp2", ".j2k", ".psd", ".tga", ".exr", ".dcm"),
        *(".dng", ".cr2", ".cr3", ".nef", ".arw", ".orf", ".raf", ".rw2"),
    }
)
"""Endings of images in formats that are not read."""

_FILLERS = frozenset({"", "set", "data", "dataset", "split", "image", "images", "img", "imgs"})
"""Words that add nothing to the name of a part, as in test_set."""

_LEVELS_OF_PARTS = 3
"""Parts can lie above, between or below the folders of owner and class."""


class Picture(NamedTuple):
    """An image. owner, part: '' if unknown."""

    path: Names
    label: str
    owner: str
    part: str


class _Place(NamedTuple):
    """Where an image lies. folders: without that of its part, and those that enclose all images."""

    path: Names
    folders: Names
    part: str


def is_image_folder(folder: Path) -> bool:
    """Whether the data in a folder are images, as opposed to tables with some figures."""
    near = [Path(*path) for path in _files(folder, depth=2) if not _is_any_image(path)]
    if not near:
        return any(map(_is_any_image, _files(folder, depth=6)))
    others = [path for path in near if not _NOTES.search(path.stem.lower())]
    has_data = any(path.suffix.lower() not in {"", *_WITHOUT_SAMPLES} for path in others)
    roots = [folder]
    if has_data:  # only classes within a training part outweigh them
        roots = [path for path in folder.iterdir() if path.is_dir() and _part(path.name) == "train"]
    images = (path for root in roots for path in _files(root, depth=6) if _is_any_image(path))
    folders = set()
    has_readable = False
    for count, path in enumerate(images, 1):
        folders.add(path[:-1])
        has_readable |= _is_image(path)
        if has_readable and len(folders) > 1 and count > 2 * len(others):
            return True
    return False


def pictures(folder: Path, layout: str) -> tuple[list[Picture], list[str]]:
    """The images that are used, in the order of their names, and the names of all other files.

    - layout: CLASS, OWNER_CLASS or CLASS_OWNER; '': 'class', if no other is possible

    Raises ValueError with a message that says what was expected.
    """
    files = list(_files(folder))
    levels = (layout or CLASS).split("/")
    _check_formats(files, levels)
    images = [*filter(_is_image, files)]
    places = _places(images, levels)
    if not any(place.part in ("", "train") for place in places):
        example = "/".join({"class": "cat", "owner": "Bonn"}[level] for level in levels)
        first = "/".join(images[0]) if images else "no images"
        raise ValueError(
            f"expected images in a folder for each {' and '.join(levels)}, such as {example}/1.png "
            f"or train/{example}/1.png; it has {first}"
        )
    if not layout:
        _check_one_level([place.folders for place in places])
    used = []
    for place in places:
        named = dict(zip(levels, place.folders, strict=False))
        used.append(Picture(place.path, named["class"], named.get("owner", ""), place.part))
    return used, _left_out(files, used)


def _places(images: Sequence[Names], levels: Sequence[str]) -> list[_Place]:
    """The images that have a folder for each level, and belong to a part that is used."""
    paths = [path for path in images if len(path) > 1]
    folders = [path[:-1] for path in paths]
    while len({names[0] for names in folders}) == 1 and min(map(len, folders)) > len(levels):
        folders = [names[1:] for names in folders]
    level = _level_of_parts({*folders}, len(levels))
    places = []
    for path, names in zip(paths, folders, strict=True):
        if level is None:
            places.append(_Place(path, names, ""))
        elif len(names) > level and (part := _part(names[level])):
            places.append(_Place(path, _without(names, level), part))
    places = [place for place in places if len(place.folders) >= len(levels)]
    if any(place.part == "test" for place in places):
        return [place for place in places if place.part != "val"]
    return places


def _check_formats(files: Sequence[Names], levels: Sequence[str]) -> None:
    """Raise ValueError if a class, owner or part has images, but none that can be decoded."""
    if _NOT_DECODED.isdisjoint(map(_ending, files)):
        return
    groups: dict[Names, list[Names]] = {}
    for place in _places([*filter(_is_any_image, files)], levels):
        groups.setdefault((place.part, *place.folders[: len(levels)]), []).append(place.path)
    lost = next((paths[0] for paths in groups.values() if not any(map(_is_image, paths))), None)
    if lost:
        raise ValueError(
            f"expected readable images for each {' and '.join(levels)}; {'/'.join(lost[:-1])} has "
            f"only images in formats that are not read, such as {lost[-1]}; convert them to PNG or "
            "JPEG, or move the folder away"
        )


def _left_out(files: Sequence[Names], used: Sequence[Picture]) -> list[str]:
    """The other files. Only a few are shown, so one of each folder that is lost comes first."""
    paths = {picture.path for picture in used}
    known = {name for path in paths for name in path[:-1]}
    left = [path for path in files if path not in paths]
    of_lost_folders: dict[str, Names] = {}
    for path in left:
        if lost := next((name for name in path[:-1] if name not in known), ""):
            of_lost_folders.setdefault(lost, path)
    return ["/".join(path) for path in dict.fromkeys([*of_lost_folders.values(), *left])]


def _files(folder: Path, depth: int = 100, above: tuple[Path, ...] = ()) -> Iterator[Names]:
    """The files that are not hidden, in order. Links are followed, unless they lead in a circle."""
    if not depth or (real := folder.resolve()) in above:
        return
    with os.scandir(folder) as entries:
        shown = [entry for entry in entries if not entry.name.startswith((".", "__MACOSX"))]
    for entry in sorted(shown, key=lambda entry: (in_order(entry.name), entry.name)):
        if entry.is_dir():
            inner = _files(Path(entry.path), depth - 1, (*above, real))
            yield from ((entry.name, *path) for path in inner)
        else:
            yield (entry.name,)


def _ending(path: Names) -> str:
    return os.path.splitext(path[-1])[1].lower()


def _is_image(path: Names) -> bool:
    return _ending(path) in ENDINGS


def _is_any_image(path: Names) -> bool:
    return _is_image(path) or _ending(path) in _NOT_DECODED


def _words(name: str) -> list[str]:
    return re.split(r"[\W_\d]+", name)


def _part(name: str) -> str:
    """The part that a word in the name of a folder stands for, as in seg_train; else ''."""
    return next(filter(None, map(part_of, _words(name))), "")


def _level_of_parts(folders: Collection[Names], needed: int) -> int | None:
    """The level of the folders train and test. Beside car and ship alone, train is a class.

    - needed: the number of levels for class and owner
    """
    possible = []
    for level in range(_LEVELS_OF_PARTS):
        parts = {*map(_part, _names_at(folders, level))}
        if "train" in parts and parts != {"train", ""}:
            possible.append(level)
    by_names = [level for level in possible if _are_named_as_parts(_names_at(folders, level))]
    by_contents = [level for level in possible if _are_filled_as_parts(folders, level, needed)]
    return next(iter(by_names + by_contents), None)


def _names_at(folders: Collection[Names], level: int) -> set[str]:
    return {names[level] for names in folders if len(names) > level}


def _are_named_as_parts(names: Collection[str]) -> bool:
    """Whether names differ only in the part: seg_train and seg_test, not bullet_train and test_tube."""
    parts_by_rest: dict[str, set[str]] = {}
    for name in filter(_part, names):
        words = _words(name.casefold())
        rest = " ".join(word for word in words if not part_of(word) and word not in _FILLERS)
        parts_by_rest.setdefault(rest, set()).add(_part(name))
    return parts_by_rest.keys() == {""} or any(
        parts > {"train"} for parts in parts_by_rest.values()
    )


def _are_filled_as_parts(folders: Collection[Names], level: int, needed: int) -> bool:
    """Whether there are classes and owners without this level, and it has none of them itself."""
    parts = {*map(_part, _names_at(folders, level))}
    if "" not in parts and len(parts) > 1:
        return True  # train and test_final alone must not become two classes
    trained = [names for names in folders if len(names) > level and _part(names[level]) == "train"]
    if max(map(len, trained)) <= needed:
        return False
    has_classes_below = len({names[level + 1 :] for names in trained}) > 1
    return has_classes_below or (level >= needed and "" not in parts)


def _without(folders: Names, level: int) -> Names:
    """The folders without that of the part, which archives often repeat: train/train/cat."""
    is_repeated = folders[level + 2 :] and folders[level] == folders[level + 1]
    below = level + 2 if is_repeated else level + 1
    return folders[:level] + folders[below:]


def _check_one_level(folders: Sequence[Names]) -> None:
    """Raise ValueError if the second level of folders could be the classes, too."""
    seen: dict[str, str] = {}
    for first, second in (names[:2] for names in folders if len(names) > 1):
        if seen.setdefault(first, second) != second:
            raise ValueError(
                f"the folders {first}/{seen[first]} and {first}/{second} can be read in several "
                f"ways; set data.layout = {OWNER_CLASS!r} if {first} is an owner, {CLASS_OWNER!r} if "
                f"{second} is one, or {CLASS!r} if all images in {first} are simply one class"
            )
