"""Finds colours that differ visibly from those in use.

Differences are distances in CIELAB with a logarithmic chroma, as in DIN99: vivid colours look more
alike than their plain distance says.
"""

import functools
import itertools
from collections.abc import Sequence

import numpy as np
from matplotlib.colors import to_hex, to_rgb

VISIBLE = 15.0
"""Smallest distance at which the colours of two thin lines can be told apart."""

_TO_XYZ = np.array([[0.4124, 0.3576, 0.1805], [0.2126, 0.7152, 0.0722], [0.0193, 0.1192, 0.9505]])
"""From linear sRGB to CIE XYZ."""


def _lab(colours: Sequence[str]) -> np.ndarray:
    """Return lightness and the two colour axes: [colours, 3]."""
    rgb = np.array([to_rgb(one) for one in colours])
    linear = np.where(rgb > 0.04045, ((rgb + 0.055) / 1.055) ** 2.4, rgb / 12.92)
    xyz = linear @ _TO_XYZ.T / _TO_XYZ.sum(axis=1)
    x, y, z = np.where(xyz > 0.008856, np.cbrt(xyz), 7.787 * xyz + 16 / 116).T
    a, b = 500 * (x - y), 200 * (y - z)
    chroma = 0.045 * np.hypot(a, b) + 1e-9
    scale = np.log1p(chroma) / chroma
    return np.stack([116 * y - 16, scale * a, scale * b], axis=1)


def _gaps(lab: np.ndarray, taken: Sequence[str]) -> np.ndarray:
    """Return the distance of each colour to the nearest one that is taken."""
    if not taken:
        return np.full(len(lab), np.inf)
    return np.linalg.norm(lab[:, None] - _lab(taken), axis=2).min(axis=1)


@functools.cache
def _pool() -> tuple[list[str], np.ndarray]:
    """Return the colours that suit a line on white, neither pale nor glaring, also in CIELAB."""
    levels = np.linspace(0, 1, 16).tolist()
    grid = [to_hex(one) for one in itertools.product(levels, levels, levels)]
    lab = _lab(grid)
    suits = (lab[:, 0] > 25) & (lab[:, 0] < 72) & (np.hypot(lab[:, 1], lab[:, 2]) < 35)
    return list(itertools.compress(grid, suits)), lab[suits]


def farthest(taken: Sequence[str]) -> str:
    """Return the colour that differs most from all these."""
    colours, lab = _pool()
    return colours[int(_gaps(lab, taken).argmax())]


def is_visible(colour: str, taken: Sequence[str]) -> bool:
    """Whether a colour differs visibly from all that are taken."""
    return bool(_gaps(_lab([colour]), taken)[0] >= VISIBLE)


def first_visible(wanted: Sequence[str], taken: Sequence[str]) -> str:
    """Return the first wanted colour that differs visibly from the taken ones, else the best one."""
    return wanted[int(np.minimum(_gaps(_lab(wanted), taken), VISIBLE).argmax())]


def mixed(colour: str, share: float) -> str:
    """Return a colour mixed with this share of white, or of black if the share is negative."""
    red, green, blue = ((1 - abs(share)) * part + max(0.0, share) for part in to_rgb(colour))
    return to_hex((red, green, blue))
