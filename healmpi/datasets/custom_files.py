"""Reads files of any format with the user's code, also with `data.local`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, ClassVar

import numpy as np

from healmpi.datasets.array_files import Arrays, Header
from healmpi.datasets.data import Dataset
from healmpi.datasets.npz_file import Npz


class FileReader(Npz):
    """Base class of custom data sets in files. It implements `load`; you implement `arrays`.

    Each file is read like an npz file with these arrays, and has the same options.

    - endings: the endings of the files in a folder; '' matches any
    """

    name: ClassVar[str] = ""
    endings = ("",)

    def arrays(self, path: Path) -> Mapping[str, Any]:
        """The arrays in one file, such as {'x': samples, 'y': labels}."""
        raise NotImplementedError

    def load(self, seed: int) -> Dataset:
        return replace(super().load(seed), name=self.name or type(self).__name__)

    def _paths(self, path: Path) -> dict[str, Path]:
        return {"": path}

    def _opened(self, paths: Mapping[str, Path]) -> Arrays:
        found = self.arrays(paths[""])
        allowed = "expected arrays(path) to return a dictionary with the arrays x and y"
        self.require(isinstance(found, Mapping), f"{allowed}, not {type(found).__name__}")
        return _Given(found)


class _Given(Arrays):
    """Arrays that are in memory."""

    def __init__(self, arrays: Mapping[str, Any]):
        self._arrays, self.names = arrays, [*arrays]

    def header(self, name: str) -> Header | None:
        return None

    def read(self, name: str) -> Any:
        return np.asarray(self._arrays[name])
