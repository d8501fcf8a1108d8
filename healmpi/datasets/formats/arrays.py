"""Data sets of arrays: in npz and npy files, in files of the user's format, and in Python."""

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

import numpy as np

from healmpi.datasets.data import Dataset
from healmpi.datasets.formats.options import ArraySettings
from healmpi.datasets.ranks import Peers
from healmpi.datasets.reading import Reading
from healmpi.datasets.user_files import UserData, UserFiles
from healmpi.settings import Section, UsageError

if TYPE_CHECKING:
    from healmpi.datasets.arrays.in_python import Parts


class ArrayFiles(UserData):
    """Base class of data sets whose files have named arrays. A format implements `_opened`."""

    Settings: ClassVar[type[Section]] = ArraySettings
    images: ClassVar[bool] = True
    reads_locally: ClassVar[bool] = True
    settings: ArraySettings

    def _opened(self, path: Path) -> Mapping[str, Any]:
        """The arrays of one file, see `arrays.files.Opener`."""
        raise NotImplementedError

    @classmethod
    def among(cls, settings: Any, folder: Path, names: Collection[Path], peers: Peers) -> UserFiles:
        """Of the npy files that belong together, one stands for all; but ranks must compare all."""
        from healmpi.datasets.arrays import npy_files

        files = super().among(settings, folder, names, peers)
        if not npy_files.is_npy(files.files[0].path):
            return files
        grouped = npy_files.with_owners(folder, files)
        # A custom reader may find samples and labels in one array, whatever its name.
        are_grouped = grouped.files if issubclass(cls, Npz) else npy_files.has_labels(files)
        if not are_grouped and len(files.files) > 1:
            return files
        return grouped if peers.is_local else npy_files.in_folder(folder, files)

    def found(self) -> UserFiles:
        from healmpi.datasets.arrays import npy_files

        files = super().found()
        are_grouped = npy_files.is_npy(files.files[0].path) and npy_files.has_labels(files)
        return npy_files.one_of_each(files) if self.of_all_ranks and are_grouped else files

    def load(self, seed: int) -> Dataset:
        """Load the samples: uint8 images keep their type, tokens become int64, the rest float32."""
        from healmpi.datasets.arrays import files

        # A class that changes what `load` returns may rely on arrays in memory.
        may_map = type(self).load is ArrayFiles.load
        return files.load(self.reading(), self.files_to_read(), self._opened, may_map, seed)

    def samples(self) -> int:
        """The number of labels; 0 if the files cannot be used. `load` then reports the reason."""
        from healmpi.datasets.arrays.files import count_labels

        try:
            return count_labels(self.reading(), self.found(), self._opened)
        except UsageError:
            return 0


class Npz(ArrayFiles):
    """Custom arrays in an npz file, or in npy files."""

    name: ClassVar[str] = "npz"
    suffixes: ClassVar[tuple[str, ...]] = (".npz", ".npy")
    endings: ClassVar[Sequence[str]] = suffixes

    @staticmethod
    def belonging_to(path: Path) -> list[Path]:
        """A file of any format, with the other arrays of an npy file; none if it does not exist."""
        from healmpi.datasets.arrays import npy_files

        if not path.is_file():
            return []
        return list(npy_files.beside(path).values()) if npy_files.is_npy(path) else [path]

    def _opened(self, path: Path) -> Mapping[str, Any]:
        from healmpi.datasets.arrays.files import of_numpy

        return of_numpy(self.reading(), path)

    def files(self) -> tuple[Path, ...]:
        from healmpi.datasets.arrays.files import paths_of

        groups = [paths_of(self.reading(), path) for path in super().files()]
        return tuple(path for group in groups for path in group.values())


class FileReader(ArrayFiles):
    """Base class of custom formats of arrays. It implements `load`; you implement `arrays`.

    Each file is read like an npz file with these arrays, and has its options in `data.options`.

    - endings: the endings of the files in a folder; '' matches any
    """

    endings: ClassVar[Sequence[str]] = ("",)

    def arrays(self, path: Path) -> Mapping[str, Any]:
        """The arrays in one file, such as {'x': samples, 'y': labels}."""
        raise NotImplementedError

    def _opened(self, path: Path) -> Mapping[str, Any]:
        arrays = self.arrays(path)
        if not isinstance(arrays, Mapping):
            allowed = "expected arrays(path) to return a dictionary with the arrays x and y"
            raise self.refused(f"{allowed}, not {type(arrays).__name__}")
        return {name: np.asarray(array) for name, array in arrays.items()}


class InPython(UserData):
    """Base class of the classes that hold Datasets of torch, or pairs of arrays.

    It is created with the options of 'npz', which are set as for a file: `Settings` would put them
    into `data.options`.
    """

    images: ClassVar[bool] = True
    settings: ArraySettings
    parts: Parts

    def files(self) -> tuple[Path, ...]:
        return ()

    def samples(self) -> int:
        return sum(len(shard.y) for shard in self.parts.train)

    def refused(self, allowed: str) -> UsageError:
        return self.parts.refused(allowed)

    def load(self, seed: int) -> Dataset:
        """The samples; those of Datasets are not read yet."""
        from healmpi.datasets.arrays import in_python

        reading = Reading.of(self, "python", self.settings, self.refused)
        return in_python.load(reading, self.parts, seed)
