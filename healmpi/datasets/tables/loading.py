"""Takes any source of tables to a Dataset: roles, columns, rows, and then numbers.

Reading takes about 12 bytes for each cell. A file of Parquet, JSON or a workbook is also in memory
as a whole meanwhile.
"""

import contextlib
import functools
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace

import numpy as np

from healmpi.datasets.arrays import loading as arrays
from healmpi.datasets.assembly import Meaning, Part, assemble
from healmpi.datasets.data import EXTRAS, Dataset
from healmpi.datasets.formats.options import TableSettings
from healmpi.datasets.reading import Reading
from healmpi.datasets.scaling import imprecision
from healmpi.datasets.sentences.encoding import dataset_of_texts
from healmpi.datasets.sentences.options import refuse_unused
from healmpi.datasets.summaries import first_of, left_out
from healmpi.datasets.tables import features, leaks, roles, sources, targets, whole_samples
from healmpi.datasets.tables.names import LABELS, folded
from healmpi.datasets.tables.questions import Question, decided, undecided
from healmpi.datasets.tables.summary import coded
from healmpi.datasets.tables.table import Column, Table
from healmpi.datasets.tables.targets import Targets
from healmpi.datasets.targets import IGNORED, TOKENS
from healmpi.files.text_tables.dialect import TableError
from healmpi.settings import UsageError, plural

_SHOWN_FEATURES = 12
_LONGEST_NAME = 40
_MANY_LOST = 0.05
"""Share of the samples from which those with gaps get a note."""


def load(reading: Reading, source: sources.Source, seed: int) -> Dataset:
    """The data set. One UsageError lists all that the user must decide."""

    def attempt(answered: Reading) -> Dataset:
        # All ranks must get the same question, since they read again with its answer.
        with reading.peers.together(), refusing(answered):
            return _prepared(answered, source)(seed=seed)  # the columns are freed before the split

    return decided(reading, attempt)


@contextlib.contextmanager
def refusing(reading: Reading) -> Iterator[None]:
    """Context manager: a TableError becomes a UsageError."""
    try:
        yield
    except TableError as error:
        raise reading.refused(f"expected {error}") from error


def _prepared(reading: Reading, source: sources.Source) -> Callable[..., Dataset]:
    """A function that makes the data set, given the seed."""
    files, pieces, owner_column = sources.read(reading, source)
    settings = reading.settings
    whole = whole_samples.name_in(next(iter(pieces.values())), settings)
    if whole and reading.peers.is_local:
        allowed = f"expected false, since the column {whole} has images, tokens or arrays"
        raise UsageError("data.local", True, f"{allowed}; save them as npz files")
    names = [set(piece.table.column_names) for piece in pieces.values()]
    unused = {owner_column, *(set.union(*names) - set.intersection(*names) if whole else ())}
    unused -= {"", whole, *settings.named_columns(), settings.owner, settings.split}
    missing = (*settings.missing, IGNORED) if whole == whole_samples.TOKEN_IDS else settings.missing
    settings = replace(settings, drop=(*settings.drop, *sorted(unused)), missing=missing)
    table = Table(replace(reading, settings=settings), files, pieces, bool(whole))
    del pieces
    if whole:
        return _of_whole_samples(table, whole)
    found = roles.roles_of(table)
    return _of_texts(table, found) if found.texts else _of_features(table, found)


class _Rows:
    """The rows that are used, with their owners, parts and targets."""

    def __init__(self, table: Table, found: roles.Roles, has_targets: bool):
        self._table = table
        self._labels = found.labels
        self.is_used = np.ones(len(table.file_of_rows), bool)
        self._names, self._owners = roles.owners(table, next(iter(found.owner), None))
        self._parts = roles.parts(table, next(iter(found.split), None))
        table.left += [f"{column} with the sample owners" for column in found.owner]
        table.left += [
            f"{column} with the train/test split (which is applied)" for column in found.split
        ]
        if self._owners is not None:
            is_public = np.array([file.is_public for file in table.files.files])[table.file_of_rows]
            self.leave_out((self._owners < 0) & ~is_public, "without an owner")
        if self._parts is not None:
            self.leave_out(self._parts < 0, "in neither the training nor the test part")
        self.targets = Targets(np.zeros((len(self.is_used), 1)), ())
        if has_targets:
            self.targets = targets.targets_of(table, found.labels)
            self.leave_out(~self.targets.are_known, "without a label")

    def leave_out(self, is_left: np.ndarray, reason: str) -> None:
        if count := self._table.count(is_left & self.is_used):
            self._table.left.append(f"{plural(count, 'sample')} {reason}")
            self.is_used &= ~is_left

    def drop_gaps(self, gaps: Mapping[Column, np.ndarray]) -> None:
        """Leave out the rows with gaps, unless they are most of all, of a class or of an owner.

        - gaps: the rows that are empty, for each column that has some on any rank
        """
        table = self._table
        has_gap = np.any([np.zeros_like(self.is_used), *gaps.values()], axis=0)
        groups = {"samples": (np.zeros(len(has_gap), int), [""])}
        if self.targets.y.ndim == 1:
            groups["samples of the class"] = self.targets.y, [*map(repr, self.targets.names)]
        if self._owners is not None:
            groups["samples of the owner"] = self._owners, [*map(repr, self._names)]
        for what, (codes, names) in groups.items():
            before = table.sizes(np.where(self.is_used, codes, -1), len(names))
            lost = table.sizes(np.where(self.is_used & has_gap, codes, -1), len(names))
            for code in np.flatnonzero(2 * lost > before)[:1]:
                in_group = self.is_used & (codes == code)
                worst = max(gaps, key=lambda column: table.count(gaps[column] & in_group))
                problem = f"empty cells would remove {lost[code]} of the {before[code]} {what} {names[code]}"
                ways = "add it to data.drop, or set data.gaps = 'fill'"
                raise undecided(
                    Question(
                        f"{problem.strip()}; {worst} has most of them",
                        ways,
                        {"gaps": "fill"},
                        "gaps filled",
                    )
                )
        lost, count = table.count(has_gap & self.is_used), table.count(self.is_used)
        if lost > max(1, _MANY_LOST * count):
            table.notes.append(
                f"empty cells remove {lost} of {count} samples; set data.gaps = 'fill' to keep them"
            )
        self.leave_out(has_gap, "with empty cells")

    def finished(self) -> tuple[Part, Meaning]:
        """The used rows without their inputs, and what their numbers mean."""
        table = self._table
        require = table.settings.require
        count = table.count(self.is_used)
        require(
            count > 1,
            f"{plural(count, 'sample')} left; at least 2 are needed; {left_out(table.left)}",
        )
        is_test = None if self._parts is None else self._parts == 1
        if is_test is not None:
            require(
                0 < table.count(is_test & self.is_used) < count,
                "the training part or the test part has no samples",
            )
        if self._owners is not None and table.settings.partitioner:  # node i must get partition i
            sizes = table.sizes(np.where(self.is_used, self._owners, -1), len(self._names))
            require(
                sizes.all(), f"expected usable samples in each partition; {sizes.argmin()} has none"
            )
        y, names = self.targets
        if has_classes := y.ndim == 1:
            y, names = targets.with_used_classes(table, self.targets, self.is_used, self._labels[0])
        elif problem := imprecision(y[self.is_used], table.peers, table.file_of_rows[self.is_used]):
            raise table.settings.unusable(problem)
        is_exact = any(column in table.kept or column.declared.classes for column in self._labels)
        meaning = Meaning(
            classes=len(names) if has_classes else 0,
            labels=names if any(names) else (),
            owners=self._names,
            file_order=table.files.file_order(table.reading) if table.files.owners else None,
            source=[f"label: {', '.join(map(str, self._labels))}" if self._labels else ""],
            notes=table.notes,
            further={"has_exact_labels": has_classes and is_exact},
        )
        y = y.astype(np.int64 if has_classes else np.float32)
        return Part(y, y, self._owners, is_test=is_test).only(self.is_used), meaning


def _of_features(table: Table, found: roles.Roles) -> Callable[..., Dataset]:
    refuse_unused(table.settings, ", since no column of texts is used; data.text names one")
    _note_unused_options(table, ())
    used = features.features_of(table, found.features)
    rows = _Rows(table, found, has_targets=True)
    values = {feature.column: feature.values for feature in used}
    leaking = leaks.copies(table, values, rows.targets.y, rows.is_used)
    table.left += [f"{column} with a copy of the labels" for column in leaking]
    used = [feature for feature in used if feature.column not in leaking]
    table.settings.require(used, f"no feature column remains; {left_out(table.left)}")
    has_gaps = table.peers.any("checks", [np.isnan(feature.values()).any() for feature in used])
    gaps = {used[at].column: np.isnan(used[at].values()) for at in np.flatnonzero(has_gaps)}
    filled = 0
    if table.settings.gaps == "fill":
        filled = sum(table.count(is_gap & rows.is_used) for is_gap in gaps.values())
    else:
        rows.drop_gaps(gaps)
    part, meaning = rows.finished()
    described = [*_described(table, used)]
    encoded = features.encoded(table, used, slice(None) if rows.is_used.all() else rows.is_used)
    further = {"features": encoded.names, "origin": encoded.origin, "letters": encoded.letters}
    source = [
        *meaning.source,
        *described,
        f"{plural(filled, 'gap')} filled" if filled else "",
    ]
    meaning = replace(
        meaning,
        source=[*source, left_out(table.left)],
        categories=encoded.categories,
        fills=filled > 0,
        further={**meaning.further, **further},
    )
    return functools.partial(assemble, table.reading, [part._replace(x=encoded.x)], meaning)


def _of_texts(table: Table, found: roles.Roles) -> Callable[..., Dataset]:
    _note_unused_options(table, ("context", "tokenizer"))
    if found.features:
        table.left += map(str, found.features)
        table.notes.append(
            f"only the texts are learnt from; {left_out([*map(str, found.features)], _SHOWN_FEATURES)}"
        )
    rows = _Rows(table, found, has_targets=bool(found.labels))
    texts = [
        np.array(
            [text for part in column.parts.values() for text in coded(part.written).tolist()],
            object,
        )
        for column in found.texts
    ]
    rows.leave_out(
        np.array([not all(map(str.strip, row)) for row in zip(*texts, strict=True)], bool),
        "without a text",
    )
    part, meaning = rows.finished()
    source = [*meaning.source, f"text: {' and '.join(map(str, found.texts))}", left_out(table.left)]
    part = part._replace(x=[column[rows.is_used].tolist() for column in texts])
    return functools.partial(dataset_of_texts, table.reading, part, replace(meaning, source=source))


def _of_whole_samples(table: Table, name: str) -> Callable[..., Dataset]:
    settings = table.settings
    (column,) = table.find("file", [name])
    extras = [
        other for other in table.columns if other.name in EXTRAS and name == whole_samples.TOKEN_IDS
    ]
    found = roles.roles_of(table, [column, *extras])
    if table.reading.wanted == TOKENS and not found.labels:
        found = found._replace(
            labels=[
                other
                for other in found.features
                if folded(other.name) in LABELS and other.declared.nested
            ][:1]
        )
    unused = [other for other in found.features if other not in found.labels]
    for option in ("keep", "categories", "dates"):
        for other in set(table.find(option)).intersection(unused):
            raise settings.refusal(
                option, f"{other} cannot be a feature beside the samples in {name}"
            )
    samples, changes = whole_samples.samples_of(table, column)
    are_images = whole_samples.has_images(table.pieces[0].table[name].type)
    applying = {
        "image_size": are_images,
        "channels": samples.x.ndim == 4 and not are_images,
        "pad_token": name == whole_samples.TOKEN_IDS,
    }
    _note_unused_options(table, [option for option, applies in applying.items() if applies])
    has_cells = bool(found.labels) and not found.labels[0].declared.nested
    rows = _Rows(table, found, has_targets=has_cells)
    if found.labels and not has_cells:
        samples = samples._replace(y=whole_samples.arrays_to_predict(table, found.labels[0]))
    gaps = {}
    for owner, array in (
        (column, samples.x),
        *((label, samples.y) for label in found.labels if not has_cells),
    ):
        if (
            array.dtype.kind == "f"
            and not are_images
            and (table.missing[None] or owner in table.missing or owner is not column)
        ):
            gaps[owner] = np.isnan(array).reshape(len(array), -1).any(axis=1)
    if settings.gaps == "fill" and column in gaps and gaps[column].any():
        raise settings.refusal(
            "gaps", f"expected 'drop', since gaps within the arrays in {name} cannot be filled"
        )
    rows.drop_gaps(gaps)
    part, meaning = rows.finished()
    samples = samples.only(rows.is_used)
    y = part.y if has_cells else samples.y if found.labels else samples.x
    titles = ", ".join(label.name for label in found.labels) or name
    is_test = part.is_test
    part = samples._replace(y=y, owners=part.owners, y_name=titles)
    parts = [part] if is_test is None else [part.only(~is_test), part.only(is_test)]
    further = dict(meaning.further)
    if any(file.is_public for file in table.files.files) and not found.owner:
        further["test_owners"] = None
    with_extras = f", with {', '.join(part.extras)}" if part.extras else ""
    source = [f"samples: {name}{with_extras}", f"labels: {titles}", changes]
    meaning = replace(meaning, source=source, file_order=None, further=further)
    reading = replace(
        table.reading,
        settings=settings if applying["pad_token"] else replace(settings, pad_token=-1),
    )
    left = [*table.left, *map(str, unused)]
    channels = "first" if are_images else settings.channels
    return functools.partial(arrays.load, reading, parts, meaning, channels=channels, left=left)


def _note_unused_options(table: Table, applying: Sequence[str]) -> None:
    defaults = TableSettings()
    for option in ("image_size", "channels", "pad_token", "context", "tokenizer"):
        if option not in applying and getattr(table.settings, option) != getattr(defaults, option):
            table.notes.append(f"data.{option} has no effect on these samples")


def _described(table: Table, used: Sequence[features.Feature]) -> Iterator[str]:
    """Phrases on the first few features, and on how cells were read."""

    def title(feature: features.Feature) -> str:
        name = feature.column.name[:_LONGEST_NAME] or str(feature.column)
        texts = first_of([text[:_LONGEST_NAME] for text in feature.texts])
        unit = "time" if feature.is_time else "".join(feature.column.summary.units)
        return f"{name} (one-hot: {texts})" if texts else f"{name} ({unit})" if unit else name

    titles = [
        title(feature) for feature in used if table.has_names or feature.texts or feature.is_time
    ]
    yield f"features: {first_of(titles, _SHOWN_FEATURES)}" if titles else ""
    own = {
        index: sum(
            (column.parts[index].marks for column in table.columns if column.parts[index].marks),
            Counter[str](),
        )
        for index in table.pieces
    }
    marks = sum(table.peers.merged("columns", own).values(), Counter[str]())
    cells = ", ".join(f"{count} with {mark!r}" for mark, count in sorted(marks.items()))
    yield cells and f"read as empty cells: {cells}"
