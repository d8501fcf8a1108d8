"""Tells by their names which arrays of a file are samples, labels, owners and masks.

    x, y                               all samples. Also images and labels, data and target ...
    x_train, y_train, x_test, y_test   two parts, as in the MNIST file of Keras
    arr_0, arr_1                       samples and labels, as numpy.savez(FILE, x, y) names them

Token ids are called tokens or input_ids; attention_mask, token_type_ids and position_ids can come
with them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from healmpi.datasets.arrays.names import LABELS, SAMPLES, TOKEN_IDS, by_part
from healmpi.datasets.columns import OWNER, X, Y
from healmpi.datasets.data import EXTRAS
from healmpi.datasets.reading import Reading
from healmpi.datasets.targets import TOKENS

Titles = dict[str, str]
"""The name in the file of each column of a part."""


def chosen(
    reading: Reading,
    names: Sequence[str],
    axes_of: Callable[[str], int],
    are_files: bool,
    is_public: bool,
) -> list[Titles]:
    """The arrays of each part of a file. Raises UsageError.

    - names, axes_of: all arrays, and the number of axes of each
    - are_files: whether each is an npy file
    - is_public: whether this is `data.test_file`, whose samples need no owners
    """
    names = [name for name in names if name not in map(str, reading.settings.drop)]
    if sorted(names) == ["arr_0", "arr_1"]:
        labels, samples = sorted(["arr_1", "arr_0"], key=axes_of)
        parts = [{X: samples, Y: labels}]
    else:
        parts = _samples_and_labels(reading, names, are_files, is_public)
    if reading.settings.owner != "" and not is_public:
        _add_owners(reading, parts, names)
    _add_extras(parts, names)
    return parts


def _samples_and_labels(
    reading: Reading, names: Sequence[str], are_files: bool, is_public: bool
) -> list[Titles]:
    samples = by_part(names, SAMPLES) or by_part(names, TOKEN_IDS)
    labels = by_part(names, LABELS)
    if reading.wanted == TOKENS and not labels:
        labels = samples
    pairs = {part: {X: samples[part][0], Y: labels[part][0]} for part in samples if part in labels}
    if "train" in pairs and "test" in pairs:
        pairs.pop("", None)

    rivals = [group for group in (*samples.values(), *labels.values()) if len(group) > 1]
    if "" in pairs and len(pairs) > 1:
        rivals.append([pair[X] for pair in pairs.values()])
    if rivals:
        raise reading.settings.refusal(
            "drop",
            "several arrays could be the samples or the labels; add all but one of these to "
            f"data.drop: {', '.join(sorted(rivals[0]))}",
        )

    if is_public and "test" in pairs:
        return [pairs["test"]]
    if training := pairs.get("") or pairs.get("train"):
        test = pairs.get("test") or pairs.get("val")
        return [training, test] if test else [training]
    if are_files:
        raise reading.refused(
            "expected samples and labels, as in x.npy with y.npy beside it, or x_train.npy with "
            "y_train.npy; a single array is enough only for task.name = 'next-token'"
        )
    raise reading.refused(
        "expected arrays named (x, y), (images, labels), (data, target) or (x_train, "
        f"y_train, x_test, y_test); the file has {', '.join(sorted(names)) or 'none'}"
    )


def _add_owners(reading: Reading, parts: list[Titles], names: Sequence[str]) -> None:
    owner = str(reading.settings.owner)
    of_training = [owner, f"{owner}_train", f"train_{owner}"]
    of_test = [f"{owner}_test", f"test_{owner}"]
    if set(of_training).isdisjoint(names):
        others = ", ".join(sorted(set(names).difference(*(titles.values() for titles in parts))))
        raise reading.settings.refusal(
            "owner", f"expected one of the other arrays: {others or 'none'}"
        )
    for titles, spellings in zip(parts, (of_training, of_test), strict=False):
        if present := [name for name in spellings if name in names]:
            titles[OWNER] = present[0]


def _add_extras(parts: list[Titles], names: Sequence[str]) -> None:
    for titles in parts:
        own_part = next(iter(by_part([titles[X]], (*SAMPLES, *TOKEN_IDS))), "")
        # The training part can do without its name.
        accepted = (own_part, "", "train") if titles is parts[0] else (own_part,)
        for extra in EXTRAS:
            candidates = by_part(names, (extra,))
            if present := [candidates[part][0] for part in accepted if part in candidates]:
                titles[extra] = present[0]
