"""Plans the label columns of a table as classes, numbers or flags. All functions raise UsageError."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence

import numpy as np

from healmpi.datasets.classes import PREDICTS, Measurements, NoClasses, classes_of
from healmpi.datasets.data import MOST_CLASSES
from healmpi.datasets.plan import Classes, Coding, ListedLabels, Numbers, OneHot, Targets
from healmpi.datasets.scaling import imprecision
from healmpi.datasets.tables import other_label
from healmpi.datasets.tables.decisions import SOURCE, Question, for_regression, undecided
from healmpi.datasets.tables.layout import FEWEST_COUNTED, FEWEST_OF_A_CLASS, MANY_CLASSES
from healmpi.datasets.tables.samples import Samples
from healmpi.datasets.targets import FLAGS, NUMBERS
from healmpi.settings import UsageError

_FIRST_ROWS = 50

_RARE = 10
"""A spelling counts as a mistake if it is this many times rarer than the correct one."""

_ANSWERS = frozenset({"ny", "jn", "ft", "fm", "mw"})
"""Pairs of letters that stand for words: no and yes, false and true, female and male."""

_JOINTS = "|;, "
"""Possible separators between labels in a cell. The first of them that occurs is used."""


def planned(samples: Samples, features: Sequence[int]) -> Targets | None:
    """What is predicted. One-hot labels can include the last of the features."""
    if not samples.layout.labels:
        return None
    if samples.reading.wanted not in (NUMBERS, FLAGS):
        return _one_hot(samples, features) or _classes(samples)
    return _listed(samples) if samples.layout.label in samples.texts else _numbers(samples)


def _numbers(samples: Samples) -> Numbers:
    layout = samples.layout
    numbers = np.column_stack([samples[place] for place in layout.labels])
    if problem := imprecision(numbers, samples.peers, samples.spread.file_of_rows):
        raise samples.settings.unusable(problem)
    for place, column in zip(layout.labels, numbers.astype(np.float32).T, strict=True):
        if samples.reading.wanted == FLAGS and len(wrong := column[~np.isin(column, (0, 1))]):
            raise samples.settings.unusable(
                f"{layout.title(place)} contains {wrong[0]:g}; with task.name = "
                "'multi-label', each column of data.label must contain only 0 and 1"
            )
    return Numbers(
        tuple(layout.labels), tuple(map(layout.name, layout.labels)) if layout.names else ()
    )


def _listed(samples: Samples) -> ListedLabels:
    """A column with lists of labels, such as `rain|wind`."""
    place = samples.layout.label
    title = samples.layout.title(place)
    texts = samples.texts[place].names
    joint = next((mark for mark in _JOINTS if any(mark in text for text in texts)), "")
    if not joint:
        raise samples.settings.refusal(
            "label",
            "task.name = 'multi-label' needs a list of columns with 0 and 1, or one column that "
            f"lists all labels of a sample, as in 'rain|wind'; {title} contains {texts[0]!r}",
        )
    # pandas writes a list as ['rain', 'wind'].
    lists = [{label.strip(" []'\"") for label in text.split(joint)} - {""} for text in texts]
    used = [
        lists[code] for code in np.flatnonzero(samples.spread.sizes(samples[place], len(texts)))
    ]
    names = sorted(set().union(*used))

    if twins := _first_alike(names, [name.casefold() for name in names]):
        raise samples.settings.unusable(
            f"{title}: the labels {twins} differ only in their spelling; spell them the same way"
        )
    samples.settings.require(
        len(names) <= MOST_CLASSES, f"{title} has more than {MOST_CLASSES} different labels"
    )
    if joint == " ":
        occurrences = [bytes(name in labels for labels in used) for name in names]
        if twins := _first_alike(names, occurrences):
            raise samples.settings.unusable(
                f"{title} seems to separate labels with spaces, but {twins} always occur together "
                "and may be one label; write | between labels"
            )
    numbers = {name: number for number, name in enumerate(names)}
    numbered = (
        tuple(sorted(numbers[name] for name in labels if name in numbers)) for labels in lists
    )
    return ListedLabels(place, tuple(numbered), tuple(names))


def _first_alike(names: Sequence[str], keys: Sequence[object]) -> str:
    """The first two names with equal keys, for a message; '' if all keys differ."""
    first_with: dict[object, str] = {}
    for name, key in zip(names, keys, strict=True):
        if first_with.setdefault(key, name) != name:
            return f"{first_with[key]!r} and {name!r}"
    return ""


def _one_hot(samples: Samples, features: Sequence[int]) -> OneHot | None:
    """The last columns, if in each line exactly one of them is 1 and the others are 0."""
    layout = samples.layout
    peers = samples.peers
    texts = samples.texts[layout.label].names
    last = max(set(range(layout.width)).difference([layout.owner, layout.part]))
    if layout.has_known_label or layout.label != last or set(texts) != {"0", "1"}:
        return None
    has_class = samples[layout.label] == texts.index("1")
    places: list[int] = []
    for place in reversed(features):
        # The number of a category depends on the order of the lines.
        if place != layout.label - 1 - len(places) or (peers.is_local and place in samples.texts):
            return None
        column = samples[place]
        if not peers.all("checks", np.isin(column, (0, 1)).all() and not column[has_class].any()):
            return None
        has_class |= column == 1
        places.insert(0, place)
        if peers.all("checks", has_class.all()):
            are_used = peers.any("checks", [bool(samples[mark].any()) for mark in places]).all()
            if len(places) == len(features) or not are_used:
                return None
            return OneHot(tuple(places), tuple(layout.names[place : layout.label + 1]))
    return None


def copies(samples: Samples, features: Sequence[int], classes: Classes) -> list[int]:
    """The features whose values correspond exactly to the classes, unless all do."""
    peers = samples.peers
    if samples.spread.size() < 5 * FEWEST_COUNTED:
        return []
    y = classes.coding.numbers_in(samples.columns)
    # The first rows rule out most columns.
    may_be_copy = _follow_classes(samples.columns.block(slice(_FIRST_ROWS)), y[:_FIRST_ROWS])
    copied = []
    for place in features:
        if place in samples.layout.kept:
            continue
        own = []
        fits = may_be_copy[samples.columns.in_matrix[place]] and _follow_classes(samples[place], y)
        if fits:
            present, first_rows = np.unique(y, return_index=True)
            own = list(zip(present.tolist(), samples[place][first_rows].tolist(), strict=True))
        if peers.all("checks", fits and _is_one_to_one(own)) and _is_one_to_one(
            peers.union("categories and classes", own)
        ):
            copied.append(place)
    return copied if len(copied) < len(features) else []


def _follow_classes(cells: np.ndarray, y: np.ndarray) -> np.ndarray:
    """For each column, whether all samples of a class have the same cell."""
    of_class = np.empty((y.max(initial=0) + 1, *cells.shape[1:]))
    of_class[y] = cells
    return (cells == of_class[y]).all(axis=0)


def _is_one_to_one(pairs: Sequence[tuple[int, float]]) -> bool:
    return all(len(set(side)) == len(pairs) for side in zip(*pairs, strict=True))


def _classes(samples: Samples) -> Classes:
    layout = samples.layout
    place = layout.label
    texts = samples.texts[place].names
    is_number = [
        samples.table.is_number(text) and text.casefold() not in ("true", "false") for text in texts
    ]
    sizes = samples.spread.sizes(samples[place], len(texts))
    _check_labels(samples, sizes, is_number)

    labels = np.array([*map(samples.table.number, texts)] if all(is_number) else texts)
    try:
        names = classes_of(labels[sizes > 0], count=int(sizes.sum()))
    except NoClasses as error:
        problem = f"{error} (the labels come from {layout.title(place)}; set data.label to use another column)"
        if isinstance(error, Measurements):
            raise for_regression(samples.settings, problem) from error
        if not all(is_number):
            other_label.ask(samples, problem, SOURCE)
        raise samples.reading.refused(problem) from error
    numbers = {label: number for number, label in enumerate(names)}
    by_code = {
        code: numbers[label] for code, label in enumerate(labels.tolist()) if label in numbers
    }
    return Classes(
        Coding.of(place, by_code), len(names), tuple(names.values()), are_exact=place in layout.kept
    )


def _check_labels(samples: Samples, sizes: np.ndarray, is_number: Sequence[bool]) -> None:
    """Refuse labels that are ids or counts, or that have slips. The arguments are by text."""
    layout = samples.layout
    title = layout.title(layout.label)
    count = sizes.sum()
    different = np.count_nonzero(sizes)
    are_many = different > max(MANY_CLASSES, count / FEWEST_OF_A_CLASS)
    are_names = not all(is_number) and (any(is_number) or 2 * different > count)
    if are_many and (are_names or other_label.is_bookkeeping(layout.name(layout.label))):
        problem = f"{title} was taken for the labels, but has {different} different values"
        other_label.ask(samples, f"{problem} in {count} samples; data.label chooses the labels")
    if not all(is_number) and layout.label not in layout.kept:
        if any(is_number):
            raise _numbers_and_texts(samples, sizes, is_number, bool(are_many))
        check_spelling(samples, layout.label)
    if are_many and all(is_number) and not layout.has_known_label:
        raise for_regression(
            samples.settings,
            f"{title} is used as the label column, but has {different} different numbers in "
            f"{count} samples; {PREDICTS}, set data.label to another column, or set "
            f"data.label = {layout.label + 1} to confirm this one",
        )


def _numbers_and_texts(
    samples: Samples, sizes: np.ndarray, is_number: Sequence[bool], are_many: bool
) -> UsageError:
    place = samples.layout.label
    texts = samples.texts[place]
    odd = is_number.index(not is_number[0])
    problem = (
        f"{texts.lines[odd]}, {samples.layout.title(place)}: the label {texts.names[odd]!r} is "
        f"{'a number' if is_number[odd] else 'text'}, but the first label, {texts.names[0]!r}, is not"
    )
    ways = "correct it, or empty the cell to leave out the sample"
    if are_many or min(sizes[0], sizes[odd]) < FEWEST_OF_A_CLASS:
        return samples.settings.unusable(f"{problem}; {ways}")
    ways += f", or set {samples.settings.extended('keep', [place])} if both are classes"
    answer = {"keep": (samples.layout.named(place),)}
    return undecided(samples.settings, Question(problem, ways, answer, "both are classes"))


def check_spelling(samples: Samples, place: int) -> None:
    """Refuse two labels or owners in a column that are probably the same word.

    This is assumed if they differ only in case or spaces. If they also differ in punctuation,
    one of them must be rare.
    """
    names = samples.texts[place].names
    sizes = samples.spread.sizes(samples[place], len(names))
    # Single letters such as a and A can be distinct classes, unless they are answers: y, Y and n.
    are_answers = "".join(sorted({name.casefold() for name in names})) in _ANSWERS
    are_letters = all(len(name) == 1 for name in names) and not are_answers
    first_bare: dict[str, int] = {}
    first_folded: dict[str, int] = {}
    for code in np.argsort(-sizes, kind="stable")[: np.count_nonzero(sizes)].tolist():
        same = first_folded.setdefault("".join(names[code].casefold().split()), code)
        if same != code and not are_letters:
            raise _two_spellings(samples, place, code, same)
        similar = first_bare.setdefault(_bare(names[code]), code)
        if _RARE * sizes[code] < sizes[similar]:
            raise _two_spellings(samples, place, code, similar)


def _two_spellings(samples: Samples, place: int, rare: int, usual: int) -> UsageError:
    texts = samples.texts[place]
    is_owner = place == samples.layout.owner
    both = f"{'owners' if is_owner else 'labels'} {texts.names[rare]!r} and {texts.names[usual]!r}"
    if samples.peers.is_local:
        both += f" ({texts.lines[usual]})"
    return samples.settings.unusable(
        f"{texts.lines[rare]}, {samples.layout.title(place)}: the {both} differ only in their "
        f"spelling; spell them the same way, or set {samples.settings.extended('keep', [place])} "
        f"to treat them as different {'owners' if is_owner else 'classes'}"
    )


def _bare(name: str) -> str:
    """A text without case, punctuation and spaces. A number keeps its sign."""
    text = unicodedata.normalize("NFKC", name).casefold().replace("−", "-")
    sign = "-" if re.match(r"\W*-\d", text) else ""
    return sign + re.sub(r"[\W_]", "", text) or name
