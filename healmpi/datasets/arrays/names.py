"""Tells by their names which arrays of a file are samples, labels, owners and masks.

    x, y                               all samples. Also images and labels, data and target ...
    x_train, y_train, x_test, y_test   two parts, as in the MNIST file of Keras
    arr_0, arr_1                       samples and labels, as numpy.savez(FILE, x, y) names them

Token ids are called tokens or input_ids; the EXTRAS can come with them. Letter case is ignored.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from healmpi.datasets.data import EXTRAS
from healmpi.datasets.reading import Reading
from healmpi.datasets.targets import TOKENS

X, Y, OWNER = "x", "y", "owner"
SAMPLES = (
    *("x", "data", "image", "images", "feature", "features"),
    *("input", "inputs", "sample", "samples"),
)
TOKEN_IDS = ("token", "tokens", "input_ids")
LABELS = ("y", "label", "labels", "target", "targets", "class", "classes")
PARTS = {"": "", "train": "train", "training": "train", "test": "test", "testing": "test"}
PARTS |= dict.fromkeys(("val", "valid", "validation", "dev"), "val")
"""Prefixes and suffixes of these names, and the part that they refer to."""

_PART = "|".join(filter(None, PARTS))
NAME = re.compile(f"({_PART})?_?({'|'.join((*SAMPLES, *TOKEN_IDS, *LABELS, *EXTRAS))})_?({_PART})?")


def by_part(names: Sequence[str], words: Sequence[str]) -> dict[str, list[str]]:
    """The arrays whose name contains one of `words`, by the part that its rest names."""
    parts: dict[str, list[str]] = {}
    for name in names:
        match = NAME.fullmatch(name.lower())
        before, word, behind = match.groups("") if match else ("", "", "")
        if word in words and not (before and behind):
            parts.setdefault(PARTS[before or behind], []).append(name)
    return parts


def chosen(reading: Reading, arrays: Mapping[str, Any], is_public: bool) -> list[dict[str, str]]:
    """For each part of a file, the names of X and Y, and of OWNER and EXTRAS. Raises UsageError.

    - is_public: whether this is `data.test_file`, whose samples need no owners
    """
    names = [name for name in arrays if name not in map(str, reading.settings.drop)]
    if sorted(names) == ["arr_0", "arr_1"]:
        labels, samples = sorted(["arr_1", "arr_0"], key=lambda name: len(arrays[name].shape))
        parts = [{X: samples, Y: labels}]
    else:
        parts = _samples_and_labels(reading, names, is_public)
    if (owner := str(reading.settings.owner)) and not is_public:
        spellings = [owner, f"{owner}_train", f"train_{owner}"], [f"{owner}_test", f"test_{owner}"]
        for titles, possible in zip(parts, spellings, strict=False):
            titles.update((OWNER, name) for name in reversed(possible) if name in names)
        if OWNER not in parts[0]:
            others = ", ".join(sorted(set(names).difference(*map(dict.values, parts)))) or "none"
            raise reading.settings.refusal("owner", f"expected one of the other arrays: {others}")
    for titles in parts:
        own_part = next(iter(by_part([titles[X]], (*SAMPLES, *TOKEN_IDS))), "")
        # The training part can do without its name.
        accepted = ("train", "", own_part) if titles is parts[0] else (own_part,)
        for extra in EXTRAS:
            candidates = by_part(names, (extra,))
            titles.update((extra, candidates[part][0]) for part in accepted if part in candidates)
    return parts


def _samples_and_labels(
    reading: Reading, names: Sequence[str], is_public: bool
) -> list[dict[str, str]]:
    samples = by_part(names, SAMPLES) or by_part(names, TOKEN_IDS)
    labels = by_part(names, LABELS) or (samples if reading.wanted == TOKENS else {})
    pairs = {part: {X: samples[part][0], Y: labels[part][0]} for part in samples if part in labels}
    if "train" in pairs and "test" in pairs:
        pairs.pop("", None)
    rivals = [group for group in (*samples.values(), *labels.values()) if len(group) > 1]
    if "" in pairs and len(pairs) > 1:
        rivals.append([pair[X] for pair in pairs.values()])
    if rivals:
        problem = "several arrays could be the samples or the labels"
        advice = f"add all but one of these to data.drop: {', '.join(sorted(rivals[0]))}"
        raise reading.settings.refusal("drop", f"{problem}; {advice}")
    if is_public and "test" in pairs:
        return [pairs["test"]]
    training = pairs.get("") or pairs.get("train")
    if not training:
        raise reading.refused(
            "expected samples and labels, in arrays or npy files named (x, y), (images, labels), "
            "(data, target) or (x_train, y_train, x_test, y_test); "
            f"the file has {', '.join(sorted(names)) or 'none'}"
        )
    test = pairs.get("test") or pairs.get("val")
    return [training, test] if test else [training]
