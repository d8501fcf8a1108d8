"""Reads the JSON files of LEAF (Caldas et al. 2018), in which users own the samples.

    {"users": ["ann"], "num_samples": [2], "user_data": {"ann": {"x": [...], "y": [...]}}}

A sample is a list of numbers with a class, as in FEMNIST; a text whose target is the next character,
as in Shakespeare; a text with a class, as in Sent140; or the name of an image file, as in CelebA.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets.assembly import assemble
from healmpi.datasets.classes import NoClasses, classes_of
from healmpi.datasets.columns import OWNER, PART, Columns, X, Y
from healmpi.datasets.data import Dataset
from healmpi.datasets.images import decoding
from healmpi.datasets.lazy_rows import Samples
from healmpi.datasets.other_formats.advice import what_is
from healmpi.datasets.phrases import left_out
from healmpi.datasets.plan import (
    TEST,
    TRAIN,
    Classes,
    Coding,
    Inputs,
    NextTokens,
    Owners,
    Plan,
    Planned,
    Sentences,
    Targets,
    WholeSamples,
)
from healmpi.datasets.reading import Reading
from healmpi.datasets.sentences.options import refuse_unused
from healmpi.datasets.targets import FLAGS, NUMBERS, TOKENS
from healmpi.datasets.user_files import UserFile, UserFiles, in_order
from healmpi.files.nesting import TooDeep, parse_json
from healmpi.files.text_tables.recognition import format_of
from healmpi.settings import UsageError

_IMAGE = (28, 28)  # FEMNIST's images are lists of 784 numbers

_FIELDS = (5, 6)
_TWEET = 4
"""A sample of Sent140 has an id, a date, a query, a user and the tweet, and may name its part."""

_PHOTOS = "img_align_celeba"

_CHARACTER = np.uint32
"""The type of the codes of characters."""

_PARTS = Coding.of(PART, {False: TRAIN, True: TEST})


class _User(NamedTuple):
    """The samples of a user in one file.

    - x: [samples, length], float32 or characters; or [samples, 1], strings as objects
    - y: a float32 or a character for each sample
    """

    name: str
    is_test: bool
    x: np.ndarray
    y: np.ndarray


def has_sentences(reading: Reading, file: UserFile) -> bool:
    """Whether the samples in a file are sentences. Raises UsageError."""
    return any(_are_sentences(user.x) for user in _users(reading, file))


def load(reading: Reading, files: UserFiles, seed: int) -> Dataset:
    """The data set of all users. Raises UsageError."""
    planned = _planned(reading, files)
    data = assemble(reading, planned, seed)
    return data if isinstance(planned.plan.inputs, Sentences) else decoding.read_once(data)


def _planned(reading: Reading, files: UserFiles) -> Planned:
    users = [user for file in files.files for user in _users(reading, file)]
    reading.require(
        len({(user.x.dtype, user.x.shape[1:]) for user in users}) == 1,
        "expected at least one sample, and all samples of the same type and length",
    )
    x = np.concatenate([user.x for user in users])
    y = np.concatenate([user.y for user in users])
    are_characters = x.dtype == _CHARACTER
    _check_task(reading, are_characters)
    x, y, targets = _as_tokens(reading, x, y) if are_characters else _with_classes(reading, x, y)
    inputs, samples, changes = _inputs(reading, files, x)

    names = tuple(sorted(dict.fromkeys(user.name for user in users), key=in_order))
    numbers = {name: number for number, name in enumerate(names)}
    sizes = [len(user.y) for user in users]
    owners = np.repeat([numbers[user.name] for user in users], sizes)
    is_test = np.repeat([user.is_test for user in users], sizes)
    plan = Plan(
        inputs=inputs,
        targets=targets,
        split=_PARTS if is_test.any() else reading.settings.test_fraction,
        owners=Owners(Coding.counting(OWNER, range(len(names))), names),
        description=(changes, left_out(files.left)),
    )
    return Planned(plan, [Columns({X: samples, Y: y, OWNER: owners, PART: is_test})])


def _check_task(reading: Reading, are_characters: bool) -> None:
    if reading.wanted in (NUMBERS, FLAGS) or (reading.wanted == TOKENS and not are_characters):
        allowed = (
            "LEAF data sets support only classification and, for texts, next-token prediction; "
            "use another data set or task"
        )
        raise UsageError("data.dataset", reading.name, allowed)


def _with_classes(
    reading: Reading, x: np.ndarray, y: np.ndarray
) -> tuple[np.ndarray, np.ndarray, Targets]:
    """Samples in their shape, their labels, and the classes among these."""
    if x.shape[1] == math.prod(_IMAGE):
        x = x.reshape(-1, *_IMAGE)
    try:
        names = classes_of(y)
    except NoClasses as error:
        raise reading.refused(str(error)) from error
    return x, y.ravel(), Classes(Coding.counting(Y, names), len(names), tuple(names.values()))


def _as_tokens(
    reading: Reading, x: np.ndarray, y: np.ndarray
) -> tuple[np.ndarray, np.ndarray, Targets]:
    """Texts as tokens, their targets, and what these mean.

    For next-token prediction every position has a target; otherwise only the last one has.
    """
    alphabet, tokens = np.unique(np.hstack([x, y]), return_inverse=True)
    tokens = tokens.reshape(len(x), -1).astype(np.int64)
    names = tuple(map(chr, alphabet))
    if reading.wanted == TOKENS:
        return tokens[:, :-1], tokens[:, 1:], NextTokens(len(names), names)
    classes = Classes(Coding.counting(Y, range(len(names))), len(names), names)
    return tokens[:, :-1], tokens[:, -1], classes


def _inputs(reading: Reading, files: UserFiles, x: np.ndarray) -> tuple[Inputs, Samples, str]:
    """What the samples are, their column, and a description of what was done to images."""
    if _are_sentences(x):
        return Sentences((X,)), x.ravel(), ""
    refuse_unused(reading.settings, ", since the samples are no sentences")
    if x.dtype != object:
        return WholeSamples(), x, ""
    names = x.ravel().tolist()
    paths = _photos(reading, files.files[0].path, names)
    size = reading.settings.image_size
    pixels, changes = decoding.pixels(paths, names.__getitem__, size, reading.refused)
    return WholeSamples(), pixels, changes


def _are_sentences(x: np.ndarray) -> bool:
    """Whether samples are strings, and not all of them names of image files."""
    if x.dtype != object:
        return False
    return any(Path(string).suffix.lower() not in decoding.ENDINGS for string in x.ravel())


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


# The contents of one file. `place` names the file and the user, for messages.


def _users(reading: Reading, file: UserFile) -> list[_User]:
    path = file.path
    name = ""
    users = []
    try:
        for name, lists in parse_json(path.read_bytes())["user_data"].items():
            x, y = _arrays(reading, f"{path.name}, user {name}", lists)
            users.append(_User(name, bool(file.is_test), x, y))
    except UsageError:
        raise
    except TooDeep as error:
        raise reading.refused(f"in {path.name}, {error}") from error
    except (OSError, ValueError, TypeError, KeyError, AttributeError, OverflowError) as error:
        if format_of(path).kind not in ("", "json"):
            raise reading.refused(f"expected JSON; {path.name} is {what_is(path)}") from error
        place = f"{path.name}, user {name}" if name else path.name
        raise reading.refused(
            "expected a JSON file in LEAF's format, where each user in user_data has a list x of "
            f"equally long samples and a list y ({place}: {type(error).__name__}: {error})"
        ) from error
    return users


def _arrays(reading: Reading, place: str, lists: Any) -> tuple[np.ndarray, np.ndarray]:
    """The lists x and y of a user, as in _User."""
    _refuse_null(reading, place, "x", lists["x"])
    _refuse_null(reading, place, "y", lists["y"])
    y = _array(lists["y"])
    strings = _strings(lists["x"]) if y.dtype == np.float32 else []
    x = np.array(strings, object)[:, None] if strings else _array(lists["x"])
    types_fit = bool(strings) or x.dtype == y.dtype
    shapes_fit = len(x) == len(y) == y.size and x.ndim == 2
    if not (types_fit and shapes_fit):
        raise ValueError(f"x is {x.dtype} {x.shape} and y {y.dtype} {y.shape}")
    _refuse_infinite(reading, place, "x", x)
    _refuse_infinite(reading, place, "y", y)
    return x, y


def _refuse_null(reading: Reading, place: str, key: str, samples: list[Any]) -> None:
    for row, sample in enumerate(samples):
        if sample is None or (isinstance(sample, list) and None in sample):
            raise _gap(reading, place, row, f"{key} contains null")


def _refuse_infinite(reading: Reading, place: str, key: str, samples: np.ndarray) -> None:
    if samples.dtype != np.float32 or np.isfinite(samples).all():
        return
    row, *position = np.argwhere(~np.isfinite(samples))[0].tolist()
    raise _gap(reading, place, row, f"{key} contains {samples[(row, *position)]} as float32")


def _gap(reading: Reading, place: str, row: int, problem: str) -> UsageError:
    return reading.refused(
        f"expected finite numbers or texts ({place}, sample {row + 1}: {problem}); correct the "
        "value, or remove the sample from x and y"
    )


def _strings(samples: list[Any]) -> list[str]:
    """The text or file name of each sample; empty if the samples are something else."""
    contents = [
        sample[_TWEET] if isinstance(sample, list) and len(sample) in _FIELDS else sample
        for sample in samples
    ]
    return contents if all(isinstance(content, str) for content in contents) else []


def _array(values: list[Any]) -> np.ndarray:
    """Numbers as float32, texts as the codes of their characters: uint32 [texts, characters]."""
    array = np.array(values)
    if array.dtype.kind != "U":
        with np.errstate(over="ignore"):
            return array.astype(np.float32)
    if array.ndim > 1 or len({*map(len, values)}) > 1:
        raise ValueError("samples are texts of different lengths, or lists of texts")
    return array.view(_CHARACTER).reshape(len(array), -1)
