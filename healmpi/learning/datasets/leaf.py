"""Reads the JSON files of LEAF (Caldas et al. 2018), in which users own the samples.

    {"users": ["ann"], "num_samples": [2], "user_data": {"ann": {"x": [...], "y": [...]}}}

A sample is either a list of numbers with a class, as in FEMNIST, or a text whose target is the next
character, as in Shakespeare.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

import numpy as np

from healmpi.learning.data import (
    Dataset,
    numbered,
    split,
    test_fraction_option,
)
from healmpi.learning.datasets.user_files import UserData, file_option, folder_option, in_order
from healmpi.learning.targets import FLAGS, NUMBERS, TOKENS
from healmpi.settings import Section, UsageError

_IMAGE = (28, 28)  # FEMNIST's images are lists of 784 numbers


class Leaf(UserData):
    """JSON files of the LEAF benchmark, such as FEMNIST and Shakespeare; one node per user."""

    @dataclass(frozen=True, slots=True)
    class Settings(Section):
        """Options of 'leaf'."""

        title: ClassVar[str] = "data"
        file: str = file_option()
        folder: str = folder_option()
        test_fraction: float = test_fraction_option()

    name: ClassVar[str] = "leaf"
    suffixes: ClassVar[tuple[str, ...]] = (".json",)
    endings = suffixes
    images: ClassVar[bool] = True
    settings: Settings

    def load(self, seed: int) -> Dataset:
        """Load the samples of all users: float32, or tokens."""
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
        source = f"left out: {', '.join(found.left)}" if found.left else ""
        samples, share = (x, y, len(labels)), self.settings.test_fraction
        test = is_test if is_test.any() else None
        return split(self.name, *samples, share, seed, labels, source, owners, names, test)

    def _users(self, path: Path) -> list[tuple[str, np.ndarray, np.ndarray]]:
        """Name, samples and targets of each user in a file."""
        name = ""
        try:
            found = []
            for name, samples in json.loads(path.read_bytes())["user_data"].items():
                x, y = _array(samples["x"]), _array(samples["y"])
                if not len(x) == len(y) == y.size or x.ndim != 2 or x.dtype != y.dtype:
                    raise ValueError(f"x is {x.dtype} {x.shape} and y {y.dtype} {y.shape}")
                found.append((name, x, y))
            return found
        except (OSError, ValueError, TypeError, KeyError, AttributeError) as error:
            where = f"{path.name}, user {name}" if name else path.name
            raise self.refused(
                "expected a JSON file in LEAF's format, where each user in user_data has a list x of equally long "
                f"samples and a list y ({where}: {type(error).__name__}: {error})"
            ) from error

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


def _array(values: list[Any]) -> np.ndarray:
    """Numbers as float32, texts as the codes of their characters: uint32 [texts, characters]."""
    found = np.array(values)
    if found.dtype.kind != "U":
        return found.astype(np.float32)
    if found.ndim > 1 or len({*map(len, values)}) > 1:
        raise ValueError("samples are texts of different lengths, or lists of texts")
    return found.view(np.uint32).reshape(len(found), -1)
