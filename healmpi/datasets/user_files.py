"""Finds the files of a user's data set: one file, or a folder with one file per owner.

A folder can also have a training part and a test part: train.csv and test.csv, the folders train
and test, or both parts for each owner, such as hospital-1-train.csv.
"""

import os
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar, NamedTuple

import numpy as np

from healmpi.datasets.data import Data, existing_file
from healmpi.datasets.ranks import ALONE, Peers
from healmpi.datasets.reading import Reading
from healmpi.datasets.summaries import first_of
from healmpi.plugins.finding import path_of
from healmpi.settings import UsageError, option

TRAINING = frozenset({"train", "training", "trn"})
TESTING = frozenset({"test", "testing", "tst", "holdout"})
VALIDATION = frozenset({"val", "valid", "validation", "dev", "eval", "evaluation"})
"""Words that name the parts, in lower case. Without a test part, the validation part is used."""

_WITHOUT_SAMPLES = re.compile(
    r"^(read_?me|licen[sc]e|notes?|code_?book|meta(data)?|dataset_infos?|thumbs)(\.|$)|^[~_]"
    r"|\.(md|rst|pdf|docx?|html|png|jpe?g|svg|py|ipynb|r|sh|toml|ya?ml|ini|log|names)$",
    re.IGNORECASE,
)
"""Names of files that lie beside data, and are no owner's."""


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
    """The files of a data set, in the order of their names.

    - left: the names of files that are left out
    - notes: sentences about those that may be an owner's
    """

    files: tuple[UserFile, ...]
    left: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()

    @property
    def owners(self) -> tuple[str, ...]:
        """The names of all owners, in the order of the files; empty if a file has no owner."""
        names = tuple(dict.fromkeys(file.owner for file in self.files if not file.is_public))
        return () if "" in names else names

    @property
    def owner_numbers(self) -> list[int]:
        """For each file, the index of its owner in `owners`; -1 if it has none."""
        numbers = {name: number for number, name in enumerate(self.owners)}
        return [numbers.get(file.owner, -1) for file in self.files]

    @property
    def here(self) -> dict[int, UserFile]:
        """The files that this rank reads, by their indices."""
        return {index: file for index, file in enumerate(self.files) if file.is_here}

    @property
    def is_single(self) -> bool:
        """Whether all samples are in one file, whose name says nothing."""
        return len(self.files) == 1 and not self.owners

    def name(self, index: int) -> str:
        """The name of a file for messages; with its folder if the name alone is not unique."""
        path = self.files[index].path
        is_unique = sum(file.path.name == path.name for file in self.files) == 1
        return path.name if is_unique else f"{path.parent.name}/{path.name}"

    def noting(self, reasons: Mapping[str, str]) -> UserFiles:
        """With notes on files that are left out. reasons: by their names."""
        notes = list(self.notes)
        for reason in dict.fromkeys(reasons.values()):
            names = [name for name in reasons if reasons[name] == reason]
            verb = "is" if len(names) == 1 else "are"
            notes.append(f"{first_of(names)} {verb} left out, since {reason}")
        return self._replace(notes=tuple(notes))

    def file_order(self, reading: Reading) -> tuple[int, ...]:
        """The owner of each training file, as in `Sites.order`. Raises UsageError."""
        numbers = zip(self.files, self.owner_numbers, strict=True)
        order = tuple(owner for file, owner in numbers if not file.is_test)
        if reading.peers.is_local and len(set(order)) < len(order):
            twice = self.owners[max(order, key=order.count)]
            raise reading.refused(f"expected one training file of each owner; {twice} has several")
        return order

    def with_test_file(self, settings: Any) -> UserFiles:
        """These files, followed by `data.test_file` if it is set. Raises UsageError."""
        if not getattr(settings, "test_file", ""):
            return self
        public = existing_file(settings, "test_file")
        others = [
            file
            for file in self.files
            if not file.is_here or file.path.resolve() != public.resolve()
        ]
        if not others:
            raise settings.refusal("test_file", "expected another file than the training file")
        if tests := [file.path.name for file in others if file.is_test]:
            allowed = f"the folder already has a test part, {tests[0]}; leave this option empty"
            raise settings.refusal("test_file", allowed)
        training = (file._replace(is_test=False) for file in others)
        return self._replace(files=(*training, UserFile(public, is_test=True, is_public=True)))


class Listing(NamedTuple):
    """The files of a source, before they are assigned to owners and parts.

    - named: each file that is used, with the name of its owner or part; shards share a name
    - left: the names of the others
    """

    named: Sequence[tuple[str, Path]]
    left: Sequence[str] = ()

    def chosen(self, settings: Any) -> Listing:
        """The files of the splits that options name, as training and test files; else all."""
        if not (settings.train_split or settings.test_split):
            return self
        splits = list(dict.fromkeys(name for name, _ in self.named))
        known = ", ".join(filter(None, splits)) or "there are none"
        allowed = f"expected a split of its own: {known}"
        parts = {settings.train_split or "train": "train"}
        if parts.keys().isdisjoint(splits):
            raise settings.refusal("train_split", allowed)
        if settings.test_split:
            if settings.test_split not in splits or settings.test_split in parts:
                raise settings.refusal("test_split", allowed)
            parts[settings.test_split] = "test"
        named = [(parts[name], path) for name, path in self.named if name in parts]
        return self._replace(named=named)

    def assigned(self) -> UserFiles:
        """The owner and part of each file, by the names of their tables."""
        name, *others = {name for name, _ in self.named}
        if others:
            folder = Path(os.path.commonpath([path.parent for _, path in self.named]))
            return in_parts(self.named, folder, self.left)
        owner = "" if part_of(name) or len(self.named) > 1 else name
        return noted([UserFile(path, owner) for _, path in self.named], self.left)


def part_of(word: str) -> str:
    """'train', 'test' or 'val' for a word that names a part of a data set, else ''."""
    names = {"train": TRAINING, "test": TESTING, "val": VALIDATION}
    return next((part for part, words in names.items() if word.casefold() in words), "")


def folder_of(settings: Any) -> Path:
    """The folder that `data.folder` names. Raises UsageError."""
    if settings.file:
        raise settings.refusal("folder", "set either data.file or data.folder, not both")
    folder = path_of(settings.folder)
    if not folder.is_dir():
        raise settings.refusal("folder", "expected an existing folder")
    return folder


def names_in(folder: Path) -> list[Path]:
    """The files in a folder and its direct subfolders, relative to it, without hidden ones."""
    paths = (*folder.glob("*"), *folder.glob("*/*"))
    names = (path.relative_to(folder) for path in paths if path.is_file())
    return [name for name in names if not any(part.startswith(".") for part in name.parts)]


def stems_of(
    names: Iterable[Path], endings: Sequence[str], further: Sequence[str] = ()
) -> dict[Path, str]:
    """The files with the first of `endings` that occurs, each without it; '' matches any.

    - further: the endings of formats that other owners may use
    """
    names = sorted(names, key=lambda name: (in_order(name.as_posix()), name))
    first = next((end for end in endings if any(bare(name, end) for name in names)), None)
    if first is None:
        return {}
    stems = {name: bare(name, first) for name in names}
    for ending in further:
        known = {*stems.values()}  # a copy in another format is no further owner
        for name in names:
            if bare(name, ending) not in known and not stems[name] and may_have_samples(name.name):
                stems[name] = bare(name, ending)
    return {name: stem for name, stem in stems.items() if stem}


def in_parts(named: Sequence[tuple[str, Path]], folder: Path, left: Sequence[str]) -> UserFiles:
    """The files of a Listing, with the part and the owner that their names state."""
    parts = {_part_and_rest(name)[0] for name, _ in named}
    if "train" not in parts or len(parts - {""}) < 2:
        return noted([UserFile(path, name) for name, path in named], left)
    test = "test" if "test" in parts else "val"
    files = []
    unassigned = []
    for name, path in named:
        part, owner = _part_and_rest(name)
        if part in ("train", test):
            files.append(UserFile(path, owner, part == test))
        else:
            unassigned.append(str(path.relative_to(folder)))
    return noted(files, [*left, *unassigned])


def noted(files: Sequence[UserFile], left: Sequence[str]) -> UserFiles:
    """Files, with a note on those that are left out and may be a further owner's."""
    found = UserFiles(tuple(files), tuple(left))
    known = {_part_and_rest(owner)[1] for owner in found.owners}
    stems = {name: re.sub(r"(?i)\.\w+(\.(gz|bz2|xz|zip))?$", "", name) for name in left}
    further = [
        name
        for name, stem in stems.items()
        if known and _part_and_rest(stem)[1] not in ("", *known) and may_have_samples(name)
    ]
    why = f"only files like {files[0].path.name} are read" if further else ""
    return found.noting(dict.fromkeys(further, why))


def may_have_samples(name: str) -> bool:
    """False for a README, a picture, a script and the like."""
    return not _WITHOUT_SAMPLES.search(Path(name).name)


def too_deep(folder: Path, names: Iterable[Path]) -> dict[str, str]:
    """Reasons for subfolders with further folders, and without a file among `names`."""
    outer = {path.parent.name for path in folder.glob("[!._]*/[!._]*") if path.is_dir()}
    unseen = sorted(outer - {name.parts[0] for name in names})
    return {f"{name}/": "files that lie so deep are not read" for name in unseen}


def in_order(name: str) -> list[tuple[int, int, str]]:
    """A key that sorts names with numbers as people do: node-2 comes before node-10."""
    return [
        (0, int(piece), "") if piece.isdecimal() else (1, 0, piece)
        for piece in re.split(r"(\d+)", name)
    ]


def numbered(cells: Sequence[str]) -> tuple[list[str], np.ndarray]:
    """The different texts, sorted as people do, and the index of each cell among them."""
    names = sorted(set(cells), key=lambda name: (in_order(name), name))
    numbers = {name: number for number, name in enumerate(names)}
    return names, np.array([numbers[cell] for cell in cells], np.int64)


def bare(name: Path, ending: str) -> str:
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

    - endings, further_endings: those of the files in a folder, see `stems_of`
    - of_all_ranks: with `data.local`, the files that the ranks have found
    """

    endings: ClassVar[Sequence[str]] = ()
    further_endings: ClassVar[Sequence[str]] = ()
    of_all_ranks: UserFiles | None = None

    @classmethod
    def among(cls, settings: Any, folder: Path, names: Collection[Path], peers: Peers) -> UserFiles:
        """Its files among those of a folder. With `data.local` all ranks call this together.

        Raises UsageError.
        """
        stems = stems_of(names, cls.endings, cls.further_endings)
        if not stems:
            kinds = " or ".join(filter(None, cls.endings))
            files = f"files ending in {kinds}" if kinds else "files"
            raise settings.refusal("folder", f"expected a folder with {files}")
        left = sorted((str(name) for name in names if name not in stems), key=in_order)
        return in_parts([(stem, folder / name) for name, stem in stems.items()], folder, left)

    def found(self) -> UserFiles:
        """The file, or the files in the folder and its direct subfolders. Raises UsageError."""
        if self.of_all_ranks:
            return self.of_all_ranks
        if not self.settings.folder:
            return UserFiles((UserFile(existing_file(self.settings)),))
        folder = folder_of(self.settings)
        names = names_in(folder)
        files = self.among(self.settings, folder, names, ALONE)
        return files.noting(too_deep(folder, names)) if files.owners else files

    def files_to_read(self) -> UserFiles:
        """`found`, followed by `data.test_file` if it is set. Raises UsageError."""
        return self.found().with_test_file(self.settings)

    def files(self) -> tuple[Path, ...]:
        return tuple(file.path for file in self.files_to_read().here.values())

    def reading(self) -> Reading:
        """What its reader must know."""
        return Reading.of(self, self.name or type(self).__name__, self.settings, self.refused)

    def refused(self, allowed: str) -> UsageError:
        """The error for files that cannot be used."""
        return self.settings.refusal("folder" if self.settings.folder else "file", allowed)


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
        "For 'mnist' and 'fashion-mnist': folder with their four idx or idx.gz files, "
        "directly, in a subfolder with the data set's name, or as torchvision has them; empty: the "
        "folders used by Debian's packages.",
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
