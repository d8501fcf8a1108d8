"""Decodes image files with pillow, and brings them to one size and number of channels.

Images are turned as their EXIF data say, and transparent parts become white. One of another size is
cut to the right proportions around its centre, and then resized.
"""

from __future__ import annotations

import contextlib
import io
import warnings
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets import lazy_rows
from healmpi.datasets.data import Dataset
from healmpi.datasets.lazy_rows import FixedRows, LazyRows, Samples
from healmpi.settings import installing, option, plural

ENDINGS = {".png", ".jpg", ".jpeg", ".jfif", ".bmp", ".gif", ".tif", ".tiff", ".webp", ".avif"}
ENDINGS |= {".pbm", ".pgm", ".ppm", ".pnm"}

MOST_PIXELS = 2**26
"""Largest image that is decoded. A file of a few kilobytes can claim billions of pixels."""

_FORMATS = ("PNG", "JPEG", "BMP", "GIF", "TIFF", "WEBP", "AVIF", "PPM")
"""Pillow hands some other formats to external programs."""

_USUAL_SIDE, _LONGEST_KEPT = 64, 256
_ORIENTATION, _SIDEWAYS = 0x0112, (5, 6, 7, 8)  # of EXIF
_SHOWN = 5  # number of broken images in a message

Source = Path | bytes


class _Header(NamedTuple):
    """What is known of an image before it is decoded. is_deep: it has more than 8 bits."""

    size: tuple[int, int]
    has_colour: bool
    is_deep: bool
    has_frames: bool


def image_size_option() -> Any:
    """The option `data.image_size`."""
    return option(
        (),
        "Size to which image files are cut and resized: [side] or [rows, columns]. Empty: their own "
        f"size if all have the same, up to {_LONGEST_KEPT} x {_LONGEST_KEPT}; otherwise "
        f"{_USUAL_SIDE} x {_USUAL_SIDE}.",
        low=1,
        high=4096,
    )


def pixels(
    sources: Sequence[Source],
    name_of: Callable[[int], str],
    size: Sequence[int] = (),
    refused: Callable[[str], Exception] = ValueError,
) -> tuple[Samples, str]:
    """The images [samples, channels, rows, columns], and a description of what was done to them.

    They have one channel if all are grey, else three. They are uint8, or float32 on the same scale
    if one has more than 8 bits. Many images are lazy; `read_once` then finds the broken ones.

    - sources: files, or their contents; at least one
    - name_of: gives the name of the image with an index, for messages
    - size: the value of `data.image_size`
    - refused: creates the exception for a message
    """
    try:
        import PIL  # noqa: F401
    except ImportError as error:
        raise refused(f"reading images needs the package pillow; {installing('images')}") from error
    if len(size) > 2:
        raise refused(f"expected [side] or [rows, columns] in data.image_size, not {[*size]}")

    def each(indices: Sequence[int], read: Callable[[Any], Any]) -> Iterator[Any]:
        broken = []
        for index in indices:
            try:
                with _opened(sources[index]) as image:
                    found = read(image)
            except MemoryError:
                raise
            except Exception as error:  # pillow's decoders raise many kinds
                broken.append(f"{name_of(index)} ({_reason(error)})")
            else:
                yield found
        if broken:
            more = f" and {len(broken) - _SHOWN} more" if len(broken) > _SHOWN else ""
            listed = ", ".join(broken[:_SHOWN])
            raise refused(f"expected readable images; replace or remove {listed}{more}")

    headers = list(each(range(len(sources)), _header))
    sizes = {one.size for one in headers}
    rows, columns = (size[0], size[-1]) if size else _usual_size(sizes)
    shape = 3 if any(one.has_colour for one in headers) else 1, rows, columns
    dtype = np.dtype(np.float32 if any(one.is_deep for one in headers) else np.uint8)

    def source(indices: np.ndarray) -> np.ndarray:
        found = np.empty((len(indices), *shape), dtype)
        for at, one in enumerate(each(indices.tolist(), lambda image: _decoded(image, shape))):
            found[at] = one
        return found

    lazy = FixedRows(source, np.arange(len(sources)), shape, dtype)
    resized = sum(one.size != (rows, columns) for one in headers)
    frames = sum(one.has_frames for one in headers)
    said = [
        f"{plural(resized, 'image')} resized to {rows} x {columns} (data.image_size)"
        * (resized > 0),
        f"only the first frame of {plural(frames, 'image')}" * (frames > 0),
    ]
    is_held = lazy.size <= lazy_rows.MOST_HELD_VALUES
    return lazy[:] if is_held else lazy, "; ".join(filter(None, said))


def read_once(data: Dataset) -> Dataset:
    """The data with their scaling. Lazy images are all decoded, so that none fails during a run."""
    if isinstance(data.test_x, LazyRows):
        for _ in lazy_rows.blocks(data.test_x, len(data.test_x)):
            pass
    return data.with_scaling() if isinstance(data.train_x, LazyRows) else data


def _usual_size(sizes: set[tuple[int, int]]) -> tuple[int, int]:
    one = min(sizes)
    return one if len(sizes) == 1 and max(one) <= _LONGEST_KEPT else (_USUAL_SIDE, _USUAL_SIDE)


@contextlib.contextmanager
def _opened(source: Source) -> Iterator[Any]:
    from PIL import Image

    Image.init()
    formats = [one for one in _FORMATS if one in Image.OPEN]
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # of odd metadata, and of sizes that are refused below
        file = io.BytesIO(source) if isinstance(source, bytes) else source
        with Image.open(file, formats=formats) as image:
            if image.width * image.height > MOST_PIXELS:
                raise Image.DecompressionBombError
            yield image


def _reason(error: Exception) -> str:
    from PIL import Image, UnidentifiedImageError

    if isinstance(error, Image.DecompressionBombError):
        return f"more than {MOST_PIXELS:,} pixels"
    return "not an image" if isinstance(error, UnidentifiedImageError) else str(error)


def _is_deep(image: Any) -> bool:
    return bool(image.mode == "F" or image.mode.startswith("I"))


def _header(image: Any) -> _Header:
    from PIL import Image

    has_colour = not _is_deep(image) and image.mode not in ("1", "L", "LA")
    # PNG's own getexif decodes the image, and TIFF's size is already that after turning.
    orientation = Image.Image.getexif(image).get(_ORIENTATION) if image.format != "TIFF" else 1
    size = image.size if orientation in _SIDEWAYS else image.size[::-1]
    has_frames = image.format != "MPO" and getattr(image, "is_animated", False)
    return _Header(size, has_colour, _is_deep(image), has_frames)


def _decoded(image: Any, shape: tuple[int, int, int]) -> np.ndarray:
    """The pixels, [channels, rows, columns] or [rows, columns] if they are grey."""
    from PIL import Image, ImageOps

    channels, rows, columns = shape
    # A large JPEG file is decoded at a fraction of its size, which is several times as fast.
    image.draft(None, (2 * max(rows, columns),) * 2)
    ImageOps.exif_transpose(image, in_place=True)
    if _is_deep(image):
        values = np.asarray(image, np.float32) / np.float32(1 if image.mode == "F" else 257)
        if not np.isfinite(values).all():
            raise ValueError("a pixel is not a finite number")
        image = Image.fromarray(values)
    else:
        if image.has_transparency_data:
            white = Image.new("RGBA", image.size, "white")
            image = Image.alpha_composite(white, image.convert("RGBA"))
        image = image.convert("RGB" if channels == 3 else "L")
    if image.size != (columns, rows):
        image = ImageOps.fit(image, (columns, rows), Image.Resampling.BILINEAR)
    found = np.asarray(image)
    return found.transpose(2, 0, 1) if found.ndim == 3 else found
