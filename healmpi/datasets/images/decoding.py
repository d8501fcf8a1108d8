"""Decodes image files with pillow, and brings them to one size and number of channels.

Images are turned as their EXIF data say, and transparent parts become white. One of another size is
cut to the right proportions around its centre, and then resized.
"""

import contextlib
import functools
import hashlib
import io
import warnings
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from healmpi.datasets import corrections, lazy_rows
from healmpi.datasets.formats.options import LONGEST_KEPT_SIDE, USUAL_SIDE
from healmpi.datasets.images import deep_colour
from healmpi.datasets.lazy_rows import FixedRows, Samples
from healmpi.datasets.summaries import first_of
from healmpi.settings import installing, plural

ENDINGS = {".png", ".jpg", ".jpeg", ".jfif", ".bmp", ".gif", ".tif", ".tiff", ".webp", ".avif"}
ENDINGS |= {".pbm", ".pgm", ".ppm", ".pnm"}

MOST_PIXELS = 2**26
"""Largest image that is decoded. A file of a few kilobytes can claim billions of pixels."""

_FORMATS = ("PNG", "JPEG", "BMP", "GIF", "TIFF", "WEBP", "AVIF", "PPM")
"""Pillow hands some other formats to external programs."""

_ORIENTATION = 0x0112  # a tag of EXIF
_SIDEWAYS = (5, 6, 7, 8)  # its values that swap rows and columns
_DEEP_STEPS = 257  # 65535 / 255

Source = Path | bytes


class _Header(NamedTuple):
    """What is known of an image before it is decoded.

    - is_deep: it has more than 8 bits
    - has_deep_colour: it has them in several channels, see deep_colour.py
    """

    size: tuple[int, int]
    has_colour: bool
    is_deep: bool
    has_deep_colour: bool
    has_frames: bool


def pixels(
    sources: Sequence[Source],
    name_of: Callable[[int], str],
    size: Sequence[int] = (),
    refused: Callable[[str], Exception] = ValueError,
) -> tuple[Samples, str]:
    """The images [samples, channels, rows, columns], and a description of what was done to them.

    They have one channel if all are grey, else three. They are uint8, or float32 on the same scale
    if one has more than 8 bits. Many images are lazy.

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
    each = functools.partial(_each, name_of=name_of, refused=refused)
    headers = list(each(range(len(sources)), lambda index: _header(sources[index])))
    rows, columns = _common_size(headers, size)
    channels = 3 if any(header.has_colour for header in headers) else 1
    shape = channels, rows, columns
    dtype = np.dtype(np.float32 if any(header.is_deep for header in headers) else np.uint8)

    def decoded(index: int) -> np.ndarray:
        decode = _decoded_deep_colour if headers[index].has_deep_colour else _decoded
        return decode(sources[index], shape)

    def source(indices: np.ndarray) -> np.ndarray:
        images = np.empty((len(indices), *shape), dtype)
        for at, image in enumerate(each(indices.tolist(), decoded)):
            images[at] = image
        return images

    def hashes(indices: np.ndarray) -> np.ndarray:
        return np.array([*each(indices.tolist(), lambda index: _hash(sources[index]))])

    lazy = FixedRows(source, np.arange(len(sources)), shape, dtype, hashes=hashes)
    is_held = lazy.size <= lazy_rows.MOST_HELD_VALUES
    return lazy[:] if is_held else lazy, _changes(headers, rows, columns)


def _each(
    indices: Sequence[int],
    read: Callable[[int], Any],
    name_of: Callable[[int], str],
    refused: Callable[[str], Exception],
) -> Iterator[Any]:
    """What `read` returns for each image. The broken ones are refused together, at the end."""
    broken = []
    for index in indices:
        try:
            contents = read(index)
        except MemoryError:
            raise
        except Exception as error:  # pillow's decoders raise many kinds
            broken.append(f"{name_of(index)} ({_reason(error)})")
        else:
            yield contents
    if broken:
        raise refused(f"expected readable images; replace or remove {first_of(broken)}")


def _hash(source: Source) -> np.ndarray:
    content = source if isinstance(source, bytes) else source.read_bytes()
    return np.frombuffer(hashlib.sha256(content).digest(), np.uint32)


def _common_size(headers: Sequence[_Header], wanted: Sequence[int]) -> tuple[int, int]:
    """The rows and columns that all images get. wanted: the value of `data.image_size`."""
    if wanted:
        return wanted[0], wanted[-1]
    size, *others = {header.size for header in headers}
    return size if not others and max(size) <= LONGEST_KEPT_SIDE else (USUAL_SIDE, USUAL_SIDE)


def _changes(headers: Sequence[_Header], rows: int, columns: int) -> str:
    changes = []
    if resized := sum(header.size != (rows, columns) for header in headers):
        size = f"{rows} x {columns} (data.image_size)"
        changes.append(f"{plural(resized, 'image')} resized to {size}")
    if animated := sum(header.has_frames for header in headers):
        changes.append(f"only the first frame of {plural(animated, 'image')}")
    return "; ".join(changes)


@contextlib.contextmanager
def _opened(source: Source) -> Iterator[Any]:
    from PIL import Image

    Image.init()
    formats = [name for name in _FORMATS if name in Image.OPEN]
    file = io.BytesIO(source) if isinstance(source, bytes) else source
    # Pillow warns of odd metadata, and of sizes that are refused here.
    with warnings.catch_warnings(action="ignore"), Image.open(file, formats=formats) as image:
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


def _header(source: Source) -> _Header:
    from PIL import Image

    with _opened(source) as image:
        packing = deep_colour.packing_of(image)
        corrections.record(corrections.DEEP_COLOUR, packing)
        is_grey = _is_deep(image) or image.mode in ("1", "L", "LA")
        # PNG's own getexif decodes the image, and TIFF's size is already that after turning.
        orientation = Image.Image.getexif(image).get(_ORIENTATION) if image.format != "TIFF" else 1
        return _Header(
            size=image.size if orientation in _SIDEWAYS else image.size[::-1],
            has_colour=not is_grey and packing != deep_colour.GREY_WITH_ALPHA,
            is_deep=_is_deep(image) or bool(packing),
            has_deep_colour=bool(packing),
            has_frames=image.format != "MPO" and getattr(image, "is_animated", False),
        )


def _decoded(source: Source, shape: tuple[int, int, int]) -> np.ndarray:
    """The pixels, [channels, rows, columns] or [rows, columns] if they are grey."""
    from PIL import Image, ImageOps

    channels, rows, columns = shape
    with _opened(source) as image:
        # A large JPEG file is decoded at a fraction of its size, which is several times as fast.
        least_side = 2 * max(rows, columns)
        image.draft(None, (least_side, least_side))
        ImageOps.exif_transpose(image, in_place=True)
        if _is_deep(image):
            steps = np.float32(1 if image.mode == "F" else _DEEP_STEPS)
            values = np.asarray(image, np.float32) / steps
            if not np.isfinite(values).all():
                raise ValueError("a pixel is not a finite number")
            return _fitted(Image.fromarray(values), rows, columns)
        opaque = image
        if image.has_transparency_data:
            white = Image.new("RGBA", image.size, "white")
            opaque = Image.alpha_composite(white, image.convert("RGBA"))
        if channels == 1:
            return _fitted(opaque.convert("L"), rows, columns)
        return _fitted(opaque.convert("RGB"), rows, columns).transpose(2, 0, 1)


def _decoded_deep_colour(source: Source, shape: tuple[int, int, int]) -> np.ndarray:
    """The pixels, [1 or 3, rows, columns]."""
    from PIL import Image

    _, rows, columns = shape
    planes = deep_colour.planes(lambda: _opened(source))
    return np.stack([_fitted(Image.fromarray(plane), rows, columns) for plane in planes])


def _fitted(image: Any, rows: int, columns: int) -> np.ndarray:
    from PIL import Image, ImageOps

    if image.size != (columns, rows):
        image = ImageOps.fit(image, (columns, rows), Image.Resampling.BILINEAR)
    return np.asarray(image)
