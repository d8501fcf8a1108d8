"""With `data.local`, replaces the guesses about a table that need the lines of all files.

Each file is judged by itself. If the verdicts differ, or if all lines together could give another
one, the user is asked. Texts are sent only once they are known to be categories or classes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from healmpi.datasets.classes import FEW_CLASSES, PREDICTS
from healmpi.datasets.formats.options import CsvSettings
from healmpi.datasets.phrases import first_of
from healmpi.datasets.reading import Reading
from healmpi.datasets.tables import kinds, roles, sentence_columns
from healmpi.datasets.tables.decisions import Question, for_regression, undecided
from healmpi.datasets.tables.joined import Joined
from healmpi.datasets.tables.layout import FEWEST_COUNTED, Layout
from healmpi.datasets.tables.spread import Spread
from healmpi.datasets.targets import NUMBERS
from healmpi.files.text_tables import dialect
from healmpi.state import record

MOST_DIFFERENT = 0.75
"""Ratio of different texts to samples from which a column would only tell the samples apart."""

IDS_DIFFERENT = 0.9
"""The same for whole numbers in a column that may have ids."""


@record
class _Verdict(NamedTuple):
    """What the first lines of one file show about a column.

    - cells, texts, different: number of filled cells, of those that are no numbers, and of different
      ones, up to one more than `kinds.FEW_TEXTS`
    """

    kind: kinds.Kind
    cells: int
    texts: int
    different: int


def layout_of(reading: Reading, source: Joined) -> Layout:
    """The roles of the columns, merged from those in each file. Raises UsageError."""
    settings = reading.settings
    own = {}
    for index, table in source.of_files.items():
        file = source.files.name(index)
        settings.require(len(table.head) > table.has_names, f"{file} has no samples")
        own[index] = sentence_columns.layout_of(reading, table)
        settings.require(
            bool(own[index].names) == table.has_names,
            f"the first line of {file} may be a header; if so, set data.label to the name of the "
            "label column",
        )
    merged = reading.peers.merged("columns", own)
    layouts = {source.files.name(index): layout for index, layout in merged.items()}
    first_file, first = next(iter(layouts.items()))
    for file, layout in layouts.items():
        settings.require(
            layout.width == first.width,
            f"{first_file} has {first.width} columns, but {file} has {layout.width}",
        )
    _check_sentences(settings, layouts)
    if first.labels:
        _check_label(reading, layouts, first)
    _check_ids(settings, layouts, first)
    # A file with one class does not show that a column has classes.
    return first._replace(guess=min(layout.guess for layout in layouts.values()))


def _check_sentences(settings: CsvSettings, layouts: Mapping[str, Layout]) -> None:
    for file, layout in layouts.items():
        if layout.sentences and not settings.text:
            named = layout.named(layout.sentences[0])
            problem = f"{layout.title(layout.sentences[0])} has sentences in {file}"
            ways = f"set data.text = {named!r} to learn from them, or add it to data.drop"
            raise undecided(settings, Question(problem, ways, {"text": (named,)}, "texts"))


def _check_label(reading: Reading, layouts: Mapping[str, Layout], first: Layout) -> None:
    """Raise UsageError if the choice of the label column depends on the samples."""
    possible = {layout.label for layout in layouts.values()}
    if not first.has_known_label and reading.wanted != NUMBERS:
        like_labels = {place for place, name in enumerate(first.names) if roles.like_label(name)}
        if rivals := like_labels - first.dropped:
            possible |= {*rivals, max([first.label, *first.features])}
    if len(possible) > 1:
        question = Question(
            problem=f"{' and '.join(map(first.title, sorted(possible)))} may contain the labels",
            ways="set " + " or ".join(f"data.label = {place + 1}" for place in sorted(possible)),
            answer={"label": first.named(first.label)},
            effect=f"{first.title(first.label)} as labels",
        )
        raise undecided(reading.settings, question)


def _check_ids(settings: CsvSettings, layouts: Mapping[str, Layout], first: Layout) -> None:
    questions = []
    for place in range(first.width):
        files = [file for file, layout in layouts.items() if place not in layout.features]
        if 0 < len(files) < len(layouts):
            problem = f"{first.title(place)} names the samples only in {first_of(files)}"
            questions.append(drop_or_keep(settings, first, place, problem))
    if questions:
        raise undecided(settings, *questions)


def kinds_of(
    reading: Reading,
    source: Joined,
    layout: Layout,
    heads: Mapping[int, Mapping[int, Sequence[str]]],
) -> dict[int, kinds.Kind]:
    """The kind of each column, merged from those in each file. Raises UsageError.

    - heads: by file and column, the first cells that are no gaps
    """
    decimal = source.table.decimal
    own = {
        file: {
            place: _verdict(cells, decimal, place in layout.kept) for place, cells in head.items()
        }
        for file, head in heads.items()
    }
    merged = reading.peers.merged("columns", own)
    of_files = {source.files.name(file): verdicts for file, verdicts in merged.items()}
    agreed = {}
    questions = []
    for place in next(iter(heads.values())):
        filled = {
            file: verdicts[place] for file, verdicts in of_files.items() if verdicts[place].cells
        }
        if kind := _common(list(filled.values())):
            agreed[place] = kind
        else:
            questions.append(_which_kind(reading.settings, layout, place, filled))
    if questions:
        raise undecided(reading.settings, *questions)
    return agreed


def _which_kind(
    settings: CsvSettings, layout: Layout, place: int, verdicts: Mapping[str, _Verdict]
) -> Question:
    files_with: dict[str, list[str]] = {}
    for file, verdict in verdicts.items():
        files_with.setdefault(_contents(verdict), []).append(file)
    listed = ", and ".join(
        f"{contents} in {first_of(files)}" for contents, files in files_with.items()
    )
    problem = f"{layout.title(place)} has {listed}"
    settings.require(place not in layout.labels, f"{problem}; it must have numbers in all")
    ways = (
        f"write it in the same way in all files, or set {settings.extended('drop', [place])} to "
        f"leave it out, or {settings.extended('categories', [place])} to treat its values as "
        "categories"
    )
    named = (layout.named(place),)
    if all(verdict.different <= kinds.FEW_TEXTS for verdict in verdicts.values()):
        return Question(problem, ways, {"categories": named}, "categories")
    return Question(problem, ways, {"drop": named}, "left out")


def _contents(verdict: _Verdict) -> str:
    if verdict.kind.unit:
        return f"numbers in {verdict.kind.unit}"
    if verdict.texts == verdict.cells:
        return "texts"
    return "numbers and texts" if verdict.texts else "numbers"


def _verdict(cells: Sequence[str], decimal: str, is_kept: bool) -> _Verdict:
    kind = kinds.kind_of(cells, decimal, is_kept)
    if kind.doubt:  # it quotes a cell
        kind = kind._replace(doubt="has numbers with units, signs or dates")
    texts = sum(not dialect.is_number(cell, decimal) for cell in cells)
    return _Verdict(kind, len(cells), texts, min(len({*cells}), kinds.FEW_TEXTS + 1))


def _common(verdicts: Sequence[_Verdict]) -> kinds.Kind | None:
    """The kind that the cells of all files have together; None if the verdicts do not tell."""
    texts = sum(verdict.texts for verdict in verdicts)
    if not texts:
        return kinds.Kind(is_text=False)
    if (units := {verdict.kind.unit for verdict in verdicts}) != {""}:
        return verdicts[0].kind if len(units) == 1 else None
    doubt = max(verdict.kind.doubt for verdict in verdicts)
    are_mostly_texts = 2 * texts > sum(verdict.cells for verdict in verdicts)
    are_few = sum(verdict.different for verdict in verdicts) <= kinds.FEW_TEXTS
    if all(verdict.kind.is_text for verdict in verdicts) and (are_mostly_texts or are_few):
        return kinds.Kind(is_text=True, doubt=doubt)
    are_many = any(verdict.different > kinds.FEW_TEXTS for verdict in verdicts)
    if not are_mostly_texts and not doubt and (are_many or texts == 1):
        return kinds.Kind(is_text=False)
    return None


def differences(spread: Spread, column: np.ndarray) -> dict[str, tuple[int, int]]:
    """For each file, the numbers of different cells and of filled cells in a column."""
    return spread.by_file("columns", column, lambda cells: (len(np.unique(cells)), len(cells)))


def with_names(spread: Spread, column: np.ndarray, most: int) -> list[str]:
    """The files whose texts in a column may be names or sentences, or are more than `most`."""
    counts = differences(spread, column)

    def are_names(different: int, filled: int) -> bool:
        return different >= max(FEWEST_COUNTED, MOST_DIFFERENT * filled)

    if counts and are_names(*np.sum(list(counts.values()), axis=0)):
        return list(counts)
    return [
        file
        for file, (different, filled) in counts.items()
        if are_names(different, filled) or different > most
    ]


def check_classes(
    settings: CsvSettings, spread: Spread, title: str, column: np.ndarray, numbers: Iterable[float]
) -> None:
    """Raise UsageError if labels are measurements, before they are sent as classes.

    - numbers: this rank's labels that are numbers
    """
    way = f"{PREDICTS}, or set data.label to another column"
    if spread.peers.any("checks", any(number % 1 for number in numbers)):
        raise for_regression(
            settings, f"labels must be text or whole numbers, but {title} has others; {way}"
        )
    most = max(FEW_CLASSES, spread.size() / 3)
    for file, (different, _) in differences(spread, column).items():
        if different > most:
            reason = f"{title} has {different} different values in {file}"
            raise for_regression(settings, f"the labels look like measurements: {reason}; {way}")


def about_ids(
    settings: CsvSettings, spread: Spread, layout: Layout, place: int, column: np.ndarray
) -> Question | None:
    """The question about a column of numbers that may be ids of samples or of clients.

    Whether ids recur in other files cannot be known without sending them.
    """
    name = layout.name(place)
    is_named = roles.like_id(name) or (roles.is_id(name) if layout.names else place == 0)
    may_have_role = roles.may_have_role(name)
    if not spread.peers.all("checks", not (column % 1 > 0).any()):
        return None
    count_up = spread.by_file("checks", column, lambda cells: bool((np.diff(cells) == 1).all()))
    are_ids = all(count_up.values()) and spread.count(~np.isnan(column)) >= FEWEST_COUNTED
    if (is_named or may_have_role) and (counts := differences(spread, column)):
        different, filled = np.sum(list(counts.values()), axis=0)
        if different == filled > 1 and roles.like_id(name) and roles.role(name, {"x": 1, "y": 1}):
            return None  # ids of samples; if they did recur, they would be no feature either
        are_ids |= is_named and different > IDS_DIFFERENT * filled
        are_ids |= may_have_role and any(
            in_file > kinds.FEW_TEXTS for in_file, _ in counts.values()
        )
    if not are_ids:
        return None
    return drop_or_keep(settings, layout, place, f"{layout.title(place)} could be ids or a feature")


def drop_or_keep(settings: CsvSettings, layout: Layout, place: int, problem: str) -> Question:
    """The question whether a column is a feature."""
    ways = (
        f"set {settings.extended('drop', [place])} to leave it out, or "
        f"{settings.extended('keep', [place])} to use it as a feature"
    )
    return Question(problem, ways, {"drop": (layout.named(place),)}, "left out")
