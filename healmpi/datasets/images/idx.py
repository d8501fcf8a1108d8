"""Reads the four idx files of MNIST or Fashion-MNIST.

Source: the idx format as described by MNIST's authors: big-endian, a magic number 0x0000 08
<dimensions>, the sizes as 32-bit numbers, then the bytes.
"""

import math
import struct
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from healmpi.datasets.assembly import Meaning, Part, assemble
from healmpi.datasets.data import Dataset
from healmpi.datasets.reading import Reading
from healmpi.files.text_tables import packed
from healmpi.settings import Section, UsageError

IDX_NAMES = (
    "train-images-idx3-ubyte",
    "train-labels-idx1-ubyte",
    "t10k-images-idx3-ubyte",
    "t10k-labels-idx1-ubyte",
)
_CLASSES = 10


def find(settings: Section, folder: Path, subfolders: Sequence[str]) -> tuple[Path, ...]:
    """The files with IDX_NAMES, all from the same place. Raises UsageError.

    - subfolders: the usual ones of this data set. They come before the folder itself, whose files
      may be those of another data set with the same names
    """
    places = [folder / name for name in (*subfolders, ".", "raw")]
    fullest = max(map(_files_in, places), key=len)
    for name in IDX_NAMES:
        if name not in fullest:
            where = f"directly or in {' or '.join(subfolders)}"
            allowed = f"expected a folder that contains {name} or {name}.gz, {where}"
            raise settings.refusal("folder", allowed, str(folder))
    return tuple(fullest.values())


def _files_in(place: Path) -> dict[str, Path]:
    """Those of IDX_NAMES that a folder has, in their order, each with its file."""
    files = {}
    for name in IDX_NAMES:
        spellings = name, name.replace("-idx", ".idx")
        paths = (place / f"{spelling}{ending}" for spelling in spellings for ending in (".gz", ""))
        if path := next(filter(Path.is_file, paths), None):
            files[name] = path
    return files


def load(reading: Reading, files: Sequence[Path], seed: int) -> Dataset:
    """The data set of the files with IDX_NAMES, with its images as uint8. Raises UsageError."""
    train = _part(*files[:2])
    test = _part(*files[2:])
    sizes = f"as in {files[0].name}, {train.x.shape[1:]}, not {test.x.shape[1:]}"
    _require(test.x.shape[1:] == train.x.shape[1:], files[2], f"images of the same size {sizes}")
    taken = reading.settings.train_samples or len(train.y)
    if taken > len(train.y):
        allowed = f"at most {len(train.y)}, the number of training samples"
        raise reading.settings.refusal("train_samples", allowed)
    parts = [Part(train.x[:taken], train.y[:taken]), test]
    return assemble(reading, parts, Meaning(_CLASSES, further={"is_benchmark": True}), seed)


def _part(images_file: Path, labels_file: Path) -> Part:
    images = _read(images_file, dimensions=3)
    labels = _read(labels_file, dimensions=1)
    counts = f"{len(images)} labels (one per image in {images_file.name}), not {len(labels)}"
    _require(len(images) == len(labels), labels_file, counts)
    shape = f"not the shape {images.shape}"
    _require(images.size, images_file, f"at least one image of at least one pixel, {shape}")
    _require(labels.max() < _CLASSES, labels_file, f"labels from 0 to 9, not {labels.max()}")
    return Part(images, labels.astype(np.int64))


def _read(path: Path, dimensions: int) -> np.ndarray:
    """An idx file of unsigned bytes, as a read-only array."""
    try:
        with packed.opened(path) as stream:
            content = stream.read()
    except (OSError, packed.ArchiveError) as error:
        allowed = f"expected a readable, complete file ({error})"
        raise UsageError("data file", str(path), allowed) from error
    start = 4 + 4 * dimensions
    magic = bytes((0, 0, 8, dimensions))
    begin = f"begins with the bytes {magic.hex()}, not with {content[:4].hex() or 'nothing'}"
    _require(content.startswith(magic), path, f"an idx file that {begin}")
    header = f"an idx header of {start} bytes, but the file has only {len(content)}"
    _require(len(content) >= start, path, header)
    shape = struct.unpack_from(f">{dimensions}I", content, 4)
    size = f"{math.prod(shape)} bytes after the header (for the shape {shape})"
    _require(len(content) - start == math.prod(shape), path, f"{size}, not {len(content) - start}")
    return np.frombuffer(content, np.uint8, offset=start).reshape(shape)


def _require(holds: object, path: Path, expected: str) -> None:
    if not holds:
        raise UsageError("data file", str(path), f"expected {expected}")
