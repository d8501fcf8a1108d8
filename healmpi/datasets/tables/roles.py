"""Infers from a column's name what it contains: labels, ids, a part (train, test) or a client.

Columns that assign samples to a part or client are neither features nor labels.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping

from healmpi.datasets.splits.labels import plain
from healmpi.datasets.user_files import part_of

LABEL_NAMES = frozenset(
    {
        *("label", "labels", "class", "classes", "target", "targets", "y"),
        *("species", "category", "diagnosis", "outcome", "survived"),
        *("klasse", "kategorie", "etikett", "ziel", "clase", "etiqueta", "classe", "étiquette"),
        "cible",
    }
)
"""Names of label columns, in lower case."""

_ID = re.compile(
    r"(?:^|[^a-z])(?:id|ids|uuid|guid|index|idx|row|rows|row ?names?|nr|no|unnamed: \d+)\.?$|^#$|^$"
)
"""Endings of the names of columns that number or name the samples, in lower case."""

FLAGS = frozenset(
    {
        *("train", "istrain", "istraining", "intrain", "istest", "istesting", "intest"),
        *("isval", "isvalid", "isvalidation"),
    }
)
FOLDS = frozenset({"fold", "folds", "kfold", "cvfold"})
CLIENTS = frozenset(
    {
        *("client", "user", "username", "participant", "subject", "patient", "person", "customer"),
        *("worker", "writer", "speaker"),
        *("hospital", "clinic", "site", "center", "centre", "institution", "station", "silo"),
        *("node", "device"),
    }
)
"""Names of columns that give a sample's part (FLAGS), fold (FOLDS) or client (CLIENTS).

They are in lower case, without spaces or punctuation.
"""

_NAMED = frozenset({"user", "username", "participant", "hospital", "clinic"})
"""Client columns whose texts name clients. In `device`, texts may be categories: phone, tablet."""

_IDS = frozenset({"id", "ids", "uid", "uuid", "guid", "nr", "no", "nbr"})
_GROUPS = frozenset({"id", "uid", "uuid", "guid"})
"""Names of columns that identify a group of samples, or single samples if all values differ."""

PART = "the part of a sample, training or test"
FOLD = "the cross-validation fold of a sample"

_YES = frozenset({"1", "t", "true", "y", "yes"})
_TRUTHS = _YES | {"0", "f", "false", "n", "no"}

_LEAST_SHARE = 0.05
"""Smallest ratio of the rarest to the most frequent value in a column of clients or folds.

Clients and folds have similar numbers of samples. In a column of counts, such as hospital stays,
large values are much rarer.
"""


_RESULTS = frozenset({"outcome", "label", "target"})
_LABELS = _RESULTS | {
    *("diagnosis", "diagnose", "class", "klasse", "species", "category"),
    *("status", "result", "ergebnis"),
}
"""Words for labels. Columns named after one of _RESULTS are hardly ever features."""

_QUALIFIERS = frozenset({"final", "primary", "main", "principal", "true", "actual", "binary"})
"""Words that do not change what a label is, as in `Final diagnosis`."""

_ADDED = re.compile(
    r"\(.*?\)|\d+\s*(?:[dhmy]|days?|hours?|months?|years?)(?![^\W\d_])", re.IGNORECASE
)
"""Additions to names, as in `Outcome (0/1)` and `outcome_30d`."""

_ATTRIBUTES = frozenset(
    {
        *("sex", "gender", "geschlecht", "age", "alter", "weight", "height", "bmi", "race"),
        *("ethnicity", "smoker", "smoking", "ward", "city", "country", "region", "postcode"),
        *("date", "year", "month", "day", "time", "name", "comment", "comments", "note", "notes"),
    }
)
"""Words for columns that are hardly ever labels if another column is named like one."""

_HOLDERS = CLIENTS | {"mrn", "ssn", "account", "passenger", "student", "employee", "member"}
_NUMBERED = frozenset({"case", "record", "medical", "sample", "order", "invoice", "ticket"})
"""Words for things that have an id. Those in _NUMBERED count only with a word such as `number`."""


def is_id(name: str) -> bool:
    """Whether a column with this name numbers or names the samples."""
    return bool(_ID.search(re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name).casefold()))


def like_label(name: str) -> bool:
    """Whether a name contains one word for labels and otherwise only qualifiers."""
    words = _words(_ADDED.sub("", name))
    return sum(word in _LABELS for word in words) == 1 and {*words} <= _LABELS | _QUALIFIERS


def like_result(name: str) -> bool:
    """Whether a name is like a label and has a word of _RESULTS, which rarely names a feature."""
    return like_label(name) and not _RESULTS.isdisjoint(_words(name))


def like_attribute(name: str) -> bool:
    """Whether a column with this name is hardly ever the label."""
    words = {*_words(_ADDED.sub("", name))} - {"patient"}
    return bool(words) and words <= _ATTRIBUTES


def like_id(name: str) -> bool:
    """Whether a name is that of an id, such as `Customer`, `MRN` or `Case number`."""
    words = {*_words(name)}
    rest = words - _IDS - {"number", "num"}
    return bool(rest) and rest <= (_HOLDERS if rest == words else _HOLDERS | _NUMBERED)


def may_have_role(name: str) -> bool:
    """Whether a name suggests a part, fold or client, so the column's values must be checked."""
    words = _words(name)
    return "".join(words) in FLAGS | FOLDS or _client(words) != ""


def parts(name: str, values: Collection[str]) -> dict[str, str]:
    """Map each value of a column to 'train', 'test' or 'val'.

    The result is empty unless the column clearly assigns samples to parts.
    """
    named = _named_parts(values)
    if {*named.values()} > {"train"}:
        return named
    called = "".join(_words(name))
    # A column called `train` can also be about trains.
    return flags(name, values) if called in FLAGS - {"train"} else {}


def _named_parts(values: Collection[str]) -> dict[str, str]:
    """The part that each value names; empty if any value names none."""
    named = {}
    for value in values:
        named[value] = part_of(re.sub(r"[\W\d_]", "", value))
        if not named[value]:
            return {}
    return named


def flags(name: str, values: Collection[str]) -> dict[str, str]:
    """Like `parts`, for a column of yes and no whose name says which part yes stands for."""
    called = "".join(_words(name))
    truths = {value: plain(value) for value in values}
    named = {part_of(word) for word in _words(name)} - {""}
    if called in FLAGS:
        named = {"train" if "train" in called else "test"}
    if len(named) != 1 or len(truths) != 2 or not {*truths.values()} <= _TRUTHS:
        return {}
    yes, no = ("train", "test") if "train" in named else ("test", "train")
    return {value: yes if truth in _YES else no for value, truth in truths.items()}


def role(name: str, counts: Mapping[str, int]) -> str:
    """The role of a column, such as "the client of a sample"; '' if it can be a feature.

    - name: name of the column; empty if the table has no header
    - counts: number of samples for each value; whole numbers are written without decimal mark
    """
    if not counts:
        return ""
    words = _words(name)
    values = {value.casefold() for value in counts}
    called = "".join(words)
    is_flag = called in FLAGS and len(counts) == 2 and values <= _TRUTHS
    if is_flag or parts(name, counts):
        return PART
    if called in FOLDS and _are_numbered(counts):
        return FOLD
    client = _client(words)
    if client and len(counts) > 1:
        named = (
            client in _NAMED and len(counts) > 2 and not any(value.isdecimal() for value in counts)
        )
        if len(words) > 1 or "#" in name or named or _are_numbered(counts):
            return f"the {client} of a sample"
    return ""


def _words(name: str) -> list[str]:
    """The words in a name: clientId, client_id and Client ID are `client` and `id`."""
    return re.findall(r"[^\W\d_]+", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name).casefold())


def _client(words: list[str]) -> str:
    """The kind of client that a name refers to; empty if there is none."""
    if len(words) == 1 and words[0] in _GROUPS:
        return "group"
    rest = [word for word in words if word not in _IDS]
    return rest[0] if len(rest) == 1 and rest[0] in CLIENTS else ""


def _are_numbered(counts: Mapping[str, int]) -> bool:
    """Whether the values merely enumerate things.

    Examples are client_1, client_2 ...; A, B, C ...; and 1, 2, 3 ... if each occurs often.
    """
    if all(value.isdecimal() for value in counts):
        return (
            len(counts) > 2
            and sum(counts.values()) >= 2 * len(counts)
            and min(counts.values()) >= _LEAST_SHARE * max(counts.values())
        )
    letters = [chr(ord("A") + at) for at in range(len(counts))]
    if sorted(value.upper() for value in counts) == letters:
        return True
    return (
        all(value[-1:].isdecimal() for value in counts)
        and len({re.sub(r"\d+$", "", value) for value in counts}) == 1
    )
