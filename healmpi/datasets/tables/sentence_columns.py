"""Decides whether a model learns from a table's sentences, and reads them as they are written.

Sentences are then the only features. Unless `data.text` names them, they are used if the model
needs texts, if no other feature remains, or if they are many and their column is called `text`
or would be taken for the labels.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from healmpi.datasets import uncorrected_data
from healmpi.datasets.data import Data
from healmpi.datasets.ranks import Peers
from healmpi.datasets.sentences.options import refuse_unused
from healmpi.datasets.sentences.words import WORD
from healmpi.datasets.tables import roles
from healmpi.datasets.tables.columns import ColumnFinder, Columns, listed, named, title_of
from healmpi.datasets.tables.decisions import Question, undecided
from healmpi.datasets.tables.table import Request, Table
from healmpi.datasets.targets import FLAGS, TOKENS
from healmpi.datasets.user_files import part_of

_NAMES = re.compile(
    r"(?:\w+[ _])?(?:text|sentence|review|tweet|message|sms|content|document|body)s?", re.IGNORECASE
)

_FEWEST_WORDS, _START = 3, 200
"""A cell is a sentence if it has so many words in its first characters, and more than numbers."""

_FEWEST_TEXTS, _MOST_CATEGORIES, _MOST_DIFFERENT = 10, 100, 0.75


class _Profile(NamedTuple):
    """What the first lines of a column contain, on all ranks together.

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


def columns_of(data: Data, table: Table) -> Columns:
    """The roles of all columns. Raises UsageError."""
    settings, finder = data.settings, ColumnFinder(data.settings, table, data.wanted)
    names, width = finder.header()
    places = finder.places(names, width, "text")
    if len(places) > 2 or len({*places}) < len(places):
        raise settings.refusal("text", "expected one column, or two different ones")
    taken = {
        place
        for name in ("label", "owner", "split", "drop", "keep", "categories", "dates")
        for place in finder.places(names, width, name)
    }
    for place in taken.intersection(places):
        allowed = f"{title_of(names, place)} cannot also be in data.label or another option"
        raise settings.refusal("text", allowed)
    free = _profiles(table, names, [at for at in range(width) if at not in taken], data.peers)
    if not (places := places or _guessed(data, names, width, free)):
        refuse_unused(settings, ", since no column of texts is used; data.text names one")
        return finder.find()
    columns = finder.find(places)
    assigning = {columns.owner, columns.part, *(at for at in free if free[at].may_be_part)}
    unused = [at for at in columns.features if at not in assigning]
    return columns._replace(
        features=[at for at in columns.features if at in assigning],
        left=[*columns.left, *map(columns.title, unused)],
        unused=tuple(unused),
    )


def _guessed(
    data: Data, names: Sequence[str], width: int, free: Mapping[int, _Profile]
) -> list[int]:
    """The column of sentences that is learnt from, if any. free: the columns that no option names."""
    settings, is_needed = data.settings, bool(data.pretrained) or data.wanted == TOKENS
    labels = set[int]()
    if not listed(settings.label) and data.wanted != TOKENS:
        labels = {at for at in free if free[at].name.casefold() in roles.LABEL_NAMES}
    found = [
        at
        for at, one in free.items()
        if one.has_sentences and (is_needed or one.is_varied) and at not in labels
    ]
    if data.wanted == FLAGS and not (labels or listed(settings.label)):
        # The last column may list labels with spaces between them.
        found = [at for at in found if at < width - 1 or free[at].is_named]
    called = [at for at in found if free[at].is_named]
    chosen = called if len(called) == 1 else found
    if not is_needed:
        rest = [at for at in free if at not in found and at not in labels]
        is_open = not (labels or listed(settings.label))  # then one of the rest has the labels
        others = [at for at in rest if not free[at].is_no_feature or (is_open and at == rest[-1])]
        has_others = len(others) > is_open or settings.keep or settings.categories or settings.dates
        # The last column would be taken for the labels, which sentences cannot be.
        is_last = is_open and found == [width - 1]
        is_clear = (len(called) == 1 or is_last) and free[chosen[0]].is_long
        if not found or (has_others and not is_clear):
            return []
        if uncorrected_data.tolerates(f"{title_of(names, found[0])} is not tokenized"):
            return []
    if not found:
        who = "the task" if data.wanted == TOKENS else "model.pretrained"
        allowed = f"{who} needs texts, but no column of sentences is found; name one"
        raise settings.refusal("text", allowed)
    if len(chosen) > 1:
        pair = tuple(named(names, at) for at in chosen[:2])
        problem = f"{' and '.join(title_of(names, at) for at in chosen)} have sentences"
        ways = f"set data.text to one of them, or data.text = {json.dumps(pair)} for pairs"
        raise undecided(settings, Question(problem, ways, {"text": pair}, "pairs of sentences"))
    return chosen


def _profiles(
    table: Table, names: Sequence[str], places: Collection[int], peers: Peers
) -> dict[int, _Profile]:
    """The profile of each of these columns. names: those of all columns; empty without a header."""
    body, counts = table.head[bool(names) :], np.zeros((len(places), 5), np.int64)
    for at, place in enumerate(places):
        cells = [line.cells[place].strip() for line in body if len(line.cells) > place]
        cells = [*filter(None, cells)]
        counts[at, :2] = len(cells), len({*cells})
        if re.search(r"[^\W\d_eE]", "".join(cells)):
            sizes = [*map(_words_in, cells)]
            counts[at, 2:4] = sum(map(bool, sizes)), sum(one >= _FEWEST_WORDS for one in sizes)
            counts[at, 4] = sum(bool(part_of(re.sub(r"[\W\d_]", "", one[:20]))) for one in cells)
    totals = peers.total("numbers of cells with words", counts).tolist()
    return {
        place: _Profile(names[place] if names else "", *row)
        for place, row in zip(places, totals, strict=True)
    }


def _words_in(cell: str) -> int:
    """The number of words; 0 if there are as many numbers, as in a date."""
    found = [word for word in WORD.findall(cell[:_START]) if word.isalnum()]
    words = sum(map(str.isalpha, found))
    return words if 2 * words > len(found) else 0


def read(table: Table, columns: Columns) -> list[np.ndarray]:
    """All cells of each of `columns.sentences`, as arrays of objects. Raises TableError."""
    found: list[list[np.ndarray]] = [[np.empty(0, object)] for _ in columns.sentences]
    request = Request(columns.width, bool(columns.names), [], columns.sentences)
    for block in table.blocks(request) if found else ():
        for parts, place in zip(found, columns.sentences, strict=True):
            names, codes = block.texts[place]
            parts.append(np.array(names, object)[codes])
    return [*map(np.concatenate, found)]


def have_text(cells: Sequence[np.ndarray]) -> np.ndarray:
    """For each sample, whether none of the cells that `read` returns is blank."""
    return np.all([[bool(text.strip()) for text in column] for column in cells], axis=0)
