"""Reads the JSON files of LEAF (Caldas et al. 2018), in which users own the samples.

    {"users": ["ann"], "num_samples": [2], "user_data": {"ann": {"x": [...], "y": [...]}}}

A sample is a list of numbers with a class, as in FEMNIST; a text whose target is the next character,
as in Shakespeare; a text with a class, as in Sent140; or the name of an image file, as in CelebA.
"""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets.arrays.targets import first_unusable
from healmpi.datasets.assembly import Meaning, Part, assemble
from healmpi.datasets.classes import NoClasses, classes_of
from healmpi.datasets.data import Dataset
from healmpi.datasets.images import decoding
from healmpi.datasets.reading import Reading
from healmpi.datasets.sentences import encoding
from healmpi.datasets.sentences.options import refuse_unused
from healmpi.datasets.summaries import left_out
from healmpi.datasets.targets import FLAGS, NUMBERS, TOKENS
from healmpi.datasets.user_files import UserFile, UserFiles, numbered
from healmpi.files.nesting import parse_json
from healmpi.settings import UsageError, error_text

_SIDE = 28  # FEMNIST's images are lists of 784 numbers
_TWEET = 4
"""A sample of Sent140 has an id, a date, a query, a user and the tweet, and may name its part."""

_PHOTOS = "img_align_celeba"


class _User(NamedTuple):
    """The samples of a user in one file.

    - x: [samples, length], float32 or uint32 for characters; or [samples, 1], strings as objects
    - y: a float32 or a character for each sample
    """

    name: str
    is_test: bool
    x: np.ndarray
    y: np.ndarray


def load(reading: Reading, files: UserFiles, seed: int) -> Dataset:
    """The data set of all users. Raises UsageError."""
    users = [user for file in files.files for user in _users(reading, file)]
    reading.require(
        len({(user.x.dtype, user.x.shape[1:]) for user in users}) == 1,
        "expected at least one sample, and all samples of the same type and length",
    )
    x: Any = np.concatenate([user.x for user in users])
    y = np.concatenate([user.y for user in users])
    x, y, labels = _with_targets(reading, x, y)
    sizes = [len(user.y) for user in users]
    names, owners = numbered([user.name for user in users])
    is_test = np.repeat([user.is_test for user in users], sizes)
    part = Part(x, y, owners.repeat(sizes), is_test=is_test if is_test.any() else None)
    meaning = Meaning(len(labels), labels, names, source=[left_out(files.left)])
    del users
    strings = x.ravel().tolist() if x.dtype == object else []
    if any(Path(string).suffix.lower() not in decoding.ENDINGS for string in strings):
        return encoding.dataset_of_texts(reading, part._replace(x=[strings]), meaning, seed)
    refuse_unused(reading.settings, ", since the samples are no sentences")
    if strings:
        paths = _photos(reading, files.files[0].path, strings)
        size = reading.settings.image_size
        x, changes = decoding.pixels(paths, strings.__getitem__, size, reading.refused)
        meaning = replace(meaning, source=[changes, *meaning.source])
    return assemble(reading, [part._replace(x=x)], meaning, seed)


def _with_targets(
    reading: Reading, x: np.ndarray, y: np.ndarray
) -> tuple[np.ndarray, np.ndarray, Sequence[str]]:
    """Samples and targets as a Dataset has them, and the names of the classes or tokens."""
    if reading.wanted in (NUMBERS, FLAGS) or (reading.wanted == TOKENS and x.dtype != np.uint32):
        allowed = "LEAF data sets support only classification and, for texts, next-token prediction"
        raise UsageError("data.dataset", reading.name, f"{allowed}; use another data set or task")
    if x.dtype == np.uint32:
        alphabet, tokens = np.unique(np.hstack([x, y]), return_inverse=True)
        targets = tokens[:, 1:] if reading.wanted == TOKENS else tokens[:, -1]
        return tokens[:, :-1], targets, [*map(chr, alphabet)]
    try:
        names = classes_of(y)
    except NoClasses as error:
        raise reading.refused(str(error)) from error
    x = x.reshape(-1, _SIDE, _SIDE) if x.shape[1] == _SIDE**2 else x
    return x, np.searchsorted([*names], y.ravel()), [*names.values()]


def _photos(reading: Reading, file: Path, names: Sequence[str]) -> list[Path]:
    """The image files with these names: beside the JSON file, or where LEAF keeps them."""
    here = file.absolute().parent
    subfolders = ("", _PHOTOS, f"raw/{_PHOTOS}")
    places = [outer / inner for outer in (here, here.parent) for inner in subfolders]
    folder = next((place for place in places if (place / names[0]).is_file()), here / _PHOTOS)
    if missing := [name for name in names if not (folder / name).is_file()]:
        raise reading.refused(
            f"the samples are names of image files, but {len(missing)} of {len(names)} are "
            f"missing, such as {missing[0]}; put them into the folder {folder}"
        )
    return [folder / name for name in names]


def _users(reading: Reading, file: UserFile) -> list[_User]:
    place = file.path.name
    users = []
    try:
        for name, lists in parse_json(file.path.read_bytes())["user_data"].items():
            place = f"{file.path.name}, user {name}"
            users.append(_User(name, bool(file.is_test), *_arrays(lists["x"], lists["y"])))
    except (OSError, ValueError, TypeError, KeyError, AttributeError, OverflowError) as error:
        raise reading.refused(
            "expected a JSON file in LEAF's format, where each user in user_data has a list x of "
            f"equally long samples and a list y ({place}: {error_text(error)})"
        ) from error
    return users


def _arrays(samples: list[Any], labels: list[Any]) -> tuple[np.ndarray, np.ndarray]:
    """The lists x and y of a user, as in _User. Raises ValueError."""
    y = _array("y", labels)
    strings = [
        sample[_TWEET] if isinstance(sample, list) and len(sample) in (5, 6) else sample
        for sample in samples
    ]
    are_strings = y.dtype == np.float32 and {*map(type, strings)} == {str}
    x = np.array(strings, object)[:, None] if are_strings else _array("x", samples)
    if not ((are_strings or x.dtype == y.dtype) and len(x) == len(y) == y.size and x.ndim == 2):
        raise ValueError(f"x is {x.dtype} {x.shape} and y {y.dtype} {y.shape}")
    return x, y


def _array(key: str, values: list[Any]) -> np.ndarray:
    """Numbers as float32, texts as the codes of their characters: uint32 [texts, characters]."""
    if None in values:
        raise ValueError(f"sample {values.index(None) + 1} of {key} is null")
    array = np.array(values)
    if array.dtype.kind == "U":
        if array.ndim > 1 or len({*map(len, values)}) > 1:
            raise ValueError("samples are texts of different lengths, or lists of texts")
        return array.view(np.uint32).reshape(len(array), -1)
    if (place := first_unusable(array.astype(float))) is not None:
        raise ValueError(f"sample {place[0] + 1} of {key} has {array[place]}, not a finite number")
    return array.astype(np.float32)
