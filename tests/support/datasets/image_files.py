"""Writes folders of images and files of CIFAR and MNIST, and loads data as a run does."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from healmpi.config.configuration import Config
from healmpi.datasets.data import Dataset
from healmpi.datasets.images.idx import IDX_NAMES
from healmpi.runs.preparation import load


def configured(*overrides: str) -> Config:
    return Config.load(None, overrides).resolve(1)


def loaded(*overrides: str) -> Dataset:
    return load(configured(*overrides).chosen, 1)


def idx_bytes(array: np.ndarray) -> bytes:
    head = bytes((0, 0, 8, array.ndim)) + b"".join(
        int(size).to_bytes(4, "big") for size in array.shape
    )
    return head + array.astype(np.uint8).tobytes()


def idx_arrays(train: int = 40, test: int = 12) -> dict[str, np.ndarray]:
    rng = np.random.default_rng(5)
    shapes = ((train, 28, 28), (train,), (test, 28, 28), (test,))
    return {
        name: rng.integers(0, 256 if len(shape) == 3 else 10, shape)
        for name, shape in zip(IDX_NAMES, shapes, strict=True)
    }


def save(path: Path, image, **options) -> None:
    """Save an array or one of pillow's images."""
    pillow = pytest.importorskip("PIL.Image")
    path.parent.mkdir(parents=True, exist_ok=True)
    (pillow.fromarray(image) if isinstance(image, np.ndarray) else image).save(path, **options)


def plain_images(folder: Path, *places: str, each: int = 4) -> None:
    """Grey images of 8 x 8 pixels in these subfolders. Those in the n-th have the value n."""
    for value, place in enumerate(places):
        for number in range(each):
            save(folder / place / f"{number}.png", np.full((8, 8), value, np.uint8))


def stripes(count: int, side: int = 32, seed: int = 0) -> tuple[np.ndarray, np.ndarray]:
    """Noisy images [count, 3, side, side], with stripes across (class 0) or down (class 1)."""
    rng, y = np.random.default_rng(seed), np.arange(count) % 2
    waves = 50 * np.sin(np.arange(side) + rng.uniform(0, 7, (count, 1)))
    x = np.where(y[:, None, None], waves[:, None, :], waves[:, :, None])[:, None]
    return (128 + x + rng.uniform(-70, 70, (count, 3, side, side))).astype(np.uint8), y


def cifar(path: Path, x: np.ndarray, *labels: np.ndarray) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(np.column_stack([*labels, x.reshape(len(x), -1)]).astype(np.uint8).tobytes())


def striped_folder(folder: Path, count: int, side: int) -> None:
    for number, (x, y) in enumerate(zip(*stripes(count, side), strict=True)):
        save(folder / ("across", "down")[y] / f"{number}.png", x.transpose(1, 2, 0))
