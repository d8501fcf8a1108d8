"""Images with several channels of 16 bits keep all of them. Pillow cannot write such files."""

import struct
import zlib

import numpy as np
import pytest

from healmpi.datasets import corrections, lazy_rows
from healmpi.datasets.images.decoding import pixels

Image = pytest.importorskip("PIL.Image")

VALUES = np.random.default_rng(0).integers(0, 2**16, (4, 6, 4))
RGB = VALUES[..., :3]
COVER = VALUES[..., 3:] / 65535
BACKGROUND = 65535 * (1 - COVER)


def png(values, **chunks):
    rows, columns, bands = values.shape
    raw = values.astype(">u2", order="C").view(np.uint8)
    filtered = np.diff(raw, axis=1, prepend=np.uint8(0))  # the filter Sub
    header = struct.pack(">IIBBBBB", columns, rows, 16, {2: 4, 3: 2, 4: 6}[bands], 0, 0, 0)
    data = zlib.compress(b"".join(b"\1" + row.tobytes() for row in filtered))
    file = b"\x89PNG\r\n\x1a\n"
    for name, content in {"IHDR": header, **chunks, "IDAT": data, "IEND": b""}.items():
        named = name.encode() + content
        file += len(content).to_bytes(4) + named + zlib.crc32(named).to_bytes(4)
    return file


def tiff(values, order="<", packed=False, more=None):
    rows, columns, bands = values.shape
    data = values.astype(f"{order}u2").tobytes()
    data = zlib.compress(data) if packed else data
    tags = {256: columns, 257: rows, 258: 16, 259: 8 if packed else 1, 262: 2, 273: 8}
    tags |= {277: bands, 278: rows, 279: len(data), **(more or {})}
    file = (b"II" if order == "<" else b"MM") + struct.pack(f"{order}HI", 42, 8 + len(data))
    file += data + struct.pack(f"{order}H", len(tags))
    for tag, value in sorted(tags.items()):
        file += struct.pack(f"{order}HHIHxx", tag, 3, 1, value)
    return file + bytes(4)


def turned_png():
    exif = Image.Exif()
    exif[0x0112] = 6
    return png(np.rot90(RGB), eXIf=exif.tobytes().removeprefix(b"Exif\0\0"))


FILES = {
    "png": (png(RGB), RGB),
    "png, turned": (turned_png(), RGB),
    "png, alpha": (png(VALUES), RGB * COVER + BACKGROUND),
    "png, grey and alpha": (png(VALUES[..., 2:]), RGB[..., 2:] * COVER + BACKGROUND),
    "png, clear colour": (
        png(RGB, tRNS=RGB[0, 0].astype(">u2").tobytes()),
        np.where(np.equal(RGB, RGB[0, 0]), 65535, RGB),
    ),
    "tiff": (tiff(RGB), RGB),
    "tiff, big-endian": (tiff(RGB, ">"), RGB),
    "tiff, packed": (tiff(RGB, packed=True), RGB),
    "tiff, big-endian and packed": (tiff(RGB, ">", packed=True), RGB),
    "tiff, turned": (tiff(np.rot90(RGB), more={274: 6}), RGB),
    "tiff, unused band": (tiff(VALUES, more={338: 0}), RGB),
    "tiff, premultiplied": (tiff(VALUES, more={338: 1}), RGB + BACKGROUND),
    "tiff, alpha": (tiff(VALUES, more={338: 2}), RGB * COVER + BACKGROUND),
    "tiff, cmyk": (tiff(VALUES, more={262: 5}), (65535 - RGB) * (1 - COVER)),
    "ppm": (b"P6 6 4 4095\n" + (RGB >> 4).astype(">u2").tobytes(), (RGB >> 4) * 65535 / 4095),
}


@pytest.mark.parametrize(("content", "shown"), FILES.values(), ids=FILES)
def test_all_bits_are_kept(content, shown, tmp_path):
    (tmp_path / "image").write_bytes(content)
    x, _ = pixels([content, tmp_path / "image"], str)
    np.testing.assert_allclose(257 * x.transpose(0, 2, 3, 1), [shown, shown], atol=0.05)


def test_they_are_resized_without_rounding():
    x, _ = pixels([png(np.full((4, 6, 3), 100)), png(np.full((3, 3, 2), [100, 65535]))], str, [2])
    np.testing.assert_allclose(x, np.full((2, 3, 2, 2), 100 / 257), rtol=1e-5)


def test_separate_planes_are_refused():
    with pytest.raises(ValueError, match="separate planes"):
        pixels([tiff(RGB, more={284: 2})], str)


def test_the_correction_is_recorded_before_lazy_images_are_read(monkeypatch):
    monkeypatch.setattr(lazy_rows, "MOST_HELD_VALUES", 0)
    with corrections.recording() as made:
        pixels([png(RGB)], str)
    assert made == {corrections.DEEP_COLOUR}
