"""Reads the JSON files of LEAF (Caldas et al. 2018), in which users own the samples.

    {"users": ["ann"], "num_samples": [2], "user_data": {"ann": {"x": [...], "y": [...]}}}

A sample is a list of numbers with a class, as in FEMNIST; a text whose target is the next character,
as in Shakespeare; a text with a class, as in Sent140; or the name of an image file, as in CelebA.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

import numpy as np

from healmpi.datasets.data import (
    Dataset,
    numbered,
    split,
    test_fraction_option,
)
from healmpi.datasets.images import decoding
from healmpi.datasets.other_formats.advice import what_is
from healmpi.datasets.sentences import encoding
from healmpi.datasets.sentences.options import (
    context_option,
    refuse_unused,
    tokenizer_option,
)
from healmpi.datasets.targets import FLAGS, NUMBERS, TOKENS
from healmpi.datasets.user_files import UserData, file_option, folder_option, in_order
from healmpi.nesting import TooDeep, parse_json
from healmpi.settings import Section, UsageError
from healmpi.text_tables.recognition import format_of

_IMAGE = (28, 28)  # FEMNIST's images are lists of 784 numbers

_FIELDS, _TWEET = (5, 6), 4
"""A sample of Sent140 has an id, a date, a query, a user and the tweet, and may name its part."""

_PHOTOS = "img_align_celeba"


class Leaf(UserData):
    """JSON files of the LEAF benchmark, such as FEMNIST and Shakespeare; one node per user."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'leaf'."""

        title: ClassVar[str] = "data"
        file: str = file_option()
        folder: str = folder_option()
        context: int = context_option()
        tokenizer: str = tokenizer_option()
        image_size: tuple[int, ...] = decoding.image_size_option()
        test_fraction: float = test_fraction_option()

    name: ClassVar[str] = "leaf"
    suffixes: ClassVar[tuple[str, ...]] = (".json",)
    endings = suffixes
    images: ClassVar[bool] = True
    settings: Settings

    def tokenizer_files(self) -> tuple[Path, ...]:
        return encoding.tokenizer_files(self)

    def lacks_sentences(self) -> bool:
        """Whether the first file shows that the samples are no sentences."""
        try:
            return not any(_sentences(x) for _, x, _ in self._users(self.found().files[0].path))
        except UsageError:
            return False  # `load` reports it

    def load(self, seed: int) -> Dataset:
        """Load the samples of all users: float32, tokens or pixels."""
        found = self.found()
        users = [
            (name, bool(one.is_test), x, y)
            for one in found.files
            for name, x, y in self._users(one.path)
        ]
        if len({(x.dtype, x.shape[1:]) for _, _, x, _ in users}) != 1:
            raise self.refused(
                "expected at least one sample, and all samples of the same type and length"
            )
        is_text = users[0][2].dtype == np.uint32
        if self.wanted in (NUMBERS, FLAGS) or (self.wanted == TOKENS and not is_text):
            allowed = "LEAF data sets support only classification and, for texts, next-token prediction; use another data set or task"
            raise UsageError("data.dataset", self.name, allowed)
        names = sorted({name for name, *_ in users}, key=in_order)
        places = {name: place for place, name in enumerate(names)}
        sizes = [len(y) for *_, y in users]
        owners = np.repeat([places[name] for name, *_ in users], sizes)
        is_test = np.repeat([in_test for _, in_test, *_ in users], sizes)
        x, y = (np.concatenate([user[part] for user in users]) for part in (2, 3))
        x, y, labels = self._tokens(x, y) if is_text else self._classes(x, y)
        left = f"left out: {', '.join(found.left)}" if found.left else ""
        test = is_test if is_test.any() else None

        def parted(rows: Any, extras: Any = None, said: str = "") -> Dataset:
            source = "; ".join(filter(None, (said, left)))
            how = self.settings.test_fraction, seed, labels, source, owners, names, test, extras
            return split(self.name, rows, y, len(labels), *how)

        if sentences := _sentences(x):
            return encoding.dataset_of_texts(self, [sentences], parted)
        refuse_unused(self.settings, ", since the samples are no sentences")
        if x.dtype != object:
            return parted(x)
        strings = x[:, 0].tolist()
        paths = self._photos(found.files[0].path, strings)
        size = self.settings.image_size
        pixels, said = decoding.pixels(paths, strings.__getitem__, size, self.refused)
        return decoding.read_once(parted(pixels, said=said))

    def _photos(self, file: Path, names: Sequence[str]) -> list[Path]:
        """The image files with these names: beside the JSON file, or where LEAF keeps them."""
        here = file.absolute().parent
        inner = ("", _PHOTOS, f"raw/{_PHOTOS}")
        folders = [outer / one for outer in (here, here.parent) for one in inner]
        folder = next((one for one in folders if (one / names[0]).is_file()), here / _PHOTOS)
        if missing := [name for name in names if not (folder / name).is_file()]:
            raise self.refused(
                f"the samples are names of image files, but {len(missing)} of {len(names)} are "
                f"missing, such as {missing[0]}; put them into the folder {folder}"
            )
        return [folder / name for name in names]

    def _users(self, path: Path) -> list[tuple[str, np.ndarray, np.ndarray]]:
        """Name, samples and targets of each user in a file."""
        name = ""
        try:
            found = []
            for name, samples in parse_json(path.read_bytes())["user_data"].items():
                for part in "xy":
                    self._refuse_null(f"{path.name}, user {name}", part, samples[part])
                y = _array(samples["y"])
                strings = _strings(samples["x"]) if y.dtype == np.float32 else []
                x = np.array(strings, object)[:, None] if strings else _array(samples["x"])
                is_like = bool(strings) or x.dtype == y.dtype
                if not len(x) == len(y) == y.size or x.ndim != 2 or not is_like:
                    raise ValueError(f"x is {x.dtype} {x.shape} and y {y.dtype} {y.shape}")
                for part, one in (("x", x), ("y", y)):
                    self._refuse_infinite(f"{path.name}, user {name}", part, one)
                found.append((name, x, y))
            return found
        except UsageError:
            raise
        except TooDeep as error:
            raise self.refused(f"in {path.name}, {error}") from error
        except (OSError, ValueError, TypeError, KeyError, AttributeError, OverflowError) as error:
            if format_of(path).kind not in ("", "json"):
                raise self.refused(f"expected JSON; {path.name} is {what_is(path)}") from error
            where = f"{path.name}, user {name}" if name else path.name
            raise self.refused(
                "expected a JSON file in LEAF's format, where each user in user_data has a list x of equally long "
                f"samples and a list y ({where}: {type(error).__name__}: {error})"
            ) from error

    def _refuse_null(self, where: str, part: str, samples: list[Any]) -> None:
        for number, sample in enumerate(samples, 1):
            if sample is None or (isinstance(sample, list) and None in sample):
                raise self._gap(where, number, f"{part} contains null")

    def _refuse_infinite(self, where: str, part: str, samples: np.ndarray) -> None:
        if samples.dtype == np.float32 and len(wrong := np.argwhere(~np.isfinite(samples))):
            what = f"{part} contains {samples[tuple(wrong[0])]} as float32"
            raise self._gap(where, wrong[0, 0] + 1, what)

    def _gap(self, where: str, number: int, what: str) -> UsageError:
        return self.refused(
            f"expected finite numbers or texts ({where}, sample {number}: {what}); correct the "
            "value, or remove the sample from x and y"
        )

    def _classes(
        self, x: np.ndarray, y: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray, tuple[str, ...]]:
        """Samples, their classes and the names of the classes."""
        if x.shape[1] == _IMAGE[0] * _IMAGE[1]:
            x = x.reshape(-1, *_IMAGE)
        try:
            return x, *numbered(y)
        except ValueError as error:
            raise self.refused(str(error)) from error

    def _tokens(
        self, x: np.ndarray, y: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray, tuple[str, ...]]:
        """Convert texts to tokens. Returns the inputs, the targets and the distinct characters.

        For next-token prediction every position has a target; otherwise only the last one has.
        """
        known, tokens = np.unique(np.hstack([x, y]), return_inverse=True)
        tokens = tokens.reshape(len(x), -1).astype(np.int64)
        targets = tokens[:, 1:] if self.wanted == TOKENS else tokens[:, -1]
        return tokens[:, :-1], targets, tuple(map(chr, known))


def _strings(samples: list[Any]) -> list[str]:
    """The text or file name of each sample; empty if the samples are something else."""
    found = [
        one[_TWEET] if isinstance(one, list) and len(one) in _FIELDS else one for one in samples
    ]
    return found if all(isinstance(one, str) for one in found) else []


def _sentences(x: np.ndarray) -> list[str]:
    """The texts among samples; none if they are numbers, or names of image files."""
    strings = x[:, 0].tolist() if x.dtype == object else []
    return [] if all(Path(one).suffix.lower() in decoding.ENDINGS for one in strings) else strings


def _array(values: list[Any]) -> np.ndarray:
    """Numbers as float32, texts as the codes of their characters: uint32 [texts, characters]."""
    found = np.array(values)
    if found.dtype.kind != "U":
        with np.errstate(over="ignore"):
            return found.astype(np.float32)
    if found.ndim > 1 or len({*map(len, values)}) > 1:
        raise ValueError("samples are texts of different lengths, or lists of texts")
    return found.view(np.uint32).reshape(len(found), -1)
