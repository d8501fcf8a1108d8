"""Packed changes lose nothing, shrink the error, and keep their bits."""

import hashlib
import os
import shutil
import struct
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
from support.launch import ROOT

from healmpi.algorithms.codecs import changes
from healmpi.algorithms.codecs.changes import (
    CODECS,
    add_unpacked,
    is_sound,
    pack,
    packed_bytes,
    rebase,
)

COUNTS = (0, 1, 2, 255, 256, 257, 300, 70_001)

each_codec = pytest.mark.parametrize("codec", CODECS)


def gaussian(*shape: int) -> np.ndarray:
    return np.random.default_rng(1).standard_normal(shape, np.float32)


def varied(count: int, seed: int, powers: tuple[int, int] = (-60, 100)) -> np.ndarray:
    """Return a vector in which each block has its own distribution, times a power of 2."""
    random = np.random.default_rng(seed)
    blocks = count // 256 + 1
    normal = random.normal(size=(blocks, 256))
    is_kept = random.random(normal.shape) < random.random((blocks, 1)) ** 3
    kinds = [normal, normal**5, normal + 5, normal.round(), np.sign(normal), np.ones_like(normal)]
    kinds += [normal * is_kept, normal + 1000 * is_kept, normal * ~is_kept]
    values = np.choose(random.integers(len(kinds), size=(blocks, 1)), kinds)
    values *= random.choice([-1, 1], (blocks, 1)) * 2.0 ** random.integers(*powers, (blocks, 1))
    with np.errstate(over="ignore"):
        return values.astype(np.float32).reshape(-1)[:count]


def unpacked(codec: str, packed: np.ndarray, count: int) -> np.ndarray:
    out = np.zeros(count, np.float32)
    add_unpacked(codec, packed, out, out)
    return out


def rounded(codec: str, values: np.ndarray) -> np.ndarray:
    return unpacked(codec, pack(codec, values.copy()), len(values))


def block_energies(values: np.ndarray) -> np.ndarray:
    return np.add.reduceat(values.astype(float) ** 2, np.arange(0, len(values), 256))


# Formats.


def test_the_lengths_are_whole_words_with_one_word_of_scales_for_each_block():
    assert [packed_bytes(codec, 511) for codec in CODECS] == [2044, 1024, 520, 264, 136]
    assert [packed_bytes(codec, 0) for codec in CODECS] == [0] * 5


@pytest.mark.parametrize(
    ("codec", "start", "usual", "others"),
    [
        ("none", struct.pack("=2f", 1.5, -2), 0, {0: 1.5, 1: -2}),
        ("bf16", struct.pack("=2H", 0x3FC0, 0xC000), 0, {0: 1.5, 1: -2}),
        ("int8", struct.pack("=f2I", 0.5, 0xFF03, 0x7F), 0, {0: 1.5, 64: -0.5, 1: 63.5}),
        ("int4", struct.pack("=f2I", 0.5, 0xF3, 0x7), 0, {0: 1.5, 32: -0.5, 1: 3.5}),
        ("int2", struct.pack("=3I", 0x4000_3F80, 0b1001, 0b11), 1, {0: 2, 16: -1, 1: -2}),
    ],
    ids=CODECS,
)
def test_bytes_mean_what_the_format_says(codec, start, usual, others):
    packed = np.frombuffer(start.ljust(packed_bytes(codec, 256), b"\0"), np.uint8)
    assert unpacked(codec, packed, 256).tolist() == [others.get(i, usual) for i in range(256)]


# Error feedback.


@each_codec
def test_the_error_is_what_was_due_less_what_was_sent(codec):
    for count in COUNTS:
        error, values, base = gaussian(3, count)
        due = error + np.float32(0.3) * (values - base)
        packed = pack(codec, error, values, base, 0.3)
        assert not packed.flags.writeable and is_sound(codec, packed, count)

        sent = unpacked(codec, packed, count)
        assert np.array_equal(error, due - sent), count
        out = np.full(count + 1, 7, np.float32)
        add_unpacked(codec, packed, base, out[:-1])
        assert np.array_equal(out, np.append(base + sent, np.float32(7))), count


@each_codec
def test_the_error_of_each_block_shrinks(codec):
    """Sending only a block's largest value would remove at least a 256th."""
    for count in COUNTS:
        error = varied(count, seed=count)
        before = block_energies(error)
        pack(codec, error)
        assert (block_energies(error) <= before * 255 / 256).all(), count


@each_codec
def test_a_steady_change_arrives_in_full(codec):
    change = varied(4096, seed=2)
    error, zeros, total = np.zeros((3, 4096), np.float32)
    for _ in range(200):
        add_unpacked(codec, pack(codec, error, change, zeros), total, total)
    assert (block_energies(total / 200 - change) <= 0.03**2 * block_energies(change)).all()


@pytest.mark.parametrize(
    ("codec", "expected"),
    [
        ("int8", (3.06 / 127) ** 2 / 12),
        ("int4", (3.06 / 7) ** 2 / 12),
        ("int2", 0.1175),
    ],
)
def test_gaussian_values_have_the_squared_error_of_theory(codec, expected):
    """A 12th of the squared step, with a peak near 3.06; for 2 bits and 1, that of Lloyd-Max."""
    values = gaussian(65536)
    assert np.mean((rounded(codec, values) - values) ** 2) == pytest.approx(expected, rel=0.03)


@each_codec
def test_untouched_rows_stay_zero(codec):
    for width in (0, 1, 3, 16, 64, 240):
        values = gaussian(8, 256)
        values[:, width:] = 0
        sent = rounded(codec, values.reshape(-1)).reshape(8, 256)
        assert not sent[:, width:].any(), width
        assert np.linalg.norm(sent - values) <= 0.8 * np.linalg.norm(values), width


@each_codec
def test_a_spike_among_noise_arrives_at_once(codec):
    values = gaussian(512)
    values[[5, 300]] = 200, -200
    assert rounded(codec, values)[[5, 300]] == pytest.approx([200, -200], rel=0.01)


@each_codec
def test_padding_does_not_count_as_zeros(codec):
    values = np.array([7, -1] * 10, np.float32)
    assert rounded(codec, values) == pytest.approx(values, rel=0.01)


@pytest.mark.parametrize("codec", ["int8", "int4", "int2"])
def test_tiny_changes_wait_in_the_error(codec):
    values = varied(5000, seed=3, powers=(-149, -95))
    error = values.copy()
    assert not pack(codec, error).any()
    assert np.array_equal(error, values)


def test_rebased_values_keep_their_distance():
    for count in COUNTS:
        values, base, offer = gaussian(3, count)
        expected = (values - base) + offer
        rebase(values, base, offer)
        assert np.array_equal(values, expected), count


@pytest.mark.parametrize("has_bfloat16_base", [False, True])
def test_halves_have_the_arithmetic_of_torchs_bfloat16(has_bfloat16_base):
    for count in COUNTS:
        vectors = gaussian(3, count)
        narrow = torch.from_numpy(vectors).bfloat16()
        values, base, offer = narrow.float()
        bits, base_bits, _ = narrow.view(torch.uint16).numpy()
        given = base_bits if has_bfloat16_base else vectors[1]
        packed = pack("none", np.zeros(count, np.float32), bits, given)
        assert np.array_equal(packed.view(np.float32), values - base)
        assert np.array_equal(changes.widened(given), base)
        assert changes.norm_of_bfloat16(bits) == pytest.approx(values.norm().item(), rel=1e-4)
        changes.rebase(bits, given, vectors[2])
        assert torch.equal(narrow[0], ((values - base) + offer).bfloat16())


def test_rounding_to_halves_keeps_what_is_not_finite():
    words = np.array([0x7F800001, 0xFFFFFFFF, 0x7F800000, 0x7F7FFFFF], np.uint32)
    assert str(changes.widened(words.view(np.float32))) == "[nan nan inf inf]"


@each_codec
def test_threads_change_no_bit(codec):
    values, base = gaussian(2, 2**20 + 777)
    results = []
    for threads in 3, 1:
        changes.allow_threads(threads)
        error = base.copy()
        packed = pack(codec, error, values, base, 0.5)
        moved = unpacked(codec, packed, len(values))
        changes.rebase(moved, base, values)
        results.append(b"".join((packed, error, moved, changes.widened(moved))))
    assert results[0] == results[1]


# Bad input.


@each_codec
def test_only_blocks_that_are_not_finite_are_dropped(codec):
    for bad in (np.nan, np.inf, -np.inf, 3.4e38):
        error = np.ones(600, np.float32)
        error[[3, 599]] = bad
        sent = unpacked(codec, pack(codec, error), 600)
        assert sent.tolist() == [0] * 256 + [1] * 256 + [0] * 88, bad
        assert not error.any(), bad


@each_codec
def test_random_bytes_are_sound_only_if_they_are_finite(codec):
    shape = (600, packed_bytes(codec, 300))
    messages = np.random.default_rng(4).integers(256, size=shape, dtype=np.uint8)
    sound = [packed for packed in messages if is_sound(codec, packed, 300)]
    assert 100 < len(sound) < 600
    assert all(np.isfinite(unpacked(codec, packed, 300)).all() for packed in sound)


def test_wrong_lengths_unknown_codecs_and_subnormal_scales_are_not_sound():
    packed = np.zeros(68, np.uint8)
    assert is_sound("int2", packed, 256)
    assert not is_sound("int2", packed, 257)
    assert not is_sound("int2", packed[:-1], 256)
    assert not is_sound("int2", packed[:0], -1)
    assert not is_sound("int3", packed, 256)
    packed.view(np.uint32)[0] = 1
    assert not is_sound("int2", packed, 256)


def test_unsuitable_arrays_are_refused():
    good = gaussian(300)
    packed = pack("int4", good)
    for bad in (gaussian(299), gaussian(600)[::2], gaussian(2, 150), good.view(np.int32)):
        with pytest.raises(ValueError, match=r"contiguous|length"):
            pack("int4", good, good, bad)
        with pytest.raises(ValueError, match=r"contiguous|length"):
            add_unpacked("int4", packed, good, bad)
        with pytest.raises(ValueError, match=r"contiguous|length"):
            rebase(good, good, bad)
    with pytest.raises(ValueError, match="wrong length"):
        add_unpacked("int8", packed, good, good)
    with pytest.raises(ValueError, match="length"):
        pack("int4", good, good, None)
    unaligned = np.zeros(1201, np.uint8)[1:]
    with pytest.raises(ValueError, match="aligned"):
        add_unpacked("none", unaligned, good, good)
    with pytest.raises(ValueError, match="contiguous"):
        pack("int4", unaligned.view(np.float32))
    with pytest.raises(ValueError, match="contiguous"):
        add_unpacked("none", np.zeros(2400, np.uint8)[::2], good, good)
    good.flags.writeable = False
    with pytest.raises(ValueError, match="read-only"):
        pack("int4", good)


# The bits.


def sent_by_numpy(codec: str, block: np.ndarray) -> np.ndarray:
    """What the format's description says of one block, in float32."""
    peak = np.abs(block).max()
    if codec == "none":
        return block
    if codec == "bf16":
        return ((block.view(np.uint32) + 0x8000) >> 16 << 16).view(np.float32)
    if peak < 2.0**-80:
        return np.zeros_like(block)
    if codec != "int2":
        largest = np.float32(127 if codec == "int8" else 7)
        return np.rint(block * (largest / peak)) * (peak / largest)
    fixed = np.trunc(block * (2**15 / peak))
    sizes = np.abs(fixed)
    is_sparse = np.sum(fixed == 0) >= 16
    is_large = sizes > 2**15 // 5 + (0 if is_sparse else sizes.sum() / (2 * len(block)))
    small = 0 if is_sparse or is_large.all() else sizes[~is_large].mean()
    means = np.where(is_large, sizes[is_large].mean(), small) * (peak / 2**15)
    levels = (means.view(np.uint32) >> 16 << 16).view(np.float32)
    return np.where(fixed < 0, -levels, levels)


@each_codec
def test_each_block_is_rounded_as_numpy_would(codec):
    for count in COUNTS:
        values = varied(count, seed=count, powers=(-150, 100))
        sent = rounded(codec, values)
        for start in range(0, count, 256):
            expected = sent_by_numpy(codec, values[start : start + 256])
            assert np.array_equal(sent[start : start + 256], expected), (count, start)


def extreme(count: int, seed: int) -> np.ndarray:
    """Blocks from subnormal to infinite, with zeros and NaN. All processors draw the same bits."""
    words = np.random.PCG64(seed).random_raw(count).astype(np.uint32)
    blocks = np.arange(count, dtype=np.uint32) // 256
    exponents = np.minimum(blocks % 254 + (words >> 23) % 4, 255)
    words = words & 0x807FFFFF | exponents << 23
    words[words % 64 < blocks % 7 * 2] &= 0x80000000
    return words.view(np.float32)


def digest_of_three_rounds(codec: str) -> str:
    digest = hashlib.sha256()
    for count in COUNTS:
        values, base = extreme(count, seed=1), extreme(count, seed=2)
        halves = (values.view(np.uint32) >> 16).astype(np.uint16)
        error, total = np.zeros((2, count), np.float32)
        for given, share in (values, 1.0), (halves, 0.3), (None, 1.0):
            packed = pack(codec, error, given, base, share)
            add_unpacked(codec, packed, total, total)
            digest.update(b"".join((packed, error, total)))
        rebase(halves, base, total)
        digest.update(changes.widened(halves))
    return digest.hexdigest()[:16]


RELEASED = {
    "none": "e55349f4228e3898",
    "bf16": "0e2e2ff095d9a388",
    "int8": "e98c4fca5e8f4564",
    "int4": "30db36b16b3323fc",
    "int2": "0066a2d13a657021",
}
"""From the C kernel of healmpi 0.6.0. Checkpoints hold packed changes and errors."""


@each_codec
def test_extreme_values_keep_their_released_bits(codec):
    assert digest_of_three_rounds(codec) == RELEASED[codec]


# Installing and loading.


@pytest.fixture
def source(tmp_path) -> Path:
    """Return a folder with as much of healmpi's source as a build needs."""
    folder = tmp_path / "source"
    names = ["LICENSE", "README.md", "pyproject.toml", "setup.py"]
    names += ["healmpi/version.py", "healmpi/results/commit.py", "healmpi/data/commit.txt"]
    names += ["healmpi/peer/launch/hook/healmpi-launch.pth"]
    for name in [*names, "analysis/healmpi_analysis/__init__.py"]:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, folder / name)
    return folder


def build(kind: str, source: Path, **environment: str) -> Path:
    program = f"import setuptools.build_meta as build; build.build_{kind}('dist')"
    command = [sys.executable, "-c", program]
    subprocess.run(command, cwd=source, env=os.environ | environment, check=True, timeout=280)
    (archive,) = (source / "dist").iterdir()
    return archive


@pytest.mark.parametrize("kind", ["wheel", "editable"])
def test_a_build_needs_no_compiler(source, kind):
    assert build(kind, source, CC=str(source / "absent")).name.endswith("-py3-none-any.whl")


def test_only_packing_loads_the_kernel_and_nothing_imports_numba():
    program = """
import sys, numpy
import healmpi.config.catalogue, healmpi.peer.serve
from healmpi.algorithms.codecs import changes
print("llvmlite" in sys.modules, len(changes.pack("int2", numpy.ones(256, "float32"))))
print("llvmlite" in sys.modules, "numba" in sys.modules)
"""
    output = subprocess.check_output([sys.executable, "-c", program], timeout=280)
    assert output == b"False 68\nTrue False\n"
