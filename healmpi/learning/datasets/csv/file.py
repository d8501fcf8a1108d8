"""Reads a data set from a text file with one line per sample.

dialect.py detects separators and number formats, columns.py decides which column
contains the labels, and cells.py reads the cells. All other columns are features: numbers,
booleans, or texts, which become one feature for each different text (one-hot). A unit is removed if
all cells of a column have it.

Columns that only number or name the samples or repeat the labels are left out, and so are samples
with empty cells. If something is ambiguous, the file is rejected and the error names the option
that resolves the ambiguity. A column that clearly assigns samples to the training or test part
determines the split. Any other column that seems to give a sample's part, fold or client
(roles.py) counts as ambiguous, unless `data.owner` names it.
"""

from __future__ import annotations

import re
import unicodedata
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import ClassVar

import numpy as np

from healmpi.learning import uncorrected_data
from healmpi.learning.data import (
    MOST_CLASSES,
    PREDICTS,
    Dataset,
    imprecision,
    numbered,
    origins,
    split,
)
from healmpi.learning.datasets.csv import dialect, lost_lines, roles
from healmpi.learning.datasets.csv.cells import CellReader, Texts
from healmpi.learning.datasets.csv.columns import (
    FEWEST_COUNTED,
    FEWEST_OF_A_CLASS,
    MANY_CLASSES,
    ColumnFinder,
    Columns,
    CsvSettings,
)
from healmpi.learning.datasets.csv.dialect import Table
from healmpi.learning.datasets.csv.folder import JoinedTables
from healmpi.learning.datasets.user_files import UserData, UserFiles, in_order
from healmpi.learning.targets import FLAGS, NUMBERS
from healmpi.settings import Section, UsageError, plural

_HEAD_BYTES = 2**20  # read to estimate the number of lines

_RARE = 10
"""A spelling counts as a mistake if it is this many times rarer than the correct one."""

_ANSWERS = frozenset({"ny", "jn", "ft", "fm", "mw"})
"""Pairs of letters that stand for words: no and yes, false and true, female and male."""


_MOST_DIFFERENT = 0.75
"""Ratio of different texts to samples from which a column would only tell the samples apart."""

_ALL_DIFFERENT = "with a different text in nearly every sample"
_TOKENIZE = "to learn from sentences, save their tokens in an npz file (see docs/models.md)"

_JOINTS = "|;, "
"""Possible separators between labels in a cell. The first of them that occurs is used."""

_SHOWN_FEATURES, _SHOWN_TEXTS, _LONGEST_NAME = 12, 5, 40
"""Limits for the description of the data: features listed, texts per feature, length of a name."""


class Csv(UserData):
    """Custom data in a csv file, plain or gzipped, with one line per sample."""

    Settings: ClassVar[type[Section]] = CsvSettings

    name: ClassVar[str] = "csv"
    suffixes: ClassVar[tuple[str, ...]] = ("",)
    endings = (".csv", ".tsv", ".txt", ".data", "")
    settings: CsvSettings

    def load(self, seed: int) -> Dataset:
        """Load the features as float32."""
        found = self.found()
        joined = JoinedTables([one.path for one in found.files])
        decimal, is_one = self.settings.decimal, not self.settings.folder
        try:
            with (
                dialect.opened(found.files[0].path, decimal)
                if is_one
                else joined.opened(decimal) as table
            ):
                return _Samples(self, table).dataset(seed, found, joined.rows)
        except dialect.DoubtfulNumbers as error:
            raise self.settings.refusal(
                "decimal", f"the decimal mark is ambiguous: {error}; use '.' or ','"
            ) from error
        except dialect.TableError as error:
            raise self.refused(f"expected {error}") from error

    def samples(self) -> int:
        """Estimate the number of lines from the first ones.

        Returns 0 if the file cannot be read. `load` then reports the reason.
        """
        try:
            paths = self.files()
            with paths[0].open("rb") as raw, dialect.unpacked(raw) as stream:
                lines = stream.read(_HEAD_BYTES).count(b"\n")
                read = raw.tell()
            return lines * sum(path.stat().st_size for path in paths) // max(1, read)
        except (UsageError, OSError, EOFError, zlib.error):
            return 0


class _Samples:
    """Converts the samples of a table to a data set.

    - columns: what the columns contain
    - values: float64 [samples, features and labels]; NaN: empty cell
    - texts: for each text column, the texts that its indices in `values` stand for
    """

    def __init__(self, data: Csv, table: Table):
        self.settings, self.wanted, self.unscaled = data.settings, data.wanted, data.unscaled
        self.table, self.columns = table, ColumnFinder(data.settings, table, data.wanted).find()
        reader = CellReader(data.settings, table, self.columns, data.wanted)
        self.values, self.texts, self._units, self._marks = reader.read()
        there = plural(len(self.values), "sample")
        self.settings.require(len(self.values) > 1, f"the file has {there}; at least 2 are needed")

    def dataset(self, seed: int, found: UserFiles, rows: Sequence[int]) -> Dataset:
        """Create the data set.

        - rows: number of lines of each file
        """
        header = lost_lines.further_header(self.columns, self.values, self.texts, rows)
        if header and not uncorrected_data.tolerates(header):
            way = self.settings.extended("keep", [self.columns.label])
            raise self.settings.unusable(f"{header}; remove the line, or set {way} to use it")
        if (file := lost_lines.totals(self.columns, self.values, self.texts, rows)) is not None:
            total = (
                f"the last line of {found.files[file].path.name} has the sums of the other lines"
            )
            if not uncorrected_data.tolerates(total):
                raise self.settings.unusable(f"{total}; remove it")
        parts = self._parts()
        owners, names = self._owners()
        if self.settings.folder:
            files = np.repeat(np.arange(len(rows)), rows)
            if names and found.owners:
                allowed = "the folder already has one file per owner; leave this option empty"
                raise self.settings.refusal("owner", allowed)
            if found.owners:
                names = found.owners
                owners = np.array([names.index(one.owner) for one in found.files])[files]
            if found.files[0].is_test is not None:
                parts = np.array([one.is_test for one in found.files], np.int64)[files]
        self._check_roles()

        # Remove columns before samples, so that an empty column does not remove all samples.
        columns, useless = self.columns, self._useless()
        left = [*columns.left, *found.left, *(f"{self._title(at)} {useless[at]}" for at in useless)]
        taken = [at for at in range(len(columns.features)) if at not in useless]
        used = np.full(len(self.values), True)
        for assigned, why in (
            (owners, "without an owner"),
            (parts, "in neither the training nor the test part"),
        ):
            if assigned is not None:
                left += _counted(used & (assigned < 0), why)
                used &= assigned >= 0
        self.values = self.values[used]
        whole = self._whole(taken)
        unlabelled = np.isnan(self.values[:, len(columns.features) :]).any(axis=1)
        left += _counted(unlabelled, "without a label")
        left += _counted(~whole & ~unlabelled, "with empty cells")
        notes = self._notes(useless, whole, None if owners is None else owners[used], names)
        self.values, used[used] = self.values[whole], whole
        owners, parts = (None if one is None else one[used] for one in (owners, parts))
        said, there = f"left out: {', '.join(left)}", plural(len(self.values), "sample")
        way = f"; {_TOKENIZE}" if _ALL_DIFFERENT in useless.values() else ""
        self.settings.require(taken, f"no feature column remains; {said}{way}")
        self.settings.require(len(self.values) > 1, f"{there} left; at least 2 are needed; {said}")

        hot = []
        if self.wanted in (NUMBERS, FLAGS):
            y, labels = self._targets()
        elif hot := self._one_hot(taken):
            last = self.values[:, -1] == self.texts[columns.label].names.index("1")
            y = np.column_stack([self.values[:, hot], last]).argmax(axis=1)
            labels = tuple(columns.names[-len(hot) - 1 :])
            taken = taken[: -len(hot)]
        else:
            y, labels = self._classes()
            same = self._repeated(taken, y)
            left += [f"{self._title(at)} with a copy of the labels" for at in same]
            taken = [at for at in taken if at not in same]
        source = self._description(taken, len(hot))
        source += [f"left out: {', '.join(left)}"] if left else []
        x, origin = self._features(taken)
        del self.values  # free memory before the data are copied again
        has_both = parts is None or len(np.unique(parts)) > 1
        self.settings.require(has_both, "the training part or the test part has no samples")
        classes = 0 if y.dtype == np.float32 else len(labels) or len(hot) + 1
        share, is_test = self.settings.test_fraction, None if parts is None else parts > 0
        said = "; ".join(source)
        how = share, seed, labels, said, owners, names, is_test
        data = split(Csv.name, x, y, classes, *how, letters=self._letters(taken))
        if columns.guess and not hot:
            notes.insert(0, f"the labels are {columns.title(columns.label)}: {columns.guess}")
        features, is_exact = self._feature_names(taken), columns.label in columns.kept
        data = replace(data, features=features, origin=origin, has_exact_labels=is_exact)
        return data.noting(*notes)

    def _notes(
        self,
        useless: Mapping[int, str],
        whole: np.ndarray,
        owners: np.ndarray | None,
        names: Sequence[str],
    ) -> list[str]:
        """Notes on doubtful texts, and on columns, classes and owners that are left out.

        - useless, whole: what `_useless` and `_whole` return
        - owners, names: the owner of each sample, and the owners' names
        """
        columns = self.columns
        notes = [
            f"{self._title(at)} {why} is left out; set "
            f"{self.settings.extended('keep', [columns.features[at]])} to make each text a feature"
            for at, why in useless.items()
            if why == _ALL_DIFFERENT
        ]
        doubts = (
            lost_lines.misspelled(columns.title(place), self.texts[place])
            for at, place in enumerate(columns.features)
            if place in self.texts and place not in columns.kept and at not in useless
        )
        notes += [*filter(None, doubts)][:_SHOWN_TEXTS]
        if self.wanted not in (NUMBERS, FLAGS):
            labels = self.texts[columns.label].names
            notes.append(lost_lines.lost("class", labels, self.values[:, -1], whole))
        return notes if owners is None else [*notes, lost_lines.lost("owner", names, owners, whole)]

    def _title(self, at: int) -> str:
        """The name of a feature for messages, by its index in `values`."""
        return self.columns.title(self.columns.features[at])

    def _owners(self) -> tuple[np.ndarray | None, tuple[str, ...]]:
        """The owner of each sample, int64 [samples] with -1 for unknown, and the owners' names."""
        columns, place = self.columns, self.columns.owner
        if place is None:
            return None, ()
        codes, names = self.values[:, columns.features.index(place)], self.texts[place].names
        if place not in columns.kept and not all(map(str.isdecimal, names)):
            self._check_spelling(place, codes[~np.isnan(codes)])
        # pandas writes whole numbers as 3.0 if a cell is empty.
        names = [re.sub(r"^(\d+)[.,]0+$", r"\1", name) for name in names]
        owners = sorted({*names}, key=in_order)
        places = np.array([*map(owners.index, names), -1])
        return places[np.where(np.isnan(codes), -1, codes).astype(np.int64)], tuple(owners)

    def _parts(self) -> np.ndarray | None:
        """The part of each sample: 1 for test, 0 for training, -1 for neither.

        The column that assigns the parts is stored as `columns.part`. Returns None if there is no
        such column.
        """
        for at, place in enumerate(self.columns.features):
            name, column = self.columns.name(place), self.values[:, at]
            if place in self.columns.kept or place == self.columns.owner:
                continue
            if place in self.texts:
                known = dict(enumerate(self.texts[place].names))
            elif roles.may_have_role(name):
                known = {int(one): one for one in _samples_by_value(column, None)}
            else:
                continue
            if parts := roles.parts(name, known.values()):
                test = "test" if "test" in parts.values() else "val"
                found = np.full(len(column), -1)
                for code, value in known.items():
                    if parts[value] in ("train", test):
                        found[column == code] = parts[value] == test
                self.columns = self.columns._replace(part=place)
                return found
        return None

    def _check_roles(self) -> None:
        """Raise UsageError if columns assign samples to a part or client.

        The features are checked, and so is the label column unless `has_known_label` is set.
        """
        columns, found = self.columns, dict[int, str]()
        known = columns.labels if columns.has_known_label else []
        for at, place in enumerate([*columns.features, *columns.labels]):
            name, column = columns.name(place), self.values[:, at]
            if place in (*columns.kept, *known, columns.owner, columns.part):
                continue
            if place not in columns.labels and _is_own_id(column, name):
                continue
            texts = self.texts.get(place)
            counts = dict.fromkeys(texts.names, 1) if texts else {}
            if roles.may_have_role(name):
                counts = _samples_by_value(column, texts)
            if what := roles.role(name, counts):
                found[place] = what
        if not found:
            return
        listed = ", ".join(f"{columns.title(place)} names {what}" for place, what in found.items())
        them = "them" if len(found) > 1 else "it"
        ways = [f"{self.settings.extended('drop', found)} to leave {them} out"]
        if features := [place for place in found if place != columns.label]:
            use = "to use them as features" if len(features) > 1 else "to use it as a feature"
            ways.append(f"{self.settings.extended('keep', features)} {use}")
        parts = roles.PART, roles.FOLD
        clients = [place for place, what in found.items() if what not in parts]
        if columns.owner is None and len(clients) == 1:
            way = f"data.owner = {clients[0] + 1} with data.partition = 'natural'"
            ways.append(f"{way} to give each owner a node")
        if columns.label in found:
            number = columns.label + 1
            ways.append(f"data.label = {number} to use column {number} as labels")
        raise self.settings.unusable(f"{listed}; set {', or '.join(ways)}")

    def _useless(self) -> dict[int, str]:
        """Features without information, by their index in `values`, and the reason."""
        columns, numbers, others = self.columns, dict[int, str](), dict[int, str]()
        for at, place in enumerate(columns.features):
            column, is_kept = self.values[:, at], place in columns.kept
            if place == columns.owner:
                others[at] = "with the sample owners"
            elif place == columns.part:
                others[at] = "with the train/test split (which is applied)"
            elif place in self.texts:
                if len(self.texts[place].names) < 2:
                    others[at] = "with a constant value"
                elif not is_kept and _is_own_id(column, columns.name(place)):
                    others[at] = "with sample names"
                elif (
                    not is_kept
                    and _are_all_different(column, self.texts[place])
                    and not uncorrected_data.tolerates(
                        f"{self._title(at)} {_ALL_DIFFERENT} is used"
                    )
                ):
                    others[at] = _ALL_DIFFERENT
            elif np.isnan(column).all():
                numbers[at] = "with only empty cells"
            elif not is_kept and _counts(column, place, columns):
                numbers[at] = "with sample ids"
            elif not is_kept and _may_be_id(column, place, columns):
                raise self.settings.unusable(
                    f"{columns.title(place)} could be a sample id or a feature; "
                    f"set {self.settings.extended('drop', [place])} to leave it out, "
                    f"or {self.settings.extended('keep', [place])} to use it as a feature"
                )
        return numbers | others

    def _whole(self, taken: Sequence[int]) -> np.ndarray:
        """For each sample, whether all its cells are filled: bool [samples].

        Raises UsageError if fewer than half of the samples are left.
        """
        labels = range(len(self.columns.features), self.values.shape[1])
        empty = np.isnan(self.values[:, [*taken, *labels]])
        whole, holes = ~empty.any(axis=1), empty.sum(axis=0)[: len(taken)]
        if 2 * whole.sum() < len(whole) and holes.any():
            place = self.columns.features[taken[holes.argmax()]]
            raise self.settings.unusable(
                f"only {whole.sum()} of {len(whole)} samples have no empty cell; "
                f"{self.columns.title(place)} has the most empty cells; "
                f"set {self.settings.extended('drop', [place])} to leave it out"
            )
        return whole

    def _targets(self) -> tuple[np.ndarray, tuple[str, ...]]:
        """The numbers or flags of each sample, float32 [samples, targets], and their names."""
        columns = self.columns
        if columns.label in self.texts:
            return self._joined()
        numbers = self.values[:, len(columns.features) :]
        y, reason = numbers.astype(np.float32), imprecision(numbers)
        self.settings.require(not reason, reason)
        for at, place in enumerate(columns.labels):
            wrong = y[~np.isin(y[:, at], (0, 1)), at]
            if self.wanted == FLAGS and len(wrong):
                raise self.settings.unusable(
                    f"{columns.title(place)} contains {wrong[0]:g}; with task.name = "
                    "'multi-label', each column of data.label must contain only 0 and 1"
                )
        return y, tuple(columns.names[place] for place in columns.labels if columns.names)

    def _joined(self) -> tuple[np.ndarray, tuple[str, ...]]:
        """Convert a column with lists of labels, such as `rain|wind`, to flags and their names."""
        title, texts = self.columns.title(self.columns.label), self.texts[self.columns.label]
        codes = self.values[:, -1].astype(np.int64)
        found = (mark for mark in _JOINTS if any(mark in name for name in texts.names))
        if not (separator := next(found, "")):
            raise self.settings.refusal(
                "label",
                "task.name = 'multi-label' needs a list of columns with 0 and 1, or one column that lists "
                f"all labels of a sample, as in 'rain|wind'; {title} contains "
                f"{texts.names[0]!r}",
            )
        # pandas writes a list as ['rain', 'wind'].
        parts = [
            {part.strip(" []'\"") for part in name.split(separator)} - {""} for name in texts.names
        ]
        names = sorted({part for code in np.unique(codes) for part in parts[code]})
        folded = dict[str, str]()
        for name in names:
            other = folded.setdefault(name.casefold(), name)
            both = f"{title}: the labels {other!r} and {name!r} differ only in their spelling"
            self.settings.require(other == name, f"{both}; spell them the same way")
        allowed = f"{title} has more than {MOST_CLASSES} different labels"
        self.settings.require(len(names) <= MOST_CLASSES, allowed)
        flags = np.array([[name in part for name in names] for part in parts], np.float32)[codes]
        if separator == " ":
            first = dict[bytes, str]()
            for name, column in zip(names, flags.T, strict=True):
                other = first.setdefault(column.tobytes(), name)
                self.settings.require(
                    other == name,
                    f"{title} seems to separate labels with spaces, but {other!r} and {name!r} "
                    "always occur together and may be one label; write | between labels",
                )
        return flags, tuple(names)

    def _one_hot(self, taken: Sequence[int]) -> list[int]:
        """The features that, together with the last column, form a one-hot encoding of the labels.

        They are given by their index in `values`. In each line exactly one of these columns is 1,
        and the others are 0.
        """
        columns, texts = self.columns, self.texts[self.columns.label]
        others = {*range(columns.width)} - {columns.owner, columns.part}
        if columns.has_known_label or columns.label != max(others) or {*texts.names} != {"0", "1"}:
            return []
        ones, found = self.values[:, -1] == texts.names.index("1"), list[int]()
        for at in reversed(taken):
            column = self.values[:, at]
            if (
                columns.features[at] != columns.label - 1 - len(found)
                or not np.isin(column, (0, 1)).all()
                or (ones & (column == 1)).any()
            ):
                break
            ones |= column == 1
            found.insert(0, at)
            if ones.all():
                is_whole = len(found) < len(taken) and self.values[:, found].any(axis=0).all()
                return found if is_whole else []
        return []

    def _repeated(self, taken: Sequence[int], y: np.ndarray) -> list[int]:
        """Features, by their index in `values`, whose values correspond exactly to the classes."""
        if len(y) < 5 * FEWEST_COUNTED:
            return []
        first, found = np.unique(y, return_index=True)[1], []
        for at in taken:
            column, of_class = self.values[:, at], self.values[first, at]
            if (
                self.columns.features[at] not in self.columns.kept
                and len(np.unique(of_class)) == len(first)
                and (column == of_class[y]).all()
            ):
                found.append(at)
        return found if len(found) < len(taken) else []

    def _classes(self) -> tuple[np.ndarray, tuple[str, ...]]:
        """The class of each sample, int64 [samples], and the names of the classes."""
        columns, texts = self.columns, self.texts[self.columns.label]
        names, title, codes = texts.names, columns.title(columns.label), self.values[:, -1]
        numeric = [
            dialect.is_number(name, self.table.decimal) and name.casefold() not in ("true", "false")
            for name in names
        ]
        if any(numeric) and not all(numeric):
            other = numeric.index(not numeric[0])
            raise self.settings.unusable(
                f"line {texts.lines[other]}, {title}: the label {names[other]!r} is "
                f"{'a number' if numeric[other] else 'text'}, but the first label, {names[0]!r}, is "
                "not; correct it, or empty the cell to leave out the sample"
            )
        if not all(numeric) and columns.label not in columns.kept:
            self._check_spelling(columns.label, codes)
        are_few = not MANY_CLASSES < len(names) > len(codes) / FEWEST_OF_A_CLASS
        self.settings.require(
            are_few or columns.has_known_label or not all(numeric),
            f"{title} is used as the label column, but has {len(names)} "
            f"different numbers in {len(codes)} samples; {PREDICTS}, set data.label to "
            f"another column, or set data.label = {columns.label + 1} to confirm this one",
        )
        known = np.array([*map(self.table.number, names)] if all(numeric) else names)
        try:
            return numbered(known[codes.astype(np.int64)])
        except ValueError as error:
            raise self.settings.refusal(
                "file",
                f"{error} (the labels come from {title}; set data.label to use another column)",
            ) from error

    def _check_spelling(self, place: int, codes: np.ndarray) -> None:
        """Raise UsageError if two labels or owners in a column are probably the same word.

        This is assumed if they differ only in case or spaces. If they also differ in punctuation,
        one of them must be rare.
        """
        names, lines = self.texts[place].names, self.texts[place].lines
        sizes = np.bincount(codes.astype(np.int64), minlength=len(names))
        known, folded = dict[str, int](), dict[str, int]()
        # Single letters such as a and A can be distinct classes, unless they are answers such as y,
        # Y and n.
        letters = (
            all(len(name) == 1 for name in names)
            and "".join(sorted({*map(str.casefold, names)})) not in _ANSWERS
        )
        for code in np.argsort(-sizes, kind="stable").tolist():
            if not sizes[code]:
                continue
            usual = known.setdefault(_bare(names[code]), code)
            same = folded.setdefault("".join(names[code].casefold().split()), code)
            if same != code and not letters:
                usual = same
            elif usual == code or _RARE * sizes[code] >= sizes[usual]:
                continue
            is_owner = place == self.columns.owner
            what, different = ("owners", "owners") if is_owner else ("labels", "classes")
            raise self.settings.unusable(
                f"line {lines[code]}, {self.columns.title(place)}: the {what} {names[code]!r} and "
                f"{names[usual]!r} differ only in their spelling; spell them the same way, or set "
                f"{self.settings.extended('keep', [place])} to treat them as different {different}"
            )

    def _feature_names(self, taken: Sequence[int]) -> tuple[str, ...]:
        """The names of the features that `_features` returns; empty without a header."""
        found: list[str] = []
        for at in taken if self.columns.names else ():
            place = self.columns.features[at]
            name, texts = self.columns.names[place], self.texts.get(place)
            found += [f"{name}={text}" for text in sorted(texts.names)] if texts else [name]
        return tuple(found)

    def _features(self, taken: Sequence[int]) -> tuple[np.ndarray, np.ndarray]:
        """The features, float32 [samples, features], and `Dataset.origin`.

        A column of texts becomes a feature for each text.
        """
        texts = [self.texts.get(self.columns.features[at]) for at in taken]
        widths = [len(one.names) if one else 1 for one in texts]
        x = np.empty((len(self.values), sum(widths)), np.float32)
        origin, end = np.zeros(sum(widths)), 0
        for at, one, width in zip(taken, texts, widths, strict=True):
            column, start, end = self.values[:, at], end, end + width
            if one:
                x[:, start:end] = column[:, None] == np.argsort(one.names, kind="stable")
            else:
                origin[start] = 0.0 if self.unscaled else origins(column[:, None])[0]
                x[:, start] = column - origin[start]
        return x, origin

    def _letters(self, taken: Sequence[int]) -> np.ndarray | None:
        """`Dataset.letters`. A letter or word in each column can be a window of a text."""
        places = [self.columns.features[at] for at in taken]
        if not {*places} <= self.texts.keys():
            return None
        texts = [text for place in places for text in sorted(self.texts[place].names)]
        return np.unique(texts, return_inverse=True)[1].astype(np.float32)

    def _description(self, taken: Sequence[int], hot: int) -> list[str]:
        """Phrases that describe what the columns contain and how numbers were read.

        Only the first few features are listed. A text column is listed with its first few texts.

        - hot: number of one-hot columns before the last one
        """
        columns, texts = self.columns, self.texts
        label, last = ", ".join(map(columns.title, columns.labels)), columns.label + 1
        found = [f"label: {f'columns {last - hot} to {last}, one-hot' if hot else label}"]
        if columns.guess and not hot:
            found.append(columns.guess)
        shown = []
        for at in taken[: _SHOWN_FEATURES if columns.names else 0]:
            place = columns.features[at]
            name = columns.names[place][:_LONGEST_NAME] or f"column {place + 1}"
            if place in texts:
                there = sorted(texts[place].names)
                some = ", ".join(text[:_LONGEST_NAME] for text in there[:_SHOWN_TEXTS])
                more = f" and {len(there) - _SHOWN_TEXTS} more" if there[_SHOWN_TEXTS:] else ""
                name += f" (one-hot: {some}{more})"
            shown.append(name)
        rest = len(taken) - len(shown)
        spread = [self._title(at) for at in taken if columns.features[at] in texts]
        if columns.names:
            more = f" and {rest} more column{'s' if rest > 1 else ''}" if rest else ""
            found.append(f"features: {', '.join(shown)}{more}")
        elif spread:
            found.append(f"one-hot encoded: {', '.join(spread)}")
        if self._units:
            listed = [f"{columns.title(place)} in {unit}" for place, unit in self._units.items()]
            found.append(f"numbers with a unit: {', '.join(listed)}")
        if self._marks:
            cells = ", ".join(f"{count} with {mark!r}" for mark, count in self._marks.items())
            found.append(f"read as empty cells: {cells}")
        return found


def _counted(left: np.ndarray, why: str) -> list[str]:
    """A phrase that counts the samples marked in `left`, bool [samples]; [] if there are none."""
    return [f"{plural(int(left.sum()), 'sample')} {why}"] if left.any() else []


def _samples_by_value(column: np.ndarray, texts: Texts | None) -> dict[str, int]:
    """Number of samples for each text or whole number; empty if there are other numbers."""
    there = column[~np.isnan(column)]
    if (there != np.floor(there)).any():
        return {}
    found, sizes = np.unique(there, return_counts=True)
    names = [texts.names[int(one)] if texts else str(int(one)) for one in found.tolist()]
    return dict(zip(names, sizes.tolist(), strict=True))


def _bare(name: str) -> str:
    """A text without case, punctuation and spaces."""
    return re.sub(r"[\W_]", "", unicodedata.normalize("NFKC", name).casefold()) or name


def _is_own_id(column: np.ndarray, name: str) -> bool:
    """Whether a column is named like an id and has a different whole number for each sample.

    The numbers can also be indices of texts.
    """
    there = column[~np.isnan(column)]
    return roles.like_id(name) and len(there) > 1 and _share_of_different(there) == 1


def _are_all_different(column: np.ndarray, texts: Texts) -> bool:
    """Whether the texts of a column are names or sentences, not categories."""
    filled = np.count_nonzero(~np.isnan(column))
    return len(texts.names) >= max(FEWEST_COUNTED, _MOST_DIFFERENT * filled)


def _share_of_different(column: np.ndarray) -> float:
    """Ratio of distinct values to samples; 0 unless all values are whole numbers."""
    return len(np.unique(column)) / len(column) if (column == np.floor(column)).all() else 0.0


def _counts(column: np.ndarray, place: int, columns: Columns) -> bool:
    """Whether a column numbers the samples.

    Such a column counts up from 0 or 1, line by line. The order does not matter if the column is
    named like an id, or if it is the first column of a table without a header.
    """
    if _is_own_id(column, columns.name(place)):
        return True
    if len(column) < FEWEST_COUNTED or np.isnan(column).any():
        return False
    if column[0] in (0, 1) and (np.diff(column) == 1).all():
        return True
    if columns.names and roles.is_id(columns.names[place]):
        return _share_of_different(column) > 0.9
    if columns.names or place or column.min() not in (0, 1):
        return False
    return np.array_equal(np.sort(column), np.arange(len(column)) + column.min())


def _may_be_id(column: np.ndarray, place: int, columns: Columns) -> bool:
    """Whether an unnamed first column has large whole numbers that are nearly all different."""
    if columns.names or place or len(column) < 5 * FEWEST_COUNTED or np.isnan(column).any():
        return False
    return column.min() >= 1000 and _share_of_different(column) > 0.9
