"""Finds the files of a user's data set: one file, or a folder with one file per owner.

A folder can also have a training part and a test part: train.csv and test.csv, the folders train
and test, or both parts for each owner, such as hospital-1-train.csv.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, ClassVar, NamedTuple

from healmpi.datasets.census import Sites
from healmpi.datasets.data import Data, existing_file
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError, option

TRAINING = frozenset({"train", "training", "trn"})
TESTING = frozenset({"test", "testing", "tst", "holdout"})
VALIDATION = frozenset({"val", "valid", "validation", "dev", "eval", "evaluation"})
"""Words that name the parts, in lower case. Without a test part, the validation part is used."""


class UserFile(NamedTuple):
    """A file of a data set.

    - owner: who owns its samples; '': unknown
    - is_test: whether its samples are the test part; None: the file is not assigned to a part
    - is_here: False if another rank reads it (`data.local`), so that `path` must not be opened
    - is_public: whether it is `data.test_file`, which has no owner and comes last
    """

    path: Path
    owner: str = ""
    is_test: bool | None = None
    is_here: bool = True
    is_public: bool = False


class UserFiles(NamedTuple):
    """The files of a data set, in the order of their names, and the names of files left out."""

    files: tuple[UserFile, ...]
    left: tuple[str, ...] = ()

    @property
    def owners(self) -> tuple[str, ...]:
        """The names of all owners, in the order of the files; empty if a file has no owner."""
        names = tuple(dict.fromkeys(one.owner for one in self.files if not one.is_public))
        return () if "" in names else names

    @property
    def owner_numbers(self) -> list[int]:
        """For each file, the index of its owner in `owners`; -1 if it has none."""
        numbers = {name: at for at, name in enumerate(self.owners)}
        return [numbers.get(one.owner, -1) for one in self.files]

    def name(self, at: int) -> str:
        """The name of a file for messages; with its folder if the name alone is not unique."""
        path = self.files[at].path
        is_unique = sum(one.path.name == path.name for one in self.files) == 1
        return path.name if is_unique else f"{path.parent.name}/{path.name}"


def part_of(word: str) -> str:
    """'train', 'test' or 'val' for a word that names a part of a data set, else ''."""
    names = {"train": TRAINING, "test": TESTING, "val": VALIDATION}
    return next((part for part, words in names.items() if word.casefold() in words), "")


def user_files(settings: Any, endings: Sequence[str]) -> UserFiles:
    """The file that `data.file` names, or the files in `data.folder` and its direct subfolders.

    - endings: accepted file endings, in order of preference; only files with the first ending that
      occurs in the folder are used; '' matches any ending

    Raises UsageError.
    """
    if not settings.folder:
        return UserFiles((UserFile(existing_file(settings)),))
    if settings.file:
        raise settings.refusal("folder", "set either data.file or data.folder, not both")
    folder = path_of(settings.folder)
    if not folder.is_dir():
        raise settings.refusal("folder", "expected an existing folder")
    return assigned(settings, folder, names_in(folder), endings)


def names_in(folder: Path) -> list[Path]:
    """The files in a folder and its direct subfolders, relative to it, without hidden ones."""
    paths = (*folder.glob("*"), *folder.glob("*/*"))
    names = (path.relative_to(folder) for path in paths if path.is_file())
    return [name for name in names if not any(part.startswith(".") for part in name.parts)]


def assigned(
    settings: Any, folder: Path, there: Iterable[Path], endings: Sequence[str]
) -> UserFiles:
    """Like `user_files`, for a folder with the files `there`. Only their names are looked at."""
    found = {name: folder / name for name in sorted(there)}
    names = sorted(found, key=lambda name: in_order(name.as_posix()))
    ending = next((one for one in endings if any(_bare(name, one) for name in names)), None)
    if ending is None:
        kinds = " or ".join(filter(None, endings))
        raise settings.refusal(
            "folder", f"expected a folder with files{f' ending in {kinds}' * bool(kinds)}"
        )
    used = [name for name in names if _bare(name, ending)]
    left = [str(name) for name in names if name not in used]
    return in_parts([(_bare(name, ending), found[name]) for name in used], folder, left)


def in_parts(named: Sequence[tuple[str, Path]], folder: Path, left: Sequence[str]) -> UserFiles:
    """Files with the part and the owner that their names state.

    - named: for each file its name without ending, and its path
    - left: names of files that are left out
    """
    parts, left = [_part_and_rest(name) for name, _ in named], [*left]
    there = {part for part, _ in parts}
    if "train" not in there or len(there - {""}) < 2:
        files = [UserFile(path, name) for name, path in named]
        return UserFiles(tuple(files), tuple(left))
    files, test = [], "test" if "test" in there else "val"
    for (_, path), (part, rest) in zip(named, parts, strict=True):
        if part in ("train", test):
            files.append(UserFile(path, rest, part == test))
        else:
            left.append(str(path.relative_to(folder)))
    return UserFiles(tuple(files), tuple(left))


def in_order(name: str) -> list[tuple[int, int, str]]:
    """A key that sorts names with numbers as people do: node-2 comes before node-10."""
    return [
        (0, int(one), "") if one.isdecimal() else (1, 0, one) for one in re.split(r"(\d+)", name)
    ]


def _bare(name: Path, ending: str) -> str:
    """The name without this ending and without '.gz'; '' if it has a different ending."""
    text = re.sub(r"\.gz$", "", name.as_posix(), flags=re.IGNORECASE)
    return text[: len(text) - len(ending)] if text.lower().endswith(ending) else ""


def _part_and_rest(name: str) -> tuple[str, str]:
    """The part that a word in a name refers to, and the name without this word."""
    words = re.split(r"([\W_]+)", name)
    for at, word in enumerate(words):
        if part := part_of(word):
            first = max(0, at - 1)
            del words[first : first + 2]  # with the punctuation beside it
            return part, "".join(words)
    return "", name


class UserData(Data):
    """Base class of data sets that are read from `data.file` or `data.folder`.

    - endings: endings of the files in a folder, see `user_files`
    - of_all_ranks: with `data.local`, the files that the ranks have found
    """

    endings: ClassVar[Sequence[str]] = ()
    of_all_ranks: UserFiles | None = None

    def found(self) -> UserFiles:
        """The file, or all files of the folder. Raises UsageError."""
        return self.of_all_ranks or user_files(self.settings, self.endings)

    def files_to_read(self) -> UserFiles:
        """`found`, followed by `data.test_file` if it is set. Raises UsageError."""
        found = self.found()
        if not getattr(self.settings, "test_file", ""):
            return found
        public = existing_file(self.settings, "test_file")
        files = [
            one for one in found.files if not one.is_here or one.path.resolve() != public.resolve()
        ]
        if not files:
            raise self.settings.refusal("test_file", "expected another file than the training file")
        if tested := [one.path.name for one in files if one.is_test]:
            allowed = f"the folder already has a test part, {tested[0]}; leave this option empty"
            raise self.settings.refusal("test_file", allowed)
        trained = (one._replace(is_test=False) for one in files)
        return found._replace(files=(*trained, UserFile(public, is_test=True, is_public=True)))

    def sites(self, found: UserFiles) -> Sites | None:
        """`Dataset.sites` for these files; None unless they have owners. Raises UsageError."""
        if not found.owners:
            return None
        pairs = zip(found.files, found.owner_numbers, strict=True)
        order = [owner for one, owner in pairs if not one.is_test]
        if self.peers.is_local and len({*order}) < len(order):
            twice = found.owners[max(order, key=order.count)]
            raise self.refused(f"expected one training file of each owner; {twice} has several")
        return Sites(self.peers, tuple(order))

    def files(self) -> tuple[Path, ...]:
        return tuple(one.path for one in self.files_to_read().files if one.is_here)

    def refused(self, allowed: str) -> UsageError:
        """The error for files that cannot be used."""
        return self.settings.refusal("folder" if self.settings.folder else "file", allowed)

    def require(self, holds: object, allowed: str) -> None:
        """Raise `refused(allowed)` unless the condition holds."""
        if not holds:
            raise self.refused(allowed)


# Options that several of these data sets share.


def file_option() -> Any:
    """The option `data.file`: one file with all samples."""
    return option(
        "",
        "File to read for the data sets 'csv', 'table', 'npz', 'leaf', 'tokens' and 'text'. If it is set, `dataset` can be "
        "omitted, except for 'text'.",
        path=True,
    )


def folder_option() -> Any:
    """The option `data.folder`: a folder with all files."""
    return option(
        "",
        "Folder with a table, npz or text file for each owner of samples; with training and test "
        "files, such as those of LEAF; with images; or with a saved Hugging Face data set. "
        "For 'mnist' and 'fashion-mnist': folder with their four idx or idx.gz files, or "
        "torchvision's root folder; empty: the folders used by Debian's packages.",
        path=True,
    )


def test_file_option() -> Any:
    """The option `data.test_file`."""
    return option(
        "",
        "Tables, 'npz', 'text': file with the test samples, in the format of the data. All other "
        "samples are then used for training. With `local`, each rank needs a copy of it.",
        path=True,
    )


def owner_option() -> Any:
    """The option `data.owner`."""
    return option(
        "",
        "Column (tables, by name or number from 1) or array ('npz', by name) with the owner of each sample. "
        "It is not used as a feature. data.partition = 'natural' assigns samples to nodes by owner.",
    )


def drop_option() -> Any:
    """The option `data.drop`."""
    return option(
        (), "Columns (tables, by name or number from 1) or arrays ('npz', by name) to ignore."
    )
