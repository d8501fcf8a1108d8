"""For type checkers: c_kernel.c has the functions of numpy_kernel.py."""

from healmpi.algorithms.codecs.numpy_kernel import add_unpacked, is_sound, pack, rebased

__all__ = ["add_unpacked", "is_sound", "pack", "rebased"]
