"""Memory settings of a process: freed memory is kept, and Python collects garbage less often.

Models and activations are just over 128 KiB, the size above which glibc maps and unmaps every
block. Each use then faults the pages in again, which costs several times the copy itself. Measured
between two ranks: a burst of 247 kB models took 230 us each with the default, and 30 to 50 us with
this setting. With another C library nothing is changed.
"""

import ctypes
import gc

from healmpi.machine import model_buffers

_TRIM_THRESHOLD, _MMAP_THRESHOLD, _MMAP_MAX = -1, -3, -4  # mallopt(3)
_USUAL_MMAP_MAX = 65536
_NO_LIMIT = -1
_LARGEST_MMAP_THRESHOLD = 32 * 2**20
_KEPT_BYTES = 2**30


def keep_freed_memory() -> bool:
    """Make the allocator of this process keep freed memory. Returns whether that was possible."""
    model_buffers.reuse(0)
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is None:
        return False
    mallopt(_MMAP_MAX, _USUAL_MMAP_MAX)
    return bool(mallopt(_MMAP_THRESHOLD, _LARGEST_MMAP_THRESHOLD)) and bool(
        mallopt(_TRIM_THRESHOLD, _KEPT_BYTES)
    )


def keep_large_blocks(block_bytes: int) -> None:
    """Also keep the blocks of models of this size, until the next `keep_freed_memory`.

    glibc maps each block of more than 32 MiB anew, unless it may map none at all. Call this after
    the data are read, whose large temporary arrays would leave holes.
    """
    if block_bytes < _LARGEST_MMAP_THRESHOLD:
        return
    model_buffers.reuse(block_bytes // 4)
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_MMAP_MAX, 0)
        mallopt(_TRIM_THRESHOLD, _NO_LIMIT)


def return_once() -> None:
    """Give back what is free now, such as the memory that reading the data has needed."""
    if trim := getattr(ctypes.CDLL(None), "malloc_trim", None):
        trim(0)


def return_freed_memory() -> None:
    """Undo `keep_freed_memory`, as far as glibc allows: its limits stay at their usual maximum."""
    model_buffers.reuse(0)
    library = ctypes.CDLL(None)
    if hasattr(library, "mallopt") and hasattr(library, "malloc_trim"):
        library.mallopt(_MMAP_MAX, _USUAL_MMAP_MAX)
        library.mallopt(_TRIM_THRESHOLD, 2 * _LARGEST_MMAP_THRESHOLD)
        library.malloc_trim(0)


USUAL = gc.get_threshold()

OBJECTS_BETWEEN = 100_000
"""New objects between two searches for cyclic garbage, if it is collected rarely."""


def collect_rarely(rarely: bool) -> None:
    """Search for cyclic garbage after every 100,000 new objects instead of Python's default of 700.

    Messages come and go by the thousand, and shipped code creates no reference cycles. With 100
    nodes of HEAL, searching at the default rate takes a sixth of the run time. Custom code may
    create cycles that hold large tensors; pass False for it.
    """
    gc.set_threshold(OBJECTS_BETWEEN if rarely else USUAL[0], *USUAL[1:])
