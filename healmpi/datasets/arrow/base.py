"""The base class of data sets whose tables have types, wherever they come from."""

from __future__ import annotations

import contextlib
import copy
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, ClassVar

from healmpi.datasets.arrow import arrays, flat, flower, labels
from healmpi.datasets.arrow.piece import Piece, without_index, without_records
from healmpi.datasets.data import Dataset
from healmpi.datasets.images.decoding import image_size_option
from healmpi.datasets.npz_file import Npz
from healmpi.datasets.tables.columns import CsvSettings
from healmpi.datasets.tables.file import TableData
from healmpi.datasets.tables.table import Table
from healmpi.datasets.user_files import UserFile, UserFiles, in_parts, part_of
from healmpi.settings import Section, UsageError, option
from healmpi.text_tables.dialect import TableError

Named = Sequence[tuple[str, Path]]
"""Files, each with the name of its owner or part. The shards of a table have the same name."""

_LINE = re.compile(r"(?:(?<=\bthe )|(?<=first )|(?<=last )|(?<=other ))line(?=s?\b)|\bline(?= \d)")


def _as_in_npz(name: str) -> Any:
    """An option of 'npz', for columns that are read like its arrays."""
    (found,) = (one for one in fields(Npz.Settings) if one.name == name)
    return field(default=found.default, metadata=found.metadata)


@dataclass(frozen=True, slots=True)
class ArrowSettings(CsvSettings):
    """Options of all tables with types."""

    unused: ClassVar[tuple[str, ...]] = ("separator",)
    train_split: str = option(
        "",
        "'table', 'huggingface': the split with the training samples. Empty: the one called train.",
    )
    test_split: str = option(
        "",
        "The split with the test samples. Empty: the one called test, or validation if that is "
        "absent or has no labels; none if `train_split` is set.",
    )
    image_size: tuple[int, ...] = image_size_option()
    channels: str = _as_in_npz("channels")
    pad_token: int = _as_in_npz("pad_token")
    partitioner: str = option(
        "",
        "'table', 'huggingface': a partitioner of Flower Datasets, such as Iid, Dirichlet or "
        "NaturalId. Each of its partitions of the training split is a node.",
    )
    partitioner_options: dict[str, Any] = option(
        {}, "The arguments of `partitioner`, such as num_partitions, partition_by and alpha."
    )
    partitioner_shuffle: int = option(
        42,
        "Seed with which the samples are shuffled before `partitioner` gets them, as by Flower's "
        "FederatedDataset. -1: they keep their order.",
        low=-1,
    )


class ArrowData(TableData):
    """Tables of Arrow. A source implements `named` and `piece`.

    - owner_column: a column that is no feature, since the partitions were made by it
    """

    Settings: ClassVar[type[Section]] = ArrowSettings
    images: ClassVar[bool] = True

    settings: ArrowSettings
    owner_column: str = ""
    _hidden: tuple[Path, ...] = ()

    def named(self) -> tuple[Named, Sequence[str]]:
        """The files with tables, and the names of others. Raises TableError and UsageError."""
        raise NotImplementedError

    def piece(self, path: Path) -> Piece:
        """The table of one file. Raises TableError and UsageError."""
        raise NotImplementedError

    def origin(self) -> str:
        """Where the tables come from, for messages."""
        return self.settings.file or self.settings.folder

    def found(self) -> UserFiles:
        if self.of_all_ranks:
            return self.of_all_ranks
        try:
            named, left = self.named()
        except TableError as error:
            raise self.refused(f"expected {error}") from error
        return _assigned([one for one in self._selected(named) if one[1] not in self._hidden], left)

    def files(self) -> tuple[Path, ...]:
        """With the validation files, since these are used if the test files have no labels."""
        used = super().files()
        others = () if self.of_all_ranks else self._selected(self.named()[0])
        spare = (path for name, path in others if "val" in map(part_of, re.split(r"[\W_]+", name)))
        return tuple(dict.fromkeys((*used, *spare)))

    def samples(self) -> int:
        """The number of rows, estimated from the first file; 0 if `load` will refuse it."""
        try:
            paths = self.files()
            return len(self.piece(paths[0]).table) * len(paths) if paths else 0
        except (UsageError, TableError):
            return 0

    def load(self, seed: int) -> Dataset:
        """Load features as float32, images as uint8 and tokens as int64."""
        with self._refusing():
            found, pieces, notes = self._parts()
            if (partitioner := self._partitioner()) is not None:
                found, pieces = self._partitioned(found, pieces, partitioner)
            column = self.owner_column or flower.owner_column(partitioner)
            data = self._converted(found, pieces, column, seed).noting(*notes)
        if partitioner is not None and len(data.owner_names) < len({*found.owners}):
            lost = next(one for one in found.owners if one not in data.owner_names)
            raise self.refused(f"expected usable samples in each partition; {lost} has none")
        return data

    @contextlib.contextmanager
    def _refusing(self) -> Iterator[None]:
        """Context manager: raise only UsageError, which speaks of rows."""
        try:
            with self.peers.together():
                try:
                    yield
                except TableError as error:
                    raise self.refused(f"expected {error}") from error
        except UsageError as error:
            if "JSON" not in (last := str(error.args[-1])):
                error.args = (*error.args[:-1], _LINE.sub("row", last))
            raise

    def _parts(self) -> tuple[UserFiles, dict[Path, Piece], list[str]]:
        """The files that are used, the tables of those that are here, and notes.

        Test files without labels are left out.
        """
        source, notes, pieces = copy.copy(self), list[str](), dict[Path, Piece]()
        while True:
            found = source.files_to_read()
            for one in found.files:
                if one.is_here and one.path not in pieces:
                    pieces[one.path] = self._tidied(one.path, len(found.files) > 1)
            tests = [one.path for one in found.files if one.is_test and not one.is_public]
            if self.of_all_ranks or not tests:
                return found, pieces, notes
            first = next(pieces[one.path] for one in found.files if not one.is_test)
            label = labels.declared(first, self.settings, self.wanted)
            if not (label and all(labels.are_hidden(pieces[one], first, label) for one in tests)):
                return found, pieces, notes
            source._hidden = (*source._hidden, *tests)
            names = sorted({name for name, path in self.named()[0] if path in tests})
            notes.append(f"{' and '.join(names)} is left out, since it has no labels")

    def _tidied(self, path: Path, is_one_of_several: bool) -> Piece:
        try:
            return without_records(without_index(self.piece(path)), self.settings.drop)
        except TableError as error:
            raise TableError(f"{error}{f' (in {path.name})' * is_one_of_several}") from error

    def _selected(self, named: Named) -> Named:
        """The files of the splits that options name, as training and test files."""
        settings, there = self.settings, [*dict.fromkeys(name for name, _ in named)]
        if not (settings.train_split or settings.test_split):
            return named
        parts = {settings.train_split or "train": "train"}
        for part, name in (("train", *parts), ("test", settings.test_split)):
            if name and (name not in there or parts.setdefault(name, part) != part):
                listed = ", ".join(filter(None, there)) or "there are none"
                raise settings.refusal(f"{part}_split", f"expected a split of its own: {listed}")
        return [(parts[name], path) for name, path in named if name in parts]

    def _partitioner(self) -> Any:
        """The partitioner of Flower that the options name, or None."""
        settings = self.settings
        if settings.partitioner:
            return flower.partitioner_named(settings.partitioner, settings.partitioner_options)
        if settings.partitioner_options:
            raise settings.refusal("partitioner_options", "expected none without data.partitioner")
        return None

    def _partitioned(
        self, found: UserFiles, pieces: Mapping[Path, Piece], partitioner: Any
    ) -> tuple[UserFiles, dict[Path, Piece]]:
        """The partitions of all training files, as files of owners, and the test files."""
        if self.of_all_ranks:
            raise self.settings.refusal("partitioner", "expected '' with data.local = true")
        if self.settings.owner != "":
            raise self.settings.refusal("owner", "expected '', since the partitions are the owners")
        tests = [one._replace(owner="") for one in found.files if one.is_test]
        train = [pieces[one.path] for one in found.files if not one.is_test]
        parts = flower.divided(partitioner, train, self.settings.partitioner_shuffle)
        is_test = False if tests else None
        files = [UserFile(Path(f"partition {at}"), str(at), is_test) for at in range(len(parts))]
        own = {one.path: part for one, part in zip(files, parts, strict=True)}
        return found._replace(files=(*files, *tests)), {**pieces, **own}

    def _converted(
        self, found: UserFiles, pieces: Mapping[Path, Piece], owner_column: str, seed: int
    ) -> Dataset:
        pieces = {one.path: pieces[one.path] for one in found.files if one.is_here}
        settings = self.settings
        if owner_column and owner_column not in (*settings.drop, *settings.keep, settings.label):
            settings = replace(settings, drop=(*settings.drop, owner_column))
        left = self.peers.union("description", (one for it in pieces.values() for one in it.left))
        found = _with_public_test(found._replace(left=(*found.left, *left)))
        known: dict[int, tuple[str, list[str], str, dict[str, list[str]]]] = {}
        for at, one in enumerate(found.files):
            if one.is_here and not known:
                known[at] = self._known(pieces[one.path], settings)
        label, classes, column, spread = next(iter(self.peers.merged("columns", known).values()))
        reader = _Reader(self, settings, found)
        if not column:
            data = reader.read(pieces, label, spread, seed)
        elif self.of_all_ranks:
            allowed = f"expected false, since the column {column} has images, tokens or arrays"
            raise UsageError("data.local", True, f"{allowed}; save them as npz files")
        else:
            data = arrays.ArrayReader(reader, found, pieces).dataset(self.name, column, label, seed)
        if any(
            piece.classes(label) != classes for piece in pieces.values() if piece.classes(label)
        ):
            raise TableError(f"the same classes in the same order in {label} of all files")
        return labels.with_names(data, classes)

    def _known(
        self, piece: Piece, settings: ArrowSettings
    ) -> tuple[str, list[str], str, dict[str, list[str]]]:
        """The label column, its classes, the column with whole samples, and `flat.spread_of`."""
        label = labels.declared(piece, settings, self.wanted)
        column = arrays.sample_column(piece, settings, label)
        spread = {} if column else flat.spread_of(piece, self.wanted)
        return label, piece.classes(label), column, spread


class _Reader(TableData):
    """Reads the tables of a data set, whose task and other attributes it takes over."""

    def __init__(self, data: ArrowData, settings: ArrowSettings, found: UserFiles):
        vars(self).update(vars(data), name=data.name)
        # The settings say whether there are several files, and name them in messages.
        is_one = len(found.files) == 1 and not found.owners
        file, folder = (data.origin(), "") if is_one else ("", data.origin())
        self.settings = replace(settings, file=file, folder=folder)
        self._data, self._found = data, found

    def read(
        self, pieces: Mapping[Path, Piece], label: str, spread: Mapping[str, list[str]], seed: int
    ) -> Dataset:
        """The data set. label, spread: what `labels.declared` and `flat.spread_of` return."""
        self._pieces, settings = pieces, self.settings

        def expanded(columns: Sequence[Any]) -> tuple[Any, ...]:
            return tuple(name for one in columns for name in spread.get(one, [one]))

        given = settings.label if settings.label not in ("", ()) else label
        if not {*(several := given if isinstance(given, tuple) else (given,))}.isdisjoint(spread):
            given = expanded(several)
        self.settings = replace(settings, label=given, keep=expanded(settings.keep))
        return self.load(seed)

    def found(self) -> UserFiles:
        return self._found

    def files_to_read(self) -> UserFiles:
        return self._found

    def table(self, path: Path, decimal: str) -> Table:
        return flat.Flat(self._pieces[path], self.settings, self.wanted).table(decimal)

    def refused(self, allowed: str) -> UsageError:
        return self._data.refused(allowed)


def _with_public_test(found: UserFiles) -> UserFiles:
    """If only the training files have owners, the test files are those of all owners."""
    train, tests = ([one for one in found.files if bool(one.is_test) == it] for it in (False, True))
    if not all(one.owner for one in train) or any(one.owner for one in tests):
        return found
    return found._replace(files=(*train, *(one._replace(is_public=True) for one in tests)))


def _assigned(named: Named, left: Sequence[str]) -> UserFiles:
    """The owner and part of each file, by the names of their tables."""
    names = {name for name, _ in named}
    if len(names) > 1:
        return in_parts(named, Path(os.path.commonpath([path.parent for _, path in named])), left)
    owner = "" if part_of(name := names.pop()) or len(named) > 1 else name
    return UserFiles(tuple(UserFile(path, owner) for _, path in named), tuple(left))
