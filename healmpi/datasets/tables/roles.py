"""Finds the columns with labels, texts, owners and parts. All functions raise UsageError.

A column gets a role without an option only if its name says so, or if no other could have it.
"""

import shlex
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from healmpi.datasets.splits.labels import plain
from healmpi.datasets.summaries import first_of
from healmpi.datasets.tables import leaks, names
from healmpi.datasets.tables.columns import Column
from healmpi.datasets.tables.questions import asking
from healmpi.datasets.tables.summary import part_in
from healmpi.datasets.tables.table import Table
from healmpi.datasets.targets import CLASSES, FLAGS, NUMBERS, TOKENS
from healmpi.datasets.user_files import in_order, numbered
from healmpi.settings import toml_value

_OPTIONS = ("label", "owner", "split", "text", "categories", "dates")

_SHOWN = 8
_MOST_NUMBERED = 100
_FEW_CLASSES = 20
"""Whole numbers could be classes if there are up to the first many, and few or mostly repeated."""

_YES = {"1", "t", "true", "y", "yes"}
_NO = {"0", "f", "false", "n", "no"}


class Roles(NamedTuple):
    """The columns by their roles."""

    labels: list[Column]
    texts: list[Column]
    owner: Column | None
    split: Column | None
    features: list[Column]


def roles_of(table: Table, whole: Sequence[Column] = ()) -> Roles:
    """The roles. whole: the columns that belong to whole samples, beside which texts have none."""
    given = {option: table.find(option) for option in _OPTIONS}
    _check_options(table, given, whole)
    taken = set(whole).union(*given.values())
    free = [column for column in table.columns if column not in taken]
    owner = next(iter(given["owner"]), None)
    assigning = (column for column in free if _assigns_parts(table, column))
    split = next(iter(given["split"] or assigning), None)
    free = [column for column in free if column is not split]
    labels = given["label"]
    if not labels and table.reading.wanted != TOKENS:
        is_beside = bool(whole or given["text"])
        labels = _entries_of_label(free) or [_label(table, free, is_beside_samples=is_beside)]
    no_features = {*whole, *labels, split, owner}
    others = [column for column in table.columns if column not in no_features]
    texts = given["text"]
    if not texts and not whole:
        texts = _texts(table, others, taken)
    features = [column for column in others if column not in texts]
    return Roles(labels, texts, owner, split, features)


def _check_options(table: Table, given: dict[str, list[Column]], whole: Sequence[Column]) -> None:
    refusal = table.settings.refusal
    holders = dict.fromkeys(table.find("drop"), "data.drop") | dict.fromkeys(whole, "the samples")
    for option in _OPTIONS:
        for column in given[option]:
            holder = holders.get(column, "")
            if holder == f"data.{option}":
                raise refusal(option, "expected a list of different columns")
            if holder and (holder != "data.drop" or option not in ("categories", "dates")):
                raise refusal(option, f"{column} cannot also be in {holder}")
            if column.declared.nested and option != "label":
                allowed = f"expected a number or a text in each cell; {column} is nested"
                raise refusal(option, allowed)
            holders[column] = f"data.{option}"
    if len(given["text"]) > 2:
        raise refusal("text", "expected one column, or two different ones")
    for option in "owner", "split":
        if len(given[option]) > 1:
            raise refusal(option, "expected a single column")
    if given["label"] and table.reading.wanted == TOKENS and not whole:
        raise refusal("label", "expected '', since the next token is predicted")


# The label.


def _label(table: Table, free: Sequence[Column], is_beside_samples: bool) -> Column:
    """The only column that is named like a label, or else the only one that could be it."""
    ways = "separated by commas, semicolons, tabs or data.separator"
    table.settings.require(len(table.names.all) > 1, f"at least two columns are needed, {ways}")
    wanted = table.reading.wanted
    possible = _called_label(free)
    if not possible:
        if declared := _called_label(table.find("categories")):
            allowed = f"expected columns of features; {declared[0]} is named like a label"
            raise table.settings.refusal("categories", f"{allowed}, so set data.label")
        possible = [column for column in free if _could_be(column, wanted, is_beside_samples)]
    if len(possible) == 1:
        return possible[0]
    problem = "{} could each be the label"
    answer = {}
    if not possible and wanted == CLASSES:
        possible = [column for column in free if _could_be(column, NUMBERS, False)]
        problem = "no column has classes; with task.name = 'regression', {} could be predicted"
        answer["task"] = NUMBERS
    table.settings.require(possible, "no column could be the label; set data.label")
    listed = first_of(list(map(str, possible)), _SHOWN)
    keys = [shlex.quote(f"data.label={toml_value(column.key)}") for column in possible[-_SHOWN:]]
    ways = "choose with " + " or ".join(f"--set {key}" for key in keys)
    last = possible[-1]
    raise asking(problem.format(listed), ways, f"{last} as the label", label=last.key, **answer)


def _entries_of_label(free: Sequence[Column]) -> list[Column]:
    """The entries of a list such as `labels`, if no other column is named like a label."""
    lists = {column: column.name.rpartition("[")[0] for column in free}
    entries = [column for column in free if names.folded(lists[column]) in names.LABELS]
    is_one_list = len({lists[column] for column in entries}) == 1
    return entries if is_one_list and not _called_label(free) else []


def _called_label(columns: Sequence[Column]) -> list[Column]:
    """The columns that are labels by their names, or else by their types."""
    folded = {column: names.folded(column.name) for column in columns}
    called = [column for column in columns if folded[column] in names.LABELS]
    if "x" in folded.values() and len(columns) > 2:  # then y is a coordinate
        called = [column for column in called if folded[column] != "y"]
    if not called:
        return [column for column in columns if column.declared.classes]
    return called + [column for column in columns if folded[column] in names.RIVALS]


def _could_be(column: Column, wanted: str, may_be_nested: bool) -> bool:
    summary = column.summary
    if column.declared.nested:
        return may_be_nested
    if summary.different < 2 or leaks.numbers_samples(column) or summary.mostly(summary.dates):
        return False
    if not summary.has_numbers:
        is_text = _is_called_text(column) and summary.mostly(summary.sentences)
        return wanted != NUMBERS and not (summary.is_varied or is_text)
    most = min(_MOST_NUMBERED, max(_FEW_CLASSES, summary.filled / 3))
    are_classes = not summary.fractions and summary.most_different <= most
    return wanted == NUMBERS or (are_classes and (wanted != FLAGS or may_be_nested))


# Texts.


def has_sentences(column: Column) -> bool:
    """Whether a column has sentences, or words under a name such as `text`."""
    summary = column.summary
    is_named = _is_called_text(column) and not summary.dates
    return summary.mostly(summary.words if is_named else summary.sentences)


def _is_called_text(column: Column) -> bool:
    return bool(names.TEXTS.fullmatch(names.folded(column.name)))


def _texts(table: Table, features: Sequence[Column], taken: set[Column]) -> list[Column]:
    """The column of texts that is learnt from; none if the features are."""
    reading = table.reading
    is_needed = bool(reading.pretrained) or reading.wanted == TOKENS
    free = [column for column in features if column not in taken and column not in table.kept]
    possible = list(filter(has_sentences, free))
    if not is_needed:
        possible = list(filter(is_long, possible))
    if is_needed and not possible:
        needer = "the task" if reading.wanted == TOKENS else "model.pretrained"
        allowed = f"{needer} needs texts, but no column of sentences is found; name one"
        raise table.settings.refusal("text", allowed)
    called = list(filter(_is_called_text, possible))
    are_alone = all(leaks.is_useless(table, column) for column in set(features) - set(possible))
    chosen = called or (possible if is_needed or are_alone else [])
    if len(chosen) > 1:
        problem = f"{' and '.join(map(str, chosen))} have sentences"
        pair = chosen[0].key, chosen[1].key
        ways = "set data.text to one of them, or to two"
        raise asking(problem, ways, "pairs of sentences", text=pair)
    return chosen


def is_long(column: Column) -> bool:
    """Whether a column has too many different texts to be categories."""
    return column.summary.is_varied or column.summary.most_different > _MOST_NUMBERED


# Owners and parts.


def owners(table: Table, column: Column | None) -> tuple[Sequence[str], np.ndarray | None]:
    """The names of the owners, and each row's, from its file or a column; -1: it has none."""
    files = table.files
    if column is None:
        of_files = np.array(files.owner_numbers)
        return files.owners, of_files[table.file_of_rows] if files.owners else None
    if files.owners:
        allowed = "the folder already has one file per owner; leave this option empty"
        raise table.settings.refusal("owner", allowed)
    texts, codes = table.categories(column)
    sorted_names, numbers = numbered(texts)
    return sorted_names, np.append(numbers, -1)[codes]


def parts(table: Table, column: Column | None) -> np.ndarray | None:
    """For each row 0 for training, 1 for the test, or -1 for neither; None: the test is drawn."""
    settings = table.settings
    if table.files.files[0].is_test is not None:
        if settings.split != "":
            allowed = "the files already are a training and a test part; leave this option empty"
            raise settings.refusal("split", allowed)
        return np.array([file.is_test for file in table.files.files], np.int8)[table.file_of_rows]
    if column is None:
        return None
    texts, codes = table.categories(column)
    _, tested = table.names.with_value(settings.split)
    named = _named_parts(column, texts)
    if tested is not None:
        named = ["test" if plain(text) == plain(tested) else "train" for text in texts]
    test = "test" if "test" in named else "val"
    if "train" not in named or test not in named:
        texts.sort(key=in_order)
        has = first_of(list(map(repr, texts))) or "nothing"
        allowed = f"expected a column with both parts, but {column} has {has}"
        if texts:
            allowed += f"; name the value of the test part, as in {column.key}={texts[-1]}"
        raise settings.refusal("split", allowed)
    numbers = [{"train": 0, test: 1}.get(part, -1) for part in named]
    return np.array([*numbers, -1])[codes]


def _assigns_parts(table: Table, column: Column) -> bool:
    summary = column.summary
    name = names.folded(column.name)
    is_flag = names.FLAGS.fullmatch(name) and summary.most_different <= 2
    has_words = 0 < summary.parts == summary.filled and name not in names.LABELS
    # Ids such as train_17 must not be sent to other ranks.
    is_private = table.peers.is_local and summary.varied
    if column in table.kept or is_private or not (is_flag or has_words):
        return False
    named = set(_named_parts(column, table.categories(column)[0]))
    return named > {"train"} and "" not in named


def _named_parts(column: Column, texts: Sequence[str]) -> list[str]:
    """The part that each text names: by a word, or by yes and no under a name such as is_test."""
    called = {*map(part_in, names.words(column.name).removeprefix("is").split())} - {""}
    if len(called) != 1 or not {*map(plain, texts)} <= _YES | _NO:
        return [*map(part_in, texts)]
    yes, no = ("train", "test") if "train" in called else ("test", "train")
    return [yes if plain(text) in _YES else no for text in texts]
