"""Converts the label columns of a table to classes, numbers or flags."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence

import numpy as np

from healmpi.datasets.data import (
    MOST_CLASSES,
    PREDICTS,
    imprecision,
    numbered,
)
from healmpi.datasets.tables import other_label
from healmpi.datasets.tables.columns import (
    FEWEST_COUNTED,
    FEWEST_OF_A_CLASS,
    MANY_CLASSES,
)
from healmpi.datasets.tables.decisions import Question, undecided
from healmpi.datasets.tables.samples import Samples
from healmpi.datasets.targets import FLAGS
from healmpi.text_tables import dialect

_FIRST_ROWS = 50

_RARE = 10
"""A spelling counts as a mistake if it is this many times rarer than the correct one."""

_ANSWERS = frozenset({"ny", "jn", "ft", "fm", "mw"})
"""Pairs of letters that stand for words: no and yes, false and true, female and male."""


_JOINTS = "|;, "
"""Possible separators between labels in a cell. The first of them that occurs is used."""


def numbers_or_flags(samples: Samples) -> tuple[np.ndarray, tuple[str, ...]]:
    """The numbers or flags of each sample, float32 [samples, targets], and their names."""
    columns = samples.columns
    if columns.label in samples.texts:
        return _joined(samples)
    numbers = samples.values[:, len(columns.features) :]
    y, reason = (
        numbers.astype(np.float32),
        imprecision(numbers, samples.peers, samples.spread.files),
    )
    samples.settings.require(not reason, reason)
    for at, place in enumerate(columns.labels):
        wrong = y[~np.isin(y[:, at], (0, 1)), at]
        if samples.wanted == FLAGS and len(wrong):
            raise samples.settings.unusable(
                f"{columns.title(place)} contains {wrong[0]:g}; with task.name = "
                "'multi-label', each column of data.label must contain only 0 and 1"
            )
    return y, tuple(columns.names[place] for place in columns.labels if columns.names)


def _joined(samples: Samples) -> tuple[np.ndarray, tuple[str, ...]]:
    """Convert a column with lists of labels, such as `rain|wind`, to flags and their names."""
    title, texts = (
        samples.columns.title(samples.columns.label),
        samples.texts[samples.columns.label],
    )
    codes = samples.values[:, -1].astype(np.int64)
    found = (mark for mark in _JOINTS if any(mark in name for name in texts.names))
    if not (separator := next(found, "")):
        raise samples.settings.refusal(
            "label",
            "task.name = 'multi-label' needs a list of columns with 0 and 1, or one column that lists "
            f"all labels of a sample, as in 'rain|wind'; {title} contains "
            f"{texts.names[0]!r}",
        )
    # pandas writes a list as ['rain', 'wind'].
    parts = [
        {part.strip(" []'\"") for part in name.split(separator)} - {""} for name in texts.names
    ]
    used = np.flatnonzero(samples.spread.sizes(codes, len(parts)))
    names = sorted({part for code in used for part in parts[code]})
    folded = dict[str, str]()
    for name in names:
        other = folded.setdefault(name.casefold(), name)
        both = f"{title}: the labels {other!r} and {name!r} differ only in their spelling"
        samples.settings.require(other == name, f"{both}; spell them the same way")
    allowed = f"{title} has more than {MOST_CLASSES} different labels"
    samples.settings.require(len(names) <= MOST_CLASSES, allowed)
    flags = np.array([[name in part for name in names] for part in parts], np.float32)
    if separator == " ":
        first = dict[bytes, str]()
        for name, column in zip(names, flags[used].T, strict=True):
            other = first.setdefault(column.tobytes(), name)
            samples.settings.require(
                other == name,
                f"{title} seems to separate labels with spaces, but {other!r} and {name!r} "
                "always occur together and may be one label; write | between labels",
            )
    return flags[codes], tuple(names)


def one_hot(samples: Samples, taken: Sequence[int]) -> list[int]:
    """The features that, together with the last column, form a one-hot encoding of the labels.

    They are given by their index in `values`. In each line exactly one of these columns is 1,
    and the others are 0.
    """
    columns, texts, peers = samples.columns, samples.texts[samples.columns.label], samples.peers
    others = {*range(columns.width)} - {columns.owner, columns.part}
    if columns.has_known_label or columns.label != max(others) or {*texts.names} != {"0", "1"}:
        return []
    ones, found = samples.values[:, -1] == texts.names.index("1"), list[int]()
    for at in reversed(taken):
        column = samples.values[:, at]
        if columns.features[at] != columns.label - 1 - len(found):
            break
        fits = np.isin(column, (0, 1)).all() and not (ones & (column == 1)).any()
        # The number of a category depends on the order of the lines.
        if not peers.all("checks", fits) or (
            peers.is_local and columns.features[at] in samples.texts
        ):
            break
        ones |= column == 1
        found.insert(0, at)
        if peers.all("checks", ones.all()):
            are_used = peers.any("checks", samples.values[:, found].any(axis=0)).all()
            return found if len(found) < len(taken) and are_used else []
    return []


def repeated(samples: Samples, taken: Sequence[int], y: np.ndarray) -> list[int]:
    """Features, by their index in `values`, whose values correspond exactly to the classes."""
    if samples.spread.size() < 5 * FEWEST_COUNTED:
        return []
    there, first, codes = np.unique(y, return_index=True, return_inverse=True)
    found, peers = [], samples.peers
    # The first rows rule out most columns.
    fits = (samples.values[:_FIRST_ROWS] == samples.values[first[codes[:_FIRST_ROWS]]]).all(axis=0)
    for at in taken:
        column, of_class = samples.values[:, at], samples.values[first, at]
        if samples.columns.features[at] in samples.columns.kept or not peers.all(
            "checks",
            fits[at]
            and len(np.unique(of_class)) == len(first)
            and (column == of_class[codes]).all(),
        ):
            continue
        own = zip(there.tolist(), of_class.tolist(), strict=True)
        pairs = peers.union("categories and classes", own)
        if all(len({*side}) == len(pairs) for side in zip(*pairs, strict=True)):
            found.append(at)
    return found if len(found) < len(taken) else []


def classes(samples: Samples) -> tuple[np.ndarray, tuple[str, ...]]:
    """The class of each sample, int64 [samples], and the names of the classes."""
    columns, texts = samples.columns, samples.texts[samples.columns.label]
    names, title, codes = texts.names, columns.title(columns.label), samples.values[:, -1]
    numeric = [
        dialect.is_number(name, samples.table.decimal) and name.casefold() not in ("true", "false")
        for name in names
    ]
    count, sizes = samples.spread.size(), samples.spread.sizes(codes, len(names))
    different = np.count_nonzero(sizes)
    are_few = not MANY_CLASSES < different > count / FEWEST_OF_A_CLASS
    are_texts = not all(numeric) and (any(numeric) or 2 * different > count)
    if not are_few and (are_texts or other_label.is_bookkeeping(columns.name(columns.label))):
        problem = f"{title} was taken for the labels, but has {different} different values"
        other_label.ask(samples, f"{problem} in {count} samples; data.label chooses the labels")
    if any(numeric) and not all(numeric) and columns.label not in columns.kept:
        other = numeric.index(not numeric[0])
        problem = (
            f"line {texts.lines[other]}, {title}: the label {names[other]!r} is "
            f"{'a number' if numeric[other] else 'text'}, but the first label, {names[0]!r}, is not"
        )
        ways = "correct it, or empty the cell to leave out the sample"
        samples.settings.require(
            are_few and min(sizes[0], sizes[other]) >= FEWEST_OF_A_CLASS, f"{problem}; {ways}"
        )
        ways += f", or set {samples.settings.extended('keep', [columns.label])} if both are classes"
        answer = {"keep": (columns.named(columns.label),)}
        raise undecided(samples.settings, Question(problem, ways, answer, "both are classes"))
    if not all(numeric) and columns.label not in columns.kept:
        check_spelling(samples, columns.label, codes)
    samples.settings.require(
        are_few or columns.has_known_label or not all(numeric),
        f"{title} is used as the label column, but has {different} "
        f"different numbers in {count} samples; {PREDICTS}, set data.label to "
        f"another column, or set data.label = {columns.label + 1} to confirm this one",
    )
    known = np.array([*map(samples.table.number, names)] if all(numeric) else names)
    try:
        return numbered(known[codes.astype(np.int64)], samples.peers, count)
    except ValueError as error:
        problem = f"{error} (the labels come from {title}; set data.label to use another column)"
        if not all(numeric):
            other_label.ask(samples, problem, "file")
        raise samples.settings.refusal("file", problem) from error


def check_spelling(samples: Samples, place: int, codes: np.ndarray) -> None:
    """Raise UsageError if two labels or owners in a column are probably the same word.

    This is assumed if they differ only in case or spaces. If they also differ in punctuation,
    one of them must be rare.
    """
    names, lines = samples.texts[place].names, samples.texts[place].lines
    sizes = samples.spread.sizes(codes, len(names))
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
        other = f" (line {lines[usual]})" if samples.peers.is_local else ""
        is_owner = place == samples.columns.owner
        what, different = ("owners", "owners") if is_owner else ("labels", "classes")
        raise samples.settings.unusable(
            f"line {lines[code]}, {samples.columns.title(place)}: the {what} {names[code]!r} and "
            f"{names[usual]!r}{other} differ only in their spelling; spell them the same way, or set "
            f"{samples.settings.extended('keep', [place])} to treat them as different {different}"
        )


def _bare(name: str) -> str:
    """A text without case, punctuation and spaces. A number keeps its sign."""
    text = unicodedata.normalize("NFKC", name).casefold().replace("−", "-")
    sign = "-" if re.match(r"\W*-\d", text) else ""
    return sign + re.sub(r"[\W_]", "", text) or name
