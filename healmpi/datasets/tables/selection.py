"""Chooses the rows and columns of a table that are used, and finds their owners and parts.

Columns that only number or name the samples or repeat the labels are left out, and so are samples
with empty cells. If something is ambiguous, the file is rejected and the error names the option
that resolves the ambiguity. A column that clearly assigns samples to the training or test part
determines the split. Any other column that seems to give a sample's part, fold or client
(roles.py) counts as ambiguous, unless `data.owner` names it.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping, Sequence

import numpy as np

from healmpi.datasets import uncorrected_data
from healmpi.datasets.splits.labels import plain
from healmpi.datasets.tables import roles, targets
from healmpi.datasets.tables.agreement import IDS_DIFFERENT, MOST_DIFFERENT
from healmpi.datasets.tables.cells import Texts
from healmpi.datasets.tables.columns import (
    FEWEST_COUNTED,
    FILL,
    Columns,
    column_and_value,
)
from healmpi.datasets.tables.decisions import Question, undecided
from healmpi.datasets.tables.samples import Samples
from healmpi.datasets.tables.text_columns import EMPTY
from healmpi.datasets.targets import CLASSES
from healmpi.datasets.user_files import in_order, part_of

_SHOWN = 10

ALL_DIFFERENT = "with a different text in nearly every sample"


def owners(samples: Samples) -> tuple[np.ndarray | None, tuple[str, ...]]:
    """The owner of each sample, int64 [samples] with -1 for unknown, and the owners' names."""
    columns, place = samples.columns, samples.columns.owner
    if place is None:
        return None, ()
    codes, names = samples.values[:, columns.features.index(place)], samples.texts[place].names
    if place not in columns.kept and not all(map(str.isdecimal, names)):
        targets.check_spelling(samples, place, codes)
    # pandas writes whole numbers as 3.0 if a cell is empty.
    names = [re.sub(r"^(\d+)[.,]0+$", r"\1", name) for name in names]
    owners = sorted({*names}, key=in_order)
    places = np.array([*map(owners.index, names), -1])
    return places[np.where(np.isnan(codes), -1, codes).astype(np.int64)], tuple(owners)


def parts(samples: Samples) -> np.ndarray | None:
    """The part of each sample: 1 for test, 0 for training, -1 for neither.

    The column that assigns the parts is stored as `columns.part`. Returns None if there is no
    such column.
    """
    if (chosen := samples.columns.part) is not None:
        column, names = (
            samples.values[:, samples.columns.features.index(chosen)],
            samples.texts[chosen].names,
        )
        named = _named_parts(samples, chosen)
        return _assigned(column, {code: named[name] for code, name in enumerate(names)})
    for at, place in enumerate(samples.columns.features):
        name, column = samples.columns.name(place), samples.values[:, at]
        if place in samples.columns.kept or place == samples.columns.owner:
            continue
        if place in samples.texts:
            known = dict(enumerate(samples.texts[place].names))
        elif roles.may_have_role(name) and not _is_own_id(samples, place, column):
            known = {int(one): one for one in _samples_by_value(samples, column, None)}
        else:
            continue
        if parts := roles.parts(name, known.values()):
            samples.columns = samples.columns._replace(part=place)
            return _assigned(column, {code: parts[value] for code, value in known.items()})
    return None


def _assigned(column: np.ndarray, parts: Mapping[int, str]) -> np.ndarray:
    """The result of `parts`, from the part that each value of a column stands for."""
    test = "test" if "test" in parts.values() else "val"
    found = np.full(len(column), -1)
    for code, part in parts.items():
        if part in ("train", test):
            found[column == code] = part == test
    return found


def _named_parts(samples: Samples, place: int) -> dict[str, str]:
    """The part for each text in the column that `data.split` names. Raises UsageError."""
    columns, texts = samples.columns, samples.texts[place].names
    value = column_and_value(samples.settings.split, columns.names)[1]
    if value is not None:
        found = {one: "test" if plain(one) == plain(value) else "train" for one in texts}
    else:
        found = roles.flags(columns.name(place), texts) or {
            one: part_of(re.sub(r"[\W\d_]", "", one)) for one in texts
        }
    if "train" in found.values() and {*found.values()} & {"test", "val"}:
        return found
    some = sorted(texts, key=in_order)
    there = ", ".join(map(repr, some[:5])) + " ..." * (len(some) > 5)
    allowed = (
        f"expected a column with both parts, but {columns.title(place)} has {there or 'nothing'}"
    )
    if len(some) > 1:
        way = f"data.split={columns.named(place)}={some[-1]}"
        allowed += f"; name the value of the test part, as in --set {shlex.quote(way)}"
    raise samples.settings.refusal("split", allowed)


def check_roles(samples: Samples) -> None:
    """Raise UsageError if columns assign samples to a part or client.

    The features are checked, and so is the label column unless `has_known_label` is set.
    """
    columns, found = samples.columns, dict[int, str]()
    known = columns.labels if columns.has_known_label else []
    for at, place in enumerate([*columns.features, *columns.labels]):
        name, column = columns.name(place), samples.values[:, at]
        if place in (*columns.kept, *known, columns.owner, columns.part):
            continue
        if place not in columns.labels and _is_own_id(samples, place, column):
            continue
        texts = samples.texts.get(place)
        counts = dict.fromkeys(texts.names, 1) if texts else {}
        if roles.may_have_role(name):
            counts = _samples_by_value(samples, column, texts)
        if what := roles.role(name, counts):
            found[place] = what
    if not found:
        return
    listed = ", ".join(f"{columns.title(place)} names {what}" for place, what in found.items())
    them = "them" if len(found) > 1 else "it"
    ways = [f"{samples.settings.extended('drop', found)} to leave {them} out"]
    if features := [place for place in found if place != columns.label]:
        use = "to use them as features" if len(features) > 1 else "to use it as a feature"
        ways.append(f"{samples.settings.extended('keep', features)} {use}")
    parts = roles.PART, roles.FOLD
    clients = [place for place, what in found.items() if what not in parts]
    if columns.owner is None and len(clients) == 1 and not samples.peers.is_local:
        way = f"data.owner = {clients[0] + 1} with data.partition = 'natural'"
        ways.append(f"{way} to give each owner a node")
    if columns.label in found:
        number = columns.label + 1
        ways.append(f"data.label = {number} to use column {number} as labels")
    answer: dict[str, object] = {"drop": tuple(map(columns.named, found))}
    effect = "left out"
    if len(found) == 1 and columns.part is None and not samples.settings.folder:
        ((place, what),) = found.items()
        if what == roles.PART:
            answer, effect = {"split": columns.named(place)}, "the training and test parts"
        elif what == roles.FOLD:
            ways.append(f"data.split = '{columns.named(place)}=VALUE' to test on one fold")
    raise undecided(samples.settings, Question(listed, f"set {', or '.join(ways)}", answer, effect))


def useless(samples: Samples) -> dict[int, str]:
    """Features without information, by their index in `values`, and the reason."""
    columns, numbers, others = samples.columns, dict[int, str](), dict[int, str]()
    for at, place in enumerate(columns.features):
        column, is_kept = samples.values[:, at], place in columns.kept
        if place == columns.owner:
            others[at] = "with the sample owners"
        elif place == columns.part:
            others[at] = "with the train/test split (which is applied)"
        elif place in samples.texts:
            is_filled = samples.settings.gaps == FILL and samples.spread.count(np.isnan(column)) > 0
            if len(samples.texts[place].names) + is_filled < 2:
                others[at] = "with a constant value"
            elif not is_kept and _is_own_id(samples, place, column):
                others[at] = "with sample names"
            elif (
                not is_kept
                and _are_all_different(samples, column, samples.texts[place])
                and not uncorrected_data.tolerates(f"{samples.title(at)} {ALL_DIFFERENT} is used")
            ):
                others[at] = ALL_DIFFERENT
        elif samples.peers.all("checks", np.isnan(column[:1]).all() and np.isnan(column).all()):
            numbers[at] = "with only empty cells"
        elif is_kept:
            continue
        elif _is_own_id(samples, place, column):
            numbers[at] = "with sample ids"
        elif samples.peers.is_local:
            continue  # `agreement.about_ids` has asked about the others
        elif _counts(column, place, columns):
            numbers[at] = "with sample ids"
        elif _may_be_id(column, place, columns):
            ways = (
                f"set {samples.settings.extended('drop', [place])} to leave it out, "
                f"or {samples.settings.extended('keep', [place])} to use it as a feature"
            )
            problem = f"{columns.title(place)} could be a sample id or a feature"
            answer = {"drop": (columns.named(place),)}
            raise undecided(samples.settings, Question(problem, ways, answer, "left out"))
    return numbers | others


def whole(samples: Samples, taken: Sequence[int]) -> np.ndarray:
    """For each sample, whether it has all the cells that it needs: bool [samples].

    Raises UsageError if fewer than half of the samples are left, or only one class.
    """
    labels = range(len(samples.columns.features), samples.values.shape[1])
    taken = () if samples.settings.gaps == FILL else taken
    empty = np.isnan(samples.values).take([*taken, *labels], axis=1)
    spread, is_one_left = samples.spread, False
    whole, holes = ~empty.any(axis=1), spread.count(empty)[: len(taken)]
    left, total = spread.count(whole), spread.size()
    if samples.wanted == CLASSES and left > 1:
        label, count = samples.values[:, -1], len(samples.texts[samples.columns.label].names)
        before, after = (spread.sizes(one, count) for one in (label, np.where(whole, label, -1)))
        is_one_left = len(np.flatnonzero(before)) > 1 == len(np.flatnonzero(after))
    are_few = 2 * left < total
    if (are_few or is_one_left) and holes.any():
        most, *others = np.argsort(-holes, kind="stable")[:_SHOWN].tolist()
        place = samples.columns.features[taken[most]]
        also = [samples.title(taken[at]) for at in others if 4 * holes[at] > total]
        problem = (
            f"only {left} of {total} samples have no empty cell"
            f"{'' if are_few else ', all of one class'}; {samples.columns.title(place)} has the most "
            f"empty cells{', then ' * bool(also)}{', '.join(also)}"
        )
        ways = (
            f"set {samples.settings.extended('drop', [place])} to leave it out, "
            "or data.gaps = 'fill' to fill the gaps"
        )
        raise undecided(samples.settings, Question(problem, ways, {"gaps": FILL}, "gaps filled"))
    return whole


def name_gaps(samples: Samples, taken: Sequence[int]) -> int:
    """Give gaps in columns of texts a category of their own. Returns the number of all gaps."""
    count = 0
    for at in taken if samples.settings.gaps == FILL else ():
        column, texts = samples.values[:, at], samples.texts.get(samples.columns.features[at])
        count += (gaps := samples.spread.count(np.isnan(column)))
        if texts and gaps:
            texts.rename(column, texts.names, EMPTY)
    return count


def _samples_by_value(samples: Samples, column: np.ndarray, texts: Texts | None) -> dict[str, int]:
    """Number of samples for each text or whole number; empty if there are other numbers."""
    there = column[~np.isnan(column)]
    if samples.peers.any("checks", (there != np.floor(there)).any()):
        return {}
    found = samples.peers.union("categories and classes", np.unique(there).tolist())
    codes = np.where(np.isnan(column), -1, np.searchsorted(found, column))
    names = [texts.names[int(one)] if texts else str(int(one)) for one in found]
    return dict(zip(names, samples.spread.sizes(codes, len(found)).tolist(), strict=True))


def _is_own_id(samples: Samples, place: int, column: np.ndarray) -> bool:
    """Whether a column is named like an id and has a different whole number for each sample.

    The numbers can also be indices of texts. With `data.local`, others need only differ in a file.
    """
    if not roles.like_id(samples.columns.name(place)):
        return False
    count = samples.spread.count(~np.isnan(column))
    if place in samples.texts:
        return (
            count > 1 and samples.spread.sizes(column, len(samples.texts[place].names)).max() == 1
        )
    if samples.peers.is_local:
        shares = samples.spread.by_file("checks", column, lambda own: _share_of_different(own) == 1)
        return count > 1 and all(shares.values())
    return count > 1 and _share_of_different(column[~np.isnan(column)]) == 1


def _are_all_different(samples: Samples, column: np.ndarray, texts: Texts) -> bool:
    """Whether the texts of a column are names or sentences, not categories."""
    filled = samples.spread.count(~np.isnan(column))
    return len(texts.names) >= max(FEWEST_COUNTED, MOST_DIFFERENT * filled)


def _share_of_different(column: np.ndarray) -> float:
    """Ratio of distinct values to samples; 0 unless all values are whole numbers."""
    return len(np.unique(column)) / len(column) if (column == np.floor(column)).all() else 0.0


def _counts(column: np.ndarray, place: int, columns: Columns) -> bool:
    """Whether a column numbers the samples.

    Such a column counts up from 0 or 1, line by line. The order does not matter if the column is
    named like an id, or if it is the first column of a table without a header.
    """
    if len(column) < FEWEST_COUNTED:
        return False
    if column[0] in (0, 1) and column[2] == column[0] + 2 and (np.diff(column) == 1).all():
        return True
    if columns.names and roles.is_id(columns.names[place]):
        return _share_of_different(column) > IDS_DIFFERENT
    if columns.names or place or column.min() not in (0, 1):
        return False
    return np.array_equal(np.sort(column), np.arange(len(column)) + column.min())


def _may_be_id(column: np.ndarray, place: int, columns: Columns) -> bool:
    """Whether an unnamed first column has large whole numbers that are nearly all different."""
    if columns.names or place or len(column) < 5 * FEWEST_COUNTED or np.isnan(column).any():
        return False
    return column.min() >= 1000 and _share_of_different(column) > IDS_DIFFERENT
