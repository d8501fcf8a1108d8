"""Takes any source of tables to a Dataset: roles, columns, rows, and then numbers.

Reading takes about 12 bytes for each cell. A file of Parquet, JSON or a workbook is also in memory
as a whole meanwhile.
"""

import contextlib
import functools
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

import numpy as np

from healmpi.datasets.arrays import loading as arrays
from healmpi.datasets.assembly import assemble
from healmpi.datasets.data import EXTRAS, Dataset
from healmpi.datasets.formats.options import TableSettings
from healmpi.datasets.reading import Reading
from healmpi.datasets.sentences.encoding import dataset_of_texts
from healmpi.datasets.sentences.options import refuse_unused
from healmpi.datasets.summaries import first_of, left_out
from healmpi.datasets.tables import features, leaks, roles, sources, whole_samples
from healmpi.datasets.tables.columns import Column
from healmpi.datasets.tables.names import LABELS, folded
from healmpi.datasets.tables.questions import decided
from healmpi.datasets.tables.rows import Rows
from healmpi.datasets.tables.summary import coded
from healmpi.datasets.tables.table import Table
from healmpi.datasets.targets import IGNORED, TOKENS
from healmpi.files.text_tables.dialect import TableError
from healmpi.settings import UsageError, plural

_SHOWN_FEATURES = 12
_LONGEST_NAME = 40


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
    unused = {owner_column}
    if whole:  # other columns are no features then, so a file may lack them
        names = [set(piece.table.column_names) for piece in pieces.values()]
        unused |= set.union(*names) - set.intersection(*names)
    unused -= {"", whole, *settings.named_columns(), settings.owner, settings.split}
    settings = replace(settings, drop=(*settings.drop, *sorted(unused)))
    if whole == whole_samples.TOKEN_IDS:
        settings = replace(settings, missing=(*settings.missing, IGNORED))
    table = Table(replace(reading, settings=settings), files, pieces, bool(whole))
    del pieces
    if whole:
        return _of_whole_samples(table, whole)
    found = roles.roles_of(table)
    return _of_texts(table, found) if found.texts else _of_features(table, found)


def _of_features(table: Table, found: roles.Roles) -> Callable[..., Dataset]:
    refuse_unused(table.settings, ", since no column of texts is used; data.text names one")
    _note_unused_options(table, ())
    used = features.features_of(table, found.features)
    rows = Rows(table, found, has_targets=True)
    values = {feature.column: feature.values for feature in used}
    leaking = dict.fromkeys(leaks.copies(table, values, rows.targets.y, rows.is_used))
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
    described = _titles(table, used), _marks(table)
    encoded = features.encoded(table, used, slice(None) if rows.is_used.all() else rows.is_used)
    further = {"features": encoded.names, "origin": encoded.origin, "letters": encoded.letters}
    filling = f"{plural(filled, 'gap')} filled" if filled else ""
    meaning = replace(
        meaning,
        source=[*meaning.source, *described, filling, left_out(table.left)],
        categories=encoded.categories,
        fills=filled > 0,
        further={**meaning.further, **further},
    )
    return functools.partial(assemble, table.reading, [part._replace(x=encoded.x)], meaning)


def _of_texts(table: Table, found: roles.Roles) -> Callable[..., Dataset]:
    _note_unused_options(table, ("context", "tokenizer"))
    if found.features:
        others = list(map(str, found.features))
        table.left += others
        table.notes.append(f"only the texts are learnt from; {left_out(others, _SHOWN_FEATURES)}")
    rows = Rows(table, found, has_targets=bool(found.labels))
    texts = []
    has_text = np.ones_like(rows.is_used)
    for column in found.texts:
        cells = [text for part in column.parts.values() for text in coded(part.written).tolist()]
        has_text &= np.array([bool(text.strip()) for text in cells], bool)
        texts.append(np.array(cells, object))
    rows.leave_out(~has_text, "without a text")
    part, meaning = rows.finished()
    source = [*meaning.source, f"text: {' and '.join(map(str, found.texts))}", left_out(table.left)]
    part = part._replace(x=[column[rows.is_used].tolist() for column in texts])
    return functools.partial(dataset_of_texts, table.reading, part, replace(meaning, source=source))


def _of_whole_samples(table: Table, name: str) -> Callable[..., Dataset]:
    settings = table.settings
    (column,) = table.names.required("file", name)
    are_tokens = name == whole_samples.TOKEN_IDS
    found = _roles_beside(table, column)
    samples, changes = whole_samples.samples_of(table, column)
    are_images = whole_samples.has_images(table.pieces[0].table[name].type)
    has_channels = samples.x.ndim == 4 and not are_images
    options = {"image_size": are_images, "channels": has_channels, "pad_token": are_tokens}
    _note_unused_options(table, [option for option, applies in options.items() if applies])

    has_cells = bool(found.labels) and not found.labels[0].declared.nested
    rows = Rows(table, found, has_targets=has_cells)
    gaps = {}
    if table.missing[column] and not are_images:
        gaps[column] = _rows_with_gaps(samples.x)
        if settings.gaps == "fill" and gaps[column].any():
            allowed = f"expected 'drop', since gaps within the arrays in {name} cannot be filled"
            raise settings.refusal("gaps", allowed)
    if found.labels and not has_cells:
        samples = samples._replace(y=whole_samples.arrays_to_predict(table, found.labels[0]))
        gaps[found.labels[0]] = _rows_with_gaps(samples.y)
    rows.drop_gaps(gaps)
    used, meaning = rows.finished()

    titles = ", ".join(label.name for label in found.labels) or name
    part = samples.only(rows.is_used)._replace(owners=used.owners, y_name=titles)
    if has_cells:
        part = part._replace(y=used.y)
    parts = [part] if used.is_test is None else [part.only(~used.is_test), part.only(used.is_test)]
    further = dict(meaning.further)
    if any(file.is_public for file in table.files.files) and not found.owner:
        further["test_owners"] = None
    with_extras = f", with {', '.join(part.extras)}" if part.extras else ""
    source = [f"samples: {name}{with_extras}", f"labels: {titles}", changes]
    meaning = replace(meaning, source=source, file_order=None, further=further)
    reading = table.reading
    if not are_tokens:
        reading = replace(reading, settings=replace(settings, pad_token=-1))
    left = [*table.left, *map(str, found.features)]
    channels = "first" if are_images else settings.channels
    return functools.partial(arrays.load, reading, parts, meaning, channels=channels, left=left)


def _roles_beside(table: Table, samples: Column) -> roles.Roles:
    """The roles of the columns beside whole samples. Those called features are not used."""
    whole = [samples]
    if samples.name == whole_samples.TOKEN_IDS:
        whole += [column for column in table.columns if column.name in EXTRAS]
    found = roles.roles_of(table, whole)
    if table.reading.wanted == TOKENS and not found.labels:
        nested = [column for column in found.features if column.declared.nested]
        labels = [column for column in nested if folded(column.name) in LABELS][:1]
        unused = [column for column in found.features if column not in labels]
        found = found._replace(labels=labels, features=unused)
    for option in "keep", "categories", "dates":
        for column in table.find(option):
            if column in found.features:
                allowed = f"{column} cannot be a feature beside the samples in {samples.name}"
                raise table.settings.refusal(option, allowed)
    return found


def _rows_with_gaps(array: np.ndarray) -> np.ndarray:
    return np.isnan(array).any(axis=tuple(range(1, array.ndim)))


def _note_unused_options(table: Table, applying: Sequence[str]) -> None:
    defaults = TableSettings()
    for option in ("image_size", "channels", "pad_token", "context", "tokenizer"):
        if option not in applying and getattr(table.settings, option) != getattr(defaults, option):
            table.notes.append(f"data.{option} has no effect on these samples")


def _titles(table: Table, used: Sequence[features.Feature]) -> str:
    """A phrase on the first few features."""
    titles = []
    for feature in used:
        name = feature.column.name[:_LONGEST_NAME] or str(feature.column)
        unit = "".join(feature.column.summary.units)
        if feature.texts:
            texts = first_of([text[:_LONGEST_NAME] for text in feature.texts])
            titles.append(f"{name} (one-hot: {texts})")
        elif feature.is_time:
            titles.append(f"{name} (time)")
        elif table.has_names:
            titles.append(f"{name} ({unit})" if unit else name)
    return f"features: {first_of(titles, _SHOWN_FEATURES)}" if titles else ""


def _marks(table: Table) -> str:
    """A phrase on the cells that `data.missing` has made gaps."""
    own = {index: Counter[str]() for index in table.pieces}
    for column in table.columns:
        for index, part in column.parts.items():
            own[index].update(part.marks)
    marks = sum(table.peers.merged("columns", own).values(), Counter[str]())
    cells = ", ".join(f"{count} with {mark!r}" for mark, count in sorted(marks.items()))
    return f"read as empty cells: {cells}" if cells else ""
