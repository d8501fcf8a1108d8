"""Makes numbers, categories or times of the feature columns, and encodes them as float32.

All functions raise UsageError, and are called on all ranks together.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np

from healmpi.datasets.scaling import origins
from healmpi.datasets.summaries import first_of
from healmpi.datasets.tables import dates, leaks, roles
from healmpi.datasets.tables.columns import Column
from healmpi.datasets.tables.leaks import dropping
from healmpi.datasets.tables.questions import Question, Undecided, asking
from healmpi.datasets.tables.summary import FEW, coded
from healmpi.datasets.tables.table import Table

MOST_TEXTS = 100
"""Largest number of categories in a column, apart from those for rare texts and gaps."""

OTHER = "(other)"
EMPTY = "(empty)"

_MOST_MARKS = 5
"""So many different texts among numbers may all be marks for gaps."""


class Feature(NamedTuple):
    """A column that is used.

    - values: returns each row's number, seconds since 1970, or index into `texts`; NaN for a gap
    - texts: the categories, sorted
    """

    column: Column
    values: Callable[[], np.ndarray]
    texts: Sequence[str] = ()
    is_time: bool = False


def features_of(table: Table, columns: Sequence[Column]) -> list[Feature]:
    """The columns that have information; the others are added to `table.left`."""
    categories = set(table.find("categories"))
    times = set(table.find("dates"))
    features = []
    questions: list[Question] = []
    for column in columns:
        try:
            feature = _feature(table, column, column in categories, column in times)
        except Undecided as error:
            questions += error.questions
            continue
        if isinstance(feature, Feature):
            features.append(feature)
        elif column.name or column.summary.filled:
            table.left.append(f"{column} with {feature}")
    if questions:
        raise Undecided("data", tuple(questions))
    return features


def _feature(table: Table, column: Column, has_categories: bool, has_dates: bool) -> Feature | str:
    """The feature, or why the column is left out."""
    summary = column.summary
    is_kept = column in table.kept
    if column.declared.nested:
        raise dropping(column, f"has {column.declared.nested}", "add it to data.drop")
    if not summary.filled:
        return "only empty cells"
    if has_categories:
        return _categories(table, column, pools=True)
    if has_dates or (summary.mostly(summary.dates) and summary.different > FEW and not is_kept):
        return Feature(column, _times(table, column, has_dates).view, is_time=True)
    if not is_kept:
        if leaks.numbers_samples(column):
            return "sample ids"
        leaks.ask_about_ids(table, column)
    is_mixed = len(summary.units) > 1 or bool(summary.words)
    if summary.has_numbers and not column.declared.is_categorical and not (is_kept and is_mixed):
        check_numbers(table, column, is_label=False)
        if summary.serials == summary.filled and summary.different > FEW and not is_kept:
            advice = "if they are dates that a spreadsheet has counted, name it in data.dates"
            table.notes.append(f"{column} is read as numbers; {advice}")
        return Feature(column, column.numbers)
    if is_kept:
        return _categories(table, column)
    ways = "add it to data.drop to leave it out, or name it in"
    if roles.has_sentences(column) and roles.is_long(column):
        raise dropping(column, "has sentences", f"{ways} data.text to learn only from them")
    if summary.mostly(summary.measured) and summary.most_different > FEW:
        problem = "has numbers with an unknown unit or sign"
        raise dropping(column, problem, f"{ways} data.categories to treat them as categories")
    # Texts that may be names must not be sent, even if only one owner has them.
    if table.peers.is_local and (summary.varied or roles.is_long(column)):
        problem = "has too many different texts"
        raise dropping(column, problem, f"{ways} data.categories to send them to all ranks")
    return _categories(table, column)


def check_numbers(table: Table, column: Column, is_label: bool) -> None:
    """Ask about slips, several units and doubtful decimal marks in a column of numbers."""
    summary = column.summary
    parts = column.parts.items()
    if summary.words:
        own: dict[int, Undecided] = {}
        for index, part in parts:
            if len(part.slips) and not own:  # to find the line, the file is read again
                what = "a number that float32 has"
                own[index] = _about_slips(table, column, index, part.slips, what, is_label)
        table.ask(own)
    if len(summary.units) > 1:
        units = " and ".join(unit or "none" for unit in summary.units)
        ways = "use one unit, or add it to data.drop, or to data.keep to treat them as categories"
        raise dropping(column, f"has numbers in several units: {units}", ways)
    if summary.doubtful:
        table.ask({index: _about_mark(table, column, index) for index, part in parts if part.doubt})


def _about_mark(table: Table, column: Column, index: int) -> Undecided:
    doubt = column.parts[index].doubt
    problem = f"the decimal mark of {column} in {table.files.name(index)} is ambiguous"
    if not table.peers.is_local:
        problem += f": {doubt}"
    mark = "," if table.pieces[index].separator == ";" else "."
    ways = "set data.decimal to '.' or ','"
    return asking(problem, ways, f"{mark!r} as the decimal mark", decimal=mark)


def _about_slips(
    table: Table, column: Column, index: int, slips: np.ndarray, what: str, is_label: bool = False
) -> Undecided:
    """The question about the texts of a file that are not `what`. A few may be marks for gaps."""
    problem = f"{table.where(column, index, slips[0])} is not {what}"
    ways = "correct it, or name it as a gap in data.missing, or leave out the column with data.drop"
    if len(slips) <= _MOST_MARKS and not table.peers.is_local:
        texts = coded(column.parts[index].cells).texts
        marks = tuple(f"{column.key}={texts[code]}" for code in slips)
        listed = first_of([repr(texts[code]) for code in slips])
        return asking(problem, ways, f"{listed} as a gap", missing=marks)
    return asking(problem, ways, "left out", drop=() if is_label else (column.key,))


def _categories(table: Table, column: Column, pools: bool = False) -> Feature | str:
    """pools: whether the user has declared them, so that rare texts share a feature."""
    texts, codes = table.categories(column)
    sizes = table.sizes(codes, len(texts))
    if pools:
        frequent = {*sorted(np.flatnonzero(sizes > 1), key=lambda code: -sizes[code])[:MOST_TEXTS]}
        pooled = [text if code in frequent else OTHER for code, text in enumerate(texts)]
        texts = sorted(set(pooled))
        codes = np.append(np.searchsorted(np.array(texts, object), pooled), -1)[codes]
    elif len(texts) >= max(FEW, 0.75 * sizes.sum()) and column not in table.kept:
        return "a different text in nearly every sample"
    elif len(texts) > MOST_TEXTS:
        problem = f"{column} has more than {MOST_TEXTS} different texts"
        ways = "add it to data.drop to leave it out, or to data.categories to use the frequent ones"
        raise asking(problem, ways, "categories, rare ones pooled", categories=(column.key,))
    if len(texts) < 2 and not (table.settings.gaps == "fill" and table.count(codes < 0)):
        return "a constant value"
    return Feature(column, lambda: np.where(codes < 0, np.nan, codes), texts)


def _times(table: Table, column: Column, has_digits: bool) -> np.ndarray:
    """The seconds of each row. Each file can have its own order of day and month."""
    cells = {index: coded(part.cells) for index, part in column.parts.items()}
    files = {index: dates.Dates(own.texts, has_digits) for index, own in cells.items()}
    sure = table.peers.union("checks", (file.sure_order() for file in files.values()))
    times = []
    questions = {}
    for index, file in files.items():
        orders = file.orders(table.settings.date_order, sure)
        if len(orders) == 1:
            times.append(file.times[orders[0]][cells[index].codes])
            continue
        if orders:
            where = table.where(column, index, file.doubtful(orders)[0])
            problem = f"{where} fits several orders of day, month and year"
            ways = f"set data.date_order to {' or '.join(map(repr, orders))}"
            questions[index] = asking(problem, ways, dates.ORDERS[orders[0]], date_order=orders[0])
        else:
            slips = min(filter(len, file.slips.values()), key=len)
            questions[index] = _about_slips(table, column, index, slips, "a date like the others")
        break
    table.ask(questions)
    return np.concatenate(times)


class Encoded(NamedTuple):
    """Samples, float32 [rows, features], in which gaps in numbers are NaN; the rest as in Dataset."""

    x: np.ndarray
    names: tuple[str, ...]
    origin: np.ndarray
    letters: np.ndarray | None
    categories: dict[str, slice]


def encoded(table: Table, features: Sequence[Feature], rows: np.ndarray | slice) -> Encoded:
    """These rows of the features. The columns lose their cells, which frees their memory."""
    columns: list[np.ndarray] = []
    names: list[str] = []
    texts: list[str] = []
    categories = {}
    origin = []
    for feature in features:
        name = feature.column.name
        values = feature.values()[rows]
        feature.column.parts.clear()
        if feature.texts:
            cells = {text: values == code for code, text in enumerate(feature.texts)}
            if table.peers.any("checks", np.isnan(values).any()):
                cells[EMPTY] = np.isnan(values)
            categories[name] = slice(len(names), len(names) + len(cells))
            texts += sorted(cells)
            names += [f"{name}={text}" for text in sorted(cells)]
            columns += [cells[text] for text in sorted(cells)]
            origin += [0.0] * len(cells)
            continue
        cycles = dates.varying(values, table.peers) if feature.is_time else []
        first, *waves = dates.features(values, cycles).T if feature.is_time else [values]
        offset = 0.0 if table.reading.unscaled else origins(first[:, None], table.peers)[0]
        names += dates.names(name, cycles)
        columns += [column.astype(np.float32) for column in (first - offset, *waves)]
        origin += [offset, *[0.0] * len(waves)]
    # A letter or word in each column can be a window of a text.
    letters = np.unique(texts, return_inverse=True)[1].astype(np.float32)
    return Encoded(
        x=np.stack(columns, axis=1, dtype=np.float32),
        names=tuple(names) if table.has_names else (),
        origin=np.array(origin),
        letters=letters if len(texts) == len(names) else None,
        categories=categories if table.has_names else {},
    )
