"""Decodes images that have several channels of 16 bits.

Pillow keeps only the high byte of their values, which leaves 16 of a 12-bit camera's 4096 levels.
So they are decoded twice. Told that the bytes have the other order, pillow keeps the low ones.
"""

import re
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

import numpy as np

GREY_WITH_ALPHA = "LA;16B"

_IN_PLANES = "planes"
_PACKING = re.compile(r"(RGB[AaX]?|CMYK|LA);16[BLN]")
"""Pillow's raw modes for them. a: premultiplied alpha; B, L, N: big, little or native byte order."""

_BITS_PER_SAMPLE = 258  # a tag of TIFF
_PLANAR_CONFIGURATION = 284  # a tag of TIFF
_SEPARATE_PLANES = 2

_WHITE = 255
_DEEP_WHITE = 65535

Opener = Callable[[], AbstractContextManager[Any]]


def packing_of(image: Any) -> str:
    """How an image that is not decoded yet stores such channels; '' if it has none."""
    if image.format not in ("PNG", "TIFF", "PPM") or len(image.getbands()) == 1 or not image.tile:
        return ""
    if image.format == "TIFF" and image.tag_v2.get(_PLANAR_CONFIGURATION) == _SEPARATE_PLANES:
        return _IN_PLANES if 16 in image.tag_v2.get(_BITS_PER_SAMPLE, ()) else ""
    tile = image.tile[0]
    if tile.codec_name == "ppm":
        return "RGB;16B" if image.mode == "RGB" and _white_of(image) > _WHITE else ""
    raw_mode = tile.args if isinstance(tile.args, str) else tile.args[0]
    return raw_mode if _PACKING.fullmatch(raw_mode) else ""


def planes(opened: Opener) -> np.ndarray:
    """The upright image on white: float32 [1 or 3, rows, columns], from 0 to 255.

    - opened: opens the image anew

    Raises the errors of pillow, and ValueError.
    """
    with opened() as image:
        packing = packing_of(image)
        white = _white_of(image)
        clear_colour = image.info.get("transparency")
    if packing == _IN_PLANES:
        raise ValueError("its colours of 16 bits lie in separate planes; save them interleaved")
    values = _values(opened, packing)
    if clear_colour is not None:
        values[(values == clear_colour).all(axis=2)] = white
    bands = values.transpose(2, 0, 1) / np.float32(white / _WHITE)
    if len(bands) == 3:
        return bands
    colours = bands[:-1]
    cover = bands[-1] / _WHITE
    if packing.startswith("CMYK"):
        return (_WHITE - colours) * (1 - cover)
    shown = colours if packing.startswith("RGBa") else colours * cover
    return shown + _WHITE * (1 - cover)


def _white_of(image: Any) -> int:
    """The largest value, which a PPM file states itself."""
    return int(image.tile[0].args[-1]) if image.format == "PPM" else _DEEP_WHITE


def _values(opened: Opener, packing: str) -> np.ndarray:
    """The stored values: uint16 [rows, columns, bands]."""
    if packing == GREY_WITH_ALPHA:  # its four bytes fit into a pixel of pillow
        return _unpacked(opened, "RGBA").view(">u2").astype(np.uint16)
    bands, _, order = packing.upper().partition(";16")
    first = _unpacked(opened, f"{bands};16B")
    second = _unpacked(opened, f"{bands};16L")
    is_big = order == "B" or (order == "N" and sys.byteorder == "big")
    pairs = np.stack([first, second], axis=-1)
    return pairs.view(">u2" if is_big else "<u2")[..., 0].astype(np.uint16)


def _unpacked(opened: Opener, raw_mode: str) -> np.ndarray:
    """The upright image, decoded as if it had this raw mode: uint8 [rows, columns, bands]."""
    from PIL import ImageOps

    with opened() as image:
        image.tile = [_with_raw_mode(tile, raw_mode) for tile in image.tile]
        ImageOps.exif_transpose(image, in_place=True)
        return np.asarray(image)


def _with_raw_mode(tile: Any, raw_mode: str) -> Any:
    if tile.codec_name == "ppm":
        return tile._replace(codec_name="raw", args=raw_mode)
    return tile._replace(
        args=raw_mode if isinstance(tile.args, str) else (raw_mode, *tile.args[1:])
    )
