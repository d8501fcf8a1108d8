"""For type checkers: c_kernel.c has the functions of numpy_kernel.py."""

from healmpi.algorithms.codecs.numpy_kernel import (
    add_unpacked,
    allow_threads,
    is_sound,
    pack,
    rebase_halves,
    rebased,
    squares_of_halves,
    widen,
)

__all__ = [
    "add_unpacked",
    "allow_threads",
    "is_sound",
    "pack",
    "rebase_halves",
    "rebased",
    "squares_of_halves",
    "widen",
]
