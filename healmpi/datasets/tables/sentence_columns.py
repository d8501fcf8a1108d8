"""Decides whether a model learns from a table's sentences, and reads them as they are written.

Sentences are then the only features. Unless `data.text` names them, they are used if the model
needs texts, if no other feature remains, or if they are many and their column is called `text`
or would be taken for the labels.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import numpy as np

from healmpi.datasets import corrections
from healmpi.datasets.formats.options import CsvSettings
from healmpi.datasets.reading import Reading
from healmpi.datasets.sentences.options import refuse_unused
from healmpi.datasets.sentences.words import WORD
from healmpi.datasets.tables import roles
from healmpi.datasets.tables.decisions import Question, undecided
from healmpi.datasets.tables.layout import Layout, named, title_of
from healmpi.datasets.tables.layout_finder import LayoutFinder
from healmpi.datasets.tables.table import Request, Table
from healmpi.datasets.targets import FLAGS, TOKENS
from healmpi.datasets.user_files import part_of

_NAMES = re.compile(
    r"(?:\w+[ _])?(?:text|sentence|review|tweet|message|sms|content|document|body)s?", re.IGNORECASE
)

_FEWEST_WORDS = 3
_START = 200
"""A cell is a sentence if it has so many words in its first characters, and more than numbers."""

_FEWEST_TEXTS = 10
_MOST_CATEGORIES = 100
_MOST_DIFFERENT = 0.75


class Profile(NamedTuple):
    """What the first lines of a column contain.

    - filled, different: numbers of cells that are not empty, and of different ones among them
    - worded, sentences: numbers of cells with a word, and of sentences
    - parts: number of cells that say train, test or the like
    """

    name: str
    filled: int
    different: int
    worded: int
    sentences: int
    parts: int

    @property
    def is_named(self) -> bool:
        """Whether it is called `text` or similar, and has words."""
        return bool(_NAMES.fullmatch(self.name)) and 2 * self.worded > self.filled

    @property
    def has_sentences(self) -> bool:
        """Whether it seems to have texts to learn from."""
        return self.is_named or 2 * self.sentences > self.filled

    @property
    def may_be_part(self) -> bool:
        """Whether it may assign the samples to the training and the test part."""
        is_flag = re.sub(r"[\W_]", "", self.name.casefold()) in roles.FLAGS
        return is_flag or 0 < self.parts == self.filled

    @property
    def is_no_feature(self) -> bool:
        """Whether it is empty or constant, names the samples, or assigns them to parts."""
        is_id = roles.is_id(self.name) or roles.like_id(self.name)
        are_ids = bool(self.name) and is_id and self.different == self.filled
        return self.different < 2 or are_ids or self.may_be_part

    @property
    def is_long(self) -> bool:
        """Whether it has too many different cells to give each a feature."""
        return self.different > _MOST_CATEGORIES

    @property
    def is_varied(self) -> bool:
        """Whether its cells are too different to be categories."""
        return self.is_long or self.different >= max(_FEWEST_TEXTS, _MOST_DIFFERENT * self.filled)


def layout_of(reading: Reading, table: Table) -> Layout:
    """The roles of all columns. Raises UsageError."""
    settings = reading.settings
    finder = LayoutFinder(settings, table, reading.wanted)
    sentences = finder.places("text")
    if len(sentences) > 2 or len(set(sentences)) < len(sentences):
        raise settings.refusal("text", "expected one column, or two different ones")
    options = ("label", "owner", "split", "drop", "keep", "categories", "dates")
    taken = {place for option in options for place in finder.places(option)}
    if twice := taken.intersection(sentences):
        allowed = (
            f"{title_of(finder.names, min(twice))} cannot also be in data.label or another option"
        )
        raise settings.refusal("text", allowed)

    free = {place: profile_of(finder, place) for place in range(finder.width) if place not in taken}
    sentences = sentences or _guessed(reading, finder, free)
    if not sentences:
        refuse_unused(settings, ", since no column of texts is used; data.text names one")
        return finder.layout()
    if reading.wanted == TOKENS and settings.columns("label"):
        raise settings.refusal("label", "expected '', since the next token is predicted")
    layout = finder.layout(sentences, has_labels=reading.wanted != TOKENS)
    layout = layout.without_features([place for place in free if free[place].may_be_part])
    return layout._replace(sentences=tuple(sentences))


def _guessed(reading: Reading, finder: LayoutFinder, free: Mapping[int, Profile]) -> list[int]:
    """The column of sentences that is learnt from, if any. free: the columns that no option names."""
    settings = reading.settings
    last = finder.width - 1
    is_needed = bool(reading.pretrained) or reading.wanted == TOKENS
    is_label_open = False
    if not settings.columns("label") and reading.wanted != TOKENS:
        others = {
            place: free[place]
            for place in free
            if free[place].name.casefold() not in roles.LABEL_NAMES
        }
        is_label_open = len(others) == len(free)
        free = others
    candidates = [
        place
        for place, column in free.items()
        if column.has_sentences and (is_needed or column.is_varied)
    ]
    if reading.wanted == FLAGS and is_label_open:
        # The last column may list labels with spaces between them.
        candidates = [place for place in candidates if place < last or free[place].is_named]
    if not candidates and is_needed:
        needer = "the task" if reading.wanted == TOKENS else "model.pretrained"
        raise settings.refusal(
            "text", f"{needer} needs texts, but no column of sentences is found; name one"
        )

    called_text = [place for place in candidates if free[place].is_named]
    chosen = called_text if len(called_text) == 1 else candidates
    if candidates and not is_needed:
        # The last column would be taken for the labels, which sentences cannot be.
        stands_out = len(called_text) == 1 or (is_label_open and candidates == [last])
        rest = [column for place, column in free.items() if place not in candidates]
        if _has_features(settings, rest, is_label_open) and not (
            stands_out and free[chosen[0]].is_long
        ):
            return []
        corrections.record(corrections.SENTENCES)
    if len(chosen) > 1:
        pair = tuple(named(finder.names, place) for place in chosen[:2])
        problem = (
            f"{' and '.join(title_of(finder.names, place) for place in chosen)} have sentences"
        )
        ways = f"set data.text to one of them, or data.text = {json.dumps(pair)} for pairs"
        raise undecided(settings, Question(problem, ways, {"text": pair}, "pairs of sentences"))
    return chosen


def _has_features(settings: CsvSettings, rest: Sequence[Profile], is_label_open: bool) -> bool:
    """Whether there is more to learn from than sentences. An open label takes the last column."""
    if settings.keep or settings.categories or settings.dates:
        return True
    return not all(column.is_no_feature for column in (rest[:-1] if is_label_open else rest))


def profile_of(finder: LayoutFinder, place: int) -> Profile:
    """That of a column of the finder's table."""
    cells = [cell for cell in finder.table.first_cells(place, bool(finder.names)) if cell]
    texts = cells if re.search(r"[^\W\d_eE]", "".join(cells)) else []
    word_counts = [_words_in(text) for text in texts]
    return Profile(
        name=finder.names[place] if finder.names else "",
        filled=len(cells),
        different=len(set(cells)),
        worded=sum(count > 0 for count in word_counts),
        sentences=sum(count >= _FEWEST_WORDS for count in word_counts),
        parts=sum(bool(part_of(re.sub(r"[\W\d_]", "", text[:20]))) for text in texts),
    )


def _words_in(cell: str) -> int:
    """The number of words; 0 if there are as many numbers, as in a date."""
    pieces = [piece for piece in WORD.findall(cell[:_START]) if piece.isalnum()]
    words = sum(map(str.isalpha, pieces))
    return words if 2 * words > len(pieces) else 0


def read(table: Table, layout: Layout) -> dict[int, np.ndarray]:
    """All cells of each of `layout.sentences`, as arrays of objects. Raises TableError."""
    if not layout.sentences:
        return {}
    pieces = {place: [np.empty(0, object)] for place in layout.sentences}
    request = Request(
        layout.width,
        bool(layout.names),
        numbers=[],
        texts=layout.sentences,
        verbatim=layout.sentences,
    )
    for block in table.blocks(request):
        for place in layout.sentences:
            names, codes = block.texts[place]
            pieces[place].append(np.array(names, object)[codes])
    return {place: np.concatenate(pieces[place]) for place in pieces}
