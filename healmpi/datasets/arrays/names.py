"""The names by which arrays say what they hold, and to which part of a data set they belong."""

from __future__ import annotations

import re
from collections.abc import Sequence

from healmpi.datasets.data import EXTRAS

SAMPLES = (
    *("x", "data", "image", "images", "feature", "features"),
    *("input", "inputs", "sample", "samples"),
)
TOKEN_IDS = ("token", "tokens", "input_ids")
LABELS = ("y", "label", "labels", "target", "targets", "class", "classes")
"""Names of arrays, in lower case. Upper case is accepted as well."""

PARTS = {"": "", "train": "train", "training": "train", "test": "test", "testing": "test"}
PARTS |= dict.fromkeys(("val", "valid", "validation", "dev"), "val")
"""Prefixes and suffixes of these names, and the part that they refer to."""

_PART = "|".join(filter(None, PARTS))
NAME = re.compile(
    rf"(?P<before>{_PART})?_?(?P<what>{'|'.join((*SAMPLES, *TOKEN_IDS, *LABELS, *EXTRAS))})_?(?P<behind>{_PART})?"
)


def by_part(names: Sequence[str], words: Sequence[str]) -> dict[str, list[str]]:
    """The arrays whose name contains one of `words`, by part.

    The rest of the name determines the part.
    """
    parts: dict[str, list[str]] = {}
    for name in names:
        match = NAME.fullmatch(name.lower())
        if match and match["what"] in words and not (match["before"] and match["behind"]):
            parts.setdefault(PARTS[match["before"] or match["behind"] or ""], []).append(name)
    return parts
